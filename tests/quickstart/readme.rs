//! README's example works when its commands are run in order, and `--version` names the commit.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::guide::follow_text;
use streamgauge_tests::process::run;

const README: &str = include_str!("../../README.md");
const TIME_MAX: Duration = Duration::from_secs(90);

#[test]
fn the_example_leads_from_a_record_to_an_alert() {
    // The test's broker needs ports of its own, and must be stopped afterwards.
    let (before, after) = README.split_once(" &\n").expect("a broker is started");
    follow_text(&format!(
        "{before} --listen 127.0.0.1:9092 --set http.listeners=127.0.0.1:9644 >broker-1.log 2>&1 &
         echo $! >broker-1.pid\n{after}"
    ));
}

#[test]
fn the_version_has_the_commit() {
    let mut program = streamgauge();
    program.arg("--version");
    let version = run(program, TIME_MAX).expect_success("--version");
    let commit = version.strip_prefix(concat!("streamgauge ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit
        .and_then(|it| it.strip_suffix(")\n"))
        .expect(&version);
    if Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../.git")
        .exists()
    {
        let mut git = Command::new("git");
        git.args(["rev-parse", "HEAD"]);
        assert_eq!(
            run(git, TIME_MAX)
                .stdout
                .get(..8)
                .unwrap_or("unknown commit"),
            commit
        );
    }
}
