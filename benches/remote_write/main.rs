//! Compares the CPU time and the disk space for receiving samples by remote write and reducing them
//! per minute with those of Prometheus. Both get the same requests, and must give the same results.

mod receivers;
mod rules;

mod fleet;

mod families;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamgauge_benches::server::{Column, cpu_seconds_of, memory_mib, settle};
use streamgauge_benches::table::{Table, cell, spread};
use streamgauge_benches::variables::number;
use streamgauge_tests::fetch::debian;

use fleet::{Fleet, Request, SCRAPE_INTERVAL_MS};
use receivers::{Prometheus, Sender, start_broker, topic_bytes};
use rules::{RULES, Results};

const MILLION: usize = 1_000_000;
const MINUTE_MS: i64 = 60_000;
const SCRAPES_PER_MINUTE: usize = (MINUTE_MS / SCRAPE_INTERVAL_MS) as usize;
/// Creates the series, and fills the ranges of the rules.
const WARM_UP_SCRAPES: usize = 6;
/// The time of a block of Prometheus.
const BLOCK_MINUTES: i64 = 120;
const OURS: Column = Column::Streamgauge;
const THEIRS: Column = Column::Kafka;
const CPU: &str = "CPU seconds per million samples";

/// The settings of the part `codecs`.
const CODECS: [&[&str]; 5] = [
    &["compression.type=uncompressed"],
    &["compression.type=lz4"],
    &["compression.type=zstd", "compression.zstd.level=-1"],
    &["compression.type=zstd", "compression.zstd.level=1"],
    &["compression.type=zstd", "compression.zstd.level=3"],
];

fn main() {
    let repeats = number("BENCH_REPEATS", 3);
    let per_request = number("BENCH_SAMPLES_PER_SEND", 2_000);
    let named = std::env::var_os("BENCH_PROMETHEUS").map(PathBuf::from);
    let program = named.or_else(|| Some(debian("prometheus")?.join("usr/bin/prometheus")));
    let program = program.expect("BENCH_PROMETHEUS names a program, or this is Debian");
    let parts = std::env::var("BENCH_PART").unwrap_or_else(|_| "live,replay,codecs".to_owned());
    for part in parts.split(',') {
        match part {
            "live" => live(&program, per_request, repeats),
            "replay" => Replay::new(per_request).compare(&program, repeats),
            "codecs" => Replay::new(per_request).compare_codecs(&program, repeats),
            _ => panic!("BENCH_PART has {part}, which is not live, replay or codecs"),
        }
    }
}

/// A million samples a minute in real time, to both servers at once. A round is one minute, and so
/// has one evaluation of each rule and one window of each job.
fn live(program: &Path, per_request: usize, repeats: usize) {
    let (broker, prometheus) = (start_broker(&[]), Prometheus::start(program, true));
    let start_ms = now_ms() / SCRAPE_INTERVAL_MS * SCRAPE_INTERVAL_MS;
    let mut fleet = Fleet::new(MILLION / SCRAPES_PER_MINUTE, start_ms);
    let mut senders = [broker.http_address(), prometheus.address].map(Sender::to);
    let processes = [broker.process_id(), prometheus.process_id()];
    let (mut table, mut scrapes, mut delay_ms_max) = (Table::default(), WARM_UP_SCRAPES, 0);
    for round in 0..=repeats {
        let before = processes.map(cpu_seconds_of);
        let bytes_before = [topic_bytes(&broker, "samples-"), prometheus.wal_bytes()];
        let mut samples = 0.0;
        while let Some(request) = fleet.request(per_request, scrapes) {
            let early_ms = request.time_ms - now_ms();
            std::thread::sleep(Duration::from_millis(early_ms.max(0).unsigned_abs()));
            if round > 0 {
                delay_ms_max = delay_ms_max.max(-early_ms);
                // Prometheus' rules would find too few samples.
                let keeps_up = delay_ms_max < SCRAPE_INTERVAL_MS;
                assert!(keeps_up, "the machine is too busy for real time");
            }
            for sender in &mut senders {
                sender.write(&request.body);
            }
            senders.reverse();
            samples += request.samples as f64;
        }
        let bytes = [topic_bytes(&broker, "samples-"), prometheus.wal_bytes()];
        for (at, column) in [OURS, THEIRS].into_iter().enumerate().filter(|_| round > 0) {
            let seconds = cpu_seconds_of(processes[at]) - before[at];
            table.add(CPU, column, seconds * MILLION as f64 / samples);
            let growth = (bytes[at] - bytes_before[at]) / samples;
            table.add("bytes per sample: topic, WAL", column, growth);
            let memory = memory_mib(processes[at], "RssAnon:");
            table.add("memory without mapped files, MiB", column, memory);
        }
        scrapes += SCRAPES_PER_MINUTE;
    }

    let end_ms = start_ms + (scrapes - SCRAPES_PER_MINUTE) as i64 * SCRAPE_INTERVAL_MS;
    let minutes = whole_minutes(start_ms, end_ms);
    let last = *minutes.end();
    for rule in &RULES {
        let expected = rule.query(prometheus.address, rule.promql, &minutes);
        rule.check(broker.http_address(), &minutes, &expected);
        // Prometheus records at a second of its own choice, so only the series can be compared.
        let recorded = format!("last_over_time({}[1m])", rule.metric());
        let recorded = rule.query(prometheus.address, &recorded, &(last..=last));
        let of_last = expected.keys().filter(|key| key.1 == last * 60);
        assert!(of_last.eq(recorded.keys()), "{} is not recorded", rule.name);
    }
    let (hosts, series) = (fleet.hosts(), fleet.series());
    println!("\nlive: {hosts} hosts, {series} series; sent up to {delay_ms_max} ms late\n");
    print!("{}", table.markdown_beside("Prometheus"));
}

/// The ends of the windows that have a scrape before them, and one after them that closes them.
fn whole_minutes(start_ms: i64, end_ms: i64) -> RangeInclusive<i64> {
    let first = (start_ms + SCRAPE_INTERVAL_MS - 1) / MINUTE_MS + 2;
    first..=(end_ms - SCRAPE_INTERVAL_MS) / MINUTE_MS
}

fn now_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.expect("the clock is set").as_millis() as i64
}

/// A million samples of few hosts that fill one block of Prometheus, to be sent at full speed.
struct Replay {
    requests: Vec<Request>,
    samples: f64,
    minutes: RangeInclusive<i64>,
}

/// What a replay has cost, per million samples and per sample.
struct Cost {
    cpu_seconds: f64,
    log_bytes: f64,
    /// All topics, with the jobs' internal ones and their results, or Prometheus' block.
    kept_bytes: f64,
}

impl Replay {
    fn new(per_request: usize) -> Replay {
        let block_ms = BLOCK_MINUTES * MINUTE_MS;
        let end_ms = now_ms() / block_ms * block_ms;
        let scrapes = BLOCK_MINUTES as usize * SCRAPES_PER_MINUTE;
        let mut fleet = Fleet::new(MILLION / scrapes, end_ms - block_ms);
        let requests = Vec::from_iter(std::iter::from_fn(|| fleet.request(per_request, scrapes)));
        let samples = (fleet.series() * scrapes) as f64;
        let sent: usize = requests.iter().map(|request| request.body.len()).sum();
        println!(
            "\nreplay: {} hosts, {samples} samples, {:.1} bytes of requests for each\n",
            fleet.hosts(),
            sent as f64 / samples
        );
        Replay {
            requests,
            samples,
            minutes: whole_minutes(end_ms - block_ms, end_ms),
        }
    }

    fn compare(&self, program: &Path, repeats: usize) {
        let mut table = Table::default();
        for _ in 0..repeats {
            let (theirs, expected) = self.on_prometheus(program);
            for (column, cost) in [(OURS, self.on_broker(&[], &expected)), (THEIRS, theirs)] {
                table.add(CPU, column, cost.cpu_seconds);
                table.add("bytes per sample: topic, WAL", column, cost.log_bytes);
                table.add(
                    "bytes per sample: all topics, block",
                    column,
                    cost.kept_bytes,
                );
            }
        }
        table.record_beside("Prometheus");
        print!("{}", table.markdown_beside("Prometheus"));
    }

    fn compare_codecs(&self, program: &Path, repeats: usize) {
        let (_, expected) = self.on_prometheus(program);
        let round = |_| CODECS.map(|settings| self.on_broker(settings, &expected));
        let rounds = Vec::from_iter((0..repeats).map(round));
        println!("| | {CPU} | bytes per sample |\n|---|---|---|");
        for (at, settings) in CODECS.iter().enumerate() {
            let seconds = Vec::from_iter(rounds.iter().map(|costs| costs[at].cpu_seconds));
            let (seconds, bytes) = (cell(spread(&seconds)), rounds[0][at].log_bytes);
            println!("| {} | {seconds} | {bytes:.1} |", settings.join(", "));
        }
    }

    /// Rules go by the clock, so each is one range query here. That costs Prometheus less than an
    /// evaluation each minute, and it stores no result.
    fn on_prometheus(&self, program: &Path) -> (Cost, [Results; RULES.len()]) {
        let prometheus = Prometheus::start(program, false);
        let (cpu_seconds, results) = self.measure(prometheus.process_id(), || {
            self.send(Sender::to(prometheus.address));
            RULES.map(|rule| rule.query(prometheus.address, rule.promql, &self.minutes))
        });
        let cost = Cost {
            cpu_seconds,
            log_bytes: prometheus.wal_bytes() / self.samples,
            kept_bytes: prometheus.block_bytes() / self.samples,
        };
        (cost, results)
    }

    fn on_broker(&self, settings: &[&str], expected: &[Results]) -> Cost {
        let broker = start_broker(settings);
        let address = broker.http_address();
        let (cpu_seconds, ()) = self.measure(broker.process_id(), || {
            self.send(Sender::to(address));
            for (rule, expected) in RULES.iter().zip(expected) {
                rule.check(address, &self.minutes, expected);
            }
        });
        Cost {
            cpu_seconds,
            log_bytes: topic_bytes(&broker, "samples-") / self.samples,
            kept_bytes: topic_bytes(&broker, "") / self.samples,
        }
    }

    fn send(&self, mut sender: Sender) {
        for request in &self.requests {
            sender.write(&request.body);
        }
    }

    fn measure<T>(&self, process_id: u32, work: impl FnOnce() -> T) -> (f64, T) {
        settle();
        let before = cpu_seconds_of(process_id);
        let outcome = work();
        let seconds = cpu_seconds_of(process_id) - before;
        (seconds * MILLION as f64 / self.samples, outcome)
    }
}
