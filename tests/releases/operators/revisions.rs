//! The operators that have `allowed_lateness: auto` from level 34 on, and the defaults of that
//! level. Late records revise results whose source records are deleted.
//!
//! A job's default is not in its declaration, so the stored job must keep what the release chose.

use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;

use super::{Suite, outputs};
use crate::scenario::Scenario;
use crate::{kept_level, levels_from};

const FIRST_LEVEL: i16 = 34;

const BY_DEFAULT: &str = include_str!("revisions-default.yaml");
const DECLARED: &str = include_str!("revisions-declared.yaml");
const FINAL: &str = include_str!("revisions-final.yaml");
/// These jobs have the default bound of 5 s.
const WAITING: [&str; 3] = ["over-windows", "over", "pattern"];

struct Revisions;

impl Suite for Revisions {
    const NAME: &str = "revisions";
    const JOBS: &[&str] = &[BY_DEFAULT, DECLARED, FINAL];
    const INPUTS: &str = include_str!("revisions.txt");
}

fn scenario(level: i16) -> Scenario {
    Scenario {
        second: |broker| {
            Revisions::second(broker);
            check_jobs(broker);
        },
        ..Revisions::scenario(level)
    }
}

/// Asserts that each job has results and state, and the lateness that its file says.
fn check_jobs(broker: &Broker) {
    super::wait_until_read(broker);
    let outputs = Revisions::outputs(broker);
    for file in Revisions::JOBS {
        for (job, _) in outputs::topics(file) {
            let status = get_json(broker.http_address(), &format!("/api/jobs/{job}"));
            let merges = status["merges"].as_object().expect("the merge tasks");
            let has_state = (merges.values())
                .any(|it| it["storage"]["memory_bytes"] != 0 || it["storage"]["disk_bytes"] != 0);
            let has_results = (outputs.lines()).any(|it| it.split(' ').next() == Some(job));
            assert!(has_state && has_results, "{status}");
            let has_auto = (merges.values()).any(|it| it["progress"]["closed_bytes"].is_u64());
            assert_eq!(has_auto, *file != FINAL, "{status}");
            let bound_ms = if WAITING.contains(&job) { 5_000 } else { 0 };
            assert_eq!(status["max_out_of_orderness_ms"], bound_ms, "{status}");
        }
    }
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn late_records_revise_the_state_of_each_operator() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
