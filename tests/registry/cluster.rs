//! Three brokers are one registry, also while its leader changes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use streamgauge_tests::cluster::{Cluster, Cut, NODES};

use crate::*;

const REGISTER: &str = "POST /subjects/numbers/versions";
const WRITERS: usize = 6;
const SCHEMAS_MAX: usize = 10_000;

#[test]
fn ids_are_unique_and_known_everywhere_while_the_leader_dies() {
    if only_streamgauge("the schema registry") {
        return;
    }
    let mut cluster = Cluster::start_prepared("registry-failover", SETTINGS, |_, _| ());
    let addresses = NODES.map(|id| cluster.http_address(id));
    // Goes on to the next broker, as a client with several URLs does.
    let ask_from = |first: usize, request: &str, body: &Value| {
        let mut brokers = addresses.iter().cycle().skip(first);
        let is_final = |answer: &Value| answer["error_code"].as_i64() < Some(50000);
        poll(TIME_MAX, || {
            ask(*brokers.next()?, request, body).filter(is_final)
        })
        .unwrap()
    };
    let next = AtomicUsize::new(0);
    let end = AtomicUsize::new(SCHEMAS_MAX);
    let goes_on = || next.load(SeqCst) < end.load(SeqCst);
    let write = |broker: usize| {
        let schema = numbered(next.fetch_add(1, SeqCst));
        let id = ask_from(broker, REGISTER, &schema)["id"].as_i64().unwrap();
        assert_eq!(
            ask_from(broker + 1, &format!("GET /schemas/ids/{id}"), &Value::Null),
            schema
        );
        (id, schema["schema"].clone())
    };
    let acknowledged: BTreeMap<_, _> = std::thread::scope(|scope| {
        let start = |writer| {
            scope.spawn(move || {
                Vec::from_iter(std::iter::from_fn(|| goes_on().then(|| write(writer))))
            })
        };
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        poll(TIME_MAX, || (next.load(SeqCst) > 2 * WRITERS).then_some(())).unwrap();
        cluster.kill(cluster.leader("_schemas", 0));
        end.store(next.load(SeqCst) + 10 * WRITERS, SeqCst);
        writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    });
    assert_eq!(acknowledged.len(), next.load(SeqCst));
    for broker in 0..addresses.len() {
        let listed = ask_from(broker, "GET /schemas", &Value::Null);
        let listed = listed.as_array().unwrap().iter();
        let listed = listed.map(|each| (each["id"].as_i64().unwrap(), each["schema"].clone()));
        assert_eq!(Vec::from_iter(listed), Vec::from_iter(acknowledged.clone()));
    }
}

#[test]
fn one_of_two_replicas_answers_with_the_help_of_the_witness() {
    if only_streamgauge("the schema registry") {
        return;
    }
    let settings = [SETTINGS, &["offsets.topic.replication.factor=2"]].concat();
    let mut cluster = Cluster::start_prepared("registry-witness", &settings, |_, _| ());
    cluster.replication_factor = 2;
    let register = |address, number| {
        poll(TIME_MAX, || {
            ask(address, REGISTER, &numbered(number))?["id"].as_i64()
        })
    };
    assert_eq!(register(cluster.http_address(1), 1), Some(1));
    cluster.wait_until_in_sync("_schemas", TIME_MAX);
    let old = cluster.leader("_schemas", 0);
    cluster.kill(old);
    assert_eq!(register(cluster.http_address(old % 3 + 1), 2), Some(2));
}

#[test]
fn a_leader_that_is_cut_off_neither_denies_nor_gives_out_ids() {
    if only_streamgauge("the schema registry") {
        return;
    }
    let mut cluster = Cluster::start_prepared("registry-deposed", SETTINGS, |_, _| ());
    let register = |address, number| {
        poll(TIME_MAX, || {
            ask(address, REGISTER, &numbered(number))?["id"].as_i64()
        })
    };
    assert_eq!(register(cluster.http_address(1), 1), Some(1));
    let old = cluster.leader("_schemas", 0);
    let address = cluster.http_address(old);
    cluster.cut_off(old, Cut::BothWays);
    // The broker still takes itself for the leader, and cannot know what the others have done.
    let reading = send(address, "GET /schemas/ids/2", &Value::Null).unwrap();
    let writing = send(address, REGISTER, &numbered(3)).unwrap();
    assert_eq!(register(cluster.http_address(old % 3 + 1), 2), Some(2));
    cluster.heal();
    for (stream, expected) in [(reading, numbered(2)), (writing, json!({ "id": 3 }))] {
        let answer = receive(stream).unwrap();
        assert!(
            answer == expected || answer["error_code"] == 50002,
            "{answer}"
        );
    }
}
