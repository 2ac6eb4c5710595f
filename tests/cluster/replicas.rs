//! A cluster replicates by default, and a command raises the replicas of existing topics.

use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::{poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

fn say(cluster: &Cluster, arguments: &str, input: &str) {
    let mut command = streamgauge();
    command.args(arguments.split(' ')).arg("-b");
    command.arg(cluster.address(1).to_string());
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments);
}

fn await_replicas(cluster: &Cluster, topics: &[&str], count: usize) {
    for topic in topics {
        let found = poll(TIME_MAX, || {
            let known = cluster.metadata(1, Some(topic))?.topics.pop()?.partitions;
            let has_all = known.iter().all(|it| it.replica_nodes.len() == count);
            (has_all && !known.is_empty()).then_some(())
        });
        assert!(found.is_some(), "{topic}\n{}", cluster.log_tail(1));
    }
}

#[test]
fn topics_and_jobs_get_three_replicas_even_before_the_third_broker_starts() {
    let mut cluster = Cluster::start_without("cluster-default-replicas", 3);
    say(&cluster, "produce events", "{}\n");
    let job = |topic| format!("{{ topic: {topic}, from: {{ topic: events }}, select: [a] }}");
    say(&cluster, "apply -f -", &job("new"));
    await_replicas(&cluster, &["events", "new", "__aggregation-new"], 3);

    say(&cluster, "topic create old --replication-factor 1", "");
    say(&cluster, "apply -f -", &job("old"));
    await_replicas(&cluster, &["old", "__aggregation-old"], 1);
    cluster.launch(3);
    cluster.wait_until_whole();
    say(&cluster, "topic alter old --replication-factor 3", "");
    await_replicas(&cluster, &["old", "__aggregation-old"], 3);
    for topic in ["events", "old"] {
        cluster.wait_until_in_sync(topic, TIME_MAX);
    }
}
