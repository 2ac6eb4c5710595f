//! Brokers fail, and their alerts get through even if the notifier fails with them.

use streamgauge_tests::broker::{Broker, free_port, only_streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};

use super::pager::{Pager, TIME_MAX, wait_for_alerts, wait_until_told};
use super::shop::run_on;

const STATE_TOPIC: &str = "__alert_state";
const DELAY_MS: u32 = 6_000;
/// Without the metrics topic, a test knows all partitions.
const NO_METRICS: &str = "streamgauge.metrics.topic.interval.ms=0";

fn start(name: &str, pager: &Pager, more: &[&str]) -> Cluster {
    let settings = pager.settings(&[&[NO_METRICS], more].concat());
    let cluster = Cluster::start_prepared(name, &settings, |_, _| ());
    pager.expect_heartbeat();
    cluster
}

fn each(status: &str, alerts: &[&str], broker: i32) -> Vec<String> {
    let texts = alerts.iter();
    Vec::from_iter(texts.map(|alert| format!("{status} {alert} {broker}")))
}

#[test]
fn the_loss_of_the_notifiers_leader_and_then_of_its_majority_pages_once_each() {
    if only_streamgauge("alerts") {
        return;
    }
    let pager = Pager::new(DELAY_MS);
    let mut cluster = start("outage-majority", &pager, &[]);
    cluster.wait_until_in_sync(STATE_TOPIC, TIME_MAX);
    let first = cluster.leader(STATE_TOPIC, 0);
    cluster.kill(first);
    let of_first = ["BrokerDown", "PartitionsUnderReplicated"];
    pager.expect(&each("firing", &of_first, first));
    pager.expect_heartbeat();

    // The follower goes, so the survivor has the latest state whenever its last round was.
    let survivor = cluster.leader(STATE_TOPIC, 0);
    let second = NODES.into_iter().find(|id| ![first, survivor].contains(id));
    let second = second.expect("a third broker");
    let http = cluster.http_address(survivor);
    wait_until_told(http, 2);
    pager.expect_heartbeat();
    pager.expect_heartbeat();
    cluster.kill(second);
    pager.expect(&[
        &format!("firing BrokerDown {second}"),
        "firing NotifierDown",
    ]);
    pager.heartbeats.taken();
    wait_until_told(http, 4);

    cluster.launch(first);
    cluster.launch(second);
    let mut over = each("resolved", &of_first, first);
    over.push(format!("resolved BrokerDown {second}"));
    over.push("resolved NotifierDown".to_owned());
    pager.expect(&over);
    pager.expect_heartbeat();
}

#[test]
fn the_broker_with_the_notifiers_only_replica_pages_unless_it_is_silenced() {
    if only_streamgauge("alerts") {
        return;
    }
    let pager = Pager::new(DELAY_MS);
    let settings = ["offsets.topic.replication.factor=1"];
    let mut cluster = start("outage-replica", &pager, &settings);
    let silence = |bootstrap: &str, alert: &str| {
        let command = ["alert", "silence", "add", alert, "--for", "1h"];
        run_on(bootstrap, &command, "").expect_success("alert silence add");
    };
    silence(&cluster.bootstrap(), "PartitionsOffline");
    // The other brokers copy the silence within two rounds, each of half a second.
    (0..4).for_each(|_| pager.expect_heartbeat());
    let holder = cluster.leader(STATE_TOPIC, 0);
    cluster.kill(holder);
    pager.expect(&[
        &format!("firing BrokerDown {holder}"),
        "firing NotifierDown",
    ]);
    pager.heartbeats.taken();
    for id in cluster.ready() {
        wait_until_told(cluster.http_address(id), 3);
    }
    let other = cluster.ready()[1];
    silence(&cluster.address(other).to_string(), "DiskNearlyFull");
    assert_eq!(pager.heartbeats.taken().len(), 0, "the notifier is down");

    cluster.launch(holder);
    pager.expect(&[
        &format!("resolved BrokerDown {holder}"),
        "resolved NotifierDown",
    ]);
    pager.expect_heartbeat();
    let list = ["alert", "silence", "list"];
    let silences = run_on(&cluster.bootstrap(), &list, "").expect_success("alert silence list");
    for alert in ["PartitionsOffline", "DiskNearlyFull"] {
        assert_eq!(silences.matches(alert).count(), 1, "{silences}");
    }
}

#[test]
fn a_rolling_restart_neither_pages_nor_repeats_an_alert() {
    if only_streamgauge("alerts") {
        return;
    }
    let pager = Pager::new(20_000);
    let settings = ["streamgauge.metrics.topic.interval.ms=1000"];
    let mut cluster = start("outage-rolling", &pager, &settings);
    cluster.create_topic("events", 3);
    let bootstrap = cluster.bootstrap();
    let job = "topic: sums\nfrom: { topic: events }\naggregate: { n: count(*) }\n";
    let orphan = job.replace("sums", "orphan").replace("events", "gone");
    cluster.create_topic("gone", 1);
    run_on(
        &bootstrap,
        &["apply", "-f", "-"],
        &format!("{job}---\n{orphan}"),
    )
    .expect_success("apply");
    cluster.delete_topic("gone");
    pager.expect(&["firing JobStopped orphan"]);
    wait_until_told(cluster.http_address(1), 1);
    for id in NODES.repeat(2) {
        cluster.stop(id);
        cluster.launch(id);
        cluster.wait_until_whole();
        cluster.wait_until_in_sync(STATE_TOPIC, TIME_MAX);
        cluster.wait_until_in_sync("events", TIME_MAX);
        pager.expect_heartbeat();
    }
    run_on(&bootstrap, &["topic", "delete", "orphan"], "").expect_success("topic delete");
    pager.expect(&["resolved JobStopped orphan"]);
}

#[test]
fn a_broker_that_has_joined_a_single_one_reports_its_loss_without_any_set_up() {
    if only_streamgauge("alerts") {
        return;
    }
    let voters = format!("controller.quorum.voters=1@127.0.0.1:{}", free_port());
    let delay = format!("streamgauge.alert.delay.ms={DELAY_MS}");
    let start = |id: i32| {
        let node = format!("node.id={id}");
        let peer = format!("streamgauge.peer.listener=127.0.0.1:{}", free_port());
        let settings = [voters.as_str(), &delay, &node, &peer];
        Broker::start_with(&format!("outage-grown-{id}"), &settings)
    };
    let mut initial_voter = start(1);
    let joined = start(2);
    let http = joined.http_address();
    let has_initial_voter_down = |alerts: &[serde_json::Value]| {
        let mut alerts = alerts.iter();
        alerts.any(|it| it["alert"] == "BrokerDown" && it["labels"]["broker"] == "1")
    };
    initial_voter.kill();
    wait_for_alerts(http, has_initial_voter_down);
    initial_voter.restart();
    wait_for_alerts(http, |alerts| !has_initial_voter_down(alerts));
}
