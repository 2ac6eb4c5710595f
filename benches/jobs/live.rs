//! Jobs over events as they arrive.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use streamgauge_benches::server::settle;

use crate::Bench;
use crate::events::{IN_FLIGHT, Stream, TOPIC, VARIED, connect};
use crate::jobs::{BY_SHOP, Job, POLL_INTERVAL, Running, TWELVE, count, create, time_of};

const STREAM: Stream = Stream {
    per_ms: 100,
    ..VARIED
};

/// Produce requests, and the time from one to the next.
struct Load {
    requests: Vec<Vec<u8>>,
    interval: Duration,
}

impl Load {
    fn new(seconds: usize, interval_ms: usize, per_batch: usize) -> Load {
        let starts = (0..seconds * 1000 / interval_ms).map(|batch| batch * per_batch);
        Load {
            requests: starts
                .map(|start| STREAM.request(0, start..start + per_batch))
                .collect(),
            interval: Duration::from_millis(interval_ms as u64),
        }
    }

    fn send(&self, broker: SocketAddr) {
        let mut connection = connect(broker, TOPIC, 0);
        let mut due = Instant::now();
        let paced = self.requests.iter().map(|request| {
            due += self.interval;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            &request[..]
        });
        connection.produce(TOPIC, paced, IN_FLIGHT);
        if due.elapsed() > Duration::from_millis(500) {
            eprintln!("the load ended {:.1?} late", due.elapsed());
        }
    }
}

pub async fn cpu(bench: &mut Bench) {
    let load = Load::new(bench.seconds, 1, STREAM.per_ms);
    // A baseline may be too old for some of the twelve.
    let sizes: &[usize] = if bench.subject == crate::Subject::Baseline {
        &[0, 1]
    } else {
        &[0, 1, 12]
    };
    for round in 0..bench.repeats {
        let mut shares = Vec::new();
        for size in sizes {
            let (server, jobs) = (bench.server(), &TWELVE[..*size]);
            let count = count(jobs, STREAM, load.requests.len() * STREAM.per_ms);
            create(server.address(), TOPIC, 1, &[]).await;
            let running = Running::start(server.address(), jobs, round, &time_of(STREAM), 1).await;
            settle();
            let before = server.cpu_seconds();
            load.send(server.address());
            STREAM.close(&[server.address()]);
            running.finish(count).await;
            shares.push(100.0 * (server.cpu_seconds() - before) / bench.seconds as f64);
        }
        bench.add("no job, % of a core", shares[0]);
        for (name, share) in ["one job", "twelve jobs"].iter().zip(&shares[1..]) {
            bench.add(&format!("{name}, % of a core"), *share);
            bench.add(&format!("{name}, beyond no job"), share - shares[0]);
        }
    }
}

pub async fn latency(bench: &mut Bench) {
    let job = Job {
        window: "tumbling: 250ms",
        ..BY_SHOP
    };
    for round in 0..bench.repeats {
        // Records end the windows of the first load, and the clock ends those of the second one.
        for (name, interval_ms, per_batch) in [("100,000", 1, 100), ("5", 200, 1)] {
            let load = Load::new(bench.seconds, interval_ms, per_batch);
            let server = bench.server();
            let broker = server.address();
            create(
                broker,
                TOPIC,
                1,
                &[("message.timestamp.type", "LogAppendTime")],
            )
            .await;
            let running = Running::start(broker, &[job], round, "append", 1).await;
            let mut consumer = running.consumer().await;
            settle();
            let sending = thread::spawn(move || load.send(broker));
            let mut delays_ms = Vec::new();
            while !sending.is_finished() {
                let results = consumer.poll(POLL_INTERVAL).await.expect("results");
                let now_ms = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64() * 1e3;
                // The timestamp of a result is its window's last millisecond.
                delays_ms.extend(
                    results
                        .iter()
                        .map(|result| now_ms - (result.timestamp + 1) as f64),
                );
            }
            sending.join().expect("the load was sent");
            delays_ms.sort_by(f64::total_cmp);
            for percent in [50, 99] {
                let row = format!("{name} records a second, p{percent} ms");
                bench.add(&row, delays_ms[delays_ms.len() * percent / 100]);
            }
        }
    }
}
