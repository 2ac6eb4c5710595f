//! Sends frames that no client would send, to every API and version, while a real client goes on
//! working.
//!
//! The broker must stay up. It must answer or close the connection, and never hang on a whole
//! frame. It must not take memory for lengths that are only claimed. The other client must notice
//! nothing.

#[path = "../../protocol/fuzz/src/random.rs"]
mod random;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use streamgauge_tests::broker::{Broker, Peer, only_streamgauge};
use streamgauge_tests::fetch::kcat;
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::requests;
use streamgauge_tests::wire::{Wire, frame};

use random::Random;

/// API keys of Apache Kafka 4.x are 0 to 92; a few beyond are tried, too.
const API_KEYS: std::ops::RangeInclusive<i16> = 0..=95;
const VERSION_MAX: i16 = 18;
/// Maximum by which the attack may increase the broker's memory, however much the frames claim.
const MEMORY_GROWTH_MAX: u64 = 300 << 20;
const SEED: u64 = 0x5EED_CA5E;
const TIME_MAX: Duration = Duration::from_secs(60);

const PRODUCE: i16 = 0;
const API_VERSIONS: i16 = 18;
const UNSUPPORTED_VERSION: i16 = 35;
const ILLEGAL_SASL_STATE: i16 = 34;

#[test]
fn hostile_frames_leave_the_broker_and_its_clients_unharmed() {
    let mut broker = Broker::start("hostile");
    let before = broker.resident_bytes();
    let over = AtomicBool::new(false);
    let rounds = thread::scope(|scope| {
        let neighbour = scope.spawn(|| neighbour(&broker, &over));
        let attack = scope.spawn(|| attack(&broker));
        let outcome = attack.join();
        over.store(true, Ordering::Relaxed);
        let rounds = neighbour.join().expect("the neighbour noticed");
        outcome.expect("the attack ended as it should");
        rounds
    });
    broker.assert_alive();
    assert!(rounds > 0 || kcat().is_none(), "the neighbour had no turn");
    let growth = broker.resident_bytes_max().saturating_sub(before);
    // A JVM takes its heap when it likes, so the bound is only for our broker.
    assert!(
        Peer::chosen() == Peer::Kafka || growth < MEMORY_GROWTH_MAX,
        "memory grew by {growth} bytes"
    );
}

#[test]
fn api_versions_of_an_unknown_version_gets_the_whole_list_in_version_0() {
    let broker = Broker::start("versions");
    let known = {
        let mut wire = Wire::connect(broker.address());
        wire.request(API_VERSIONS, 0, b"");
        wire.answer().expect("an answer to version 0")
    };
    for version in [6, 99, i16::MAX, -1] {
        let mut wire = Wire::connect(broker.address());
        wire.request(API_VERSIONS, version, b"\x00");
        let answer = wire
            .answer()
            .unwrap_or_else(|| panic!("closed on version {version}"));
        assert_eq!(answer[..4], 7_i32.to_be_bytes(), "correlation id");
        assert_eq!(
            answer[4..6],
            UNSUPPORTED_VERSION.to_be_bytes(),
            "error of version {version}"
        );
        let count = i32::from_be_bytes(answer[6..10].try_into().expect("four bytes"));
        if broker_is_ours() {
            assert_eq!(
                answer[6..],
                known[6..],
                "version {version}: the same keys as version 0 gets"
            );
        }
        assert_eq!(answer.len(), 10 + 6 * count as usize, "a version 0 body");
        // The connection still works for the next request.
        wire.request(API_VERSIONS, 0, b"");
        assert!(wire.answer().is_some(), "closed after version {version}");
    }
}

#[test]
fn any_other_unsupported_version_closes_the_connection() {
    let mut broker = Broker::start("unsupported");
    for (key, version) in [(3, 99), (0, 2), (1, 3), (1, 99), (500, 0), (-1, 0)] {
        let mut wire = Wire::connect(broker.address());
        wire.request(key, version, b"\x00\x00\x00\x00");
        assert_eq!(wire.answer(), None, "key {key} version {version}");
    }
    broker.assert_alive();
}

/// Clients that are set up for SASL say what is wrong only if they are answered.
#[test]
fn a_client_that_begins_to_authenticate_is_told_that_nobody_asked() {
    let broker = Broker::start("sasl");
    let mut wire = Wire::connect(broker.address());
    let handshake =
        SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("PLAIN"));
    for version in 0..=1 {
        let answer = wire.ask(version, &handshake).expect("an answer");
        assert_eq!(answer.error_code, ILLEGAL_SASL_STATE);
        assert!(answer.mechanisms.is_empty());
    }
    for version in 0..=2 {
        let answer = wire.ask(version, &SaslAuthenticateRequest::default());
        assert_eq!(answer.expect("an answer").error_code, ILLEGAL_SASL_STATE);
    }
}

/// Sixteen bytes in all did this once: each connection was given memory for what it announced.
#[test]
fn announced_requests_keep_nobody_waiting() {
    if only_streamgauge("Apache Kafka takes memory for announced requests") {
        return;
    }
    let broker = Broker::start("announced");
    let announced = (100_i32 << 20).to_be_bytes();
    let mut strangers: Vec<Wire> = (0..300).map(|_| Wire::connect(broker.address())).collect();
    for (number, wire) in strangers.iter_mut().enumerate() {
        match number % 3 {
            0 => {}
            1 => wire.send(&announced),
            _ => wire.send(&[&announced[..], &frame(PRODUCE, 9, 1, &[0; 40_000])[4..]].concat()),
        }
    }
    let mut client = Wire::connect(broker.address());
    client.request(API_VERSIONS, 0, b"");
    assert!(client.answer().is_some(), "a small request");
    assert_eq!(produce(&mut client, "announced", 900_000), Some(0));
    drop(strangers);
}

/// Strangers who do send what fills the memory for requests, and then no more.
#[test]
fn unfinished_requests_keep_small_ones_from_nobody_and_large_ones_for_a_while() {
    if only_streamgauge("Apache Kafka waits for ever") {
        return;
    }
    let settings = [
        "socket.request.max.bytes=1048576",
        "queued.max.request.bytes=1048576",
    ];
    let broker = Broker::start_with("unfinished", &settings);
    let begun = [
        &(1_i32 << 20).to_be_bytes()[..],
        &frame(PRODUCE, 9, 1, &[0; 600_000])[4..],
    ]
    .concat();
    let mut strangers: Vec<Wire> = (0..20).map(|_| Wire::connect(broker.address())).collect();
    thread::scope(|scope| {
        // Most of them are not read to the end.
        for wire in &mut strangers {
            scope.spawn(|| wire.send(&begun));
        }
        let mut client = Wire::connect(broker.address());
        assert_eq!(produce(&mut client, "unfinished", 10_000), Some(0));
        let large = poll(TIME_MAX, || {
            let mut client = Wire::connect_for(broker.address(), TIME_MAX);
            produce(&mut client, "unfinished", 900_000)
        });
        assert_eq!(large, Some(0), "a large request got through");
    });
}

/// A request of any size must keep arriving. Between requests a client may be silent.
#[test]
fn clients_that_do_not_finish_a_small_request_are_disconnected() {
    if only_streamgauge("Apache Kafka closes such connections when they have sent nothing for long")
    {
        return;
    }
    let broker = Broker::start("trickle");
    let [mut quiet, mut stopped, mut slow] = [(); 3].map(|()| Wire::connect(broker.address()));
    quiet.request(API_VERSIONS, 0, b"");
    assert!(quiet.answer().is_some());
    stopped.send(&[0, 0]);
    slow.send(&30_000_i32.to_be_bytes());
    let closed = poll(TIME_MAX, || {
        slow.send(b"x");
        (slow.is_closed() && stopped.is_closed()).then_some(())
    });
    assert_eq!(closed, Some(()), "both are disconnected");
    quiet.request(API_VERSIONS, 0, b"");
    assert!(quiet.answer().is_some(), "silence between requests");
}

/// Strangers who send no whole request, on more connections than the broker takes.
#[test]
fn silent_connections_leave_room_for_clients() {
    if only_streamgauge("Apache Kafka lets new clients wait at its limit") {
        return;
    }
    let broker = Broker::start_with("silent", &["max.connections=10"]);
    let ask = |client: &mut Wire| {
        client.request(API_VERSIONS, 0, b"");
        client.answer().is_some()
    };
    let mut strangers = Vec::new();
    let mut clients = Vec::new();
    for round in 0..5 {
        for number in 0..20 {
            let mut stranger = Wire::connect(broker.address());
            stranger.send(&frame(API_VERSIONS, 0, 1, b"")[..number % 12]);
            strangers.push(stranger);
        }
        clients.push(Wire::connect(broker.address()));
        for client in &mut clients {
            assert!(ask(client), "a client was turned away in round {round}");
        }
    }
}

/// Writes one record with so many bytes; `None` if the broker closes the connection.
fn produce(wire: &mut Wire, topic: &str, value_bytes: usize) -> Option<i16> {
    let metadata = requests::metadata(Some(topic)).with_allow_auto_topic_creation(true);
    // The topic is created while the client asks again, as clients do.
    let created = poll(TIME_MAX, || match wire.ask(9, &metadata) {
        Some(told) => (told.topics.first()?.error_code == 0).then_some(true),
        None => Some(false),
    });
    if created != Some(true) {
        return None;
    }
    let batch = BatchBuilder::new()
        .record(1_000, None, Some(&vec![b'x'; value_bytes]))
        .build()
        .expect("a good batch");
    let answer = wire.ask(9, &requests::produce(topic, 0, batch))?;
    Some(
        answer
            .responses
            .first()?
            .partition_responses
            .first()?
            .error_code,
    )
}

fn broker_is_ours() -> bool {
    Peer::chosen() == Peer::Streamgauge
}

/// Produces and consumes with kcat until `over` is set. Each round must return what it has sent.
fn neighbour(broker: &Broker, over: &AtomicBool) -> usize {
    let Some(kcat) = kcat() else { return 0 };
    for round in 0..10_000 {
        if over.load(Ordering::Relaxed) {
            return round;
        }
        let mut produce = Command::new(kcat);
        produce.args([
            "-P",
            "-b",
            &broker.bootstrap(),
            "-t",
            "neighbour",
            "-p",
            "0",
            "-X",
            "enable.idempotence=true",
        ]);
        run_with_input(produce, format!("round {round}").as_bytes(), TIME_MAX)
            .expect_success("the neighbour's produce");
        let mut consume = Command::new(kcat);
        consume.args([
            "-C",
            "-b",
            &broker.bootstrap(),
            "-t",
            "neighbour",
            "-p",
            "0",
            "-e",
            "-q",
            "-o",
            &round.to_string(),
        ]);
        let read = run(consume, TIME_MAX).expect_success("the neighbour's consume");
        assert_eq!(read, format!("round {round}\n"));
    }
    panic!("the attack never ended");
}

fn attack(broker: &Broker) {
    let mut random = Random(SEED);
    // These connections never send a whole request, and stay open during the rest of the attack.
    let mut half_open: Vec<Wire> = (0..50).map(|_| Wire::connect(broker.address())).collect();
    for (index, wire) in half_open.iter_mut().enumerate() {
        wire.send(&frame(API_VERSIONS, 0, 1, b"")[..index % 12]);
    }
    for key in API_KEYS {
        for version in 0..=VERSION_MAX {
            let mut wire = Wire::connect(broker.address());
            let body = hostile_body(&mut random);
            wire.send(&frame(key, version, 1, &body));
            wire.finish();
            // Both are right: an error for a body that cannot be read, or a closed connection.
            drop(wire.answer());
        }
    }
    for claimed in [
        0,
        1,
        3,
        7,
        1 << 20,
        100 << 20,
        (100 << 20) + 1,
        i32::MAX,
        -1,
        i32::MIN,
    ] {
        for _ in 0..3 {
            let mut wire = Wire::connect(broker.address());
            wire.send(&claimed.to_be_bytes());
            wire.send(&random.bytes(64));
            wire.finish();
            drop(wire.answer());
        }
    }
    let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    for plain in [
        &tls_hello[..],
        b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
        b"\0\0\0\0",
        b"SSH-2.0-x\r\n",
    ] {
        let mut wire = Wire::connect(broker.address());
        wire.send(plain);
        wire.send(&random.bytes(600));
        wire.finish();
        drop(wire.answer());
    }
    // These frames are announced but not sent, and the broker must not set memory aside for them.
    // (Apache Kafka does, and runs out of it.)
    let promises_count = if broker_is_ours() { 50 } else { 0 };
    let mut promises: Vec<Wire> = (0..promises_count)
        .map(|_| Wire::connect(broker.address()))
        .collect();
    for wire in &mut promises {
        wire.send(&(90_i32 << 20).to_be_bytes());
        wire.send(&frame(0, 9, 1, b"")[4..]);
    }
    drop(promises);
    drop(half_open);
    let answered = poll(TIME_MAX, || {
        let mut wire = Wire::connect(broker.address());
        wire.request(API_VERSIONS, 0, b"");
        wire.answer()
    });
    assert!(answered.is_some(), "no answer after the attack");
}

/// Bodies that are wrong in different ways: noise, an empty body, or a huge count in each form that
/// the protocol has for counts.
fn hostile_body(random: &mut Random) -> Vec<u8> {
    let noise_bytes = random.size_below(200);
    let noise = random.bytes(noise_bytes);
    let claimed: &[u8] = match random.below(8) {
        0 => b"",
        1 => b"\x7f\xff\xff\xff",
        2 => b"\x00\xff\xff\xff\xff\x07",
        3 => b"\x00\x00\x00\x00\x00\x7f\xff\xff\xff",
        4 => b"\xff\xff\xff\xff\x7f\xff\xff\xff",
        5 => b"\x00\x00\xff\xff\x00\x00\x75\x30\x7f\xff\xff\xff",
        6 => b"\x02\x02a\xff\xff\xff\xff\x0f",
        _ => b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    };
    [claimed, &noise].concat()
}
