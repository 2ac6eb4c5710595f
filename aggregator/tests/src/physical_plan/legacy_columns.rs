//! Tests `events/legacy/columns` with whole jobs.

use streamgauge_physical_plan::events::legacy::columns::Columns;

#[test]
fn the_flow_gets_the_count_of_bad_values_in_its_columns() {
    let text = "topic: t\nfrom: { topic: s, bad_values: null }\n\
                pattern: { within: 1m, sequence: [a: v < 1, b: v > 9] }";
    let flow = streamgauge_catalog::check::compile(
        "t",
        streamgauge_logical_plan::declaration::StateFormat::LEGACY.apply_to(text),
    )
    .unwrap()
    .flow
    .unwrap();
    assert!(Columns::new(&flow).row.tolerate_bad_value());
    assert_eq!([flow.take_bad_values(), flow.take_bad_values()], [1, 0]);
}
