//! The top-N filter, the threads and the spill change no answer.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_formats::decode::JSON_DEPTH_MAX;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};
use streamgauge_stream::state::sst::{MemoryRuns, RunChunk, RunId, RunSource};

use super::*;

const NOW_MS: i64 = 1_800_000_000_000;
const SMALL_BYTES: usize = 8_000;

/// Counts the reads of a store with the default chunk size.
#[derive(Debug, Default)]
struct CountedRuns {
    runs: MemoryRuns,
    reads: AtomicUsize,
}

impl RunSource for CountedRuns {
    fn read(
        &self,
        run: RunId,
        chunk: u32,
        range: std::ops::Range<usize>,
    ) -> Result<bytes::Bytes, String> {
        self.reads.fetch_add(1, Relaxed);
        self.runs.read(run, chunk, range)
    }
}

impl SpillStore for CountedRuns {
    fn check_room(&self, bytes: u64) -> Result<(), String> {
        self.runs.check_room(bytes)
    }

    fn write(&self, chunk: &RunChunk) -> Result<(), String> {
        self.runs.write(chunk)
    }

    fn remove(&self, run: RunId) {
        self.runs.remove(run);
    }
}

/// Each partition is a list of batches.
#[derive(Debug)]
struct Topic(Vec<Vec<(BatchHeader, bytes::Bytes)>>);

#[derive(Debug, PartialEq)]
struct Answer {
    step: Step,
    rows: Vec<String>,
    records: u64,
    unreadable: Vec<u64>,
}

impl Topic {
    /// The partitions take turns, so a query reads the records in this order.
    fn new(records: &[String], partitions: usize, batch_records: usize) -> Topic {
        let mut logs = vec![Vec::new(); partitions];
        for (at, values) in records.chunks(batch_records).enumerate() {
            let log = &mut logs[at % partitions];
            let mut batch = BatchBuilder::new().base_offset((log.len() * batch_records) as i64);
            for value in values {
                batch.push(NOW_MS + at as i64 * 100, None, Some(value.as_bytes()), &[]);
            }
            let batch = batch.build().unwrap();
            log.push((BatchHeader::parse(&batch).unwrap(), batch));
        }
        Topic(logs)
    }

    /// The first record of each partition is not read.
    fn start(&self, sql: &str, memory_bytes_max: usize) -> Run {
        let query = AdHoc::parse(sql).unwrap();
        let plan = Plan::compile(&query.declaration(&Settings::default()).unwrap()).unwrap();
        let scans = Vec::from_iter((0..plan.inputs().len()).flat_map(|input| {
            (0..)
                .zip(&self.0)
                .map(move |(partition, log)| PartitionScan {
                    source: source_id(input, partition),
                    offsets: 1..log.last().map_or(1, |it| it.0.next_offset()),
                    period: i64::MIN..i64::MAX,
                    last_ms: i64::MAX,
                })
        }));
        let options = RunOptions {
            watermarks: Watermarks::Held,
            rows_max: usize::MAX,
            memory_bytes_max,
        };
        Run::new(&query, plan, scans, options, NOW_MS)
    }

    fn spilling(&self, sql: &str) -> Run {
        let mut run = self.start(sql, SMALL_BYTES);
        run.use_disk(Arc::new(MemoryRuns::new(4 << 10)), 7);
        run
    }

    /// The query is stopped now and then, and must go on where it was.
    fn answer(&self, run: &mut Run, fetched_batches: usize) -> Answer {
        let (mut rows, asked) = (Vec::new(), Cell::new(0));
        let is_stopped = || asked.replace(asked.get() + 1) % 23 == 22;
        let step = loop {
            match run.work(NOW_MS, &is_stopped).unwrap() {
                step @ (Step::Done | Step::MemoryFull) => break step,
                Step::NeedsRecords => self.fetch(run, fetched_batches),
                _ => rows.extend(run.take_rows()),
            }
        };
        run.finish(NOW_MS, &|| false).unwrap();
        rows.extend(run.take_rows());
        Answer {
            step,
            rows: rows.into_iter().map(|row| row.json).collect(),
            records: run.tally().records,
            unreadable: run.tally().unreadable.values().map(|it| it.count).collect(),
        }
    }

    fn fetch(&self, run: &mut Run, batches: usize) {
        for (source, from) in run.wanted(1) {
            let log = self.0[split_source(source).1 as usize].iter();
            let unread = log.filter(|it| it.0.next_offset() > from);
            let batches = Vec::from_iter(unread.take(batches).cloned());
            let next = batches.last().unwrap().0.next_offset();
            run.push(source, batches, next);
        }
    }
}

/// Values that can share a column, between blanks.
const VALUES: [&str; 5] = [
    "0 1 2 3 3.0 2.5 -1 null 0.1 1e-1 1e300 123456789012345678901234567890",
    r#"1 2 3 null "NaN" "Infinity" "-Infinity" NaN"#,
    r#""a" "b" "B" "" "\u00e9" "a_text_that_no_cell_can_hold" null"#,
    r#""2026-01-01T00:00:00Z" "2026-01-01T01:00:00+02:00" "2026-01-01T00:00:00.0000001Z" "infinity" null"#,
    r#"1 2 3 4 "10" "9" true null [1,2] [1] {"x":1} }"#,
];

fn order_key() -> impl Strategy<Value = String> {
    let keys = [
        "a",
        "a",
        "b",
        "id",
        "id % 3",
        "CAST(b AS DOUBLE) / 10",
        "CASE WHEN id % 2 = 0 THEN CAST(b AS DOUBLE) / 10 ELSE a END",
        "6 / b",
        "_timestamp",
        "to_timestamp_ltz(b, 3)",
    ];
    let orders = ["", "DESC", "NULLS LAST", "DESC NULLS FIRST"];
    (select(keys.to_vec()), select(orders.to_vec()))
        .prop_map(|(key, order)| format!("{key} {order}"))
}

fn events(keys: &[u32]) -> Vec<String> {
    Vec::from_iter(keys.iter().enumerate().map(|(id, key)| match id % 97 {
        96 => "unreadable".to_owned(),
        _ => json!({ "id": id, "k": format!("key-{key}"), "g": id % 3, "v": key % 7 }).to_string(),
    }))
}

const STATEFUL: [&str; 12] = [
    "SELECT k, count(*), sum(v) FROM t GROUP BY k",
    "SELECT k, count(*) AS n FROM t GROUP BY k ORDER BY n DESC LIMIT 5 OFFSET 2",
    "SELECT k FROM t GROUP BY k HAVING count(*) > 1 ORDER BY max(v) OFFSET 3",
    "SELECT count(*), max(k), sum(n) FROM (SELECT k, count(*) AS n FROM t GROUP BY k)",
    "SELECT i, sum(n) FROM (SELECT k, min(id) AS i, count(*) AS n FROM t GROUP BY k) GROUP BY i",
    "SELECT * FROM (SELECT k, count(*) AS n FROM t GROUP BY k ORDER BY n DESC, k LIMIT 3)",
    "SELECT DISTINCT k, g FROM t",
    "SELECT g, count(DISTINCT k), avg(v), count(DISTINCT v, id) FROM t GROUP BY g",
    "SELECT k, count(DISTINCT g), median(id) FROM t GROUP BY k",
    "SELECT sum(n) FROM (SELECT k, count(DISTINCT g) AS n FROM t GROUP BY k)",
    "SELECT count(*) FROM t a JOIN t b ON a.k = b.k",
    "SELECT * FROM t ORDER BY v DESC",
];

proptest! {
    #![proptest_config(test_scale::cases(1_600))]

    #[test]
    fn a_top_n_has_the_first_rows_of_the_whole_order(
        values in select(VALUES.to_vec()),
        picks in prop::collection::vec((0..100usize, 0..4), 0..150),
        columns in select(vec!["*", "id, a", "id, 6 / b", "* EXCEPT (b)"]),
        condition in select(vec!["", "WHERE b <> 1"]),
        keys in prop::collection::vec(order_key(), 1..4),
        (limit, offset, partitions, batch) in (1..6usize, 0..3usize, 1..4usize, 2..30usize),
    ) {
        let values = Vec::from_iter(values.split(' '));
        let records = Vec::from_iter(picks.iter().enumerate().map(|(id, (a, b))| {
            format!(r#"{{"id":{id},"a":{},"b":{b}}}"#, values[a % values.len()])
        }));
        let topic = Topic::new(&records, partitions, batch);
        let sql = format!("SELECT {columns} FROM t {condition} ORDER BY {}", keys.join(", "));
        let mut whole = topic.start(&sql, 64 << 20);
        let mut top = topic.start(&format!("{sql} LIMIT {limit} OFFSET {offset}"), 64 << 20);
        top.use_threads(offset, |task| task());
        let mut expected = topic.answer(&mut whole, 9);
        expected.rows = expected.rows.into_iter().skip(offset).take(limit).collect();
        prop_assert_eq!(topic.answer(&mut top, 9), expected);
        let summaries = |run: &Run| Vec::from_iter(run.warnings().into_iter().map(|it| it.summary));
        prop_assert_eq!(summaries(&top), summaries(&whole));
    }
}

const WINDOWS: [&str; 5] = [
    "TUMBLE(ts, INTERVAL '5' SECOND)",
    "TUMBLE(ts, INTERVAL '1' DAY)",
    "HOP(ts, INTERVAL '2' SECOND, INTERVAL '6' SECOND)",
    "HOP(ts, INTERVAL '2' SECOND, INTERVAL '3' SECOND)",
    "SESSION(ts, INTERVAL '3' SECOND)",
];

/// `$` stands for one of those.
const WINDOWED: [&str; 7] = [
    "SELECT k, count(*), sum(v) FROM t GROUP BY k, $",
    "SELECT count(DISTINCT v), median(v), first_value(k) FROM t GROUP BY $",
    "SELECT k % 9, increase(v), rate(v) FROM t GROUP BY 1, $",
    "SELECT k FROM t GROUP BY k, $ HAVING max(v) > 2 ORDER BY count(*) DESC LIMIT 9",
    "SELECT count(*), max(n) FROM (SELECT k, count(*) AS n FROM t GROUP BY k, $)",
    "SELECT k, n + 1 FROM (SELECT k, count(*) AS n FROM t GROUP BY k, $) WHERE k > 3",
    "SELECT k, count(*) FROM (SELECT k, ts FROM t UNION ALL SELECT v, ts FROM t) GROUP BY k, $",
];

/// This window exists only as a table function.
const CUMULATED: &str = "SELECT k, window_end, count(*), sum(v) \
    FROM TABLE(CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND)) \
    GROUP BY k, window_start, window_end";

proptest! {
    #![proptest_config(test_scale::cases(32))]

    #[test]
    fn spilled_windows_have_the_same_rows_in_the_same_order(
        records in prop::collection::vec((0..300u32, 0..200i64, 0..7u32), 300),
        (partitions, batch, seconds) in (1..4usize, 5..30usize, select(vec![1, 1, 3, 700])),
        window in select(WINDOWS.to_vec()),
    ) {
        let records = Vec::from_iter(records.iter().map(|(k, time, v)| {
            json!({ "k": k, "ts": NOW_MS - time * seconds * 1_000, "v": v }).to_string()
        }));
        let topic = Topic::new(&records, partitions, batch);
        for sql in WINDOWED.iter().chain([&CUMULATED]).map(|sql| sql.replace('$', window)) {
            let expected = topic.answer(&mut topic.start(&sql, 64 << 20), 2);
            prop_assert_eq!(topic.answer(&mut topic.spilling(&sql), 2), expected, "{}", sql);
        }
    }

    #[test]
    fn threads_change_neither_rows_nor_their_order(
        keys in prop::collection::vec(0..200u32, 500),
        (partitions, batch) in (1..4usize, 2..30usize),
    ) {
        let topic = Topic::new(&events(&keys), partitions, batch);
        let others = [
            "SELECT id, upper(k) FROM t WHERE v < 3",
            "SELECT id - id % 20, first_value(k), sum(CAST(v AS DOUBLE) / 3) FROM t GROUP BY 1",
            "SELECT g, count(*) FROM t GROUP BY g, TUMBLE(_timestamp, INTERVAL '1' SECOND)",
            "SELECT v, count(*) FROM t GROUP BY v, SESSION(_timestamp, INTERVAL '0.1' SECOND)",
        ];
        for sql in others.iter().chain(&STATEFUL[6..]) {
            let [mut alone, mut helped] = [0; 2].map(|_| topic.start(sql, 64 << 20));
            helped.use_threads(2, |task| drop(std::thread::spawn(task)));
            prop_assert_eq!(topic.answer(&mut helped, 99), topic.answer(&mut alone, 99), "{}", sql);
        }
    }

    #[test]
    fn spilling_changes_neither_rows_nor_their_order(
        keys in prop::collection::vec(0..300u32, 500),
        (partitions, batch) in (1..4usize, 5..30usize),
    ) {
        let topic = Topic::new(&events(&keys), partitions, batch);
        for sql in STATEFUL {
            let expected = topic.answer(&mut topic.start(sql, 64 << 20), 2);
            prop_assert_eq!(topic.answer(&mut topic.spilling(sql), 2), expected, "{}", sql);
        }
    }

    #[test]
    fn only_a_query_with_a_disk_counts_more_keys_than_fit(keys in prop::collection::vec(0..900u32, 900)) {
        let records = Vec::from_iter(keys.iter().map(|key| json!({ "k": key }).to_string()));
        let topic = Topic::new(&records, 1, 20);
        let expected = json!({ "n": BTreeSet::from_iter(&keys[1..]).len() }).to_string();
        for sql in [
            "SELECT max(n) AS n FROM (SELECT count(DISTINCT k) AS n FROM t)",
            "SELECT count(*) AS n FROM (SELECT DISTINCT k FROM t)",
            "SELECT count(*) AS n FROM (SELECT k FROM t GROUP BY k)",
            "SELECT count(*) AS n FROM (SELECT k FROM t GROUP BY k, TUMBLE(_timestamp, INTERVAL '1' DAY))",
        ] {
            let without = topic.answer(&mut topic.start(sql, SMALL_BYTES), 2);
            prop_assert_eq!(without.step, Step::MemoryFull, "{}", sql);
            prop_assert_eq!(topic.answer(&mut topic.spilling(sql), 2).rows, [&*expected], "{}", sql);
        }
    }
}

#[test]
fn spilled_groups_are_emitted_with_one_read_for_twenty() {
    const GROUPS: u32 = 12_000;
    let topic = Topic::new(&events(&Vec::from_iter(0..GROUPS)), 1, 100);
    for sql in [
        "SELECT k, count(*), sum(v) FROM t GROUP BY k",
        // The outer aggregation gets rows instead of partial aggregates, as it does after a join.
        "SELECT k, max(n) FROM (SELECT k, v, count(*) AS n FROM t GROUP BY k, v) GROUP BY k",
    ] {
        let (mut run, store) = (topic.start(sql, 200_000), Arc::new(CountedRuns::default()));
        run.use_disk(store.clone(), 7);
        let expected = topic.answer(&mut topic.start(sql, 64 << 20), 2);
        assert_eq!(topic.answer(&mut run, 2), expected);
        let reads = store.reads.load(Relaxed);
        let groups = GROUPS as usize * sql.matches("GROUP BY").count();
        assert!((1..=groups / 20).contains(&reads), "{reads}: {sql}");
    }
}

#[test]
fn spilled_groups_that_outgrow_a_block_have_their_latest_state() {
    // Every other record goes to one of seven groups, which grow from flush to flush.
    let keys = (0..1_500).map(|at| if at % 2 == 0 { at % 7 } else { at });
    let topic = Topic::new(&events(&Vec::from_iter(keys.chain(2_000..2_500))), 1, 20);
    let sql = "SELECT k, count(*), median(id) FROM t GROUP BY k";
    let mut run = topic.start(sql, 4 * SMALL_BYTES);
    run.use_disk(Arc::new(MemoryRuns::new(4 << 10)), 7);
    let expected = topic.answer(&mut topic.start(sql, 64 << 20), 2);
    assert_eq!(topic.answer(&mut run, 2), expected);
}

#[test]
fn overlapping_windows_that_exceed_the_memory_warn_of_missing_rows() {
    let topic = Topic::new(&events(&Vec::from_iter(0..300)), 1, 20);
    let mut run = topic.spilling(
        "SELECT count(*) FROM t \
         GROUP BY repeat(k, 3000), HOP(_timestamp, INTERVAL '1' DAY, INTERVAL '2' DAY)",
    );
    assert_eq!(topic.answer(&mut run, 2).step, Step::MemoryFull);
    let warnings = format!("{:?}", run.warnings());
    assert!(warnings.contains("the memory ran out"), "{warnings}");
}

#[test]
fn a_top_n_builds_few_rows_in_any_order_of_its_input() {
    let topic = Topic::new(&events(&Vec::from_iter(0..2_000)), 2, 10);
    for sql in [
        "SELECT * FROM t ORDER BY id DESC",
        "SELECT * FROM t ORDER BY id",
        "SELECT * FROM t WHERE v > 0 ORDER BY g, k DESC",
        "SELECT k FROM (SELECT * FROM t WHERE v > 0) ORDER BY v * id DESC",
        "SELECT * FROM t ORDER BY missing",
    ] {
        let mut run = topic.start(&format!("{sql} LIMIT 2"), 64 << 20);
        assert_eq!(topic.answer(&mut run, 100).rows.len(), 2);
        assert!(run.results < 150, "{sql}: {}", run.results);
    }
}

#[test]
fn a_record_that_gives_no_row_displaces_none_from_a_top_n() {
    let [open, close] = ["[", "]"].map(|it| it.repeat(JSON_DEPTH_MAX - 1));
    let mut records = Vec::from_iter((0..5).map(|id| json!({ "id": id }).to_string()));
    records.push(format!(r#"{{"id":9,"deep":{open}{close}}}"#));
    let topic = Topic::new(&records, 1, 10);
    let mut run = topic.start("SELECT * FROM t ORDER BY id DESC LIMIT 1", 64 << 20);
    assert_eq!(topic.answer(&mut run, 1).rows, [r#"{"id":4}"#]);
}

#[test]
fn the_latest_group_has_the_row_of_a_declared_key() {
    let sql = "CREATE TABLE o (k STRING, id INT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED) \
               WITH ('connector' = 'upsert-kafka'); \
               INSERT INTO o SELECT k, id, count(*) FROM t GROUP BY k, id";
    let topic = Topic::new(&events(&[0; 3]), 1, 1);
    let rows = topic.answer(&mut topic.start(sql, 64 << 20), 1).rows;
    assert_eq!(rows, [r#"{"k":"key-0","id":2,"n":1}"#]);
}
