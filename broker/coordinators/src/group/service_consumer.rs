//! The consumer protocol APIs (KIP-848) of [`GroupCoordinator`]. Requests are validated and
//! patterns resolved here, outside the partition's task, so that this work does not delay other
//! groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use regex::bytes::RegexBuilder;
use streamgauge_process::blocking;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::consumer_group_describe_response::DescribedGroup;
use streamgauge_protocol::messages::consumer_group_heartbeat_response::{
    Assignment, TopicPartitions,
};
use streamgauge_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId,
};

use super::consumer::{Heartbeat, HeartbeatReply, Partitions, Refusal, Resolved, Timeouts};
use super::coordinator::{Reply, Request, RequestInfo, text};
use super::service::{GroupCoordinator, unexpected};
use super::topics::{Catalog, by_topic};

/// The maximum length of a member id, instance id or rack id.
pub(super) const ID_BYTES_MAX: usize = 1_024;
const PATTERN_BYTES_MAX: usize = 8_192;
/// The memory limit for a compiled pattern.
const COMPILED_BYTES_MAX: usize = 1 << 20;
const OWNED_PARTITIONS_MAX: usize = 100_000;

/// Returns whether the client's pattern is allowed to match the topic with this name.
pub type TopicFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

impl GroupCoordinator {
    /// The timeouts of groups that have no settings of their own.
    pub fn consumer_timeouts(&self) -> Timeouts {
        self.config.consumer.timeouts
    }

    /// ConsumerGroupHeartbeat 0-1. From version 1 on, clients choose their member id.
    pub async fn consumer_group_heartbeat(
        &self,
        info: RequestInfo,
        request: ConsumerGroupHeartbeatRequest,
        timeouts: Timeouts,
        filter: TopicFilter,
    ) -> Result<ConsumerGroupHeartbeatResponse, Refusal> {
        self.validate(&request, info.api_version)?;
        let mut heartbeat = heartbeat_of(&request, info, timeouts);
        // Resend the heartbeat after resolving its pattern. That may be needed again if the member
        // changes its pattern meanwhile on another connection.
        for _ in 0..3 {
            let asked =
                Request::ConsumerHeartbeat(request.group_id.to_string(), heartbeat.clone().into());
            let reply = match self.ask_with_catalog(&request.group_id, asked).await {
                Ok(Reply::ConsumerHeartbeat(reply)) => reply?,
                other => return Err(Refusal(unexpected(other), String::new())),
            };
            match reply {
                HeartbeatReply::Resolve(pattern) => {
                    let (catalog, filter) = (self.catalog(), Arc::clone(&filter));
                    let resolving = blocking::run(move || resolve(pattern, &catalog, &filter));
                    heartbeat.resolved = resolving.await.ok().transpose()?;
                }
                HeartbeatReply::Accepted { epoch, assignment } => {
                    return Ok(ConsumerGroupHeartbeatResponse::default()
                        .with_member_id(Some(text(&heartbeat.member_id)))
                        .with_member_epoch(epoch)
                        .with_heartbeat_interval_ms(timeouts.heartbeat_interval_ms)
                        .with_assignment(assignment.as_ref().map(assignment_of)));
                }
            }
        }
        Err(Refusal(ErrorCode::CoordinatorLoadInProgress, String::new()))
    }

    fn validate(
        &self,
        request: &ConsumerGroupHeartbeatRequest,
        version: i16,
    ) -> Result<(), Refusal> {
        let config = &self.config.consumer;
        let is_joining = request.member_epoch == 0;
        let ids = || request.instance_id.iter().chain(&request.rack_id);
        let (topics, pattern) = (
            &request.subscribed_topic_names,
            &request.subscribed_topic_regex,
        );
        let topic_bytes = topics
            .iter()
            .flatten()
            .map(|it| size_of::<String>() + it.len());
        let owned = request
            .topic_partitions
            .iter()
            .flatten()
            .map(|it| it.partitions.len());
        let owned: usize = owned.sum();
        let faults = [
            (
                request.group_id.is_empty() || i16::try_from(request.group_id.len()).is_err(),
                "the group id must have 1 to 32767 bytes",
            ),
            (
                request.member_id.is_empty() && (version > 0 || !is_joining),
                "the member id is empty",
            ),
            (
                ids().any(|id| id.is_empty()),
                "the instance id and the rack must not be empty",
            ),
            (
                ids()
                    .chain([&request.member_id])
                    .any(|id| id.len() > ID_BYTES_MAX),
                "the member id, the instance id and the rack have at most 1024 bytes each",
            ),
            (request.member_epoch < -2, "the member epoch is below -2"),
            (
                request.member_epoch == -2 && request.instance_id.is_none(),
                "a member needs an instance id to leave with epoch -2",
            ),
            (
                is_joining && request.rebalance_timeout_ms < 0,
                "a member must give its rebalance timeout when it joins",
            ),
            (
                is_joining && (request.topic_partitions.is_none() || owned > 0),
                "a member must report an empty list of partitions when it joins",
            ),
            (
                is_joining && topics.is_none() && pattern.is_none(),
                "a member must give its topics or its pattern when it joins",
            ),
            (
                topic_bytes.sum::<usize>() > config.subscription_bytes_max,
                "the list of topics is too long; subscribe by pattern",
            ),
            (
                owned > OWNED_PARTITIONS_MAX,
                "a member owns at most 100000 partitions",
            ),
        ];
        if let Some((_, message)) = faults.into_iter().find(|(is_so, _)| *is_so) {
            return Err(Refusal(ErrorCode::InvalidRequest, message.to_owned()));
        }
        if pattern
            .as_ref()
            .is_some_and(|it| it.len() > PATTERN_BYTES_MAX)
        {
            let message = format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes");
            return Err(Refusal(ErrorCode::InvalidRegularExpression, message));
        }
        let offered = || config.assignors.iter().map(|it| it.name());
        match &request.server_assignor {
            Some(name) if offered().all(|known| known != name.as_str()) => Err(Refusal(
                ErrorCode::UnsupportedAssignor,
                format!(
                    "group.remote.assignor must be one of: {}",
                    Vec::from_iter(offered()).join(", ")
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Describes one group for ConsumerGroupDescribe. A classic group gets GROUP_ID_NOT_FOUND,
    /// after which admin clients fall back to DescribeGroups.
    pub async fn describe_consumer_group(&self, group_id: GroupId) -> DescribedGroup {
        let request = Request::DescribeConsumerGroup(group_id.to_string());
        let described = match self.ask_with_catalog(&group_id, request).await {
            Ok(Reply::DescribeConsumerGroup(Some(described))) => *described,
            Ok(Reply::DescribeConsumerGroup(None)) => DescribedGroup::default()
                .with_error_code(ErrorCode::GroupIdNotFound.code())
                .with_error_message(Some(text(&format!(
                    "Group {} not found.",
                    group_id.as_str()
                )))),
            other => DescribedGroup::default().with_error_code(unexpected(other).code()),
        };
        described.with_group_id(group_id)
    }
}

fn heartbeat_of(
    request: &ConsumerGroupHeartbeatRequest,
    info: RequestInfo,
    timeouts: Timeouts,
) -> Heartbeat {
    let owned = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
    let topics = request.subscribed_topic_names.as_ref();
    let partitions = request.topic_partitions.as_ref().map(|topics| {
        let topics = topics.iter();
        topics
            .flat_map(|it| it.partitions.iter().map(|index| (it.topic_id, *index)))
            .collect()
    });
    Heartbeat {
        member_id: match request.member_id.as_str() {
            "" => uuid::Uuid::new_v4().to_string(),
            id => id.to_owned(),
        },
        member_epoch: request.member_epoch,
        instance_id: owned(&request.instance_id),
        rack_id: owned(&request.rack_id),
        client_id: info.client_id,
        client_host: info.client_host,
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|it| *it >= 0),
        topics: topics.map(|names| names.iter().map(|it| it.to_string()).collect()),
        pattern: owned(&request.subscribed_topic_regex),
        assignor: owned(&request.server_assignor),
        owned: partitions,
        session_timeout_ms: timeouts.session_ms,
        resolved: None,
    }
}

/// Finds the topics that pass `filter` and whose whole name matches `pattern`.
fn resolve(pattern: String, catalog: &Catalog, filter: &TopicFilter) -> Result<Resolved, Refusal> {
    let compile = |text: &str| {
        let mut builder = RegexBuilder::new(text);
        builder.size_limit(COMPILED_BYTES_MAX);
        // Try ASCII mode first, because `\w` is ASCII in RE2. Only classes such as `\pL` need
        // Unicode.
        let ascii = builder.unicode(false).build();
        ascii
            .or_else(|_| builder.unicode(true).build())
            .map_err(|error| {
                Refusal(
                    ErrorCode::InvalidRegularExpression,
                    format!("the pattern is not valid: {error}"),
                )
            })
    };
    let expanded = without_quotations(&pattern);
    // Validate the pattern alone first: the group around it could hide unbalanced parentheses.
    compile(&expanded)?;
    let whole = compile(&format!("^(?:{expanded})$"))?;
    let topics = catalog
        .names()
        .filter(|name| whole.is_match(name.as_bytes()) && filter(name));
    Ok(Resolved {
        pattern,
        topics: BTreeSet::from_iter(topics.map(str::to_owned)),
        version: catalog.version(),
    })
}

/// Escapes the text between `\Q` and `\E`, which RE2 reads literally.
fn without_quotations(pattern: &str) -> String {
    let (mut expanded, mut letters) = (String::new(), pattern.chars());
    while let Some(letter) = letters.next() {
        match (letter, (letter == '\\').then(|| letters.next()).flatten()) {
            (_, Some('Q')) => {
                let rest = letters.as_str();
                let (literal, rest) = rest.split_once("\\E").unwrap_or((rest, ""));
                expanded += &regex::escape(literal);
                letters = rest.chars();
            }
            (letter, escaped) => expanded.extend([letter].into_iter().chain(escaped)),
        }
    }
    expanded
}

fn assignment_of(partitions: &Partitions) -> Assignment {
    let topics = by_topic(partitions.iter())
        .into_iter()
        .map(|(id, partitions)| {
            TopicPartitions::default()
                .with_topic_id(id)
                .with_partitions(partitions)
        });
    Assignment::default().with_topic_partitions(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_the_syntax_of_re2_and_match_whole_names() {
        let topics = ["a.b-1", "axb-1", "za.b"].map(|name| (name.to_owned(), uuid::Uuid::nil(), 1));
        let catalog = Catalog::default().updated(topics.into()).unwrap();
        let filter: TopicFilter = Arc::new(|_| true);
        for (pattern, matched) in [
            (r"\Qa.b\E.*", &["a.b-1"][..]),
            (r"[\w-]{5,200}", &["axb-1"]),
            (r"\pL+\.b|\\Q", &["za.b"]),
            ("a.b", &[]),
        ] {
            let resolved = resolve(pattern.to_owned(), &catalog, &filter).unwrap();
            assert_eq!(Vec::from_iter(resolved.topics), matched, "{pattern}");
        }
    }
}
