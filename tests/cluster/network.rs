//! Brokers in network namespaces of their own, where packets vanish as they do between machines.
//! `network.py` has the scenarios.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{empty_directory, program, streamgauge};
use streamgauge_tests::fetch::{java, lock, missing, python, target_dir};
use streamgauge_tests::process::run;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster");

#[test]
fn a_vanished_leader_causes_no_false_page_and_no_lost_match() {
    run_scenario("vanish");
}

#[test]
fn incidents_are_paged_while_any_link_is_cut() {
    run_scenario("cut");
}

fn run_scenario(name: &str) {
    let (Some(python), Some(java), Some(mut command)) = (python(), java(), namespace()) else {
        return;
    };
    let _turn = lock(&target_dir().join("e2e"), "cluster");
    let directory = empty_directory("e2e", &format!("cluster-network-{name}"));
    command.arg(python).arg("-B");
    command.args([&format!("{HERE}/network.py"), name]);
    command.arg(streamgauge().get_program()).arg(&directory);
    command.arg(java.get_program()).args(java.get_args());
    command.arg(format!("{HERE}/Sender.java"));
    let finished = run(command, Duration::from_secs(600));
    print!("{}", finished.expect_success(name));
    std::fs::remove_dir_all(directory).unwrap();
}

/// A network without a route out. All processes in it end with the first.
fn namespace() -> Option<Command> {
    let unshare = |options: &str| {
        let mut command = program(Path::new("unshare"));
        command.args([options, "--kill-child", "--mount-proc"]);
        command
    };
    let works = |options: &&str| {
        let probe = unshare(options).arg("true").output();
        probe.is_ok_and(|it| it.status.success())
    };
    let options = ["-np", "-rnp"].into_iter().find(works);
    let needed = "a network namespace (root, or `unshare -rn`)";
    (options.map(unshare)).or_else(|| missing(needed, "the tests of network faults"))
}
