//! Tests that only evidence resolves an alert, and what early results, events and extremes fire.

use proptest::prelude::*;
use serde_json::{Value as Json, json};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::Reader;
use streamgauge_formats::decode::Row;
use streamgauge_physical_plan::alert::RuleEvaluator;
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};

use super::alert::{SOURCE, Shop, rules_over};
use random::Random;

const DAY: i64 = 24 * 60;
const FIRES: [&str; 1] = ["firing after inactive"];
const ENDS: [&str; 1] = ["resolved after firing"];

fn with_best(best: impl Into<Json>) -> Json {
    json!({ "shop": "amber", "orders": 1, "best": best.into() })
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    /// A window has a high value, a low one, NULL, one on which the rule fails, or no result.
    #[test]
    fn an_alert_follows_the_last_value_that_decides(windows in prop::collection::vec(0..5_usize, 1..40)) {
        let (mut shop, mut is_high) = (Shop::new("- { alert: High, expr: best > 90 }"), false);
        shop.evaluate(0, Some(&with_best(1)));
        for (minute, kind) in (1..).zip(windows) {
            let values = [json!(99), json!(1), Json::Null, json!("-")];
            shop.evaluate(minute, values.get(kind).map(|it| with_best(it.clone())).as_ref());
            is_high = [true, false].get(kind).copied().unwrap_or(is_high);
            prop_assert_eq!(shop.evaluator.has_firing(), is_high);
        }
    }
}

#[test]
fn a_declared_ok_resolves_and_a_pending_alert_needs_evidence_to_go_on() {
    let mut shop = Shop::new("- { alert: High, expr: best > 90, no_data: ok }");
    assert_eq!(shop.evaluate(0, Some(&with_best(99))), FIRES);
    assert_eq!(shop.evaluate(1, Some(&with_best(Json::Null))), ENDS);
    let mut shop = Shop::new("- { alert: High, expr: best > 90, for: 2m }");
    shop.evaluate(0, Some(&with_best(99)));
    assert_eq!(shop.evaluate(1, None), ["inactive after pending"]);
}

#[test]
fn only_an_alert_on_silence_outlasts_its_group() {
    let rules = "- { alert: High, expr: best > 90 }\n- { alert: Silent, expr: orders = 0 }";
    let mut shop = Shop::new(rules);
    shop.evaluate(0, Some(&with_best(99)));
    let ends = |emitted: Vec<String>| emitted.iter().filter(|it| *it == ENDS[0]).count();
    assert_eq!(ends(shop.is_silent_to(900 * DAY)), 1);
    let mut records = shop
        .emitted
        .iter()
        .map(|it| String::from_utf8_lossy(&it.value));
    assert!(records.any(|it| it.contains("the data stopped: no results for 1day")));
    let mut saved = Vec::new();
    shop.evaluator.save(&mut saved);
    shop.evaluator = RuleEvaluator::restore(&mut Reader::new("judge", &saved)).unwrap();
    assert_eq!(shop.evaluate(900 * DAY, Some(&with_best(1))), ENDS);

    for is_declared in [true, false] {
        let forget_after = if is_declared {
            "\nforget_after: 1h"
        } else {
            ""
        };
        let mut shop = Shop::new(&format!("{rules}{forget_after}"));
        shop.rules.history_to_ms = (!is_declared).then_some(9 * DAY * 60_000);
        shop.evaluate(0, Some(&with_best(99)));
        assert_eq!(ends(shop.is_silent_to(900 * DAY)), 2);
    }
}

#[test]
fn an_early_result_fires_a_condition_that_cannot_turn_false_and_only_once() {
    let source = format!("{SOURCE}emit: on_change\n");
    for (expr, fires) in [
        ("orders > 0", true),
        ("90 <= best AND shop = 'amber' OR revenue > 5", true),
        ("orders < 5", false),
        ("best / orders > 5", false),
        ("orders > 0 AND orders = 1", false),
    ] {
        let mut shop = Shop::over(&source, &format!("- {{ alert: A, expr: \"{expr}\" }}"));
        let result = with_best(99).to_string();
        for _ in 0..2 {
            let early = (Shop::window(0), &*result);
            (shop.evaluator).fire_early(&shop.rules, &shop.group, early, 5_000, &mut shop.emitted);
        }
        assert_eq!(shop.emitted.len(), usize::from(fires), "{expr}");
        shop.evaluate(0, Some(&with_best(99)));
        assert_eq!(shop.emitted.len(), 1, "{expr}");
        assert_eq!(
            shop.last().1["fired_at"] == "1970-01-01T00:00:05.000Z",
            fires
        );
    }
}

#[test]
fn rows_without_a_window_are_events_unless_they_are_those_of_over() {
    let source = |sql: &str| format!("topic: orders-per-minute\nsql: {sql}\n");
    let lag = "SELECT k, v - LAG(v) OVER (PARTITION BY k ORDER BY t) AS v FROM o";
    for (sql, is_event) in [
        ("SELECT * FROM o WHERE v > 1", true),
        ("SELECT k, v FROM o", true),
        (
            "SELECT a.k, b.v FROM o a JOIN p FOR SYSTEM_TIME AS OF a.t b ON a.k = b.k",
            true,
        ),
        (&format!("SELECT * FROM ({lag}) WHERE v > 1"), true),
        (lag, false),
    ] {
        let rules = rules_over(&source(sql), "- { alert: A, expr: v > 5 }").unwrap();
        assert_eq!(rules.has_events(), is_event, "{sql}");
    }
    let filter = source("SELECT k, v FROM o");
    for (rule, cause) in [
        ("expr: v > 5, for: 1m", "is an event"),
        ("expr: w > 5", "no column 'w'"),
    ] {
        let errors = rules_over(&filter, &format!("- {{ alert: A, {rule} }}")).unwrap_err();
        assert!(errors[0].contains(cause), "{errors:?}");
    }
    let (rules, mut emitted) = (
        rules_over(&filter, "- { alert: A, expr: v > 5 }").unwrap(),
        Vec::new(),
    );
    for row in [
        json!({ "v": 1 }),
        json!({ "v": 9, "k": "x".repeat(900_000) }),
    ] {
        assert!(rules.detect(&[], (7, &row.to_string()), &mut emitted));
    }
    assert!(emitted.len() == 1 && emitted[0].value.len() < 10_000);
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn combine_filters_out_exactly_the_events_that_neither_fire_nor_fail(
        select in r"\*|k, v",
        exprs in prop::collection::vec(r"v > 5|10 / v > 1|k = 'a' AND v < 9|v IS NULL", 1..3),
        rows in prop::collection::vec(r#"\{"k":("a"|"b"|1)(,"v":(0|1|7|"7"|"x"|null|\[\]))?\}"#, 20),
    ) {
        let source = format!("topic: orders-per-minute\nsql: SELECT {select} FROM o\n");
        let rule = |(at, expr)| format!("- {{ alert: A{at}, expr: \"{expr}\" }}\n");
        let rules = rules_over(&source, &String::from_iter(exprs.iter().enumerate().map(rule)));
        let push = |batch: BatchBuilder, row: &String| batch.record(7, None, Some(row.as_bytes()));
        let batch = rows.iter().fold(BatchBuilder::new(), push).build().unwrap();
        let (rules, records) = (rules.unwrap(), BatchRecords::open(&batch, 1 << 20).unwrap());
        let mut row = Row::new();
        for (record, json) in records.iter().zip(&rows) {
            let mut emitted = Vec::new();
            let is_quiet = rules.detect(&[], (7, json), &mut emitted) && emitted.is_empty();
            prop_assert_eq!(rules.filter_out(&record.unwrap(), &mut row), is_quiet, "{}", json);
        }
    }
}

#[test]
fn a_format_that_cannot_render_is_refused() {
    let compiles = |text: &str| {
        let rule = format!("- {{ alert: A, expr: best > 1, annotations: {{ a: '{text}' }} }}");
        rules_over(SOURCE, &rule).is_ok()
    };
    for format in ["%.3v", "%.2F", "%#v", "%[1]s", "%t", "%x", "%d %d"] {
        let text =
            format!("{{{{ if $value }}}}{{{{ $value | printf \"{format}\" }}}}{{{{ end }}}}");
        assert!(!compiles(&text), "{format}");
    }
    assert!(!compiles("{{ range 3 }}a{{ end }}"));
    let text = "{{ range $values.top }}{{ .value }}={{ .count }} {{ end }}{{ print 2 1 }} \
                {{ title \"myAPI\" }} {{ stripPort \"a:80\" }}{{ if $labels.pod }}pod{{ end }}";
    let mut shop = Shop::new(&format!(
        "- {{ alert: A, expr: orders > 0, annotations: {{ a: '{text}' }} }}"
    ));
    shop.evaluate(
        0,
        Some(&json!({ "orders": 1, "top": [{ "value": "nut", "count": 2 }] })),
    );
    assert_eq!(shop.last().1["annotations"]["a"], "nut=2 2 1 MyAPI a");
}

/// The minutes at which an anomaly rule fires, given a value every five minutes.
fn anomalies(
    shop: &mut Shop,
    days: std::ops::Range<i64>,
    mut value: impl FnMut(i64) -> f64,
) -> Vec<i64> {
    let minutes = (days.start * DAY..days.end * DAY).step_by(5);
    Vec::from_iter(minutes.filter(|&minute| {
        let result = with_best(value(minute)).to_string();
        let window = Window::new(minute * 60_000, (minute + 5) * 60_000).unwrap();
        let was_firing = shop.evaluator.has_firing();
        (shop.evaluator).evaluate(
            &shop.rules,
            &shop.group,
            window,
            Some(&result),
            0,
            &mut Vec::new(),
        );
        shop.evaluator.has_firing() && !was_firing
    }))
}

fn unusual(more: &str) -> Shop {
    let rule = format!("- {{ alert: A, anomaly: {{ of: best{more} }} }}");
    Shop::over(&SOURCE.replace("1m", "5m"), &rule)
}

#[test]
fn the_default_band_fits_spiky_two_level_and_mostly_zero_series_from_the_second_day_on() {
    let series: [fn(f64, i64) -> f64; 3] = [
        |share, _| 20.0 * (share / (1.0 - share)).powf(0.4),
        |share, minute| share + if minute / 97 % 3 == 0 { 80.0 } else { 10.0 },
        |share, _| f64::from(u8::from(share > 0.97)),
    ];
    for (seed, value) in series.into_iter().enumerate() {
        let mut random = Random(seed as u64 + 1);
        let mut noise = |minute| value(random.below(1 << 20) as f64 / f64::from(1 << 20), minute);
        let false_alerts = anomalies(&mut unusual(""), 0..28, &mut noise);
        assert!(false_alerts.len() <= 8, "{seed}: {false_alerts:?}");
        let burst = |minute| {
            if minute == DAY + 60 {
                5_000.0
            } else {
                noise(minute)
            }
        };
        assert!(
            anomalies(&mut unusual(""), 0..2, burst).contains(&(DAY + 60)),
            "{seed}"
        );
    }
}

#[test]
fn a_weekly_baseline_becomes_extremes_and_both_survive_a_checkpoint() {
    let value = |minute: i64| if minute % DAY < 600 { 100.0 } else { 200.0 };
    let (mut shop, later) = (unusual(""), unusual("").rules);
    shop.rules.replace_extremes();
    anomalies(&mut shop, 0..9, value);
    (shop.evaluator).change_rules(&shop.rules, &later, &shop.group, &mut shop.emitted);
    shop.rules = later;
    let mut saved = Vec::new();
    shop.evaluator.save(&mut saved);
    shop.evaluator = RuleEvaluator::restore(&mut Reader::new("judge", &saved)).unwrap();
    let with_outage = |minute| {
        if minute == 9 * DAY + 30 {
            0.0
        } else {
            value(minute)
        }
    };
    assert_eq!(anomalies(&mut shop, 9..10, with_outage), [9 * DAY + 30]);
}

#[path = "../../../../protocol/fuzz/src/random.rs"]
#[allow(dead_code)]
mod random;
