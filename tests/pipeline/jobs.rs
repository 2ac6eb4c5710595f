//! `job list` and `job describe`: a record that cannot be read does not vanish without a word.

use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(30);

/// Its times have no `format`, so only unambiguous ones can be read.
const DECLARATION: &str = "\
topic: orders-per-minute
from: { topic: orders }
time: { field: order_time }
window: { tumbling: 1m }
aggregate: { orders: count(*) }
";
const REASON: &str = "time: the order of day, month and year is ambiguous; set time.format";

#[test]
fn an_order_whose_time_is_ambiguous_is_explained() {
    if only_streamgauge("aggregations") {
        return;
    }
    let broker = Broker::start("jobs");
    let on = |arguments: &[&str], input: &str| -> Finished {
        let mut command = streamgauge();
        command
            .args(arguments)
            .args(["--bootstrap-server", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX)
    };
    let until = |arguments: &[&str], parts: &[&str]| -> String {
        let mut said = String::new();
        let found = poll(TIME_MAX, || {
            let finished = on(arguments, "");
            said = finished.stdout + &finished.stderr;
            parts.iter().all(|part| said.contains(part)).then_some(())
        });
        assert!(found.is_some(), "{arguments:?}: not {parts:?} in:\n{said}");
        said
    };
    on(&["apply", "-f", "-"], DECLARATION).expect_success("apply");
    let missing = "source topic 'orders' does not exist";
    until(&["job", "list"], &["orders-per-minute", "waiting", missing]);
    until(
        &["job", "describe", "orders-per-minute"],
        &["state: waiting", missing],
    );

    on(&["topic", "create", "orders", "--partitions", "1"], "").expect_success("topic create");
    let orders =
        "{\"order_time\":\"01/02/2026 12:00:00\"}\n{\"order_time\":\"2025-11-22T10:00:00Z\"}\n";
    on(&["produce", "orders"], orders).expect_success("produce");
    let described = until(
        &["job", "describe", "orders-per-minute"],
        &["state: running", REASON, "lag: 0 records"],
    );
    for part in [
        "unreadable records: 1\n",
        "what to do: ",
        "partition 0, offset 0",
        "value: {\"order_time\":\"01/02/2026 12:00:00\"}",
        "dead_letter: {",
    ] {
        assert!(described.contains(part), "{part} in:\n{described}");
    }
    let json = ["job", "describe", "orders-per-minute", "--format", "json"];
    let json = on(&json, "").expect_success("job describe as JSON");
    assert!(json.contains("\"topic\":\"orders-per-minute\""), "{json}");

    let told = poll(TIME_MAX, || {
        let log = broker.log_tail();
        let mut lines = log.lines();
        let line = lines.find(|line| line.contains("records cannot be read"))?;
        Some(line.to_owned())
    });
    let told = told.unwrap_or_else(|| panic!("{}", broker.log_tail()));
    for part in [REASON, "orders-per-minute", "partition 0 at offset 0"] {
        assert!(told.contains(part), "{part} in {told}");
    }

    let other = on(&["job", "describe", "orders"], "");
    assert!(!other.status.success());
    assert!(
        other.stderr.contains("job 'orders' does not exist"),
        "{}",
        other.stderr
    );
}
