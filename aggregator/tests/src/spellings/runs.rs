//! Runs a query over its records: as a job on live records, as a job on a backlog, or ad hoc.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::watermark::END_OF_TIME;
use streamgauge_batch::adhoc::{AdHoc, PartitionScan, Run, RunOptions, Step, Watermarks};
use streamgauge_batch::dry_run;
use streamgauge_common::timestamp::{read_timestamp, timestamp_text};
use streamgauge_diagnostics::{Warning, WarningKind};
use streamgauge_formats::decode::{children, compact};
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader, BatchRecords};
use streamgauge_protocol::partitioner::partition_for_key;
use streamgauge_stream::combine::offset_counts::OffsetCounts;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{MergeObserved, Merger, MergerConfig, Outputs, ResultRecord};

use super::Case;
use crate::cluster::Cluster;
use crate::flows::gather;
use crate::on_disk::OnDisk;
use crate::trees::Sent;

/// After all times of the tests.
pub const NOW_MS: i64 = 2_000_000_000_000;
const DAY_MS: i64 = 86_400_000;
/// The partitions of the derived topic.
const PARTITIONS: usize = 2;
/// A backlog is read in batches of so many records.
const BATCH_RECORDS: usize = 3;

/// All that users see of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The rows that are left after all revisions.
    pub rows: Vec<Row>,
    /// The number of a job's records, with revisions and tombstones.
    pub writes: usize,
    /// The topic, partition and offset of each late record.
    pub late: Vec<String>,
    /// The late records and the dead letters, in full.
    pub rejected: Vec<String>,
    pub unreadable: u64,
    pub left_out_by_where: u64,
    pub warnings: Vec<Warning>,
    /// The warnings of `apply` about state without a bound. Only random jobs have them.
    pub growth: Vec<String>,
    /// True if a record was behind the watermark, so that it may have missed a window or a partner.
    pub has_out_of_order_events: bool,
}

#[derive(Debug, Default)]
pub struct Row {
    pub key: String,
    /// The names and the JSON of the columns, without `revision`, which depends on the batches.
    pub cells: Vec<(String, String)>,
    /// The partition. Unless rows are revised, also the timestamp and the bytes of the value.
    pub record: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Arrival {
    /// Each record is processed before the next one is written.
    Live,
    /// All records are there when the job starts, and combine chooses the order of reading.
    Backlog,
    /// The same, for a job whose limits leave no room to hold back its watermark blindly.
    TimeScanned,
    /// Live, but the streams fall quiet now and then. They do not end, so only the clock brings
    /// the last results.
    Quiet,
    /// Several records come together, and the clock moves the job on in some of the pauses.
    Bursts,
}

/// A job's combiner and mergers, arranged as in a broker.
struct Runtime {
    plan: Arc<Plan>,
    combiner: Combiner,
    mergers: Vec<Merger>,
    on_disk: Vec<Option<OnDisk>>,
    outputs: Outputs,
    /// Has the mergers and their outputs instead, if the plan has a layout.
    cluster: Option<Cluster>,
    /// What the cluster waits for, if it has applied everything.
    awaited: Option<i64>,
    now_ms: i64,
}

/// What a run checks by itself, at a multiple of its cost.
#[derive(Clone, Copy, Debug)]
pub enum Checks {
    None,
    /// Each merger has a twin on disk. With a layout, the mergers have the faults of a [`Cluster`]
    /// with this seed instead.
    State(u64),
}

pub fn as_job(plan: &Plan, case: &Case, arrival: Arrival, checks: Checks) -> Outcome {
    let sources = sources(plan, case);
    let mut runtime = Runtime::new(plan.clone(), &sources, checks);
    match arrival {
        Arrival::Live | Arrival::Quiet => {
            let mut offsets = BTreeMap::new();
            for (at, record) in case.records.iter().enumerate() {
                let mut logs = Logs::from_iter(sources.iter().map(|it| (*it, VecDeque::new())));
                for source in sources.iter().filter(|it| is_in(plan, case, at, **it)) {
                    let offset = offsets.entry(*source).or_insert(0);
                    logs.insert(*source, VecDeque::from([batch(*offset, &[record])]));
                    *offset += 1;
                }
                runtime.read(logs, 0);
                if arrival == Arrival::Quiet && (at % 7 == 6 || at + 1 == case.records.len()) {
                    runtime.fall_quiet(&sources);
                }
            }
        }
        Arrival::Bursts => {
            let mut offsets = BTreeMap::new();
            let all = Vec::from_iter(case.records.iter().enumerate());
            for (number, burst) in all.chunks(7).enumerate() {
                let logs = sources.iter().map(|source| {
                    let own = burst.iter().filter(|it| is_in(plan, case, it.0, *source));
                    let own = Vec::from_iter(own.map(|it| it.1));
                    let offset = offsets.entry(*source).or_insert(0);
                    let log = (!own.is_empty()).then(|| batch(*offset, &own));
                    *offset += own.len() as i64;
                    (*source, VecDeque::from_iter(log))
                });
                runtime.read(logs.collect(), 0);
                if number % 5 == 4 {
                    runtime.fall_quiet(&sources);
                }
            }
        }
        Arrival::Backlog | Arrival::TimeScanned => {
            let logs = logs(plan, case);
            runtime.set_history(&logs, arrival == Arrival::TimeScanned);
            runtime.read(logs, 1_000_000);
        }
    }
    for source in sources.into_iter().filter(|_| arrival != Arrival::Quiet) {
        let combiner = &mut runtime.combiner;
        combiner.advance_watermark(source, END_OF_TIME).unwrap();
    }
    // By then, the interval of `emit` has passed.
    runtime.flush(runtime.now_ms + DAY_MS);
    runtime.outcome()
}

impl Runtime {
    fn new(mut plan: Plan, sources: &[i32], checks: Checks) -> Runtime {
        // The end of the records would otherwise give a day of empty windows.
        plan.forget_after_ms = None;
        // At the end, each partition would report the total. In a broker, no job of a total ends.
        let is_total = plan.writes_table() && plan.group_by.is_empty();
        let is_shuffled = !is_total && (plan.is_partitioned() || plan.is_copartitioned());
        let (internals, targets) = match is_shuffled {
            true => (PARTITIONS as i32, 1),
            false => (1, PARTITIONS),
        };
        let internals = plan.layout().map_or(internals, |layout| layout.sources());
        let (plan, count) = (Arc::new(plan), sources.len() as i32);
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(internals, count)
        };
        let mut combiner = Combiner::new(Arc::clone(&plan), config);
        for source in sources {
            combiner.assign_source(*source, 0, 0, NOW_MS);
        }
        let config = MergerConfig {
            targets,
            ..MergerConfig::default()
        };
        let mergers = (0..internals).filter(|_| plan.layout().is_none());
        let mergers = mergers.map(|at| Merger::new(Arc::clone(&plan), at, count, config));
        let mergers = Vec::from_iter(mergers);
        let twin = |merger| match checks {
            Checks::None => None,
            Checks::State(_) => OnDisk::beside(merger),
        };
        Runtime {
            cluster: plan.layout().map(|_| match checks {
                Checks::None => Cluster::without_faults(&plan),
                Checks::State(seed) => Cluster::new(&plan, seed),
            }),
            awaited: None,
            now_ms: NOW_MS,
            on_disk: mergers.iter().map(twin).collect(),
            mergers,
            plan,
            combiner,
            outputs: Outputs::default(),
        }
    }

    /// Each batch is a split of the time scan, and is begun before the one before it is taken.
    fn set_history(&mut self, logs: &Logs, is_scanned: bool) {
        for (source, log) in logs {
            let open = |batch| BatchRecords::open(batch, usize::MAX).unwrap();
            let batches = Vec::from_iter(log.iter().map(open));
            let end = batches.last().map_or(0, |it| it.header().next_offset());
            self.combiner.set_history(*source, end);
            if !is_scanned && !self.combiner.needs_time_scan(Limits::default(), false) {
                continue;
            }
            let mut time_scan = self.combiner.begin_time_scan(*source);
            for batches in batches.chunks(2) {
                let splits = Vec::from_iter(batches.iter().map(|batch| {
                    let offsets = batch.header().base_offset..batch.header().next_offset();
                    let mut split = time_scan.split(&self.plan, *source, offsets, NOW_MS);
                    split.add(&self.plan, batch);
                    split
                }));
                splits.iter().for_each(|split| time_scan.add(split));
            }
            self.combiner.end_time_scan(*source, time_scan);
        }
    }

    /// Reads the partitions to their ends, with a flush after each batch.
    fn read(&mut self, mut logs: Logs, lag: u32) {
        loop {
            let mut available = Vec::new();
            for source in logs.keys().filter(|source| !logs[source].is_empty()) {
                available.push(*source);
                self.combiner.has_unread(*source).unwrap();
            }
            for source in logs.keys().filter(|source| !available.contains(source)) {
                self.combiner.caught_up(*source, self.now_ms).unwrap();
            }
            // Of a backlog, far more is left than these few records.
            self.combiner
                .note_lag(u64::from(lag) * available.len() as u64);
            self.flush(self.now_ms);
            if available.is_empty() {
                return;
            }
            if self.combiner.pick(&available).is_none() {
                // The streams wait for further versions of a table, until that is idle.
                for source in logs.keys().filter(|source| self.plan.is_table(**source)) {
                    (self.combiner.caught_up(*source, self.now_ms + DAY_MS)).unwrap();
                }
            }
            let source = self.combiner.pick(&available).unwrap();
            let batch = logs.get_mut(&source).unwrap().pop_front().unwrap();
            let added = self.combiner.add_batch(source, &batch, self.now_ms);
            assert!(added.unwrap().complete);
        }
    }

    /// Lets the clock pass the idle timeout, and flushes until all that it makes due is written.
    fn fall_quiet(&mut self, sources: &[i32]) {
        for _ in 0..3 {
            self.now_ms += DAY_MS;
            for source in sources {
                self.combiner.caught_up(*source, self.now_ms).unwrap();
            }
            if let Some(cluster) = &mut self.cluster {
                cluster.work(true);
                self.awaited = cluster.mergers.iter().filter_map(Merger::next_due).min();
            }
            self.flush(self.now_ms);
        }
    }

    fn flush(&mut self, now_ms: i64) {
        if let Some(cluster) = &mut self.cluster {
            let awaited = self.awaited.take();
            for partition in 0..cluster.mergers.len() {
                self.combiner.note_awaited(partition, awaited);
            }
            for batch in self.combiner.flush(now_ms) {
                let offset_counts = self
                    .combiner
                    .flushed_offset_counts(batch.internal_partition);
                cluster.note_first_time(
                    batch.internal_partition,
                    offset_counts.and_then(OffsetCounts::first_time_ms),
                );
                cluster.append(batch.internal_partition, batch.records);
            }
            return cluster.work(false);
        }
        for (partition, merger) in (0..).zip(&self.mergers) {
            self.combiner.note_awaited(partition, merger.next_due());
        }
        for batch in self.combiner.flush(now_ms) {
            let partition = batch.internal_partition as usize;
            let merger = &mut self.mergers[partition];
            let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
            let offset = merger.next_offset();
            let offset_counts = self
                .combiner
                .flushed_offset_counts(batch.internal_partition);
            let first_ms =
                merger.note_first_time(offset_counts.and_then(OffsetCounts::first_time_ms));
            let mut outputs = merger.apply(offset, offset + 1, &values).unwrap();
            assert_eq!(outputs.refused, None);
            while !merger.is_done() {
                gather(&mut outputs, merger.go_on().unwrap());
            }
            if let Some(on_disk) = &mut self.on_disk[partition] {
                on_disk.note_first_time(first_ms);
                on_disk.check(&batch.records, &outputs, merger);
            }
            let results = outputs.results.iter_mut();
            results.for_each(|result| result.target += partition);
            gather(&mut self.outputs, outputs);
        }
    }

    fn outcome(mut self) -> Outcome {
        if let Some(mut cluster) = self.cluster.take() {
            cluster.work(true);
            (self.mergers, self.outputs) = (cluster.mergers, cluster.outputs);
        }
        let (plan, mut merge) = (&*self.plan, MergeObserved::default());
        let mut counters = self.combiner.counters().clone();
        for merger in &self.mergers {
            let own = merger.observed();
            merge.left_out_by_having += own.left_out_by_having;
            merge.lookups += own.lookups;
            merge.lookup_misses += own.lookup_misses;
            merge.bad_values += own.bad_values;
            merger.operator.add_observed(&mut counters.observed);
            if merger.failures() != Default::default() {
                counters.observed.failures = merger.failures();
            }
        }
        let outcome = dry_run::Outcome {
            outputs: self.outputs,
            counters,
            merge,
        };
        let late = outcome.outputs.late.iter().map(|late| {
            let (input, partition) = split_source(late.record.source_partition);
            let topic = plan.source_topics()[input];
            format!("{topic}-{partition}@{}", late.record.offset)
        });
        let whole = outcome
            .outputs
            .late
            .iter()
            .map(|it| format!("late {:?}", it.record));
        let letters = outcome.outputs.dead_letters.iter();
        Outcome {
            rejected: Vec::from_iter(whole.chain(letters.map(|it| format!("{:?}", it.letter)))),
            rows: rows(plan, &outcome.outputs.results),
            writes: outcome.outputs.results.len(),
            late: late.collect(),
            unreadable: outcome.fates().unreadable,
            left_out_by_where: outcome.counters.left_out_by_where(),
            warnings: outcome.warnings(plan),
            growth: Vec::new(),
            has_out_of_order_events: outcome.counters.late_candidates > 0
                || !outcome.outputs.late.is_empty(),
        }
    }
}

fn rows(plan: &Plan, results: &[ResultRecord]) -> Vec<Row> {
    let are_revised = plan.writes_upserts() || !plan.writes_records();
    let mut results = Vec::from_iter(results);
    if are_revised {
        let latest = BTreeMap::from_iter(results.iter().map(|it| ((&it.key, it.target), *it)));
        results = latest.into_values().collect();
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let rows = results.into_iter().filter_map(|result| {
        let value = result.value.as_deref()?;
        Some(Row {
            key: text(result.key.as_deref().unwrap_or(b"-")),
            cells: cells(&compact(value)),
            record: match are_revised {
                true => format!("in {}", result.target),
                false => format!(
                    "in {} at {} {}",
                    result.target,
                    result.timestamp,
                    text(value)
                ),
            },
        })
    });
    rows.collect()
}

fn cells(json: &str) -> Vec<(String, String)> {
    let members = children(json).filter(|_| json.starts_with('{'));
    let members = members.unwrap_or(vec![("value", json)]).into_iter();
    let members = members.filter(|(name, _)| *name != "revision");
    Vec::from_iter(members.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

pub fn ad_hoc(query: &AdHoc, plan: Plan, case: &Case) -> Result<Outcome, String> {
    let mut logs = logs(&plan, case);
    let header = |batch: &Bytes| BatchHeader::parse(batch).unwrap();
    let scans = logs.iter().map(|(source, log)| PartitionScan {
        source: *source,
        offsets: 0..log.back().map_or(0, |last| header(last).next_offset()),
        period: i64::MIN..i64::MAX,
        last_ms: i64::MAX,
    });
    let options = RunOptions {
        watermarks: Watermarks::Held,
        rows_max: usize::MAX,
        memory_bytes_max: 64 << 20,
    };
    let mut run = Run::new(query, plan, scans.collect(), options, NOW_MS);
    let mut rows = Vec::new();
    loop {
        match run.work(NOW_MS, &|| false)? {
            Step::Done => break,
            Step::HasRows => rows.extend(run.take_rows()),
            Step::NeedsRecords => {
                let wanted = run.wanted(1);
                assert!(!wanted.is_empty(), "the query reads nothing");
                for (source, _) in wanted {
                    let batch = logs.get_mut(&source).unwrap().pop_front().unwrap();
                    let next_offset = header(&batch).next_offset();
                    run.push(source, vec![(header(&batch), batch)], next_offset);
                }
            }
            step => panic!("{step:?}"),
        }
    }
    assert_eq!(run.finish(NOW_MS, &|| false)?, Step::Done);
    rows.extend(run.take_rows());
    let (tally, mut warnings) = (run.tally(), run.warnings());
    warnings.retain(|warning| warning.kind != WarningKind::Declaration);
    let as_in_job = |(name, json): (String, String)| {
        let utc = in_utc(&json).filter(|_| query.has_time_zone());
        (name, utc.unwrap_or(json))
    };
    let rows = rows.iter().map(|row| Row {
        cells: cells(&row.json).into_iter().map(as_in_job).collect(),
        ..Row::default()
    });
    Ok(Outcome {
        rows: rows.collect(),
        late: vec!["a record".to_owned(); tally.late as usize],
        unreadable: tally.unreadable.values().map(|it| it.count).sum(),
        warnings,
        ..Outcome::default()
    })
}

/// A query writes its timestamps with the offset of its time zone, and a job the same ones in UTC.
fn in_utc(json: &str) -> Option<String> {
    let has_offset = json.len() == "\"2026-03-02T10:01:00.000+01:00\"".len();
    let time_ms = read_timestamp(json.trim_matches('"')).filter(|_| has_offset)?;
    Some(format!("\"{}\"", timestamp_text(time_ms)))
}

/// The unread batches of each source partition.
type Logs = BTreeMap<i32, VecDeque<Bytes>>;

fn sources(plan: &Plan, case: &Case) -> Vec<i32> {
    let of_input = |input| (0..case.partitions).map(move |partition| source_id(input, partition));
    (0..plan.inputs().len()).flat_map(of_input).collect()
}

fn logs(plan: &Plan, case: &Case) -> Logs {
    let logs = sources(plan, case).into_iter().map(|source| {
        let records = case.records.iter().enumerate();
        let records = records.filter(|(at, _)| is_in(plan, case, *at, source));
        let records = Vec::from_iter(records.map(|(_, record)| record));
        let chunks = (0..)
            .step_by(BATCH_RECORDS)
            .zip(records.chunks(BATCH_RECORDS));
        (source, chunks.map(|(at, chunk)| batch(at, chunk)).collect())
    });
    logs.collect()
}

/// True if the record at this position of the case is in this source partition.
fn is_in(plan: &Plan, case: &Case, at: usize, source: i32) -> bool {
    let ((input, partition), record) = (split_source(source), &case.records[at]);
    let own = match &record.key {
        Some(key) => partition_for_key(key, case.partitions),
        None => at as i32 % case.partitions,
    };
    own == partition && plan.source_topics()[input] == record.topic
}

fn batch(base_offset: i64, records: &[&Sent]) -> Bytes {
    let mut batch = BatchBuilder::new().base_offset(base_offset);
    for it in records {
        batch.push(it.time_ms, it.key.as_deref(), it.value.as_deref(), &[]);
    }
    batch.build().unwrap()
}

/// True if a table gets a record after a stream has got one.
pub fn writes_table_late(plan: &Plan, case: &Case) -> bool {
    let topics = plan.source_topics();
    let is_table = |record: &Sent| {
        let mut inputs = topics.iter().enumerate();
        inputs.any(|(input, topic)| *topic == record.topic && plan.is_table(source_id(input, 0)))
    };
    case.records
        .iter()
        .skip_while(|it| is_table(it))
        .any(is_table)
}
