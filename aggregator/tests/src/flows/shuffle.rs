//! Joins in several internal partitions against the same joins in one.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_catalog::check::compile;
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};

use super::{CONFIG, apply};
use crate::cluster::Cluster;
use crate::stored::{self, marked};

const KINDS: &[&str] = &["inner", "inner", "left", "right", "full"];
#[rustfmt::skip]
const KEYS: &[&str] = &[
    "1", "1.0", "\"1\"", "2.5", "2.50", "\"a\"", "\"b\"", "\"\\u0061\"", "true", "null", "{}",
    "1e45", "1.0e45",
];
const SINKS: &[&str] = &[
    "window: { tumbling: 8ms }\naggregate: { n: count(*), ids: sum(c.id) }\ngroup_by: [KEY]",
    // Times are even. Whether sessions that just touch are merged depends on the watermark's steps.
    "window: { session: 7ms }\naggregate: { n: count(*) }\ngroup_by: [KEY]",
    "select: [a: a.id, b: b.id, c: c.id]\nkey: [KEY]",
    "pattern: { by: [KEY], sequence: [x: true, y: true], within: 9ms }\nselect: [t: _time]",
];

/// Up to level 34, a join keeps undeclared keys of different types apart, as result keys do.
fn with_typed_keys(fields: &str) -> String {
    stored::with_format(fields, StateFormat::LEVEL_34)
}

fn plan(fields: &str) -> Arc<Plan> {
    let text = format!("topic: t\ntime: {{ max_out_of_orderness: 8ms }}\n{fields}");
    Arc::new(
        compile("t", stored::job(&text))
            .unwrap_or_else(|diagnostics| panic!("{diagnostics}\n{text}")),
    )
}

/// An input, a time, a value, and whether a flush follows.
type Sent = (usize, i64, String, bool);

/// The results in each of three derived partitions, and the offsets of the late records. Results
/// whose keys have no canonical text may be in any partition, and come fourth.
fn run(plan: &Arc<Plan>, internals: i32, records: &[Sent]) -> ([Vec<String>; 4], Vec<i64>) {
    let config = CombinerConfig {
        empty_range_interval_ms: 0,
        ..CombinerConfig::new(internals, 3)
    };
    let mut combiner = Combiner::new(Arc::clone(plan), config);
    let targets = 3 / internals as usize;
    let merger = |at| Merger::new(Arc::clone(plan), at, 3, MergerConfig { targets, ..CONFIG });
    let mut mergers = Vec::from_iter((0..internals).map(merger));
    let (mut results, mut late) = <([Vec<String>; 4], Vec<i64>)>::default();
    let flush = |combiner: &mut Combiner| {
        for batch in combiner.flush(0) {
            let at = batch.internal_partition as usize;
            let outputs = apply(&mut mergers[at], &batch.records);
            late.extend(outputs.late.iter().map(|late| late.record.offset));
            for it in outputs.results {
                let key = super::plain(&it.key);
                let is_canonical = !key.contains("e45") && !key.contains(":{}");
                let at = if is_canonical { at + it.target } else { 3 };
                results[at].push(format!("{:?} {:?}", it.key, it.value));
            }
        }
    };
    feed(&mut combiner, records, flush);
    results[3].sort_unstable();
    late.sort_unstable();
    (results, late)
}

/// The last value of each key, or all values if they are not revised, and the late records.
fn run_in_stages(plan: &Plan, parallelism: i32, records: &[Sent]) -> (Vec<String>, Vec<i64>) {
    let layout = plan.layout_for(parallelism, false, 3).unwrap();
    let plan = Arc::new(plan.with_layout(&layout).unwrap());
    let config = CombinerConfig {
        empty_range_interval_ms: 0,
        ..CombinerConfig::new(layout.sources(), 3)
    };
    let mut combiner = Combiner::new(Arc::clone(&plan), config);
    let mut cluster = Cluster::new(&plan, records.len() as u64);
    feed(&mut combiner, records, |combiner| {
        for batch in combiner.flush(0) {
            cluster.append(batch.internal_partition, batch.records);
        }
        cluster.work(false);
    });
    cluster.work(true);
    let is_revised = plan.writes_upserts() || !plan.writes_records();
    let results = cluster.outputs.results.iter().enumerate();
    let results = results.map(|(at, it)| ((&it.key, if is_revised { 0 } else { at }), it));
    let results = BTreeMap::from_iter(results).into_values().filter_map(|it| {
        let value = super::plain(&Some(it.value.clone()?));
        let value = Vec::from_iter(
            value
                .split([',', '{'])
                .filter(|it| !it.contains("revision")),
        );
        Some(format!(
            "{:?} {value:?} {:?}",
            it.key,
            it.key.as_ref().map(|_| it.target)
        ))
    });
    let mut results = Vec::from_iter(results);
    let mut late = Vec::from_iter(cluster.outputs.late.iter().map(|it| it.record.offset));
    results.sort();
    late.sort_unstable();
    (results, late)
}

/// Sends the records, and ends the sources.
fn feed(combiner: &mut Combiner, records: &[Sent], mut flush: impl FnMut(&mut Combiner)) {
    let sources = [0, 1, 2].map(|input| source_id(input, 0));
    for source in sources {
        combiner.assign_source(source, 0, 0, 0);
    }
    for (offset, (input, time, value, flushes)) in (0..).zip(records) {
        let batch = BatchBuilder::new().base_offset(offset);
        let batch = batch.record(*time, None, Some(value.as_bytes())).build();
        let added = combiner.add_batch(sources[*input], &batch.unwrap(), 0);
        assert!(added.unwrap().complete);
        if *flushes {
            flush(combiner);
        }
    }
    for source in sources {
        combiner.advance_watermark(source, 10_000).unwrap();
    }
    flush(combiner);
}

proptest! {
    #![proptest_config(test_scale::cases(48))]

    #[test]
    fn joins_by_different_keys_agree_in_any_number_of_partitions(
        [first, second] in prop::array::uniform2(select(KINDS)),
        on in select(&["b.k = c.k", "a.j = c.j", "a.k = coalesce(c.k, c.k)"][..]),
        key in select(&["k: a.k", "k: c.k", "j: a.j, k: b.k", "k: b.j"][..]),
        (sink, bad_values) in (select(SINKS), select(&["", ", bad_values: null"][..])),
        parallelism in 2..5,
        arrivals in prop::collection::vec((0..3usize, 0..24i64, select(KEYS), 0..2, 0..6), 0..120),
    ) {
        let plan = plan(&format!(
            "from: {{ topic: a{bad_values} }}\njoin:\n\
             - {{ topic: b, on: a.k = b.k, type: {first}, within: 18ms }}\n\
             - {{ topic: c, on: '{on}', type: {second}, within: 18ms }}\n{}",
            sink.replace("KEY", key)
        ));
        let records = (100..).zip(arrivals).map(|(id, (input, back, k, j, flush))| {
            (input, 2 * (id / 2 - back), format!(r#"{{"id":{id},"j":{j},"k":{k}}}"#), flush == 0)
        });
        let records = Vec::from_iter(records);
        let sharded = run_in_stages(&plan, parallelism, &records);
        prop_assert_eq!(sharded, run_in_stages(&plan, 1, &records));
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn each_derived_partition_gets_what_a_single_internal_partition_writes_to_it(
        [first, second] in prop::array::uniform2(select(KINDS)),
        left in select(&["a", "b"][..]),
        key in select(&["k: a.k", "k: b.k", "k: c.k", "j: a.j, k: b.k", "k: a.j"][..]),
        (sink, bad_values) in (select(SINKS), select(&["", ", bad_values: null"][..])),
        is_legacy: bool,
        arrivals in prop::collection::vec((0..3usize, 0..24i64, select(KEYS), 0..2, 0..6), 0..150),
    ) {
        let plan = |fields: &str| if is_legacy { plan(&marked(fields)) } else { plan(fields) };
        // Only a key that is a plain field is read without evaluating it.
        let [shuffled, evaluated] = ["c.k", "coalesce(c.k, c.k)"].map(|right| plan(&format!(
            "from: {{ topic: a{bad_values} }}\njoin:\n\
             - {{ topic: b, on: a.k = b.k and b.j = a.j, type: {first}, within: 18ms }}\n\
             - {{ topic: c, on: '{left}.k = {right} and c.j = a.j', type: {second}, within: 18ms }}\n{}",
            sink.replace("KEY", key)
        )));
        prop_assert_eq!(shuffled.has_legacy_planner(), is_legacy);
        let records = (100..).zip(arrivals).map(|(id, (input, back, k, j, flush))| {
            (input, 2 * (id / 2 - back), format!(r#"{{"id":{id},"j":{j},"k":{k}}}"#), flush == 0)
        });
        let records = Vec::from_iter(records);
        let internals = if shuffled.is_copartitioned() { 3 } else { 1 };
        let mut both = [run(&shuffled, internals, &records), run(&evaluated, 1, &records)];
        // The second join sorts the unmatched rows of the first among those of the same report, so
        // their place depends on the steps of the watermark.
        if !is_legacy && first != "inner" {
            both.iter_mut().flat_map(|it| &mut it.0).for_each(|results| results.sort());
        }
        prop_assert_eq!(&both[0], &both[1]);
    }
}

#[test]
fn joins_are_partitioned_if_their_key_is_that_of_the_results() {
    let windows = "window: { tumbling: 1s }\naggregate: { n: count(*) }\ngroup_by";
    for (join, sink, key, is_copartitioned) in [
        ("on: a.k = b.id, within: 1s", windows, "a.k", true),
        ("on: a.k = b.id, within: same window", windows, "b.id", true),
        (
            "on: a.k = b.id and a.j = b.j, within: 1s",
            "key",
            "a.j",
            true,
        ),
        ("on: a.k = b.id, within: 1s, type: left", "key", "a.k", true),
        (
            "on: a.k = b.id, within: 1s, type: left",
            "key",
            "b.id",
            false,
        ),
        (
            "on: a.k = b.id, within: 1s, type: full",
            "key",
            "a.k",
            false,
        ),
        ("on: a.k = b.id, within: 1s", windows, "a.k, a.j", false),
        ("on: a.k = b.id, within: 1s", windows, "", false),
        ("on: a.k = b._key, within: 1s", "key", "a.k", false),
        ("on: a.k = lower(b.id), within: 1s", "key", "a.k", false),
    ] {
        let fields =
            format!("from: {{ topic: a }}\njoin: [{{ topic: b, {join} }}]\n{sink}: [{key}]");
        assert!(!plan(&fields).is_copartitioned(), "{fields}");
        assert_eq!(
            plan(&with_typed_keys(&fields)).is_copartitioned(),
            is_copartitioned,
            "{fields}"
        );
    }
    let lookup = "from: { topic: a }\njoin: [{ table: b, on: a.k = b.id }]\nkey: [a.k]";
    assert!(!plan(lookup).is_copartitioned());
}

/// Queries over `u`, the union of three topics, or over these. Each has the `key` of its results,
/// and says whether that lets it run in every partition.
#[rustfmt::skip]
const NESTED: &[(&str, &str, bool)] = &[
    ("SELECT k, id, SUM(id) OVER (PARTITION BY j, k ORDER BY t) AS s FROM u", "k", true),
    ("SELECT k, id, SUM(id) OVER (PARTITION BY j ORDER BY t) AS s FROM u", "k", false),
    ("SELECT k, id FROM u QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) = 1", "k", true),
    ("SELECT k, id FROM u QUALIFY ROW_NUMBER() OVER (ORDER BY id DESC) = 1", "k", false),
    ("SELECT k, MAX(id) AS m FROM (SELECT k, id FROM u QUALIFY \
      ROW_NUMBER() OVER (PARTITION BY k, j ORDER BY id DESC) <= 2) GROUP BY k", "", true),
    ("SELECT j, COUNT(*) AS n FROM a JOIN (SELECT k AS l FROM b) x ON a.k = x.l \
      JOIN (SELECT k AS m FROM c) y ON a.k = y.m GROUP BY j", "", false),
    ("SELECT m, COUNT(*) AS n FROM a JOIN (SELECT k AS l FROM b) x ON a.k = x.l \
      JOIN (SELECT k AS m FROM c) y ON x.l = y.m GROUP BY m", "", true),
    ("SELECT k, COUNT(m) AS n FROM a LEFT JOIN (SELECT k AS l FROM b) x ON a.k = x.l \
      LEFT JOIN (SELECT k AS m FROM c) y ON x.l = y.m GROUP BY k", "", true),
    ("SELECT l, COUNT(m) AS n FROM a LEFT JOIN (SELECT k AS l FROM b) x ON a.k = x.l \
      LEFT JOIN (SELECT k AS m FROM c) y ON x.l = y.m GROUP BY l", "", false),
];

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_nested_query_with_one_key_runs_in_every_partition(
        (query, key, is_copartitioned) in select(NESTED),
        arrivals in prop::collection::vec((0..3usize, 0..9i64, select(&KEYS[..10]), 0..2, 0..6), 0..40),
    ) {
        let parts = ["a", "b", "c"].map(|it| format!("SELECT k, j, id, _timestamp AS t FROM {it}"));
        let key = if key.is_empty() { String::new() } else { format!("key: [{key}]") };
        let text = format!("sql: WITH u AS ({}) {query}\n{key}\n", parts.join(" UNION ALL "));
        let plan = plan(&if query.contains("JOIN") { with_typed_keys(&text) } else { text });
        prop_assert_eq!(plan.is_copartitioned(), is_copartitioned);
        let records = (100..).zip(arrivals).map(|(id, (input, back, k, j, flush))| {
            (input, id - back, format!(r#"{{"id":{id},"j":{j},"k":{k}}}"#), flush == 0)
        });
        let records = Vec::from_iter(records);
        if records.len() % 4 == 0 {
            prop_assert_eq!(run_in_stages(&plan, 3, &records), run_in_stages(&plan, 1, &records));
        }
        let [shuffled, single] = [if is_copartitioned { 3 } else { 1 }, 1].map(|internals| {
            let (mut results, late) = run(&plan, internals, &records);
            results.iter_mut().for_each(|of_partition| of_partition.sort());
            (results, late)
        });
        prop_assert_eq!(shuffled, single);
    }
}

#[test]
fn a_pattern_runs_in_the_partition_of_its_key() {
    let records = (0..40).map(|id| (0, id, format!(r#"{{"k":{}}}"#, id % 7), id % 5 == 0));
    let records = Vec::from_iter(records);
    for (by, key, is_copartitioned) in [
        ("k", "", true),
        ("_key, k", "", true),
        ("half: k % 4", "", true),
        ("k", "key: [at: _time]", false),
    ] {
        let plan = plan(&format!(
            "from: {{ topic: a }}\npattern: {{ by: [{by}], sequence: [x: true, y: true], \
             within: 9ms }}\nselect: [t: _time]\n{key}"
        ));
        assert_eq!(plan.is_copartitioned(), is_copartitioned, "{by}");
        let single = run(&plan, 1, &records);
        assert!(single.0.iter().filter(|it| !it.is_empty()).count() > 1);
        let internals = if is_copartitioned { 3 } else { 1 };
        assert_eq!(run(&plan, internals, &records), single, "{by}");
    }
}
