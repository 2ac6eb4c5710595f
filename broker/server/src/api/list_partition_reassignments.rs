//! ListPartitionReassignments, version 0 (KIP-455): the reassignments in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_cluster::controller::image::Topic;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use super::kafka::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use super::metadata::topic_name;

pub async fn handle(
    context: Context,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    if let Err(code) = context.rights.check(Operation::Describe, Resource::Cluster) {
        return ListPartitionReassignmentsResponse::default()
            .with_error_code(code.code())
            .with_error_message(None);
    }
    // Merge duplicate entries, so that each topic is listed once.
    let wanted = request.topics.map(|topics| {
        let mut wanted: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
        for topic in topics {
            let indexes = wanted.entry(topic.name).or_default();
            indexes.extend(topic.partition_indexes);
        }
        wanted
    });
    let topics: Vec<(Arc<Topic>, Option<BTreeSet<i32>>)> =
        context.broker.node.controller.read(|image| match wanted {
            None => image
                .topics()
                .map(|topic| (Arc::clone(topic), None))
                .collect(),
            Some(wanted) => wanted
                .into_iter()
                .filter_map(|(name, indexes)| Some((image.topic(&name)?.clone(), Some(indexes))))
                .collect(),
        });
    let ongoing = topics.into_iter().filter_map(|(topic, wanted)| {
        let partitions: Vec<_> = topic
            .reassignments()
            .map(|(index, _)| index)
            .filter(|index| topic.is_reassigning(*index))
            .filter(|index| wanted.as_ref().is_none_or(|wanted| wanted.contains(index)))
            .map(|index| ongoing(&topic, index))
            .collect();
        (!partitions.is_empty()).then(|| {
            OngoingTopicReassignment::default()
                .with_name(topic_name(&topic.name))
                .with_partitions(partitions)
        })
    });
    ListPartitionReassignmentsResponse::default().with_topics(ongoing.collect())
}

fn ongoing(topic: &Topic, index: i32) -> OngoingPartitionReassignment {
    let ids = |brokers: Vec<i32>| brokers.into_iter().map(BrokerId).collect();
    OngoingPartitionReassignment::default()
        .with_partition_index(index)
        .with_replicas(ids(topic.replicas_told(index)))
        .with_adding_replicas(ids(topic.adding(index)))
        .with_removing_replicas(ids(topic.removing(index)))
}
