//! How far consumer groups and share groups are behind, in one form for metrics and the web UI.
//!
//! A share group's start offset serves as its committed offset, and its lag excludes the records
//! after that offset which it has finished. Its state is read before the partitions' end offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use serde::{Deserialize, Serialize};
use streamgauge_coordinators::group::classic::GroupState;
use streamgauge_coordinators::group::coordinator::{GroupReport, ReportedOffset};
use streamgauge_coordinators::group::share::KnownTopic;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::Broker;
use super::lag::{self, GroupLag, PartitionEnd, PartitionLag};

/// Timeout for reading share state. With the end offset timeout added, it still fits in a scrape.
const STATE_PATIENCE: Duration = Duration::from_secs(2);
const STATES_READ_AT_ONCE: usize = 4_096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupType {
    /// A consumer group that uses either group protocol.
    #[default]
    Consumer,
    Share,
}

/// A group and how far it has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupProgress {
    pub group_id: String,
    pub group_type: GroupType,
    pub state: GroupState,
    pub members: usize,
    /// Sorted by topic and partition.
    pub partitions: Vec<PartitionProgress>,
}

/// How far a group has read one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionProgress {
    pub topic: Arc<str>,
    pub partition: i32,
    /// The committed offset, or the start offset. A share group has none before its first fetch.
    pub offset: Option<i64>,
    /// The partition's end. `None` if `offset` is `None` or the leader does not respond.
    pub end: Option<PartitionEnd>,
    /// The number of offsets after the start offset that a share group has finished.
    pub finished: i64,
    /// The epoch of the last leader that delivered records to the share group, or -1.
    pub leader_epoch: i32,
    /// False if the share coordinator did not respond.
    pub is_state_read: bool,
}

impl GroupProgress {
    /// The number of partitions whose lag is unknown.
    pub fn unknown_lags(&self) -> usize {
        let lags = self.partitions.iter().map(PartitionProgress::records);
        lags.filter(Option::is_none).count()
    }
}

impl PartitionProgress {
    fn unknown(topic: Arc<str>, partition: i32) -> Self {
        Self {
            topic,
            partition,
            offset: None,
            end: None,
            finished: 0,
            leader_epoch: -1,
            is_state_read: false,
        }
    }

    /// The number of records that the group has yet to finish.
    pub fn records(&self) -> Option<i64> {
        Some((self.since_offset()?.records()? - self.finished).max(0))
    }

    /// The age of the first unfinished record, by its timestamp.
    pub fn age_ms(&self, now_ms: i64) -> Option<i64> {
        match self.records()? {
            0 => Some(0),
            _ => self.since_offset()?.age_ms(now_ms),
        }
    }

    fn since_offset(&self) -> Option<PartitionLag> {
        Some(PartitionLag {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            committed: self.offset?,
            end: self.end,
        })
    }
}

impl From<GroupLag> for GroupProgress {
    fn from(group: GroupLag) -> Self {
        let partitions = group.partitions.into_iter().map(|it| PartitionProgress {
            offset: Some(it.committed),
            end: it.end,
            is_state_read: true,
            ..PartitionProgress::unknown(it.topic, it.partition)
        });
        Self {
            group_id: group.group_id,
            group_type: GroupType::Consumer,
            state: group.state,
            members: group.members,
            partitions: partitions.collect(),
        }
    }
}

/// Returns the progress of all groups that this broker coordinates.
pub async fn of_groups_here(broker: &Arc<Broker>) -> Vec<GroupProgress> {
    let (consumer, share) = join(lag::of_groups_here(broker), of_share_groups_here(broker)).await;
    let consumer = consumer.into_iter().map(GroupProgress::from);
    consumer.chain(share).collect()
}

/// Returns a group's progress, or `None` if the group does not exist. Fails with NOT_COORDINATOR if
/// another broker coordinates it.
pub async fn of_group(
    broker: &Arc<Broker>,
    group_id: &str,
) -> Result<Option<GroupProgress>, ErrorCode> {
    if let Some(report) = broker.groups.report(group_id).await? {
        let found = lag::of_groups(broker, vec![report]).await.pop();
        return Ok(found.map(GroupProgress::from));
    }
    match ShareGroup::find(broker, group_id).await {
        Ok(group) => Ok(measure(broker, vec![group]).await.pop()),
        Err(ErrorCode::GroupIdNotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a share group's progress in each of `partitions`, in the same order. Each partition is
/// paired with its topic name. Works on any broker.
pub async fn of_share_partitions(
    broker: &Arc<Broker>,
    group_id: &str,
    partitions: Vec<(Arc<str>, PartitionKey)>,
) -> Vec<PartitionProgress> {
    let group = ShareGroup {
        id: group_id.to_owned(),
        members: 0,
        partitions,
    };
    let measured = measure(broker, vec![group]).await.pop();
    measured.map_or_else(Vec::new, |group| group.partitions)
}

/// The partitions of a share group's topics, for [`of_share_partitions`].
pub fn partitions_of(topics: Vec<KnownTopic>) -> Vec<(Arc<str>, PartitionKey)> {
    let mut partitions = Vec::new();
    for topic in topics {
        let (name, topic_id) = (Arc::<str>::from(topic.name), topic.id);
        for index in topic.partitions {
            partitions.push((Arc::clone(&name), PartitionKey { topic_id, index }));
        }
    }
    partitions
}

struct ShareGroup {
    id: String,
    members: usize,
    partitions: Vec<(Arc<str>, PartitionKey)>,
}

impl ShareGroup {
    async fn find(broker: &Broker, id: &str) -> Result<Self, ErrorCode> {
        let described = broker.groups.describe_share_group(id).await;
        let members = described.map_err(|refusal| refusal.0)?.members.len();
        let topics = broker.groups.share_group_topics(id).await;
        Ok(Self {
            id: id.to_owned(),
            members,
            partitions: partitions_of(topics.map_err(|refusal| refusal.0)?),
        })
    }
}

async fn of_share_groups_here(broker: &Arc<Broker>) -> Vec<GroupProgress> {
    let mut groups = Vec::new();
    for id in broker.groups.share_group_ids().await {
        // Skip a group that has since been deleted or moved to another broker.
        groups.extend(ShareGroup::find(broker, &id).await.ok());
    }
    match groups.is_empty() {
        true => Vec::new(),
        false => measure(broker, groups).await,
    }
}

/// Returns the progress of every group and partition in input order, even if it is unknown.
async fn measure(broker: &Arc<Broker>, groups: Vec<ShareGroup>) -> Vec<GroupProgress> {
    let mut states = read_states(broker, &groups).await.into_iter();
    let (mut measured, mut reports) = (Vec::new(), Vec::new());
    for group in groups {
        let progress = GroupProgress {
            group_id: group.id.clone(),
            group_type: GroupType::Share,
            state: match group.members {
                0 => GroupState::Empty,
                _ => GroupState::Stable,
            },
            members: group.members,
            partitions: states.by_ref().take(group.partitions.len()).collect(),
        };
        let topic_ids = group.partitions.iter().map(|(_, key)| key.topic_id);
        reports.push(report(&progress, topic_ids));
        measured.push(progress);
    }
    let lags = lag::of_groups(broker, reports).await;
    for (group, lags) in measured.iter_mut().zip(lags) {
        let lags = lags.partitions.into_iter();
        let ends = BTreeMap::from_iter(lags.map(|it| ((it.topic, it.partition), it.end)));
        for partition in &mut group.partitions {
            let key = (Arc::clone(&partition.topic), partition.partition);
            partition.end = ends.get(&key).copied().flatten();
        }
    }
    measured
}

/// Builds a report that presents a share group's start offsets as committed offsets.
fn report(group: &GroupProgress, topic_ids: impl Iterator<Item = Uuid>) -> GroupReport {
    let mut offsets = BTreeMap::<&str, Vec<_>>::new();
    for (read, topic_id) in group.partitions.iter().zip(topic_ids) {
        let reported = read.offset.map(|offset| ReportedOffset {
            partition: read.partition,
            offset,
            topic_id,
        });
        offsets.entry(&read.topic).or_default().extend(reported);
    }
    let offsets = offsets.into_iter().map(|(name, it)| (name.to_owned(), it));
    GroupReport {
        group_id: group.group_id.clone(),
        state: group.state,
        members: group.members,
        offsets: offsets.collect(),
    }
}

/// Reads the share state of all partitions of `groups`, and returns it as one list in input order.
async fn read_states(broker: &Broker, groups: &[ShareGroup]) -> Vec<PartitionProgress> {
    let deadline = Instant::now() + STATE_PATIENCE;
    let (mut states, mut reading) = (Vec::new(), Vec::new());
    for group in groups {
        for (topic, key) in &group.partitions {
            reading.push(read_state(broker, &group.id, topic, *key, deadline));
            if reading.len() == STATES_READ_AT_ONCE {
                states.extend(join_all(std::mem::take(&mut reading)).await);
            }
        }
    }
    states.extend(join_all(reading).await);
    states
}

async fn read_state(
    broker: &Broker,
    group_id: &str,
    topic: &Arc<str>,
    key: PartitionKey,
    deadline: Instant,
) -> PartitionProgress {
    let mut read = PartitionProgress::unknown(Arc::clone(topic), key.index);
    let summary = timeout_at(deadline, broker.share_partitions.summary(group_id, key)).await;
    read.is_state_read = matches!(summary, Ok(Ok(_)));
    if let Ok(Ok(Some(summary))) = summary {
        read.offset = summary.start_offset;
        read.finished = summary.finished_count;
        read.leader_epoch = summary.leader_epoch;
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_leaves_out_finished_records_and_is_neither_negative_nor_guessed() {
        for (offset, finished, end, expected) in [
            (Some(0), 99, Some(400), (Some(301), Some(1_000))),
            (Some(7), 3, Some(10), (Some(0), Some(0))),
            (Some(12), 3, Some(10), (Some(0), Some(0))),
            (Some(7), 3, None, (None, None)),
            (None, 0, Some(10), (None, None)),
        ] {
            let unread_since_ms = Some(4_000);
            let read = PartitionProgress {
                offset,
                finished,
                end: end.map(|offset| PartitionEnd {
                    offset,
                    unread_since_ms,
                }),
                ..PartitionProgress::unknown(Arc::from("orders"), 0)
            };
            assert_eq!((read.records(), read.age_ms(5_000)), expected, "{read:?}");
        }
    }
}
