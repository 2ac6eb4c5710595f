//! Compares a link with MirrorMaker 2: CPU time per gigabyte, and the latency from the source's
//! acknowledgement until a consumer of the target has the record. See `benches/README.md`.
//!
//! ```text
//!                          topics link-*  -> Streamgauge
//! producer -> Apache Kafka
//!                          topics maker-* -> MirrorMaker 2 -> a second Apache Kafka
//! ```

mod mirror_maker;
mod partition;

use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::server::{Peer, Server, cpu_seconds_without_jit, settle};
use streamgauge_benches::table::Table;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::broker::free_port;

use mirror_maker::MirrorMaker;
use partition::Partition;

const PARTITIONS: i32 = 4;
const BATCH_BYTES: usize = 64 << 10;
const RECORD_BYTES: [usize; 2] = [1_024, 100];
const STEADY_RECORDS_PER_SECOND: usize = 500;

/// A route from the source to a target. Each has its own topics, so the other is idle meanwhile.
struct Route<'a> {
    target: &'a Server,
    /// The process that fetches from the source; for a link, the target itself.
    copier: u32,
    bulk: Vec<Partition>,
    steady: Partition,
}

fn main() {
    let (warm_ups, repeats) = (number("BENCH_WARM_UPS", 1), number("BENCH_REPEATS", 3));
    let (bytes, seconds) = (number("BENCH_MIB", 256) << 20, number("BENCH_SECONDS", 8));
    let Some(source) = Server::start_kafka("source") else {
        return;
    };
    create_topics(&source);
    let settings = [
        format!("streamgauge.mirror={}/link-.*", source.address()),
        format!("http.listeners=127.0.0.1:{}", free_port()),
    ];
    let ours = Server::start_with(Peer::Streamgauge, &settings).expect("the broker starts");
    let kafka = Server::start_kafka("target").expect("Java is installed");
    let maker = MirrorMaker::start(&source, &kafka, "maker-.*");
    let mut routes = [
        Route::open("link", &source, &ours, ours.process_id()),
        Route::open("maker", &source, &kafka, maker.process_id()),
    ];

    let mut table = Table::default();
    for round in 0..warm_ups + repeats {
        eprintln!("round {} of {}", round + 1, warm_ups + repeats);
        if round == warm_ups {
            table = Table::default();
        }
        for record_bytes in RECORD_BYTES {
            for route in &mut routes {
                route.measure_cpu(bytes, record_bytes, &mut table);
            }
        }
        for route in &mut routes {
            route.measure_latency(seconds, &mut table);
        }
        routes.reverse();
    }
    println!("{}", table.markdown_beside("MirrorMaker 2"));
    table.record_beside("MirrorMaker");
}

#[tokio::main(flavor = "current_thread")]
async fn create_topics(source: &Server) {
    let admin = Client::connect(ClientOptions::new(&source.address().to_string())).await;
    let mut admin = admin.expect("a client connects");
    for prefix in ["link", "maker"] {
        for (load, partitions) in [("bulk", PARTITIONS), ("steady", 1)] {
            let topic = NewTopic {
                name: format!("{prefix}-{load}"),
                partitions: Some(partitions),
                replication_factor: None,
                configs: Vec::new(),
            };
            let created = admin.create_topic(&topic, false).await;
            created.expect("a topic is created");
        }
    }
}

impl<'a> Route<'a> {
    fn open(prefix: &str, source: &Server, target: &'a Server, copier: u32) -> Route<'a> {
        let open = |load, index| Partition::open(source, target, format!("{prefix}-{load}"), index);
        Route {
            target,
            copier,
            bulk: (0..PARTITIONS).map(|index| open("bulk", index)).collect(),
            steady: open("steady", 0),
        }
    }

    /// Produces at full speed. The target serves no consumer until its CPU time has been read.
    fn measure_cpu(&mut self, bytes: usize, record_bytes: usize, table: &mut Table) {
        let batches = bytes.div_ceil(BATCH_BYTES * self.bulk.len());
        let records = BATCH_BYTES / record_bytes;
        let prepare = |partition: &mut Partition| partition.prepare(batches, records, record_bytes);
        let loads: Vec<_> = self.bulk.iter_mut().map(prepare).collect();
        let processes = [self.copier, self.target.process_id()];
        settle();
        let (start, before) = (Instant::now(), processes.map(cpu_seconds_without_jit));
        thread::scope(|scope| {
            for (partition, load) in self.bulk.iter().zip(&loads) {
                scope.spawn(|| partition.produce(load));
            }
        });
        self.bulk.iter().for_each(Partition::wait_until_copied);
        let (elapsed, after) = (start.elapsed(), processes.map(cpu_seconds_without_jit));
        for (partition, load) in self.bulk.iter().zip(&loads) {
            partition.verify(load, || ());
        }

        let gigabytes = (loads.len() * batches * records * record_bytes) as f64 / 1e9;
        let [copier, target] = [0, 1].map(|index| (after[index] - before[index]) / gigabytes);
        let both = match self.target.peer {
            Peer::Streamgauge => copier,
            Peer::Kafka => copier + target,
        };
        for (name, figure) in [
            ("CPU s/GB, MirrorMaker alone", copier),
            ("CPU s/GB, MirrorMaker and its target", both),
            ("MB/s", gigabytes * 1e3 / elapsed.as_secs_f64()),
        ] {
            let row = format!("{record_bytes} B: {name}");
            table.add(&row, self.target.peer.column(), figure);
        }
    }

    /// Produces single records on a schedule that does not depend on the target's progress.
    fn measure_latency(&mut self, seconds: usize, table: &mut Table) {
        let count = seconds * STEADY_RECORDS_PER_SECOND;
        let interval = Duration::from_secs(1) / STEADY_RECORDS_PER_SECOND as u32;
        let load = self.steady.prepare(count, 1, 100);
        let partition = &self.steady;
        let mut read = Vec::with_capacity(count);
        settle();
        let start = Instant::now();
        let acknowledged = thread::scope(|scope| {
            scope.spawn(|| partition.verify(&load, || read.push(Instant::now())));
            partition.produce_paced(&load, interval)
        });
        let rate = count as f64 / (acknowledged[count - 1] - start).as_secs_f64();
        // A copy can overtake the acknowledgement, which counts as no latency.
        let mut latencies: Vec<_> = std::iter::zip(read, acknowledged)
            .map(|(read, acknowledged)| read.saturating_duration_since(acknowledged))
            .collect();
        latencies.sort();
        let column = self.target.peer.column();
        table.add("steady: records/s", column, rate);
        for percentile in [50, 99] {
            let ms = latencies[(count - 1) * percentile / 100].as_secs_f64() * 1e3;
            table.add(&format!("steady: latency p{percentile}, ms"), column, ms);
        }
    }
}

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}
