use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_config::ConfigLoader;
use streamgauge_replica::shard::event::PartitionId;
use streamgauge_replica::shard::handle::ShardHandle;
use streamgauge_replica::shard::partition::log_config;
use streamgauge_replica::shard::view::PartitionView;
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::log::{Log, LogStart};

use super::*;
use crate::controller::opening::wait_until_serving;

/// A partition whose shard does nothing.
fn idle_partition(directory: &std::path::Path) -> PartitionHandle {
    let config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
    let log = Log::create(
        Arc::new(RealDisk),
        &directory.join("t-0"),
        log_config(&config),
        LogStart::of_new_partition(),
        "AAAAAAAAAAAAAAAAAAAABw",
        0,
    );
    let key = PartitionKey {
        topic_id: Uuid::from_u128(7),
        index: 0,
    };
    let view = PartitionView::new(key, log.unwrap().reader(), 0);
    let (mailbox, _) = crossbeam_channel::unbounded();
    PartitionHandle::new(ShardHandle::new(mailbox), PartitionId(0), Arc::new(view))
}

/// Otherwise the metadata of this broker would stand still until its next start.
#[tokio::test(start_paused = true)]
async fn a_sole_replica_that_fails_at_once_is_not_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let partition = idle_partition(directory.path());
    let view = Arc::clone(partition.view());
    let fail = async {
        tokio::task::yield_now().await;
        view.publish_failed("a sync has failed");
    };
    let wait = async { tokio::join!(wait_until_serving(&partition), fail) };
    let waited = tokio::time::timeout(Duration::from_secs(60), wait).await;
    assert!(waited.is_ok());
}

/// A topic with unlimited retention would lose its records under the defaults.
#[test]
fn a_setting_of_another_version_does_not_take_the_others_away() {
    let directory = tempfile::tempdir().unwrap();
    let config = ConfigLoader::new().finish("test").unwrap();
    let placed = Placed {
        shards: Vec::new(),
        config: Arc::new(config),
        directory: directory.path().to_owned(),
    };
    let image = SharedImage::default();
    // Broker settings may come from another version, too.
    let of_brokers = MetadataRecord::BrokerConfigs {
        broker_id: None,
        configs: [("log.segment.bytes".to_owned(), "huge".to_owned())].into(),
    };
    image.change(|image| image.apply(of_brokers));
    let applier = Applier::new(
        idle_partition(directory.path()),
        image,
        Arc::new(TopicRegistry::new(Arc::default())),
        placed,
        watch::Sender::new(0),
        watch::Sender::new(0),
        watch::Sender::default(),
    );
    let configs = [
        ("retention.ms", "-1"),
        ("retention.of.the.future", "1"),
        ("segment.ms", "soon"),
    ];
    let topic = Topic {
        name: "t".to_owned(),
        topic_id: Uuid::from_u128(7),
        partitions: vec![vec![1]],
        configs: configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        founding_witnesses: Vec::new(),
        aggregation_producer_id: None,
        moved: BTreeMap::new(),
    };
    let config = applier.topic_config(&topic);
    assert_eq!(config.retention_ms, -1);
    assert_eq!(config.segment_ms, 604_800_000);
    assert_eq!(config.segment_bytes, 1 << 30);
}
