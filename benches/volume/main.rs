//! Measures many keyed producers and tailing consumers on an emulated cloud volume.
//!
//! See `benches/README.md`.

mod workload;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use streamgauge_benches::load::{Connection, batch, latencies, produce_request, with_acks_1};
use streamgauge_benches::server::{Column, Peer, Server};
use streamgauge_benches::table::Table;
use streamgauge_benches::variables::number;
use streamgauge_tests::broker::{empty_directory, streamgauge};
use streamgauge_tests::process::{poll, run};

use workload::Workload;

const TOPIC: &str = "load";
const TIME_MAX: Duration = Duration::from_secs(120);
/// As in `slow_disk.c`.
const SYNC_MS: f64 = 1.5;
/// An emulated sync writes nothing back. On a real disk, the kernel would later write a gigabyte
/// at once, and that stall would decide the p99.
const DATA_PARENT: &str = "/dev/shm/streamgauge-benches";

type Figures = Vec<(String, f64)>;
type Part = fn(&Volume, Peer, Column) -> Option<Figures>;

const PARTS: [(&str, Part); 3] = [
    ("acks", acks),
    ("shards", shards),
    ("partitions", partitions),
];

fn main() {
    let is_wanted = |variable, name: &str| {
        let wanted = std::env::var(variable).ok();
        wanted.is_none_or(|wanted| wanted.split(',').any(|one| one == name))
    };
    let (volume, mut table) = (Volume::build(), Table::default());
    for _ in 0..number("BENCH_REPEATS", 3) {
        for (name, part) in PARTS.iter().filter(|it| is_wanted("BENCH_PART", it.0)) {
            for peer in [Peer::Streamgauge, Peer::Kafka] {
                let columns = peer.columns().iter();
                for &column in columns.filter(|it| is_wanted("BENCH_ONLY", it.name())) {
                    for (row, figure) in part(&volume, peer, column).unwrap_or_default() {
                        table.add(&format!("{name}: {row}"), column, figure);
                    }
                }
            }
        }
    }
    println!("{}", table.markdown());
    table.record();
}

/// One producer awaits the answer to each record of 100 bytes.
fn acks(volume: &Volume, peer: Peer, column: Column) -> Option<Figures> {
    let server = volume.start(peer, column, &[], 1)?;
    let request = with_acks_1(produce_request(TOPIC, 0, &batch(1, 0, |_| vec![b'x'; 100])));
    let times = latencies(server.address(), TOPIC, &request, 2_000, 2_000);
    let mean_ms = times.iter().sum::<Duration>().as_secs_f64() * 1e3 / times.len() as f64;
    Some(vec![(
        "acks=1, mean wait in syncs".to_owned(),
        mean_ms / SYNC_MS,
    )])
}

fn shards(volume: &Volume, peer: Peer, column: Column) -> Option<Figures> {
    let workload = Workload {
        partitions: 96,
        batch_bytes: 300,
        batches_per_second: 5_000,
    };
    let measure = |shards: usize| {
        let setting = format!("streamgauge.shards={shards}");
        let server = volume.start(peer, column, &[setting], workload.partitions)?;
        Some(workload.run(&server, volume))
    };
    let few = measure(2)?;
    let mut figures = few.figures("2 shards");
    if peer == Peer::Streamgauge {
        let many = measure(16)?;
        figures.extend(many.figures("16 shards"));
        let ratio = many.syncs_per_second / few.syncs_per_second;
        figures.push(("syncs, 16 shards / 2".to_owned(), ratio));
    }
    Some(figures)
}

/// 50 MB a second.
fn partitions(volume: &Volume, peer: Peer, column: Column) -> Option<Figures> {
    let measure = |partitions| {
        let workload = Workload {
            partitions,
            batch_bytes: 8_000,
            batches_per_second: 6_250,
        };
        Some(workload.run(&volume.start(peer, column, &[], partitions)?, volume))
    };
    let (few, many) = (measure(100)?, measure(1_000)?);
    let mut figures = [few.figures("100 p"), many.figures("1,000 p")].concat();
    figures.push(("p99, 1,000 p / 100".to_owned(), many.p99_ms / few.p99_ms));
    Some(figures)
}

/// The library that emulates the volume, and the file in which it counts.
struct Volume {
    library: PathBuf,
    counter: PathBuf,
}

impl Volume {
    fn build() -> Volume {
        let directory = empty_directory("benches", "volume");
        let [library, counter] = ["slow_disk.so", "syncs"].map(|name| directory.join(name));
        let mut compiler = Command::new("cc");
        compiler.args([
            "-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o",
        ]);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/volume/slow_disk.c");
        compiler.arg(&library).arg(source);
        run(compiler, TIME_MAX).expect_success("cc");
        std::fs::write(&counter, [0; 8]).expect("a file");
        Volume { library, counter }
    }

    fn syncs(&self) -> u64 {
        let bytes = std::fs::read(&self.counter).expect("the counter");
        u64::from_ne_bytes(bytes.try_into().expect("eight bytes"))
    }

    /// Starts a broker on the volume, and creates the topic.
    fn start(
        &self,
        peer: Peer,
        column: Column,
        settings: &[String],
        partitions: i32,
    ) -> Option<Server> {
        let environment = vec![
            ("LD_PRELOAD", self.library.clone()),
            ("SLOW_DISK_COUNTER", self.counter.clone()),
        ];
        let server = Server::start_in_environment(peer, None, settings, environment, DATA_PARENT)?;
        let mut create = streamgauge();
        create.args([
            "topic",
            "create",
            TOPIC,
            "-b",
            &server.address().to_string(),
        ]);
        create.args(["--partitions", &partitions.to_string()]);
        for (name, value) in column.topic_configs() {
            create.args(["--config", &format!("{name}={value}")]);
        }
        run(create, TIME_MAX).expect_success("topic create");
        let mut connection = Connection::open(server.address());
        for partition in 0..partitions {
            poll(TIME_MAX, || {
                connection.serves(TOPIC, partition).then_some(())
            })
            .expect("a leader");
        }
        Some(server)
    }
}
