//! Lookups that no aggregate follows: joined events, and replicated tables.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_catalog::check::compile;
use streamgauge_catalog::in_place::changed_job;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::tree::JOINED_EVENT;

use super::{BY_KEY, HEAD, Pair, Rig, Step, fold, run, sql, step, versions};

const JOINED: &str = "from: { topic: e }\njoin: [{ table: t, on: e.k = t.key }]\n";
const ENRICHED: &str = "(SELECT e.k, e.x, e.ts, t.name, t.n FROM e \
                        JOIN t FOR SYSTEM_TIME AS OF e.ts ON e.k = t.key)";

fn deduplication(by: &str) -> String {
    sql(&format!(
        "SELECT k, x, name FROM {ENRICHED} \
         QUALIFY ROW_NUMBER() OVER (PARTITION BY {by} ORDER BY ts) = 1"
    ))
}

fn running_sum(by: &str) -> String {
    sql(&format!(
        "SELECT k, SUM(n) OVER (PARTITION BY {by} ORDER BY ts) AS s FROM {ENRICHED}"
    ))
}

fn top(by: &str) -> String {
    sql(&format!(
        "SELECT k, x, n FROM {ENRICHED} \
         QUALIFY ROW_NUMBER() OVER (PARTITION BY {by} ORDER BY n DESC, ts) <= 2"
    ))
}

fn interval_join() -> String {
    sql(&format!(
        "SELECT a.name, o.k FROM {ENRICHED} a JOIN o ON a.x = o.x \
         AND o.ts BETWEEN a.ts AND a.ts + INTERVAL '0.004' SECOND"
    ))
}

fn queries() -> Vec<String> {
    let two_tables = "from: { topic: e, bad_values: null }\njoin:\n\
                      - { table: t, on: e.k = t.key, type: left }\n\
                      - { table: u, on: t.n = u.key }\n";
    let mut all = vec![
        format!("{JOINED}where: e.x > t.n\nselect: [e.x, t.name, q: e.x / t.n]"),
        JOINED.to_owned(),
        format!("{two_tables}select: [a: t.name, b: u.name, q: e.x / u.n]"),
        format!("{two_tables}group_by: [u.name]\naggregate: {{ c: count(*) }}\nforget_after: 9ms"),
        format!("{BY_KEY}window: {{ session: 5ms }}\nlate: {{ topic: late }}"),
        sql(
            "SELECT e.*, t.name FROM e LEFT JOIN t FOR SYSTEM_TIME AS OF e.ts \
             ON e.k = t.id AND e.x > t.n",
        ),
        sql(
            "SELECT e.x, v.m FROM e JOIN (SELECT id, 6 / n AS m FROM t WHERE n <> 2) \
             FOR SYSTEM_TIME AS OF e.ts AS v ON e.x + 0 = v.id WHERE e.x < v.m",
        ),
        sql(
            "SELECT e.x, t.name FROM e LEFT JOIN t FOR SYSTEM_TIME AS OF PROCTIME() \
             ON e.k = t.key",
        ),
        interval_join(),
    ];
    for by in ["x", "name"] {
        all.extend([deduplication(by), running_sum(by), top(by)]);
    }
    all
}

impl Rig {
    /// Every result in the order in which it was written, unless results replace each other.
    fn records(&self) -> Vec<String> {
        let results = self.outputs.iter().flat_map(|it| &it.results);
        let results = results.filter(|_| !self.plan.writes_upserts());
        Vec::from_iter(results.map(|it| format!("{:?} {:?} {}", it.key, it.value, it.timestamp)))
    }

    /// The outputs that do not depend on the number of partitions.
    fn sorted_outputs(&self) -> (Vec<String>, u64, u64) {
        let mut all = self.records();
        let dead = self.outputs.iter().flat_map(|it| &it.dead_letters);
        all.extend(dead.map(|it| format!("{:?}", it.letter)));
        all.sort();
        let observed = self.mergers.iter().map(|it| it.observed());
        let bad_values = observed.clone().map(|it| it.bad_values);
        (all, observed.map(|it| it.lookups).sum(), bad_values.sum())
    }
}

proptest! {
    #![proptest_config(test_scale::cases(96))]

    #[test]
    fn joined_events_give_the_outputs_of_lookups_in_merge(
        query in select(queries()),
        (parallelism, is_declared, targets) in (1..4, any::<bool>(), 1..3),
        versions in versions(),
        steps in prop::collection::vec(step(), 0..150),
    ) {
        let mut rigs = [true, false].map(|broadcasts| {
            Rig::with_layout(&query, broadcasts, |it| {
                it.layout_for(parallelism, is_declared, targets)
            })
        });
        run(&mut rigs, versions, steps);
        prop_assert_eq!(rigs[0].seen(), rigs[1].seen());
        prop_assert_eq!(rigs[0].records(), rigs[1].records());
    }

    #[test]
    fn a_replicated_table_gives_the_outputs_of_one_partition(
        query in select(queries()),
        versions in versions(),
        mut steps in prop::collection::vec(step(), 0..150),
    ) {
        // A lost batch delays other records in each layout.
        steps.retain(|step| !matches!(step, Step::Crash(_)));
        let mut rigs = [3, 1].map(|parallelism| {
            Rig::with_layout(&query, parallelism > 1, |it| it.layout_for(parallelism, false, 2))
        });
        run(&mut rigs, versions, steps);
        prop_assert_eq!(rigs[0].sorted_outputs(), rigs[1].sorted_outputs());
    }
}

#[test]
fn a_stream_passes_the_internal_topic_once_unless_the_next_key_comes_from_the_table() {
    let plan = |query: &str| compile("out", format!("{HEAD}{query}")).unwrap();
    let stages = |query: &str, targets| plan(query).layout_for(4, false, targets).unwrap().stages;
    for query in [JOINED.to_owned(), sql(&format!("SELECT * FROM {ENRICHED}"))] {
        assert_eq!(
            [stages(&query, 1), stages(&query, 3)],
            [[1], [3]],
            "{query}"
        );
        let declared = plan(&query).layout_for(4, true, 1).unwrap();
        assert_eq!(declared.stages, [4, 1], "{query}");
    }
    // A last stage of one partition only gathers the results.
    assert_eq!(stages(&top("x"), 1), [4]);
    assert_eq!(stages(&top("name"), 1), [4, 4]);
    assert_eq!(stages(&running_sum("x"), 1), [4, 1]);
    assert_eq!(stages(&running_sum("name"), 1), [4, 4, 1]);
    assert_eq!(stages(&deduplication("x"), 1), [4]);
    assert_eq!(stages(&interval_join(), 1), [4, 1]);
}

#[test]
fn only_the_rows_that_a_filter_keeps_reach_the_internal_topic() {
    let rare = format!("(SELECT * FROM {ENRICHED} WHERE x + n + MOD(ts, 40) = 1)");
    let whole = "SELECT e.*, t.name FROM e JOIN t FOR SYSTEM_TIME AS OF e.ts ON e.k = t.key \
                 WHERE e.x + t.n + MOD(e.ts, 40) = 1";
    let others = [deduplication("k"), running_sum("name"), top("x")];
    let others = others.map(|query| query.replace(ENRICHED, &rare));
    for query in others.into_iter().chain([sql(whole)]) {
        let mut pair = Pair::of([true, false].map(|broadcasts| {
            Rig::with_layout(&query, broadcasts, |it| it.layout_for(2, false, 1))
        }));
        assert!(pair.saves_bytes(false) && pair.saves_bytes(true), "{query}");
        pair.check(&[]);
        assert!(pair.rigs[0].results() > 1, "{query}");
        assert_eq!(pair.rigs[0].records(), pair.rigs[1].records(), "{query}");
    }
}

#[test]
fn joined_events_that_wait_for_the_watermark_survive_a_change_in_place() {
    let old = format!("{BY_KEY}forget_after: 1h");
    let new = BY_KEY.replace("c: count(*)", "later: count(e.ts), c: count(*)");
    let text = changed_job(
        "out",
        &format!("{HEAD}{old}").into(),
        &format!("{HEAD}{new}"),
        1,
    )
    .unwrap();
    let mut pair = Pair::of([true, false].map(|broadcasts| Rig::new(&old, broadcasts, 2)));
    pair.send(600);
    for rig in &mut pair.rigs {
        // Only one partition is read, so all its rows wait.
        rig.admit(&pair.topics, false);
        fold(&rig.plan, &mut rig.combiner, &pair.topics, 0, rig.now_ms);
        rig.flush(-1);
        let plan = compile("out", &text).unwrap();
        rig.plan = Arc::new(plan.with_layout(rig.plan.layout().unwrap()).unwrap());
        for merger in &mut rig.mergers {
            merger.change_plan(Arc::clone(&rig.plan), rig.now_ms);
            while !merger.is_done() {
                rig.outputs.push(merger.go_on().unwrap());
            }
        }
        rig.restart(&pair.topics);
    }
    let lookups = |rig: &Rig| Vec::from_iter(rig.mergers.iter().map(|it| it.observed().lookups));
    assert!(lookups(&pair.rigs[0])[0] > 250 && lookups(&pair.rigs[1])[0] == 0);
    pair.check(&[]);
    let totals = format!("{:?}", pair.rigs[0].seen());
    assert!(totals.contains("later"), "{totals}");
}

#[test]
fn a_task_at_a_limit_tells_the_keys_of_waiting_joined_events_apart() {
    let plan = compile("out", format!("{HEAD}{}", deduplication("name"))).unwrap();
    let (tree, position) = (plan.tree.as_ref().unwrap(), Position::default());
    let keys = [1, 2].map(|number| {
        let (mut payload, mut key) = (vec![JOINED_EVENT], Vec::new());
        (0..8).for_each(|_| Value::Int(number).encode(&mut payload));
        let (input, columns) = tree.row_of((position, &payload), None);
        assert!(tree.state_key(input, (position, columns), &mut key));
        key
    });
    assert_ne!(keys[0], keys[1]);
}
