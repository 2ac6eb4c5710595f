//! Runs a broker inside the program, and uses it through the client.

use std::path::Path;
use std::time::Duration;

use streamgauge::client::admin::NewTopic;
use streamgauge::client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Producer, ProducerOptions, ProducerRecord,
    StartOffset,
};
use streamgauge::config::{BrokerConfig, ConfigLoader};
use streamgauge::server::{self, RunningBroker, ServeError};
use streamgauge_protocol::ErrorCode;
use streamgauge_tests::broker::free_port;

fn config(directory: &Path) -> BrokerConfig {
    let settings = format!(
        "log.dirs={}\nlisteners=PLAINTEXT://127.0.0.1:{}\nhttp.listeners=127.0.0.1:{}\n",
        directory.display(),
        free_port(),
        free_port()
    );
    let mut loader = ConfigLoader::new();
    loader.file("server.properties", &settings);
    loader.finish("localhost").unwrap()
}

async fn connect(broker: &RunningBroker) -> Client {
    let options = ClientOptions::new(&broker.address.to_string());
    Client::connect(options).await.unwrap()
}

fn is_worth_a_retry(error: &ServeError) -> bool {
    match error {
        ServeError::Lock(_)
        | ServeError::Listen {
            listener: _,
            source: _,
        }
        | ServeError::Threads(_) => true,
        ServeError::NoDirectory
        | ServeError::SeveralDirectories(_)
        | ServeError::Checkpoint(_)
        | ServeError::OtherNode(_)
        | ServeError::Storage(_)
        | ServeError::Controller(_)
        | ServeError::Receivers(_)
        | ServeError::Links(_)
        | ServeError::Security { part: _, reason: _ }
        | ServeError::NoListener
        | ServeError::Refused(_)
        | ServeError::Failed(_) => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_holds_its_directory_until_it_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let first = server::start(config(directory.path())).await.unwrap();
    assert!(first.address.ip().is_loopback());
    assert_eq!(first.http_addresses.len(), 1);
    let error = server::start(config(directory.path())).await.err().unwrap();
    assert!(matches!(error, ServeError::Lock(_)), "{error}");
    assert!(is_worth_a_retry(&error));
    first.stop().await;

    let second = server::start(config(directory.path())).await.unwrap();
    assert_eq!(connect(&second).await.broker_ids(), [1]);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_creates_a_topic_and_reads_what_it_wrote() {
    let directory = tempfile::tempdir().unwrap();
    let broker = server::start(config(directory.path())).await.unwrap();
    let mut client = connect(&broker).await;
    let topic = NewTopic {
        name: "orders".to_owned(),
        partitions: Some(2),
        replication_factor: None,
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
    let error = client.create_topic(&topic, false).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::TopicAlreadyExists));

    let mut producer = Producer::new(client, ProducerOptions::default());
    let record = ProducerRecord {
        topic: "orders",
        partition: Some(1),
        timestamp: streamgauge::clock::now_ms(),
        key: Some(b"north"),
        value: Some(b"12.50"),
        headers: &[],
    };
    producer.send(&record).await.unwrap();
    producer.flush().await.unwrap();

    let mut consumer = Consumer::new(connect(&broker).await, ConsumerOptions::default());
    let start = StartOffset::Earliest;
    consumer.assign_topic("orders", start).await.unwrap();
    let read = consumer.poll(Duration::from_secs(30)).await.unwrap();
    assert_eq!((read.len(), read[0].partition, read[0].offset), (1, 1, 0));
    assert_eq!(read[0].key.as_deref(), record.key);
    assert_eq!(read[0].value.as_deref(), record.value);
    drop((producer, consumer));
    broker.stop().await;
}
