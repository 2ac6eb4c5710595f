//! The examples of expressions are in `testdata/expressions/`.

use super::*;
use crate::formats::decode::{Projection, RecordInput, Row};
use crate::tests::cases::evaluate;
use crate::windowing::accumulator::AggregateFunction;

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
