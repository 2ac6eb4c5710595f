//! `broker rebalance` and `broker remove` on running clusters.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    DescribeConfigsRequest, DescribeQuorumRequest, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest,
};
use streamgauge_tests::broker::{only_streamgauge, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{Finished, poll, run_with_input, spawn_logged, wait};
use streamgauge_tests::requests::text;

use crate::workload::{Clients, TOPIC, Workload};

const TIME_MAX: Duration = Duration::from_secs(180);
const SETTINGS: [&str; 2] = ["broker.rack=rack-{id}", "offsets.topic.num.partitions=6"];
const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;

fn command(cluster: &Cluster, arguments: &str) -> Command {
    let mut command = streamgauge();
    command.args(arguments.split_whitespace());
    command.args(["-b", &cluster.bootstrap()]);
    if arguments.starts_with("broker re") && !arguments.contains("--min-free-percent") {
        // The tests' disk may be nearly full.
        command.arg("--min-free-percent=0");
    }
    command
}

fn attempt(cluster: &Cluster, arguments: &str) -> Finished {
    run_with_input(command(cluster, arguments), b"", TIME_MAX)
}

fn call(cluster: &Cluster, arguments: &str) -> String {
    attempt(cluster, arguments).expect_success(arguments)
}

fn call_json(cluster: &Cluster, arguments: &str) -> Value {
    serde_json::from_str(&call(cluster, &format!("{arguments} --format json"))).expect("JSON")
}

fn assert_refused(cluster: &Cluster, arguments: &str, reason: &str) {
    let Finished { status, stderr, .. } = attempt(cluster, arguments);
    assert!(
        !status.success() && stderr.contains(reason),
        "{arguments}: {stderr}"
    );
}

fn produce(cluster: &Cluster, topic: &str, lines: &[u8]) {
    let command = command(cluster, &format!("produce {topic}"));
    run_with_input(command, lines, TIME_MAX).expect_success("produce");
}

fn join(cluster: &mut Cluster, id: i32) {
    cluster.join(id);
    cluster.wait_until_whole();
}

fn voters(cluster: &Cluster) -> Vec<i32> {
    let log = TopicData::default()
        .with_topic_name(text("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![log]);
    let log = poll(TIME_MAX, || {
        let mut answer = cluster.ask(cluster.controller(), 2, &request)?;
        answer.topics.pop()?.partitions.pop()
    });
    let voters = log.expect("a quorum").current_voters;
    let mut voters = Vec::from_iter(voters.iter().map(|it| it.replica_id.0));
    voters.sort_unstable();
    voters
}

fn assignment(cluster: &Cluster, id: i32) -> Value {
    let controller = cluster.http_address(cluster.controller());
    get_json(controller, &format!("/api/brokers/{id}/assignment"))
}

/// The target replicas of the partitions that are being reassigned.
fn moving(cluster: &Cluster) -> BTreeMap<String, Vec<i32>> {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let answer = poll(TIME_MAX, || {
        let answer = cluster.ask(cluster.controller(), 0, &request);
        answer.filter(|answer| answer.error_code == 0)
    });
    let mut moving = BTreeMap::new();
    for topic in answer.expect("reassignments").topics {
        for it in topic.partitions {
            let target = it
                .replicas
                .iter()
                .filter(|id| !it.removing_replicas.contains(id));
            let name = format!("{}-{}", topic.name.as_str(), it.partition_index);
            moving.insert(name, target.map(|id| id.0).collect());
        }
    }
    moving
}

/// The dynamic configs of a topic, or with "" those of all brokers, as `name=value`.
fn overrides(cluster: &Cluster, kind: i8, name: &str) -> Vec<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = poll(TIME_MAX, || {
        cluster
            .ask(cluster.controller(), 4, &request)?
            .results
            .pop()
    });
    let configs = result.expect("configs").configs.into_iter();
    let dynamic = configs.filter(|it| it.config_source <= 3);
    Vec::from_iter(dynamic.map(|it| format!("{}={}", it.name, it.value.unwrap_or_default())))
}

#[test]
fn a_broker_is_added_and_the_controller_removed_while_clients_write() {
    let mut cluster = Cluster::start_prepared("cluster-rebalance", &SETTINGS, |_, _| ());
    let Some(mut workload) = Workload::start(&cluster, Clients::Librdkafka) else {
        return;
    };
    assert_refused(&cluster, "broker remove 3", "too few brokers");
    assert_refused(&cluster, "broker remove 9", "not registered");
    join(&mut cluster, 4);
    let plan = call_json(&cluster, "broker rebalance --dry-run");
    assert_ne!(plan["moves"], json!([]));
    assert_eq!(assignment(&cluster, 4)["replicas"], 0);

    let result = call_json(&cluster, "broker rebalance --throttle 100MB");
    for measure in ["replicas", "leaders"] {
        let brokers = result["brokers"].as_array().expect("brokers").iter();
        let counts = brokers.map(|it| it[measure].as_u64().expect("a count"));
        assert!(
            counts.clone().max() <= counts.min().map(|min| min + 1),
            "{result}"
        );
    }
    assert!(
        cluster
            .partitions(TOPIC)
            .iter()
            .any(|it| it.replica_nodes[0].0 == 4)
    );
    workload.wait_until_written("the rebalance");

    let leaving = Some(cluster.controller())
        .filter(|id| *id != 4)
        .unwrap_or(1);
    let remove = format!("broker remove {leaving}");
    assert!(call(&cluster, &remove).contains("It can be switched off"));
    let staying = Vec::from_iter((1..=4).filter(|id| *id != leaving));
    assert_eq!(voters(&cluster), staying);
    cluster.create_topic("later", 4);
    assert_eq!(assignment(&cluster, leaving)["replicas"], 0);

    cluster.lose(leaving);
    cluster.wait_until_whole();
    assert_eq!(call_json(&cluster, &remove)["outcome"], "removed");
    assert_eq!(overrides(&cluster, RESOURCE_BROKER, ""), [""; 0]);
    assert_eq!(overrides(&cluster, RESOURCE_TOPIC, TOPIC), [""; 0]);
    workload.wait_until_written("the removal");
    assert_eq!(workload.failed(), Vec::<String>::new());
    workload.finish(&mut cluster);
}

#[test]
fn a_removed_broker_joins_again_on_its_directory() {
    if only_streamgauge("broker remove") {
        return;
    }
    let mut cluster = Cluster::start_prepared("rebalance-return", &SETTINGS, |_, _| ());
    join(&mut cluster, 4);
    assert!(call(&cluster, "broker remove 2").contains("It can be switched off"));
    cluster.stop(2);
    let is_removed = || {
        attempt(&cluster, "broker remove 2 --format json")
            .stdout
            .contains("\"removed\"")
    };
    assert!(poll(TIME_MAX, || is_removed().then_some(())).is_some());
    cluster.launch(2);
    cluster.wait_until_whole();
    call(&cluster, "topic create later --replication-factor 4");
}

#[test]
fn a_throttle_does_not_hold_back_an_old_replica() {
    if only_streamgauge("broker remove") {
        return;
    }
    let mut cluster = Cluster::start_prepared("rebalance-old-replica", &SETTINGS, |_, _| ());
    cluster.create_topic("t", 1);
    produce(&cluster, "t", &noise(8_000));
    join(&mut cluster, 4);
    let is_moving = |_: &str| moving(&cluster).contains_key("t-0");
    let mut remove = start(
        &cluster,
        "remove.log",
        "broker remove 3 --throttle 1KB",
        is_moving,
    );
    remove
        .kill()
        .and_then(|()| remove.wait())
        .expect("the command ends");
    let await_in_sync = |cluster: &Cluster, wanted: bool| {
        let has_it = || {
            cluster
                .partitions("t")
                .iter()
                .any(|it| it.isr_nodes.contains(&2.into()))
        };
        assert!(poll(TIME_MAX, || (has_it() == wanted).then_some(())).is_some());
    };
    cluster.stop(2);
    produce(&cluster, "t", &noise(8_000));
    await_in_sync(&cluster, false);
    cluster.launch(2);
    await_in_sync(&cluster, true);
    assert!(moving(&cluster).contains_key("t-0"));
}

/// Lines of 1,000 bytes that compress badly.
fn noise(count: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let letter = |at| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        if at % 1_000 == 999 {
            b'\n'
        } else {
            b'0' + (state >> 58) as u8
        }
    };
    (0..count * 1_000).map(letter).collect()
}

/// Starts a command, and waits until `is_ready` accepts its output.
fn start(cluster: &Cluster, name: &str, arguments: &str, is_ready: impl Fn(&str) -> bool) -> Child {
    let log = cluster.scratch_dir().join(name);
    let child = spawn_logged(command(cluster, arguments), &log);
    let said = || fs::read_to_string(&log).unwrap_or_default();
    let ready = poll(TIME_MAX, || is_ready(&said()).then_some(()));
    assert!(ready.is_some(), "{arguments}: {}", said());
    child
}

fn assert_ends(cluster: &Cluster, name: &str, mut child: Child, succeeds: bool, last: &str) {
    let status = wait(&mut child, TIME_MAX).expect("the command ends");
    let said = fs::read_to_string(cluster.scratch_dir().join(name)).expect("a log");
    assert!(
        status.success() == succeeds && said.contains(last),
        "{said}"
    );
}

#[test]
fn a_throttled_removal_is_killed_continued_and_cancelled_beside_another_reassignment() {
    const OTHERS_RATE: &str = "follower.replication.throttled.rate";
    const OTHERS_LIST: &str = "follower.replication.throttled.replicas=0:3";
    if only_streamgauge("clusters of its own") {
        return;
    }
    let mut cluster = Cluster::start_prepared("cluster-removal", &SETTINGS, |_, _| ());
    for (topic, partitions) in [("big", 3), ("doomed", 1), ("others", 1)] {
        cluster.create_topic(topic, partitions);
        produce(&cluster, topic, &noise(6_000 * partitions as usize));
    }
    cluster.reassign("others", 0, Some(&[2]));
    cluster.wait_until_moved(TIME_MAX);
    join(&mut cluster, 4);
    assert_refused(
        &cluster,
        "broker remove 1 --min-free-percent 100",
        "has room",
    );

    // Somebody else has a throttled reassignment, and a throttle on one of our topics.
    let set_others_rate = |cluster: &Cluster, rate: &str| {
        let config = AlterableConfig::default()
            .with_name(text(OTHERS_RATE))
            .with_value(Some(text(rate)));
        let resource = AlterConfigsResource::default()
            .with_resource_type(RESOURCE_BROKER)
            .with_resource_name(text("3"))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let set = || {
            cluster
                .ask(3, 1, &request)
                .filter(|it| it.responses[0].error_code == 0)
        };
        poll(TIME_MAX, set).expect("the rate is set");
    };
    set_others_rate(&cluster, "100");
    for topic in ["big", "others"] {
        call(
            &cluster,
            &format!("topic alter {topic} --config {OTHERS_LIST}"),
        );
    }
    cluster.reassign("others", 0, Some(&[3]));
    let others = BTreeMap::from([("others-0".to_owned(), vec![3])]);
    let large = |cluster: &Cluster| {
        let names = moving(cluster).into_keys();
        names
            .filter(|it| it.starts_with("big") || it.starts_with("doomed"))
            .count()
    };

    let slowly = "broker remove 1 --throttle 100";
    let mut first = start(
        &cluster,
        "first",
        &format!("{slowly} --max-moves 2"),
        |said| said.contains("partitions, ") && large(&cluster) == 2,
    );
    first.kill().expect("killed");
    first.wait().expect("reaped");
    assert_eq!(moving(&cluster).len(), 3);
    assert_refused(
        &cluster,
        "broker rebalance",
        "`streamgauge broker remove 1` is unfinished",
    );
    let second = start(&cluster, "second", "broker remove 1", |said| {
        said.contains("throttled to 100") && said.contains("partitions, ")
    });
    let third = start(&cluster, "third", slowly, |said| {
        said.contains("partitions, ")
    });
    assert_ends(&cluster, "second", second, false, "taken over");
    assert!(call(&cluster, "broker remove 1 --cancel").contains("takes new replicas again"));
    assert_ends(&cluster, "third", third, false, "ended by another process");
    assert_eq!(moving(&cluster), others);
    assert_eq!(overrides(&cluster, RESOURCE_BROKER, ""), [""; 0]);
    assert_eq!(overrides(&cluster, RESOURCE_TOPIC, "big"), [OTHERS_LIST]);
    let holds = |it: &Vec<_>| it.len() == 3 && it.contains(&1.into());
    assert!(
        cluster
            .partitions("big")
            .iter()
            .all(|it| holds(&it.replica_nodes))
    );

    // Topics come and go, and the controller fails, while the moves are under way.
    let fourth = start(&cluster, "fourth", slowly, |_| large(&cluster) == 4);
    cluster.delete_topic("doomed");
    cluster.create_topic("later", 4);
    call(&cluster, "topic alter big --partitions 5");
    let controller = cluster.controller();
    cluster.kill(controller);
    cluster.launch(controller);
    cluster.wait_until_whole();
    let said = call(&cluster, "broker remove 1 --throttle 1GB");
    assert!(said.contains("It can be switched off"), "{said}");
    assert!(
        said.contains(&format!("Broker 3 already has {OTHERS_RATE}=100,")),
        "{said}"
    );
    assert_ends(&cluster, "fourth", fourth, false, "another process");
    assert_eq!(moving(&cluster), others);
    assert_eq!(overrides(&cluster, RESOURCE_TOPIC, "big"), [OTHERS_LIST]);
    assert_eq!(
        overrides(&cluster, RESOURCE_BROKER, ""),
        ["streamgauge.cordoned.brokers=1"]
    );
    for partition in [cluster.partitions("big"), cluster.partitions("later")].concat() {
        let mut replicas = Vec::from_iter(partition.replica_nodes.iter().map(|id| id.0));
        replicas.sort_unstable();
        assert_eq!(replicas, [2, 3, 4]);
    }
    cluster.lose(1);
    let read = call(
        &cluster,
        "consume big --from-beginning --max-messages 18000",
    );
    assert_eq!(read.lines().count(), 18_000);
}

#[test]
fn a_lost_broker_and_a_witness_are_removed_while_a_job_counts() {
    if only_streamgauge("clusters of its own") {
        return;
    }
    let mut cluster = Cluster::start_prepared("cluster-lost", &SETTINGS, |_, _| ());
    cluster.create_topic("orders", 3);
    for (topic, replicas) in [("pair", &[2, 3][..]), ("alone", &[1])] {
        cluster.create_topic(topic, 1);
        cluster.reassign(topic, 0, Some(replicas));
    }
    cluster.wait_until_moved(TIME_MAX);
    let mut orders = 0;
    let mut order_and_count = |cluster: &Cluster| {
        produce(
            cluster,
            "orders",
            "{\"shop\":\"a\"}\n".repeat(1_000).as_bytes(),
        );
        if orders == 0 {
            let mut apply = command(cluster, "apply --topic totals --from earliest");
            apply.args(["-e", "SELECT shop, COUNT(*) AS n FROM orders GROUP BY shop"]);
            run_with_input(apply, b"", TIME_MAX).expect_success("apply");
        }
        orders += 1_000;
        let mut rows = String::new();
        let counted = poll(TIME_MAX, || {
            rows = attempt(cluster, "topic rows totals").stdout;
            rows.contains(&orders.to_string()).then_some(())
        });
        assert!(counted.is_some(), "not {orders} in {rows}");
    };
    order_and_count(&cluster);

    join(&mut cluster, 4);
    cluster.lose(1);
    cluster.wait_until_whole();
    assert_refused(&cluster, "broker rebalance", "broker 1 is down");
    assert_refused(&cluster, "broker remove 1", "alone-0 has no leader");
    cluster.delete_topic("alone");
    assert!(call(&cluster, "broker remove 1").contains("Broker 1 is removed"));
    assert_eq!(voters(&cluster), [2, 3, 4]);
    order_and_count(&cluster);

    // A new broker asks only the initial voters, and joins although none of them is the controller.
    let is_controller = poll(TIME_MAX, || {
        let controller = cluster.controller();
        if NODES.contains(&controller) {
            cluster.stop(controller);
            cluster.launch(controller);
            cluster.wait_until_whole();
        }
        (controller == 4).then_some(())
    });
    assert!(is_controller.is_some());
    join(&mut cluster, 5);

    let is_witness = || (assignment(&cluster, 4)["witnesses"] == 1).then_some(());
    poll(TIME_MAX, is_witness).expect("broker 4 is the witness of the pair");
    assert!(call(&cluster, "broker remove 4 --throttle 100MB").contains("It can be switched off"));
    assert_eq!(assignment(&cluster, 5)["witnesses"], 1);
    // The pair needs its new witness now, and the metadata its new voter.
    cluster.lose(4);
    cluster.kill(2);
    produce(&cluster, "pair", b"still writable\n");
    order_and_count(&cluster);
}
