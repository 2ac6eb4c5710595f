//! Operations that change a group: setting its offsets, and deleting it.

use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{DeleteGroupsRequest, GroupId, OffsetCommitRequest};

use super::cluster::{ANY_VERSION, Client, OFFSET_COMMIT_VERSION_MAX, name_of, text};
use super::error::{ClientError, check};
use super::retry::retrying;
use super::{CommittedOffset, TopicPartition};

impl Client {
    /// Commits offsets for an empty group. `offsets` should be grouped by topic.
    pub async fn set_offsets(
        &mut self,
        group: &str,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<(), ClientError> {
        let committed = |(id, offset)| {
            let metadata = String::new();
            (id, CommittedOffset { offset, metadata })
        };
        let offsets = Vec::from_iter(offsets.iter().cloned().map(committed));
        self.commit_offsets(group, &offsets).await
    }

    /// Like [`Client::set_offsets`], with metadata.
    pub async fn commit_offsets(
        &mut self,
        group: &str,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<(), ClientError> {
        let topics = offsets
            .chunk_by(|one, next| one.0.topic == next.0.topic)
            .map(|offsets| {
                let partitions = offsets.iter().map(|(id, committed)| {
                    OffsetCommitRequestPartition::default()
                        .with_partition_index(id.partition)
                        .with_committed_offset(committed.offset)
                        .with_committed_metadata(Some(text(&committed.metadata)))
                });
                OffsetCommitRequestTopic::default()
                    .with_name(name_of(offsets.first().map_or("", |it| &it.0.topic)))
                    .with_partitions(partitions.collect())
            });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        retrying!(self.retry(), self.ask_commit(group, &request).await);
        Ok(())
    }

    async fn ask_commit(
        &mut self,
        group: &str,
        request: &OffsetCommitRequest,
    ) -> Result<(), ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let response = self
            .call_broker(coordinator, request, OFFSET_COMMIT_VERSION_MAX)
            .await?;
        for topic in response.topics {
            for partition in topic.partitions {
                let id = TopicPartition::new(&topic.name, partition.partition_index);
                check(
                    partition.error_code,
                    || format!("group {group}, {id}"),
                    None,
                )?;
            }
        }
        Ok(())
    }

    /// Deletes a group without members, and its offsets.
    pub async fn delete_group(&mut self, group: &str) -> Result<(), ClientError> {
        retrying!(self.retry(), self.ask_deletion(group).await);
        Ok(())
    }

    async fn ask_deletion(&mut self, group: &str) -> Result<(), ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
        let response = self.call_broker(coordinator, &request, ANY_VERSION).await?;
        let mut results = response.results.iter();
        results.try_for_each(|it| check(it.error_code, || format!("group {group}"), None))
    }
}
