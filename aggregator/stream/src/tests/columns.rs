//! Jobs that share decoded columns must send what each would send from the batches, byte for byte.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_aggregates::partial::{PartialBatch, PartialBatchBuilder, PartialHeader};
use streamgauge_catalog::check::compile;
use streamgauge_catalog::version::{Bounds, Scope};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_formats::decode::columns::{ColumnDecoder, Columns, Outcome, Wanted};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Header};
use streamgauge_protocol::compression::Compression;

use crate::combine::{Combiner, CombinerConfig};
use crate::merge::{Merger, MergerConfig, Outputs};

const START_MS: i64 = 1_760_000_000_000;

#[rustfmt::skip]
const NUMBERS: &[&str] = &[
    "0", "1", "1.0", "2", "2.5", "2.50", "-3.125", "400", "1e2", "0.000000001", "null",
    "9223372036854775807", "999999999999999999", "123456789012345678901234.5",
    r#""2.5""#, r#"" 400""#, "1e-45", "1.00000000000000000",
];
#[rustfmt::skip]
const TEXTS: &[&str] = &[
    r#""a""#, r#""b""#, r#""""#, r#""\u0061""#, r#""a\u0000""#, r#""é""#, r#""fifteen letters""#,
    r#""sixteen letters!""#, r#""sixteen letters?""#, "null", r#""2026-01-01""#,
    r#""2026/01/01""#,
];
const TRUTHS: &[&str] = &["true", "false", "null"];
const OTHERS: &[&str] = &[
    r#"{"x":1}"#,
    r#"{"x":"a"}"#,
    "[2]",
    "1e99",
    "7",
    r#""7""#,
    "true",
    "?",
];
#[rustfmt::skip]
const CONDITIONS: &[&str] = &[
    "b", "v > 1", "v <= 2.5", "v = w", "2 <> w", "v IS DISTINCT FROM 1", "k = 'a'", "k <> 'b'",
    "k < 'b'", "k = 'sixteen letters!'", "k IN ('a', 'é')", "v NOT IN (1, w)", "o IS NULL",
    "o.x IS NOT NULL", "v BETWEEN 1 AND w", "w NOT BETWEEN 0.5 AND 2", "k LIKE '%e%'",
    "v / w > 1", "_key = 'a'", "b IS NOT TRUE", "t IS NOT NULL",
    "k = '2026-01-01'", "k ILIKE 'A'", "json_value(o, '$.x') IS NULL",
    "v - w * 2 < 0.5", "w % 3 = 1", "k <> 'sixteen letters?'",
    "k IS DISTINCT FROM 'sixteen letters!'",
];
#[rustfmt::skip]
const GROUPS: &[&str] = &[
    "v * 0.5 + w", "(v - w) / 7", "v % w", "v * w",
    "k", "k", "v", "b", "o.x", "o[1]", "_key", "upper(k)", "v > w", "cast(v as double)", "v / 3",
    "k || _topic || _key", "_offset % 2 + _partition + _timestamp % 2",
    "CASE WHEN b THEN k WHEN v > 1 THEN 'a rather long literal' END",
    "CASE WHEN b THEN k ELSE TIMESTAMP '2026-01-01 00:00:00' END",
];
#[rustfmt::skip]
const AGGREGATES: &[&str] = &[
    "count(*)", "sum(v)", "avg(v)", "min(w)", "max(k)", "count(o)", "count(k)", "sum(v * w)",
    "sum(cast(w as double))", "count(distinct k)", "last_value(k)", "max_by(_key, v)",
    "min_by(v, k)", "count(distinct v)", "approx_percentile(w, 0.5)", "top_k(k, 2)",
    "count(v + w)", "stddev_pop(w)", "count_if(b)", "median(v)", "sum(cardinality(o))",
];
const WINDOWS: &[&str] = &[
    "tumbling: 100ms",
    "tumbling: 1m",
    "hopping: 300ms, every: 100ms",
    "session: 40ms",
];
const TIMES: &[&str] = &[
    "{ field: t, unit: ms }",
    "{ field: t, unit: ms, max_out_of_orderness: 50ms }\nallowed_lateness: 30ms",
    "{ field: t, max_out_of_orderness: 1s }",
    "{ field: t + 1, unit: ms }",
    "record",
    "append",
    "processing",
];

fn any_condition() -> impl Strategy<Value = String> {
    select(CONDITIONS)
        .prop_map(String::from)
        .prop_recursive(2, 4, 2, |inner| {
            (
                select(&["", "NOT "][..]),
                inner.clone(),
                select(&["AND", "OR"][..]),
                inner,
            )
                .prop_map(|(not, left, junction, right)| {
                    format!("{not}(({left}) {junction} ({right}))")
                })
        })
}

/// A windowed aggregation over a table with declared types.
fn any_script() -> impl Strategy<Value = String> {
    let types = || {
        select(
            &[
                "INT",
                "DECIMAL(6, 1)",
                "DOUBLE",
                "STRING",
                "TIMESTAMP_LTZ(3)",
            ][..],
        )
    };
    let parts = (types(), types(), any::<bool>(), select(&CONDITIONS[..12]));
    parts.prop_map(|(v, w, ignores_errors, condition)| {
        // A timestamp is refused where a number is needed.
        let half = if v.contains("TIMESTAMP") {
            "SECOND(v)"
        } else {
            "v / 2"
        };
        format!(
            "topic: t\ndead_letter: {{ topic: d }}\nsql: |\n  \
             CREATE TABLE s (t BIGINT, k STRING, b BOOLEAN, v {v}, w {w}) \
             WITH ('json.ignore-parse-errors' = '{ignores_errors}'); \
             SELECT k, v, COUNT(w) AS n, MAX(w) AS hi, AVG({half}) AS mean FROM s \
             WHERE {condition} GROUP BY k, v, TUMBLE(t, INTERVAL '1' SECOND)"
        )
    })
}

fn any_declaration() -> impl Strategy<Value = String> {
    let aggregate = (
        select(AGGREGATES),
        prop::option::weighted(0.3, any_condition()),
    );
    let parts = (
        (
            select(TIMES),
            select(WINDOWS),
            prop::option::of(any_condition()),
        ),
        prop::collection::vec(select(GROUPS), 0..4),
        prop::collection::vec(aggregate, 1..4),
    );
    parts.prop_map(|((time, window, condition), groups, aggregates)| {
        let groups = groups
            .iter()
            .enumerate()
            .map(|(at, text)| format!("{{ g{at}: \"{text}\" }}"));
        let mut text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {time}\nwindow: {{ {window} }}\n\
             dead_letter: {{ topic: d }}\ngroup_by: [{}]\naggregate:\n",
            groups.collect::<Vec<_>>().join(", ")
        );
        for (at, (call, filter)) in aggregates.into_iter().enumerate() {
            let filter = filter.map(|filter| format!(" filter (where {filter})"));
            text += &format!("  a{at}: {call}{}\n", filter.unwrap_or_default());
        }
        text.extend(condition.map(|condition| format!("where: {condition}\n")));
        text
    })
}

/// A flow or a tree. The records are those of its last input.
fn any_job_of_events() -> impl Strategy<Value = String> {
    const BODIES: &[&str] = &[
        "<FROM>\nwhere: <WHERE>",
        "<FROM>\nwhere: <WHERE>\nselect: [a: \"<A>\", o, w, at: _time]",
        "<FROM>\nselect: [a: \"<A>\", t: _topic]\nkey: [b: \"<B>\"]",
        "<FROM>\nwhere: <WHERE>\npattern: { by: [a: \"<A>\"], sequence: [x: w > 1, y: b], within: 1s }",
        "from: { topic: r }\njoin: [{ topic: s, on: r.k = s.k, within: 1s }]\n\
         where: s.v > s.w and r.b\nselect: [s.o, s.v]",
        "sql: |\n  SELECT <A> AS a, w, count(*) OVER (PARTITION BY <B> ORDER BY _time) AS n \
         FROM s WHERE <WHERE>",
        "<FROM>\nwhere: <WHERE>\nwindow: { hopping: 300ms, every: 100ms }\ngroup_by: [a: \"<A>\"]\n\
         aggregate: { n: count(*), s: sum(v) }\ntop: { n: 2, by: [n] }",
        "sql: |\n  SELECT count(*) AS m FROM (SELECT <A> AS a, max(w) AS hi FROM s \
         WHERE <WHERE> GROUP BY <A>)",
    ];
    let from = select(&["from: { topic: s }", "from: { topic: s, bad_values: null }"][..]);
    let parts = (select(BODIES), from, select(TIMES), any_condition());
    (parts, [select(GROUPS), select(GROUPS)]).prop_map(|((body, from, time, condition), [a, b])| {
        let body = body.replace("<FROM>", from).replace("<WHERE>", &condition);
        let body = body.replace("<A>", a).replace("<B>", b);
        let time = time.lines().next().unwrap();
        format!("topic: t\ntime: {time}\ndead_letter: {{ topic: d }}\n{body}")
    })
}

/// Makes records from a seed. Most of them are sound and on time.
struct Records {
    seed: u64,
    time_ms: i64,
    offsets: [i64; 2],
}

impl Records {
    fn below(&mut self, bound: usize) -> usize {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.seed >> 33) as usize % bound
    }

    fn value(&mut self, time_ms: i64) -> String {
        let mut text = match self.below(4) {
            0 => format!("{{\"t\":\"{}\"", timestamp_text(time_ms)),
            _ => format!("{{\"t\":{time_ms}"),
        };
        let members = [
            ("k", TEXTS),
            ("v", NUMBERS),
            ("o", &OTHERS[..5]),
            ("b", TRUTHS),
            ("w", NUMBERS),
        ];
        for (name, usual) in members {
            let value = match self.below(100) {
                0..3 => continue,
                3..6 => OTHERS[self.below(OTHERS.len())],
                7 => "NaN",
                6 => &format!("\"{}\"", "z".repeat(500 + self.below(1000))),
                _ => usual[self.below(usual.len())],
            };
            text += &format!(",\"{name}\":{value}");
        }
        text + "}"
    }

    fn chunks(seed: u64, decoder: &mut ColumnDecoder) -> [Chunk; 4] {
        let mut records = Records {
            seed,
            time_ms: START_MS,
            offsets: [0; 2],
        };
        [0, 1, 1, 0].map(|partition| {
            let slices = (0..=records.below(3)).map(|_| {
                [records.batch(partition), records.batch(partition)]
                    .concat()
                    .into()
            });
            let slices: Vec<Bytes> = slices.collect();
            let (columns, is_flushed) = (decoder.decode(&slices), records.below(2) == 0);
            Chunk {
                partition: partition as i32,
                slices,
                columns,
                is_flushed,
            }
        })
    }

    fn batch(&mut self, partition: usize) -> Bytes {
        let compression = [Compression::None, Compression::Lz4][self.below(2)];
        let base_offset = self.offsets[partition] + self.below(2) as i64;
        let mut batch = BatchBuilder::new()
            .base_offset(base_offset)
            .compression(compression);
        for _ in 0..=self.below(40) {
            self.time_ms += self.below(8) as i64;
            let time_ms = match self.below(60) {
                0 => self.time_ms + 100_000_000_000,
                1 => -1,
                2..10 => self.time_ms - self.below(400) as i64,
                _ => self.time_ms,
            };
            let key = [
                None,
                Some(&b"a"[..]),
                Some(b"\xff"),
                Some(b"a key of many bytes"),
            ][self.below(4)];
            let value = self.value(time_ms);
            let value = (self.below(50) > 0).then_some(value);
            let headers = [Header {
                key: "h",
                value: key,
            }];
            let headers = &headers[..usize::from(self.below(10) == 0)];
            batch.push(time_ms, key, value.as_deref().map(str::as_bytes), headers);
        }
        self.offsets[partition] = base_offset + batch.records_count() as i64;
        batch.build().unwrap()
    }
}

struct Chunk {
    partition: i32,
    slices: Vec<Bytes>,
    columns: Columns,
    is_flushed: bool,
}

/// Everything that a job sends and counts.
fn combined(
    plan: &Arc<Plan>,
    chunks: &[Chunk],
    mut combiner: Combiner,
    is_version: bool,
    shares: bool,
) -> (String, Vec<PartialBatch>) {
    if is_version {
        combiner.set_scope(Scope {
            times: START_MS + 100..START_MS + 800,
            last_end_ms: START_MS + 800,
            reads_to: Bounds(vec![Some(vec![500, 90])]),
            ..Scope::default()
        });
    }
    let input = plan.inputs().len() - 1;
    for partition in [0, 1].map(|partition| source_id(input, partition)) {
        combiner.assign_source(partition, 0, 3, START_MS);
        combiner
            .advance_watermark(partition, START_MS - 200)
            .unwrap();
    }
    let mut sent = Vec::new();
    for Chunk {
        partition,
        slices,
        columns,
        is_flushed,
    } in chunks
    {
        let partition = source_id(input, *partition);
        let places = columns
            .wanted()
            .columns_of(&plan.wanted_of(input).unwrap())
            .unwrap();
        while shares
            && !combiner
                .add_columns(partition, columns, &places, START_MS)
                .unwrap()
                .complete
        {
            sent.extend(combiner.flush(START_MS));
        }
        let slices = if shares { columns.rest() } else { slices };
        for (_, batch) in slices
            .iter()
            .cloned()
            .flat_map(BatchIter::new)
            .map(Result::unwrap)
        {
            while !combiner
                .add_batch(partition, &batch, START_MS)
                .unwrap()
                .complete
            {
                sent.extend(combiner.flush(START_MS));
            }
        }
        if *is_flushed {
            sent.extend(combiner.flush(START_MS));
        }
    }
    sent.extend(combiner.flush(START_MS));
    let mut counters = combiner.counters().clone();
    // Each path picks its own samples.
    let observed = std::mem::take(&mut counters.observed);
    let odd = (observed.unconverted.count(), observed.repeated_times);
    let observed = (observed.decoded, observed.seen, observed.bad_values, odd);
    (format!("{counters:?} {observed:?}"), sent)
}

/// The outputs of each internal partition, when the clock has ended all windows.
fn merged(plan: &Arc<Plan>, sent: &[PartialBatch]) -> Vec<Outputs> {
    let config = MergerConfig {
        results_max: usize::MAX,
        ..MergerConfig::default()
    };
    let mut mergers = [0, 1].map(|partition| Merger::new(Arc::clone(plan), partition, 2, config));
    let ends = [0, 1].map(|partition| {
        let header = PartialHeader {
            combiner_id: 0,
            source_partition_count: 2,
            watermark_limit: i64::MAX,
            report_to: START_MS + 86_400_000,
            reports_open: false,
            records: 0,
            offset_ranges: Vec::new(),
        };
        PartialBatchBuilder::default().finish(partition, header)
    });
    let outputs = sent.iter().chain(&ends).zip(0..).map(|(batch, offset)| {
        let values: Vec<&[u8]> = batch.records.iter().map(Bytes::as_ref).collect();
        mergers[batch.internal_partition as usize]
            .apply(offset, offset + 1, &values)
            .unwrap()
    });
    outputs.collect()
}

fn decoder_for(plans: &[Arc<Plan>]) -> ColumnDecoder {
    let mut wanted = Wanted::default();
    for plan in plans {
        wanted.add(&plan.wanted_of(plan.inputs().len() - 1).unwrap());
    }
    ColumnDecoder::new(&plans[0].source.format, Arc::new(wanted), &plans[0].schemas)
}

proptest! {
    #![proptest_config(test_scale::cases(200))]

    #[test]
    fn shared_columns_give_the_partials_that_the_batches_give(
        declarations in prop::collection::vec(prop_oneof![4 => any_declaration(), 1 => any_script()], 1..4),
        pending_bytes_max in select(&[3_000, 1 << 20][..]),
        is_version in prop::bool::weighted(0.2),
        seed in any::<u64>().no_shrink(),
    ) {
        let plans = declarations.iter().map(|text| Arc::new(compile("t", text).unwrap()));
        let plans: Vec<_> = plans.collect();
        let chunks = Records::chunks(seed, &mut decoder_for(&plans));
        for plan in &plans {
            // No pane crosses the bounds of a version.
            let is_version = is_version && plan.window.reach_ms() < 1_000;
            let config = CombinerConfig { pending_bytes_max, ..CombinerConfig::new(2, 2) };
            let [shared, alone] = [true, false].map(|shares| {
                combined(plan, &chunks, Combiner::new(Arc::clone(plan), config), is_version, shares)
            });
            prop_assert_eq!(shared, alone);

            // A bypass makes other rows, but the same outputs.
            let [bypassed, in_part, folded] = [usize::MAX, 30, 0].map(|bypass_left| {
                let mut combiner = Combiner::new(Arc::clone(plan), CombinerConfig::new(2, 2));
                combiner.bypass_left = bypass_left;
                merged(plan, &combined(plan, &chunks, combiner, is_version, true).1)
            });
            prop_assert_eq!(&bypassed, &folded);
            prop_assert_eq!(in_part, folded);
        }
    }

    #[test]
    fn shared_columns_give_the_events_that_the_batches_give(
        declarations in prop::collection::vec(any_job_of_events(), 1..3),
        pending_bytes_max in select(&[3_000, 1 << 20][..]),
        seed in any::<u64>().no_shrink(),
    ) {
        let plans = declarations.iter().map(|text| Arc::new(compile("t", text).unwrap()));
        let is_shared = |plan: &Arc<Plan>| plan.wanted_of(plan.inputs().len() - 1).is_some();
        let plans: Vec<_> = plans.filter(is_shared).collect();
        prop_assume!(!plans.is_empty());
        let chunks = Records::chunks(seed, &mut decoder_for(&plans));
        for plan in &plans {
            let config = CombinerConfig { pending_bytes_max, ..CombinerConfig::new(2, 2) };
            let [shared, alone] = [true, false].map(|shares| {
                combined(plan, &chunks, Combiner::new(Arc::clone(plan), config), false, shares)
            });
            prop_assert_eq!(shared, alone);
        }
    }
}

#[test]
fn sound_records_are_not_read_twice() {
    let value = br#"{"t":"2026-01-01T00:00:00Z","k":"a","v":2.5,"w":2,"b":true}"#;
    let texts = br#"{"t":"2026-01-01T00:00:00Z","k":"a","v":"2.5","w":"2","b":true,"o.x":1}"#;
    let batch = BatchBuilder::new()
        .record(0, Some(b"a"), Some(value))
        .record(0, None, Some(value))
        .record(0, None, Some(texts));
    let slices = [batch.build().unwrap()];
    let parts = CONDITIONS
        .iter()
        .zip(GROUPS.iter().cycle())
        .zip(AGGREGATES.iter().cycle());
    for ((condition, group), aggregate) in parts {
        let text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {{ field: t }}\nwindow: {{ tumbling: 1s }}\n\
             where: ({condition}) OR b\ngroup_by: [{{ g: \"{group}\" }}]\naggregate:\n  a: {aggregate}"
        );
        let plans = [Arc::new(compile("t", &text).unwrap())];
        let columns = decoder_for(&plans).decode(&slices);
        let places = columns.wanted().columns_of(columns.wanted()).unwrap();
        let readings =
            plans[0]
                .folding(0)
                .unwrap()
                .read_block(columns.block("s", 0, &places, 0..3));
        assert_eq!(readings.block.outcomes, [Outcome::Counts; 3], "{text}");
    }
}

#[test]
fn declared_types_are_converted_in_columns() {
    let typed = br#"{"t":"2026-01-01T00:00:00Z","k":"7","v":2.5,"w":2}"#;
    let texts = br#"{"t":"2026-01-01T00:00:00Z","k":7,"v":"2.505","w":"2"}"#;
    let batch = BatchBuilder::new()
        .record(0, None, Some(typed))
        .record(0, None, Some(texts));
    let text = "topic: t\nsql: |\n  \
        CREATE TABLE s (t TIMESTAMP_LTZ(3), k STRING, v DECIMAL(10, 2), w INT); \
        SELECT k, SUM(v) AS s, AVG(w) AS a, MAX(t) AS hi FROM s \
        GROUP BY k, TUMBLE(t, INTERVAL '1' SECOND)";
    let plans = [Arc::new(compile("t", text).unwrap())];
    let columns = decoder_for(&plans).decode(&[batch.build().unwrap()]);
    let places = columns.wanted().columns_of(columns.wanted()).unwrap();
    let readings = plans[0]
        .folding(0)
        .unwrap()
        .read_block(columns.block("s", 0, &places, 0..2));
    assert_eq!(readings.block.outcomes, [Outcome::Counts; 2]);
}
