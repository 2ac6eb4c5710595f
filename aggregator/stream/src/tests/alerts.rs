//! Alerts through crashes at any point, beside an evaluator that sees all results at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::Value as Json;
use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::scope::Scope;
use streamgauge_protocol::batch::BatchBuilder;

use crate::tests::world::{SourceLog, Step, World, step};

const MINUTE_MS: i64 = 60_000;
/// The start of a minute.
const BEGIN_MS: i64 = 29_333_334 * MINUTE_MS;
/// How many minutes there are.
const MINUTES: i64 = 12;

const SOURCE: &str = "\
topic: results
from: { topic: orders }
time: record
group_by: [shop]
window: { tumbling: 1m }
aggregate: { orders: count(*) }
allowed_lateness: 10m
";

const RULES: &str = "\
topic: alerts
from: { topic: results }
rules:
- { alert: Few, expr: orders < 2 }
- { alert: Long, expr: orders < 3, for: 2m, keep_firing_for: 2m, recover: orders > 3 }
- { alert: Many, expr: orders > 3, for: 2m, no_data: keep }
";

/// What each rule says, and for how many minutes it waits: `for`, `keep_firing_for`.
type NaiveVerdict = (Option<bool>, bool);
type Naive = (&'static str, fn(Option<i64>) -> NaiveVerdict, i64, i64);
const NAIVE: [Naive; 3] = [
    ("Few", |orders| (Some(orders.unwrap_or(0) < 2), true), 0, 0),
    (
        "Long",
        |orders| {
            let orders = orders.unwrap_or(0);
            (Some(orders < 3), orders > 3)
        },
        2,
        2,
    ),
    (
        "Many",
        |orders| (orders.map(|orders| orders > 3), true),
        2,
        0,
    ),
];

/// A result: its group, its minute, its orders, and how many results the same window had before.
/// Without orders, the result is taken back.
fn result(group: &str, minute: i64, orders: Option<i64>, revision: i64) -> String {
    let orders = orders.map_or("-".to_owned(), |orders| orders.to_string());
    format!("{group} {minute} {orders} {revision}")
}

fn batch(base_offset: i64, records: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new().base_offset(base_offset);
    for record in records {
        let parts: Vec<&str> = record.split(' ').collect();
        let minute: i64 = parts[1].parse().unwrap();
        let start_ms = BEGIN_MS + minute * MINUTE_MS;
        let [start, end] = [start_ms, start_ms + MINUTE_MS].map(timestamp_text);
        let head = format!("\"shop\":\"{}\"", parts[0]);
        let bounds = format!("\"window_start\":\"{start}\",\"window_end\":\"{end}\"");
        let key = format!("{{{head},{bounds}}}");
        let value = format!(
            "{{{bounds},\"revision\":{},{head},\"orders\":{}}}",
            parts[3], parts[2]
        );
        let value = (parts[2] != "-").then_some(value.as_bytes());
        builder.push(start_ms + MINUTE_MS - 1, Some(key.as_bytes()), value, &[]);
    }
    builder.build().unwrap()
}

#[test]
fn the_alerts_of_a_removed_rule_are_resolved_in_portions() {
    let plan = |rules: &str| {
        let text = format!("topic: alerts\nfrom: {{ topic: results }}\nrules: [{rules}]");
        compile_over("alerts", &text, |_| {
            SourceTopic::Derived(SOURCE.to_owned().into())
        })
        .unwrap()
    };
    let summary = "x".repeat(4_000);
    let rule = format!("{{ alert: A, expr: orders > 0, annotations: {{ summary: {summary} }} }}");
    for job_ends in [false, true] {
        let results = (0..3_000).map(|shop| result(&shop.to_string(), 0, Some(1), 0));
        let log = vec![results.collect()];
        let mut world = World::over(plan(&rule), vec![log], 1, batch);
        world.step(&Step::Read {
            picked: true,
            source: 0,
        });
        world
            .combiner
            .advance_watermark(0, BEGIN_MS + MINUTE_MS - 1)
            .unwrap();
        world.step(&Step::Flush { appended: 1 });
        world.step(&Step::Merge { internal: 0 });
        assert_eq!(world.internals[0].results.len(), 3_000);
        let merger = &mut world.internals[0].merger;
        let mut portions = vec![match job_ends {
            true => merger.end_alerts(),
            false => merger.change_rules(plan("{ alert: B, expr: orders > 9 }").into()),
        }];
        // The runtime sets the scope of the fence right away.
        merger.set_scope(Scope {
            times: 0..0,
            ..Scope::default()
        });
        while !merger.is_done() {
            portions.push(merger.go_on().unwrap());
        }
        let counts = portions.iter().map(|outputs| outputs.results.len());
        assert_eq!(counts.sum::<usize>(), 3_000);
        assert!(portions.iter().all(|outputs| outputs.bytes < 9 << 20));
    }
}

/// The results of some groups in a partition of their own: those of each minute, then revised ones
/// of earlier minutes.
fn results(partition: usize, has_revisions: bool) -> impl Strategy<Value = SourceLog> {
    let orders = prop_oneof![2 => Just(None), 5 => (0i64..6).prop_map(Some)];
    let later = match has_revisions {
        true => 0..3usize,
        false => 0..1,
    };
    let revision = (0..2usize, 0..MINUTES, orders.clone());
    let minute = (
        prop::collection::vec(orders, 2),
        prop::collection::vec(revision, later),
    );
    prop::collection::vec(minute, MINUTES as usize).prop_map(move |minutes| {
        let mut log = SourceLog::new();
        let mut counts = BTreeMap::new();
        for (minute, (first, later)) in (0..).zip(minutes) {
            let mut records = Vec::new();
            let first = first.into_iter().enumerate();
            let first = first.filter(|(_, orders)| orders.is_some());
            let first = first.map(|(group, orders)| (group, minute, orders));
            let later = later.into_iter().filter(|(_, at, _)| *at < minute);
            for (group, at, orders) in first.chain(later) {
                let revision = counts.entry((group, at)).or_insert(0);
                if orders.is_none() && *revision == 0 {
                    continue;
                }
                let group = format!("{partition}{}", ["a", "b"][group]);
                records.push(result(&group, at, orders, *revision));
                *revision += 1;
            }
            if !records.is_empty() {
                log.push(records);
            }
        }
        log
    })
}

/// The phases of an alert after each minute from the group's first one on.
fn phases(
    orders: &BTreeMap<i64, Option<i64>>,
    evaluate: fn(Option<i64>) -> NaiveVerdict,
    wait: i64,
    keep: i64,
) -> Vec<&'static str> {
    let Some(first) = orders.keys().next() else {
        return Vec::new();
    };
    let (mut held, mut over_for, mut is_up) = (0, 0, false);
    let minutes = *first..MINUTES;
    let phases = minutes.map(|minute| {
        let (holds, is_over) = evaluate(orders.get(&minute).copied().flatten());
        match holds {
            // With `keep`, only the clock goes on.
            None if is_up => over_for += 1,
            None if held > 0 => {
                held += 1;
                return "pending";
            }
            None => {}
            Some(true) => {
                held += 1;
                over_for = 0;
                is_up |= held >= wait;
            }
            Some(false) if !is_up => held = 0,
            Some(false) => {
                over_for = if is_over { over_for + 1 } else { 0 };
                if over_for > 0 && over_for >= keep {
                    (is_up, held) = (false, 0);
                }
            }
        }
        match (is_up, holds) {
            (true, _) => "up",
            (false, _) if held > 0 => "pending",
            _ => "inactive",
        }
    });
    phases.collect()
}

fn phase(state: &str) -> &'static str {
    match state {
        "firing" | "recovering" => "up",
        "pending" => "pending",
        _ => "inactive",
    }
}

fn evaluate_through_crashes(
    sources: Vec<SourceLog>,
    internals: usize,
    steps: &[Step],
    has_revisions: bool,
) {
    let plan: Plan = compile_over("alerts", RULES, |_| SourceTopic::of(Some(SOURCE))).unwrap();
    let mut found: BTreeMap<(String, String), BTreeMap<i64, Option<i64>>> = BTreeMap::new();
    for record in sources.iter().flatten().flatten() {
        let parts: Vec<&str> = record.split(' ').collect();
        for (alert, ..) in NAIVE {
            let orders = found.entry((alert.to_owned(), parts[0].to_owned()));
            let orders = orders.or_default();
            orders.insert(parts[1].parse().unwrap(), parts[2].parse().ok());
        }
    }
    let mut world = World::over(plan, sources, internals, batch);
    for step in steps {
        world.step(step);
    }
    // The first millisecond after the last minute.
    let end = BEGIN_MS + MINUTES * MINUTE_MS;
    world.finish_with(&result("end", MINUTES, Some(3), 0), end + MINUTE_MS - 2);

    let mut emitted: BTreeMap<(String, String), Vec<(String, String)>> = BTreeMap::new();
    for record in world
        .internals
        .iter()
        .flat_map(|internal| &internal.results)
    {
        let value: Json = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
        let text = |value: &Json| value.as_str().unwrap().to_owned();
        let shop = text(&value["labels"]["shop"]);
        let states = (text(&value["before"]), text(&value["state"]));
        let key = (text(&value["alert"]), shop);
        emitted.entry(key).or_default().push(states);
    }
    for ((alert, shop), orders) in found {
        let (_, evaluate, wait, keep) = NAIVE.into_iter().find(|naive| naive.0 == alert).unwrap();
        let mut expected = phases(&orders, evaluate, wait, keep);
        let emitted = emitted
            .remove(&(alert.clone(), shop.clone()))
            .unwrap_or_default();
        let mut before = "inactive";
        for states in &emitted {
            assert_eq!(
                phase(&states.0),
                phase(before),
                "{alert} {shop}: {emitted:?}"
            );
            before = &states.1;
        }
        let last = expected.last().copied().unwrap_or("inactive");
        assert_eq!(
            phase(before),
            last,
            "{alert} {shop}: {emitted:?} for {orders:?}"
        );
        if expected.contains(&"up") {
            let mut emitted = emitted.iter();
            assert!(emitted.any(|states| states.1 == "firing"), "{alert} {shop}");
        }
        if !has_revisions {
            expected.insert(0, "inactive");
            expected.dedup();
            let mut told = vec!["inactive"];
            told.extend(emitted.iter().map(|states| phase(&states.1)));
            told.dedup();
            assert_eq!(told, expected, "{alert} {shop}: {emitted:?} for {orders:?}");
        }
    }
}

/// A job that was down finds revised results together with all that followed.
#[test]
fn revised_results_that_come_together_are_all_evaluated_again() {
    let plan = compile_over("alerts", RULES, |_| SourceTopic::of(Some(SOURCE))).unwrap();
    let minutes = |minutes: std::ops::Range<i64>| -> Vec<String> {
        let minutes = minutes.map(|minute| result("a", minute, Some(3), 0));
        minutes.collect()
    };
    let revised = [1, 3].map(|minute| result("a", minute, Some(3), 1));
    let later = [revised.to_vec(), minutes(6..30)].concat();
    let mut world = World::over(plan, vec![vec![minutes(0..6), later]], 1, batch);
    for _ in 0..2 {
        let (picked, source) = (false, 0);
        world.step(&Step::Read { picked, source });
        world.step(&Step::Flush { appended: 0xff });
        world.step(&Step::Merge { internal: 0 });
    }
    let emitted = &world.internals[0].results;
    assert!(
        emitted.is_empty(),
        "no rule holds in any minute: {emitted:?}"
    );
}

/// Each minute may be another matter for this rule, so each must be looked at.
#[test]
fn a_long_silence_is_evaluated_in_steps() {
    let rules = RULES.replace("orders < 2", "orders < 2 AND window_time > '2100'");
    let plan = compile_over("alerts", &rules, |_| SourceTopic::of(Some(SOURCE))).unwrap();
    let sources = vec![vec![
        vec![result("a", 0, Some(3), 0)],
        vec![result("b", 900, Some(3), 0)],
    ]];
    let mut world = World::over(plan, sources, 1, batch);
    for _ in 0..2 {
        let (picked, source) = (false, 0);
        world.step(&Step::Read { picked, source });
    }
    world.step(&Step::Flush { appended: 0xff });
    let internal = &mut world.internals[0];
    let values: Vec<&[u8]> = internal.log[0].iter().map(|value| &value[..]).collect();
    let end = values.len() as i64;
    let merger = &mut internal.merger;
    merger.apply(0, end, &values).unwrap();
    let mut steps = 0;
    while !merger.is_done() {
        merger.go_on().unwrap();
        steps += 1;
    }
    assert!(
        steps > 400,
        "{steps} steps for 900 minutes, of which each takes up to two"
    );
}

proptest! {
    #![proptest_config(test_scale::cases(96))]

    #[test]
    fn alerts_are_those_of_a_naive_evaluator_through_any_crash(
        sources in (results(0, false), results(1, false)), internals in 1usize..4,
        steps in prop::collection::vec(step(), 0..120),
    ) {
        evaluate_through_crashes(vec![sources.0, sources.1], internals, &steps, false);
    }

    #[test]
    fn revised_results_lead_to_the_state_that_they_would_have_led_to_at_first(
        sources in (results(0, true), results(1, true)), internals in 1usize..4,
        steps in prop::collection::vec(step(), 0..120),
    ) {
        evaluate_through_crashes(vec![sources.0, sources.1], internals, &steps, true);
    }
}
