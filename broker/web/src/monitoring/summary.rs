//! The cluster summary: the rate of incoming records, and how far the jobs are behind.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_jobs::status::JobState;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_process::meters::history::{SAMPLE_INTERVAL_MS, SAMPLES_MAX, Sample};

use super::partial::{gather, partial};
use super::{Answer, ApiRequest, Problem, Scope, json};
use crate::freshness::Freshness;

/// The maximum number of jobs in a response.
const JOBS_MAX: usize = 20;

/// One broker's part of the summary.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Part {
    /// The time of the last sample in `records_line` and `behind_line`.
    at: i64,
    records_line: Vec<f64>,
    behind_line: Vec<f64>,
    results: f64,
    jobs: Vec<Behind>,
}

/// How far a job is behind the clock, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Behind {
    topic: String,
    behind: i64,
    /// True if the source is idle, so that `behind` is the age of its last record.
    #[serde(default)]
    is_quiet: bool,
    /// True if the job reads another job's results and keeps up with them, so it is equally fresh.
    #[serde(default)]
    follows_source: bool,
}

/// The summary of the whole cluster. The time series have one value every five seconds, with the
/// current one last.
#[derive(Debug, PartialEq, Serialize)]
struct Summary {
    /// Incoming records per second, excluding job results.
    records_in: f64,
    records_line: Vec<f64>,
    /// Job results per second.
    results: f64,
    /// The active jobs, furthest behind first; then idle ones, most recent record first; then those
    /// that keep up with an upstream job.
    jobs: Vec<Behind>,
    /// The largest delay of any job at each sample, in milliseconds.
    behind_line: Vec<f64>,
}

/// `GET /api/summary`
pub(super) async fn summary(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let own = part(broker);
    if request.scope == Scope::Broker {
        return json(&own);
    }
    let (mut parts, silent) = gather(broker, request).await;
    parts.push(own);
    partial(&sum_up(parts), &silent)
}

fn part(broker: &Broker) -> Part {
    let now_ms = clock::now_ms();
    let delays = broker.jobs.all().into_iter().filter_map(|mut job| {
        job.reported_at_ms = now_ms;
        let job = job.summary();
        let freshness = Freshness::of(broker, &job);
        (job.state != JobState::Elsewhere).then_some(Behind {
            topic: job.topic,
            behind: freshness.behind_ms?,
            is_quiet: job.is_quiet,
            follows_source: freshness.follows_source,
        })
    });
    let jobs = furthest_behind(delays.collect());
    let history = broker.meters.history();
    let line = |read: fn(&Sample) -> f64| history.samples().map(read).map(rounded).collect();
    Part {
        at: history.at_ms(),
        records_line: line(|sample| sample.records_in),
        behind_line: line(|sample| sample.behind_ms as f64),
        results: history.newest().map_or(0.0, |sample| sample.results),
        jobs,
    }
}

fn sum_up(parts: Vec<Part>) -> Summary {
    // One broker may be a sample ahead of another, so end the series at the latest time that all
    // have sampled.
    let newest = parts.iter().map(|part| part.at).max().unwrap_or(0);
    let is_current = |part: &&Part| newest - part.at <= SAMPLE_INTERVAL_MS;
    let current: Vec<&Part> = parts.iter().filter(is_current).collect();
    let end = current.iter().map(|part| part.at).min().unwrap_or(0);
    let join = |line: fn(&Part) -> &[f64], add: fn(f64, f64) -> f64| {
        let lines = current.iter().map(|part| {
            let surplus = usize::from(part.at > end);
            let line = line(part);
            &line[..line.len().saturating_sub(surplus)]
        });
        joined(&lines.collect::<Vec<_>>(), add)
    };
    let records_line = join(|part| &part.records_line, |sum, more| sum + more);
    Summary {
        records_in: records_line.last().copied().unwrap_or(0.0),
        records_line,
        results: rounded(parts.iter().map(|part| part.results).sum()),
        behind_line: join(|part| &part.behind_line, f64::max),
        jobs: furthest_behind(parts.into_iter().flat_map(|part| part.jobs).collect()),
    }
}

/// Combines time series element by element with `add`. They are aligned at their ends.
fn joined(lines: &[&[f64]], add: fn(f64, f64) -> f64) -> Vec<f64> {
    let length = lines.iter().map(|line| line.len()).max().unwrap_or(0);
    let mut joined = vec![0.0; length.min(SAMPLES_MAX)];
    for line in lines {
        for (sum, value) in joined.iter_mut().rev().zip(line.iter().rev()) {
            *sum = rounded(add(*sum, *value));
        }
    }
    joined
}

fn furthest_behind(mut jobs: Vec<Behind>) -> Vec<Behind> {
    let rank = |job: &Behind| match job.is_quiet {
        true => (job.follows_source, true, job.behind),
        false => (job.follows_source, false, job.behind.saturating_neg()),
    };
    jobs.sort_by(|one, other| (rank(one), &one.topic).cmp(&(rank(other), &other.topic)));
    jobs.truncate(JOBS_MAX);
    jobs
}

/// Rounds to one decimal place, which is enough for display and keeps responses short.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(at: i64, records_line: &[f64], jobs: &[(&str, i64)]) -> Part {
        Part {
            at: at * SAMPLE_INTERVAL_MS,
            records_line: records_line.to_vec(),
            behind_line: records_line.to_vec(),
            results: 1.5,
            jobs: jobs
                .iter()
                .map(|(topic, behind)| Behind {
                    topic: (*topic).to_owned(),
                    behind: *behind,
                    is_quiet: *topic == "archive",
                    follows_source: *topic == "rules",
                })
                .collect(),
        }
    }

    #[test]
    fn brokers_are_added_up_time_by_time() {
        let summary = sum_up(vec![
            part(
                7,
                &[1.0, 2.0, 3.0],
                &[("orders", 5), ("archive", 99), ("rules", 9)],
            ),
            // This broker has taken its next sample already.
            part(8, &[10.0, 20.0, 30.0, 99.0], &[("views", 7), ("clicks", 5)]),
            // This one has started a moment ago.
            part(7, &[100.0], &[]),
            // This one stands still.
            part(1, &[1_000.0], &[]),
        ]);
        assert_eq!(summary.records_line, [11.0, 22.0, 133.0]);
        assert_eq!(summary.behind_line, [10.0, 20.0, 100.0]);
        assert_eq!((summary.records_in, summary.results), (133.0, 6.0));
        let jobs: Vec<&str> = summary.jobs.iter().map(|job| &*job.topic).collect();
        assert_eq!(jobs, ["views", "clicks", "orders", "archive", "rules"]);
    }

    #[test]
    fn a_broker_that_has_just_started_has_a_summary_without_values() {
        let summary = sum_up(vec![Part::default()]);
        assert_eq!((summary.records_in, summary.records_line.len()), (0.0, 0));
    }
}
