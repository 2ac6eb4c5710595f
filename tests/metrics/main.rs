//! The broker's metrics, as Prometheus sees them, and its alert rules and PromQL, as Prometheus has
//! them.

mod clients;
mod cluster;
mod dashboard;
mod hosts;
mod prometheus;
mod promql;
mod rules;
mod server;
mod services;

use std::time::Duration;

use streamgauge_tests::broker::{Broker, streamgauge};
use streamgauge_tests::process::run_with_input;

const TIME_MAX: Duration = Duration::from_secs(30);

/// Runs a command of ours on a broker.
fn on(broker: &Broker, arguments: &str, input: &str) {
    let mut command = streamgauge();
    command
        .args(arguments.split(' '))
        .args(["--bootstrap-server", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments);
}
