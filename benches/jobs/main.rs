//! Measures the broker CPU of jobs, beside Apache Flink, two column engines and another build.
//! `README.md` has the parts and the variables.

mod backlog;
mod costs;
mod engines;
mod events;
mod jobs;
mod keys;
mod lateness;
mod lateness_of_operators;
mod live;
mod loads;
mod otlp;
mod scaling;
mod topics;

use std::path::PathBuf;

use streamgauge_benches::flink::Flink;
use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::table::{cell, spread};
use streamgauge_benches::variables::number;

const PARTS: &str = "tumbling,iso,groups,twelve,live,latency,brokers,\
                     sums,logs,filter,lookup,interval,top,deduplication,running,pattern,\
                     unique,hopping,distinct,\
                     rekeyed,lookup-brokers,deduplication-brokers,running-brokers,rekeyed-brokers,\
                     interval-brokers,pattern-brokers,state,costs,history,lateness,\
                     lateness-operators,otlp,cores,keys,resume,pauses,cold,rocksdb";

/// A column of the results.
#[derive(Clone, Copy, PartialEq)]
enum Subject {
    Streamgauge,
    Baseline,
    Flink,
}

struct Bench {
    events: usize,
    seconds: usize,
    repeats: usize,
    baseline: Option<PathBuf>,
    wants_flink: bool,
    /// The build that is being measured.
    subject: Subject,
    /// The figures of each row, by subject.
    rows: Vec<(String, [Vec<f64>; 3])>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut bench = Bench {
        events: number("BENCH_EVENTS", 3_000_000),
        seconds: number("BENCH_SECONDS", 10),
        repeats: number("BENCH_REPEATS", 3),
        baseline: std::env::var_os("BENCH_BASELINE").map(PathBuf::from),
        wants_flink: std::env::var("BENCH_ONLY").as_deref() != Ok("streamgauge"),
        subject: Subject::Streamgauge,
        rows: Vec::new(),
    };
    println!("| | Streamgauge | baseline | Apache Flink |\n|---|---|---|---|");
    for part in std::env::var("BENCH_PART")
        .as_deref()
        .unwrap_or(PARTS)
        .split(',')
    {
        bench.run(part, Subject::Streamgauge).await;
        let needs_disk = ["keys", "cold", "rocksdb"].contains(&part);
        if bench.baseline.is_some() && !part.ends_with("brokers") && !needs_disk {
            bench.run(part, Subject::Baseline).await;
        }
        for (row, figures) in bench.rows.drain(..) {
            let cells = figures.map(|figures| cell(spread(&figures)));
            println!("| {part}: {row} | {} |", cells.join(" | "));
        }
    }
}

impl Bench {
    async fn run(&mut self, part: &str, subject: Subject) {
        self.subject = subject;
        match part {
            "tumbling" => backlog::one_job(self, events::PLAIN, jobs::BY_SHOP).await,
            "iso" => backlog::one_job(self, events::ISO, jobs::FILTERED).await,
            "groups" => backlog::many_groups(self).await,
            "twelve" => backlog::twelve_jobs(self).await,
            "brokers" => backlog::three_brokers(self).await,
            "live" => live::cpu(self).await,
            "latency" => live::latency(self).await,
            "costs" => costs::against_a_window(self).await,
            "history" => costs::of_history(self).await,
            "otlp" => otlp::against_flat_records(self).await,
            "lateness" => lateness::of_auto(self).await,
            "lateness-operators" => lateness_of_operators::of_auto(self).await,
            "state" => scaling::state(self).await,
            "cores" => backlog::cores(self).await,
            "keys" => keys::beyond_memory(self).await,
            "resume" => keys::resume(self).await,
            "pauses" => keys::pauses(self).await,
            "cold" => keys::cold(self).await,
            "rocksdb" => keys::beside_rocksdb(self).await,
            _ => match part.strip_suffix("-brokers") {
                Some(load) => scaling::three_brokers(self, loads::named(load)).await,
                None => engines::compare(self, loads::named(part)).await,
            },
        }
    }

    fn server(&self) -> Server {
        self.server_with(&[])
    }

    fn server_with(&self, settings: &[String]) -> Server {
        let binary = self
            .baseline
            .as_deref()
            .filter(|_| self.subject == Subject::Baseline);
        let settings = [&["log.retention.ms=-1".to_owned()], settings].concat();
        Server::start_binary(Peer::Streamgauge, binary, &settings).expect("a broker")
    }

    /// Flink runs in one round only.
    fn flink(&self, round: usize) -> Option<Flink> {
        let is_its_turn = self.subject == Subject::Streamgauge && round + 1 == self.repeats;
        (self.wants_flink && is_its_turn).then(Flink::start)?
    }

    fn millions(&self) -> f64 {
        self.events as f64 / 1e6
    }

    fn add(&mut self, row: &str, figure: f64) {
        self.add_for(self.subject, row, figure);
    }

    fn add_for(&mut self, subject: Subject, row: &str, figure: f64) {
        let known = self.rows.iter().position(|(name, _)| name == row);
        let at = known.unwrap_or_else(|| {
            self.rows.push((row.to_owned(), Default::default()));
            self.rows.len() - 1
        });
        self.rows[at].1[subject as usize].push(figure);
    }
}
