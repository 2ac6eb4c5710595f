//! DescribeLogDirs, versions 1 to 5 (KIP-113, KIP-827, KIP-1066): the contents of the data
//! directory.
//!
//! The only data directory cannot be cordoned, since no other could take its partitions.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_protocol::codec::StrBytes;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use super::kafka::{DescribeLogDirsRequest, TopicName};
use super::metadata::topic_name;

pub async fn handle(context: Context, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    if let Err(code) = context.rights.check(Operation::Describe, Resource::Cluster) {
        return DescribeLogDirsResponse::default().with_error_code(code.code());
    }
    let broker = &context.broker;
    let wanted = request.topics.map(|topics| {
        let mut wanted: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
        for topic in topics {
            let indexes = wanted.entry(topic.topic).or_default();
            indexes.extend(topic.partitions);
        }
        wanted
    });
    let mut topics = Vec::new();
    for handle in broker.node.topics.all() {
        let name = topic_name(&handle.name);
        let is_wanted = |index: &i32| match &wanted {
            None => true,
            Some(wanted) => wanted.get(&name).is_some_and(|of| of.contains(index)),
        };
        let partitions: Vec<_> = handle
            .handles()
            .iter()
            .map(|partition| (partition.view().key().index, partition))
            .filter(|(index, _)| is_wanted(index))
            .map(|(index, partition)| {
                let reader = partition.view().reader();
                DescribeLogDirsPartition::default()
                    .with_partition_index(index)
                    .with_partition_size(i64::try_from(reader.size_in_bytes()).unwrap_or(i64::MAX))
                    .with_offset_lag(0)
            })
            .collect();
        if !partitions.is_empty() {
            topics.push(
                DescribeLogDirsTopic::default()
                    .with_name(name)
                    .with_partitions(partitions),
            );
        }
    }
    let directory = broker.node.data_directory();
    let (total_bytes, usable_bytes) = space(directory);
    let result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(directory.display().to_string()))
        .with_topics(topics)
        .with_total_bytes(total_bytes)
        .with_usable_bytes(usable_bytes);
    DescribeLogDirsResponse::default().with_results(vec![result])
}

/// The total and the usable bytes of the file system; -1 if they are unknown.
fn space(directory: &std::path::Path) -> (i64, i64) {
    let bytes = |blocks: u64, size: u64| i64::try_from(blocks.saturating_mul(size)).unwrap_or(-1);
    match rustix::fs::statvfs(directory) {
        Ok(space) => (
            bytes(space.f_blocks, space.f_frsize),
            bytes(space.f_bavail, space.f_frsize),
        ),
        Err(_) => (-1, -1),
    }
}
