//! `tests/long.sh` and its record, in a small repository with a fake Cargo.

// The scripts need `timeout` and `flock`.
#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::process::{Finished, run};
use tempfile::TempDir;

use crate::{read, root};

const TIME_MAX: Duration = Duration::from_secs(120);

/// Logs its call, and has the runner start the executable of the selected suite.
const CARGO: &str = r#"
echo "cargo $* on ${STREAMGAUGE_BIN##*/target/}" >>target/calls
[[ $1 = test && $* = *'--test alpha'* ]] || exit 0
CARGO_PKG_NAME=suites exec tests/resume.sh target/alpha-0123"#;

/// A test executable. The variable that is named like a test holds that test's commands.
const SUITE: &str = r#"
for test in first second third; do
  if [[ " $* " = *" --skip $test "* ]]; then continue; fi
  echo $test >>target/ran
  if eval "${!test}"; then echo "test $test ... ok"; else echo "test $test ... FAILED"; code=1; fi
done
echo 'test result: ok'
exit $code"#;

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        for script in ["long.sh", "record.sh", "resume.sh", "steps.sh"] {
            let script = format!("tests/{script}");
            repository.write(&script, &read(&root().join(&script)));
        }
        for (file, script) in [
            ("bin/cargo", CARGO),
            ("bin/mvn", ""),
            ("target/alpha-0123", SUITE),
            ("tests/machine/run.sh", ""),
            ("tests/packaging/run.sh", ""),
            ("tests/releases/earlier.sh", ""),
            ("tests/simulation/planted-bugs.sh", ""),
        ] {
            repository.write(file, &format!("#!/usr/bin/env bash\n{script}\n"));
        }
        repository.write("tests/Cargo.toml", "name = \"alpha\"\ntest = false\n");
        repository.write(".gitignore", "target/\n");
        repository.shell("git init && git add . && git commit -m first");
        repository
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn write(&self, file: &str, text: &str) {
        let file = self.path(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, text).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a command line without the variables of the run that this test is part of.
    fn try_shell(&self, line: &str) -> Finished {
        let path = std::env::var("PATH").unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", line]).current_dir(&self.0).env_clear();
        bash.env("PATH", format!("{}:{path}", self.path("bin").display()));
        for role in ["AUTHOR", "COMMITTER"] {
            bash.env(format!("GIT_{role}_NAME"), "test");
            bash.env(format!("GIT_{role}_EMAIL"), "test@example.invalid");
        }
        run(bash, TIME_MAX)
    }

    /// The output of a command line that succeeds, with single spaces between its words.
    fn shell(&self, line: &str) -> String {
        words(&self.try_shell(line).expect_success(line))
    }

    /// The words that were logged in a file below `target` since the last call.
    fn take(&self, file: &str) -> String {
        let file = self.path("target").join(file);
        let text = fs::read_to_string(&file).unwrap_or_default();
        fs::write(file, "").unwrap();
        words(&text)
    }
}

fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[track_caller]
fn assert_has(output: &str, part: &str) {
    assert!(output.contains(part), "no {part:?} in: {output}");
}

#[test]
fn a_full_run_continues_after_a_failure_and_still_names_it() {
    let repository = Repository::new();
    let failed = repository.try_shell("second=false tests/long.sh --all");
    assert!(!failed.status.success());
    assert_has(&failed.stdout, "Not everything has passed");
    assert!(
        failed.stdout.ends_with("Left: alpha\n"),
        "{}",
        failed.stdout
    );
    assert_eq!(repository.take("ran"), "first second third");

    let output = repository.shell("tests/long.sh --all");
    assert_eq!(repository.take("ran"), "second");
    assert_has(&output, "workspace 0 passed earlier");
    assert_has(&output, "failed at least once: suites/alpha second");
    assert_has(&output, "Everything has passed on");
}

#[test]
fn an_interrupted_suite_continues_with_its_next_test() {
    let repository = Repository::new();
    // `kill 0` ends the process group of the step.
    let interrupt = "until grep -q first target/records/*; do sleep 0.01; done; kill -9 0";
    repository.try_shell(&format!("second='{interrupt}' tests/long.sh --all alpha"));
    assert_eq!(repository.take("ran"), "first second");
    let output = repository.shell("tests/long.sh --all alpha");
    assert_eq!(repository.take("ran"), "second third");
    assert_has(&output, "Left: packaging lost-shard workspace");
}

#[test]
fn a_skipped_test_is_not_remembered_as_passed() {
    let repository = Repository::new();
    let output = repository.shell("second='echo !!! SKIPPED' tests/long.sh --all alpha");
    assert_has(&output, "Left: packaging alpha");
    repository.take("ran");
    repository.shell("tests/long.sh --all alpha");
    assert_eq!(repository.take("ran"), "second third");
}

#[test]
fn a_record_keeps_its_seed_and_scale_and_serves_no_others() {
    let repository = Repository::new();
    let long = "TEST_RECORD_DIR=target/elsewhere tests/long.sh --all alpha";
    repository.shell(&format!("TEST_SCALE=3 PROPTEST_RNG_SEED=7 {long}"));
    repository.take("calls");
    let output = repository.shell(long);
    assert_has(&output, "TEST_SCALE=3 PROPTEST_RNG_SEED=7");
    assert_has(&output, "/target/elsewhere/");
    assert_eq!(repository.take("calls"), "", "nothing needs a build");

    repository.take("ran");
    let output = repository.shell(&format!("PROPTEST_RNG_SEED=8 {long}"));
    assert_has(&output, "This run counts for no commit");
    assert_eq!(repository.take("ran"), "first second third");
}

#[test]
fn a_record_serves_neither_a_changed_tree_nor_another_commit() {
    let repository = Repository::new();
    repository.shell("tests/long.sh --all alpha");
    let record = repository.shell("cat target/records/*");
    repository.take("ran");
    let output = repository.shell("touch new.rs; tests/long.sh --all alpha planted");
    assert_has(&output, "counts for no commit: the tree has uncommitted");
    assert_eq!(repository.take("ran"), "first second third");
    assert_eq!(repository.shell("cat target/records/*"), record);

    repository.shell("git add . && git commit -m second && tests/long.sh --all alpha");
    assert_eq!(repository.take("ran"), "first second third");
}

#[test]
fn a_change_during_a_run_ends_its_recording() {
    let repository = Repository::new();
    let output = repository.shell("third='touch new.rs' tests/long.sh --all alpha planted");
    assert_has(&output, "The tree has changed during this run");
    assert_has(&output, "Left: packaging alpha");
    assert!(output.ends_with("planted"), "{output}");
}

#[test]
fn the_suites_of_a_full_run_get_the_optimised_program_or_the_named_one() {
    let repository = Repository::new();
    repository.shell("tests/long.sh --all alpha");
    let calls = repository.take("calls");
    assert_has(&calls, "cargo build --release");
    assert_has(&calls, "--test alpha on release/streamgauge");

    repository.write("target/other", "#!/bin/sh\necho streamgauge 0.1.0 0123abcd");
    let output = repository.shell("STREAMGAUGE_BIN=$PWD/target/other tests/long.sh --all alpha");
    let calls = repository.take("calls");
    assert_has(&calls, "--test alpha on other");
    assert!(!calls.contains("--release"), "{calls}");
    assert_has(&output, "no commit: STREAMGAUGE_BIN was not built from");
}

#[test]
fn a_suite_without_a_core_fails_instead_of_running_whole() {
    let repository = Repository::new();
    repository.write("tests/core", "[packaging]\ntest\n[alpha]\n# none\n\n");
    let failed = repository.try_shell("tests/long.sh");
    assert!(!failed.status.success());
    assert_has(&failed.stdout, "tests/core lists no test of alpha");
    assert_eq!(repository.take("ran"), "");
}

/// The other tests imitate the test harness. This one has the real one: that of this executable.
#[test]
fn the_runner_understands_the_real_test_harness() {
    let repository = Repository::new();
    let line = format!(
        "export CARGO_PKG_NAME=own RECORD_FILE=target/$(git rev-parse HEAD)
         touch $RECORD_FILE
         tests/resume.sh {:?} steps::steps_in_the_background_run_side_by_side",
        std::env::current_exe().unwrap()
    );
    assert_has(&repository.shell(&line), "ok. 1 passed");
    let output = repository.shell(&line);
    assert_has(&output, "1 test(s) of own/layout passed earlier");
    assert_has(&output, "ok. 0 passed");
}
