use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_formats::decode::Schemas;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};
use streamgauge_protocol::compression::Compression;

use super::*;
use crate::adhoc::{Environment, PartitionScan, RunOptions, Step, Watermarks};

/// 2026-03-29T01:00:00Z, when the clocks of Berlin skip an hour.
const NOW_MS: i64 = 1_774_746_000_000;
const HOUR_MS: i64 = 3_600_000;

/// Each rules out old records if `t` is a time in any of the [`SPELLINGS`].
const RECENT: [&str; 14] = [
    "t > now() - INTERVAL '1' HOUR",
    "id < 1234567890 AND now() - INTERVAL '2 hours' <= t",
    "t BETWEEN TIMESTAMP '2026-03-29 00:00:00' AND TIMESTAMP '2026-03-29 03:10:00'",
    "NOT (t < now()) OR t IS NULL",
    "CAST(t AS TIMESTAMP) >= '2026-03-29T00:30:00Z'",
    "to_timestamp(t) + INTERVAL '1' DAY > now()",
    "CAST(t AS DATE) = current_date",
    "date_trunc('hour', t) IN (TIMESTAMP '2026-03-29 01:00:00', TIMESTAMP '2026-03-29 03:00:00')",
    "extract(EPOCH FROM t) >= 1774746000",
    "timestampdiff(MINUTE, t, now()) < 60",
    "t AT TIME ZONE 'Europe/Berlin' >= '2026-03-29 01:15:00'",
    "n.t >= now()",
    "_timestamp >= now()",
    "CAST(_timestamp AS TIMESTAMP) BETWEEN now() AND now() + INTERVAL '1' HOUR",
];
const OTHERS: [&str; 15] = [
    "true",
    "id % 7 = 0",
    "t < now()",
    "t > '2026-03-29T01:00:00.0001Z'",
    "t >= '2026-03'",
    "t >= 1774746000000",
    "t / 1000 < 1774746000",
    "TRY_CAST(t AS DOUBLE) < 1774746000",
    "t NOT BETWEEN now() - INTERVAL '1' HOUR AND now()",
    "t IS DISTINCT FROM now()",
    "t > now() OR id = 3",
    "hour(t) = 1",
    "to_timestamp_ltz(t, 3) > now()",
    "from_unixtime(t) > '2026-03-29 01:00:00'",
    "_timestamp < now()",
];
/// Each lets a top-N skip ordered records.
const ORDERS: [&str; 7] = [
    "_timestamp DESC",
    "_offset DESC",
    "t DESC",
    "t",
    "n.t DESC NULLS FIRST",
    "CAST(t AS TIMESTAMP) DESC",
    "_timestamp",
];
const SPELLINGS: usize = 9;
/// Texts that follow `"t":` in a record.
const ODD: [&str; 16] = [
    "null",
    "0",
    "true",
    "[1]",
    "20260329013000",
    "1e40",
    r#""soon""#,
    r#""infinity""#,
    r#""2026-13-45""#,
    r#""2026-03-30""#,
    r#""0001-01-01T00:00:00Z""#,
    r#""29/Mar/2026:01:30:00 +0000""#,
    r#"{"t":1}"#,
    r#"1,"t":1774749000"#,
    r#"1,"\u0074":1774749000"#,
    "}",
];

fn spelled(spelling: usize, time_ms: i64) -> String {
    let text = |time_ms, end| format!("\"{}\"", timestamp_text(time_ms).replace('Z', end));
    match spelling {
        0 => time_ms.to_string(),
        1 => text(time_ms, "Z"),
        2 => (time_ms / 1000).to_string(),
        3 => format!("{}.25", time_ms / 1000),
        4 => format!("{time_ms}000400"),
        5 => text(time_ms, "4Z"),
        6 => text(time_ms + 2 * HOUR_MS, "+02:00"),
        7 => text(time_ms, "").replace('T', " "),
        8 => format!("\"{time_ms}\""),
        odd => ODD[odd - SPELLINGS].to_owned(),
    }
}

struct Topic {
    logs: Vec<Vec<(BatchHeader, Bytes)>>,
    /// The timestamp of each record, by partition and offset.
    times: BTreeMap<(i32, i64), i64>,
    indexes: BTreeMap<(i32, String), BoundsIndex>,
}

impl Topic {
    /// Each record is its timestamp and its `t`. Batches have two records, and gaps between them.
    fn new(partitions: usize, records: &[(i64, String)]) -> Topic {
        let (mut logs, mut times) = (vec![Vec::new(); partitions], BTreeMap::new());
        for (number, pair) in records.chunks(2).enumerate() {
            let (partition, base) = (number % partitions, (number / partitions * 3) as i64);
            let codec = [Compression::None, Compression::Snappy][usize::from(number % 5 == 0)];
            let mut batch = BatchBuilder::new().base_offset(base).compression(codec);
            for (at, (time, t)) in pair.iter().enumerate() {
                let id = 2 * number + at;
                let value = match number % 3 {
                    0 => format!(r#"{{"id":{id},"n":{{"t":{t}}},"t":{t}}}"#),
                    _ => format!(r#"{{"id":{id}, "t" : {t},"n.t":{t}}}"#),
                };
                batch.push(*time, None, Some(value.as_bytes()), &[]);
                times.insert((partition as i32, base + at as i64), *time);
            }
            let batch = batch.build().unwrap();
            logs[partition].push((BatchHeader::parse(&batch).unwrap(), batch));
        }
        let indexes = BTreeMap::new();
        Topic {
            logs,
            times,
            indexes,
        }
    }

    fn ordered(spelling: usize) -> Topic {
        let times = (-79..=0).map(|it| NOW_MS + it * 12 * HOUR_MS);
        let records = Vec::from_iter(times.map(|it| (it, spelled(spelling, it))));
        Topic::new(2, &records)
    }

    fn end(&self, source: i32) -> i64 {
        self.logs[source as usize].len() as i64 * 3
    }

    fn serve(&mut self, skipping: &mut Skipping, source: i32, need: Need) {
        match need {
            Need::Offset { time_ms } => {
                let mut times = self.times.iter();
                let first = times.find(|(at, time)| at.0 == source && **time >= time_ms);
                skipping.add_offset(source, time_ms, first.map_or(i64::MAX, |it| it.0.1));
            }
            Need::Page {
                offsets,
                bytes,
                field,
            } => {
                let mut builder = ZoneBuilder::new(field.as_ref(), &Schemas::default()).unwrap();
                let key = (source, format!("{field:?}"));
                let index = self.indexes.entry(key).or_default();
                while let Some(step) = index.missing(&offsets, bytes) {
                    let log = self.logs[source as usize].iter();
                    let read = log.filter(|it| it.0.next_offset() > step.start);
                    let slices = Vec::from_iter(read.map(|it| it.1.clone()));
                    index.insert(step.start, builder.build(&slices, step).unwrap());
                    index.coarsen(1000);
                }
                let page = index.page(&offsets, bytes).into_iter().cloned();
                assert!(skipping.add_page(source, page.collect()));
            }
        }
    }

    fn pass(&self, (query, plan): &(AdHoc, Plan), choice: &Choice) -> (Vec<String>, Run) {
        let scans = (0..self.logs.len() as i32).map(|source| PartitionScan {
            source,
            offsets: 0..self.end(source),
            period: i64::MIN..i64::MAX,
            last_ms: i64::MAX,
        });
        let options = RunOptions {
            watermarks: Watermarks::Held,
            rows_max: usize::MAX,
            memory_bytes_max: 64 << 20,
        };
        let mut run = Run::new(query, plan.clone(), scans.collect(), options, NOW_MS);
        for (source, mut log) in (0..).zip(self.logs.clone()) {
            let skipped = choice.skipped.get(&source).cloned().unwrap_or_default();
            log.retain(|(header, _)| !skipped.iter().any(|it| it.contains(&header.base_offset)));
            run.push(source, log, i64::MAX);
        }
        while run.work(NOW_MS, &|| false).unwrap() != Step::Done {}
        run.finish(NOW_MS, &|| false).unwrap();
        (run.take_rows().into_iter().map(|it| it.json).collect(), run)
    }

    /// Checks that the skipped batches of a period would not change the rows.
    fn check_covered(&self, query: &(AdHoc, Plan), choice: &Choice, period: Range<i64>) {
        let mut wider = choice.clone();
        for (source, skipped) in &mut wider.skipped {
            let headers = self.logs[*source as usize].iter().map(|it| &it.0);
            let older = headers.filter(|it| !period.contains(&it.max_timestamp));
            let older = older.map(|it| it.base_offset..it.next_offset());
            *skipped = older
                .filter(|batch| skipped.iter().any(|it| it.contains(&batch.start)))
                .collect();
        }
        assert_eq!(self.pass(query, choice).0, self.pass(query, &wider).0);
    }

    /// The rows, and the number of records that all passes have read.
    fn answer(&mut self, query: &(AdHoc, Plan), bytes_max: u64) -> (Vec<String>, u64, Verdict) {
        let (settings, limits) = (Settings::default(), (usize::MAX, bytes_max));
        let mut skipping = Skipping::new(&query.0, &query.1, &settings, limits, true).unwrap();
        (0..self.logs.len() as i32).for_each(|it| skipping.add_source(it, 0..self.end(it)));
        let mut records = 0;
        loop {
            while let needs @ [_, ..] = &skipping.needs()[..] {
                for (source, need) in needs.iter().cloned() {
                    self.serve(&mut skipping, source, need);
                }
            }
            let choice = skipping.choose();
            let (rows, run) = self.pass(query, &choice);
            records += run.tally().records;
            match skipping.conclude(rows.len(), LastKey::of(&run)) {
                Verdict::Again => self.check_covered(query, &choice, skipping.covered().unwrap()),
                verdict => return (rows, records, verdict),
            }
        }
    }

    /// Compares with a scan, and returns the number of records read.
    fn check(&mut self, sql: &str, zone: &str) -> u64 {
        let query = planned(sql, zone);
        let (rows, records, verdict) = self.answer(&query, 1 << 40);
        let (scanned, _) = self.pass(&query, &Choice::default());
        assert_eq!((rows, verdict), (scanned, Verdict::Complete), "{sql}");
        records
    }
}

fn planned(sql: &str, zone: &str) -> (AdHoc, Plan) {
    let environment = Environment::bounded(NOW_MS).in_time_zone(zone).unwrap();
    let query = AdHoc::parse_in(sql, &environment).expect(sql);
    let plan = Plan::compile(&query.declaration(&Settings::default()).expect(sql));
    (query, plan.expect(sql))
}

#[test]
fn the_usual_spellings_read_few_records() {
    let shapes = [
        "SELECT count(*) FROM s WHERE ?",
        "SELECT * FROM s WHERE ?",
        "SELECT id FROM (SELECT * FROM s) WHERE ? ORDER BY id",
        "SELECT count(*) FROM s WHERE ? GROUP BY TUMBLE(t, INTERVAL '1' HOUR)",
    ];
    let filters = shapes.map(|shape| RECENT.map(|it| shape.replace('?', it)));
    let tops = ["*", "id, t"]
        .map(|columns| ORDERS.map(|it| format!("SELECT {columns} FROM s ORDER BY {it} LIMIT 2")));
    let mut slow = Vec::new();
    for (at, sql) in (filters.iter().flatten().chain(tops.iter().flatten())).enumerate() {
        for turn in at..at + test_scale::count(1, 24) as usize {
            let (spelling, zone) = (turn % 8, ["UTC", "UTC", "Europe/Berlin"][turn % 3]);
            let records = Topic::ordered(spelling).check(sql, zone);
            slow.extend((records > 30).then_some((sql, spelling, zone, records)));
        }
    }
    assert_eq!(slow, []);
}

#[test]
fn values_that_are_no_times_do_not_force_a_scan() {
    let odd = ["null", "0", "true", "\"n/a\"", "\"2026-13-45\"", "{}", "}"];
    let records = (0..80).map(|at| match at % 2 {
        0 => (NOW_MS, odd[at % odd.len()].to_owned()),
        _ => (
            NOW_MS,
            spelled(at % SPELLINGS, NOW_MS + (at as i64 - 75) * HOUR_MS),
        ),
    });
    let mut topic = Topic::new(1, &Vec::from_iter(records));
    assert!(topic.check("SELECT id FROM s WHERE t > now()", "UTC") < 20);
}

#[test]
fn an_open_end_does_not_displace_a_row_of_a_top_n() {
    let times = ["1774746001", "\"infinity\"", "1774746003", "1774746002"];
    let topic = Topic::new(1, &times.map(|it| (NOW_MS, it.to_owned())));
    let rows = |limit| {
        let sql = format!("SELECT id FROM s ORDER BY CAST(t AS TIMESTAMP) DESC {limit}");
        topic.pass(&planned(&sql, "UTC"), &Choice::default()).0
    };
    assert_eq!(rows("LIMIT 2"), rows("")[..2]);
}

#[test]
fn an_index_grows_with_the_logarithm_of_its_log() {
    let mut index = BoundsIndex::default();
    for start in (0..100_000).step_by(100) {
        let zones = (start..start + 100).map(|it| Zone {
            bytes: ZONE_BYTES,
            ..Zone::empty(it..it + 1)
        });
        index.insert(start, zones.collect());
        index.coarsen(1000);
    }
    assert_eq!(index.missing(&(0..100_000), u64::MAX), None);
    assert!(index.page(&(0..100_000), u64::MAX).len() < 300);
    index.start_at(99_999);
    assert_eq!(index.page(&(0..100_000), u64::MAX).len(), 2);
    index.check_size(99_999, ZONE_BYTES - 1);
    assert_eq!(index.missing(&(0..100_000), 1), Some(99_999..100_000));
}

/// Roughly ordered around [`NOW_MS`], with ties, outliers, and values in other spellings.
fn records() -> impl Strategy<Value = Vec<(i64, String)>> {
    let shift = || prop_oneof![12 => -1..=1_i64, 1 => -60..60_i64];
    let spelling = prop::option::weighted(0.15, 0..SPELLINGS + ODD.len());
    let records = prop::collection::vec((shift(), shift(), spelling), 20..80);
    let steps = select(vec![1, 600_000, 5 * HOUR_MS]);
    (records, 0..SPELLINGS, steps).prop_map(|(records, usual, step_ms)| {
        let records = (-30..).zip(records).map(|(at, (sent, own, spelling))| {
            let time = |shift: i64| NOW_MS + (at + shift) * step_ms;
            (time(sent), spelled(spelling.unwrap_or(usual), time(own)))
        });
        records.collect()
    })
}

proptest! {
    #![proptest_config(test_scale::cases(512))]

    #[test]
    fn skipping_gives_the_rows_of_a_scan(
        records in records(),
        partitions in 1..4_usize,
        filter in select([&RECENT[..], &OTHERS].concat()),
        order in select(ORDERS.to_vec()),
        windows in select(vec!["", "GROUP BY TUMBLE(t, INTERVAL '1' HOUR) ORDER BY 1, 2"]),
        (limit, offset) in (1..8, 0..3),
        zone in select(vec!["UTC", "Europe/Berlin"]),
    ) {
        let mut topic = Topic::new(partitions, &records);
        // A scan defines the order of ties only within a partition.
        let ties = if partitions > 1 { ", id" } else { "" };
        let top = format!("ORDER BY {order}{ties} LIMIT {limit} OFFSET {offset}");
        topic.check(&format!("SELECT id FROM s WHERE {filter} {top}"), zone);
        topic.check(&format!("SELECT * FROM s {top}"), zone);
        topic.check(&format!("SELECT count(*), sum(id) FROM s WHERE {filter} {windows}"), zone);
    }

    #[test]
    fn skipping_reads_a_field_as_its_declared_type(
        records in records(),
        (declared, filter) in select(vec![
            ("TIMESTAMP(3)", "t > now()"),
            ("TIMESTAMP(9)", "t <= now()"),
            ("TIMESTAMP_LTZ(3)", "t > now() OR t IS NULL"),
            ("STRING", "CAST(t AS TIMESTAMP) > now()"),
            ("BIGINT", "to_timestamp_ltz(t, 3) > now()"),
            ("DOUBLE", "t > 1774746000"),
        ]),
        is_lenient in any::<bool>(),
        zone in select(vec!["UTC", "Asia/Tokyo"]),
    ) {
        let table = format!(
            "CREATE TABLE s (id INT, t {declared}) WITH ('connector' = 'kafka', 'topic' = 's', \
             'format' = 'json', 'json.ignore-parse-errors' = '{is_lenient}')"
        );
        let mut topic = Topic::new(1, &records);
        topic.check(&format!("{table}; SELECT id FROM s WHERE {filter}"), zone);
        topic.check(&format!("{table}; SELECT id FROM s ORDER BY t DESC LIMIT 3"), zone);
    }

    #[test]
    fn a_limited_query_has_all_records_of_its_period(
        records in records(),
        partitions in 1..4_usize,
        bytes_max in 1000..6000_u64,
    ) {
        let records = Vec::from_iter(records.into_iter().map(|it| (it.0, "0".to_owned())));
        let mut topic = Topic::new(partitions, &records);
        let (rows, read, verdict) = topic.answer(&planned("SELECT id FROM s", "UTC"), bytes_max);
        prop_assert!(read * 50 <= bytes_max + 3 * ZONE_BYTES);
        let period = match verdict {
            Verdict::Limited(period) => period,
            _ => i64::MIN..i64::MAX,
        };
        let is_read = |id: &usize| rows.contains(&format!("{{\"id\":{id}}}"));
        let missed = (0..records.len()).filter(|id| !is_read(id)).map(|id| records[id].0);
        prop_assert_eq!(missed.max().map_or(i64::MIN, |it| it + 1), period.start);
        prop_assert!(records.iter().all(|it| it.0 < period.end));
    }
}
