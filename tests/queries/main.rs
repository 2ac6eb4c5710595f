//! Ad hoc queries: `streamgauge sql`, and the routes of the web UI's workbench.

mod command;
mod detection;
mod inspection;
mod memory;
mod route_memory;
mod routes;
mod source_records;

use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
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
