//! The status of all jobs in the cluster. Each broker has the status only of the jobs that it runs,
//! so the broker that receives a client's request queries the others.
//!
//! Between brokers, a request is the name of a derived topic, or empty for all jobs. The response
//! is a JSON array: of [`JobStatus`] for a topic, otherwise of [`JobSummary`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use streamgauge_catalog::check::source_topic;
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_process::clock;

use super::{JobState, JobStatus, JobSummary, StatusRegistry};
use crate::partitions::broker_cluster::BrokerCluster;
use crate::partitions::cluster::{DerivedTopic, JobCluster};

/// Timeout for a status request to another broker.
const PATIENCE: Duration = Duration::from_secs(2);

/// A summary of every job in the cluster, sorted by topic name.
pub async fn list(node: &Arc<Node>, here: &StatusRegistry) -> Vec<JobSummary> {
    gather(node, here, None).await.0.into_values().collect()
}

/// The status of the job that writes `topic`; `None` if it is not a derived topic.
pub async fn describe(node: &Arc<Node>, here: &StatusRegistry, topic: &str) -> Option<JobStatus> {
    let (mut jobs, mut other_versions) = gather::<JobStatus>(node, here, Some(topic)).await;
    other_versions.sort_by_key(|status| (status.version, status.state));
    other_versions.dedup_by_key(|status| status.version);
    Some(JobStatus {
        other_versions,
        ..jobs.remove(topic)?
    })
}

/// Answers another broker's request with the jobs that run here.
pub fn serve(node: &Node, here: &StatusRegistry, request: &[u8]) -> Bytes {
    let answer = match request {
        [] => serde_json::to_vec(&reports::<JobSummary>(node, here, None)),
        topic => {
            let topic = String::from_utf8_lossy(topic);
            serde_json::to_vec(&reports::<JobStatus>(node, here, Some(&topic)))
        }
    };
    // Strings and numbers cannot fail to serialise.
    Bytes::from(answer.unwrap_or_default())
}

/// The form in which a job is reported: a full status or a summary.
trait Report: From<JobStatus> + Serialize + DeserializeOwned {
    fn topic(&self) -> &str;
    fn state(&self) -> JobState;

    fn is_aside(&self) -> bool {
        false
    }
}

impl Report for JobStatus {
    fn is_aside(&self) -> bool {
        self.is_aside
    }

    fn topic(&self) -> &str {
        &self.name
    }

    fn state(&self) -> JobState {
        self.state
    }
}

impl Report for JobSummary {
    fn topic(&self) -> &str {
        &self.topic
    }

    fn state(&self) -> JobState {
        self.state
    }
}

impl From<JobStatus> for JobSummary {
    fn from(status: JobStatus) -> JobSummary {
        status.summary()
    }
}

/// The jobs that run on this broker.
fn reports<R: Report>(node: &Node, here: &StatusRegistry, topic: Option<&str>) -> Vec<R> {
    let statuses = match topic {
        Some(topic) => here.versions(topic),
        None => here.all(),
    };
    let (broker, now_ms) = (node.id(), clock::now_ms());
    let mine = statuses
        .into_iter()
        .filter(|status| status.state != JobState::Elsewhere);
    mine.map(|status| R::from(status.reported(broker, now_ms)))
        .collect()
}

/// Collects reports from all brokers. Returns each job's main version by topic, and the other
/// versions.
async fn gather<R: Report>(
    node: &Arc<Node>,
    here: &StatusRegistry,
    topic: Option<&str>,
) -> (BTreeMap<String, R>, Vec<R>) {
    // Limit concurrency: peers serve a bounded number of requests at a time, most of them more
    // urgent.
    let turn = here.forwarded_requests.acquire().await;
    let request = topic.unwrap_or_default().as_bytes();
    let request = ClusterRequest::Jobs(Bytes::copy_from_slice(request));
    let others = node.controller.read(|image| image.broker_ids());
    let asked = others
        .into_iter()
        .filter(|broker| *broker != node.id() && node.cluster.is_there(*broker))
        .map(|broker| {
            let answer = node.cluster.ask(broker, &request, PATIENCE);
            async move { (broker, answer.await) }
        });
    let answers = join_all(asked).await;
    drop(turn);

    let mut reported = reports::<R>(node, here, topic);
    let mut answered = BTreeSet::from([node.id()]);
    for (broker, answer) in answers {
        // Ignore failed requests; for example, a broker that is starting refuses them.
        let jobs = answer
            .ok()
            .and_then(|answer| serde_json::from_slice::<Vec<R>>(&answer).ok());
        if let Some(jobs) = jobs {
            answered.insert(broker);
            reported.extend(jobs);
        }
    }
    let (aside, reported): (Vec<R>, Vec<R>) = reported.into_iter().partition(R::is_aside);
    let mut found: BTreeMap<String, R> = BTreeMap::new();
    for job in reported {
        let name = job.topic().to_owned();
        // While a job moves, two brokers may report it. Keep the report with the better state.
        let is_better = |known: &R| job.state() < known.state();
        if found.get(&name).is_none_or(is_better) {
            found.insert(name, job);
        }
    }
    let cluster = BrokerCluster::new(Arc::clone(node));
    for derived in cluster.derived_topics() {
        let is_wanted = topic.is_none_or(|topic| topic == derived.name);
        if is_wanted && !found.contains_key(&derived.name) {
            let internal = cluster.topic(&derived.internal_topic());
            let leader = internal.map(|internal| {
                let known = node.leadership(internal.topic_id, 0);
                known.map(|known| known.leader)
            });
            let mut status = unreported(&derived, leader, &answered);
            status.show_gaps(&cluster.job_gaps(derived.topic_id), true);
            found.insert(derived.name, R::from(status));
        }
    }
    (found, aside)
}

/// The status of a job that no broker has reported. `leader` leads the internal topic's first
/// partition, and so should run the job. The outer `None` means that this topic does not exist yet.
fn unreported(
    derived: &DerivedTopic,
    leader: Option<Option<i32>>,
    answered: &BTreeSet<i32>,
) -> JobStatus {
    let internal = derived.internal_topic();
    let (state, reason) = match leader {
        None => (
            JobState::Waiting,
            "the controller has not started the job yet".to_owned(),
        ),
        Some(None) => (
            JobState::Waiting,
            format!("partition 0 of topic '{internal}' has no leader, which would run the job"),
        ),
        Some(Some(broker)) if answered.contains(&broker) => (
            JobState::Waiting,
            format!("broker {broker} has not started the job yet"),
        ),
        Some(Some(broker)) => (
            JobState::Unknown,
            format!("broker {broker}, which runs the job, does not respond"),
        ),
    };
    JobStatus {
        name: derived.name.clone(),
        source_topic: source_topic(&derived.declaration).unwrap_or_default(),
        state,
        reason: Some(reason),
        ..JobStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::version::Versions;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_job_that_no_broker_reports_is_listed_with_the_reason() {
        let derived = DerivedTopic {
            name: "sums".to_owned(),
            topic_id: Uuid::from_u128(1),
            partitions: 1,
            replication_factor: 1,
            declaration: "topic: sums\nfrom: { topic: events }\ntime: record\n\
                          window: { tumbling: 1m }\naggregate: { n: count(*) }\n"
                .into(),
            producer_id: None,
            versions: Arc::new(Versions::first(String::new(), 1)),
        };
        for (leader, state, reason) in [
            (None, JobState::Waiting, "the controller"),
            (Some(None), JobState::Waiting, "has no leader"),
            (Some(Some(2)), JobState::Waiting, "broker 2 has not started"),
            (Some(Some(3)), JobState::Unknown, "broker 3, which runs"),
        ] {
            let status = unreported(&derived, leader, &[1, 2].into());
            assert_eq!((status.state, &*status.source_topic), (state, "events"));
            assert!(
                status.reason.as_ref().unwrap().contains(reason),
                "{status:?}"
            );
        }
    }
}
