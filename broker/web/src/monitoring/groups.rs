//! The consumer groups of the cluster: who keeps up, and who does not.

use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_client::{TopicPartition, decode_assignment};
use streamgauge_coordinators::group::coordinator::{RequestInfo, text};
use streamgauge_node::services::Broker;
use streamgauge_node::services::lag;
use streamgauge_node::services::lag_history::GroupLine;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::{DescribeGroupsRequest, GroupId};

use super::listing::Wanted;
use super::{Answer, Problem, Question, Scope, ask_others, json};

/// The time over which the trend of a lag is measured.
const TREND_MS: i64 = 60_000;

/// A group with its partitions, and its lag over time.
#[derive(Debug, Serialize, Deserialize)]
struct DescribedGroup {
    #[serde(flatten)]
    line: GroupLine,
    /// How many records a second the lag grows; negative while the group catches up.
    trend: f64,
    times: Vec<i64>,
    lags: Vec<f32>,
    partitions: Vec<ReadPartition>,
}

/// A partition that a group reads.
#[derive(Debug, Serialize, Deserialize)]
struct ReadPartition {
    topic: String,
    partition: i32,
    /// `None` before the first commit.
    committed: Option<i64>,
    /// `None` if the partition's leader is silent.
    end: Option<i64>,
    lag: Option<i64>,
    behind_ms: Option<i64>,
    member: Option<String>,
    host: Option<String>,
}

/// `GET /api/groups?filter=&limit=`: those first that are the furthest behind.
pub(super) async fn list(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    let wanted = Wanted::of(question)?;
    let groups = broker.lag_history.groups();
    let here = wanted.take(groups.iter().collect(), |group| &group.name);
    let mut listed = here.map(GroupLine::clone);
    if question.scope == Scope::Cluster {
        let (answers, _) = ask_others(broker, question).await;
        for (_, answer) in answers {
            let there = serde_json::from_slice(&answer.body);
            listed.add(there.unwrap_or_default());
        }
        listed
            .items
            .sort_by(|one, other| one.order().cmp(&other.order()));
        wanted.cut(&mut listed);
    }
    json(&listed)
}

/// `GET /api/groups/GROUP?from=&to=`: a group with its partitions, and its lag in that time.
pub(super) async fn describe(
    broker: &Arc<Broker>,
    question: &Question,
    name: &str,
) -> Result<Answer, Problem> {
    let now_ms = clock::now_ms();
    let range = range(question, now_ms)?;
    let unknown = || Problem::not_found(format!("there is no consumer group {name}"));
    let described = match broker.groups.report(name).await {
        Ok(Some(report)) => report,
        Ok(None) => return Err(unknown()),
        Err(ErrorCode::NotCoordinator) if question.scope == Scope::Cluster => {
            let (answers, silent) = ask_others(broker, question).await;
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
    let members = members(broker, name).await;
    let mut groups = lag::of_groups(broker, vec![described]).await;
    let group = groups.pop().ok_or_else(unknown)?;
    let line = GroupLine::new(&group, now_ms);
    let mut partitions: Vec<ReadPartition> = group
        .partitions
        .iter()
        .map(|read| ReadPartition {
            topic: read.topic.to_string(),
            partition: read.partition,
            committed: Some(read.committed),
            end: read.end.map(|end| end.offset),
            lag: read.records(),
            behind_ms: read.age_ms(now_ms),
            member: None,
            host: None,
        })
        .collect();
    for (place, (member, host)) in members {
        let mut read = partitions.iter_mut();
        let read =
            read.find(|read| (&read.topic, read.partition) == (&place.topic, place.partition));
        match read {
            Some(read) => (read.member, read.host) = (Some(member), Some(host)),
            None => partitions.push(ReadPartition {
                topic: place.topic,
                partition: place.partition,
                committed: None,
                end: None,
                lag: None,
                behind_ms: None,
                member: Some(member),
                host: Some(host),
            }),
        }
    }
    partitions
        .sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    let mut course = broker.lag_history.course(name);
    if let Some(lag) = line.lag {
        course.push((now_ms, lag as f32));
    }
    let trend = trend(&course);
    course.retain(|(at_ms, _)| range.contains(at_ms));
    let (times, lags) = course.into_iter().unzip();
    json(&DescribedGroup {
        line,
        trend,
        times,
        lags,
        partitions,
    })
}

/// Times that are not positive count from now. Without any, the range is everything that is known.
fn range(question: &Question, now_ms: i64) -> Result<RangeInclusive<i64>, Problem> {
    let absolute = |time: i64| match time > 0 {
        true => time,
        false => now_ms.saturating_add(time),
    };
    let from_ms = question.number("from")?.map_or(0, absolute);
    Ok(from_ms..=question.number("to")?.map_or(now_ms, absolute))
}

/// The partitions that members of the group read, with the member's id and host.
async fn members(broker: &Broker, group: &str) -> Vec<(TopicPartition, (String, String))> {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
    let described = broker
        .groups
        .describe_groups(RequestInfo::default(), request);
    let groups = described.await.groups.into_iter();
    let classic = groups.flat_map(|group| group.members).map(|member| {
        let partitions = decode_assignment(member.member_assignment).unwrap_or_default();
        (member.member_id, member.client_host, partitions)
    });
    let described = broker.groups.describe_consumer_group(GroupId(text(group)));
    let consumers = described.await.members.into_iter().map(|member| {
        let partitions = member.assignment.topic_partitions.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| TopicPartition::new(&topic.topic_name, *index))
        });
        (member.member_id, member.client_host, partitions.collect())
    });
    let read = classic.chain(consumers).flat_map(|(id, host, partitions)| {
        let id = id.to_string();
        // Kafka writes the host as /10.0.4.21.
        let host = host.trim_start_matches('/').to_owned();
        let each = partitions.into_iter();
        each.map(move |partition| (partition, (id.clone(), host.clone())))
    });
    read.collect()
}

/// The mean change a second over the last minute.
fn trend(course: &[(i64, f32)]) -> f64 {
    let (Some(first), Some(last)) = (course.first(), course.last()) else {
        return 0.0;
    };
    let from_ms = first.0.max(last.0 - TREND_MS);
    let mut pairs = course.iter().zip(course.iter().skip(1));
    let Some((before, after)) = pairs.find(|(_, after)| after.0 > from_ms) else {
        return 0.0;
    };
    // Of a stretch without changes, only the ends are known.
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
