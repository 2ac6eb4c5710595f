//! Runs jobs over a few records, and checks the warnings that they get.

mod advice;
mod odd_values;

use streamgauge_batch::dry_run::{DryRun, Outcome};
use streamgauge_catalog::check::{SourceTopic, compile, compile_over};
use streamgauge_diagnostics::{Warning, WarningKind, of_records, of_results, rule_error_summary};
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;

use crate::stored;

const NOW_MS: i64 = 1_767_268_801_000;
const HEAD: &str = "topic: t\ntime: record\nwindow: { tumbling: 1m }\n";

/// `inputs` has the values of each input's records. All have the key `k`.
fn run(plan: &Plan, inputs: &[&[&str]]) -> Outcome {
    let sources: Vec<i32> = (0..inputs.len()).map(|input| source_id(input, 0)).collect();
    let mut dry_run = DryRun::new(plan.clone(), &sources, NOW_MS);
    for (source, values) in sources.iter().zip(inputs).rev() {
        let mut batch = BatchBuilder::new();
        for value in *values {
            batch.push(NOW_MS, Some(b"k"), Some(value.as_bytes()), &[]);
        }
        dry_run.add(*source, &batch.build().unwrap()).unwrap();
    }
    for source in sources {
        dry_run.end(source).unwrap();
    }
    dry_run.conclude().unwrap()
}

fn warnings_of(text: &str, inputs: &[&[&str]]) -> Vec<String> {
    let plan = compile("t", stored::job(text)).unwrap();
    let warnings = run(&plan, inputs).warnings(&plan).into_iter();
    warnings.map(|warning| warning.text).collect()
}

/// Checks that the job gets exactly one warning for each of `expected`, which is a part of it.
#[track_caller]
fn check_text(text: &str, inputs: &[&[&str]], expected: &[&str]) {
    let warnings = warnings_of(text, inputs);
    let mut pairs = warnings.iter().zip(expected);
    assert!(
        warnings.len() == expected.len() && pairs.all(|(warning, part)| warning.contains(part)),
        "{text}\nnot {expected:#?}\nbut {warnings:#?}"
    );
}

#[track_caller]
fn check(body: &str, records: &[&str], expected: &[&str]) {
    let text = format!("{HEAD}from: {{ topic: s }}\n{body}\n");
    check_text(&text, &[records], expected);
}

#[track_caller]
fn check_sum(field: &str, record: &str, expected: &str) {
    let body = format!("aggregate:\n  n: sum({field})");
    check(&body, &[record], &[expected]);
}

#[test]
fn a_column_that_is_read_from_the_key_is_not_missing() {
    for query in ["id, n FROM s", "id, SUM(n) AS n FROM s GROUP BY id"] {
        let text = format!(
            "topic: t\nsql: CREATE TABLE s (id STRING, n INT) WITH ('key.format' = 'raw', \
             'key.fields' = 'id', 'value.fields-include' = 'EXCEPT_KEY'); SELECT {query}"
        );
        check_text(&text, &[&[r#"{"n":1}"#]], &[]);
        check_text(&text, &[&[r#"{"m":1}"#]], &["no record has `n`"]);
    }
}

#[test]
fn a_missing_field_is_named_with_the_nearest_one() {
    let expected = "no record has `amout`; did you mean `amount`?";
    check_sum("amout", r#"{"amount":3,"account":1}"#, expected);
    for (field, record, meant) in [
        ("Amount", r#"{"amount":3}"#, "amount"),
        ("order_total", r#"{"orderTotal":3}"#, "orderTotal"),
        ("amount", r#"{"payload":{"amount":3}}"#, "payload.amount"),
        ("amout", r#"{"payload":{"amount":3}}"#, "payload.amount"),
        ("payload.amount", r#"{"amount":3}"#, "amount"),
        ("before.n", r#"{"before":null,"after":{"n":3}}"#, "after.n"),
        (
            "after.price",
            r#"{"payload":{"before":{"price":1},"after":{"price":3}}}"#,
            "payload.after.price",
        ),
        ("timestamp", r#"{"@timestamp":3}"#, "\"@timestamp\""),
        (
            "items[1].prise",
            r#"{"items":[{"price":3}]}"#,
            "items[1].price",
        ),
        ("log.levl", r#"{"log.level":3,"other":NaN}"#, "log.level"),
        (
            "tags.cod",
            r#"{"tags":[{"key":"code","value":3}]}"#,
            "tags.code",
        ),
        ("größe", r#"{"Größe":3}"#, "Größe"),
    ] {
        check_sum(field, record, &format!("did you mean `{meant}`?"));
    }
}

#[test]
fn without_a_near_name_the_fields_are_listed() {
    check_sum(
        "price",
        r#"{"a":1,"b":{"c":2}}"#,
        "recent records have a, b",
    );
    check_sum("x", r#"{"y":1}"#, "recent records have y");
    check_sum(
        "price",
        r#"{"price":null}"#,
        "it is null wherever it is present",
    );
}

#[test]
fn a_field_that_one_record_has_is_not_missing() {
    let mut records = vec![r#"{"a":1}"#; 500];
    records.push(r#"{"b":1}"#);
    check("aggregate: { n: sum(b) }", &records, &[]);
    check("aggregate: { n: sum(b) }", &["no JSON"], &[]);
}

#[test]
fn window_time_is_not_missing_in_results_that_have_window_end() {
    let text = "topic: t\nfrom: { topic: s }\ntime: { field: window_time }\n\
                window: { tumbling: 1h }\naggregate: { n: count(*) }\n";
    check_text(text, &[&[r#"{"window_end":"2026-01-01T12:00:00Z"}"#]], &[]);
    check_text(text, &[&["{}"]], &["no record has `window_time`"]);
}

#[test]
fn a_field_inside_a_list_needs_unnest() {
    let record = r#"{"logs":[{"scopes":[{"bytes":3}]}]}"#;
    for field in ["bytes", "logs.scopes.bytes"] {
        check_sum(field, record, "declare from.unnest: logs.scopes ");
    }
}

#[test]
fn names_under_unnest_are_those_of_the_elements_and_of_what_surrounds_them() {
    let record = r#"{"host":2,"logs":[{"bytes":"3","tags":[{"size":1}]},{"bytes":"4"}]}"#;
    for (expression, expected) in [
        ("sum(bytes + host)", &[][..]),
        ("sum(byts)", &["did you mean `bytes`?"]),
        ("sum(hots)", &["did you mean `host`?"]),
        ("sum(size)", &["declare from.unnest: logs.tags "]),
        ("max(bytes)", &[]),
    ] {
        let from = "from: { topic: s, unnest: logs }";
        let text = format!("{HEAD}{from}\naggregate:\n  n: {expression}\n");
        check_text(&text, &[&[record]], expected);
    }
}

#[test]
fn values_that_became_null_are_counted() {
    let text =
        format!("{HEAD}from: {{ topic: s, bad_values: null }}\naggregate: {{ n: sum(a) }}\n");
    let records = [r#"{"a":"-"}"#, r#"{"a":1}"#, r#"{"a":"-"}"#];
    check_text(
        &text,
        &[&records],
        &["2 values of the wrong type made NULL"],
    );
}

#[test]
fn the_fields_of_other_formats_are_found_too() {
    for (format, record, field, meant) in [
        ("logfmt", "level=info took=3", "tok", "took"),
        (
            "connect_json",
            r#"{"schema":null,"payload":{"price":3}}"#,
            "prize",
            "price",
        ),
    ] {
        let from = format!("from: {{ topic: s, format: {format} }}");
        let text = format!("{HEAD}{from}\naggregate: {{ n: sum({field}) }}\n");
        check_text(&text, &[&[record]], &[&format!("did you mean `{meant}`?")]);
    }
}

#[test]
fn a_field_inside_a_text_needs_json_value() {
    let record = r#"{"message":"{\"bytes\":3}"}"#;
    check_sum("message.bytes", record, "json_value(message, '$.bytes')");
}

#[test]
fn a_text_in_double_quotes_is_a_field() {
    let quotes = "a string needs single quotes: write 'paid'";
    let record = [r#"{"status":"paid"}"#];
    for condition in ["status = \"paid\"", "status IN ('x', \"paid\")"] {
        let body = format!("where: {condition}\naggregate: {{ n: count(*) }}");
        check(&body, &record, &[quotes]);
    }
    let body = "aggregate:\n  n: count(*) filter (where status <> \"paid\")";
    check(body, &record, &[quotes]);
    let body = "group_by: { s: '\"Status\"' }\naggregate: { n: count(*) }";
    check(body, &record, &["did you mean `status`?"]);
}

#[test]
fn a_hyphen_in_a_name_is_a_subtraction() {
    let group = |name: &str| format!("group_by: [g: {name}]\naggregate: {{ n: count(*) }}");
    let expected = "write `labels['app-tier']`, and inside YAML's [ ] or { } quote the expression: \
                    \"labels['app-tier']\"";
    let record = r#"{"labels":{"app-tier":"web"},"x-request-id":"7"}"#;
    check(&group("labels.app-tier"), &[record], &[expected]);
    check(&group("x-request-id"), &[record], &["'\"x-request-id\"'"]);
    check(&group("\"labels['app-tier']\""), &[record], &[]);
    check(&group("'\"x-request-id\"'"), &[record], &[]);
}

#[test]
fn a_filter_that_leaves_out_everything_shows_the_values_that_it_met() {
    let body = "where: status = 'paid'\naggregate: { n: count(*) }";
    let (upper, lower) = (r#"{"status":"PAID"}"#, r#"{"status":"paid"}"#);
    let expected = "2 records filtered by where, and none kept; `status = 'paid'` was never true: \
                    in recent records, status is 'PAID'";
    check(body, &[upper, "{", upper], &[expected]);
    check(body, &[upper, "{", "{", lower], &[]);
    let list = format!("IN ({}'z')", "'abcdefghijklmnopqrstuvwxyz', ".repeat(99));
    let short = "`status IN ('abcdefghijklmnopqrstuvwxyz', 'abcdefghijklmnopqr…` was never true";
    check(&body.replace("= 'paid'", &list), &[upper], &[short]);
    let unreadable = r#"{"status":"paid","m":"-"}"#;
    check(
        &body.replace("count(*)", "sum(m)"),
        &[upper, unreadable],
        &["1 value could not be converted, and became NULL; for example n: needs a number"],
    );
    let filter = "topic: t\nfrom: { topic: s }\nwhere: status = 'paid'\n";
    check_text(filter, &[&[upper, upper]], &[expected]);
    check_text(filter, &[&[upper, lower]], &[]);
    let timed = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: {{ field: at }}\nwindow: {{ tumbling: 1m }}\n{body}"
    );
    let upper = r#"{"status":"PAID","at":"2026-01-01T12:00:00Z"}"#;
    check_text(&timed, &[&[upper, "{}", upper]], &[expected]);
}

#[test]
fn a_literal_that_is_no_iso_time_is_blamed_instead_of_the_field() {
    let body = "where: at > '04/01/2026'\naggregate: { n: count(*) }";
    let advice = "write '04/01/2026' with its year first";
    check(body, &[r#"{"at":"2026-01-01T12:00:00Z"}"#], &[advice]);
}

#[test]
fn having_that_leaves_out_everything_is_named() {
    let body = "group_by: [k]\naggregate: { n: count(*) }\nhaving: n >= 2";
    let (a, b) = (r#"{"k":"a"}"#, r#"{"k":"b"}"#);
    check(body, &[a], &["1 result filtered by having"]);
    check(body, &[a, b, b], &[]);
}

#[test]
fn numeric_texts_need_no_warning_unless_the_state_is_of_an_earlier_release() {
    let records = [r#"{"a":"9.5","b":"30.0"}"#, r#"{"a":"-","b":"4"}"#];
    for expression in [
        "max(a)",
        "max_by(a, b)",
        "sum(greatest(a, b))",
        "count_if(a > b)",
    ] {
        check(&format!("aggregate:\n  m: {expression}"), &records, &[]);
    }
    let text = format!("{HEAD}from: {{ topic: s }}\naggregate: {{ m: max(b) }}\n");
    let old = streamgauge_logical_plan::declaration::StateFormat::LEVEL_34.apply_to(&text);
    let plan = compile("t", old).unwrap();
    let warnings = run(&plan, &[&records]).warnings(&plan);
    assert_eq!(warnings[0].summary, "`m` compared numbers as texts");
}

#[test]
fn lookups_that_miss_are_counted_and_all_of_them_name_key_format() {
    let text = "topic: t\nfrom: { topic: s, as: s }\ntime: { field: t, unit: ms }\n\
                join: { table: u, as: u, on: u.key = s.id }\nselect: [s.id, u.name]\n";
    let [hit, miss] = ["k", "x"].map(|id| format!(r#"{{"id":"{id}","t":{NOW_MS}}}"#));
    let table: &[&str] = &[r#"{"name":"a"}"#];
    check_text(text, &[&[&hit], table], &[]);
    check_text(text, &[&[&hit, &miss], table], &["1 of 2 table lookups"]);
    check_text(text, &[&[&miss], table], &["key_format"]);
    let expected = "no record of 'u' has `name`; did you mean `Name`?";
    check_text(text, &[&[&hit], &[r#"{"Name":"a"}"#]], &[expected]);
}

#[test]
fn expressions_are_examined_wherever_they_stand() {
    let records = [
        r#"{"cur":"EUR","v":30,"l":[1]}"#,
        r#"{"cur":"EUR","v":"unknown","l":[2]}"#,
    ];
    let (never, mixed) = ("cur is 'EUR'", "compared numbers with texts");
    let (counts, having) = (
        "SELECT cur, COUNT(*) n FROM s GROUP BY cur",
        "filtered by having",
    );
    let first = "SELECT * FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY cur) = 1";
    for (sql, expected) in [
        (
            "WITH w AS (SELECT * FROM s) SELECT v FROM w WHERE cur = 'eur'",
            never,
        ),
        (
            "SELECT v FROM s WHERE cur = 'eur' UNION ALL SELECT v FROM s WHERE cur = 'EUR'",
            never,
        ),
        (
            "SELECT a.v FROM s a LEFT JOIN s b ON a.v = b.v WHERE a.cur <> b.cur",
            never,
        ),
        (
            "SELECT a.v FROM s a JOIN s b ON a.v = b.v WHERE a.cur <> b.cur",
            never,
        ),
        (&format!("SELECT v FROM ({first}) WHERE cur = 'eur'"), never),
        (
            "SELECT e FROM s CROSS JOIN UNNEST(l) AS u (e) WHERE e > 5 OR cur = 'eur'",
            never,
        ),
        (
            "SELECT MAX(w) m FROM (SELECT COALESCE(v, 0) w FROM s)",
            mixed,
        ),
        ("SELECT * FROM (SELECT MAX(v) m FROM s GROUP BY cur)", mixed),
        ("SELECT MAX(v) m FROM (SELECT DISTINCT v FROM s)", mixed),
        (
            "SELECT MAX(b.v) m FROM s a JOIN s b ON a.cur = b.cur",
            mixed,
        ),
        (
            "SELECT MAX(v) OVER (ORDER BY _timestamp) m FROM s",
            "numbers with texts",
        ),
        (
            "SELECT v FROM s QUALIFY COUNT(*) OVER (ORDER BY _timestamp) > 5",
            "the condition on a window function",
        ),
        (
            &format!("SELECT * FROM ({counts}) WHERE n > 2"),
            "1 result filtered by where",
        ),
        (
            &format!("SELECT COUNT(*) FROM ({counts}) WHERE n > 2"),
            "1 result filtered by where",
        ),
        (
            &format!("SELECT * FROM ({counts} HAVING COUNT(*) > 2)"),
            having,
        ),
        (
            &format!("SELECT COUNT(*) FROM ({counts} HAVING COUNT(*) > 2)"),
            having,
        ),
        (
            "SELECT a.v FROM s a JOIN s b ON a.cur = b.v",
            "no record found a partner",
        ),
    ] {
        let text = format!("topic: t\nsql: {}\n", serde_json::json!(sql));
        let inputs = compile("t", &text).unwrap().inputs().len();
        check_text(&text, &vec![&records[..]; inputs], &[expected]);
    }
    let table = "topic: t\nfrom: { topic: s, changelog: upsert }\nwhere: cur = 'eur'\n";
    check_text(table, &[&records], &["2 records filtered by where"]);
    let quoted = table.replace('\'', "\"");
    check_text(&quoted, &[&records], &["write 'eur'"]);
}

#[test]
fn a_rule_that_cannot_be_evaluated_is_named_and_counted() {
    let source = "topic: s\nfrom: { topic: r }\ntime: record\nwindow: { tumbling: 1m }\n\
                  aggregate: { slowest: max(x), n: count(*) }\n";
    let rules = "topic: t\nfrom: { topic: s }\nrules:\n\
                 - { alert: Slow, expr: slowest > 2 }\n\
                 - { alert: Either, expr: slowest > 2 or n > 0 }\n\
                 - { alert: Odd, anomaly: { of: slowest } }\n";
    let plan = compile_over("t", rules, |_| SourceTopic::of(Some(source))).unwrap();
    let failing = |slowest: &str| {
        let result = format!(r#"{{"slowest":{slowest},"n":1}}"#);
        let outcome = run(&plan, &[&[&result]]);
        let warnings = of_records(&plan, &outcome.counters).into_iter();
        let summaries: Vec<String> = warnings.map(|warning| warning.summary).collect();
        assert_eq!(outcome.merge.rule_errors, u64::from(!summaries.is_empty()));
        summaries
    };
    assert_eq!(failing("\"-\""), ["Odd", "Slow"].map(rule_error_summary));
    for fine in ["9.5", "\"9.5\"", "6.02e40", "null"] {
        assert_eq!(failing(fine), [""; 0], "{fine}");
    }
}

#[test]
fn the_kinds_have_the_same_names_in_json_and_metrics() {
    for (kind, name) in WarningKind::SERIOUS {
        assert_eq!(serde_json::json!(kind), name);
    }
    let newer: Warning = serde_json::from_str(r#"{"kind":"newer","text":"a"}"#).unwrap();
    assert_eq!(newer.kind, WarningKind::Other);
}

#[test]
fn all_kinds_of_doubtful_values_are_bad_values_in_json() {
    for kind in [
        WarningKind::MisreadValues,
        WarningKind::BadValues,
        WarningKind::FailedResults,
        WarningKind::DoubtfulResets,
        WarningKind::InaccurateResults,
        WarningKind::UnknownRows,
    ] {
        assert_eq!(serde_json::json!(kind), "bad_values");
    }
    let read: WarningKind = serde_json::from_str("\"bad_values\"").unwrap();
    assert_eq!(read, WarningKind::BadValues);
}

#[test]
fn a_word_that_outranks_the_numbers_is_named() {
    let (max, advice) = (
        "aggregate: { m: max(b) }",
        "\"unknown\" is greater than every number",
    );
    check(max, &[r#"{"b":"30.0"}"#, r#"{"b":"unknown"}"#], &[advice]);
    check(max, &[r#"{"b":30}"#, r#"{"b":"unknown"}"#], &[advice]);
    check(max, &[r#"{"b":30}"#, r#"{"b":"-"}"#], &[]);
    check(max, &[r#"{"b":30}"#, r#"{"b":"n/a"}"#], &[]);
}

#[test]
fn numbers_with_a_unit_or_a_comma_are_not_ordered_silently() {
    let max = "aggregate: { m: max(b) }";
    let durations = [r#"{"b":"93ms"}"#, r#"{"b":"120ms"}"#];
    let advice = "write cast(regexp_extract(b, '[-0-9.]+', 0) as double)";
    check(max, &durations, &[advice]);
    let slow = "aggregate:\n  m: count(*) FILTER (WHERE b > '100ms')";
    check(slow, &durations, &[advice]);
    let amounts = [r#"{"b":"9,50"}"#, r#"{"b":"120,25"}"#];
    let advice = "write cast(replace(b, ',', '.') as double)";
    check(max, &amounts, &[advice]);
    check(max, &[r#"{"b":"items"}"#, r#"{"b":"5xx"}"#], &[]);
}

#[test]
fn short_windows_over_bare_dates_are_named() {
    let job = |size: &str| {
        format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {{ field: d }}\n\
             window: {{ tumbling: {size} }}\naggregate: {{ n: count(*) }}\n"
        )
    };
    let (date, time) = (r#"{"d":"2026-01-01"}"#, r#"{"d":"2026-01-01T10:00:00Z"}"#);
    check_text(&job("1h"), &[&[date]], &["`d` has only dates"]);
    check_text(&job("1d"), &[&[date]], &[]);
    check_text(&job("1h"), &[&[date, time]], &[]);
}

#[test]
fn an_inner_list_that_no_record_has_is_named() {
    let job = |path: &str| {
        format!("{HEAD}from: {{ topic: s, unnest: {path} }}\naggregate: {{ n: count(*) }}\n")
    };
    let records = [
        r#"{"m":[{"sum":{"points":[1]}}]}"#,
        r#"{"m":[{"gauge":{"points":[1]}}]}"#,
    ];
    check_text(&job("m.gauge.points"), &[&records], &[]);
    check_text(
        &job("m.gauge.pionts"),
        &[&records],
        &["no record has an element in `m.gauge.pionts`"],
    );
}

#[test]
fn a_header_line_in_another_order_is_named() {
    let from = "from: { topic: s, format: { csv: [fare: number, tip: number] } }";
    let job = format!("{HEAD}{from}\naggregate: {{ n: sum(fare) }}\n");
    check_text(
        &job,
        &[&["tip,fare", "1,10"]],
        &["the columns in another order"],
    );
}

#[test]
fn pairs_within_pairs_take_bounded_time() {
    let nested = (0..60).fold("1".to_owned(), |inner, _| {
        format!(r#"[{{"key":"value","value":{inner}}}]"#)
    });
    check_sum(
        "amount",
        &format!(r#"{{"a":{nested}}}"#),
        "no record has `amount`",
    );
}

#[test]
fn a_result_that_cannot_be_computed_is_shown_with_its_group() {
    check(
        "group_by: [k]\naggregate: { hi: max(t), took: hi - 1 }",
        &[r#"{"k":"a","t":"2026-01-05 10:00:00"}"#],
        &[r#"for example took: -: needs a number, got a string, in {"k":"a"}"#],
    );
}

#[test]
fn times_in_several_spellings_are_named_as_keys() {
    let usual = [
        r#"{"t":"2026-01-05T10:00:00Z"}"#,
        r#"{"t":"2026-01-05T10:00:01.5Z"}"#,
    ];
    let mixed = [usual[0], r#"{"t":"2026-01-05 11:00:00"}"#];
    let (count, warning) = ("aggregate: { n: count(*) }", "`t` compared times as texts");
    check(&format!("group_by: [t]\n{count}"), &usual, &[]);
    check(&format!("group_by: [t]\n{count}"), &mixed, &[warning]);
    check(
        &format!("group_by: {{ t: cast(t as timestamp) }}\n{count}"),
        &mixed,
        &[],
    );
    let declared = "topic: t\nsql: CREATE TABLE s (t TIMESTAMP(3)); \
                    SELECT t, COUNT(*) AS n FROM s GROUP BY t\n";
    check_text(declared, &[&usual], &[]);
    check_text(declared, &[&mixed], &[warning]);
    let join = "topic: t\nsql: SELECT l.t FROM l JOIN r ON l.t = r.t\n";
    check_text(
        join,
        &[&mixed[..1], &mixed[1..]],
        &["`on` compared times as texts"],
    );
}

#[test]
fn an_epoch_that_is_taken_for_milliseconds_is_named() {
    let (seconds, milliseconds) = ([r#"{"t":1767268801}"#], [r#"{"t":1767268801000}"#]);
    let per_minute = "FROM s GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    for query in [
        "hour(t) AS h FROM s",
        "t FROM s WHERE year(t) > 1",
        &format!("max(hour(t)) AS h {per_minute}"),
        &format!("hour(max(t)) AS h {per_minute}"),
        "hour(m) AS h FROM (SELECT max(t) AS m FROM s)",
    ] {
        let text = format!("topic: t\nsql: SELECT {query}\n");
        let legacy = stored::marked(&text);
        check_text(&text, &[&seconds], &[]);
        check_text(&legacy, &[&seconds], &[]);
        check_text(&legacy, &[&milliseconds], &[]);
        let declared = text.replace("sql:", "sql: CREATE TABLE s (t BIGINT);");
        check_text(&declared, &[&seconds], &[]);
        check_text(
            &stored::with_format(&declared, StateFormat::LEVEL_34),
            &[&seconds],
            &["read epoch seconds as milliseconds"],
        );
        check_text(&declared, &[&milliseconds], &[]);
    }
}

#[test]
fn rules_are_examined_like_jobs() {
    let warnings = |column: &str, expr: &str, is_legacy: bool| {
        let source = format!("{HEAD}from: {{ topic: r }}\naggregate:\n  x: {column}\n");
        let source = source.replace("topic: t", "topic: s");
        let rules = format!("topic: t\nfrom: {{ topic: s }}\nrules:\n- alert: A\n  expr: {expr}\n");
        let rules = if is_legacy {
            stored::marked(&rules)
        } else {
            rules
        };
        let plan =
            compile_over("t", stored::job(&rules), |_| SourceTopic::of(Some(&source))).unwrap();
        let unit = if expr.contains("ms") { "ms" } else { "" };
        let records = ["1767268801", "9"].map(|x| format!(r#"{{"x":"{x}{unit}"}}"#));
        let warnings = of_results(&plan, records.each_ref().map(String::as_str));
        Vec::from_iter(warnings.into_iter().map(|it| it.summary)).join(", ")
    };
    let (text, string) = ("last_value(v)", "last_value(cast(v as string))");
    assert_eq!(
        warnings(text, "x > '20ms'", false),
        "`A` compared numbers as texts"
    );
    assert_eq!(warnings(text, "x > 20", false), "");
    assert_eq!(warnings(string, "x > '20ms'", false), "");
    assert_eq!(warnings(text, "year(x) > 2000", false), "");
    assert_eq!(warnings(text, "year(x) > 2000", true), "");
}

#[test]
fn a_window_function_warns_if_event_time_changes_the_order_of_its_column() {
    let text = "topic: t\nsql: SELECT x, LAG(x) OVER (ORDER BY x) AS y FROM s";
    let amounts = [r#"{"x":400000000000}"#, r#"{"x":1500000000}"#];
    check_text(text, &[&amounts], &["as times in several units"]);
    let [early, late] = [r#"{"x":1767268800000100}"#, r#"{"x":1767268800000900}"#];
    check_text(text, &[&[late, early]], &[]);
    let text = &stored::with_format(
        text,
        streamgauge_logical_plan::declaration::StateFormat::LEVEL_32,
    );
    check_text(text, &[&[late, early]], &["in whole milliseconds"]);
    check_text(text, &[&[early, late]], &[]);
}
