//! The examples of expressions are in `testdata/expressions/`.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_formats::decode::{Projection, RecordInput, Row};
use streamgauge_logical_plan::expression::compile::{compile, compile_aggregate};

use crate::cases::evaluate;

const JSON: &str = r#"{"user":"u1","session_user":{"id":7,"tags":["a"]},"status":"paid","amount":12.50,"n":5,"none":null,"ok":true,"customer":{"country":"DE"},"items":[{"p":1.5},{"p":2}],"_key":"inner"}"#;

#[test]
fn an_expression_that_is_too_deep_is_refused() {
    for text in ["(".repeat(3000), format!("a{}", " OR a".repeat(700))] {
        assert!(compile(&text, &mut Projection::default()).is_err());
    }
}

#[test]
fn nested_comparisons_take_no_longer_than_others() {
    // If a level compiled or evaluated its operand twice, this would take years.
    for (levels, start, end) in [
        (45, "", " BETWEEN ok AND true"),
        (35, "CASE ", " WHEN true THEN true WHEN false THEN ok END"),
    ] {
        let text = format!("{}ok{}", start.repeat(levels), end.repeat(levels));
        assert_eq!(evaluate(&text, JSON).as_deref(), Ok("true"), "{text}");
    }
}

#[test]
fn aggregates_take_one_argument_and_may_filter() {
    let mut projection = Projection::default();
    let call = compile_aggregate("COUNT(*)", &mut projection).unwrap();
    assert!(call.function == AggregateFunction::Count && call.argument.is_none());
    let call =
        compile_aggregate("sum(amount) FILTER (WHERE status = 'x')", &mut projection).unwrap();
    let mut row = Row::new();
    projection
        .decode(
            RecordInput {
                value: Some(JSON.as_bytes()),
                ..RecordInput::default()
            },
            &mut row,
        )
        .unwrap();
    assert!(call.argument.unwrap().evaluate(&row).unwrap().is_null());
    for (text, is_counted) in [
        ("count(customer)", true),
        ("count(customer) FILTER (WHERE ok)", true),
        ("count(customer) FILTER (WHERE NOT ok)", false),
        ("count(items) FILTER (WHERE ok)", true),
        ("count(none) FILTER (WHERE ok)", false),
        ("count(CASE WHEN none = 1 THEN n ELSE items END)", true),
    ] {
        let mut projection = Projection::default();
        let call = compile_aggregate(text, &mut projection).unwrap();
        let record = RecordInput {
            value: Some(JSON.as_bytes()),
            ..RecordInput::default()
        };
        let mut row = Row::new();
        projection.decode(record, &mut row).unwrap();
        let counted = call.argument.unwrap().is_present(&row);
        assert_eq!(counted, Ok(is_counted), "{text}");
    }
    let call = compile_aggregate("count(distinct n)", &mut projection).unwrap();
    assert_eq!(call.function, AggregateFunction::CountDistinct);
    let call = compile_aggregate("min_by(n, amount) filter (where ok)", &mut projection).unwrap();
    assert!(call.function == AggregateFunction::MinBy && call.by.is_some());
}

#[test]
fn bad_values_become_null_at_the_smallest_part_and_are_counted() {
    for (text, wanted, count) in [
        ("coalesce(status + 1, n)", "5", 1),
        ("status > 1 OR ok", "true", 1),
        (
            "CAST(status AS DOUBLE) IS NULL AND items.p IS NULL",
            "true",
            2,
        ),
        ("upper(customer)", "null", 1),
        ("TRY_CAST(status AS DOUBLE)", "null", 0),
    ] {
        let mut projection = Projection::default();
        let expression = compile(text, &mut projection).unwrap();
        let mut row = Row::new();
        row.bad_values_are_null = true;
        let record = RecordInput {
            value: Some(JSON.as_bytes()),
            ..RecordInput::default()
        };
        projection.decode(record, &mut row).unwrap();
        let found = expression.evaluate(&row).unwrap().to_json();
        assert_eq!((&*found, row.bad_values.get()), (wanted, count), "{text}");
    }
}

/// Evaluates the condition, and the alternatives joined by OR.
fn assert_same_as_any(condition: &str, alternatives: &[String], json: &str) {
    let expected = evaluate(&alternatives.join(" OR "), json).ok();
    assert_eq!(evaluate(condition, json).ok(), expected, "{condition}");
}

proptest::proptest! {
    #![proptest_config(test_scale::cases(300))]

    #[test]
    fn a_list_is_its_equalities(
        items in proptest::prop_oneof![
            proptest::collection::vec("-?[0-9]", 1..12),
            proptest::collection::vec("'([0-9a]|0[0-9]|2026-03-02[ T]10:00:00Z)'", 1..12),
        ],
        value in r#"null|true|-?[0-9](\.[05])?|"([0-9a]|0[0-9]|1.0|2026-03-02T10:00:00.0Z)""#,
    ) {
        let equalities = Vec::from_iter(items.iter().map(|item| format!("x IN ({item})")));
        let condition = format!("x IN ({})", items.join(", "));
        assert_same_as_any(&condition, &equalities, &format!(r#"{{"x":{value}}}"#));
    }

    #[test]
    fn literal_subnets_match_as_computed_ones(
        subnets in proptest::collection::vec(
            r"10\.[01]\.[0-3]\.[0-3](/(15|16|2[234]|3[012]))?|(::|fd00::[0-3])/(0|8|95|96|12[678])",
            1..8,
        ),
        address in r"10\.[0-2]\.[0-3]\.[0-3]|(fd0[01])?::[0-4]",
    ) {
        let computed = subnets.iter().map(|it| format!("ip_in_subnet(ip, '{it}' || none)"));
        let condition = format!("ip_in_subnet(ip, '{}')", subnets.join("', '"));
        let json = format!(r#"{{"ip":"{address}","none":""}}"#);
        assert_same_as_any(&condition, &Vec::from_iter(computed), &json);
    }

    #[test]
    fn ilike_is_like_in_lower_case(text in "[aAkK\u{212a}äÄ]{0,6}", pattern in "[aAkäÄ%_]{0,5}") {
        let like = format!("lower(s) LIKE '{}'", pattern.to_lowercase());
        let condition = format!("s ILIKE '{pattern}'");
        assert_same_as_any(&condition, &[like], &format!(r#"{{"s":"{text}"}}"#));
    }
}

#[test]
fn lists_have_thousands_of_literals() {
    let subnets = Vec::from_iter((0..5_000).map(|it| format!("'10.{}.{}.0/24'", it / 99, it % 99)));
    let subnets = subnets.join(", ");
    for (text, expected) in [
        (format!("ip_in_subnet('10.50.49.1', {subnets})"), "true"),
        (format!("ip_in_subnet('10.50.50.1', {subnets})"), "false"),
        (format!("'10.50.49.0/24' IN ({subnets})"), "true"),
    ] {
        assert_eq!(evaluate(&text, JSON).as_deref(), Ok(expected));
    }
    let error = |text: String| evaluate(&text, JSON).unwrap_err();
    assert!(error(format!("ip_in_subnet(user, user, {subnets})")).contains("only literal"));
    assert!(error(format!("n IN ({}1)", "1,".repeat(11_000))).contains("10000 literals"));
    assert!(error(format!("n IN (ARRAY[{}1])", "1,".repeat(500))).contains("400 tokens"));
    assert!(error(format!("n IN (1, '{}')", "x".repeat(5_000))).contains("4096 bytes"));
    assert!(error(format!("n IN ({subnets}, {subnets})")).contains("131072 bytes"));
}
