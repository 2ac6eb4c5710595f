//! Any broker accepts records for any partition, and reports when it is ready.

use std::collections::BTreeSet;

use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::poll;

use crate::*;

#[test]
fn acknowledged_records_survive_the_loss_of_a_leader() {
    if only_streamgauge("HTTP") {
        return;
    }
    let mut cluster = Cluster::start("ingest-cluster");
    cluster.create_topic("t", 6);
    let victim = cluster.leader("t", 0);
    let entry = victim % 3 + 1;
    let address = cluster.http_address(entry);
    let mut acknowledged = BTreeSet::new();
    let mut write = |round: usize| {
        let lines = (0..200).map(|n| format!(r#"{{"id":"{round}-{n}"}}"#));
        let lines: Vec<String> = lines.collect();
        let (status, answer) = post(address, "/topics/t?key=id", &[], lines.join("\n"));
        if status == 200 {
            assert_eq!(answer["partitions"].as_array().unwrap().len(), 6);
            acknowledged.extend(lines);
        }
        status
    };
    assert_eq!(write(0), 200);
    cluster.kill(victim);
    // The broker waits for the new leaders itself.
    assert_eq!(write(1), 200);
    let last = victim % 3 + 1;
    cluster.kill(last % 3 + 1);
    assert_eq!(write(2), 503);
    cluster.launch(victim);
    cluster.launch(last % 3 + 1);
    cluster.wait_until_whole();
    assert_eq!(acknowledged.len(), 400);
    let is_complete = poll(TIME_MAX, || {
        let stored = cli(
            &cluster.bootstrap(),
            "consume t --from-beginning --timeout 1s",
        );
        let stored: BTreeSet<String> = stored.lines().map(str::to_owned).collect();
        acknowledged.is_subset(&stored).then_some(())
    });
    assert!(is_complete.is_some());
}

#[test]
fn a_restarted_broker_is_ready_only_once_its_replicas_are_in_sync() {
    if only_streamgauge("HTTP") {
        return;
    }
    let mut cluster = Cluster::start("readiness");
    cluster.create_topic("t", 3);
    let controller = cluster.controller();
    let partition = (0..3).find(|index| cluster.leader("t", *index) != controller);
    let partition = partition.unwrap();
    let leader = cluster.leader("t", partition);
    let follower = 6 - leader - controller;
    cluster.stop(follower);
    let body = format!("{}\n", "x".repeat(999)).repeat(20_000);
    let text = ["Content-Type: text/plain"];
    let path = format!("/topics/t/partitions/{partition}");
    assert_eq!(
        post(cluster.http_address(leader), &path, &text, body).0,
        200
    );

    // The follower reaches a majority, but gets nothing from the leader of the partition.
    cluster.part(leader, follower);
    cluster.launch(follower);
    let address = cluster.http_address(follower);
    let serves = poll(TIME_MAX, || cluster.metadata(follower, Some("t")));
    assert!(serves.is_some());
    let ready = || send(address, "GET", "/readyz", &[], b"");
    let has_records = |cluster: &Cluster| {
        let files = std::fs::read_dir(cluster.data_dir(follower).join(format!("t-{partition}")));
        let sizes = files
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len());
        sizes.sum::<u64>() > 20_000_000
    };
    let waits = poll(TIME_MAX, || {
        let (status, answer) = ready();
        assert!(status == 503 || has_records(&cluster), "{status}");
        answer.body.contains("not in sync yet").then_some(())
    });
    assert!(waits.is_some());
    cluster.heal();
    assert!(poll(TIME_MAX, || (ready().0 == 200).then_some(())).is_some());
    assert!(has_records(&cluster));
}

#[test]
fn forwarded_writes_leave_room_for_other_requests_between_brokers() {
    if only_streamgauge("HTTP") {
        return;
    }
    let cluster = Cluster::start("ingest-forwarding");
    cluster.create_topic("t", 60);
    let address = cluster.http_address(cluster.controller() % 3 + 1);
    let lines: Vec<String> = (0..300).map(|n| format!(r#"{{"id":{n}}}"#)).collect();
    let body = lines.join("\n");
    std::thread::scope(|scope| {
        let write = || (0..3).all(|_| post(address, "/topics/t?key=id", &[], &body).0 == 200);
        let writers = [(); 40].map(|()| scope.spawn(write));
        // Each new topic needs a request to the controller.
        let writing = || writers.iter().any(|writer| !writer.is_finished());
        for topic in (0..10).take_while(|_| writing()) {
            let (status, answer) = post(address, &format!("/topics/new-{topic}"), &[], "{}");
            assert_eq!(status, 200, "{answer}");
        }
        assert!(writers.into_iter().all(|writer| writer.join().unwrap()));
    });
}
