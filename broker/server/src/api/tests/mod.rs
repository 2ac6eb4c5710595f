pub mod config_fixture;
mod forwarding;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_config::ConfigLoader;
use streamgauge_protocol::versions::APIS;
use streamgauge_security::Caller;

use super::{Context, Peer, Request, RequestError, dispatch};
use crate::server;

#[tokio::test]
async fn every_advertised_api_has_a_handler() {
    let directory = tempfile::tempdir().unwrap();
    let mut loader = ConfigLoader::new();
    loader.program("log.dirs", directory.path().to_str().unwrap());
    loader.program("listeners", "PLAINTEXT://127.0.0.1:0");
    let running = server::start(loader.finish("localhost").unwrap())
        .await
        .unwrap();
    for api in APIS {
        let context = Context {
            broker: Arc::clone(&running.broker),
            peer: Peer::new(
                SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
                Arc::from("PLAINTEXT"),
            ),
            version: api.max,
            correlation_id: 0,
            client_id: None,
            memory: None,
            account: Default::default(),
            rights: running
                .broker
                .node
                .rights(&Arc::default(), &Caller::broker(), api.name),
        };
        // No body is enough to see whether a handler would read one.
        let handled = dispatch(Request {
            api,
            body: Bytes::new(),
            context,
        });
        let is_missing = matches!(handled, Err(RequestError::Unsupported { .. }));
        assert!(!is_missing, "{} has no handler", api.name);
    }
    running.stop().await;
}
