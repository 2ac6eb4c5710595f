//! `streamgauge recover`, after a majority is lost for good.

use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::{Finished, poll, run, run_with_input};
use streamgauge_tests::replica;

use crate::workload::{Clients, TOPIC, Workload};

const TIME_MAX: Duration = Duration::from_secs(60);

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow("operations/recovery.md");
}

/// Broker 3 is lost first. So broker 1 has all that is acknowledged, and nothing may be missing.
#[test]
fn a_history_through_the_loss_of_a_majority_is_true() {
    let mut cluster = Cluster::start("cluster-majority");
    let Some(mut workload) = Workload::start(&cluster, Clients::Librdkafka) else {
        return;
    };
    cluster.wait_until_in_sync("__consumer_offsets", TIME_MAX);
    cluster.lose(3);
    workload.wait_until_written("the loss of a broker");
    // A broker without a majority lists only the others, and librdkafka can then forget it for
    // good.
    cluster.kill(1);
    cluster.lose(2);
    recover(&cluster, &[1], &["--execute"]).expect_success("recover");
    cluster.launch(1);
    workload.wait_until_written("the recovery");

    cluster.join(4);
    cluster.wait_until_whole();
    cluster.replication_factor = 2;
    for partition in cluster.partitions(TOPIC) {
        cluster.reassign(TOPIC, partition.partition_index, Some(&[4, 1]));
    }
    cluster.wait_until_moved(TIME_MAX);
    workload.wait_until_written("the moves to a new broker");
    workload.finish(&mut cluster);
}

#[test]
fn each_partition_goes_on_from_its_best_copy() {
    let mut cluster = Cluster::start("cluster-recovery");
    cluster.join(4);
    cluster.wait_until_whole();
    let topics: [(&str, &[i32]); 7] = [
        ("wide", &[1, 2, 3, 4]),
        ("behind", &[2, 3, 4]),
        // The witness is the next broker after the second replica: 4, 1 and 3.
        ("pair", &[1, 3]),
        ("pair-behind", &[2, 4]),
        ("pair-unwitnessed", &[4, 2]),
        ("gone", &[2, 3]),
        ("untouched", &[1, 4]),
    ];
    for (topic, replicas) in topics {
        cluster.create_topic(topic, 1);
        cluster.reassign(topic, 0, Some(replicas));
    }
    cluster.wait_until_moved(TIME_MAX);
    for (topic, _) in topics {
        produce(&cluster, topic, "first");
    }
    wait_for(&cluster, 4, "behind", "first");
    // Broker 4 misses records and metadata.
    cluster.kill(4);
    cluster.create_topic("late", 1);
    cluster.reassign("late", 0, Some(&[1, 2, 3]));
    cluster.wait_until_moved(TIME_MAX);
    for topic in ["wide", "behind", "late", "pair-behind"] {
        produce(&cluster, topic, "second");
    }
    wait_for(&cluster, 1, "late", "second");
    cluster.kill(2);
    cluster.lose(3);

    let refusal = |finished: Finished| (!finished.status.success()).then_some(finished.stderr);
    let said = refusal(recover(&cluster, &[1, 4], &["--execute"]));
    assert!(said.is_some_and(|said| said.contains("must be stopped")));
    cluster.kill(1);
    let said = refusal(recover(&cluster, &[1], &["--execute"]));
    assert!(said.is_some_and(|said| said.contains("also has brokers [4]")));
    for options in [&[][..], &["--execute"]] {
        let said = recover(&cluster, &[4, 1], options).expect_success("recover");
        let words = said.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected = "behind-0 4 1 the newest may be lost gone-0 - 0 all lost; begins empty \
                        late-0 1 1 the newest may be lost pair-0 1 1 complete \
                        pair-behind-0 4 1 the newest may be lost \
                        pair-unwitnessed-0 4 1 the newest may be lost wide-0 1 2 complete";
        assert!(words.contains(expected), "{said}");
    }
    recover(&cluster, &[1, 4], &["--execute"]).expect_success("a second run");

    cluster.launch(1);
    cluster.launch(4);
    cluster.wait_until_moved(TIME_MAX);
    cluster.launch(2);
    let ended = cluster.wait_for_end(2, TIME_MAX);
    assert!(
        ended.is_some_and(|status| !status.success()),
        "a lost broker is taken back"
    );

    // A new broker learns the members from the logs, and comes to hold each partition alone.
    cluster.join(5);
    let is_there = || (cluster.metadata(5, None)?.brokers.len() == 3).then_some(());
    assert!(
        poll(TIME_MAX, is_there).is_some(),
        "{}",
        cluster.log_tail(5)
    );
    wait_for(&cluster, 4, "wide", "second");
    let restored: [(&str, &[&str]); 8] = [
        ("wide", &["first", "second", "third"]),
        ("behind", &["first", "third"]),
        ("pair", &["first", "third"]),
        ("pair-behind", &["first", "third"]),
        ("pair-unwitnessed", &["first", "third"]),
        ("gone", &["third"]),
        ("untouched", &["first", "third"]),
        ("late", &["second", "third"]),
    ];
    for (topic, _) in restored {
        cluster.reassign(topic, 0, Some(&[5]));
    }
    cluster.wait_until_moved(TIME_MAX);
    for (topic, _) in restored {
        produce(&cluster, topic, "third");
    }
    cluster.stop(5);
    for (topic, values) in restored {
        let held = replica::records(&cluster.data_dir(5).join(format!("{topic}-0")));
        let held: Vec<String> = held.into_iter().map(|record| record.value).collect();
        assert_eq!(held, values, "{topic}");
    }
}

fn recover(cluster: &Cluster, left: &[i32], options: &[&str]) -> Finished {
    let mut command = streamgauge();
    command.args(["recover", "--lost", "2,3"]).args(options);
    command.args(left.iter().map(|id| cluster.data_dir(*id)));
    run(command, TIME_MAX)
}

fn produce(cluster: &Cluster, topic: &str, value: &str) {
    let mut produce = streamgauge();
    produce.args(["produce", topic, "-b", &cluster.address(1).to_string()]);
    run_with_input(produce, value.as_bytes(), TIME_MAX).expect_success("produce");
}

/// Waits until the log of a running broker has a value.
fn wait_for(cluster: &Cluster, id: i32, topic: &str, value: &str) {
    let segment = cluster
        .data_dir(id)
        .join(format!("{topic}-0/{:020}.log", 0));
    let holds = poll(TIME_MAX, || {
        let bytes = std::fs::read(&segment).ok()?;
        String::from_utf8_lossy(&bytes)
            .contains(value)
            .then_some(())
    });
    assert!(holds.is_some(), "{topic}\n{}", cluster.log_tail(id));
}
