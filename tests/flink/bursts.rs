//! Bursts after silence. The broker's job is running, with all partitions idle, when a producer
//! sends its records. Flink reads them afterwards, and has no late record.

use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::{poll, run};

use crate::job::Job;

const TIME_MAX: Duration = Duration::from_secs(60);

/// Half of the jobs with several partitions get their records as a burst.
pub fn gets_burst(job: &Job) -> bool {
    job.partitions > 1 && job.seed % 4 == 1
}

/// Waits until all source partitions of a job are idle.
pub fn await_silence(job: &Job, bootstrap: &str) {
    let is_idle = || {
        let mut describe = streamgauge();
        describe.args([
            "job",
            "describe",
            &job.derived(),
            "--format",
            "json",
            "-b",
            bootstrap,
        ]);
        let status: Value = serde_json::from_str(&run(describe, TIME_MAX).stdout).ok()?;
        let sources = status["sources"].as_object()?.values();
        let idle = sources.filter(|source| source["idle"] == true);
        (idle.count() == job.partitions as usize).then_some(())
    };
    poll(TIME_MAX, is_idle).expect("a job without records becomes idle");
}
