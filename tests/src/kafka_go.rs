//! Runs kafka-go, through the program in `clients/go`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::fetch::go_program;
use crate::process::run_with_input;

const TIME_MAX: Duration = Duration::from_secs(120);

pub struct KafkaGo(PathBuf);

impl KafkaGo {
    /// `None` if Go is missing.
    pub fn build() -> Option<KafkaGo> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/go");
        go_program("kafka-go", &source).map(KafkaGo)
    }

    /// Writes each line as a record.
    pub fn write(&self, bootstrap: &str, topic: &str, codec: &str, lines: &str) {
        self.run(&["write", bootstrap, topic, codec], lines);
    }

    /// Reads partition 0 up to its last offset, from an offset or as the group named `start`. Each
    /// line has an offset and a value, or `marker`.
    pub fn read(&self, bootstrap: &str, topic: &str, start: &str, bytes_max: u32) -> Vec<String> {
        let output = self.run(
            &["read", bootstrap, topic, start, &bytes_max.to_string()],
            "",
        );
        output.lines().map(str::to_owned).collect()
    }

    fn run(&self, arguments: &[&str], input: &str) -> String {
        let mut command = Command::new(&self.0);
        command.args(arguments);
        let what = format!("kafka-go {}", arguments.join(" "));
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(&what)
    }
}
