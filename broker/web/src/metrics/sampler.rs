//! Takes a sample of the broker every five seconds, for its [`History`] and for the topics'
//! [`Flows`].
//!
//! [`Flows`]: streamgauge_node::services::flows::Flows
//! [`History`]: streamgauge_process::meters::history::History

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use streamgauge_jobs::status::JobState;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_process::meters::history::{SAMPLE_INTERVAL_MS, Sample, TimesByApi};
use streamgauge_process::meters::{Recorded, seconds};
use tokio::runtime::Handle;

use super::process::Process;
use crate::freshness::Freshness;

/// Takes samples until the broker stops.
pub async fn run(broker: Arc<Broker>) {
    let began = Instant::now();
    let mut before = read(&broker, began).await;
    loop {
        tokio::select! {
            biased;
            () = broker.node.stopping() => return,
            () = tokio::time::sleep(until_next(clock::now_ms())) => {}
        }
        let at_ms = nearest(clock::now_ms());
        let Some(now) = read(&broker, began).await else {
            continue;
        };
        if let Some(before) = &before {
            let mut history = broker.meters.history();
            let last_sync_ms = history.newest().map_or(0.0, |sample| sample.sync_ms);
            let sample = now.since(before, last_sync_ms);
            history.push(at_ms, sample, now.times.clone());
        }
        before = Some(now);
    }
}

/// The time until the next sample. All brokers sample at multiples of the interval. A sample may be
/// slightly early or late, but is never taken twice for the same multiple.
fn until_next(now_ms: i64) -> Duration {
    let wait_ms = nearest(now_ms) + SAMPLE_INTERVAL_MS - now_ms;
    Duration::from_millis(wait_ms.unsigned_abs())
}

fn nearest(now_ms: i64) -> i64 {
    let shifted = now_ms + SAMPLE_INTERVAL_MS / 2;
    shifted - shifted.rem_euclid(SAMPLE_INTERVAL_MS)
}

/// A snapshot of the counters, which are cumulative since the broker started.
struct Totals {
    at: Instant,
    /// The number of records that clients have written.
    records_in: u64,
    /// Result counts by derived topic. A job that moves to this broker keeps its earlier count.
    results: HashMap<String, u64>,
    behind_ms: i64,
    requests: u64,
    cpu_seconds: f64,
    syncs: Recorded,
    turns: Recorded,
    shards: usize,
    network_busy: Duration,
    network_threads: usize,
    times: TimesByApi,
}

async fn read(broker: &Arc<Broker>, began: Instant) -> Option<Totals> {
    let (broker, runtime) = (Arc::clone(broker), Handle::current());
    // Use a blocking thread, because this takes some milliseconds with very many topics.
    let reading = tokio::task::spawn_blocking(move || Totals::read(&broker, &runtime, began));
    reading.await.ok()
}

impl Totals {
    fn read(broker: &Broker, runtime: &Handle, began: Instant) -> Totals {
        let (mut records_in, mut by_topic) = (0, HashMap::new());
        for topic in broker.node.topics.all() {
            let records = topic.traffic().records_in;
            by_topic.insert(topic.topic_id, records);
            if !topic.is_internal() && topic.config().aggregation.is_none() {
                records_in += records;
            }
        }
        broker.flows.look(by_topic, began.elapsed());
        let now_ms = clock::now_ms();
        let (mut results, mut behind_ms) = (HashMap::new(), 0);
        for mut job in broker.jobs.all() {
            if job.state == JobState::Elsewhere {
                continue;
            }
            job.reported_at_ms = now_ms;
            let summary = job.summary();
            if !summary.is_quiet {
                behind_ms = behind_ms.max(Freshness::of(broker, &summary).behind_ms.unwrap_or(0));
            }
            let written = job.merges.values().map(|merge| merge.results).sum();
            results.insert(job.name, written);
        }
        let (mut syncs, mut turns) = (Recorded::default(), Recorded::default());
        for shard in &broker.shards {
            syncs.add(&shard.meters().syncs.read());
            turns.add(&shard.meters().turns.read());
        }
        let times = broker.meters.requests.read();
        let threads = runtime.metrics();
        let network_threads = threads.num_workers();
        Totals {
            at: Instant::now(),
            records_in,
            results,
            behind_ms,
            requests: times.iter().map(|(_, times)| times.total.count()).sum(),
            cpu_seconds: Process::read().cpu_seconds,
            syncs,
            turns,
            shards: broker.shards.len(),
            network_busy: (0..network_threads)
                .map(|thread| threads.worker_total_busy_duration(thread))
                .sum(),
            network_threads,
            times,
        }
    }

    /// Computes the rates since `before`. `sync_ms` is the sync latency to report if no sync ran.
    fn since(&self, before: &Totals, sync_ms: f64) -> Sample {
        let passed = self.at.duration_since(before.at).as_secs_f64().max(0.001);
        let rate = |count: u64| count as f64 / passed;
        // A job without a previous count has just started on this broker, so it adds 0.
        let results = self.results.iter().map(|(topic, count)| {
            let known = before.results.get(topic);
            known.map_or(0, |before| count.saturating_sub(*before))
        });
        let idle = |busy: f64, threads: usize| {
            (1.0 - busy / passed / threads.max(1) as f64).clamp(0.0, 1.0)
        };
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let syncs = self.syncs.since(&before.syncs);
        let network_busy = self.network_busy.saturating_sub(before.network_busy);
        let turns = self.turns.since(&before.turns);
        Sample {
            records_in: rate(self.records_in.saturating_sub(before.records_in)),
            results: rate(results.sum()),
            requests: rate(self.requests.saturating_sub(before.requests)),
            behind_ms: self.behind_ms,
            cpu: (self.cpu_seconds - before.cpu_seconds) / passed / processors as f64,
            sync_ms: syncs.mean().map_or(sync_ms, |mean| mean * 1_000.0),
            network_idle: idle(network_busy.as_secs_f64(), self.network_threads),
            shards_idle: idle(seconds(turns.sum_ns), self.shards),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_multiple_of_the_interval_gets_one_sample() {
        for (woken_ms, multiple) in [(9_999, 10_000), (10_004, 10_000), (12_499, 10_000)] {
            assert_eq!(nearest(woken_ms), multiple);
            let next_ms = woken_ms + until_next(woken_ms).as_millis() as i64;
            assert_eq!(next_ms, multiple + SAMPLE_INTERVAL_MS);
        }
    }
}
