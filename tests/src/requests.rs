//! Kafka requests that several tests and benchmarks send.

use bytes::Bytes;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use streamgauge_protocol::messages::metadata_request::MetadataRequestTopic;
use streamgauge_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use streamgauge_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, MetadataRequest, ProduceRequest,
};

/// A protocol string, or a type that wraps one, such as `TopicName`.
pub fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Requests the brokers and at most one topic, without creating the topic.
pub fn metadata(topic: Option<&str>) -> MetadataRequest {
    let topic = topic.map(|topic| MetadataRequestTopic::default().with_name(Some(text(topic))));
    MetadataRequest::default()
        .with_topics(Some(topic.into_iter().collect()))
        .with_allow_auto_topic_creation(false)
}

/// Appends a batch with `acks=all` and a timeout of ten seconds.
pub fn produce(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(text(topic))
        .with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic])
}

/// Moves a partition to `replicas`, or cancels its reassignment if that is `None`.
pub fn reassign(
    topic: &str,
    partition: i32,
    replicas: Option<&[i32]>,
) -> AlterPartitionReassignmentsRequest {
    let replicas = replicas.map(|replicas| replicas.iter().copied().map(BrokerId).collect());
    let partition = ReassignablePartition::default()
        .with_partition_index(partition)
        .with_replicas(replicas);
    let topic = ReassignableTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![partition]);
    AlterPartitionReassignmentsRequest::default().with_topics(vec![topic])
}
