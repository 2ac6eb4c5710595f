//! Exports a local topic to the link's source cluster, exactly once.
//!
//! Each transaction writes records and commits the local offsets that follow them. After any error,
//! a new session fences the old producer, and resumes from the offsets committed on the source.
//!
//! Records or tombstones may be removed before they are exported. Such a gap is stored before the
//! position moves past it. Missed tombstones are recreated once the export has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use streamgauge_client::consumer::FirstRecords;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::transaction::TransactionalProducer;
use streamgauge_client::{ConsumedRecord, Consumer, ConsumerOptions, StartOffset, TopicPartition};
use streamgauge_cluster::controller::gaps::GapKind;
use streamgauge_config::TopicConfig;
use streamgauge_process::{blocking, clock, ids, logging};
use streamgauge_protocol::memory::Reservation;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::board::{Failure, Report, Reporter, Throttled};
use crate::early_expiry::{EarlyExpiry, Oldest};
use crate::gaps::{self, OpenGap};
use crate::link::{Error, Link, RETRY_BACKOFF, count, offset_of};
use crate::position::Position;
use crate::stale_keys;
use crate::target::{self, Target};

const POLL_WAIT: Duration = Duration::from_millis(250);
/// How often an idle export commits its offsets again, so that they do not expire on the source.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum compressed size of a transaction's records, per local broker.
const FETCH_BYTES_MAX: i32 = 1 << 20;
/// The maximum decompressed size of a transaction's records.
const RECORD_BYTES_MAX: usize = 8 << 20;

/// The records to export, keyed by partition.
type Records = BTreeMap<i32, Vec<ConsumedRecord>>;

pub async fn run(link: &Link, topic: &str, topic_id: Uuid) {
    let reporter = link.board.reporter();
    loop {
        let exporting = async {
            let mut session = Session::start(link, topic, topic_id, &reporter).await?;
            session.run().await
        };
        if let Err(error) = exporting.await {
            reporter.fail(Failure::of_topic(
                topic,
                format!("the export fails: {error}"),
            ));
        }
        sleep(2 * RETRY_BACKOFF).await;
    }
}

struct Session<'l> {
    link: &'l Link,
    topic: &'l str,
    topic_id: Uuid,
    reporter: &'l Reporter,
    target: Target,
    consumer: Consumer,
    producer: TransactionalProducer,
    position: Position,
    /// The partitions that may have missed tombstones, and are yet to be compared with the target.
    unchecked: BTreeSet<i32>,
    early_expiry: EarlyExpiry,
}

impl<'l> Session<'l> {
    async fn start(
        link: &'l Link,
        topic: &'l str,
        topic_id: Uuid,
        reporter: &'l Reporter,
    ) -> Result<Session<'l>, Error> {
        let handle = link.node.topics.by_id(topic_id).ok_or("it was deleted")?;
        let partitions = handle.partition_count();
        let mut source = target::connect(link).await?;
        let target = Target::prepare(link, &mut source, (topic, topic_id), partitions).await?;
        let id = format!("streamgauge-export-{topic}-{}", ids::to_base64(topic_id));
        let mut producer = TransactionalProducer::start(source, &id).await?;
        let committed = producer.client().fetch_offsets(&id, true).await?;

        let mut local = link.connect_locally().await?;
        let starts = local
            .list_offsets(topic, 0..partitions, EARLIEST_TIMESTAMP, true)
            .await?;
        let epoch = link.node.controller.read(|image| image.store_claim().epoch);
        let position = Position::resume(&target, committed, &starts, epoch, clock::now_ms());
        let position = position.ok_or_else(|| {
            format!(
                "an earlier release has forced its promotion, and not stored the offsets. On the \
                 source, set the offsets of the group {id} in all partitions of the topic to the \
                 first local offsets to export"
            )
        })?;
        if position.is_of_other_epoch {
            return Err(format!(
                "its position is from the other side of a restore, and could skip records. On the \
                 source, delete the group {id} to export the topic again. Or set its offset in \
                 each partition to at most the end_offset that the restore has logged, or 0 if \
                 the partition came back empty; see docs/operations/restore.md"
            )
            .into());
        }
        let options = ConsumerOptions {
            fetch_bytes_max: FETCH_BYTES_MAX,
            partition_bytes_max: FETCH_BYTES_MAX / partitions.max(1),
            reset: None,
            reads_committed: true,
        };
        let mut session = Session {
            link,
            topic,
            topic_id,
            reporter,
            target,
            consumer: Consumer::new(local, options),
            producer,
            position,
            unchecked: BTreeSet::new(),
            early_expiry: EarlyExpiry::default(),
        };
        session.restore_gaps(&starts).await?;
        session.assign(&starts).await?;
        Ok(session)
    }

    async fn restore_gaps(&mut self, starts: &[i64]) -> Result<(), Error> {
        let link = self.link;
        let open = gaps::open(&link.node, &link.name, Some(link)).into_iter();
        for gap in open.filter(|gap| gap.topic_id == self.topic_id) {
            let offset = offset_of(&self.position.offsets, gap.partition);
            let is_behind = offset < offset_of(starts, gap.partition);
            match gap.kind {
                GapKind::ExportTombstones => drop(self.unchecked.insert(gap.partition)),
                // Clear the gap: the export is starting over, so the target gets everything that
                // the topic has.
                GapKind::ExportRecords if self.position.is_new && !is_behind => {
                    gaps::remove(link, gap.topic_id, gap.partition, gap.kind).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn assign(&mut self, starts: &[i64]) -> Result<(), Error> {
        let offsets = self.position.offsets.clone();
        for (index, (offset, &start)) in (0..).zip(offsets.into_iter().zip(starts)) {
            if offset < start {
                let gap = self.gap(index, GapKind::ExportRecords, offset..start);
                gaps::record(self.link, gap).await?;
            }
            let partition = TopicPartition::new(self.topic, index);
            let first = StartOffset::At(offset.max(start));
            self.consumer.assign(partition, first).await?;
        }
        Ok(())
    }

    /// Exports records until the topic gets more partitions or the target is deleted.
    async fn run(&mut self) -> Result<(), Error> {
        let handle = self.link.node.topics.by_id(self.topic_id);
        let handle = handle.ok_or("it was deleted")?;
        let mut commit_at = Instant::now();
        while handle.partition_count() == count(&self.position.offsets) {
            let (records, memory) = self.poll().await?;
            let (config, compacted) = (handle.config(), self.consumer.take_compacted());
            let (retention_ms, now_ms) = (config.delete_retention_ms, clock::now_ms());
            if config.cleanup_policy.compact
                && self.position.may_miss_tombstones(retention_ms, now_ms)
            {
                self.suspect(compacted).await?;
            }
            let has_news = self.check_expiry(&config, &records).await;
            if records.is_empty() && !has_news && Instant::now() < commit_at {
                continue;
            }
            if !self.target.exists(self.producer.client()).await? {
                break;
            }
            let progress = self.commit(records).await?;
            drop(memory);
            if progress.has_caught_up {
                for index in std::mem::take(&mut self.unchecked) {
                    self.repair(index).await?;
                }
            }
            commit_at = Instant::now();
            if progress.lag == 0 {
                commit_at += RECOMMIT_INTERVAL;
            }
        }
        Ok(())
    }

    /// Updates the early expiry warning for the records about to be exported. Returns true if it
    /// changed.
    async fn check_expiry(&mut self, config: &TopicConfig, records: &Records) -> bool {
        if !config.ages_by_write_time {
            return self.early_expiry.warning.take().is_some();
        }
        let (oldest, now_ms) = (&mut self.position.oldest, clock::now_ms());
        let timestamps = records.values().flatten().map(|record| record.timestamp);
        let of_records = timestamps
            .filter(|it| *it >= 0)
            .min()
            .map(|timestamp| Oldest {
                age_ms: now_ms.saturating_sub(timestamp),
                exported_ms: now_ms,
            });
        *oldest = of_records.max(*oldest);
        let check = &mut self.early_expiry;
        if oldest.is_some() {
            check
                .refresh(self.producer.client(), &self.target.name)
                .await;
        }
        let before = check.warning.take();
        check.update((self.topic, config), oldest, now_ms);
        check.warning != before
    }

    async fn poll(&mut self) -> Result<(Records, Reservation), Error> {
        let fetched = self.consumer.poll_batches(POLL_WAIT).await?;
        let first = blocking::run(move || FirstRecords::of(&fetched, RECORD_BYTES_MAX)).await??;
        for (partition, offset) in first.rest {
            let next = StartOffset::At(offset);
            self.consumer.assign(partition, next).await?;
        }
        let mut records = Records::new();
        for record in first.records {
            records.entry(record.partition).or_default().push(record);
        }
        Ok((records, first.memory))
    }

    /// Commits the records and the consumer's position. Under a quota, that takes several
    /// transactions.
    async fn commit(&mut self, mut records: Records) -> Result<Progress, Error> {
        let assigned = self.consumer.assigned().into_iter();
        let read_to = assigned.filter_map(|it| Some((it.partition, self.consumer.position(&it)?)));
        let read_to = Vec::from_iter(read_to);
        let mut has_caught_up = false;
        loop {
            let (name, metadata) = (&self.target.name, self.position.metadata());
            let committing = self
                .producer
                .commit_some(name, &mut records, &read_to, &metadata);
            let offsets = committing.await.map_err(|it| self.target.explain(it))?;
            self.position.offsets = offsets.into_iter().map(|(_, offset)| offset).collect();
            let pause = self.producer.throttle_time();
            let pause = pause.max(self.producer.client().throttle_time());
            let throttled = Throttled::Export(self.topic.to_owned());
            self.link.board.note_pause(throttled, pause);

            let (local, now_ms) = (self.consumer.client(), clock::now_ms());
            let ends = local
                .list_offsets(self.topic, 0..count(&read_to), LATEST_TIMESTAMP, true)
                .await?;
            let lag = self.position.lag(&ends);
            has_caught_up |= self.position.compare_with(ends, now_ms);
            self.reporter.set(Report {
                warnings: Vec::from_iter(self.early_expiry.warning.clone()),
                export_lag: Some((self.topic.to_owned(), lag)),
                ..Report::default()
            });
            if records.is_empty() {
                return Ok(Progress { lag, has_caught_up });
            }
        }
    }

    /// Stores a gap for each partition that compaction reached before the export did.
    async fn suspect(&mut self, compacted: BTreeSet<TopicPartition>) -> Result<(), Error> {
        for partition in compacted {
            let index = partition.partition;
            let from = offset_of(&self.position.offsets, index);
            if let Some((from, to)) = from.zip(self.consumer.position(&partition))
                && self.unchecked.insert(index)
            {
                let gap = self.gap(index, GapKind::ExportTombstones, from..to.max(from + 1));
                gaps::record(self.link, gap).await?;
            }
        }
        Ok(())
    }

    /// Writes the missed tombstones for the target's stale keys. The gap stays open if other stale
    /// keys remain: another producer may own them, or local retention may have removed them.
    async fn repair(&mut self, index: i32) -> Result<(), Error> {
        let local = TopicPartition::new(self.topic, index);
        let target = TopicPartition::new(&self.target.name, index);
        let Some(stale) = stale_keys::find(self.link, &local, &target).await? else {
            self.note_unrepaired(index, "it has too many keys on the source");
            return Ok(());
        };
        let start = self.consumer.offset_of(&local, StartOffset::Earliest);
        let is_whole = start.await? == 0;
        let (own_id, stale_count) = (self.producer.producer_id(), stale.producers.len());
        let own = stale.producers.into_iter();
        let own = own.filter(|(_, producer_id)| is_whole && *producer_id == own_id);
        let tombstones = Vec::from_iter(own.map(|(key, _)| ConsumedRecord {
            topic: String::new(),
            partition: index,
            offset: offset_of(&self.position.offsets, index).unwrap_or_default(),
            timestamp: clock::now_ms(),
            key: Some(key),
            value: None,
            headers: Vec::new(),
        }));
        let deleted = tombstones.len();
        if deleted > 0 {
            self.commit(Records::from([(index, tombstones)])).await?;
            let link = &self.link.name;
            logging::info!(link, %local, deleted, "exported missed tombstones");
        }
        if deleted < stale_count {
            let left = stale_count - deleted;
            self.note_unrepaired(index, &format!("{left} keys exist only on the source"));
            return Ok(());
        }
        gaps::remove(self.link, self.topic_id, index, GapKind::ExportTombstones).await
    }

    fn note_unrepaired(&self, index: i32, reason: &str) {
        let text = format!("missed tombstones of partition {index} are not repaired: {reason}");
        self.link.board.note(&Failure::of_topic(self.topic, text));
    }

    fn gap(&self, partition: i32, kind: GapKind, offsets: Range<i64>) -> OpenGap {
        OpenGap {
            topic: self.topic.to_owned(),
            topic_id: self.topic_id,
            partition,
            kind,
            offsets,
        }
    }
}

struct Progress {
    lag: i64,
    /// See [`Position::compare_with`].
    has_caught_up: bool,
}
