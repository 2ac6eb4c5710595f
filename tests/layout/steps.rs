//! `tests/steps.sh`, on which the verdict of `.ci/run` rests.

// The script needs `timeout` and `flock`.
#![cfg(target_os = "linux")]

use std::process::Command;
use std::time::Duration;

use streamgauge_tests::process::{Finished, run};

use crate::root;

fn run_steps(script: &str) -> Finished {
    let scratch = tempfile::tempdir().unwrap();
    let script = format!("set -u\nsource \"$STEPS\"\n{script}\nfinish");
    let mut bash = Command::new("bash");
    bash.args(["-c", &script]).current_dir(&scratch);
    bash.env("STEPS", root().join("tests/steps.sh"));
    bash.env("CARGO_TARGET_DIR", scratch.path());
    run(bash, Duration::from_secs(120))
}

/// The rows of the table without their seconds, sorted.
fn table(finished: &Finished) -> Vec<String> {
    let lines = finished.stdout.lines();
    let rows = lines.skip_while(|line| !line.starts_with("step ")).skip(1);
    let mut rows: Vec<String> = rows
        .map(|row| {
            let mut words: Vec<&str> = row.split_whitespace().collect();
            words.remove(1).parse::<u32>().expect("seconds");
            words.join(" ")
        })
        .collect();
    rows.sort();
    rows
}

#[test]
fn a_failure_fails_the_run_and_hides_no_other_step() {
    let finished = run_steps(
        "step background false &
         step first sh -c 'echo the cause; exit 3'
         step second true
         STEP_TIME_MAX=0.1 step hanging sleep 100
         bash -c 'source \"$STEPS\"; step nested false; finish'",
    );
    assert!(!finished.status.success());
    let expected = [
        "background FAILED",
        "first FAILED",
        "hanging FAILED",
        "nested FAILED",
        "second passed",
        "total 4 FAILED",
    ];
    assert_eq!(table(&finished), expected);
    let (before, _) = finished.stdout.split_once("second started").unwrap();
    assert!(before.contains("the cause"), "{}", finished.stdout);
}

#[test]
fn the_summary_has_the_panic_of_a_test_that_printed_much_after_it() {
    let finished = run_steps(
        "step suite sh -c 'echo thread one panicked at main.rs; echo the cause; seq 500; exit 1'",
    );
    let (_, summary) = finished.stdout.split_once("suite FAILED after").unwrap();
    assert!(summary.contains("the cause"), "{summary}");
}

#[test]
fn a_lost_result_fails_the_run() {
    let killed = run_steps(
        "mkfifo pipe
         step lost cat pipe &
         until [ -s \"$STEPS_DIR/lost.pid\" ]; do sleep 0.01; done
         kill -9 $!",
    );
    assert!(!killed.status.success());
    assert_eq!(table(&killed), ["lost FAILED", "total 1 FAILED"]);
    let full = run_steps("rm \"$STEPS_DIR/table\"; mkdir \"$_\"; step full false & wait");
    assert!(!full.status.success());
    assert!(full.stderr.contains("cannot write"), "{}", full.stderr);
}

#[test]
fn a_step_that_could_not_run_is_skipped_and_not_passed() {
    let finished = run_steps(
        "step offline echo '!!! SKIPPED: no database !!!'
         step suite printf '!!! SKIPPED: no btrfs !!!\\ntest result: ok\\n'
         skip later 'no program'",
    );
    assert!(finished.status.success());
    let expected = [
        "later skipped",
        "offline skipped",
        "suite partly skipped",
        "total passed",
    ];
    assert_eq!(table(&finished), expected);
    assert!(finished.stdout.contains("suite: !!! SKIPPED: no btrfs"));
}

/// Each end of a pipe waits for the other.
#[test]
fn steps_in_the_background_run_side_by_side() {
    let finished = run_steps(
        "mkfifo pipe
         step reader cat pipe &
         step writer sh -c 'echo > pipe' &",
    );
    let expected = ["reader passed", "total passed", "writer passed"];
    assert_eq!(table(&finished), expected);
}

#[test]
fn a_run_with_budgets_ends_with_its_slowest_steps() {
    let finished = run_steps(
        "printf 'build 600\\n* 300\\n' > budgets
         touch \"$STEPS_DIR\"/{build,suite}.log
         record suite 400 passed
         record build 500 passed
         STEP_BUDGETS=budgets",
    );
    assert!(finished.status.success());
    let (_, slowest) = finished.stdout.split_once("slowest").unwrap();
    let words = Vec::from_iter(slowest.split_whitespace()).join(" ");
    let expected = "seconds budget build 500 600 suite 400 300 OVER BUDGET total ";
    assert!(words.starts_with(expected), "{slowest}");
}
