//! Feeds a combiner's broadcast joins: restores their tables, and samples the event time at the
//! ends of busy streams. The aggregator's `stream/combine/broadcast` explains why the results equal
//! those of a join in merge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use streamgauge_catalog::version::Gate;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::pieces::Pieces;
use streamgauge_stream::combine::CombineError;
use streamgauge_stream::combine::broadcast::{TableLoader, TableSummary, Tables};

use super::Running;
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::source::remote_store;
use crate::source::tables::{self, TableMemory};

/// The interval for sampling the ends of the streams: a base, plus an amount per partition.
const LOOK_INTERVAL_MS: i64 = 20;
const LOOK_INTERVAL_MS_PER_PARTITION: i64 = 1;
/// Timeout for reading a partition's last batch. After it, the event time is unknown.
const LOOK_TIME_MAX: Duration = Duration::from_millis(200);
/// How many batches to search backwards for records, skipping transaction markers.
const LOOKED_BATCHES_MAX: usize = 8;
/// The time over which traffic is measured.
const PERIOD_MS: u64 = 1_000;

/// The combine task's state for broadcast lookup joins.
pub(super) struct Lookups {
    tables: Tables,
    memory: TableMemory,
    /// The size of `tables` when it was last measured.
    bytes: usize,
    /// The inputs whose fallback to a shuffled lookup has already been logged.
    logged: Vec<usize>,
    /// The end offset of each stream partition at the last sampling, and when that was.
    ends: BTreeMap<i32, i64>,
    looked_at_ms: i64,
    /// For `traffic`: this period's start time, the sum of the end offsets at that time, and the
    /// number of records in the previous period.
    period: (i64, i64, i64),
    /// When to check again whether waiting records can be read.
    pub due_ms: Option<i64>,
}

impl Running<'_> {
    /// Loads the tables of the broadcast joins. Call this before anything is read. `stored` has the
    /// table summaries from merge's ledgers.
    pub(super) async fn restore_tables(
        &mut self,
        stored: &[(i32, TableSummary)],
    ) -> Result<(), JobError> {
        let task = &mut *self.task;
        let (plan, cluster) = (&task.plan, &task.job.cluster);
        // Mirrored tables are not broadcast, since streams wait for them by different rules.
        let is_mirror = |topic: &str| cluster.mirror_link(topic).is_some();
        let mut inputs = plan.inputs().into_iter();
        if !plan.has_broadcast_joins()
            || inputs.any(|(source, time)| time.is_none() && is_mirror(&source.topic))
        {
            return Ok(());
        }
        let extents = (self.combiner).stored_tables(|it| task.start.start_offset(it), stored);
        let mut loader = TableLoader::new(Arc::clone(plan));
        let watermarks = self.combiner.source_watermarks();
        let watermarks = watermarks.filter(|(source, _)| !plan.is_table(*source));
        let watermark = watermarks.map(|(_, state)| state.watermark).min();
        loader.seek(extents, watermark.unwrap_or(i64::MIN));
        let mut memory = TableMemory::new(cluster, &plan.topic);
        let topics = Vec::from_iter(task.spec.inputs.iter().map(|input| input.topic));
        let (registry, mut stop) = (&*task.job.config.registry, task.stop.clone());
        loop {
            let loading = tables::load(&mut loader, (plan, &topics), registry, &mut memory);
            let loaded = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                loaded = loading => loaded,
            };
            match loaded {
                Ok(()) => break,
                Err(error) if error.is_of_remote_store() => {
                    task.pauses.set_of_store(Some(remote_store::reason(None)));
                    tokio::time::sleep(remote_store::RETRY_INTERVAL).await;
                }
                Err(error) => return Err(JobError::retry("a table cannot be read", error)),
            }
        }
        task.pauses.set_of_store(None);
        self.lookups = Some(Lookups {
            tables: self.combiner.use_tables(loader),
            memory,
            bytes: 0,
            logged: Vec::new(),
            ends: BTreeMap::new(),
            looked_at_ms: i64::MIN,
            period: (i64::MIN, i64::MAX, 0),
            due_ms: None,
        });
        Ok(())
    }

    /// Passes the end offset and latest event time of each busy stream partition to the combiner.
    /// Call this before the tables are checked for new records.
    pub(super) async fn look_ahead(&mut self, now_ms: i64) {
        let (Some(lookups), task) = (&mut self.lookups, &mut *self.task) else {
            return;
        };
        let streams = task.sources.iter();
        let streams = streams.filter(|(source, _)| !task.plan.is_table(**source));
        let ends = Vec::from_iter(streams.map(|(source, log)| (*source, log.stable_offset(), log)));
        let interval_ms = LOOK_INTERVAL_MS + LOOK_INTERVAL_MS_PER_PARTITION * ends.len() as i64;
        let next_ms = lookups.looked_at_ms.saturating_add(interval_ms);
        let is_early = (lookups.looked_at_ms..next_ms).contains(&now_ms);
        let is_looking = !lookups.ends.is_empty();
        let bytes = lookups.tables.bytes();
        if std::mem::replace(&mut lookups.bytes, bytes) != bytes || !is_early {
            lookups.check_tables(&task.plan.topic, &task.plan.source_topics());
            task.status.set_fallbacks(lookups.tables.fallbacks());
        }
        if is_early && is_looking {
            let has_news = |(source, end, _): &(i32, i64, _)| lookups.ends.get(source) != Some(end);
            lookups.due_ms = ends.iter().any(has_news).then_some(next_ms);
            return;
        }
        lookups.due_ms = None;
        if !is_early {
            lookups.looked_at_ms = now_ms;
        }
        let next_offsets = Vec::from_iter(
            (ends.iter()).map(|(source, ..)| self.combiner.next_offset(*source).unwrap_or(0)),
        );
        let unread = ends.iter().zip(&next_offsets).map(|(it, next)| it.1 - next);
        let unread: i64 = unread.sum();
        let traffic = lookups.traffic(ends.iter().map(|(_, end, _)| end).sum(), now_ms);
        if traffic.max(unread) < task.job.config.delegated_records_min
            || !self.combiner.does_lookups()
        {
            lookups.ends.clear();
            return self.combiner.stop_looking_ahead();
        }
        let reads = Vec::from_iter(ends.iter().zip(next_offsets).map(
            |((source, end, log), next)| {
                let is_new = lookups.ends.insert(*source, *end) != Some(*end);
                let offsets = next..if is_new { *end } else { 0 };
                tokio::time::timeout(LOOK_TIME_MAX, last_batch(Arc::clone(log), offsets))
            },
        ));
        for ((source, end, _), batch) in ends.iter().zip(join_all(reads).await) {
            let mut time_ms = None;
            if let Ok(Some(batch)) = batch
                && let Ok(pieces) = Pieces::open_waiting(&batch).await
            {
                for piece in pieces.map_while(Result::ok) {
                    time_ms = time_ms.max(self.combiner.last_time(*source, &piece, now_ms));
                }
            }
            self.combiner.look_ahead(*source, *end, time_ms);
        }
    }

    /// Lets the combiner read the stream records that [`Running::look_ahead`] found, unless a table
    /// has unread records.
    pub(super) fn admit_records(&mut self, now_ms: i64) -> Result<(), CombineError> {
        let Some(lookups) = &mut self.lookups else {
            return Ok(());
        };
        let sources = self.task.sources.iter();
        for (&source, log) in sources.filter(|(source, _)| self.task.plan.is_table(**source)) {
            let next_offset = self.combiner.next_offset(source).unwrap_or(0);
            if next_offset < log.stable_offset().min(self.combiner.end_offset(source)) {
                return Ok(());
            }
            if next_offset >= log.high_watermark() && log.is_serving() {
                self.combiner.caught_up(source, now_ms)?;
            }
        }
        // An ending version may not delay records, since it must reach its final offsets.
        let spec = &self.task.spec;
        let may_wait = spec.version.end.is_none() && spec.gate == Gate::Open;
        let stalls_at_ms = self.combiner.admit(may_wait, now_ms);
        lookups.due_ms = lookups.due_ms.into_iter().chain(stalls_at_ms).min();
        Ok(())
    }
}

impl Lookups {
    /// The number of records that arrived in this period or the previous one, whichever is more.
    fn traffic(&mut self, ends: i64, now_ms: i64) -> i64 {
        let (began_ms, began_at, before) = self.period;
        let records = ends.saturating_sub(began_at);
        if now_ms.abs_diff(began_ms) >= PERIOD_MS {
            self.period = (now_ms, ends, records);
            return records;
        }
        records.max(before)
    }

    fn check_tables(&mut self, topic: &str, sources: &[&str]) {
        self.memory.count(&self.tables);
        for (input, reason) in self.tables.fallbacks() {
            if !self.logged.contains(&input) {
                self.logged.push(input);
                let table = sources.get(input).copied();
                logging::info!(
                    topic, table, %reason,
                    "the lookup is shuffled, so the stream goes through the internal topic"
                );
            }
        }
    }
}

/// Returns the last batch in `offsets` that contains data records.
async fn last_batch(log: Arc<dyn JobLog>, mut offsets: std::ops::Range<i64>) -> Option<Bytes> {
    for _ in 0..LOOKED_BATCHES_MAX {
        let offset = offsets.next_back()?;
        let chunk = log.read(offset, 1).await.ok()?;
        let mut batches = chunk.slices.into_iter().flat_map(BatchIter::new).flatten();
        let (header, batch) = batches.find(|(header, _)| header.last_offset() >= offset)?;
        let has_records = header.records_count > 0 && !header.is_control() && !header.is_internal();
        // Ignore a batch past `offset`: it was written after the end was sampled.
        if has_records && header.base_offset <= offset {
            return Some(batch);
        }
        offsets.end = header.base_offset.min(offset);
    }
    None
}
