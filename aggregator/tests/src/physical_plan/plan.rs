use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_formats::decode::{RecordInput, Row};
use streamgauge_physical_plan::plan::Plan;

fn plan(time: &str) -> Plan {
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: {time}\ngroup_by: [shop]\nwindow: {{ tumbling: 1m }}\naggregate: {{ n: count(*), m: max(x) }}\n"
    );
    Plan::compile(&parse_declarations(&text, "t.yaml").unwrap()[0]).unwrap()
}

fn event_time(time: &str, json: &str) -> Result<i64, String> {
    event_time_after(time, json, i64::MIN)
}

fn event_time_after(time: &str, json: &str, earliest_ms: i64) -> Result<i64, String> {
    let plan = plan(time);
    let mut row = Row::new();
    let record = RecordInput {
        value: Some(json.as_bytes()),
        timestamp: 77,
        ..RecordInput::default()
    };
    plan.decoder.decode(record, &mut row).unwrap();
    plan.event_time
        .read(&row, earliest_ms)
        .map_err(|reason| reason.into_owned())
}

#[test]
fn event_time_is_read_from_text_numbers_and_the_record() {
    let at = 1_763_805_600_123;
    assert_eq!(event_time("record", "{}"), Ok(77));
    for json in [
        r#"{"t":"2025-11-22T10:00:00.123Z"}"#,
        r#"{"t":"2025-11-22T11:00:00.123+01:00"}"#,
        r#"{"t":"2025-11-22T10:00:00.123"}"#,
        r#"{"t":"2025-11-22 10:00:00.123"}"#,
    ] {
        assert_eq!(event_time("{ field: t }", json), Ok(at), "{json}");
    }
    assert_eq!(
        event_time("{ field: t, unit: ms }", r#"{"t":1763805600123}"#),
        Ok(at)
    );
    assert_eq!(
        event_time("{ field: t, unit: s }", r#"{"t":1763805600.1239}"#),
        Ok(at)
    );
    assert_eq!(
        event_time("{ field: t, unit: us }", r#"{"t":1763805600123456}"#),
        Ok(at)
    );
    assert_eq!(
        event_time("{ field: t, unit: ns }", r#"{"t":1763805600123456789}"#),
        Ok(at)
    );
}

#[test]
fn times_of_a_clock_follow_the_order_of_the_records() {
    for (time, earliest_ms, expected) in [
        ("append", i64::MIN + 1, 77),
        ("append", 80, 80),
        ("processing", 80, 80),
        ("record", 80, 77),
    ] {
        let found = event_time_after(time, "{}", earliest_ms);
        assert_eq!(found, Ok(expected), "{time} {earliest_ms}");
        let follows_clock = plan(time).event_time.follows_clock();
        assert_eq!(follows_clock, time != "record", "{time}");
    }
    let is_end = |time: &str| plan(time).event_time.is_end_of_result();
    assert!(is_end("record") && is_end("{ field: window_end }"));
    assert!(!is_end("append") && !is_end("{ field: window_start }"));
}

#[test]
fn implausible_times_are_refused() {
    for (time, json) in [
        ("{ field: t, unit: ms }", r#"{"t":1763805600}"#),
        ("{ field: t, unit: s }", r#"{"t":1763805600123}"#),
        ("{ field: t }", r#"{"t":17638056001}"#),
        ("{ field: t }", r#"{"t":"yesterday"}"#),
        ("{ field: t }", r#"{"t":"2025-13-22T10:00:00Z"}"#),
        ("{ field: t }", "{}"),
        ("{ field: t }", r#"{"t":true}"#),
    ] {
        assert!(event_time(time, json).is_err(), "{json}");
    }
}

#[test]
fn results_are_json_with_window_group_and_aggregates() {
    use streamgauge_aggregates::accumulator::Accumulator;
    use streamgauge_aggregates::window::Window;
    use streamgauge_common::value::Value;
    let plan = plan("record");
    let mut group = Vec::new();
    Value::String("a\"b".into()).encode(&mut group);
    let window = Window::new(60_000, 120_000).unwrap();
    let group_key = plan.group_key(&group);
    assert_eq!(group_key, r#"{"shop":"a\"b"}"#);
    assert_eq!(
        String::from_utf8(plan.result_key(group_key, window)).unwrap(),
        r#"{"shop":"a\"b","window_start":"1970-01-01T00:01:00.000Z","window_end":"1970-01-01T00:02:00.000Z"}"#
    );
    let accumulators: Vec<Accumulator> = plan
        .functions
        .iter()
        .map(|function| Accumulator::new(*function))
        .collect();
    let value = plan.result_value(&group, window, 0, &accumulators).unwrap();
    assert_eq!(
        String::from_utf8(value).unwrap(),
        r#"{"window_start":"1970-01-01T00:01:00.000Z","window_end":"1970-01-01T00:02:00.000Z","shop":"a\"b","n":0,"m":null}"#
    );
    let refined = plan.result_value(&group, window, 2, &accumulators).unwrap();
    let refined = String::from_utf8(refined).unwrap();
    assert!(
        refined.contains(r#"02:00.000Z","revision":2,"shop""#),
        "{refined}"
    );
}

/// Compiles a job by `shop` with these columns (separated by semicolons) and other lines, and gives
/// the result of the shop "x" after the records.
fn result(columns: &str, other: &str, records: &[&str]) -> Result<Option<String>, String> {
    use streamgauge_aggregates::accumulator::Accumulator;
    use streamgauge_aggregates::window::Window;
    use streamgauge_formats::decode::reading::Reading;
    use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
    let columns = columns.replace("; ", "\n  ");
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: record\ngroup_by: [shop]\nwindow: {{ tumbling: 1m }}\naggregate:\n  {columns}\n{other}\n"
    );
    let declarations = parse_declarations(&text, "t.yaml").map_err(|diagnostics| {
        let lines: Vec<_> = diagnostics.iter().map(ToString::to_string).collect();
        lines.join("\n")
    })?;
    let plan = Plan::compile(&declarations[0]).unwrap();
    let mut builder = BatchBuilder::new();
    for (at, record) in records.iter().enumerate() {
        builder = builder.record(at as i64, None, Some(record.as_bytes()));
    }
    let batch = builder.build().unwrap();
    let batch = BatchRecords::open(&batch, 1 << 20).unwrap();
    let functions = plan.functions.iter().copied();
    let mut accumulators: Vec<_> = functions.map(Accumulator::new).collect();
    let (mut scratch, mut group) = (Default::default(), Vec::new());
    for record in batch.iter() {
        group.clear();
        match plan.read(0, &record.unwrap(), i64::MIN, &mut scratch, &mut group) {
            Reading::Row { .. } => plan.add(&scratch, &mut accumulators),
            other => return Err(format!("{other:?}")),
        }
    }
    let window = Window::new(0, 60_000).unwrap();
    let value = plan.result_value(&group, window, 0, &accumulators);
    Ok(value.map(|value| {
        let text = String::from_utf8(value).unwrap();
        let (_, columns) = text.split_once(r#""shop":"x","#).unwrap();
        columns.strip_suffix('}').unwrap().to_string()
    }))
}

const ORDERS: &[&str] = &[
    r#"{"shop":"x","status":"failed","amount":2.5,"sku":"b"}"#,
    r#"{"shop":"x","status":"paid","amount":4,"sku":"a"}"#,
    r#"{"shop":"x","status":"paid","amount":10,"sku":"b"}"#,
    r#"{"shop":"x","status":"paid","amount":null,"sku":"c"}"#,
];

#[test]
fn result_columns_may_be_expressions_over_others_in_any_order() {
    let columns = "percent: round(rate * 100, 1); rate: failed / orders; orders: count(*); \
                   failed: count(*) filter (where status = 'failed'); name: \"upper(shop) || '!'\"";
    assert_eq!(
        result(columns, "", ORDERS).unwrap().unwrap(),
        r#""percent":25,"rate":0.25,"orders":4,"failed":1,"name":"X!""#
    );
}

#[test]
fn aggregates_may_stand_inside_expressions_and_are_not_shown() {
    let columns = "paid: count(*) filter (where status = 'paid') / count(*); best: max(amount); \
                   next: max(amount) + 1; mean: \"coalesce(SUM(amount) / count(amount), 0)\"";
    let found = result(columns, "having: count(*) = 4 AND max(amount) > 9", ORDERS);
    assert_eq!(
        found.unwrap().unwrap(),
        r#""paid":0.75,"best":10,"next":11,"mean":5.5"#
    );
    let found = result("n: count(*)", "having: min(amount) > 3", ORDERS);
    assert_eq!(found, Ok(None));
    let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\naggregate: { best: max(x), next: max(x) + 1, half: max(x) / count(*) }\nhaving: count(*) > 1\n";
    let plan = Plan::compile(&parse_declarations(text, "t.yaml").unwrap()[0]).unwrap();
    let functions = [AggregateFunction::Max, AggregateFunction::Count];
    assert_eq!(plan.functions, functions, "each is computed only once");
}

#[test]
fn dividing_results_by_zero_gives_null() {
    let columns = "n: count(*); none: count(nothing); a: n / none; b: n % none; c: mod(n, none); \
                   d: CAST(n AS DOUBLE) / none; e: coalesce(n / none, -1)";
    assert_eq!(
        result(columns, "", ORDERS).unwrap().unwrap(),
        r#""n":4,"none":0,"a":null,"b":null,"c":null,"d":null,"e":-1"#
    );
}

#[test]
fn having_lets_through_the_results_for_which_it_is_true() {
    let passes = |having: &str| {
        let columns = "n: count(*); best: max(amount); none: sum(nothing); half: n / 2";
        let line = format!("having: \"{having}\"");
        result(columns, &line, ORDERS).unwrap().is_some()
    };
    assert!(passes("n >= 4 AND shop = 'x'"));
    assert!(passes("half = 2 AND best > 9"));
    assert!(passes("window_start < '1970-01-02'"));
    assert!(!passes("n > 4"));
    assert!(!passes("none > 0"), "NULL is not true");
    assert!(
        !passes("best = 'a'"),
        "an impossible comparison is not true"
    );
}

#[test]
fn only_aggregates_that_expressions_use_are_computed_for_them() {
    use streamgauge_aggregates::accumulator::Accumulator;
    use streamgauge_common::value::Value;
    let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\naggregate: { a: count(x), b: count(y), c: median(z), double: a * 2 }\nhaving: b = 0\n";
    let plan = Plan::compile(&parse_declarations(text, "t.yaml").unwrap()[0]).unwrap();
    let functions = plan.functions.iter().copied();
    let accumulators: Vec<_> = functions.map(Accumulator::new).collect();
    let bounds = vec![Value::Null, Value::Null, Value::Null];
    let computed = plan.results.evaluate(bounds, &accumulators, &mut |_, _| {});
    let computed = computed.unwrap();
    let values = [0, 1, 2, 3].map(|at| computed.value(at).map(Value::to_json));
    let zero = || Some("0".to_string());
    assert_eq!(values, [zero(), zero(), None, zero()]);
}

#[test]
fn a_part_of_having_that_cannot_be_computed_is_null() {
    let passes = |having: &str| {
        let columns = "n: count(*); best: max(amount); sku: max(sku)";
        let line = format!("having: \"{having}\"");
        result(columns, &line, ORDERS).unwrap().is_some()
    };
    for having in [
        "sku > 5 OR n = 4",
        "sku OR n = 4",
        "(sku > 5) IS NULL",
        "sku IS NOT TRUE",
        "sku + 1 IS NULL",
        "coalesce(lower(best), 'x') = 'x'",
        "coalesce(CAST(sku AS BIGINT), n) = 4",
        "best IN (sku, 10)",
        "best NOT BETWEEN 11 AND sku",
        "CASE best WHEN sku THEN false ELSE true END",
        "NOT (sku > 5 AND n = 5)",
    ] {
        assert!(passes(having), "{having}");
    }
    for having in ["sku > 5", "NOT (sku > 5)", "sku", "best NOT IN (sku, 1)"] {
        assert!(!passes(having), "{having}");
    }
}

#[test]
fn errors_over_results_name_the_field_and_the_way_out() {
    for (columns, other, wanted) in [
        (
            "a: b + 1; b: c; c: a * 2; n: count(*)",
            "",
            "aggregate.a: depends on itself: a → b → c → a",
        ),
        (
            "a: a; n: count(*)",
            "",
            "aggregate.a: depends on itself: a → a",
        ),
        (
            "n: count(*); r: m / 2",
            "",
            "aggregate.r: the result has no column 'm'",
        ),
        (
            "n: count(*); r: sum(count(*)) / 2",
            "",
            "aggregate.r: the aggregate function 'count' cannot be used on a single record",
        ),
        (
            "n: count(*); r: top_k(sku, 2) || 'x'",
            "",
            "aggregate.r: 'top_k(sku, 2)' is a list",
        ),
        (
            "n: count(*); r: customer.id",
            "",
            "the result has no column 'customer.id'",
        ),
        (
            "n: count(*); r: header('x') || 'y'",
            "",
            "a result has no headers",
        ),
        (
            "n: count(*); r: n + 'x'",
            "",
            "+ needs a number, but ''x'' is a string",
        ),
        (
            "n: count(*); t: s + 1; s: \"shop || 'x'\"",
            "",
            "aggregate.t: + needs a number",
        ),
        ("one: 1", "", "aggregate: needs at least one aggregate"),
        (
            "n: count(*)",
            "having: n + 1",
            "having: must be a condition, but is a number",
        ),
        (
            "n: count(*)",
            "having: amount > 1",
            "having: the result has no column 'amount'",
        ),
        (
            "n: count(*)",
            "having: max('x') > 1",
            "having: cannot compare 'max('x')' (a string)",
        ),
    ] {
        let error = result(columns, other, &[]).unwrap_err();
        assert!(error.contains(wanted), "{columns} {other}:\n{error}");
    }
    let first_of = |name: &str| {
        let all: Vec<_> = (0..60).map(|at| format!("max({name}{at})")).collect();
        format!("{name}: coalesce({})", all.join(", "))
    };
    let columns = format!("{}; {}", first_of("a"), first_of("b"));
    let error = result(&columns, "", &[]).unwrap_err();
    assert!(
        error.contains("aggregate: has more than 100 aggregates"),
        "{error}"
    );
    let both = result("n: conut(*); r: n / m", "having: n > 1", &[]).unwrap_err();
    assert_eq!(both.lines().count(), 2, "{both}");
}

#[test]
fn aggregates_of_order_and_frequency_give_values_and_lists() {
    let columns = "first: first_value(sku); last: last_value(amount); best: max_by(sku, amount); \
                   paid: min_by(sku, amount) filter (where status = 'paid'); \
                   skus: array_agg(sku, 3); top: top_k(sku, 1); half: median(amount); \
                   about: approx_count_distinct(sku); loud: upper(best)";
    assert_eq!(
        result(columns, "having: first = 'b' AND half > 3", ORDERS)
            .unwrap()
            .unwrap(),
        r#""first":"b","last":10,"best":"b","paid":"a","skus":["b","a","b"],"top":[{"value":"b","count":2}],"half":4,"about":3,"loud":"B""#
    );
    let error = result("top: top_k(sku, 1)", "having: top = 'b'", &[]).unwrap_err();
    assert!(error.contains("having: 'top' is a list"), "{error}");
}

#[test]
fn texts_that_double_from_column_to_column_end_in_null() {
    let doubled = (0..60).map(|at| format!("; a{}: a{at} || a{at}", at + 1));
    let columns = format!(
        "n: count(*); a0: shop || '.'{}",
        doubled.collect::<String>()
    );
    let found = result(&columns, "", ORDERS).unwrap().unwrap();
    assert!(found.contains(r#""a1":"x.x.","a2""#) && found.ends_with(r#""a60":null"#));
    assert!(found.len() < 200_000);
}

#[test]
fn a_bad_value_is_left_out_of_each_aggregate_that_cannot_take_it() {
    let columns = "n: count(*); least: min(x); total: sum(x); mean: avg(x)";
    let of = |record: &str| result(columns, "", &[record]).unwrap().unwrap();
    let text = of(r#"{"shop":"x","x":"a"}"#);
    assert_eq!(text, r#""n":1,"least":"a","total":null,"mean":null"#);
    let object = of(r#"{"shop":"x","x":{}}"#);
    assert_eq!(object, r#""n":1,"least":null,"total":null,"mean":null"#);
}
