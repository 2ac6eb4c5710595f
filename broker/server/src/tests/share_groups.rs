//! The members of a share group over a socket, with the state that they cause in the broker.

use std::time::Duration;

use streamgauge_client::{Producer, ProducerOptions};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages as m;
use streamgauge_replica::shard::view::PartitionKey;

use super::client::{broker, client, create, value};

const PATIENCE: Duration = Duration::from_secs(60);

fn heartbeat(epoch: i32) -> m::ShareGroupHeartbeatRequest {
    let text = StrBytes::from_static_str;
    m::ShareGroupHeartbeatRequest::default()
        .with_group_id(text("workers").into())
        .with_member_id(text("a"))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names(Some(vec![text("orders").into()]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_starts_at_the_end_when_it_is_assigned_and_its_state_goes_with_it() {
    let directory = tempfile::tempdir().unwrap();
    let running = broker(directory.path(), 0).await;
    let mut admin = client(&running).await;
    create(&mut admin, "orders", 1).await;
    let mut producer = Producer::new(client(&running).await, ProducerOptions::default());
    producer.send(&value("orders", "early")).await.unwrap();
    producer.flush().await.unwrap();
    running.broker.coordinate_groups().await.unwrap();

    let joining = async {
        loop {
            let response = admin.call_broker(1, &heartbeat(0), 1).await.unwrap();
            let assigned = response.assignment.into_iter();
            if let Some(topic) = assigned.flat_map(|it| it.topic_partitions).next() {
                return topic;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let topic = tokio::time::timeout(PATIENCE, joining).await.unwrap();
    assert_eq!(topic.partitions, [0]);
    let key = PartitionKey {
        topic_id: topic.topic_id,
        index: 0,
    };
    let partitions = &running.broker.share_partitions;
    let state = partitions.summary("workers", key).await.unwrap().unwrap();
    assert_eq!(state.start_offset, Some(1));

    let group_ids = vec![heartbeat(0).group_id];
    let request = m::ShareGroupDescribeRequest::default().with_group_ids(group_ids);
    let described = admin.call_broker(1, &request, 1).await.unwrap();
    let assignment = &described.groups[0].members[0].assignment;
    assert_eq!(assignment.topic_partitions[0].topic_name.as_str(), "orders");
    assert_eq!(admin.list_groups().await.unwrap()[0].protocol_type, "share");
    let refused = admin.delete_group("workers").await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::NonEmptyGroup));

    let left = admin.call_broker(1, &heartbeat(-1), 1).await.unwrap();
    assert_eq!((left.error_code, left.member_epoch), (0, -1));
    admin.delete_group("workers").await.unwrap();
    assert_eq!(partitions.summary("workers", key).await.unwrap(), None);
    assert!(admin.list_groups().await.unwrap().is_empty());
    running.stop().await;
}
