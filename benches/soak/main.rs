//! Runs three brokers under mixed load. Fails if what they take keeps growing, or a client stalls.
//!
//! See `benches/README.md`. The clients are in `load.py`.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use streamgauge_benches::server::{files_below, memory_mib};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::{poll, spawn};
use streamgauge_tests::{fetch, http};

/// Everything that takes hours or days to expire by default does so within seconds.
const SETTINGS: [&str; 17] = [
    "min.insync.replicas=2",
    "auto.create.topics.enable=false",
    "leader.imbalance.check.interval.seconds=5",
    "log.roll.ms=10000",
    "log.retention.ms=30000",
    "log.retention.check.interval.ms=2000",
    "log.cleaner.backoff.ms=2000",
    "log.cleaner.delete.retention.ms=10000",
    "metadata.log.max.record.bytes.between.snapshots=20000",
    "offsets.topic.num.partitions=4",
    "offsets.retention.minutes=1",
    "offsets.retention.check.interval.ms=5000",
    "transaction.state.log.num.partitions=4",
    "transactional.id.expiration.ms=60000",
    "transaction.remove.expired.transaction.cleanup.interval.ms=5000",
    "producer.id.expiration.ms=60000",
    "producer.id.expiration.check.interval.ms=5000",
];

/// This broker is never restarted, which would hide its leaks.
const STAYING: i32 = 1;
const RESTART_INTERVAL: Duration = Duration::from_secs(30);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const TIME_MAX: Duration = Duration::from_secs(120);

/// A figure is flat if it grows by no more than this share, and its `noise`.
const GROWTH_MAX: f64 = 0.1;

/// A client that gets nothing done for so long has stalled, even if the next restart frees it.
const PAUSE_MAX: Duration = Duration::from_secs(25);

/// The growth of a count that the clients keep, such as their transactions.
struct Progress {
    count: u64,
    grown_at: Instant,
    pause_longest: Duration,
    thirds: [u64; 3],
}

impl Progress {
    fn begin(count: u64) -> Self {
        Self {
            count,
            grown_at: Instant::now(),
            pause_longest: Duration::ZERO,
            thirds: [0; 3],
        }
    }

    fn note(&mut self, third: usize, count: u64) {
        if count > self.count {
            self.thirds[third] += count - self.count;
            (self.count, self.grown_at) = (count, Instant::now());
        }
        self.pause_longest = self.pause_longest.max(self.grown_at.elapsed());
    }
}

struct Figure {
    noise: f64,
    /// The samples of each third of the run. The first third warms up.
    thirds: [Vec<f64>; 3],
}

fn main() -> ExitCode {
    let minutes: u64 =
        std::env::var("BENCH_MINUTES").map_or(60, |text| text.parse().expect("BENCH_MINUTES"));
    assert!(minutes >= 3, "the first minute only fills the topics");
    let mut python = Command::new(fetch::python().expect("the clients need Python"));
    let mut cluster = Cluster::start_prepared("soak", &SETTINGS, |_, _| {});
    let counts_file = cluster.scratch_dir().join("counts.json");
    python
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/soak/load.py"))
        .arg(cluster.bootstrap())
        .arg(&counts_file);
    let mut clients = spawn(python);
    let counts = || -> BTreeMap<String, u64> {
        let bytes = poll(TIME_MAX, || fs::read(&counts_file).ok()).expect("the clients begin");
        serde_json::from_slice(&bytes).expect("the clients write their counts")
    };
    let mut progress = BTreeMap::new();
    let mut figures = BTreeMap::new();
    let mut restarts = 0;
    for third in 0..3 {
        let mut note = |name, noise, sample| {
            let thirds = Default::default();
            figures
                .entry(name)
                .or_insert(Figure { noise, thirds })
                .thirds[third]
                .push(sample);
        };
        let end = Instant::now() + Duration::from_secs(minutes * 20);
        let mut next_restart = Instant::now() + RESTART_INTERVAL / 3;
        while Instant::now() < end {
            std::thread::sleep(SAMPLE_INTERVAL);
            assert!(
                matches!(clients.try_wait(), Ok(None)),
                "a client has failed"
            );
            for id in cluster.ids() {
                cluster.assert_runs(id);
            }
            for (name, noise, sample) in resources(&cluster) {
                note(name, noise, sample);
            }
            for (name, count) in counts() {
                let known = progress.entry(name);
                known.or_insert(Progress::begin(count)).note(third, count);
            }
            if Instant::now() >= next_restart {
                let (name, took) = restart(&mut cluster, restarts);
                eprintln!("{name} {took:.2}; {:?}", counts());
                note(name, 0.5, took);
                restarts += 1;
                next_restart += RESTART_INTERVAL;
            }
        }
    }
    let _ = clients.kill();
    let _ = clients.wait();
    println!("{minutes} minutes, {restarts} restarts\n");
    match report(&figures, &progress) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// Name, noise and present value of what the staying broker takes.
fn resources(cluster: &Cluster) -> [(&'static str, f64, f64); 6] {
    let process = cluster.process_id(STAYING);
    let descriptors = fs::read_dir(format!("/proc/{process}/fd")).expect("the broker runs");
    let mappings = fs::read_to_string(format!("/proc/{process}/maps")).expect("the broker runs");
    let files = files_below(&cluster.data_dir(STAYING));
    let bytes: u64 = files
        .iter()
        .flat_map(fs::metadata)
        .map(|file| file.len())
        .sum();
    [
        ("heap in use, KiB", 50.0, heap_bytes(cluster) / 1024.0),
        ("memory, MiB", 1.0, memory_mib(process, "RssAnon:")),
        ("file descriptors", 10.0, descriptors.count() as f64),
        ("mappings", 20.0, mappings.lines().count() as f64),
        ("files", 20.0, files.len() as f64),
        ("disk, MiB", 2.0, bytes as f64 / f64::from(1 << 20)),
    ]
}

/// A slow leak shows here long before it shows among the allocator's reserves.
fn heap_bytes(cluster: &Cluster) -> f64 {
    let metrics = http::get(cluster.http_address(STAYING), "/metrics", &[]).body;
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix("streamgauge_heap_used_bytes "));
    value
        .and_then(|value| value.parse().ok())
        .expect("the broker tells its heap")
}

/// Ends one of the other brokers and starts it again. Returns the seconds until it answers.
fn restart(cluster: &mut Cluster, number: i32) -> (&'static str, f64) {
    let id = STAYING + 1 + number / 2 % 2;
    let name = if number % 2 == 0 {
        cluster.kill(id);
        "start after kill -9, s"
    } else {
        cluster.stop(id);
        "start after a stop, s"
    };
    let begun = Instant::now();
    cluster.launch(id);
    poll(TIME_MAX, || cluster.metadata(id, Some("events"))).expect("the broker starts");
    let took = begun.elapsed().as_secs_f64();
    cluster.wait_until_in_sync("events", TIME_MAX);
    (name, took)
}

/// Prints the table, and returns whether all figures are flat and all clients have kept working.
fn report(figures: &BTreeMap<&str, Figure>, progress: &BTreeMap<String, Progress>) -> bool {
    println!("| | first third | second third | last third | |\n|---|---|---|---|---|");
    let mut is_well = true;
    for (name, figure) in figures {
        let [first, second, last] = figure.thirds.clone().map(median);
        let is_flat = last <= second * (1.0 + GROWTH_MAX) + figure.noise;
        let verdict = if is_flat { "flat" } else { "GROWS" };
        println!("| {name} | {first:.1} | {second:.1} | {last:.1} | {verdict} |");
        is_well &= is_flat;
    }
    for (name, progress) in progress {
        let ([first, second, last], pause) = (progress.thirds, progress.pause_longest);
        let goes_on = last > first.max(second) / 2 && pause <= PAUSE_MAX;
        let verdict = if goes_on { "goes on" } else { "STALLS" };
        let pause = format!("longest pause {} s", pause.as_secs());
        println!("| {name} | {first} | {second} | {last} | {verdict}, {pause} |");
        is_well &= goes_on;
    }
    is_well
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or(f64::NAN)
}
