//! Jobs whose tasks exchange rows between stages and keep their state in sorted runs, from level 32
//! on. A later version must send each key to the task that has its state.

use std::fs;

use streamgauge_tests::broker::only_streamgauge;

use super::Suite;
use crate::scenario::{ENDINGS, Scenario};
use crate::{kept_level, levels_from, say, unpack};

const FIRST_LEVEL: i16 = 32;
const JOBS: &str = include_str!("stages.yaml");

struct Stages;

impl Suite for Stages {
    const NAME: &str = "stages";
    const JOBS: &[&str] = &[JOBS];
}

fn scenario(level: i16) -> Scenario {
    Scenario {
        // The release also changes a job in place.
        second: |broker| {
            Stages::second(broker);
            let changed = JOBS.replacen("COUNT(*) AS n", "MIN(p.paid) AS least", 1);
            say(broker, "apply -f -", &changed);
        },
        ..Stages::scenario(level)
    }
}

/// In both archives, each job has more tasks than one stage can have, and checkpoints with runs.
fn check_archives(scenario: &Scenario) {
    for ending in ENDINGS {
        let data = tempfile::tempdir().expect("a directory");
        unpack(&scenario.archive(ending), data.path());
        for job in JOBS.split("---\n") {
            let field = |name| {
                job.lines()
                    .find_map(|it| it.strip_prefix(name))
                    .expect(name)
            };
            let topic = field("topic: ");
            let parallelism: usize = field("parallelism: ").parse().expect("a number");
            let logs = (0..).map(|task| data.path().join(format!("__aggregation-{topic}-{task}")));
            let logs = Vec::from_iter(logs.map_while(|log| fs::read_dir(log).ok()));
            assert!(logs.len() > parallelism, "{topic} has one stage");
            let has_runs = logs.into_iter().flatten().flatten().any(|file| {
                let bytes = fs::read(file.path()).expect("a file");
                String::from_utf8_lossy(&bytes).contains(r#""runs":[{"#)
            });
            assert!(has_runs, "{topic} has no runs when {ending}");
        }
    }
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn stages_continue_from_their_runs() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        check_archives(&scenario(level));
        scenario(level).upgrade(|_| ());
    }
}
