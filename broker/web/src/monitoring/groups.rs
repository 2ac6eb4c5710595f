//! The routes that list and describe consumer groups and share groups, with their lag.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_client::{TopicPartition, decode_assignment};
use streamgauge_coordinators::group::coordinator::{RequestInfo, text};
use streamgauge_node::services::Broker;
use streamgauge_node::services::group_progress::{self, GroupProgress, GroupType};
use streamgauge_node::services::lag_history::{GroupEntry, consumers_of};
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::{DescribeGroupsRequest, GroupId};
use streamgauge_replica::topics::GROUP_METADATA_TOPIC;

use super::listing::{Listed, Wanted};
use super::partial::{gather, missing_for, partial};
use super::{Answer, ApiRequest, Problem, Scope, ask_others, json};

/// The time over which the trend of a lag is measured.
const TREND_MS: i64 = 60_000;

/// A group with its partitions, and its lag over time.
#[derive(Debug, Serialize, Deserialize)]
struct DescribedGroup {
    #[serde(flatten)]
    entry: GroupEntry,
    /// The growth of the lag in records per second. It is negative while the group catches up.
    trend: f64,
    times: Vec<i64>,
    lags: Vec<f32>,
    partitions: Vec<ReadPartition>,
}

/// A member of a group, and its assignment.
struct Member {
    id: String,
    host: String,
    partitions: Vec<TopicPartition>,
}

/// A partition that a group reads.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ReadPartition {
    topic: String,
    partition: i32,
    /// The committed offset, or a share group's start offset. `None` before the first commit.
    committed: Option<i64>,
    /// The end offset. `None` if the partition's leader does not respond.
    end: Option<i64>,
    lag: Option<i64>,
    behind_ms: Option<i64>,
    /// The id of a member that is assigned the partition. Only share groups assign it to several.
    member: Option<String>,
    host: Option<String>,
    #[serde(default)]
    members: usize,
}

/// `GET /api/groups?topic=&filter=&limit=`: lists the groups, furthest behind first.
pub(super) async fn list(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let wanted = Wanted::of(request)?;
    let order = |one: &GroupEntry, other: &GroupEntry| one.order().cmp(&other.order());
    let here = match request.parameter("topic").filter(|it| !it.is_empty()) {
        Some(topic) => {
            let mut consumers = consumers_of(broker, topic);
            consumers.sort_by(order);
            Arc::new(consumers)
        }
        None => broker.lag_history.entries(),
    };
    let here = wanted.take(here.iter().collect(), |group| &group.line.name);
    let mut listed = here.map(GroupEntry::clone);
    let (others, silent) = gather::<Listed<GroupEntry>>(broker, request).await;
    others.into_iter().for_each(|other| listed.add(other));
    listed.items.sort_by(order);
    wanted.cut(&mut listed);
    partial(&listed, &missing_for(broker, GROUP_METADATA_TOPIC, &silent))
}

/// `GET /api/groups/GROUP?from=&to=`: a group with its partitions, and its lag in that range.
pub(super) async fn describe(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    let now_ms = clock::now_ms();
    let range = range(request, now_ms)?;
    let unknown = || Problem::not_found(format!("group '{name}' does not exist"));
    let group = match group_progress::of_group(broker, name).await {
        Ok(Some(group)) => group,
        Ok(None) => return Err(unknown()),
        Err(ErrorCode::NotCoordinator) if request.scope == Scope::Cluster => {
            let (answers, silent) = ask_others(broker, request).await;
            let mut answers = answers.into_iter().map(|(_, answer)| answer);
            let found = answers.find(|answer| answer.status.is_success());
            return found.ok_or_else(|| match silent.is_empty() {
                true => unknown(),
                false => Problem::unavailable(format!("the coordinator of {name} does not answer")),
            });
        }
        Err(error) => {
            return Err(Problem::unavailable(format!(
                "the coordinator of {name} cannot answer now: {error:?}"
            )));
        }
    };
    let members = match group.group_type {
        GroupType::Share => share_members(broker, name).await,
        _ => consumer_members(broker, name).await,
    };
    let entry = GroupEntry::new(&group, now_ms);
    let partitions = partitions(&group, members, now_ms);
    let mut course = broker.lag_history.course(name);
    if let Some(lag) = entry.line.lag {
        course.push((now_ms, lag as f32));
    }
    let trend = trend(&course);
    course.retain(|(at_ms, _)| range.contains(at_ms));
    let (times, lags) = course.into_iter().unzip();
    json(&DescribedGroup {
        entry,
        trend,
        times,
        lags,
        partitions,
    })
}

/// Parses `from` and `to`. Times that are not positive are relative to now. The default range is
/// the whole history.
fn range(request: &ApiRequest, now_ms: i64) -> Result<RangeInclusive<i64>, Problem> {
    let absolute = |time: i64| match time > 0 {
        true => time,
        false => now_ms.saturating_add(time),
    };
    let from_ms = request.number("from")?.map_or(0, absolute);
    Ok(from_ms..=request.number("to")?.map_or(now_ms, absolute))
}

/// The partitions that have a committed offset or an assigned member, sorted by topic and index.
fn partitions(group: &GroupProgress, members: Vec<Member>, now_ms: i64) -> Vec<ReadPartition> {
    let mut all = BTreeMap::new();
    for read in &group.partitions {
        let shown = ReadPartition {
            topic: read.topic.to_string(),
            partition: read.partition,
            committed: read.offset,
            end: read.end.map(|end| end.offset),
            lag: read.records(),
            behind_ms: read.age_ms(now_ms),
            ..ReadPartition::default()
        };
        all.insert(TopicPartition::new(&read.topic, read.partition), shown);
    }
    for member in members {
        // Strip the slash from Kafka's host format, as in `/10.0.4.21`.
        let host = member.host.trim_start_matches('/');
        for id in member.partitions {
            let shown = all.entry(id).or_insert_with_key(|id| ReadPartition {
                topic: id.topic.clone(),
                partition: id.partition,
                ..ReadPartition::default()
            });
            (shown.member, shown.host) = (Some(member.id.clone()), Some(host.to_owned()));
            shown.members += 1;
        }
    }
    all.into_values().collect()
}

async fn consumer_members(broker: &Broker, group: &str) -> Vec<Member> {
    let describe = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
    let described = broker
        .groups
        .describe_groups(RequestInfo::default(), describe);
    let mut members = Vec::new();
    for member in described.await.groups.into_iter().flat_map(|it| it.members) {
        members.push(Member {
            id: member.member_id.to_string(),
            host: member.client_host.to_string(),
            partitions: decode_assignment(member.member_assignment).unwrap_or_default(),
        });
    }
    let described = broker.groups.describe_consumer_group(GroupId(text(group)));
    for member in described.await.members {
        let topics = member.assignment.topic_partitions.iter();
        let topics = topics.map(|it| (it.topic_name.as_str(), it.partitions.as_slice()));
        members.push(Member::new(&member.member_id, &member.client_host, topics));
    }
    members
}

async fn share_members(broker: &Broker, group: &str) -> Vec<Member> {
    let described = broker.groups.describe_share_group(group).await;
    let members = described.unwrap_or_default().members;
    let members = members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        let topics = topics.map(|it| (it.topic_name.as_str(), it.partitions.as_slice()));
        Member::new(&member.member_id, &member.client_host, topics)
    });
    members.collect()
}

impl Member {
    fn new<'a>(id: &str, host: &str, topics: impl Iterator<Item = (&'a str, &'a [i32])>) -> Self {
        let partitions = topics.flat_map(|(topic, indexes)| {
            (indexes.iter()).map(move |index| TopicPartition::new(topic, *index))
        });
        Self {
            id: id.to_owned(),
            host: host.to_owned(),
            partitions: partitions.collect(),
        }
    }
}

/// The lag's mean change per second over the last minute.
fn trend(course: &[(i64, f32)]) -> f64 {
    let (Some(first), Some(last)) = (course.first(), course.last()) else {
        return 0.0;
    };
    let from_ms = first.0.max(last.0 - TREND_MS);
    let mut pairs = course.iter().zip(course.iter().skip(1));
    let Some((before, after)) = pairs.find(|(_, after)| after.0 > from_ms) else {
        return 0.0;
    };
    // Interpolate the lag at `from_ms`, since the history keeps only the ends of a constant
    // stretch.
    let share = (from_ms - before.0) as f64 / (after.0 - before.0) as f64;
    let value = f64::from(before.1) + share * f64::from(after.1 - before.1);
    (f64::from(last.1) - value) / ((last.0 - from_ms) as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trend_is_measured_over_the_last_minute() {
        assert_eq!(trend(&[]), 0.0);
        assert_eq!(trend(&[(1_000, 5.0)]), 0.0);
        assert_eq!(trend(&[(0, 0.0), (10_000, 50.0)]), 5.0);
        let quiet_until_now = [(0, 0.0), (990_000, 0.0), (1_000_000, 60.0)];
        assert_eq!(trend(&quiet_until_now), 1.0);
        let catching_up = [(0, 900.0), (100_000, 500.0), (160_000, 200.0)];
        assert_eq!(trend(&catching_up), -5.0);
    }
}
