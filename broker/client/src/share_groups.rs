//! Finds the topics that a share group reads (KIP-932).

use streamgauge_protocol::messages::{GroupId, describe_share_group_offsets_request as offsets};

use super::cluster::{ANY_VERSION, Client, text};
use super::error::{ClientError, check};

impl Client {
    /// The topics for which a share group has state, with or without members.
    pub async fn share_group_topics(&mut self, group: &str) -> Result<Vec<String>, ClientError> {
        let what = || format!("share group {group}");
        let coordinator = self.find_group_coordinator(group).await?;
        let asked = offsets::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None);
        let request = offsets::DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let response = self.call_broker(coordinator, &request, ANY_VERSION).await?;
        let Some(described) = response.groups.into_iter().next() else {
            return Err(ClientError::Invalid {
                what: what(),
                reason: "the response does not name it".to_owned(),
            });
        };
        check(described.error_code, what, None)?;
        let topics = described.topics.iter();
        Ok(topics.map(|it| it.topic_name.to_string()).collect())
    }
}
