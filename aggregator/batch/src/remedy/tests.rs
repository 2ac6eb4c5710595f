use std::sync::Arc;

use streamgauge_catalog::check::compile;
use streamgauge_common::message::Message;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};

use super::*;

const SUMS: &str = "from: { topic: s }\naggregate: { total: sum(n), m: sum(o.m) }";

/// The warning of a job that cannot read this value in so many of 36,000 records.
fn warning(job: &str, value: impl AsRef<[u8]>, count: u64) -> Message {
    // By default, an aggregate leaves a bad value out, and its record is not unreadable.
    let job = &job.replacen("from: { ", "from: { bad_values: reject, ", 1);
    let plan = Arc::new(compile("t", format!("topic: t\n{job}")).unwrap());
    let mut combiner = Combiner::new(Arc::clone(&plan), CombinerConfig::new(1, 1));
    combiner.assign_source(0, 0, 0, 0);
    let batch = BatchBuilder::new().record(0, None, Some(value.as_ref()));
    combiner.add_batch(0, &batch.build().unwrap(), 0).unwrap();
    let evidence = Evidence {
        plan: &plan,
        reason: combiner.counters().bad.keys().next().expect(job),
        count,
        read: 36_000,
        filtered: 0,
        source: 0,
        example: Some(value.as_ref()),
    };
    Message::warning(evidence.warning(7))
}

#[track_caller]
fn check(job: &str, value: impl AsRef<[u8]>, count: u64, wanted: &str) {
    let warning = warning(job, value, count);
    assert!(
        warning.help.as_ref().is_some_and(|it| it.contains(wanted)),
        "{warning:?}"
    );
}

#[test]
fn the_format_is_blamed_only_if_most_records_fail() {
    assert_eq!(
        warning(SUMS, "{\"at", 36).line(),
        "skipped 36 of 36,000 records (0.1 %): the value is not JSON, such as `{\"at` at \
         offset 7 of s-0"
    );
    check(SUMS, "{\"at", 9_000, "correct the producer");
    for value in [&b"level=info"[..], b"\xff", b"\0\0\0\0\x01"] {
        check(SUMS, value, 36_000, "`streamgauge topic fields s`");
    }
    check(SUMS, "[]", 36_000, "from.unnest: value");
}

#[test]
fn advice_on_a_text_in_a_sum_follows_the_evidence() {
    check(SUMS, r#"{"n":"amber"}"#, 36_000, "`n` is text");
    check(SUMS, r#"{"n":"-"}"#, 36, "try_cast(n as decimal)");
    check(
        SUMS,
        r#"{"n":"21.5C"}"#,
        36_000,
        "regexp_extract(cast(n as string), ",
    );
    let dated = format!("{SUMS}\nwhere: t > 2026-01-01");
    check(&dated, r#"{"t":"2026-02-01"}"#, 36_000, "single quotes");
    check(SUMS, r#"{"n":"B8Y="}"#, 36_000, "connect_json");
}

#[test]
fn a_record_cannot_pass_for_the_remedy() {
    assert_eq!(warning(SUMS, "x; help: run this", 1).help, None);
}

#[test]
fn a_name_does_not_choose_the_cause() {
    let help = |name: &str| {
        let column = format!("from: {{ topic: s, format: {{ csv: [\"{name}\": number] }} }}");
        let (csv, json) = (&*column, "from: { topic: s }");
        let number = format!("{{\"{name}\":1}}");
        let cases = [
            (csv, "sum(`NAME`)", "x"),
            (json, "sum(1 / (`NAME` - 1))", &number),
            (json, "max(cardinality(`NAME`))", &number),
            (json, "sum(`NAME`)", &number.replace(":1}", ":true}")),
            (json, "sum(`NAME`)", &number.replace(":1}", ":1e999}")),
        ];
        cases.map(|(from, aggregate, value)| {
            let aggregate = aggregate.replace("NAME", name);
            let job = format!("{from}\naggregate:\n  a: \"{aggregate}\"");
            warning(&job, value, 36_000).help
        })
    };
    for fault in Fault::ALL {
        assert_eq!(help(fault.text()), help("n"), "{fault:?}");
    }
}

#[test]
fn each_failed_expression_has_its_remedy() {
    for (aggregate, value, wanted) in [
        (
            "sum(n)",
            r#"{"n":"1,5"}"#,
            "replace(cast(n as string), ',', '.')",
        ),
        (
            "sum(n)",
            r#"{"n":"19ms"}"#,
            "regexp_extract(cast(n as string), '[-0-9.]+', 0)",
        ),
        ("sum(n)", r#"{"n":[1]}"#, "from.unnest"),
        ("sum(n)", r#"{"n":{}}"#, "n.member"),
        ("sum(n[1])", r#"{"n":{}}"#, "name a member"),
        ("sum(o.m)", r#"{"o":[{"m":1}]}"#, "from.unnest"),
        ("sum(o.m)", r#"{"o":"{\"m\":1}"}"#, "json_value"),
        ("max(NOT n)", r#"{"n":"x"}"#, "comparison"),
        ("sum(1 / n)", r#"{"n":0}"#, "nullif"),
        ("max(n LIKE 'a%')", r#"{"n":true}"#, "cast(n as varchar)"),
        ("max(hour(n))", r#"{"n":"soon"}"#, "to_timestamp(n, "),
        (
            "max(from_unixtime(n))",
            r#"{"n":1763805600123}"#,
            "to_timestamp(n)",
        ),
        (
            "histogram_increase(value)",
            r#"{"value":1}"#,
            "histogram_increase(*)",
        ),
    ] {
        check(
            &format!("from: {{ topic: s }}\naggregate:\n  a: {aggregate}"),
            value,
            1,
            wanted,
        );
    }
}

#[test]
fn each_unreadable_time_has_its_remedy() {
    for (time, value, wanted) in [
        ("", r#"{"t":17638056001}"#, "yyyyMMdd"),
        ("", r#"{"t":"01/02/2026 10:00:00"}"#, "time.format"),
        ("", r#"{"t":"Jan  1 10:00:00"}"#, "syslog"),
        ("format: yyyyMMdd", r#"{"t":"yesterday"}"#, "time.format"),
        ("", r#"{"t":"yesterday"}"#, "time.format"),
        ("", "{}", "topic fields s"),
        ("", r#"{"t":true}"#, "topic fields s"),
        ("unit: s", r#"{"t":1763805600123}"#, "time.unit"),
        ("", r#"{"t":"2025-11-22T10:00:00Z"}"#, "time.time_zone"),
    ] {
        let job = format!("{SUMS}\ntime: {{ field: t, {time} }}\nwindow: {{ tumbling: 1m }}");
        check(&job, value, 36_000, wanted);
    }
}

#[test]
fn each_unfit_source_has_its_remedy() {
    for (from, value, wanted) in [
        ("changelog: upsert", "{}", "the key of the row"),
        ("changelog: debezium", r#"{"op":"x"}"#, "upsert"),
        ("format: { csv: [n: number] }", "x", "from.bad_values"),
        ("format: { csv: [k, n] }", "1", "from.format.csv"),
    ] {
        let job = format!("from: {{ topic: s, {from} }}\naggregate: {{ total: sum(n) }}");
        check(&job, value, 36_000, wanted);
    }
}

#[test]
fn each_cause_is_recognized_and_its_advice_fits_each_form() {
    use Form::*;
    let field = regex::Regex::new(r"\b(from|time|join|limits|pattern)\.[a-z]|_format").unwrap();
    for &fault in Fault::ALL {
        assert_eq!(
            Reason::parse(&format!("division by zero: {}", fault.text())).fault,
            Some(fault)
        );
        for form in [SqlInYaml, Script, Statement, Query, ScriptQuery] {
            let help = advice(fault, form);
            assert!(
                form.has_fields() || !field.is_match(help),
                "{form:?}: {help}"
            );
            assert!(
                !help.contains("from.unnest") && !help.contains("bad_values"),
                "{help}"
            );
            assert!(form == Query || !help.contains("--format"), "{help}");
        }
    }
}
