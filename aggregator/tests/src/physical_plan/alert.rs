//! Tests how rules are compiled, evaluated and written.

use proptest::prelude::*;
use serde_json::{Value as Json, json};
use streamgauge_aggregates::window::Window;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_common::codec::Reader;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::alert::evaluator::{AlertRecord, RuleEvaluator};
use streamgauge_physical_plan::alert::rule::Limit;
use streamgauge_physical_plan::alert::{Rules, change};
use streamgauge_physical_plan::plan::alerts::compile_rules;

pub const SOURCE: &str = "\
topic: orders-per-minute
from: { topic: orders }
time: record
group_by: [shop]
window: { tumbling: 1m }
aggregate: { orders: count(*), revenue: sum(amount), best: max(amount), top: 'top_k(article, 2)' }
";

fn declaration(text: &str) -> Declaration {
    parse_declarations(text, "f.yaml").unwrap().remove(0)
}

/// Compiles rules, which are written as the items of a list.
pub fn rules_over(source: &str, rules: &str) -> Result<Rules, Vec<String>> {
    let text = format!(
        "topic: shop-alerts\nfrom: {{ topic: orders-per-minute }}\nnotify: [ops]\nrules:\n{rules}"
    );
    let lines = |diagnostics: Vec<Diagnostic>| -> Vec<String> {
        diagnostics.iter().map(ToString::to_string).collect()
    };
    let declaration = parse_declarations(&text, "f.yaml")
        .map_err(lines)?
        .remove(0);
    let plan = compile_rules(&declaration, &self::declaration(source)).map_err(lines)?;
    Ok(Rules::clone(&plan.rules.unwrap()))
}

/// One shop and its evaluator.
pub struct Shop {
    pub(super) rules: Rules,
    pub(super) group: Vec<u8>,
    pub(super) evaluator: RuleEvaluator,
    pub(super) emitted: Vec<AlertRecord>,
}

impl Shop {
    pub(super) fn new(rules: &str) -> Shop {
        Shop::over(SOURCE, rules)
    }

    pub(super) fn over(source: &str, rules: &str) -> Shop {
        let mut group = Vec::new();
        Value::String("amber".into()).encode(&mut group);
        Shop {
            rules: rules_over(source, rules).unwrap(),
            group,
            evaluator: RuleEvaluator::default(),
            emitted: Vec::new(),
        }
    }

    pub(super) fn window(minute: i64) -> Window {
        Window::new(minute * 60_000, (minute + 1) * 60_000).unwrap()
    }

    /// Evaluates a minute with this revenue in one order, and returns what is emitted.
    pub(super) fn takes(&mut self, minute: i64, revenue: i64) -> Vec<String> {
        let result = json!({ "shop": "amber", "orders": 1, "revenue": revenue });
        self.evaluate(minute, Some(&result))
    }

    pub(super) fn evaluate(&mut self, minute: i64, result: Option<&Json>) -> Vec<String> {
        let result = result.map(Json::to_string);
        let window = Shop::window(minute);
        let before = self.emitted.len();
        let (rules, group) = (&self.rules, &self.group);
        self.evaluator.evaluate(
            rules,
            group,
            window,
            result.as_deref(),
            0,
            &mut self.emitted,
        );
        let emitted = self.emitted[before..].iter().map(|emitted| {
            let record: Json = serde_json::from_slice(&emitted.value).unwrap();
            let text = |name: &str| record[name].as_str().unwrap().to_owned();
            format!("{} after {}", text("state"), text("before"))
        });
        emitted.collect()
    }

    /// Evaluates all minutes up to this one, without orders.
    pub(super) fn is_silent_to(&mut self, minute: i64) -> Vec<String> {
        let mut emitted = Vec::new();
        while let Some(next) = self.evaluator.next_silent(&self.rules)
            && next.start() < minute * 60_000
        {
            emitted.extend(self.evaluate(next.start() / 60_000, None));
        }
        emitted
    }

    pub(super) fn last(&self) -> (Json, Json) {
        let emitted = self.emitted.last().unwrap();
        (
            serde_json::from_slice(&emitted.key).unwrap(),
            serde_json::from_slice(&emitted.value).unwrap(),
        )
    }
}

const DROPPED: &str = "
- alert: RevenueDropped
  expr: revenue < 100
  for: 3m
  labels: { severity: page }
  annotations: { summary: '{{ $labels.shop }} took {{ $value }} in {{ $values.orders }} orders' }
";

#[test]
fn a_record_tells_everything_about_the_change() {
    let mut shop = Shop::new(DROPPED);
    assert_eq!(shop.takes(0, 150), [""; 0]);
    assert_eq!(shop.takes(1, 12), ["pending after inactive"]);
    assert_eq!(shop.takes(2, 80), [""; 0]);
    assert_eq!(shop.takes(3, 40), ["firing after pending"]);
    let (key, value) = shop.last();
    assert_eq!(key, json!({ "alert": "RevenueDropped", "shop": "amber" }));
    let expected = json!({
        "alert": "RevenueDropped",
        "state": "firing",
        "before": "pending",
        "labels": { "shop": "amber", "severity": "page" },
        "annotations": { "summary": "amber took 40 in 1 orders" },
        "value": 40,
        "values": { "orders": 1, "revenue": 40, "best": null, "top": null },
        "expr": "revenue < 100",
        "source": "orders-per-minute",
        "window_start": "1970-01-01T00:03:00.000Z",
        "window_end": "1970-01-01T00:04:00.000Z",
        "since": "1970-01-01T00:01:00.000Z",
        "fired_at": "1970-01-01T00:04:00.000Z",
        "notify": ["ops"],
    });
    assert_eq!(value, expected);
    assert_eq!(shop.takes(4, 130), ["resolved after firing"]);
    let (_, value) = shop.last();
    assert_eq!(value["value"], 130, "that of now");
    assert_eq!(value["since"], "1970-01-01T00:01:00.000Z");
}

#[test]
fn labels_and_annotations_are_bounded_and_long_labels_stay_distinct() {
    let repeated = "{{$labels.shop}}{{$values.best}}".repeat(100);
    let more = (0..100).map(|at| format!(", a{at}: '{{{{$values.best}}}}'"));
    for more in [String::new(), more.collect()] {
        let rule =
            format!("- {{ alert: A, expr: orders > 0, annotations: {{ s: '{repeated}'{more} }} }}");
        let labels = ["a", "b"].map(|end| {
            let name = "ü".repeat(20_000) + end;
            let mut shop = Shop::new(&rule);
            shop.group.clear();
            Value::String(name.as_str().into()).encode(&mut shop.group);
            shop.evaluate(0, Some(&json!({ "shop": name, "orders": 1, "best": name })));
            let (key, value) = shop.last();
            assert_eq!(key["shop"], name);
            let texts = value["annotations"].as_object().unwrap().values();
            let lengths: Vec<usize> = texts.map(|text| text.as_str().unwrap().len()).collect();
            assert!(lengths.iter().all(|length| *length <= 4_096), "{lengths:?}");
            assert!(lengths.iter().sum::<usize>() <= 65_536);
            assert!(value["annotations"]["s"].as_str().unwrap().ends_with('…'));
            value["labels"]["shop"].as_str().unwrap().to_owned()
        });
        assert!(labels[0].len() <= 1_024 && labels[0].starts_with("üü"));
        assert_ne!(labels[0], labels[1]);
    }
}

#[test]
fn a_silent_group_has_counts_and_sums_of_zero() {
    let rule =
        "- { alert: Stopped, expr: orders = 0, for: 2m }\n- { alert: Best, expr: best < 5 }\n";
    let mut shop = Shop::new(rule);
    assert_eq!(shop.takes(0, 150), [""; 0]);
    let expected = ["pending after inactive", "firing after pending"];
    assert_eq!(shop.is_silent_to(5), expected);
    let (_, value) = shop.last();
    let values = json!({ "orders": 0, "revenue": 0, "best": null, "top": null });
    assert_eq!((&value["value"], &value["values"]), (&json!(0), &values));
    assert_eq!(shop.takes(5, 1), ["resolved after firing"]);
}

#[test]
fn silence_can_mean_something_else() {
    for (no_data, in_silence, after) in [
        (
            "firing",
            &["firing after inactive"][..],
            "resolved after firing",
        ),
        ("ok", &[], ""),
        ("keep", &[], ""),
    ] {
        let rule = format!("- {{ alert: Low, expr: revenue < 5, no_data: {no_data} }}\n");
        let mut shop = Shop::new(&rule);
        assert_eq!(shop.takes(0, 150), [""; 0]);
        assert_eq!(shop.is_silent_to(3), in_silence, "{no_data}");
        assert_eq!(shop.takes(3, 150).concat(), after, "{no_data}");
        // An alert that is up in the silence.
        assert_eq!(shop.takes(4, 1), ["firing after inactive"]);
        let expected = match no_data {
            "ok" => &["resolved after firing"][..],
            _ => &[],
        };
        assert_eq!(shop.is_silent_to(7), expected, "{no_data}");
    }
}

#[test]
fn a_group_that_stays_silent_is_forgotten_and_its_alerts_end() {
    let mut shop = Shop::new("- { alert: Stopped, expr: orders = 0 }\n");
    (shop.rules.forget_after_ms, shop.rules.declares_expiry) = (180_000, true);
    assert_eq!(shop.takes(0, 150), [""; 0]);
    let expected = ["firing after inactive", "resolved after firing"];
    assert_eq!(shop.is_silent_to(100), expected);
    let (_, value) = shop.last();
    assert_eq!(value["reason"], "the data stopped: no results for 3m");
    assert_eq!(value["window_end"], "1970-01-01T00:04:00.000Z");
    assert_eq!(shop.evaluator.seen_to(), None);
}

#[test]
fn a_group_without_alerts_is_not_evaluated_while_it_is_silent() {
    let mut shop = Shop::new("- { alert: High, expr: revenue > 100, for: 2m }\n");
    shop.takes(0, 50);
    assert_eq!(shop.is_silent_to(2), [""; 0]);
    assert_eq!(shop.evaluator.next_silent(&shop.rules), None);
    // The minutes that it has slept through count as if they had been evaluated.
    assert_eq!(shop.takes(9, 150), ["pending after inactive"]);
    // A revised result wakes it.
    assert_eq!(shop.is_silent_to(12), ["inactive after pending"]);
    let expected = ["firing after inactive", "resolved after firing"];
    assert_eq!(shop.takes(8, 150), expected, "it was up for a minute");
}

#[test]
fn a_condition_on_the_time_is_evaluated_in_silence_too() {
    let night = "- { alert: Quiet, expr: orders = 0 AND window_time >= '1970-01-01T00:05' }\n";
    let mut shop = Shop::new(night);
    shop.takes(0, 50);
    assert_eq!(shop.is_silent_to(5), [""; 0]);
    assert_eq!(shop.is_silent_to(6), ["firing after inactive"]);
}

#[test]
fn a_revised_result_changes_the_state_of_now() {
    let mut shop = Shop::new("- { alert: Low, expr: revenue < 100, for: 2m }\n");
    assert_eq!(shop.takes(0, 50), ["pending after inactive"]);
    assert_eq!(shop.takes(1, 50), ["firing after pending"]);
    let expected = ["resolved after firing", "pending after inactive"];
    assert_eq!(shop.takes(0, 200), expected);
    assert_eq!(shop.takes(0, 210), [""; 0], "that was said");
    assert_eq!(shop.takes(0, 20), ["firing after pending"]);
}

#[test]
fn an_alert_of_the_past_is_told_once() {
    let mut shop = Shop::new("- { alert: High, expr: revenue > 100 }\n");
    for minute in 2..5 {
        assert_eq!(shop.takes(minute, 50), [""; 0]);
    }
    let expected = ["firing after inactive", "resolved after firing"];
    assert_eq!(shop.takes(3, 500), expected);
    assert_eq!(shop.last().1["value"], 500);
    assert_eq!(shop.takes(3, 600), [""; 0]);
    // The first result of all may come late, too.
    assert_eq!(shop.takes(0, 500), expected);
    assert_eq!(shop.takes(1, 500), [""; 0], "it was up then");
}

#[test]
fn an_alert_of_the_past_fires_before_it_recovers() {
    let mut shop = Shop::new("- { alert: High, expr: revenue > 100, keep_firing_for: 5m }\n");
    for minute in 0..3 {
        assert_eq!(shop.takes(minute, 50), [""; 0]);
    }
    let expected = ["firing after inactive", "recovering after firing"];
    assert_eq!(shop.takes(1, 500), expected);
}

#[test]
fn an_alert_that_stays_up_is_emitted_again_every_hour() {
    let mut shop = Shop::new("- { alert: Low, expr: revenue < 100 }\n");
    assert_eq!(shop.takes(0, 50), ["firing after inactive"]);
    for minute in 1..60 {
        assert_eq!(shop.takes(minute, 60), [""; 0]);
    }
    assert_eq!(shop.takes(60, 70), ["firing after firing"]);
    assert_eq!(shop.last().1["value"], 70);
}

#[test]
fn an_evaluator_goes_on_where_another_has_stopped() {
    let mut shop = Shop::new(DROPPED);
    let mut other = Shop::new(DROPPED);
    for (minute, revenue) in [
        (0, 50),
        (1, 50),
        (0, 500),
        (2, 50),
        (3, 50),
        (1, 70),
        (4, 200),
    ] {
        let mut bytes = Vec::new();
        other.evaluator.save(&mut bytes);
        let mut reader = Reader::new("judge", &bytes);
        other.evaluator = RuleEvaluator::restore(&mut reader).unwrap();
        reader.finish().unwrap();
        assert_eq!(other.takes(minute, revenue), shop.takes(minute, revenue));
        for shop in [&mut other, &mut shop] {
            shop.evaluator
                .settle(&shop.rules, minute * 60_000 - 120_000);
        }
    }
    assert_eq!(other.emitted, shop.emitted);
    assert!(!shop.emitted.is_empty());
}

#[test]
fn lists_are_shown_as_they_are() {
    let rule = "- { alert: Any, expr: orders > 0, annotations: { top: '{{ $values.top }}' } }\n";
    let mut shop = Shop::new(rule);
    let top = json!([{ "value": "hat", "count": 2 }]);
    let result = json!({ "orders": 2, "revenue": 5, "best": 3, "top": top });
    shop.evaluate(0, Some(&result));
    let (_, value) = shop.last();
    assert_eq!(value["values"]["top"], top);
    assert_eq!(value["annotations"]["top"], "[map[value:hat count:2]]");
}

#[test]
fn windows_that_overlap_are_evaluated_with_the_step_between_them() {
    let source = SOURCE.replace("{ tumbling: 1m }", "{ hopping: 5m, every: 1m }");
    let mut shop = Shop::over(&source, "- { alert: Stopped, expr: orders = 0, for: 2m }\n");
    shop.takes(9, 50);
    let expected = ["pending after inactive", "firing after pending"];
    assert_eq!(shop.is_silent_to(20), expected);
    let (_, value) = shop.last();
    let window = (&value["window_start"], &value["window_end"]);
    let expected = (
        &json!("1970-01-01T00:07:00.000Z"),
        &json!("1970-01-01T00:12:00.000Z"),
    );
    assert_eq!(window, expected);
    assert_eq!(value["since"], "1970-01-01T00:10:00.000Z");
}

#[test]
fn what_has_no_meaning_over_sessions_is_refused() {
    let source = SOURCE.replace("{ tumbling: 1m }", "{ session: 1m }");
    for (setting, reason) in [
        ("no_data: zero", "sessions are never empty"),
        ("for: 5m", "a session is evaluated once"),
        ("for: 5m, no_data: ok", "a session is evaluated once"),
    ] {
        let rule = format!("- {{ alert: Dear, expr: revenue > 100, {setting} }}\n");
        let diagnostics = rules_over(&source, &rule).unwrap_err();
        assert!(diagnostics[0].contains(reason), "{diagnostics:?}");
    }
    for setting in ["for: 5m, no_data: keep", "for: 5m, no_data: firing"] {
        let rule = format!("- {{ alert: Dear, expr: revenue > 100, {setting} }}\n");
        rules_over(&source, &rule).unwrap();
    }
}

#[test]
fn a_result_that_having_leaves_out_does_not_count_as_zero() {
    let source = format!("{SOURCE}having: orders >= 5\n");
    let mut shop = Shop::over(&source, "- { alert: Stopped, expr: orders = 0 }");
    shop.takes(0, 100);
    assert_eq!(shop.is_silent_to(10), [""; 0]);
    let rule = "- { alert: Few, expr: orders = 0, no_data: zero }";
    let mut shop = Shop::over(&source, rule);
    shop.takes(0, 100);
    assert_eq!(shop.is_silent_to(10), ["firing after inactive"]);
}

#[test]
fn what_is_usual_is_not_forgotten_over_a_weekend() {
    let day_ms = 86_400_000;
    let forget_after_ms = |rule: &str| rules_over(SOURCE, rule).unwrap().forget_after_ms;
    assert_eq!(forget_after_ms("- { alert: A, expr: orders = 0 }"), day_ms);
    let unusual = "- { alert: A, anomaly: { of: orders, direction: below, season: 1w } }";
    assert_eq!(forget_after_ms(unusual), 7 * day_ms);
}

#[test]
fn a_chart_knows_which_column_a_rule_is_about_and_its_limit() {
    let limit = |is_above, value| Some(Limit { is_above, value });
    for (rule, column, expected) in [
        ("expr: revenue < 100", Some("revenue"), limit(false, 100.0)),
        ("expr: 2.5 <= revenue", Some("revenue"), limit(true, 2.5)),
        ("expr: orders = 0", Some("orders"), None),
        ("expr: revenue / orders > 5", None, None),
        (
            "anomaly: { of: orders, direction: both, season: 1w }",
            Some("orders"),
            None,
        ),
    ] {
        let rules = rules_over(SOURCE, &format!("- {{ alert: A, {rule} }}")).unwrap();
        let rule = rules.iter().next().unwrap();
        assert_eq!((rule.column(), rule.limit()), (column, expected));
        assert_eq!(rule.needs_forecast(), rule.text.contains("usual"));
    }
}

#[test]
fn errors_in_rules_are_told_with_their_place() {
    for (rule, parts) in [
        (
            "- { alert: A, expr: revenu < 1 }\n",
            &[
                "f.yaml:5:21: rules.A.expr",
                "'revenu'",
                "mean 'revenue'",
                "orders",
            ][..],
        ),
        (
            "- { alert: A, expr: sum(amount) < 1 }\n",
            &["rules.A.expr", "name a column of the results"],
        ),
        (
            "- { alert: A, expr: 'rate(orders[5m]) > 1' }\n",
            &["is not an SQL expression", "looks like PromQL"],
        ),
        (
            "- { alert: A, expr: orders < 5, recover: orders < 9 }\n",
            &["rules.A.recover: must lie on the other side", "orders > 5"],
        ),
        (
            "- { alert: A, expr: orders > 5, recover: orders < 9 }\n",
            &["rules.A.recover: must lie on the other side", "orders < 5"],
        ),
        ("- { alert: A, expr: revenue }\n", &["must be a condition"]),
        ("- { alert: A, expr: top = 1 }\n", &["'top' is a list"]),
        (
            "- { alert: A, expr: orders < }\n",
            &["is not an SQL expression"],
        ),
        (
            "- { alert: A }\n",
            &["rules.A: needs either 'expr' or 'anomaly'"],
        ),
        (
            "- { alert: A, anomaly: { of: shop, season: 2m, sensitivity: 0 } }\n",
            &["rules.A.anomaly.sensitivity: '0' is not a number from 1 to 20"],
        ),
        (
            "- { alert: A, anomaly: { of: window_time, season: 2m } }\n",
            &["rules.A.anomaly.of: must be a number", "four windows long"],
        ),
        (
            "- { alert: A, anomaly: { of: orders }, recover: orders > 3 }\n",
            &["rules.A.recover: has an effect with 'expr' only"],
        ),
        ("- { expr: orders < 1 }\n", &["rules.alert: is missing"]),
        (
            "- { alert: A, expr: orders < 1, recover: orders }\n",
            &["rules.A.recover", "must be a condition"],
        ),
        (
            "- { alert: A, expr: orders < 1, labels: { alertname: x } }\n",
            &["rules.A.labels.alertname", "choose another"],
        ),
        (
            "- { alert: A, expr: orders < 1, labels: { shop: x } }\n",
            &["rules.A.labels.shop", "have a label 'shop' already"],
        ),
        (
            "- { alert: A, expr: orders < 1, annotations: { a: '{{ $labels.sop }}' } }\n",
            &["f.yaml:5:52: rules.A.annotations.a", "'sop'", "mean 'shop'"],
        ),
        (
            "- { alert: A, expr: orders < 1 }\n- { alert: A, expr: orders < 2 }\n",
            &["f.yaml:6:12: rules.A", "the name of two alerts"],
        ),
    ] {
        let diagnostics = rules_over(SOURCE, rule).unwrap_err().join("\n");
        for part in parts {
            assert!(
                diagnostics.contains(part),
                "{part} for {rule} in\n{diagnostics}"
            );
        }
    }
}

#[test]
fn what_belongs_to_aggregations_is_refused_beside_rules() {
    let text = "topic: a\nfrom: { topic: b }\nwindow: { tumbling: 1m }\nrules: [{ alert: A, expr: x < 1 }]\n";
    let diagnostics = parse_declarations(text, "f.yaml").unwrap_err();
    assert!(
        diagnostics[0]
            .to_string()
            .contains("window: has no effect with 'rules'")
    );
    let text = format!("{SOURCE}notify: [ops]\n");
    let diagnostics = parse_declarations(&text, "f.yaml").unwrap_err();
    assert!(
        diagnostics[0]
            .to_string()
            .contains("notify: has an effect with 'rules' only")
    );
    // Alerts on alerts would need results.
    let first = "topic: a\nfrom: { topic: b }\nrules: [{ alert: A, expr: x < 1 }]\n";
    let second = first
        .replace("topic: b", "topic: a")
        .replacen("topic: a", "topic: c", 1);
    let diagnostics = parse_declarations(&format!("{first}---\n{second}"), "f.yaml").unwrap_err();
    assert!(
        diagnostics[0].to_string().contains("has alerts itself"),
        "{diagnostics:?}"
    );
}

#[test]
fn an_alert_about_what_is_usual_says_what_that_is() {
    let source = SOURCE.replace("{ tumbling: 1m }", "{ tumbling: 10m }");
    let rule = "
- alert: UnusualOrders
  anomaly: { of: orders, direction: below, season: 1d }
  for: 20m
  annotations: { summary: '{{ $value }} orders, and {{ $values.usual }} are usual' }
";
    let mut shop = Shop::over(&source, rule);
    let mut evaluate = |at: i64, orders: i64| {
        let result = json!({ "orders": orders }).to_string();
        let window = Window::new(at * 600_000, (at + 1) * 600_000).unwrap();
        let before = shop.emitted.len();
        let (rules, group) = (&shop.rules, &shop.group);
        shop.evaluator
            .evaluate(rules, group, window, Some(&result), 0, &mut shop.emitted);
        let emitted = shop.emitted[before..].iter();
        let emitted =
            emitted.map(|emitted| serde_json::from_slice::<Json>(&emitted.value).unwrap());
        emitted.collect::<Vec<_>>()
    };
    for at in 0..300 {
        assert_eq!(evaluate(at, 100), [Json::Null; 0]);
    }
    assert_eq!(evaluate(300, 30)[0]["state"], "pending");
    let emitted = evaluate(301, 30);
    assert_eq!(emitted[0]["state"], "firing");
    assert_eq!(emitted[0]["expr"], "orders below usual");
    let values = &emitted[0]["values"];
    assert_eq!(values["usual"], 100);
    assert!(values["lower"].as_f64().unwrap() > 70.0, "{values}");
    let summary = &emitted[0]["annotations"]["summary"];
    assert_eq!(summary, "30 orders, and 100 are usual");
    assert_eq!(
        evaluate(302, 300)[0]["state"],
        "resolved",
        "only low values count"
    );
}

#[test]
fn rules_of_one_name_are_told_apart_by_a_label() {
    let rule = |limit: i64, labels: &str| {
        format!("- {{ alert: Low, expr: revenue < {limit}, labels: {{ {labels} }} }}\n")
    };
    let (ticket, page) = (rule(100, "severity: ticket"), rule(10, "severity: page"));
    let both = format!("{ticket}{page}");
    for alike in ["", "severity: ticket", "team: db"] {
        assert!(
            rules_over(SOURCE, &(rule(5, alike) + &ticket)).is_err(),
            "{alike}"
        );
    }

    let mut shop = Shop::new(&ticket);
    assert_eq!(shop.takes(0, 50), ["firing after inactive"]);
    // A new namesake takes over nothing, and the order of the rules does not matter.
    for (minute, later) in [(1, format!("{page}{ticket}")), (2, both)] {
        let later = rules_over(SOURCE, &later).unwrap();
        (shop.evaluator).change_rules(&shop.rules, &later, &shop.group, &mut shop.emitted);
        shop.rules = later;
        shop.takes(minute, 50);
        assert_eq!(shop.emitted.len(), 1);
    }
    assert_eq!(shop.takes(3, 5), ["firing after inactive"]);
    let emitted = shop.emitted.last().unwrap();
    let change = change::Change::read(Some(&emitted.key), Some(&emitted.value));
    let change = change.unwrap().unwrap();
    let raises = shop
        .rules
        .iter()
        .map(|it| it.raises(&change.alert, &change.labels));
    assert_eq!(Vec::from_iter(raises), [false, true]);
    assert_eq!(shop.takes(4, 50), ["resolved after firing"]);
    assert_eq!(shop.last().1["labels"]["severity"], "page");
}

#[test]
fn an_alert_goes_on_under_a_changed_rule_and_ends_without_one() {
    let rules = |first: &str, second: &str| {
        let text = format!("- {{ alert: Low, expr: {first} }}\n{second}");
        rules_over(SOURCE, &text).unwrap()
    };
    let many = |severity: &str| {
        format!("- {{ alert: Any, expr: orders > 0, labels: {{ severity: {severity} }} }}\n")
    };
    let mut shop = Shop::new("- { alert: Low, expr: revenue < 100 }\n");
    shop.rules = rules("revenue < 100", &many("page"));
    assert_eq!(shop.takes(0, 50).len(), 2);
    let change = |shop: &mut Shop, later: Rules| {
        let before = shop.emitted.len();
        let (evaluator, emitted) = (&mut shop.evaluator, &mut shop.emitted);
        evaluator.change_rules(&shop.rules, &later, &shop.group, emitted);
        shop.rules = later;
        let emitted = shop.emitted[before..].iter();
        let emitted =
            emitted.map(|emitted| serde_json::from_slice::<Json>(&emitted.value).unwrap());
        let emitted = emitted.map(|emitted| format!("{} {}", emitted["alert"], emitted["state"]));
        emitted.collect::<Vec<_>>()
    };
    assert_eq!(
        change(&mut shop, rules("revenue < 60", &many("page"))),
        [""; 0]
    );
    assert_eq!(shop.takes(1, 50), [""; 0], "both go on");
    assert_eq!(shop.takes(0, 500), [""; 0], "other rules have judged that");
    // Receivers know an alert by its labels.
    let ended = change(&mut shop, rules("revenue < 60", &many("ticket")));
    assert_eq!(ended, ["\"Any\" \"resolved\""]);
    assert_eq!(shop.last().1["labels"]["severity"], "page");
    assert_eq!(shop.takes(2, 50), ["firing after inactive"]);
    let ended = change(&mut shop, rules("revenue < 60", ""));
    assert_eq!(ended, ["\"Any\" \"resolved\""]);
    assert_eq!(
        shop.last().1["reason"],
        "the rule was changed or taken away"
    );
    assert_eq!(shop.takes(3, 70), ["resolved after firing"]);
}

#[test]
fn a_change_that_means_the_same_leaves_revisions_in_force() {
    let mut shop = Shop::new("- { alert: Low, expr: revenue < 100, for: 2m }\n");
    shop.takes(0, 50);
    assert_eq!(shop.takes(1, 50), ["firing after pending"]);
    let rule =
        "# A comment.\n- { alert: Low, for: 120s, expr: 'revenue<100', annotations: { a: b } }\n";
    let later = rules_over(SOURCE, rule).unwrap();
    let (evaluator, emitted) = (&mut shop.evaluator, &mut shop.emitted);
    evaluator.change_rules(&shop.rules, &later, &shop.group, emitted);
    shop.rules = later;
    let expected = ["resolved after firing", "pending after inactive"];
    assert_eq!(shop.takes(0, 200), expected);
}

#[test]
fn a_value_that_always_crosses_its_threshold_takes_little_memory() {
    let mut shop = Shop::new("- { alert: Low, expr: revenue < 100 }\n");
    for minute in 0..20_000 {
        shop.takes(minute, 50 + minute % 2 * 100);
        shop.emitted.clear();
    }
    let bytes = shop.evaluator.heap_bytes();
    assert!(bytes < 64 << 10, "{bytes}");
    assert_eq!(
        shop.takes(0, 300),
        [""; 0],
        "so long ago that it is settled"
    );
    assert_eq!(shop.takes(19_999, 50), ["firing after inactive"]);
}

#[derive(Debug, Clone)]
enum Event {
    /// After so many silent minutes, a minute with this revenue.
    Result(i64, i64),
    /// So many minutes ago, a minute had another revenue.
    Revised(i64, i64),
    /// Windows of so many minutes ago get no more results.
    Settled(i64),
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_silence_at_once_is_the_same_as_window_by_window(
        (expr, recover) in (0..3usize, any::<bool>()),
        (wait, keep) in (0..5i64, 0..90i64),
        no_data in 0..4usize,
        forget_after in 30..400i64,
        events in prop::collection::vec(prop_oneof![
            4 => (0..200i64, 0..9i64).prop_map(|(silent, revenue)| Event::Result(silent, revenue)),
            2 => (1..30i64, 0..9i64).prop_map(|(ago, revenue)| Event::Revised(ago, revenue)),
            1 => (0..60i64).prop_map(Event::Settled),
        ], 1..20),
    ) {
        let expr = ["revenue < 3", "revenue > 5", "best < 5"][expr];
        let recover = if recover { ", recover: best > 6" } else { "" };
        let no_data = ["zero", "firing", "ok", "keep"][no_data];
        let rules = format!(
            "- {{ alert: A, expr: {expr}, for: {wait}m, keep_firing_for: {keep}m{recover}, \
             no_data: {no_data} }}\n- {{ alert: B, expr: orders = 0, for: 70m }}\n"
        );
        let mut shops = [Shop::new(&rules), Shop::new(&rules)];
        for (at_once, shop) in [false, true].into_iter().zip(&mut shops) {
            shop.rules.forget_after_ms = forget_after * 60_000;
            let (mut now, mut open_from) = (0, 0);
            let evaluate = |shop: &mut Shop, minute, revenue: Option<i64>, silent_to: i64| {
                let result = revenue.map(|revenue| {
                    json!({ "orders": 1, "revenue": revenue, "best": revenue }).to_string()
                });
                let silent_to_ms = if at_once { silent_to * 60_000 } else { 0 };
                let window = Shop::window(minute);
                let (rules, group, emitted) = (&shop.rules, &shop.group, &mut shop.emitted);
                let result = result.as_deref();
                shop.evaluator.evaluate(rules, group, window, result, silent_to_ms, emitted);
            };
            for event in &events {
                match *event {
                    Event::Result(silent, revenue) => {
                        let next = now + silent;
                        while let Some(window) = shop.evaluator.next_silent(&shop.rules)
                            && window.start() < next * 60_000
                        {
                            evaluate(shop, window.start() / 60_000, None, next);
                        }
                        evaluate(shop, next, Some(revenue), 0);
                        now = next + 1;
                    }
                    Event::Revised(ago, revenue) => {
                        // Merge lets no others pass.
                        if now - ago >= open_from {
                            evaluate(shop, now - ago, Some(revenue), 0);
                        }
                    }
                    Event::Settled(ago) => {
                        open_from = open_from.max(now - ago);
                        shop.evaluator.settle(&shop.rules, open_from * 60_000 - 1);
                    }
                }
            }
        }
        let [one_by_one, at_once] = &shops;
        prop_assert_eq!(&one_by_one.emitted, &at_once.emitted);
        let saved = shops.each_ref().map(|shop| {
            let mut bytes = Vec::new();
            shop.evaluator.save(&mut bytes);
            bytes
        });
        prop_assert_eq!(&saved[0], &saved[1]);
    }
}

#[test]
fn an_alert_may_have_receivers_of_its_own() {
    let rules = "- { alert: A, expr: orders > 0 }\n- { alert: B, expr: orders > 0, notify: [night] }\n\
                 - { alert: C, expr: orders > 0, notify: [] }\n";
    let mut shop = Shop::new(rules);
    shop.takes(0, 50);
    let told = shop.emitted.iter().map(|emitted| {
        let record: Json = serde_json::from_slice(&emitted.value).unwrap();
        record["notify"].clone()
    });
    let expected = [json!(["ops"]), json!(["night"]), json!([])];
    assert_eq!(Vec::from_iter(told), expected);
}

#[test]
fn the_value_of_an_alert_is_not_the_name_of_its_group() {
    let mut shop = Shop::new("- { alert: A, expr: \"shop = 'amber' AND revenue < 100\" }\n");
    shop.takes(0, 50);
    assert_eq!(shop.last().1["value"], 50);
}

#[test]
fn an_error_that_shows_without_the_source_is_told_once() {
    let text = format!(
        "{SOURCE}---\ntopic: a\nfrom: {{ topic: orders-per-minute }}\n\
         rules: [{{ alert: A, expr: orders < }}]\n"
    );
    let diagnostics = parse_declarations(&text, "f.yaml").unwrap_err();
    assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
}

#[test]
fn a_record_keeps_the_order_of_its_members_and_the_digits_of_its_numbers() {
    let mut shop = Shop::new(
        r#"
- alert: Low
  expr: revenue < 100
  labels: { severity: page, area: 'a,"labels":b' }
  annotations: { summary: "{{ $labels.shop }}\tis low", details: none }
"#,
    );
    let result = r#"{"shop":"amber","orders":1,"revenue":12.345678901234567890123,"top":[{"value":"b","count":1}]}"#;
    let (window, emitted) = (Shop::window(1), &mut shop.emitted);
    shop.evaluator
        .evaluate(&shop.rules, &shop.group, window, Some(result), 0, emitted);
    let written = String::from_utf8(emitted.remove(0).value).unwrap();
    assert_eq!(
        written,
        concat!(
            r#"{"alert":"Low","state":"firing","before":"inactive","#,
            r#""labels":{"shop":"amber","severity":"page","area":"a,\"labels\":b"},"#,
            r#""annotations":{"summary":"amber\tis low","details":"none"},"#,
            r#""value":12.345678901234567890123,"values":{"orders":1,"#,
            r#""revenue":12.345678901234567890123,"best":null,"top":[{"value":"b","count":1}]},"#,
            r#""expr":"revenue < 100","source":"orders-per-minute","#,
            r#""window_start":"1970-01-01T00:01:00.000Z","window_end":"1970-01-01T00:02:00.000Z","#,
            r#""since":"1970-01-01T00:01:00.000Z","fired_at":"1970-01-01T00:02:00.000Z","#,
            r#""notify":["ops"]}"#,
        )
    );
}
