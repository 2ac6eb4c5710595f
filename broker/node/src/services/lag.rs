//! How far consumer groups are behind, in records and in time.
//!
//! Coordinators have the committed offsets, and leaders have the end offsets. A broker reads the
//! committed offsets first, so no lag is negative. For partitions that other brokers lead, it
//! requests the end offsets in this format:
//!
//! ```text
//! request    for each offset: topic id 16 │ partition i32 │ committed offset i64
//! answer     for each offset: end offset i64, or -1 │ time of the first unread record i64, or -1
//! ```

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::join_all;
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_coordinators::group::classic::GroupState;
use streamgauge_coordinators::group::coordinator::GroupReport;
use streamgauge_process::{blocking, logging};
use streamgauge_protocol::batch::{BatchHeader, TimestampType};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::tiers;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::LogReader;
use tokio::time::Instant;
use uuid::Uuid;

use super::{Broker, records};

/// Timeout of a request to another broker.
const PATIENCE: Duration = Duration::from_secs(2);
/// Maximum number of offsets in a request to another broker.
const ASKED_AT_ONCE: usize = 10_000;
/// Timeout and concurrency limit for one request's downloads from the remote store.
const STORE_PATIENCE: Duration = Duration::from_secs(1);
const DOWNLOADS_MAX: usize = 16;
const REQUEST_ENTRY_BYTES: usize = 28;
const ANSWER_BYTES: usize = 16;
const UNKNOWN: i64 = -1;

/// Maximum number of cached record timestamps.
const TIMES_MAX: usize = 100_000;

/// A group and how far it has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLag {
    pub group_id: String,
    pub state: GroupState,
    pub members: usize,
    /// Sorted by topic and partition.
    pub partitions: Vec<PartitionLag>,
}

/// How far a group has read one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionLag {
    pub topic: Arc<str>,
    pub partition: i32,
    pub committed: i64,
    /// `None` if the partition's leader does not answer.
    pub end: Option<PartitionEnd>,
}

/// A partition's end offset, and the timestamp of the first record that a group has not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionEnd {
    /// The offset after the last committed record.
    pub offset: i64,
    /// The time of the first record that the group has not read; `None` if it has read all, or if
    /// the log cannot be read.
    pub unread_since_ms: Option<i64>,
}

impl PartitionLag {
    /// The number of records that the group has not read.
    pub fn records(&self) -> Option<i64> {
        // Clamp at zero, since a client may commit any offset, even one past the end.
        Some(self.end?.offset.saturating_sub(self.committed).max(0))
    }

    /// The age of the first record that the group has not read, by its timestamp.
    pub fn age_ms(&self, now_ms: i64) -> Option<i64> {
        match (self.records()?, self.end?.unread_since_ms) {
            (0, _) => Some(0),
            (_, since) => Some(now_ms.saturating_sub(since?).max(0)),
        }
    }
}

impl PartitionEnd {
    fn lacks_time(&self, committed: i64) -> bool {
        committed < self.offset && self.unread_since_ms.is_none()
    }
}

/// A lookup of a partition's end, with the offset that a group has committed there.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    partition: PartitionKey,
    committed: i64,
}

/// Where the result of a lookup belongs: the index of the group, and of the partition within it.
type Place = (usize, usize);

/// The lookups to send, keyed by leader. Includes this broker, for records in the remote store.
type Requests = BTreeMap<i32, Vec<(Place, Wanted)>>;

/// Returns the lag of all groups that this broker coordinates.
pub async fn of_groups_here(broker: &Arc<Broker>) -> Vec<GroupLag> {
    let reports = broker.groups.reports().await;
    of_groups(broker, reports).await
}

/// Computes the lag of the groups in `reports`.
pub async fn of_groups(broker: &Arc<Broker>, reports: Vec<GroupReport>) -> Vec<GroupLag> {
    let here = Arc::clone(broker);
    // Use a blocking thread, since old records may have to be read from disk.
    let looking = blocking::run(move || here.look_at_groups(reports));
    let Ok((mut groups, elsewhere)) = looking.await else {
        return Vec::new();
    };
    let asked = elsewhere.into_iter().map(|(leader, wanted)| async move {
        let mut ends = Vec::with_capacity(wanted.len());
        for some in wanted.chunks(ASKED_AT_ONCE) {
            ends.extend(ask(broker, leader, some).await);
        }
        ends
    });
    for ((group, partition), end) in join_all(asked).await.into_iter().flatten() {
        let partitions = groups.get_mut(group).map(|group| &mut group.partitions);
        if let Some(lag) = partitions.and_then(|partitions| partitions.get_mut(partition)) {
            lag.end = end;
        }
    }
    groups
}

/// The high watermark of a partition on any broker. `None` if its leader does not answer.
pub(super) async fn end_offset(broker: &Arc<Broker>, partition: PartitionKey) -> Option<i64> {
    // With this offset no record counts as unread, so no timestamp is read from disk.
    let committed = i64::MAX;
    let wanted = Wanted {
        partition,
        committed,
    };
    let node = &broker.node;
    let leader = node.leadership(partition.topic_id, partition.index)?.leader;
    let end = match leader == node.id() {
        true => broker.look_at_partition(wanted),
        false => ask(broker, leader, &[((0, 0), wanted)]).await.pop()?.1,
    };
    Some(end?.offset)
}

async fn ask(
    broker: &Arc<Broker>,
    leader: i32,
    wanted: &[(Place, Wanted)],
) -> Vec<(Place, Option<PartitionEnd>)> {
    let mut body = BytesMut::with_capacity(wanted.len() * REQUEST_ENTRY_BYTES);
    for (
        _,
        Wanted {
            partition,
            committed,
        },
    ) in wanted
    {
        body.put_slice(partition.topic_id.as_bytes());
        body.put_i32(partition.index);
        body.put_i64(*committed);
    }
    let answer = if leader == broker.node.id() {
        Ok(serve(broker, body.freeze()).await)
    } else {
        let request = ClusterRequest::Lag(body.freeze());
        broker.node.cluster.ask(leader, &request, PATIENCE).await
    };
    let answer = answer.unwrap_or_else(|error| {
        logging::debug!(leader, %error, "a leader did not tell the ends of its partitions");
        Bytes::new()
    });
    let places = wanted.iter().map(|(place, _)| *place);
    let ends = answer.as_chunks::<ANSWER_BYTES>().0.iter().map(|end| {
        let mut end = end.as_slice();
        let (offset, since_ms) = (end.get_i64(), end.get_i64());
        (offset != UNKNOWN).then_some(PartitionEnd {
            offset,
            unread_since_ms: (since_ms != UNKNOWN).then_some(since_ms),
        })
    });
    places.zip(ends).collect()
}

/// Answers another broker's request about partitions that this one leads.
pub async fn serve(broker: &Arc<Broker>, body: Bytes) -> Bytes {
    let here = Arc::clone(broker);
    let looking = blocking::run(move || {
        let mut ends = Vec::with_capacity(body.len() / REQUEST_ENTRY_BYTES);
        for wanted in body.as_chunks::<REQUEST_ENTRY_BYTES>().0 {
            let mut wanted = wanted.as_slice();
            let mut topic_id = [0; 16];
            wanted.copy_to_slice(&mut topic_id);
            let wanted = Wanted {
                partition: PartitionKey {
                    topic_id: Uuid::from_bytes(topic_id),
                    index: wanted.get_i32(),
                },
                committed: wanted.get_i64(),
            };
            ends.push((wanted, here.look_at_partition(wanted)));
        }
        ends
    });
    let ends = looking.await.unwrap_or_default();
    let mut answer = BytesMut::with_capacity(ends.len() * ANSWER_BYTES);
    let deadline = Instant::now() + STORE_PATIENCE;
    for some in ends.chunks(DOWNLOADS_MAX) {
        let some = some.iter().copied();
        let ends = Vec::from_iter(some.map(|(it, end)| broker.with_remote_time(it, end, deadline)));
        for end in join_all(ends).await {
            answer.put_i64(end.map_or(UNKNOWN, |end| end.offset));
            answer.put_i64(end.and_then(|end| end.unread_since_ms).unwrap_or(UNKNOWN));
        }
    }
    answer.freeze()
}

impl Broker {
    /// Computes the lag that is available locally. Also returns the lookups to send to leaders.
    fn look_at_groups(&self, reports: Vec<GroupReport>) -> (Vec<GroupLag>, Requests) {
        let mut elsewhere = Requests::new();
        let mut groups = Vec::with_capacity(reports.len());
        for report in reports {
            let mut partitions = Vec::new();
            for (topic, offsets) in report.offsets {
                // The topic may have been deleted a moment ago.
                let Some(topic) = self.node.topics.by_name(&topic) else {
                    continue;
                };
                // Ignore offsets that were committed for an earlier topic of the same name.
                let is_of_topic = |id: Uuid| id.is_nil() || id == topic.topic_id;
                for offset in offsets.iter().filter(|offset| is_of_topic(offset.topic_id)) {
                    let wanted = Wanted {
                        partition: PartitionKey {
                            topic_id: topic.topic_id,
                            index: offset.partition,
                        },
                        committed: offset.offset,
                    };
                    let end = self.look_at_partition(wanted);
                    let own = self.node.id();
                    let asked = match end {
                        Some(end) => end.lacks_time(wanted.committed).then_some(own),
                        None => (self.node.leadership(topic.topic_id, offset.partition))
                            .map(|led| led.leader)
                            .filter(|leader| *leader != own),
                    };
                    if let Some(leader) = asked {
                        let place = (groups.len(), partitions.len());
                        elsewhere.entry(leader).or_default().push((place, wanted));
                    }
                    partitions.push(PartitionLag {
                        topic: Arc::clone(&topic.name),
                        partition: offset.partition,
                        committed: offset.offset,
                        end,
                    });
                }
            }
            groups.push(GroupLag {
                group_id: report.group_id,
                state: report.state,
                members: report.members,
                partitions,
            });
        }
        (groups, elsewhere)
    }

    /// The partition's end, if this broker leads it. May wait for the disk.
    fn look_at_partition(&self, wanted: Wanted) -> Option<PartitionEnd> {
        let key = wanted.partition;
        let partition = self.node.topics.by_id(key.topic_id)?.partition(key.index)?;
        let view = partition.view();
        if !view.is_serving() {
            return None;
        }
        let offset = view.high_watermark();
        let is_behind = wanted.committed < offset;
        let unread_since_ms = is_behind
            .then(|| self.record_times.find(&partition, wanted.committed, offset))
            .flatten();
        Some(PartitionEnd {
            offset,
            unread_since_ms,
        })
    }

    /// Fills in the timestamp of the first unread record, if that record is in the remote store.
    async fn with_remote_time(
        &self,
        wanted: Wanted,
        end: Option<PartitionEnd>,
        deadline: Instant,
    ) -> Option<PartitionEnd> {
        let (key, mut end) = (wanted.partition, end?);
        if end.lacks_time(wanted.committed) {
            let partition = self.node.topics.by_id(key.topic_id)?.partition(key.index)?;
            let times = &self.record_times;
            let downloading = times.download(&partition, wanted.committed, end.offset, deadline);
            end.unread_since_ms = downloading.await;
        }
        Some(end)
    }
}

/// A cache of the timestamps of old records that groups will read next. Without it, stalled groups
/// would cause the same disk reads again and again.
#[derive(Debug, Default)]
pub struct RecordTimes(Mutex<HashMap<(PartitionKey, i64), i64>>);

impl RecordTimes {
    /// Returns the timestamp of the first record in `offset..end`. A record in the remote store is
    /// found only after [`Self::download`] has cached its timestamp. Blocks.
    fn find(&self, partition: &PartitionHandle, offset: i64, end: i64) -> Option<i64> {
        let view = partition.view();
        let (reader, offset) = (view.reader(), offset.max(view.log_start_offset()));
        // A read returns its first batch whole, so a limit of one byte is enough.
        let look = |reader: &LogReader| reader.read(offset, 1, end, true);
        if let Some(Ok(read)) = reader.without_waiting(look)
            && let Some(time_ms) = time_in_header(&read.slices, offset)
        {
            return Some(time_ms);
        }
        let key = (view.key(), offset);
        let known = self.with(|times| times.get(&key).copied());
        known.or_else(|| Some(self.keep(key, first_time(&look(reader).ok()?.slices, offset)?)))
    }

    /// Like [`Self::find`], for a remote record. The download continues after the deadline.
    async fn download(
        &self,
        partition: &PartitionHandle,
        offset: i64,
        end: i64,
        deadline: Instant,
    ) -> Option<i64> {
        let view = partition.view();
        let offset = offset.max(view.log_start_offset());
        if offset >= view.reader().log_start_offset() {
            return None;
        }
        let wanted = tiers::Wanted {
            offset,
            bytes_max: 1,
            offset_limit: end,
            at_least_one: true,
            lists_aborted: false,
        };
        let wait_max = deadline.saturating_duration_since(Instant::now());
        let found = partition.tiers().read_checked(wanted, wait_max).await;
        let batches = found.ok()?.read.slices;
        let time_ms = blocking::run(move || first_time(&batches, offset)).await;
        Some(self.keep((view.key(), offset), time_ms.ok()??))
    }

    fn keep(&self, key: (PartitionKey, i64), time_ms: i64) -> i64 {
        self.with(|times| {
            if times.len() >= TIMES_MAX {
                times.clear();
            }
            times.insert(key, time_ms);
        });
        time_ms
    }

    fn with<T>(&self, look: impl FnOnce(&mut HashMap<(PartitionKey, i64), i64>) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The timestamp of the first batch's first record at or after `offset`. May decompress the batch.
fn first_time(batches: &[Bytes], offset: i64) -> Option<i64> {
    time_in_header(batches, offset).or_else(|| {
        let header = BatchHeader::parse(batches.first()?).ok()?;
        let offsets = offset..header.next_offset();
        for piece in records::pieces(batches, &offsets) {
            if let Some(record) = records::within(&piece.ok()?, &offsets).next() {
                return Some(record.timestamp);
            }
        }
        // Compaction has removed the rest of the batch.
        Some(header.max_timestamp)
    })
}

/// The timestamp of the record at `offset`, or `None` if the batch header alone does not give it.
fn time_in_header(batches: &[Bytes], offset: i64) -> Option<i64> {
    let header = BatchHeader::parse(batches.first()?).ok()?;
    match header.timestamp_type() {
        TimestampType::LogAppendTime => Some(header.max_timestamp),
        TimestampType::CreateTime if header.records_count == 0 => Some(header.max_timestamp),
        // Compaction may replace the base timestamp; see `has_delete_horizon`.
        TimestampType::CreateTime => (offset <= header.base_offset && !header.has_delete_horizon())
            .then_some(header.base_timestamp),
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    #[test]
    fn an_offset_inside_a_batch_has_the_time_of_its_own_record() {
        let mut batch = BatchBuilder::new().base_offset(100);
        for minute in 1..=1_000 {
            batch = batch.record(minute * 60_000, None, Some(b"v"));
        }
        let batches = [batch.build().unwrap()];
        let minutes =
            [0, 100, 101, 1_080].map(|offset| first_time(&batches, offset).unwrap() / 60_000);
        assert_eq!(minutes, [1, 1, 2, 981]);
    }

    fn lag(committed: i64, end: Option<(i64, Option<i64>)>) -> PartitionLag {
        PartitionLag {
            topic: Arc::from("orders"),
            partition: 0,
            committed,
            end: end.map(|(offset, unread_since_ms)| PartitionEnd {
                offset,
                unread_since_ms,
            }),
        }
    }

    #[test]
    fn no_lag_is_below_zero_and_an_unknown_one_is_no_number() {
        let behind = lag(7, Some((10, Some(4_000))));
        assert_eq!(
            (behind.records(), behind.age_ms(5_000)),
            (Some(3), Some(1_000))
        );
        assert_eq!(
            behind.age_ms(3_000),
            Some(0),
            "the producer's clock is ahead"
        );
        let caught_up = lag(10, Some((10, None)));
        assert_eq!(
            (caught_up.records(), caught_up.age_ms(5_000)),
            (Some(0), Some(0))
        );
        let beyond = lag(12, Some((10, None)));
        assert_eq!((beyond.records(), beyond.age_ms(5_000)), (Some(0), Some(0)));
        let unreadable = lag(7, Some((10, None)));
        assert_eq!(
            (unreadable.records(), unreadable.age_ms(5_000)),
            (Some(3), None)
        );
        let unled = lag(7, None);
        assert_eq!((unled.records(), unled.age_ms(5_000)), (None, None));
    }
}
