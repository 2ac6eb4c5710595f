//! Runs the commands in the opening comment of an example.

use std::path::{Path, PathBuf};
use std::time::Duration;

use streamgauge_tests::broker::{Broker, streamgauge};
use streamgauge_tests::process::run_with_input;

const TIME_MAX: Duration = Duration::from_secs(90);

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).expect("an example")
}

/// The arguments of each call of `streamgauge`. Samples keep their fixed times, so that the results
/// are known. The suite `quickstart` sends them through `recent.sh`.
pub fn commands(example: &str) -> Vec<String> {
    let command = |line: &str| match line.strip_prefix("#   ")?.split_once(" | streamgauge ") {
        Some((recent, arguments)) => Some(format!("{arguments} < {}", recent.rsplit(' ').next()?)),
        None => line.strip_prefix("#   streamgauge ").map(str::to_owned),
    };
    let text = read(&format!("examples/{example}.yaml"));
    text.lines().filter_map(command).collect()
}

/// Runs `streamgauge` with these arguments, which may end with `< FILE`.
pub fn run(broker: &Broker, line: &str) -> String {
    let (arguments, input) = match line.split_once(" < ") {
        Some((arguments, file)) => (arguments, read(file)),
        None => (line, String::new()),
    };
    let mut command = streamgauge();
    command.current_dir(root()).args(arguments.split(' '));
    command.args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(line)
}
