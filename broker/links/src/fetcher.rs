//! Fetches mirrored partitions from one broker of the source, and appends their batches.
//!
//! The next fetch is in flight while the batches of the previous one commit. The shard rejects a
//! batch that does not continue its log, so after any error a partition simply restarts from its
//! high watermark.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_client::connection::Connection;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::controller::gaps::GapKind;
use streamgauge_process::blocking;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_protocol::messages::fetch_response::PartitionData;
use streamgauge_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use streamgauge_replica::shard::event::AppendError;
use streamgauge_replica::shard::handle::{PartitionHandle, PendingAppend};
use streamgauge_replica::shard::mirror::SourceEnd;
use streamgauge_replica::shard::tiers::{self, RemoteError};
use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::board::{Failure, Throttled};
use crate::cursor::{Cursor, CursorError};
use crate::gaps::{self, OpenGap};
use crate::link::{Error, Link, Mirrored, RETRY_BACKOFF, offset_of, refusal};
use crate::resume::{read_own, resume};
use crate::tombstones::MissedTombstones;

/// The fetch's maximum wait, and thus how often jobs learn that an idle mirror is complete.
const FETCH_WAIT_MS: i32 = 250;
const FETCH_BYTES_MAX: i32 = 8 << 20;
const PARTITION_BYTES_MAX: i32 = 2 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Appends wait if the source's metadata is older than this, since it may have more partitions by
/// then.
const METADATA_AGE_MAX: Duration = Duration::from_secs(3);
/// Kafka's default of `transaction.max.timeout.ms`.
const TRANSACTION_TIME_MAX: Duration = Duration::from_secs(900);
/// Retry interval while a partition waits for a download from the remote store.
const STORE_BACKOFF: Duration = Duration::from_millis(100);
const UNCOMMITTED: &str = "earlier records are not committed yet";

pub struct Assignment {
    /// When the metadata request was sent to the source.
    pub at: Instant,
    /// The partitions, keyed by their source leader's address. Those of one topic are adjacent.
    pub by_leader: BTreeMap<String, Vec<Assigned>>,
}

pub struct Assigned {
    pub mirrored: Mirrored,
    pub source_topic_id: Uuid,
    /// The partition's leader epoch on the source; negative if the source has no leader epochs.
    pub source_epoch: i32,
    pub follows_start_offset: bool,
    pub handle: PartitionHandle,
}

impl Assigned {
    fn key(&self) -> PartitionKey {
        self.handle.view().key()
    }

    fn topic(&self) -> &str {
        &self.mirrored.topic.name
    }

    fn source_topic(&self) -> &str {
        self.mirrored.source_name()
    }

    fn append(&self, batches: Vec<Bytes>) -> Vec<PendingAppend> {
        let wait_ms = COMMIT_TIMEOUT.as_millis() as i64;
        batches
            .into_iter()
            .map(|batch| self.handle.append_mirrored(batch, wait_ms))
            .collect()
    }
}

#[derive(Default)]
struct Partition {
    /// `None` after an error.
    cursor: Option<Cursor>,
    /// The leader epochs, here and on the source, in which the cursor is valid.
    epochs: (i32, i32),
    uncommitted: Vec<PendingAppend>,
    /// The task that advances the start offset, so that other partitions need not wait for its
    /// commit.
    deletion: JoinSet<Result<(), Error>>,
    failure: Option<Failure>,
    retry_at: Option<Instant>,
    /// The first offset of the source's oldest open transaction, and when it was first seen.
    open_transaction: Option<(i64, Instant)>,
    /// Since when the cursor has waited for the mirror's own records in the remote store.
    awaits_store_since: Option<Instant>,
}

impl Partition {
    /// Tracks the source's oldest open transaction. Returns an error once it has been open for too
    /// long.
    fn hanging_transaction(&mut self, data: &PartitionData, now: Instant) -> Option<String> {
        let offset = data.last_stable_offset;
        let known = self.open_transaction.filter(|(known, _)| *known == offset);
        let is_open = (0..data.high_watermark).contains(&offset);
        self.open_transaction = is_open.then(|| known.unwrap_or((offset, now)));
        (now - self.open_transaction?.1 > TRANSACTION_TIME_MAX).then(|| {
            format!(
                "partition {}: a transaction has been open at offset {offset} for over 15 minutes; \
             look for it on the source with kafka-transactions.sh find-hanging",
                data.partition_index
            )
        })
    }

    /// Schedules a retry while the mirror's own records are downloaded from the remote store. Keeps
    /// the cursor, so that a long verification resumes where it stopped.
    fn await_store(&mut self, assigned: &Assigned, cursor: Cursor, error: &Error) {
        let now = Instant::now();
        (self.cursor, self.retry_at) = (Some(cursor), Some(now + STORE_BACKOFF));
        if now - *self.awaits_store_since.get_or_insert(now) >= tiers::WAIT_MAX {
            let error = format!(
                "partition {}: the mirror waits to compare its last records with the source's: \
                 {error}",
                assigned.key().index
            );
            self.failure = Some(Failure::of_topic(assigned.topic(), error));
            self.retry_at = Some(now + RETRY_BACKOFF);
        }
    }

    fn fail(&mut self, assigned: &Assigned, error: Error) {
        *self = Partition {
            failure: Some(Failure::of_topic(assigned.topic(), error)),
            retry_at: Some(Instant::now() + RETRY_BACKOFF),
            ..Partition::default()
        };
    }
}

struct Fetcher {
    link: Arc<Link>,
    address: String,
    assignments: watch::Receiver<Arc<Assignment>>,
    connection: Option<Connection>,
    /// The client for offset lookups. It connects when a fetch is first out of range.
    client: Option<Client>,
    partitions: HashMap<PartitionKey, Partition>,
    tombstones: MissedTombstones,
    /// The index of the partition that comes first in the next fetch request.
    first: usize,
    /// When the last fetch was sent.
    asked_at: Instant,
}

pub async fn run(link: Arc<Link>, address: String, assignments: watch::Receiver<Arc<Assignment>>) {
    let reporter = link.board.reporter();
    let mut fetcher = Fetcher {
        link,
        address,
        assignments,
        connection: None,
        client: None,
        partitions: HashMap::new(),
        tombstones: MissedTombstones::default(),
        first: 0,
        asked_at: Instant::now(),
    };
    loop {
        if let Err(error) = fetcher.round().await {
            reporter.fail(Failure::of_link(error));
            fetcher.partitions.clear();
            sleep(RETRY_BACKOFF).await;
            continue;
        }
        let partitions = fetcher.partitions.values();
        reporter.set(partitions.filter_map(|it| it.failure.clone()).collect());
    }
}

impl Fetcher {
    async fn round(&mut self) -> Result<(), Error> {
        if let Some(connection) = &mut self.connection
            && !connection.wait_until_ready().await
        {
            // Drop the cursors, so that new ones verify the source, which may have restarted with a
            // shorter log.
            self.connection = None;
            self.partitions.clear();
        }
        let assignment = Arc::clone(&self.assignments.borrow());
        let all = assignment
            .by_leader
            .get(&self.address)
            .map_or(&[][..], Vec::as_slice);
        let wanted = self.prepare(all).await;
        if wanted.is_empty() {
            sleep(RETRY_BACKOFF).await;
            return Ok(());
        }
        let asked_at = Instant::now();
        self.asked_at = asked_at;
        let response = self.fetch(&wanted).await?;
        if let Some(code) = response.error_code.err() {
            return Err(refusal(code).into());
        }
        let is_fresh = |it: &Arc<Assignment>| it.at.elapsed() < METADATA_AGE_MAX;
        drop(self.assignments.wait_for(is_fresh).await?);
        // Key by both topic id and name, since a response has only one of them.
        let mut answers = HashMap::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                answers.insert(
                    (topic.topic_id, topic.topic.as_str(), data.partition_index),
                    data,
                );
            }
        }
        let mut served = 0;
        for (position, (assigned, _)) in wanted.into_iter().enumerate() {
            let key = assigned.key();
            let data = answers.get(&(assigned.source_topic_id, "", key.index));
            let Some(data) =
                data.or_else(|| answers.get(&(Uuid::nil(), assigned.source_topic(), key.index)))
            else {
                continue;
            };
            if data.records.as_ref().is_some_and(|it| !it.is_empty()) {
                served = position + 1;
            }
            let mut partition = self.partitions.remove(&key).unwrap_or_default();
            if let Err(error) = self.take(assigned, &mut partition, data, asked_at).await {
                partition.fail(assigned, error);
            }
            self.partitions.insert(key, partition);
        }
        // Rotate the partitions: the source fills a response in order, and only the first partition
        // with records may exceed the limits. Start after the last one served, or advance by one.
        self.first += if served == all.len() { 1 } else { served };
        Ok(())
    }

    /// Opens cursors where needed, and returns the partitions to fetch with their offsets.
    async fn prepare<'a>(&mut self, all: &'a [Assigned]) -> Vec<(&'a Assigned, i64)> {
        let mut before = std::mem::take(&mut self.partitions);
        let mut wanted = Vec::with_capacity(all.len());
        self.first %= all.len().max(1);
        // Verify again after a reconnect, since the source may have restarted. Without leader
        // epochs, also verify after a long pause, in which leadership may have moved away and back
        // unnoticed.
        let is_connected = self
            .connection
            .as_ref()
            .is_some_and(Connection::is_in_session);
        let has_paused = self.asked_at.elapsed() > FETCH_TIMEOUT;
        for assigned in all.iter().cycle().skip(self.first).take(all.len()) {
            let view = assigned.handle.view();
            if !view.is_serving() {
                continue;
            }
            let mut partition = before.remove(&view.key()).unwrap_or_default();
            let epochs = (view.leader_epoch(), assigned.source_epoch);
            if let Some(cursor) = &mut partition.cursor
                && (!is_connected || has_paused && assigned.source_epoch < 0)
            {
                cursor.verify_again();
            }
            let is_due = partition.retry_at.is_none_or(|at| at <= Instant::now());
            if is_due && (partition.cursor.is_none() || partition.epochs != epochs) {
                drop(committed(std::mem::take(&mut partition.uncommitted)).await);
                match open(assigned).await {
                    Ok(cursor) => (partition.cursor, partition.epochs) = (Some(cursor), epochs),
                    Err(error) => partition.fail(assigned, error),
                }
            }
            wanted.extend(
                partition
                    .cursor
                    .as_ref()
                    .filter(|_| is_due)
                    .map(|it| (assigned, it.fetch_offset())),
            );
            self.partitions.insert(view.key(), partition);
        }
        wanted
    }

    async fn fetch(&mut self, wanted: &[(&Assigned, i64)]) -> Result<FetchResponse, ClientError> {
        let topics = wanted.chunk_by(|one, next| one.0.key().topic_id == next.0.key().topic_id);
        let topics = topics.filter_map(|of_topic| {
            let (first, _) = of_topic.first()?;
            let partitions = of_topic.iter().map(|(assigned, offset)| {
                FetchPartition::default()
                    .with_partition(assigned.key().index)
                    .with_current_leader_epoch(assigned.source_epoch)
                    .with_fetch_offset(*offset)
                    .with_partition_max_bytes(PARTITION_BYTES_MAX)
            });
            let topic = FetchTopic::default()
                .with_topic(TopicName(StrBytes::from_string(
                    first.source_topic().to_owned(),
                )))
                .with_topic_id(first.source_topic_id);
            Some(topic.with_partitions(partitions.collect()))
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES_MAX)
            .with_isolation_level(1)
            .with_topics(topics.collect());
        // Prefer version 13, which names topics by id and so cannot read a recreated topic by
        // mistake.
        let has_ids = wanted.iter().all(|(it, _)| !it.source_topic_id.is_nil());
        let mut connection = match self.connection.take().filter(Connection::is_in_session) {
            Some(connection) => connection,
            None => self.link.connect_to(&self.address).await?,
        };
        let response = connection
            .call(&request, if has_ids { 13 } else { 12 }, FETCH_TIMEOUT)
            .await?;
        let pause = connection.throttle_time();
        self.link.board.note_pause(Throttled::Mirrors, pause);
        self.connection = Some(connection);
        Ok(response)
    }

    async fn take(
        &mut self,
        assigned: &Assigned,
        partition: &mut Partition,
        data: &PartitionData,
        asked_at: Instant,
    ) -> Result<(), Error> {
        let has_appended = !partition.uncommitted.is_empty();
        committed(std::mem::take(&mut partition.uncommitted)).await?;
        if let Some(deleted) = partition.deletion.join_next().await {
            deleted?.map_err(|error| format!("the start offset cannot be moved: {error}"))?;
        }
        let Some(mut cursor) = partition.cursor.take() else {
            return Ok(());
        };
        let (view, end) = (assigned.handle.view(), cursor.next_offset());
        let (index, was_verified) = (data.partition_index, !cursor.is_resuming());
        let batches = match data.error_code.err() {
            None if was_verified && !cursor.may_decompress(data) => cursor.take(data),
            None if was_verified => {
                let data = data.clone();
                let take = move || (cursor.take(&data), cursor);
                let batches;
                (batches, cursor) = blocking::run(take).await?;
                batches
            }
            None => {
                let own = match read_own(&cursor, &assigned.handle).await {
                    Err(error) if error.downcast_ref().and_then(RemoteError::of).is_some() => {
                        partition.await_store(assigned, cursor, &error);
                        return Ok(());
                    }
                    own => own?,
                };
                partition.awaits_store_since = None;
                let batches;
                (cursor, batches) = resume(cursor, data, own).await?;
                batches
            }
            Some(ErrorCode::OffsetOutOfRange) => self.out_of_range(assigned, &mut cursor).await?,
            Some(code) => return Err(refusal(code).into()),
        };
        let is_copying = data.error_code == 0 && !cursor.is_resuming();
        if is_copying && let Ok(batches) = &batches {
            let backlog = end..data.high_watermark;
            self.tombstones
                .record(&self.link, assigned.topic(), view, backlog, batches)
                .await?;
        }
        // Do not append to a stopped mirror: a forced promotion stops it and then records its end
        // offset. If the source is slow, this fetcher's partition list can be seconds out of date.
        if !self.link.is_active(assigned.key().topic_id) {
            partition.retry_at = Some(Instant::now() + RETRY_BACKOFF);
            return Ok(());
        }
        // Fail if another leader or fetcher has appended records that this cursor has not verified.
        // The shard would reject the first of the new batches, but could accept a later one.
        if view.reader().log_end_offset() > end {
            return Err(UNCOMMITTED.into());
        }
        partition.uncommitted = match batches {
            Ok(batches) => assigned.append(batches),
            Err(CursorError::Invalid(reason)) => {
                return Err(format!("partition {index}: {reason}").into());
            }
            Err(CursorError::Diverged(cause)) => {
                let cause = format!("partition {index}: {cause}");
                return Err(self
                    .link
                    .stop_mirror(&assigned.mirrored.topic, &cause)
                    .await
                    .into());
            }
        };
        if is_copying {
            let end = SourceEnd {
                offset: data.high_watermark,
                at: asked_at,
            };
            let stable = Some(data.last_stable_offset).filter(|offset| *offset >= 0);
            view.publish_source_stable_offset(stable.unwrap_or(end.offset));
            view.publish_source_end(end);
            self.follow_start_offset(assigned, partition, data.log_start_offset);
        }
        // Clear the failure only on real progress, not when a retry merely gets as far as the last
        // attempt.
        let is_at_end =
            partition.uncommitted.is_empty() && cursor.fetch_offset() >= data.last_stable_offset;
        if has_appended || was_verified && is_at_end {
            partition.failure = None;
        }
        let stable = data.last_stable_offset;
        if data.error_code == 0 && cursor.is_resuming() && (0..end).contains(&stable) {
            let error = format!(
                "partition {index}: the source is committed only up to offset {stable}, and the \
                 mirror ends at {end}; it has a new leader, or has lost a transaction's marker"
            );
            partition.failure = Some(Failure::of_topic(assigned.topic(), error));
        }
        if let Some(error) = partition.hanging_transaction(data, asked_at) {
            partition.failure = Some(Failure::of_topic(assigned.topic(), error));
        }
        partition.cursor = Some(cursor);
        Ok(())
    }

    async fn out_of_range(
        &mut self,
        assigned: &Assigned,
        cursor: &mut Cursor,
    ) -> Result<Result<Vec<Bytes>, CursorError>, Error> {
        let (topic, index) = (assigned.source_topic(), assigned.key().index);
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(self.link.connect().await?),
        };
        let start = client
            .list_offsets(topic, index..index + 1, EARLIEST_TIMESTAMP, false)
            .await?;
        let end = client
            .list_offsets(topic, index..index + 1, LATEST_TIMESTAMP, false)
            .await?;
        let (start, end) = offset_of(&start, 0)
            .zip(offset_of(&end, 0))
            .ok_or("it has no offsets")?;
        if start > cursor.next_offset() {
            let gap = OpenGap {
                topic: assigned.topic().to_owned(),
                topic_id: assigned.key().topic_id,
                partition: index,
                kind: GapKind::MirrorRecords,
                offsets: cursor.next_offset()..start,
            };
            gaps::record(&self.link, gap).await?;
        }
        Ok(cursor.out_of_range(start, end))
    }

    /// Advances the mirror's start offset to the source's, if the mirror's rule requests that.
    fn follow_start_offset(&self, assigned: &Assigned, partition: &mut Partition, start: i64) {
        let view = assigned.handle.view();
        let start = start.min(view.high_watermark());
        // The assignment outlives a promotion for a moment.
        if assigned.follows_start_offset
            && start > view.log_start_offset()
            && let Some(topic) = self.link.node.topics.by_id(assigned.key().topic_id)
            && topic.config().mirror_link.is_some()
        {
            let handle = assigned.handle.clone();
            partition.deletion.spawn(delete_records(handle, start));
        }
    }
}

async fn committed(appends: Vec<PendingAppend>) -> Result<(), Error> {
    for append in appends {
        append.answer().await.map_err(|error| match error {
            AppendError::PredecessorRefused => UNCOMMITTED.to_owned(),
            error => format!("the mirror cannot be written: {error}"),
        })?;
    }
    Ok(())
}

async fn delete_records(handle: PartitionHandle, before_offset: i64) -> Result<(), Error> {
    timeout(COMMIT_TIMEOUT, handle.delete_records(before_offset)).await??;
    Ok(())
}

/// A cursor at the end of the local log. A new log is first moved to the mirror's start offset.
async fn open(assigned: &Assigned) -> Result<Cursor, Error> {
    let view = assigned.handle.view();
    let start = offset_of(&assigned.mirrored.mirror.start_offsets, view.key().index).unwrap_or(0);
    if view.log_start_offset() < start {
        let padding = Cursor::new(0..view.high_watermark()).skip_to(start)?;
        committed(assigned.append(padding)).await?;
        delete_records(assigned.handle.clone(), start).await?;
    }
    Ok(Cursor::new(view.log_start_offset()..view.high_watermark()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transaction_that_stays_open_is_an_error() {
        let (mut partition, start) = (Partition::default(), Instant::now());
        for (minutes, stable, hangs) in [
            (0, 3, false),
            (16, 5, false),
            (30, 5, false),
            (32, 5, true),
            (33, 9, false),
            (60, 9, false),
        ] {
            let data = PartitionData::default()
                .with_high_watermark(9)
                .with_last_stable_offset(stable);
            let error = partition.hanging_transaction(&data, start + Duration::from_mins(minutes));
            assert_eq!(error.is_some(), hangs, "after {minutes} minutes");
        }
    }
}
