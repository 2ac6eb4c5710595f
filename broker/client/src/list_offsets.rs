//! Looks up offsets by timestamp, with one request to each leader.

use std::collections::BTreeMap;
use std::ops::Range;

use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_protocol::messages::{BrokerId, ListOffsetsRequest};

use super::TopicPartition;
use super::cluster::{ANY_VERSION, Client, name_of};
use super::error::{ClientError, check};

pub const EARLIEST_TIMESTAMP: i64 = -2;
pub const LATEST_TIMESTAMP: i64 = -1;

impl Client {
    /// Looks up the offset for `timestamp` in each of `partitions`, and returns them in that order.
    pub async fn list_offsets(
        &mut self,
        topic: &str,
        partitions: Range<i32>,
        timestamp: i64,
        reads_committed: bool,
    ) -> Result<Vec<i64>, ClientError> {
        let mut retry = self.retry();
        loop {
            match self
                .ask_offsets(topic, partitions.clone(), timestamp, reads_committed)
                .await
            {
                Ok(offsets) => return Ok(offsets),
                Err(error) => {
                    self.forget(topic);
                    retry.after(error).await?;
                }
            }
        }
    }

    async fn ask_offsets(
        &mut self,
        topic: &str,
        partitions: Range<i32>,
        timestamp: i64,
        reads_committed: bool,
    ) -> Result<Vec<i64>, ClientError> {
        let mut by_leader = BTreeMap::<i32, Vec<_>>::new();
        for index in partitions.clone() {
            let leader = self.leader_of(&TopicPartition::new(topic, index)).await?;
            let asked = ListOffsetsPartition::default()
                .with_partition_index(index)
                .with_current_leader_epoch(-1)
                .with_timestamp(timestamp);
            by_leader.entry(leader).or_default().push(asked);
        }
        let mut offsets = BTreeMap::new();
        for (leader, asked) in by_leader {
            let asked = ListOffsetsTopic::default()
                .with_name(name_of(topic))
                .with_partitions(asked);
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_isolation_level(reads_committed.into())
                .with_topics(vec![asked]);
            let response = self.call_broker(leader, &request, ANY_VERSION).await?;
            for answer in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let index = answer.partition_index;
                check(answer.error_code, || format!("{topic}-{index}"), None)?;
                offsets.insert(index, answer.offset);
            }
        }
        let offset_of = |index| {
            offsets.remove(&index).ok_or_else(|| ClientError::Invalid {
                what: format!("{topic}-{index}"),
                reason: "it is missing from the broker's response".to_owned(),
            })
        };
        partitions.map(offset_of).collect()
    }
}
