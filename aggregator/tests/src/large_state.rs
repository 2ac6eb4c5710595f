//! Each kind of keyed state may be much larger than memory. The job then writes the same bytes, and
//! resumes without reading its state.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use streamgauge_catalog::check::{SourceTopic, compile, parse, plan_over};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::snapshot::snapshot;
use streamgauge_stream::merge::{Merger, MergerConfig, Outputs};
use streamgauge_stream::state::size::Extent;
use streamgauge_stream::state::sst::{CompactionScope, MemoryRuns, RunId, RunSource};

use crate::flows::gather;
use crate::on_disk::OnDisk;
use crate::stored::{self, marked};

const KEYS: usize = 1_000;
const BATCH_RECORDS: usize = 25;
const START_MS: i64 = 1_800_000_000_000;
/// The watermark passes no record before the end.
const WAITING: &str = "time: { max_out_of_orderness: 1h }\n";

/// The internal log of a job.
struct Log {
    plan: Arc<Plan>,
    combiner: Combiner,
    offsets: Vec<i64>,
    batches: Vec<Vec<Bytes>>,
    is_backlog: bool,
}

/// Counts the bytes that are read.
#[derive(Debug)]
struct Runs(MemoryRuns, AtomicUsize);

impl RunSource for Runs {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        self.1.fetch_add(range.len(), Relaxed);
        self.0.read(run, chunk, range)
    }

    fn chunk_bytes(&self) -> usize {
        self.0.chunk_bytes()
    }
}

impl Log {
    fn new(fields: &str) -> Log {
        let plan = compile("t", stored::job(&format!("topic: t\n{fields}")));
        Log::of(plan.unwrap_or_else(|error| panic!("{error}")))
    }

    fn of(plan: Plan) -> Log {
        let (inputs, plan) = (plan.inputs().len(), Arc::new(plan));
        let mut combiner = Combiner::new(Arc::clone(&plan), CombinerConfig::new(1, inputs as i32));
        for input in 0..inputs {
            combiner.assign_source(source_id(input, 0), 0, 0, START_MS);
        }
        Log {
            plan,
            combiner,
            offsets: vec![0; inputs],
            batches: Vec::new(),
            is_backlog: false,
        }
    }

    /// Each record has the key `k` and a text of `bytes`. Its value of `v` changes with the offset.
    fn rows(&mut self, input: usize, keys: usize, bytes: usize) {
        let (text, round) = ("x".repeat(bytes), self.offsets[input] as usize / keys);
        let row = |k| {
            (
                k,
                format!(r#"{{"k":"{k}","v":"{}","s":"{text}"}}"#, k + round),
            )
        };
        self.send(input, (0..keys).map(|at| row(at * 7 % keys)), BATCH_RECORDS);
    }

    /// Records are a millisecond apart.
    fn send(&mut self, input: usize, records: impl Iterator<Item = (usize, String)>, batch: usize) {
        for records in Vec::from_iter(records).chunks(batch) {
            let offset = &mut self.offsets[input];
            let mut builder = BatchBuilder::new().base_offset(*offset);
            for (key, value) in records {
                let key = key.to_string();
                builder.push(
                    START_MS + *offset,
                    Some(key.as_bytes()),
                    Some(value.as_bytes()),
                    &[],
                );
                *offset += 1;
            }
            let (source, batch) = (source_id(input, 0), builder.build().unwrap());
            assert!(
                self.combiner
                    .add_batch(source, &batch, START_MS + *offset)
                    .unwrap()
                    .complete
            );
            self.combiner
                .note_lag(if self.is_backlog { 1 << 20 } else { 0 });
            self.flush(START_MS);
        }
    }

    fn flush(&mut self, now_ms: i64) {
        let batches = self.combiner.flush(now_ms).into_iter();
        self.batches.extend(batches.map(|batch| batch.records));
    }

    /// Ends the input, and runs the job in memory, with a small cache, and with none.
    fn check(mut self) -> Outputs {
        let end_ms = START_MS + 86_400_000;
        for input in 0..self.offsets.len() {
            let source = source_id(input, 0);
            self.combiner.advance_watermark(source, end_ms).unwrap();
        }
        self.flush(end_ms);
        let mut merger = self.merger();
        let mut twin = OnDisk::beside(&merger).expect("the job keeps its state in runs");
        // The twin restarts after most batches, so a quick run gives it only the first ones.
        let twin_batches = test_scale::count(12, self.batches.len() as u64);
        let (mut outputs, mut state_bytes) = (Outputs::default(), 0);
        for (at, records) in (0..).zip(&self.batches) {
            let of_batch = apply(&mut merger, records, |_| {});
            if at < twin_batches {
                twin.check(records, &of_batch, &merger);
            }
            state_bytes = state_bytes.max(merger.state_size().bytes);
            gather(&mut outputs, of_batch);
        }
        assert!(outputs.dead_letters.is_empty() && outputs.late.is_empty());
        assert!(self.with_small_cache(state_bytes).results == outputs.results);
        outputs
    }

    fn config() -> MergerConfig {
        MergerConfig {
            results_max: 20,
            ..MergerConfig::default()
        }
    }

    fn merger(&self) -> Merger {
        let sources = self.offsets.len() as i32;
        Merger::new(Arc::clone(&self.plan), 0, sources, Log::config())
    }

    fn with_small_cache(&self, state_bytes: usize) -> Outputs {
        let runs = Arc::new(Runs(MemoryRuns::new(32 << 10), AtomicUsize::new(0)));
        let (mut merger, mut outputs) = (self.merger(), Outputs::default());
        merger.use_runs(runs.clone(), 0);
        let (mut pinned_max, mut memory_max) = (0, 0);
        for (at, records) in self.batches.iter().enumerate() {
            merger.set_cache_bytes_max(state_bytes / 20);
            let of_batch = apply(&mut merger, records, |merger| {
                while merger.wants_flush() && merger.flush() {}
                commit(merger, &runs.0);
                pinned_max = pinned_max.max(merger.state_bytes().pinned);
                memory_max = memory_max.max(merger.memory_bytes());
            });
            gather(&mut outputs, of_batch);
            if at == self.batches.len() * 3 / 4 {
                let chunks = snapshot(&mut merger, Extent::Everything);
                commit(&mut merger, &runs.0);
                let chunks = [chunks, snapshot(&mut merger, Extent::Changes)];
                let (plan, disk_bytes) = (Arc::clone(&self.plan), merger.state_bytes().disk);
                runs.1.store(0, Relaxed);
                let config = Log::config();
                merger =
                    Merger::restore_with_runs(plan, 0, config, chunks, runs.clone(), 1).unwrap();
                let read_bytes = runs.1.load(Relaxed) as u64;
                assert!(read_bytes < disk_bytes / 3, "{read_bytes} of {disk_bytes}");
            }
        }
        let sizes = format!("{memory_max} of {state_bytes} in memory, {pinned_max} pinned");
        assert!(memory_max < state_bytes / 3, "{sizes}");
        outputs
    }
}

fn apply(merger: &mut Merger, records: &[Bytes], mut pause: impl FnMut(&mut Merger)) -> Outputs {
    let values = Vec::from_iter(records.iter().map(|record| &record[..]));
    let offset = merger.next_offset();
    let mut outputs = merger.apply(offset, offset + 1, &values).unwrap();
    pause(merger);
    while !merger.is_done() {
        gather(&mut outputs, merger.go_on().unwrap());
        pause(merger);
    }
    outputs
}

fn commit(merger: &mut Merger, runs: &MemoryRuns) {
    while let Some(chunk) = merger.next_run_chunk() {
        runs.add(&chunk);
        if chunk.is_last {
            merger.run_committed(chunk.run);
        }
    }
    while let Some(mut compaction) = merger.begin_compaction(CompactionScope::Due) {
        while let Some(chunk) = compaction.next_chunk().unwrap() {
            runs.add(&chunk);
        }
        merger.finish_compaction(compaction);
    }
}

/// Sends all keys to the inputs in this order, with both planners.
#[track_caller]
fn check(fields: &str, inputs: &[usize], results: usize) {
    for fields in [fields.to_owned(), marked(fields)] {
        let mut log = Log::new(&fields);
        inputs.iter().for_each(|input| log.rows(*input, KEYS, 40));
        assert_eq!(log.check().results.len(), results, "{fields}");
    }
}

const TOTALS: &str = "sql: SELECT k, count(*) AS n, max(v) AS v FROM a GROUP BY k";

#[test]
fn totals() {
    check(TOTALS, &[0, 0], 2 * KEYS);
}

#[test]
fn totals_that_a_backlog_holds_back() {
    let mut log = Log::new(TOTALS);
    log.rows(0, KEYS, 0);
    log.is_backlog = true;
    (0..2).for_each(|_| log.rows(0, KEYS, 0));
    assert_eq!(log.check().results.len(), 2 * KEYS);
}

#[test]
fn a_backlog_holds_back_only_so_many_new_groups() {
    let mut log = Log::new(TOTALS);
    log.is_backlog = true;
    (0..2).for_each(|_| log.rows(0, KEYS, 0));
    assert_eq!(log.check().results.len(), 3 * 300 + KEYS);
}

#[test]
fn a_join_without_a_bound() {
    check(
        "sql: SELECT a.s, b.v FROM a JOIN b ON a.k = b.k",
        &[0, 1],
        KEYS,
    );
}

#[test]
fn an_outer_join_whose_rows_expire_at_once() {
    let join =
        "from: { topic: a }\njoin: { topic: b, on: a.k = b.v || b.s, within: 1h, type: left }\n";
    check(&format!("{join}select: [a.s]"), &[0, 1], KEYS);
}

#[test]
fn a_lookup_by_an_index() {
    let lookup = "from: { topic: a }\njoin: { table: b, on: a.k = b.v }\nselect: [b.s]";
    // The last version of the key 999 has the value 1000, and no row is left with the value 0.
    for fields in [lookup.to_owned(), marked(lookup)] {
        let mut log = Log::new(&fields);
        (0..2).for_each(|_| log.rows(1, KEYS, 40));
        log.offsets[0] = 2 * KEYS as i64;
        log.combiner.skip_to(0, log.offsets[0]).unwrap();
        log.rows(0, KEYS, 0);
        assert_eq!(log.check().results.len(), KEYS - 1, "{fields}");
    }
}

#[test]
fn rows_that_wait_for_the_table_of_a_lookup() {
    let sql = "sql: WITH v AS (SELECT k, max(v) AS v FROM b GROUP BY k) SELECT \
               CHAR_LENGTH(a.s || v.v) AS n FROM a LEFT JOIN v FOR SYSTEM_TIME AS OF a._timestamp \
               ON a.k = v.k";
    for fields in [
        format!("{WAITING}{sql}"),
        marked(&format!("{WAITING}{sql}")),
    ] {
        let mut log = Log::new(&fields);
        log.rows(1, 10, 0);
        log.rows(0, KEYS, 8_000);
        assert_eq!(log.check().results.len(), KEYS, "{fields}");
    }
}

#[test]
fn partial_matches() {
    let pattern = "pattern: { by: [k], sequence: [a: true, z: v <> k], within: 1h }";
    let fields = format!("from: {{ topic: a }}\n{pattern}\nselect: [a.s]");
    check(&fields, &[0, 0], KEYS);
}

#[test]
fn sessions_over_a_changelog() {
    let fields = "from: { topic: a, changelog: upsert }\nwindow: { session: 1h }\ngroup_by: [v]\n\
                  time: record\naggregate: { s: max(s) }";
    let mut log = Log::new(fields);
    (0..2).for_each(|_| log.rows(0, KEYS, 40));
    assert_eq!(log.check().results.len(), KEYS);
}

#[test]
fn a_rollup() {
    let source = "topic: m\nfrom: { topic: a }\ngroup_by: [k]\nwindow: { tumbling: 1s }\n\
                  time: record\naggregate: { s: max(s) }";
    let rollup = "topic: t\nfrom: { topic: m }\ngroup_by: [k]\nwindow: { session: 1h }\n\
                  time: record\naggregate: { s: max(s) }";
    let find = |topic: &str| SourceTopic::of((topic == "m").then_some(source));
    let mut log = Log::of(plan_over(&parse(rollup).unwrap(), find).unwrap());
    log.rows(0, KEYS, 40);
    assert_eq!(log.check().results.len(), KEYS);
}

#[test]
fn a_truncated_table() {
    const ROWS: usize = 2_000;
    let from = "from: { topic: a, changelog: debezium }\n";
    let mut log = Log::new(&format!("{from}select: {{ id: id, n: char_length(s) }}"));
    let text = "x".repeat(4_000);
    let event = |op: &str, id: usize| {
        let after = format!(r#""after":{{"id":{id},"s":"{text}"}}"#);
        (
            id,
            format!(r#"{{"op":"{op}",{after},"source":{{"table":"a","ts_ms":1}}}}"#),
        )
    };
    log.send(0, (0..ROWS).map(|id| event("c", id)), 4 * BATCH_RECORDS);
    // The row that follows in the same batch must outlast the truncation.
    log.send(0, [event("t", 0), event("c", 999)].into_iter(), 2);
    let mut rows = std::collections::BTreeMap::new();
    for result in log.check().results {
        rows.insert(result.key, result.value);
    }
    assert_eq!(rows.len(), ROWS);
    let left = Vec::from_iter(rows.into_values().flatten());
    assert_eq!(left, [r#"{"id":999,"n":4000}"#]);
}
