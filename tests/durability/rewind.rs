//! A job fails, and says why, if its source is older than its state. A reset mends it.

use std::fs;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::{poll, run, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);
const SETTINGS: [&str; 2] = ["num.partitions=1", "http.listeners=127.0.0.1:0"];
const TABLE: &str = "\
topic: stock
partitions: 1
from: { topic: moves }
group_by: [item]
aggregate: { n: sum(n) }
";
const CAUSE: &str = "partition 0 of source topic 'moves' is older than the job's state";
const REMEDY: &str = "streamgauge job reset stock --from earliest";

/// The command line, for the broker at this address.
struct Commands(String);

impl Commands {
    fn command(&self, line: &str) -> Command {
        let mut command = streamgauge();
        command.args(line.split(' ')).args(["-b", &self.0]);
        command
    }

    fn succeed(&self, line: &str, input: &str) {
        run_with_input(self.command(line), input.as_bytes(), TIME_MAX).expect_success(line);
    }

    fn send(&self, records: usize, n: i64) {
        let line = format!("{{\"item\":\"nut\",\"n\":{n}}}\n");
        self.succeed("produce moves", &line.repeat(records));
    }

    /// Waits until a command prints all of these parts, with single spaces.
    fn expect(&self, line: &str, parts: &[&str]) {
        let mut said = String::new();
        let found = poll(TIME_MAX, || {
            let output = run(self.command(line), TIME_MAX).stdout;
            said = Vec::from_iter(output.split_whitespace()).join(" ") + "\n";
            parts.iter().all(|part| said.contains(part)).then_some(())
        });
        assert!(found.is_some(), "{line}: {parts:?} are not in: {said}");
    }

    fn expect_sum(&self, sum: i64) {
        self.expect("topic rows stock", &[&format!("nut {sum}\n")]);
    }

    fn expect_failure(&self, evidence: &str) {
        self.expect("job describe stock", &["failed", CAUSE, evidence, REMEDY]);
    }
}

/// Starts a broker whose job has read four records, of which its source has kept the first.
fn restored_inconsistently(name: &str, before_restore: &[&str]) -> (Broker, Commands) {
    let mut broker = Broker::start_with(name, &SETTINGS);
    let commands = Commands(broker.bootstrap());
    commands.succeed("topic create moves", "");
    commands.succeed("apply -f -", TABLE);
    commands.send(1, 1);
    broker.stop();
    let source = broker.data_dir().join("moves-0");
    let backup = broker.scratch_dir().join("backup");
    let mut copy = Command::new("cp");
    copy.arg("-a").args([&source, &backup]);
    run(copy, TIME_MAX).expect_success("the copy");
    broker.restart();
    commands.send(3, 10);
    commands.expect_sum(31);
    for line in before_restore {
        commands.succeed(line, "");
    }
    broker.stop();
    fs::remove_dir_all(&source).unwrap();
    fs::rename(&backup, &source).unwrap();
    broker.restart();
    (broker, commands)
}

#[test]
fn a_job_past_the_end_of_its_source_fails_until_it_is_reset() {
    if only_streamgauge("jobs") {
        return;
    }
    let (mut broker, commands) = restored_inconsistently("rewind-end", &[]);
    commands.expect_failure("offset 4 is past the partition's end offset 1");
    commands.send(5, 100);
    broker.kill_and_restart();
    commands.expect_failure("new records have reused the lost offsets");
    commands.succeed("job reset stock --from earliest", "");
    commands.expect_sum(501);
}

#[test]
fn a_paused_job_notices_that_new_records_have_taken_the_lost_offsets() {
    if only_streamgauge("jobs") {
        return;
    }
    let (_broker, commands) = restored_inconsistently("rewind-paused", &["job pause stock"]);
    commands.send(5, 100);
    commands.succeed("job resume stock", "");
    commands.expect_failure("new records have reused the lost offsets");
}

#[test]
fn a_job_fails_after_a_recovery_that_has_lost_its_records() {
    if only_streamgauge("a recovery") {
        return;
    }
    let mut cluster = Cluster::start("rewind-recover");
    let commands = Commands(cluster.address(1).to_string());
    cluster.create_topic("moves", 1);
    cluster.reassign("moves", 0, Some(&[2]));
    cluster.wait_until_moved(TIME_MAX);
    commands.succeed("apply -f -", TABLE);
    commands.send(1, 1);
    commands.expect_sum(1);
    // From now on, broker 1 has all that the job commits.
    cluster.lose(3);
    commands.send(1, 1);
    commands.expect_sum(2);
    cluster.lose(2);
    cluster.kill(1);
    let mut recover = streamgauge();
    recover.args(["recover", "--lost", "2,3", "--execute"]);
    recover.arg(cluster.data_dir(1));
    run(recover, TIME_MAX).expect_success("recover");
    cluster.launch(1);
    commands.expect_failure("offset 2 is past the partition's end offset 0");
    commands.succeed("job reset stock --from earliest", "");
    commands.send(1, 7);
    commands.expect_sum(7);
}
