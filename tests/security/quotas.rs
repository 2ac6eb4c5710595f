//! Each quota shows in the answers, and holds for a client that does not care.

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::*;
use streamgauge_tests::process::poll;
use streamgauge_tests::wire::Wire;
use uuid::Uuid;

use crate::secured::*;
use crate::table;

fn set(admin: &mut Wire, kind: &str, name: &str, quota: &str, rate: f64) {
    let answer = admin
        .ask(1, &table::alter_quota(kind, name, quota, rate))
        .unwrap();
    assert_eq!(answer.entries[0].error_code, 0);
}

fn start(name: &str) -> (Secured, Wire) {
    let secured = Secured::start(name, &["allow.everyone.if.no.acl.found=true"]);
    secured.sh(&format!("echo {PASSWORD} | as admin user set admin"));
    let admin = logged_in(&secured.broker, "admin");
    (secured, admin)
}

#[test]
fn answers_tell_a_user_over_its_quota_to_pause() {
    let (secured, mut admin) = start("quotas");
    let alice = || logged_in(&secured.broker, "alice");
    let (produce, fetch) = (
        table::produce("orders", Uuid::nil(), 100_000),
        table::fetch("orders", Uuid::nil()),
    );
    set(&mut admin, "user", "alice", "producer_byte_rate", 100.0);
    assert_eq!(admin.ask(9, &produce).unwrap().throttle_time_ms, 0);
    let mut greedy = alice();
    assert!((900_000..1_000_000).contains(&greedy.ask(9, &produce).unwrap().throttle_time_ms));
    greedy.send(&streamgauge_protocol::frame::encode_request(1, "wire", 9, &produce).unwrap());

    assert_eq!(alice().ask(12, &fetch).unwrap().throttle_time_ms, 0);
    set(&mut admin, "user", "alice", "consumer_byte_rate", 100.0);
    assert!(
        (900_000..1_000_000).contains(&alice().ask(12, &fetch).unwrap().throttle_time_ms),
        "one batch"
    );
    let records = alice().ask(12, &fetch).unwrap().responses[0].partitions[0]
        .records
        .take();
    assert_eq!(
        records.unwrap_or_default().len(),
        0,
        "a new connection is no way out"
    );

    set(
        &mut admin,
        "user",
        "alice",
        "controller_mutation_rate",
        0.001,
    );
    let create = |name| alice().ask(7, &table::create_topic(name)).unwrap();
    assert_eq!(create("first").topics[0].error_code, 0);
    let second = create("second");
    assert_eq!(
        second.topics[0].error_code,
        ErrorCode::ThrottlingQuotaExceeded.code()
    );
    assert!(second.throttle_time_ms > 0);

    let stored = admin.ask(12, &fetch).unwrap().responses[0].partitions[0].high_watermark;
    assert_eq!(stored, 2, "a client is not heard during its pause");

    set(
        &mut admin,
        "client-id",
        "wire",
        "request_percentage",
        0.000_001,
    );
    for _ in 0..2 {
        assert_eq!(
            admin
                .ask(9, &MetadataRequest::default())
                .unwrap()
                .throttle_time_ms,
            1_000
        );
    }
}

#[test]
fn an_address_that_connects_too_often_is_turned_away() {
    let (secured, mut admin) = start("connection-rate");
    set(
        &mut admin,
        "ip",
        "127.0.0.1",
        "connection_creation_rate",
        1.0,
    );
    let is_taken = |wire: &mut Wire| wire.ask(0, &ApiVersionsRequest::default()).is_some();
    let mut wires: Vec<Wire> = (0..200).map(|_| secured.wire()).collect();
    wires.retain_mut(is_taken);
    assert!((1..200).contains(&wires.len()), "{}", wires.len());
    assert!(is_served(&mut admin));
    poll(TIME_MAX, || is_taken(&mut secured.wire()).then_some(())).unwrap();
}
