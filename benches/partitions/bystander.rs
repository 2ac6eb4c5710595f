//! A producer that has nothing to do with an event, and what it notices of that event.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_benches::server::settle;

use crate::{Figures, milliseconds, small_batch};

pub const TOPIC: &str = "bystander";
/// Enough to have some on each shard of a small machine.
pub const PARTITIONS: i32 = 8;
const INTERVAL: Duration = Duration::from_millis(5);
/// Brokers go on with a deletion or with rolls after they have answered.
const TIME_MIN: Duration = Duration::from_secs(4);

/// Writes to these partitions in turn, first in quiet and then during the event.
pub fn watch(leaders: &[(i32, SocketAddr)], event: impl FnOnce() + Send) -> Figures {
    let open = |&(partition, address)| {
        (
            Connection::open(address),
            produce_request(TOPIC, partition, &small_batch(0)),
        )
    };
    let mut targets: Vec<_> = leaders.iter().map(open).collect();
    for (connection, request) in &mut targets {
        connection.produce(TOPIC, [&request[..]; 300], 5);
    }
    settle();
    let quiet = write_until(&mut targets, || true);
    let (during, took) = thread::scope(|scope| {
        let event = scope.spawn(|| {
            let begun = Instant::now();
            event();
            begun.elapsed()
        });
        let times = write_until(&mut targets, || event.is_finished());
        (times, event.join().expect("the event ends well"))
    });
    let (before, p99) = (milliseconds(&quiet, 0.99), milliseconds(&during, 0.99));
    let figures = [
        ("done after s", took.as_secs_f64()),
        ("others before, p99 ms", before),
        ("others meanwhile, p99 ms", p99),
        ("others meanwhile, most ms", milliseconds(&during, 1.0)),
        ("p99 grows by the factor", p99 / before),
    ];
    figures.map(|(row, figure)| (row.to_owned(), figure)).into()
}

/// The sorted times of the answers. A record that has to wait for earlier ones counts from when it
/// was due; otherwise a stall of any length would be a single slow record.
fn write_until(targets: &mut [(Connection, Vec<u8>)], is_over: impl Fn() -> bool) -> Vec<Duration> {
    let begun = Instant::now();
    let mut times = Vec::new();
    let mut end = None;
    loop {
        if begun.elapsed() >= TIME_MIN && is_over() {
            end.get_or_insert_with(Instant::now);
        }
        let mut due = begun + INTERVAL * times.len() as u32;
        if end.is_some_and(|end| due > end) {
            break;
        }
        if let Some(early) = due.checked_duration_since(Instant::now()) {
            thread::sleep(early);
            due = Instant::now();
        }
        let (connection, request) = &mut targets[times.len() % targets.len()];
        connection.produce(TOPIC, [&request[..]], 1);
        times.push(due.elapsed());
    }
    times.sort();
    times
}
