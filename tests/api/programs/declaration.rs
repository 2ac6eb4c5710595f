//! Parses a declaration, edits it, runs it over a few records and exports it to Flink.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_aggregator::declaration::{
    BadValues, Clock, Declaration, Format, Source, Start, Time,
};
use streamgauge_aggregator::export::{ExportOptions, to_flink};
use streamgauge_aggregator::plan::Plan;
use streamgauge_aggregator::trial::Trial;
use streamgauge_protocol::batch::BatchBuilder;

const REVENUE: &str = "\
topic: revenue
from: { topic: orders }
time: record
group_by: [shop]
window: { tumbling: 1m }
aggregate: { total: sum(amount) }
";

fn revenue() -> Declaration {
    let mut declarations = Declaration::parse_all(REVENUE, "revenue.yaml").unwrap();
    declarations.pop().unwrap()
}

/// The shop and the total of each result. The records are half a minute apart.
fn dry_run(declaration: &Declaration, records: &[&str]) -> Vec<Value> {
    let mut batch = BatchBuilder::new();
    for (at, record) in (0..).zip(records) {
        batch.push(at * 30_000, None, Some(record.as_bytes()), &[]);
    }
    let mut trial = Trial::new(Plan::compile(declaration).unwrap(), &[0], 600_000);
    trial.add(0, &batch.build().unwrap()).unwrap();
    trial.end(0).unwrap();
    let (outputs, _counters) = trial.finish().unwrap();
    let rows = outputs.results.into_iter().map(|result| {
        let row: Value = serde_json::from_slice(&result.value.unwrap()).unwrap();
        json!([row["shop"], row["total"]])
    });
    rows.collect()
}

fn needs_a_registry(format: &Format) -> bool {
    match format {
        Format::Avro | Format::Protobuf | Format::JsonSchema => true,
        Format::Json | Format::ConnectJson => false,
        Format::Csv(_) | Format::Plain(_) | Format::Lines(_) => false,
    }
}

#[test]
fn a_declaration_is_parsed_or_its_errors_are_located() {
    let declaration = revenue();
    assert_eq!(declaration.topic, "revenue");
    assert!(!needs_a_registry(&declaration.from.format));

    let misspelled = REVENUE.replace("group_by", "groupby");
    let errors = Declaration::parse_all(&misspelled, "revenue.yaml").unwrap_err();
    assert_eq!((&*errors[0].file, errors[0].line), ("revenue.yaml", 4));
}

#[test]
fn a_dry_run_gives_the_results_of_each_window() {
    let orders = [
        r#"{"shop":"north","amount":5}"#,
        r#"{"shop":"north","amount":7}"#,
        r#"{"shop":"south","amount":1}"#,
    ];
    let expected = [json!(["north", 12]), json!(["south", 1])];
    assert_eq!(dry_run(&revenue(), &orders), expected);
}

#[test]
fn a_program_can_replace_the_source_and_the_time() {
    let mut declaration = revenue();
    declaration.from = Source {
        topic: "sales".to_owned(),
        alias: None,
        format: Format::Avro,
        key_format: None,
        unnest: Vec::new(),
        bad_values: BadValues::Reject,
        start: Start::Earliest,
    };
    declaration.time = Time {
        clock: Some(Clock::Append),
        field: None,
        unit: None,
        format: None,
        time_zone: None,
        max_out_of_orderness_ms: 7_000,
        idle_timeout_ms: 10_000,
        max_ahead_ms: 3_600_000,
    };
    assert!(needs_a_registry(&declaration.from.format));
    let plan = Plan::compile(&declaration).unwrap();
    assert_eq!(plan.max_out_of_orderness_ms, 7_000);
    let state = plan.state_text();
    assert!(state.contains("time append"), "{state}");
}

#[test]
fn a_declaration_is_exported_to_flink() {
    let options = ExportOptions {
        bootstrap_servers: "kafka.example:9092".to_owned(),
        types: BTreeMap::from([("amount".to_owned(), "DECIMAL(10, 2)".to_owned())]),
        schemas: BTreeMap::new(),
        schema_registry_url: String::new(),
    };
    let script = to_flink(&revenue(), &options).unwrap().to_string();
    for part in ["kafka.example:9092", "DECIMAL(10, 2)", "TUMBLE", "INSERT"] {
        assert!(script.contains(part), "{part} is not in:\n{script}");
    }
}
