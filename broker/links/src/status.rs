//! The status of the cluster's links, merged from the partial status of each broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::mirrors::MirrorState;
use tokio::time::Instant;

pub use crate::board::LastError;
use crate::board::{Failure, Report, Throttled, lock};
use crate::gaps;
use crate::link::{Links, Mirrored, count};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A mirrored partition counts as failing after this long without a fetch response from the source.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Replaces `SILENCE_MAX` while a quota throttles the link. Kafka never serves a batch that exceeds
/// the quota of a whole window.
const THROTTLED_SILENCE_MAX: Duration = Duration::from_mins(15);
/// The maximum number of errors that a status lists.
const ERRORS_MAX: usize = 20;

/// The state of a link or one of its topics, in ascending order of severity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Promoted,
    Running,
    #[default]
    Starting,
    Failing,
    Stopped,
}

impl std::fmt::Display for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(formatter)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LinkStatus {
    pub name: String,
    /// The source's bootstrap servers; empty if the link was removed but its mirrors remain.
    pub source: String,
    pub state: State,
    pub lag: Option<i64>,
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    pub last_error: Option<LastError>,
    pub mirrors: Vec<TopicStatus>,
    pub exports: Vec<TopicStatus>,
    pub groups: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicStatus {
    pub topic: String,
    pub state: State,
    pub lag: Option<i64>,
    #[serde(default)]
    pub partitions: Vec<PartitionStatus>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct PartitionStatus {
    pub partition: i32,
    pub end_offset: Option<i64>,
    pub source_end_offset: Option<i64>,
}

impl PartitionStatus {
    fn lag(&self) -> Option<i64> {
        Some(
            self.source_end_offset?
                .saturating_sub(self.end_offset?)
                .max(0),
        )
    }
}

/// The status of a link's tasks on one broker.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    reports: Vec<Report>,
    /// The mirrored partitions that the broker leads, by topic.
    partitions: BTreeMap<String, Vec<PartitionStatus>>,
    /// The age of each `source_end_offset`, by topic and partition. Release f1dc039e sends none.
    fetch_ages_ms: BTreeMap<String, BTreeMap<i32, u64>>,
    last_error: Option<LastError>,
    pub errors_count: u64,
}

impl Part {
    fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.reports.iter().flat_map(|report| &report.failures)
    }

    /// The partitions whose last verified fetch is at most `age_max` old. For a broker that sends
    /// no ages, the limit is [`SILENCE_MAX`].
    fn verified_within(&self, age_max: Duration) -> Vec<(String, i32)> {
        let mut verified = Vec::new();
        for (topic, partitions) in &self.partitions {
            let ages = self.fetch_ages_ms.get(topic);
            for it in partitions {
                let age_ms = ages.and_then(|ages| ages.get(&it.partition));
                let is_recent = age_ms.is_none_or(|ms| Duration::from_millis(*ms) <= age_max);
                if it.source_end_offset.is_some() && is_recent {
                    verified.push((topic.clone(), it.partition));
                }
            }
        }
        verified
    }

    pub fn is_failing(&self) -> bool {
        self.failures().next().is_some()
    }

    pub fn mirror_lags(&self) -> impl Iterator<Item = (&str, i64)> {
        let topics = self.partitions.iter();
        topics.filter_map(|(topic, all)| {
            Some((&**topic, total(all.iter().map(PartitionStatus::lag))?))
        })
    }

    pub fn export_lags(&self) -> impl Iterator<Item = (&str, i64)> {
        let lags = self
            .reports
            .iter()
            .filter_map(|report| report.export_lag.as_ref());
        lags.map(|(topic, lag)| (&**topic, *lag))
    }
}

/// The sum of the lags; `None` if any is unknown.
fn total(mut lags: impl Iterator<Item = Option<i64>>) -> Option<i64> {
    lags.try_fold(0, |sum: i64, lag| Some(sum.saturating_add(lag?)))
}

/// The status of this broker's tasks for each link, keyed by link name.
pub fn here(node: &Node, links: &Links) -> BTreeMap<String, Part> {
    let configured = lock(&links.by_name).clone();
    let mut parts = BTreeMap::new();
    for (name, link) in &configured {
        let (mut reports, (errors_count, last_error)) = (link.board.reports(), link.board.errors());
        let throttled = link.board.throttled().into_keys();
        reports.push(Report {
            warnings: Vec::from_iter(throttled.map(|work| throttle_warning(&work, node))),
            ..Report::default()
        });
        parts.insert(
            name.clone(),
            Part {
                reports,
                last_error,
                errors_count,
                ..Part::default()
            },
        );
    }
    for Mirrored { topic, mirror } in Mirrored::all(node) {
        let mut failure = match &mirror.state {
            MirrorState::Promoted { .. } => continue,
            MirrorState::Stopped { reason } => Some(reason.clone()),
            MirrorState::Active if configured.contains_key(&mirror.link) => None,
            MirrorState::Active => Some(format!(
                "its link is not configured on broker {}; restore the link, delete the mirror, or \
                 promote it with --force",
                node.id()
            )),
        };
        let part: &mut Part = parts.entry(mirror.link.clone()).or_default();
        let link = configured.get(&mirror.link);
        let throttled_since = link.and_then(|it| it.board.throttled().remove(&Throttled::Mirrors));
        let handles = node.topics.by_id(topic.topic_id).map(|it| it.handles());
        for view in handles
            .iter()
            .flatten()
            .map(|it| it.view())
            .filter(|it| it.is_serving())
        {
            let mut source_end = view.source_end();
            if let Some(since) = throttled_since {
                if source_end.map_or(since, |end| end.at).elapsed() > THROTTLED_SILENCE_MAX {
                    let reason = "a quota of the source has let no fetch through for 15 minutes; \
                                  raise consumer_byte_rate for the link's user";
                    failure.get_or_insert_with(|| reason.to_owned());
                }
            } else if source_end
                .take_if(|end| end.at.elapsed() > SILENCE_MAX)
                .is_some()
                && !part.is_failing()
            {
                failure.get_or_insert_with(|| "the source does not answer fetches".to_owned());
            }
            if let Some(end) = source_end {
                let ages = part.fetch_ages_ms.entry(topic.name.clone()).or_default();
                ages.insert(view.key().index, end.at.elapsed().as_millis() as u64);
            }
            part.partitions
                .entry(topic.name.clone())
                .or_default()
                .push(PartitionStatus {
                    partition: view.key().index,
                    end_offset: Some(view.high_watermark()),
                    source_end_offset: source_end.map(|end| end.offset),
                });
        }
        part.reports
            .extend(failure.map(|it| Report::from_iter([Failure::of_topic(&topic.name, it)])));
    }
    parts
}

fn throttle_warning(work: &Throttled, node: &Node) -> String {
    let (subject, quota) = match work {
        Throttled::Mirrors => (
            format!("the mirrors on broker {} are", node.id()),
            "consumer_byte_rate",
        ),
        Throttled::Export(topic) => (format!("the export of '{topic}' is"), "producer_byte_rate"),
    };
    format!(
        "{subject} throttled by a quota of the source; if the lag grows, raise {quota} or \
         request_percentage for the link's user"
    )
}

/// Answers [`ClusterRequest::Links`].
pub fn serve(node: &Node, links: &Links) -> Bytes {
    serde_json::to_vec(&here(node, links))
        .unwrap_or_default()
        .into()
}

/// Requests the other brokers' status of each link. Brokers that do not respond are omitted.
async fn of_others(node: &Node) -> Vec<BTreeMap<String, Part>> {
    let mut others = node.controller.read(|image| image.broker_ids());
    others.retain(|other| *other != node.id() && node.cluster.is_there(*other));
    let answers = join_all(others.into_iter().map(|other| async move {
        let answer = node
            .cluster
            .ask(other, &ClusterRequest::Links, PEER_TIMEOUT)
            .await;
        serde_json::from_slice::<BTreeMap<String, Part>>(&answer.ok()?).ok()
    }));
    answers.await.into_iter().flatten().collect()
}

/// The mirrored partitions whose leaders have sent a fetch after `since`, and have verified that
/// the source's log continues theirs.
pub(crate) async fn verified_since(
    node: &Node,
    links: &Links,
    since: Instant,
) -> BTreeSet<(String, i32)> {
    // Compute the limit before the brokers measure their ages, so that a slow response cannot make
    // a fetch look recent.
    let age_max = since.elapsed();
    let mut brokers = vec![here(node, links)];
    brokers.extend(of_others(node).await);
    let parts = brokers.iter().flat_map(BTreeMap::values);
    parts.flat_map(|it| it.verified_within(age_max)).collect()
}

/// All links of the cluster, in the order of their names.
pub async fn gather(node: &Node, links: &Links) -> Vec<LinkStatus> {
    let others = of_others(node).await;
    let mut merged = BTreeMap::<String, Part>::new();
    for (name, part) in others.into_iter().chain([here(node, links)]).flatten() {
        let all = merged.entry(name).or_default();
        all.reports.extend(part.reports);
        all.last_error = all.last_error.take().max(part.last_error);
        for (topic, partitions) in part.partitions {
            all.partitions.entry(topic).or_default().extend(partitions);
        }
    }
    merged
        .into_iter()
        .map(|(name, all)| summarize(node, links, name, &all))
        .collect()
}

fn summarize(node: &Node, links: &Links, name: String, all: &Part) -> LinkStatus {
    let link = links.get(&name);
    let failing = BTreeSet::from_iter(all.failures().map(|it| it.topic.as_deref()));
    let state_of = |topic: &str, lag: Option<i64>| match lag {
        _ if failing.contains(&Some(topic)) => State::Failing,
        Some(_) => State::Running,
        None if failing.is_empty() => State::Starting,
        None => State::Failing,
    };
    let mirrors = Mirrored::all(node)
        .into_iter()
        .filter(|it| it.mirror.link == name);
    let mut mirrors = Vec::from_iter(mirrors.map(|Mirrored { topic, mirror }| {
        let indexes = (0..count(&topic.partitions)).filter(|_| !mirror.is_promoted());
        let unknown = indexes.map(|partition| PartitionStatus {
            partition,
            ..Default::default()
        });
        let known = all
            .partitions
            .get(&topic.name)
            .into_iter()
            .flatten()
            .copied();
        let partitions = BTreeMap::from_iter(unknown.chain(known).map(|it| (it.partition, it)));
        let lag = total(partitions.values().map(PartitionStatus::lag));
        TopicStatus {
            topic: topic.name.clone(),
            state: match mirror.state {
                MirrorState::Active => state_of(&topic.name, lag),
                MirrorState::Stopped { .. } => State::Stopped,
                MirrorState::Promoted { .. } => State::Promoted,
            },
            lag,
            partitions: partitions.into_values().collect(),
        }
    }));
    mirrors.sort_by(|one, other| one.topic.cmp(&other.topic));
    let exports = link.iter().flat_map(|link| &link.config.export);
    let exports = exports.filter(|topic| node.topics.by_name(topic).is_some());
    let exports = Vec::from_iter(exports.map(|topic| {
        let lag = all
            .export_lags()
            .find(|(it, _)| it == topic)
            .map(|(_, lag)| lag);
        TopicStatus {
            topic: topic.clone(),
            state: state_of(topic, lag),
            lag,
            partitions: Vec::new(),
        }
    }));
    let (reports, topics) = (|| all.reports.iter(), || mirrors.iter().chain(&exports));
    let has_discovered = reports().any(|it| it.has_discovered);
    let own_state = match has_discovered {
        _ if all.is_failing() => State::Failing,
        true => State::Running,
        false => State::Starting,
    };
    let errors = BTreeSet::from_iter(all.failures())
        .into_iter()
        .take(ERRORS_MAX);
    LinkStatus {
        source: link
            .map(|it| it.config.bootstrap_servers.clone())
            .unwrap_or_default(),
        state: topics().map(|it| it.state).fold(own_state, State::max),
        lag: total(topics().map(|it| it.lag)).filter(|_| has_discovered),
        errors: errors.map(|it| it.message.clone()).collect(),
        warnings: (gaps::warnings(node, links, &name).into_iter())
            .chain(reports().flat_map(|it| it.warnings.clone()))
            .collect(),
        last_error: all.last_error.clone(),
        groups: reports().flat_map(|it| it.groups.clone()).collect(),
        name,
        mirrors,
        exports,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_recent_fetch_verifies_a_partition() {
        let verified = |part: &serde_json::Value| {
            let part: Part = serde_json::from_str(&part.to_string()).unwrap();
            let all = part.verified_within(Duration::from_secs(2));
            Vec::from_iter(all.into_iter().map(|(_, index)| index))
        };
        // As release f1dc039e sends it.
        let mut part = json!({ "partitions": { "t": [
            { "partition": 0, "end_offset": 5, "source_end_offset": 5 },
            { "partition": 1, "end_offset": 5, "source_end_offset": 5 },
            { "partition": 2, "end_offset": 5, "source_end_offset": null },
        ] } });
        assert_eq!(verified(&part), [0, 1]);
        part["fetch_ages_ms"] = json!({ "t": { "0": 2_001, "1": 300 } });
        assert_eq!(verified(&part), [1]);
    }
}
