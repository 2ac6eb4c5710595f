//! The examples, each with its sample data: what their first lines tell the reader to try.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(30);
/// Results of quiet streams come by the clock, once all partitions are idle.
const RESULTS_TIME_MAX: Duration = Duration::from_secs(90);

/// Source topic, its sample data, and the examples that read it.
const SOURCES: [(&str, &[&str]); 6] = [
    ("orders", &["orders-per-minute", "revenue-live"]),
    ("views", &["visitor-sessions", "page-views"]),
    ("requests", &["request-health"]),
    ("logins", &["failed-logins"]),
    ("payments", &["payment-fraud"]),
    ("measurements", &["sensors"]),
];

#[test]
fn each_example_gives_the_results_that_its_data_calls_for() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("examples");
    let bootstrap = broker.bootstrap();
    let on_broker = |arguments: &[&str]| {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &bootstrap]);
        command
    };
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    for (source, derived) in SOURCES {
        run(
            on_broker(&["topic", "create", source, "--partitions", "2"]),
            TIME_MAX,
        )
        .expect_success(source);
        for name in derived {
            let file = examples.join(format!("{name}.yaml"));
            run(
                on_broker(&["apply", "-f", &file.display().to_string()]),
                TIME_MAX,
            )
            .expect_success(name);
        }
        let data = std::fs::read(examples.join(format!("data/{source}.jsonl")));
        let data = data.expect("sample data");
        run_with_input(on_broker(&["produce", source]), &data, TIME_MAX).expect_success(source);
    }

    let results = |topic: &str| -> Vec<Value> {
        let read = on_broker(&["consume", topic, "--from-beginning", "--timeout", "500ms"]);
        let said = run(read, TIME_MAX).expect_success(topic);
        let lines = said.lines().filter(|line| !line.is_empty());
        lines
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect()
    };
    let expect = |topic: &str, columns: &[&str], expected: &[Value], count: Option<usize>| {
        let expected: BTreeSet<String> = expected.iter().map(Value::to_string).collect();
        let mut found = BTreeSet::new();
        let complete = poll(RESULTS_TIME_MAX, || {
            let picked = |result: &Value| {
                let values = columns.iter().map(|column| result[*column].clone());
                Value::Array(values.collect()).to_string()
            };
            found = results(topic).iter().map(picked).collect();
            let has_all = count.is_none_or(|count| found.len() == count);
            (has_all && expected.is_subset(&found)).then_some(())
        });
        assert!(
            complete.is_some(),
            "{topic}\nexpected {count:?} with {expected:#?}\nfound {found:#?}"
        );
    };

    let columns = ["window_end", "shop", "country", "orders", "revenue"];
    let rows = [
        json!(["2026-01-01T12:01:00.000Z", "amber", "NL", 3, 135.83]),
        json!(["2026-01-01T12:02:00.000Z", "amber", "DE", 2, 160.65]),
        json!(["2026-01-01T12:03:00.000Z", "birch", "DE", 3, 168.89]),
        json!(["2026-01-01T12:03:00.000Z", "cedar", "SE", 1, 60.71]),
    ];
    expect("orders-per-minute", &columns, &rows, Some(16));
    let window = ["--start", "2026-01-01T12:00:00Z"];
    let group = ["--group", "shop=amber", "--group", "country=NL"];
    let mut behind = on_broker(&["topic", "window", "orders-per-minute"]);
    behind.args(window).args(group);
    let behind = run(behind, TIME_MAX);
    let note = "3 records from 2026-01-01T12:00:00.000Z to 2026-01-01T12:01:00.000Z\n";
    assert_eq!(behind.stderr, note);
    for order in [1002, 1006, 1008] {
        let order = format!("{{\"order_id\":{order},");
        assert!(behind.stdout.contains(&order), "{}", behind.stdout);
    }

    let columns = [
        "window_start",
        "visitor",
        "pages",
        "entered_at",
        "left_at",
        "articles",
        "basket",
    ];
    let rows = [
        json!(["2026-01-01T12:00:01.000Z", "v17", 2, "/", "/shoes", 0, null]),
        json!([
            "2026-01-01T12:00:38.000Z",
            "v17",
            2,
            "/shoes/42",
            "/checkout",
            1,
            59.9
        ]),
        json!([
            "2026-01-01T12:00:03.000Z",
            "v4",
            3,
            "/sale",
            "/hats",
            2,
            138.5
        ]),
        json!(["2026-01-01T12:01:35.000Z", "v17", 2, "/", "/cart", 0, null]),
    ];
    expect("visitor-sessions", &columns, &rows, Some(4));

    // The event times of these are those of the records, so the windows follow from the test's run.
    let columns = ["service", "requests", "failed", "slowest_ms"];
    let rows = [
        json!(["catalog", 29, 0, 78.5]),
        json!(["checkout", 11, 3, 1896]),
    ];
    expect("request-health", &columns, &rows, None);

    let columns = ["window_start", "address", "failed", "users"];
    let rows = [
        json!(["2026-01-01T11:57:00.000Z", "203.0.113.9", 11, 3]),
        json!(["2026-01-01T12:00:00.000Z", "203.0.113.9", 14, 3]),
    ];
    expect("failed-logins", &columns, &rows, Some(4));

    let columns = ["window_start", "card", "payments", "countries", "declined"];
    let rows = [
        json!(["2026-01-01T12:00:00.000Z", "c-340", 3, 2, 0]),
        json!(["2026-01-01T12:00:00.000Z", "c-881", 8, 1, 6]),
    ];
    expect("payment-fraud", &columns, &rows, None);

    let columns = ["window_start", "sensor", "measurements", "warmest", "last"];
    let rows = [
        json!(["2026-01-01T12:01:00.000Z", "hall-3", 3, 22.5, 22.5]),
        json!(["2026-01-01T12:01:00.000Z", "hall-4", 1, 17.9, 17.9]),
        json!(["2026-01-01T12:02:00.000Z", "hall-4", 0, null, null]),
        json!(["2026-01-01T12:11:00.000Z", "hall-4", 0, null, null]),
    ];
    expect("sensors", &columns, &rows, None);
}
