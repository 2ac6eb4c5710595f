//! Producers that send one record a batch, and what processes use meanwhile.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{cpu_seconds_without_jit, memory_mib};

pub const TOPIC: &str = "requests";
const PRODUCERS: u32 = 8;

#[derive(Clone, Copy)]
pub struct Load {
    pub partitions: i32,
    pub per_second: u32,
    pub fields: usize,
}

pub struct Trickle {
    is_stopped: Arc<AtomicBool>,
    producers: Vec<JoinHandle<Duration>>,
}

impl Trickle {
    /// `leaders` has the broker of each partition.
    pub fn start(leaders: &[SocketAddr], load: Load) -> Trickle {
        let (is_stopped, began) = (Arc::new(AtomicBool::new(false)), Instant::now());
        let producers = (0..PRODUCERS).map(|first| {
            let (is_stopped, leaders) = (Arc::clone(&is_stopped), leaders.to_vec());
            thread::spawn(move || {
                let mut connections = BTreeMap::new();
                let mut number = first;
                loop {
                    let due = began + Duration::from_secs(number.into()) / load.per_second;
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    if is_stopped.load(Ordering::Relaxed) {
                        if due.elapsed() > Duration::from_secs(1) {
                            eprintln!("a producer has fallen {:.1?} behind", due.elapsed());
                        }
                        return due.elapsed();
                    }
                    let (partition, time_ms) = (number as usize % leaders.len(), now_ms() as i64);
                    let records = batch(1, time_ms, |_| record(number, time_ms, load.fields));
                    let request = produce_request(TOPIC, partition as i32, &records);
                    let connection = connections.entry(leaders[partition]);
                    connection
                        .or_insert_with_key(|it| Connection::open(*it))
                        .produce(TOPIC, [&request[..]], 1);
                    number += PRODUCERS;
                }
            })
        });
        Trickle {
            producers: producers.collect(),
            is_stopped,
        }
    }

    /// Returns how far the slowest producer was behind its schedule.
    pub fn stop(self) -> Duration {
        self.is_stopped.store(true, Ordering::Relaxed);
        let producers = self.producers.into_iter();
        let lags = producers.map(|it| it.join().expect("all records were acknowledged"));
        lags.max().unwrap_or_default()
    }
}

pub fn now_ms() -> f64 {
    UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64() * 1e3
}

fn record(number: u32, time_ms: i64, fields: usize) -> Vec<u8> {
    let random = number.wrapping_mul(2_654_435_761) >> 8;
    let (service, host, ms) = (random % 11, random % 50, random % 997);
    let others = String::from_iter((4..fields).map(|at| format!(r#","field_{at}":"v{random}""#)));
    format!(r#"{{"t":{time_ms},"service":"s{service}","host":"h{host}","ms":{ms}{others}}}"#)
        .into_bytes()
}

#[derive(Clone, Copy)]
pub struct Usage {
    /// Of one core.
    pub percent: f64,
    /// Resident memory without mapped files.
    pub mib: f64,
}

impl Usage {
    pub fn of(process_ids: &[u32], duration: Duration) -> Usage {
        let cpu = || {
            process_ids
                .iter()
                .copied()
                .map(cpu_seconds_without_jit)
                .sum::<f64>()
        };
        let before = cpu();
        thread::sleep(duration);
        Usage {
            percent: 100.0 * (cpu() - before) / duration.as_secs_f64(),
            mib: process_ids
                .iter()
                .map(|it| memory_mib(*it, "RssAnon:"))
                .sum(),
        }
    }
}
