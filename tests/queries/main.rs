//! Ad hoc queries: `streamgauge sql`, and the routes of the web UI's workbench.

mod by_key;
mod command;
mod detection;
mod figures;
mod files;
mod imports;
mod inspection;
mod manual;
mod memory;
mod route_memory;
mod routes;
mod skipping;
mod source_records;
mod spill;

use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(120);

fn try_on(bootstrap: &str, arguments: &[&str], input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments).args(["-b", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

fn on(bootstrap: &str, arguments: &[&str], input: &str) -> String {
    try_on(bootstrap, arguments, input).expect_success(&arguments.join(" "))
}

/// Creates a topic with orders, whose times are a second apart.
fn fill(bootstrap: &str, topic: &str, partitions: &str, count: usize) {
    on(bootstrap, &["topic", "create", topic, "-p", partitions], "");
    let orders = (0..count).map(|id| {
        let (shop, time) = (["a", "b", "=c"][id % 3], 1_700_000_040 + id);
        format!("{{\"id\":{id},\"shop\":\"{shop}\",\"time\":{time}}}\n")
    });
    on(bootstrap, &["produce", topic], &String::from_iter(orders));
}

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow("queries.md");
}

#[test]
fn a_field_of_old_records_goes_before_an_alias_and_another_letter_case() {
    if only_streamgauge("queries") {
        return;
    }
    let broker = Broker::start("sparse-fields");
    let on = |arguments: &[&str], input: &str| on(&broker.bootstrap(), arguments, input);
    on(&["topic", "create", "s", "-p", "1"], "");
    let newer = "{\"x\":1}\n".repeat(300);
    on(
        &["produce", "s"],
        &format!("{{\"x\":2,\"X\":50,\"old\":7}}\n{newer}"),
    );
    for (sql, row) in [
        ("SELECT x AS old FROM s WHERE old > 2", r#"{"old":2}"#),
        ("SELECT X FROM s WHERE x = 2", r#"{"X":50}"#),
        (
            "SELECT x + 1 AS found FROM s WHERE found > 2",
            r#"{"found":3}"#,
        ),
    ] {
        assert_eq!(on(&["sql", "-o", "json", sql], "").trim(), row, "{sql}");
    }
}
