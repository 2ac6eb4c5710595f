//! A cluster that began as one broker.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use streamgauge_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, latest_output, poll, run_with_input};
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(120);

#[test]
fn internal_topics_get_more_replicas_when_brokers_join() {
    if only_streamgauge("clusters of its own") {
        return;
    }
    let voters = format!("controller.quorum.voters=1@127.0.0.1:{}", free_port());
    let start = |id: i32| {
        let (node, peer) = (
            format!("node.id={id}"),
            format!("streamgauge.peer.listener=127.0.0.1:{}", free_port()),
        );
        let settings = [
            &voters,
            &node,
            &peer,
            "offsets.topic.num.partitions=2",
            "transaction.state.log.num.partitions=2",
            "streamgauge.metrics.topic.interval.ms=1000",
            NO_DISK_ALERT,
        ];
        Broker::start_with(&format!("growth-{id}"), &settings)
    };
    let initial_voter = start(1);
    let mut wire = Wire::connect_for(initial_voter.address(), TIME_MAX);
    for kind in [0, 1] {
        wire.ask(2, &FindCoordinatorRequest::default().with_key_type(kind));
    }
    let mut all_have = |replicas: usize| {
        let topics = wire
            .ask(9, &MetadataRequest::default().with_topics(None))?
            .topics;
        let in_sync = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.isr_nodes.len());
        // The fifth partition is that of the metrics topic.
        in_sync.eq([replicas; 5]).then_some(())
    };
    poll(TIME_MAX, || all_have(1)).expect("one replica each");
    let _joined = [start(2), start(3)];
    poll(TIME_MAX, || all_have(3)).expect("three replicas each");
    let saved = || fs::read_to_string(initial_voter.data_dir().join("peer-addresses")).ok();
    poll(TIME_MAX, || saved().filter(|saved| saved.contains("\"3\"")))
        .expect("the addresses are saved");
}

fn attempt(broker: &Broker, arguments: &str, input: &[u8]) -> Finished {
    let mut command = streamgauge();
    command.args(arguments.split_whitespace());
    command.args(["-b", &broker.bootstrap()]);
    run_with_input(command, input, TIME_MAX)
}

/// Repeats a command until its output has this text.
fn repeat_until(broker: &Broker, arguments: &str, text: &str) {
    let mut said = String::new();
    let found = poll(TIME_MAX, || {
        let Finished { stdout, stderr, .. } = attempt(broker, arguments, b"");
        said = stdout + stderr.as_str();
        said.contains(text).then_some(())
    });
    assert!(found.is_some(), "{arguments}: {said}");
}

fn wait_for_line(broker: &Broker, text: &str) {
    let log = broker.scratch_dir().join("broker.log");
    let found = poll(TIME_MAX, || {
        latest_output(&log).contains(text).then_some(())
    });
    assert!(found.is_some(), "no '{text}' in {}", broker.log_tail());
}

#[test]
fn a_broker_joins_through_a_current_one_after_the_last_initial_voter_is_removed() {
    const SERVES: &str = "the page is at";
    if only_streamgauge("clusters of its own") {
        return;
    }
    let peers = [1, 2, 3, 4, 5].map(|id| (id, format!("127.0.0.1:{}", free_port())));
    let peers = BTreeMap::from(peers);
    let start = |id: i32, more: &[&str]| {
        let own = [
            format!("node.id={id}"),
            format!("controller.quorum.voters=1@{}", peers[&1]),
            format!("streamgauge.peer.listener={}", peers[&id]),
        ];
        let mut settings = Vec::from_iter(own.iter().map(String::as_str));
        settings.extend(["streamgauge.metrics.topic.interval.ms=0", NO_DISK_ALERT]);
        settings.extend_from_slice(more);
        Broker::start_with(&format!("succession-{id}"), &settings)
    };
    let mut initial_voter = start(1, &[]);
    wait_for_line(&initial_voter, SERVES);
    attempt(&initial_voter, "topic create kept --partitions 1", b"").expect_success("create");
    attempt(&initial_voter, "produce kept", b"from the founder\n").expect_success("produce");
    let mut others = [2, 3, 4].map(|id| start(id, &[]));
    for other in &others {
        wait_for_line(other, SERVES);
    }

    let remove = "broker remove 1 --min-free-percent=0";
    repeat_until(&others[0], &format!("{remove} --dry-run"), "serve --join");
    repeat_until(&others[0], remove, "It can be switched off");
    initial_voter.stop();
    repeat_until(&others[0], remove, "Broker 1 is removed");

    // While nobody responds, the new broker takes no identity.
    others[2].stop();
    let join = format!("streamgauge.peer.join=4@{}", peers[&4]);
    let mut new = start(5, &[join.as_str()]);
    wait_for_line(&new, "no connection to a broker");
    assert!(!new.data_dir().join("meta.properties").exists());
    others[2].restart();
    wait_for_line(&new, SERVES);
    let consume = "consume kept --from-beginning --max-messages 1";
    repeat_until(&new, consume, "from the founder");

    new.kill();
    fs::remove_dir_all(new.data_dir()).expect("removed");
    new.restart();
    wait_for_line(&new, "it copies its replicas");
    wait_for_line(&new, SERVES);
    repeat_until(&new, consume, "from the founder");
}
