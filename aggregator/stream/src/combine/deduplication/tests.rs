//! Compares jobs whose combiner deduplicates with the same jobs where merge gets every event.

use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_aggregates::partial::PartialBatch;
use streamgauge_aggregates::watermark::END_OF_TIME;
use streamgauge_catalog::check::compile;
use streamgauge_catalog::in_place::changed_job;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;

use super::{KEY_BYTES, REST_TRIALS, TRIAL_EVENTS};
use crate::combine::pre_aggregate::PreAggregator;
use crate::combine::{Combiner, CombinerConfig};
use crate::merge::{Merger, MergerConfig, Outputs};
use crate::state::size::Extent;

const NOW_MS: i64 = 1_000_000;
const TABLE: &str = "CREATE TABLE a (id INT, k INT, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', \
                     WATERMARK FOR ts AS ts) WITH ('connector' = 'kafka', 'topic' = 's', \
                     'format' = 'json');";

fn top(from: &str, key: &str, order: &str) -> String {
    format!(
        "SELECT id FROM {from} QUALIFY ROW_NUMBER() OVER (PARTITION BY {key} ORDER BY {order}) = 1"
    )
}

fn text_of(sql: &str, fields: &str) -> String {
    format!("topic: t\nsql: {}\n{fields}", json!(sql))
}

/// Each job, and whether combine can drop its duplicates.
fn jobs() -> Vec<(String, bool)> {
    let windows = "TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '0.02' SECOND))";
    let per_window = |order| top(windows, "window_start, window_end, k", order);
    let sink = "CREATE TABLE t (id INT) WITH ('connector' = 'kafka', 'format' = 'json')";
    let mut queries = vec![
        top("s", "k", "v"),
        top("s", "k", "v DESC, 6 / k"),
        top("s", "6 / k", "_timestamp"),
        top("s", "k", "_timestamp DESC"),
        top("s", "k", "PROCTIME()"),
        top("s", "k", "PROCTIME() DESC"),
        top("s", "k", "v").replace("ROW_NUMBER", "RANK"),
        top("(SELECT 6 / k AS j, id, v FROM s)", "j", "v"),
        top("s", "k", "v").replace("SELECT id", "SELECT *"),
        "SELECT DISTINCT k FROM s".to_owned(),
        format!("{TABLE} {sink}; INSERT INTO t {}", top("a", "k", "ts")),
    ];
    queries.extend(["ts", "ts DESC"].map(|it| format!("{TABLE} {}", per_window(it))));
    let mut jobs = Vec::from_iter(queries.iter().map(|sql| (text_of(sql, ""), true)));
    let ttl = "forget_after: 9ms\ntime: { max_out_of_orderness: 0s }";
    for order in ["v", "_timestamp", "_timestamp DESC", "PROCTIME()"] {
        jobs.push((text_of(&top("s", "k", order), ttl), order != "PROCTIME()"));
    }
    let two = top("s", "k", "v").replace("= 1", "<= 2");
    jobs.push((text_of(&two, ""), false));
    jobs
}

/// A job over two source partitions.
struct Rig {
    plan: Arc<Plan>,
    combiner: Combiner,
    mergers: Vec<Merger>,
    /// `None` if combine does not deduplicate.
    bytes_max: Option<usize>,
    log: Vec<(i32, Bytes)>,
    offsets: [i64; 2],
}

impl Rig {
    fn new(text: &str, parallelism: i32, bytes_max: Option<usize>) -> Rig {
        let mut plan = compile("t", text).unwrap_or_else(|errors| panic!("{errors}\n{text}"));
        let layout = plan.layout_for(parallelism, true, 1);
        if let Some(layout) = layout.filter(|it| parallelism > 1 && it.stages.len() == 1) {
            plan = plan.with_layout(&layout).unwrap();
        }
        let (count, plan) = (plan.layout().map_or(1, |it| it.sources()), Arc::new(plan));
        let merger = |at| Merger::new(Arc::clone(&plan), at, 2, MergerConfig::default());
        let mut rig = Rig {
            combiner: Combiner::new(Arc::clone(&plan), CombinerConfig::new(count, 2)),
            mergers: (0..count).map(merger).collect(),
            plan,
            bytes_max,
            log: Vec::new(),
            offsets: [0; 2],
        };
        rig.combiner = rig.successor(0);
        rig
    }

    /// A new combiner that has read all records which merge lacks.
    fn successor(&self, combiner_id: i32) -> Combiner {
        let config = CombinerConfig {
            combiner_id,
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(self.mergers.len() as i32, 2)
        };
        let mut combiner = Combiner::new(Arc::clone(&self.plan), config);
        if let Some(bytes_max) = self.bytes_max {
            combiner.deduplicate(bytes_max);
        }
        for (at, merger) in (0..).zip(&self.mergers) {
            (combiner.set_internal_state(at, merger.offset_ranges(), merger.watermark(), []))
                .unwrap();
        }
        for source in 0..2 {
            combiner.assign_source(source, 0, 0, NOW_MS);
        }
        for (source, batch) in &self.log {
            combiner.add_batch(*source, batch, NOW_MS).unwrap();
        }
        combiner
    }

    /// The records of the second partition arrive in pre-aggregates.
    fn send(&mut self, source: i32, time: i64, key: i64, value: &Value) {
        let record = json!({ "id": self.log.len(), "k": key, "v": value }).to_string();
        let batch = BatchBuilder::new().base_offset(self.offsets[source as usize]);
        let batch = batch.record(time, None, Some(record.as_bytes()));
        let batch = batch.build().unwrap();
        self.offsets[source as usize] += 1;
        if source == 1 && self.combiner.may_delegate(1) {
            let start = self.combiner.pre_aggregate_start(&[1]);
            let mut pre_aggregator = PreAggregator::new(Arc::clone(&self.plan), start.clone());
            (pre_aggregator.read(1, |it| it.add_batch(1, &batch, NOW_MS))).unwrap();
            assert!(
                (self
                    .combiner
                    .add_pre_aggregate(&start, pre_aggregator.finish(), NOW_MS))
                .unwrap()
            );
        } else {
            self.combiner.add_batch(source, &batch, NOW_MS).unwrap();
        }
        self.log.push((source, batch));
    }

    /// Sends a record at each of these times.
    fn send_all(&mut self, times: std::ops::Range<i64>, key: fn(i64) -> i64) {
        times.for_each(|time| self.send((time % 2) as i32, time, key(time), &json!(time)));
    }

    fn apply(&mut self, batch: &PartialBatch) -> Outputs {
        let merger = &mut self.mergers[batch.internal_partition as usize];
        let values = Vec::from_iter(batch.records.iter().map(|it| &it[..]));
        let offset = merger.next_offset();
        let outputs = merger.apply(offset, offset + 1, &values).unwrap();
        assert!(merger.is_done());
        outputs
    }

    /// Returns the outputs and the offset counts. The first `lost` batches do not reach merge.
    fn flush(&mut self, lost: usize) -> Vec<String> {
        let mut lines = Vec::new();
        for batch in self.combiner.flush(NOW_MS).iter().skip(lost) {
            let outputs = self.apply(batch);
            assert_eq!(outputs.refused, None);
            let offset_counts = self
                .combiner
                .flushed_offset_counts(batch.internal_partition);
            lines.push(format!("{offset_counts:?} {:?}", outputs.late));
            lines.extend((outputs.dead_letters.iter()).map(|it| format!("{:?}", it.letter)));
            for it in outputs.results {
                let timestamp = it.value.is_some().then_some(it.timestamp);
                lines.push(format!("result {:?} {:?} {timestamp:?}", it.key, it.value));
            }
        }
        lines.sort();
        lines
    }

    fn rows_merged(&self) -> u64 {
        self.mergers.iter().map(|it| it.counters().rows).sum()
    }
}

fn any_sort_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        4 => (-9..9).prop_map(|it| json!(it)),
        2 => (-19..19).prop_map(|it| json!(f64::from(it) / 2.0)),
        1 => (0..3i64).prop_map(|it| json!(i64::MIN + it)),
        2 => (0..30).prop_map(|it| json!(format!("1970-01-01T00:00:00.00{it:02}Z"))),
        1 => prop::sample::select(vec![json!(null), json!("7"), json!("infinity"), json!([1])]),
    ]
}

proptest! {
    #![proptest_config(test_scale::cases(96))]

    #[test]
    fn each_flush_has_the_outputs_and_the_offset_counts_of_all_its_events(
        flushes in vec((vec((0..2, 0..5i64, 0..5i64, any_sort_value()), 0..24), 0..9usize), 1..7),
        bytes_max in prop::sample::select(&[3 * KEY_BYTES, usize::MAX, usize::MAX][..]),
        parallelism in 1..3,
    ) {
        for (text, _) in jobs() {
            let [actual, expected] = [Some(bytes_max), None].map(|bytes_max| {
                let mut rig = Rig::new(&text, parallelism, bytes_max);
                let (mut time, mut lines) = (100, Vec::new());
                for (records, fault) in &flushes {
                    for (source, back, key, value) in records {
                        time += 1;
                        rig.send(*source, time - back.pow(3) / 3, *key, value);
                    }
                    lines.push(rig.flush(usize::from(*fault < 2)));
                    if *fault < 3 {
                        rig.combiner = rig.successor(*fault as i32 % 2);
                    }
                }
                (0..2).for_each(|it| rig.combiner.advance_watermark(it, END_OF_TIME).unwrap());
                lines.push(rig.flush(0));
                lines
            });
            prop_assert_eq!(actual, expected, "{}", text);
        }
    }
}

#[test]
fn duplicates_stay_out_of_the_internal_topic() {
    for (text, drops) in jobs() {
        let mut rig = Rig::new(&text, 2, Some(usize::MAX));
        rig.send_all(100..160, |time| 1 + time % 3);
        rig.flush(0);
        assert_eq!(rig.rows_merged() <= 9, drops, "{text}");
        assert_eq!(rig.combiner.counters().rows_out, rig.rows_merged());
    }
}

#[test]
fn the_keys_of_closed_windows_leave_the_cache() {
    for (text, _) in jobs().iter().filter(|it| it.0.contains("TUMBLE")) {
        let mut rig = Rig::new(text, 1, Some(usize::MAX));
        for start in (0..400).step_by(10) {
            rig.send_all(start..start + 10, |_| 1);
            rig.flush(0);
            assert!(rig.combiner.deduplication.bytes < 6 * KEY_BYTES);
        }
    }
}

fn first_rows(bytes_max: usize) -> Rig {
    Rig::new(&text_of(&top("s", "k", "v"), ""), 1, Some(bytes_max))
}

#[test]
fn a_first_row_beats_those_of_later_flushes_while_it_fits_the_cache() {
    for (bytes_max, rows) in [(usize::MAX, 5), (4 * KEY_BYTES, 2 * (4 + 4))] {
        let mut rig = first_rows(bytes_max);
        for start in [0, 20] {
            rig.send_all(start..start + 20, |time| time % 5);
            rig.flush(0);
        }
        assert_eq!(rig.rows_merged(), rows);
        rig.combiner.flush(2 * NOW_MS);
        assert_eq!(rig.combiner.deduplication.bytes, 0);
    }
}

#[test]
fn keys_that_never_repeat_are_examined_only_now_and_then() {
    let (mut rig, step) = (first_rows(usize::MAX), TRIAL_EVENTS.get() as i64);
    for start in (0..(REST_TRIALS * TRIAL_EVENTS.get()) as i64 + 2 * step).step_by(step as usize) {
        rig.send_all(start..start + step, |time| time);
        rig.combiner.flush(NOW_MS);
    }
    let state = &rig.combiner.deduplication;
    assert_eq!((state.examined, state.bytes), (2 * TRIAL_EVENTS.get(), 0));
}

#[test]
fn a_batch_that_relies_on_one_which_another_combiner_has_replaced_is_refused() {
    let mut rig = first_rows(usize::MAX);
    rig.send_all(0..20, |_| 1);
    let other = rig.successor(1).flush(NOW_MS);
    assert_eq!(rig.apply(&other[0]).refused, None);
    rig.flush(1);
    rig.send_all(20..40, |_| 1);
    let own = rig.combiner.flush(NOW_MS);
    assert!(rig.apply(&own[0]).refused.is_some());
}

#[test]
fn a_ttl_that_is_added_later_counts_from_the_dropped_rows() {
    let old = text_of(&top("s", "k", "v"), "time: { max_out_of_orderness: 0s }");
    let new = changed_job(
        "t",
        &old.as_str().into(),
        &format!("{old}\nforget_after: 30ms"),
        1,
    )
    .unwrap();
    for (quiet_to, results) in [(120, 0), (140, 1)] {
        let mut rig = Rig::new(&old, 1, Some(usize::MAX));
        rig.send_all(0..100, |_| 1);
        rig.flush(0);
        let merger = &mut rig.mergers[0];
        merger.begin_snapshot(Extent::Everything);
        let chunks = Vec::from_iter(std::iter::from_fn(|| Some(merger.next_chunk()?.bytes)));
        *merger = Merger::restore(rig.plan, 0, MergerConfig::default(), vec![chunks]).unwrap();
        rig.plan = Arc::new(compile("t", &new).unwrap());
        merger.change_plan(Arc::clone(&rig.plan), NOW_MS);
        while !merger.is_done() {
            merger.go_on().unwrap();
        }
        rig.combiner = rig.successor(0);
        rig.send_all(100..quiet_to, |_| 2);
        rig.flush(0);
        rig.send(0, quiet_to, 1, &json!(999));
        let own = format!(":{quiet_to}}}");
        let lines = rig.flush(0).into_iter();
        assert_eq!(lines.filter(|it| it.contains(&own)).count(), results);
    }
}
