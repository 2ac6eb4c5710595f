//! Connections that the other side has closed as idle.

use std::time::Duration;

use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::broker::only_streamgauge;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::local::Local;
use crate::wait::TIME_MAX;

#[tokio::test]
async fn links_and_commands_reconnect_without_an_error() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("impatient", &[], &["connections.max.idle.ms=2000"]);
    let bootstrap = source.broker.bootstrap();
    let local = Local::linked("idle", &bootstrap, "export: [out]", &[]);
    local.run("topic create out --partitions 1", "");
    local.run("produce out", "a\n");
    source.await_values("out", 0, &["a"]);
    let before = local.await_link(|link| link["state"] == "running" && link["lag"] == 0);
    let options = ClientOptions {
        operation_timeout: Duration::ZERO,
        ..ClientOptions::new(&bootstrap)
    };
    let mut client = Client::connect(options).await.unwrap();
    client.create_partitions("out", 2).await.unwrap();

    // When these have been closed, so have all older connections that were idle.
    for _ in 0..2 {
        let mut probe = TcpStream::connect(&bootstrap).await.unwrap();
        let closed = tokio::time::timeout(TIME_MAX, probe.read_u8()).await;
        assert!(closed.expect("the broker closes it").is_err());
    }
    client.create_partitions("out", 3).await.unwrap();
    client.metadata(None).await.unwrap();
    local.run("produce out", "b\n");
    source.await_values("out", 0, &["a", "b"]);
    let after = local.api("/api/links/main");
    assert_eq!(after["last_error"], before["last_error"]);
}
