//! A new topic never removes the files of another topic, or those of the broker.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);
const SETTINGS: [&str; 2] = ["num.partitions=1", "http.listeners=127.0.0.1:0"];

fn command(broker: &Broker, arguments: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments.split(' '));
    command.args(["--bootstrap-server", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// Links give both spellings one directory, as a file system does that ignores case. The
/// controller's own file system does not, so it accepts the names.
#[test]
fn a_topic_whose_name_differs_only_in_case_leaves_the_other_one_alone() {
    if only_streamgauge("its data directory") {
        return;
    }
    let mut broker = Broker::start_with("names-case", &SETTINGS);
    command(&broker, "topic create orders", "").expect_success("the first topic");
    command(&broker, "produce orders", "kept\n").expect_success("a record");
    for name in ["Orders", "__CLUSTER_METADATA", "RAFT-STATE"] {
        let directory = |name: &str| broker.data_dir().join(format!("{name}-0"));
        symlink(directory(&name.to_lowercase()), directory(name)).expect("a link");
        command(&broker, &format!("topic create {name}"), "").expect_success(name);
    }
    let check = |broker: &Broker| {
        let read = command(
            broker,
            "consume orders --from-beginning -n 1 --timeout 20s",
            "",
        );
        assert_eq!(read.expect_success("the record").trim(), "kept");
        assert!(broker.data_dir().join("raft-state-0/raft-state").exists());
    };
    check(&broker);
    let log = broker.log_tail();
    assert!(log.contains("differs only in case"), "{log}");
    broker.kill_and_restart();
    check(&broker);
    command(&broker, "topic delete Orders", "").expect_success("the deletion");
    // At its start, the broker removes the directories that are named after no topic.
    let stray = broker.data_dir().join("stray-0");
    fs::create_dir(&stray).expect("a directory");
    let metadata = "version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAABw\n";
    fs::write(stray.join("partition.metadata"), metadata).expect("a file");
    broker.kill_and_restart();
    assert!(poll(TIME_MAX, || (!stray.exists()).then_some(())).is_some());
    // A creation waits until that is over.
    command(&broker, "topic create later", "").expect_success("another topic");
    broker.kill_and_restart();
    check(&broker);
}

#[test]
fn names_are_refused_where_their_directories_are_taken() {
    if only_streamgauge("its data directory") {
        return;
    }
    let mut broker = Broker::start_with("names-refused", &SETTINGS);
    let refusal = |broker: &Broker, name: &str| {
        let created = command(broker, &format!("topic create {name}"), "");
        (!created.status.success()).then_some(created.stderr)
    };
    assert!(refusal(&broker, "raft-state").is_some_and(|why| why.contains("Raft state")));
    assert_eq!(refusal(&broker, "orders"), None);
    assert_eq!(refusal(&broker, "ORDERS"), None);
    // By this name the broker finds out that case is ignored.
    symlink("meta.properties", broker.data_dir().join("META.PROPERTIES")).expect("a link");
    broker.kill_and_restart();
    assert!(refusal(&broker, "Orders").is_some_and(|why| why.contains("ignores case")));
}
