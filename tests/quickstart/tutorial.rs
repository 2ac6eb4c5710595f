//! The tutorial: its commands give the printed output, and the web UI shows what it promises.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::Duration;

use streamgauge_tests::broker::free_port;
use streamgauge_tests::guide::follow_with;
use streamgauge_tests::process::poll;

use crate::web_ui::{DEFAULT_RANGE, expect_chart, expect_firing};

const CLEAN_UP: &str = r#"kill "$(cat broker-1.pid)""#;
const TIME_MAX: Duration = Duration::from_secs(600);

#[test]
fn the_tutorial_works_as_written() {
    follow_and_look(&[]);
}

/// The shell's clock is set back, so the broker sees minutes without orders after each step.
#[test]
fn the_tutorial_works_with_minutes_between_its_steps() {
    follow_and_look(&[
        ("start=$(($(date +%s)", "start=$((($(date +%s) - 480)"),
        ("$(date +%s) - 60", "$(date +%s) - 300"),
    ]);
}

/// Holds the tutorial before it stops its broker, and looks at the web UI meanwhile.
fn follow_and_look(replacements: &[(&str, &str)]) {
    let http = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let address = http.to_string();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let held = directory.path().join("held");
    let hold = format!(
        "touch '{0}'; while [ -e '{0}' ]; do sleep 0.1; done; {CLEAN_UP}",
        held.display()
    );
    let mut replacements = replacements.to_vec();
    replacements.extend([("127.0.0.1:9644", &*address), (CLEAN_UP, &*hold)]);
    thread::scope(|scope| {
        let reader = scope.spawn(|| follow_with("tutorial.md", &replacements));
        // The shell goes on when the directory is removed, also after a failed check.
        let _directory = directory;
        poll(TIME_MAX, || {
            (held.exists() || reader.is_finished()).then_some(())
        });
        if reader.is_finished() {
            // The tutorial was skipped, or it failed and the scope reports that.
            return;
        }
        expect_chart(http, "revenue", "revenue", DEFAULT_RANGE, 2612.5);
        expect_firing(http, "birch has an order of 2500");
    });
}

#[test]
fn the_tutorial_has_the_commands_that_these_tests_replace() {
    let tutorial = include_str!("../../docs/tutorial.md");
    for text in [CLEAN_UP, "start=$(($(date +%s)", "$(date +%s) - 60"] {
        assert_eq!(tutorial.matches(text).count(), 1, "{text}");
    }
}
