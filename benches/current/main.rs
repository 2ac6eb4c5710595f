//! Measures what it costs an application to get current values. `README.md` has the parts.

mod by_key;
mod latency;
mod ranges;

use std::time::Duration;

use streamgauge_benches::server::Server;
use streamgauge_benches::variables::{number, selects};
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::{run, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(1_800);

fn main() {
    let repeats = number("BENCH_REPEATS", 3);
    if selects("BENCH_PART", "by_key") {
        by_key::measure(repeats);
    }
    if selects("BENCH_PART", "ranges") {
        ranges::measure(repeats);
    }
    if selects("BENCH_PART", "latency") {
        latency::measure();
    }
}

/// Declares a job. `job` lacks the field `topic`.
fn apply(server: &Server, topic: &str, job: &str) {
    let mut command = streamgauge();
    command.args(["apply", "-f", "-", "-b", &server.address().to_string()]);
    let text = format!("topic: {topic}\n{job}\n");
    run_with_input(command, text.as_bytes(), TIME_MAX).expect_success("apply");
}

/// Runs a command of the program, and returns its output.
fn command(server: &Server, arguments: &[&str]) -> String {
    let mut command = streamgauge();
    command
        .args(arguments)
        .args(["-b", &server.address().to_string()]);
    run(command, TIME_MAX).expect_success(arguments[0])
}
