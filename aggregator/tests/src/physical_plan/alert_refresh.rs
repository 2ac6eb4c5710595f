//! Tests `alert/refresh` with whole jobs.

use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_physical_plan::alert::change::Change;

#[test]
fn an_alert_takes_the_values_of_a_newer_result_or_of_an_empty_window() {
    let source = "topic: s\nfrom: { topic: e }\ntime: record\nwindow: { tumbling: 1m }\n\
                  group_by: [host]\naggregate: { n: count(*), load: avg(load) }\n";
    let rules = "topic: a\nfrom: { topic: s }\nrules:\n- alert: Few\n  expr: n < 5\n  \
                 annotations:\n    \
                 summary: '{{ $labels.host }} {{ $value }} {{ $values.load }}'";
    let plan = compile_over("a", rules, |_| SourceTopic::of(Some(source))).unwrap();
    let rules = plan.rules.unwrap();
    let value = br#"{"alert":"Few","state":"firing","expr":"n < 5","labels":{"host":"h"}}"#;
    let read = Change::read(Some(br#"{"host":"h"}"#), Some(value));
    let mut change = read.unwrap().unwrap();

    rules.refresh(
        &mut change,
        r#"{"host":"h","n":3,"load":0.0933333333333333}"#,
    );
    assert_eq!(change.summary(), "h 3 0.0933");
    assert_eq!(change.values["load"], 0.093_333_333_333_333_3);

    assert!(rules.evaluates_silence(&change, 60_000));
    rules.refresh_silent(&mut change, 60_000);
    assert_eq!(change.summary(), "h 0 no data");
}

#[test]
fn an_empty_window_that_decides_nothing_leaves_the_last_values() {
    let source = "topic: s\nfrom: { topic: e }\ntime: record\nwindow: { tumbling: 1m }\n\
                  aggregate: { load: avg(load) }\n";
    let rules = "topic: a\nfrom: { topic: s }\nrules: [{ alert: High, expr: load > 5 }]";
    let plan = compile_over("a", rules, |_| SourceTopic::of(Some(source))).unwrap();
    let value = br#"{"alert":"High","state":"firing","expr":"load > 5","labels":{}}"#;
    let change = Change::read(Some(b"{}"), Some(value)).unwrap().unwrap();
    assert!(!plan.rules.unwrap().evaluates_silence(&change, 60_000));
}

#[test]
fn a_summary_is_replaced_for_an_empty_window_but_not_for_a_null_in_a_result() {
    let source = "topic: s\nfrom: { topic: e }\ntime: record\nwindow: { tumbling: 1m }\n\
                  group_by: [host]\naggregate: { n: count(*), load: avg(load) }\n";
    let rules = "topic: a\nfrom: { topic: s }\nrules:\n- alert: Few\n  expr: n < 5\n  \
                 annotations:\n    summary: 'load is {{ $values.load }}'";
    let plan = compile_over("a", rules, |_| SourceTopic::of(Some(source))).unwrap();
    let rules = plan.rules.unwrap();
    let value = br#"{"alert":"Few","state":"firing","expr":"n < 5","labels":{"host":"h"}}"#;
    let read = Change::read(Some(br#"{"host":"h"}"#), Some(value));
    let mut change = read.unwrap().unwrap();

    rules.refresh(&mut change, r#"{"host":"h","n":3,"load":null}"#);
    assert_eq!(change.summary(), "load is no data");
    rules.refresh_silent(&mut change, 60_000);
    assert_eq!(change.summary(), "No data in s for host h");
}
