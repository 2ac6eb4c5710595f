//! Producers that send on a schedule to pseudo-random partitions, as keys spread them, and
//! consumers that follow the ends of all partitions.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Server, settle};
use streamgauge_benches::variables::number;

use crate::{Figures, TOPIC, Volume};

const PRODUCERS: u32 = 50;
const IN_FLIGHT: usize = 5;
const CONSUMERS: usize = 4;
/// The time that a consumer takes to process what it has fetched.
const PROCESSING: Duration = Duration::from_millis(20);
const WARM_UP: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct Workload {
    pub partitions: i32,
    pub batch_bytes: usize,
    pub batches_per_second: u32,
}

pub struct Measured {
    pub syncs_per_second: f64,
    pub p99_ms: f64,
    p50_ms: f64,
    syncs_per_batch: f64,
    cpu_percent: f64,
}

impl Measured {
    pub fn figures(&self, name: &str) -> Figures {
        let figures = [
            ("syncs/s", self.syncs_per_second),
            ("syncs per batch", self.syncs_per_batch),
            ("p50 ms", self.p50_ms),
            ("p99 ms", self.p99_ms),
            ("% of a core", self.cpu_percent),
        ];
        figures
            .map(|(row, it)| (format!("{name}, {row}"), it))
            .into()
    }
}

impl Workload {
    pub fn run(self, server: &Server, volume: &Volume) -> Measured {
        settle();
        let value = vec![b'x'; self.batch_bytes];
        let batch = batch(1, streamgauge_process::clock::now_ms(), |_| value.clone());
        let requests =
            Vec::from_iter((0..self.partitions).map(|it| produce_request(TOPIC, it, &batch)));
        let (address, is_over) = (server.address(), AtomicBool::new(false));
        let (requests, is_over) = (&requests, &is_over);
        let begin = Instant::now() + WARM_UP;
        let end = begin + Duration::from_secs(number("BENCH_SECONDS", 20) as u64);
        scope(|threads| {
            for consumer in 0..CONSUMERS {
                threads.spawn(move || self.consume(address, consumer, is_over));
            }
            let producers = Vec::from_iter((0..PRODUCERS).map(|producer| {
                threads.spawn(move || self.produce(address, producer, requests, begin, end))
            }));
            sleep(begin.saturating_duration_since(Instant::now()));
            let (syncs, cpu_seconds) = (volume.syncs(), server.cpu_seconds());
            let ended = Vec::from_iter(producers.into_iter().map(|it| it.join()));
            is_over.store(true, Ordering::Relaxed);
            let (syncs, seconds) = (
                (volume.syncs() - syncs) as f64,
                begin.elapsed().as_secs_f64(),
            );
            let mut times =
                Vec::from_iter(ended.into_iter().flat_map(|it| it.expect("a producer")));
            times.sort();
            let percentile =
                |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
            Measured {
                syncs_per_second: syncs / seconds,
                syncs_per_batch: syncs / times.len() as f64,
                p50_ms: percentile(50),
                p99_ms: percentile(99),
                cpu_percent: (server.cpu_seconds() - cpu_seconds) * 100.0 / seconds,
            }
        })
    }

    /// Returns the latency of each batch from `begin` on. It counts from the scheduled time.
    fn produce(
        self,
        address: SocketAddr,
        producer: u32,
        requests: &[Vec<u8>],
        begin: Instant,
        end: Instant,
    ) -> Vec<Duration> {
        let (mut connection, mut times) = (Connection::open(address), Vec::new());
        let spacing = Duration::from_secs(1) / self.batches_per_second;
        let slots = (producer..).step_by(PRODUCERS as usize);
        let slots = slots.map(|slot| (slot, begin - WARM_UP + spacing * slot));
        let mut slots = slots.take_while(|(_, at)| *at < end).peekable();
        while let Some((_, next)) = slots.peek() {
            sleep(next.saturating_duration_since(Instant::now()));
            let due = std::iter::from_fn(|| slots.next_if(|(_, at)| *at <= Instant::now()));
            let due = Vec::from_iter(due.take(IN_FLIGHT));
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            let request = |slot| &requests[hasher.hash_one(slot) as usize % requests.len()][..];
            connection.produce(TOPIC, due.iter().map(|it| request(it.0)), IN_FLIGHT);
            times.extend(
                due.iter()
                    .filter(|it| it.1 >= begin)
                    .map(|it| it.1.elapsed()),
            );
        }
        times
    }

    fn consume(self, address: SocketAddr, consumer: usize, is_over: &AtomicBool) {
        let partitions = (0..self.partitions).skip(consumer).step_by(CONSUMERS);
        let mut positions = Vec::from_iter(partitions.map(|partition| (partition, 0)));
        let mut connection = Connection::open(address);
        while !is_over.load(Ordering::Relaxed) {
            connection.follow(TOPIC, &mut positions);
            sleep(PROCESSING);
        }
        assert!(positions.iter().all(|(_, offset)| *offset > 0));
    }
}
