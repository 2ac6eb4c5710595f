//! Measures what quiet partitions cost the broker when one consumer waits for all of them.
//!
//! One producer sends single records to the first partition. Unless the consumer has a minimum of
//! bytes, the next record is sent when it has the last one, so each record takes one fetch.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Sender};
use std::thread;

use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_benches::server::{Column, Peer, Server, settle};
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_protocol::messages::{FetchRequest, TopicName};
use streamgauge_tests::wire::Wire;

use super::{Figures, TIME_MAX, TOPIC, create, number, small_batch};

const FEW: i32 = 5;
/// The last version that names topics.
const FETCH_VERSION: i16 = 12;

#[derive(Clone, Copy)]
struct Consumer {
    has_session: bool,
    min_bytes: i32,
}

pub fn measure(peer: Peer, column: Column) -> Option<Figures> {
    let (many, records) = (number("BENCH_QUIET", 500), number("BENCH_EVENTS", 10_000));
    let server = Server::start(peer)?;
    create(&server, TOPIC, many as i32, column.topic_configs());
    let mut figures = Vec::new();
    for (name, has_session, min_bytes) in [
        ("session", true, 1),
        ("session and fetch.min.bytes", true, 100_000),
        ("no session", false, 1),
    ] {
        let consumer = Consumer {
            has_session,
            min_bytes,
        };
        let cpu = |partitions| cpu_seconds(&server, consumer, partitions, records as i64);
        let [_warm_up, few, all] = [FEW, FEW, many as i32].map(cpu);
        let micros = few * 1e6 / records as f64;
        figures.push((format!("{name}, {FEW} p, broker CPU µs a record"), micros));
        figures.push((
            format!("{name}, CPU with {many} p against {FEW}"),
            all / few,
        ));
    }
    Some(figures)
}

fn cpu_seconds(server: &Server, consumer: Consumer, partitions: i32, records: i64) -> f64 {
    let address = server.address();
    let mut producer = Connection::open(address);
    let start = producer.end_offset(TOPIC, 0).expect("it is served");
    let request = produce_request(TOPIC, 0, &small_batch(0));
    let (progress, fetched) = mpsc::channel();
    settle();
    let before = server.cpu_seconds();
    thread::scope(|scope| {
        scope.spawn(move || consumer.run(address, partitions, start, start + records, &progress));
        for _ in 0..records {
            producer.produce(TOPIC, [&request[..]], 1);
            if consumer.min_bytes == 1 {
                fetched.recv_timeout(TIME_MAX).expect("the record arrives");
            }
        }
    });
    server.cpu_seconds() - before
}

impl Consumer {
    /// Reads the first partition up to `end`, and reports each response that has records.
    fn run(self, to: SocketAddr, partitions: i32, mut offset: i64, end: i64, done: &Sender<()>) {
        let mut wire = Wire::connect(to);
        let wanted = (0..partitions).map(|index| {
            FetchPartition::default()
                .with_partition(index)
                .with_partition_max_bytes(1 << 20)
        });
        let topic = FetchTopic::default()
            .with_topic(TopicName(StrBytes::from_static_str(TOPIC)))
            .with_partitions(wanted.collect());
        let mut request = FetchRequest::default()
            .with_max_wait_ms(500)
            .with_min_bytes(self.min_bytes)
            .with_max_bytes(50 << 20)
            .with_session_epoch(if self.has_session { 0 } else { -1 })
            .with_topics(vec![topic]);
        while offset < end {
            request.topics[0].partitions[0].fetch_offset = offset;
            let response = wire.ask(FETCH_VERSION, &request).expect("a response");
            assert_eq!(response.error_code, 0, "a fetch request failed");
            if self.has_session {
                assert_ne!(response.session_id, 0, "the broker gives no session");
                request.session_id = response.session_id;
                request.session_epoch += 1;
                request.topics[0].partitions.truncate(1);
            }
            for part in response.responses.into_iter().flat_map(|it| it.partitions) {
                assert_eq!(part.error_code, 0, "a partition failed");
                if let Some(batch) = BatchIter::new(part.records.unwrap_or_default()).last() {
                    offset = batch.expect("a whole batch").0.next_offset();
                    done.send(()).expect("the producer listens");
                }
            }
        }
    }
}
