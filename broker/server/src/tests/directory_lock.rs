//! One data directory has one broker.

use std::path::Path;

use streamgauge_client::{Client, ClientOptions};
use streamgauge_config::ConfigLoader;

use crate::server::{self, RunningBroker, ServeError};

async fn start(directory: &Path) -> Result<RunningBroker, ServeError> {
    let mut loader = ConfigLoader::new();
    loader.program("log.dirs", directory.to_str().unwrap());
    loader.program("listeners", "PLAINTEXT://127.0.0.1:0");
    server::start(loader.finish("localhost").unwrap()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_holds_its_directory_until_it_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let first = start(directory.path()).await.unwrap();
    let error = start(directory.path()).await.err().unwrap();
    assert!(matches!(error, ServeError::Lock(_)), "{error}");
    first.stop().await;

    let second = start(directory.path()).await.unwrap();
    let options = ClientOptions::new(&second.address.to_string());
    assert_eq!(Client::connect(options).await.unwrap().broker_ids(), [1]);
    second.stop().await;
}
