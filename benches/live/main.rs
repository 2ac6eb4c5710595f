//! Measures many jobs on a trickle of records, and a month of results.
//! `README.md` has the parts and the variables.

mod apply;
mod brokers;
mod flink;
mod month;
mod trickle;

use std::path::PathBuf;
use std::time::Duration;

use streamgauge_benches::server::Column;
use streamgauge_benches::table::Table;
use streamgauge_benches::variables::number;

use brokers::Brokers;
use trickle::{Load, Trickle, Usage};

const PARTS: &str = "rules,many,wide,partitions,latency,thousand,apply,flink,month";
const TIME_MAX: Duration = Duration::from_secs(600);
const USUAL: Load = Load {
    partitions: 6,
    per_second: 1_000,
    fields: 10,
};
const SLOW: Load = Load {
    per_second: 10,
    ..USUAL
};
const RANKING: &str = "topic: ranking\nsql: SELECT host, count(*) AS n FROM requests \
                       GROUP BY host ORDER BY n DESC LIMIT 5\n";

struct Bench {
    brokers: usize,
    repeats: usize,
    duration: Duration,
    /// Another build, if that is being measured.
    baseline: Option<PathBuf>,
    table: Table,
}

fn main() {
    let mut bench = Bench {
        brokers: number("BENCH_BROKERS", 1),
        duration: Duration::from_secs(number("BENCH_SECONDS", 60) as u64),
        repeats: number("BENCH_REPEATS", 3),
        baseline: None,
        table: Table::default(),
    };
    let baseline = std::env::var_os("BENCH_BASELINE").map(PathBuf::from);
    for part in std::env::var("BENCH_PART")
        .as_deref()
        .unwrap_or(PARTS)
        .split(',')
    {
        // The Flink part repeats its own rounds, so that the JVMs warm up only once.
        let runs = if part == "flink" { 1 } else { bench.repeats };
        for _ in 0..runs {
            bench.run(part);
            if baseline.is_some() && bench.brokers == 1 && !["flink", "month"].contains(&part) {
                bench.baseline.clone_from(&baseline);
                bench.run(part);
                bench.baseline = None;
            }
        }
        let peer = match part {
            "flink" => "Kafka and Flink",
            "month" => "Prometheus",
            _ => "baseline",
        };
        bench.table.record_beside(peer);
        println!(
            "{part}\n\n{}",
            std::mem::take(&mut bench.table).markdown_beside(peer)
        );
    }
}

/// The condition of a job. No two are the same, and each passes most records.
fn condition(job: usize) -> String {
    format!("ms <> {job}")
}

/// Jobs that count by service, each with a rule.
fn jobs(count: usize, window: &str) -> Vec<String> {
    let each = (0..count).flat_map(|at| {
        [
            format!(
                "topic: counts-{at}\nfrom: {{ topic: requests }}\nwhere: {}\ngroup_by: [service]\n\
                 time: {{ field: t, unit: ms, max_out_of_orderness: 1s }}\n\
                 window: {{ tumbling: {window} }}\naggregate: {{ n: count(*), slowest: max(ms) }}\n",
                condition(at)
            ),
            format!(
                "topic: alerts-{at}\nfrom: {{ topic: counts-{at} }}\n\
                 rules: [{{ alert: Slow{at}, expr: slowest > 5000 }}]\n"
            ),
        ]
    });
    each.collect()
}

impl Bench {
    fn run(&mut self, part: &str) {
        let twenty = jobs(20, "1m");
        match part {
            "rules" => self.compare([("no job", USUAL, &[]), ("40 jobs", USUAL, &jobs(40, "1m"))]),
            "many" => _ = self.measure("200 jobs", SLOW, &jobs(200, "1m")),
            "thousand" => _ = self.measure("1,000 jobs", SLOW, &jobs(1_000, "1m")),
            "apply" => apply::compare(self, number("BENCH_JOBS", 1_000)),
            "wide" => {
                let wide = Load {
                    fields: 100,
                    ..SLOW
                };
                self.compare([("10 fields", SLOW, &twenty), ("100 fields", wide, &twenty)]);
            }
            "partitions" => {
                let ranking = [RANKING.to_owned()];
                for (name, per_second, jobs) in [
                    ("20 jobs", 1_000, &twenty[..]),
                    ("a ranking", 100, &ranking),
                ] {
                    let [few, many] = [6, 200].map(|partitions| Load {
                        partitions,
                        per_second,
                        ..USUAL
                    });
                    self.compare([
                        (&format!("{name} on 6"), few, jobs),
                        (&format!("{name} on 200"), many, jobs),
                    ]);
                }
            }
            "latency" => self.latency(),
            "flink" => flink::compare(self),
            "month" => month::compare(&mut self.table),
            _ => panic!("there is no part {part}; choose from {PARTS}"),
        }
    }

    fn start(&self, load: Load, jobs: &[String]) -> (Brokers, Trickle) {
        let brokers = Brokers::start(self.brokers, self.baseline.as_deref());
        let leaders = brokers.create(trickle::TOPIC, load.partitions);
        brokers.apply(jobs);
        let trickle = Trickle::start(&leaders, load);
        // Jobs examine their first records more closely.
        std::thread::sleep(Duration::from_secs(12));
        (brokers, trickle)
    }

    fn measure(&mut self, name: &str, load: Load, jobs: &[String]) -> (Usage, f64) {
        let (brokers, trickle) = self.start(load, jobs);
        let before = brokers.internal_bytes();
        let usage = Usage::of(&brokers.process_ids(), self.duration);
        let bytes = (brokers.internal_bytes() - before) / self.duration.as_secs_f64();
        trickle.stop();
        brokers.wait_for_jobs(jobs.len());
        self.add(&format!("{name}, % of a core"), usage.percent);
        self.add(&format!("{name}, MiB"), usage.mib);
        self.add(&format!("{name}, internal kB/s"), bytes / 1e3);
        (usage, bytes)
    }

    fn compare(&mut self, loads: [(&str, Load, &[String]); 2]) {
        let [one, other] = loads.map(|(name, load, jobs)| self.measure(name, load, jobs));
        let name = format!("{} / {}", loads[1].0, loads[0].0);
        self.add(&format!("{name}, CPU"), other.0.percent / one.0.percent);
        if one.1 > 0.0 {
            self.add(&format!("{name}, internal bytes"), other.1 / one.1);
        }
    }

    fn latency(&mut self) {
        let (brokers, trickle) = self.start(USUAL, &jobs(20, "2s"));
        let topics = (0..20).map(|at| format!("counts-{at}"));
        let mut delays_ms = brokers.delays_ms(topics, self.duration);
        trickle.stop();
        delays_ms.sort_by(f64::total_cmp);
        for percent in [50, 99] {
            let beyond_bound_ms = delays_ms[delays_ms.len() * percent / 100] - 1e3;
            self.add(&format!("p{percent}, ms"), beyond_bound_ms);
        }
    }

    fn add(&mut self, row: &str, figure: f64) {
        let column = self
            .baseline
            .as_ref()
            .map_or(Column::Streamgauge, |_| Column::Kafka);
        self.table.add(row, column, figure);
    }
}
