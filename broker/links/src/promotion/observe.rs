//! Reads what [`super::compare`] needs from both clusters, for all mirrors of a link at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use streamgauge_client::admin::{ConfigEntry, ListedGroup};
use streamgauge_client::bulk::ByTopic;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::retry::Retry;
use streamgauge_client::{Client, ClientError, CommittedOffset, ShareOffset, TopicPartition};
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use tokio::time::{Instant, sleep};

use super::compare::{Facts, Group, GroupKind, Log, Replicas};
use crate::config::Pattern;
use crate::link::{Error, Link, Links, Mirrored, count, topics_by_name};
use crate::offsets::{Offsets, Origin, has_offsets, is_copied, is_moved, is_share, origin};
use crate::status::verified_since;

/// Groups are read over up to this many connections, since each takes a few round trips.
const CONNECTIONS_MAX: usize = 8;
const CONNECTION_GROUPS_MIN: usize = 16;
const LISTING_TIME_MAX: Duration = Duration::from_secs(3);

/// What one promotion attempt has read from both clusters.
pub struct Observation {
    /// The outcome for each mirror, in the order of the mirrors.
    pub topics: Vec<Result<Observed, Error>>,
    /// Warnings about the groups that could not be checked.
    pub warnings: Vec<String>,
}

pub struct Observed {
    pub facts: Facts,
    pub configs: Result<Vec<ConfigEntry>, ClientError>,
}

/// A group on the source.
#[derive(Default)]
struct SourceGroup {
    is_share: bool,
    /// The topics that its members may read.
    read: BTreeSet<String>,
    /// The topics for which a share group has state, with or without start offsets.
    with_state: BTreeSet<String>,
    committed: Offsets,
}

/// A group on this cluster.
#[derive(Default)]
struct LocalGroup {
    is_share: bool,
    has_members: bool,
    committed: Offsets,
    last_copies: Offsets,
}

/// Reads both clusters. The source is read before and after `quiet_time`, to detect active clients.
pub async fn observe(
    links: &Links,
    link: &Link,
    mirrors: &[Mirrored],
    ignored: &[Pattern],
    quiet_time: Duration,
) -> Result<Observation, Error> {
    let (mut source, mut local) = (link.connect().await?, link.connect_locally().await?);
    let names = Vec::from_iter(mirrors.iter().map(Mirrored::source_name));
    let local_names = Vec::from_iter(mirrors.iter().map(|it| it.topic.name.as_str()));
    let mut earlier_ends = source.list_offsets_of(&names, LATEST_TIMESTAMP).await?;
    let quiet_since = Instant::now();
    let (mut listed, _) = list_groups(link, &mut source).await?;
    listed.retain(|it| is_copied(link, it));
    let (earlier_groups, _) = source_groups(link, &listed).await?;
    sleep(quiet_time).await;

    let (listed, unlisted) = list_groups(link, &mut source).await?;
    let (groups, mut warnings) = source_groups(link, &listed).await?;
    warnings.extend(unlisted);
    let local_groups = local_groups(link, &mut local, &groups).await?;
    let mut configs = source.describe_configs_of(&names).await?;
    // Skip this check for a forced promotion, which has no quiet time in which to expect a fetch.
    let verified = match quiet_time.is_zero() {
        true => None,
        false => Some(verified_since(&link.node, links, quiet_since).await),
    };
    // Read the local offsets before the source's, so that concurrent changes cannot look like a
    // loss.
    let mut local_starts = local
        .list_offsets_of(&local_names, EARLIEST_TIMESTAMP)
        .await?;
    let mut local_ends = local
        .list_offsets_of(&local_names, LATEST_TIMESTAMP)
        .await?;
    let mut starts = source.list_offsets_of(&names, EARLIEST_TIMESTAMP).await?;
    let mut ends = source.list_offsets_of(&names, LATEST_TIMESTAMP).await?;
    let metadata = source.metadata(Some(&names)).await?;
    let found = topics_by_name(&metadata);

    let mut topics = Vec::new();
    for mirrored in mirrors {
        let (name, local_name) = (mirrored.source_name(), mirrored.topic.name.as_str());
        let checked = link.check_source(mirrored, &metadata, found.get(name).copied());
        topics.push(checked.await.and_then(|found| {
            let all = groups.keys().chain(local_groups.keys());
            let readers = BTreeSet::from_iter(all).into_iter().filter_map(|group| {
                let on_source = [&earlier_groups, &groups].map(|all| all.get(group));
                reader(
                    link,
                    mirrored,
                    ignored,
                    group,
                    on_source,
                    local_groups.get(group),
                )
            });
            let unverified = (0..count(&mirrored.topic.partitions)).filter(|index| {
                let partition = (local_name.to_owned(), *index);
                verified.as_ref().is_some_and(|it| !it.contains(&partition))
            });
            let facts = Facts {
                source: Log {
                    starts: take(&mut starts, name)?,
                    ends: take(&mut ends, name)?,
                },
                earlier_ends: take(&mut earlier_ends, name)?,
                here: Log {
                    starts: take(&mut local_starts, local_name)?,
                    ends: take(&mut local_ends, local_name)?,
                },
                unverified: unverified.collect(),
                first_offsets: mirrored.mirror.start_offsets.clone(),
                replicas: replicas(link, mirrored, found),
                groups: readers.collect(),
            };
            match take(&mut configs, name) {
                Err(error) if error.is_retriable() => Err(error.into()),
                configs => Ok(Observed { facts, configs }),
            }
        }));
    }
    Ok(Observation { topics, warnings })
}

pub fn take<T>(all: &mut ByTopic<T>, topic: &str) -> Result<T, ClientError> {
    all.remove(topic).unwrap_or_else(|| {
        Err(ClientError::Invalid {
            what: format!("topic {topic}"),
            reason: "the link has two mirrors of it; promote one at a time".to_owned(),
        })
    })
}

fn replicas(link: &Link, mirrored: &Mirrored, found: &MetadataResponseTopic) -> Replicas {
    let (node, topic) = (&link.node, &mirrored.topic);
    // Take the minimum, since a partition that is being reassigned lists extra replicas.
    let source = found.partitions.iter().map(|it| it.replica_nodes.len());
    let here = (0..count(&topic.partitions)).map(|index| topic.target(index).1.len());
    let rule = link.config.rule_for(mirrored.source_name());
    Replicas {
        source: source.min().unwrap_or(1),
        here: here.min().unwrap_or(1),
        brokers: node.controller.read(|it| node.placement(it).brokers.len()),
        is_set_by_link: rule.is_some_and(|it| it.replication_factor.is_some()),
    }
}

/// A group's state for one mirror's topic; `None` if the group does not read that topic.
fn reader(
    link: &Link,
    mirrored: &Mirrored,
    ignored: &[Pattern],
    name: &str,
    [earlier, source]: [Option<&SourceGroup>; 2],
    local: Option<&LocalGroup>,
) -> Option<Group> {
    let (topic, local_topic) = (mirrored.source_name(), mirrored.topic.name.as_str());
    let offsets = |group: Option<&SourceGroup>| {
        let all = group
            .into_iter()
            .flat_map(|it| of_topic(&it.committed, topic));
        BTreeMap::from_iter(all.map(|(id, it)| (id.partition, it.clone())))
    };
    let committed = offsets(source);
    let kind = match source.is_some_and(|it| it.is_share) {
        _ if ignored.iter().any(|it| it.text == name || it.matches(name)) => GroupKind::Ignored,
        _ if !link.config.copies_group(name) => GroupKind::Unmatched,
        true => GroupKind::Share,
        false => GroupKind::Copied,
    };
    // Having state counts as reading: Kafka also omits the start offset if it cannot read the
    // state.
    let has_state = source.is_some_and(|it| it.with_state.contains(topic));
    // Also check for moving offsets, since consumers that assign their own partitions are not
    // members.
    let is_reading = [earlier, source]
        .iter()
        .flatten()
        .any(|it| it.read.contains(topic))
        || kind == GroupKind::Copied && offsets(earlier) != committed
        || kind == GroupKind::Unmatched && has_state;
    let here = BTreeMap::from_iter(local.into_iter().flat_map(|group| {
        of_topic(&group.committed, local_topic).map(|(id, it)| {
            let origin = match group.is_share {
                true => Origin::Unknown,
                false => origin(it, group.last_copies.get(id)),
            };
            (id.partition, (it.clone(), origin))
        })
    }));
    let reads = is_reading
        || has_state
        || !committed.is_empty()
        || kind == GroupKind::Copied && !here.is_empty();
    reads.then(|| Group {
        name: name.to_owned(),
        kind,
        is_reading,
        has_members_here: local.is_some_and(|it| it.has_members),
        has_other_type_here: source
            .zip(local)
            .is_some_and(|(there, here)| there.is_share != here.is_share),
        source: committed,
        here,
    })
}

fn of_topic<'a>(
    offsets: &'a Offsets,
    topic: &str,
) -> impl Iterator<Item = (&'a TopicPartition, &'a CommittedOffset)> + use<'a> {
    offsets.range(TopicPartition::new(topic, 0)..=TopicPartition::new(topic, i32::MAX))
}

/// Lists the source's groups. For a link that copies no groups, a permanent error becomes a
/// warning.
async fn list_groups(
    link: &Link,
    source: &mut Client,
) -> Result<(Vec<ListedGroup>, Option<String>), ClientError> {
    match list_patiently(source).await {
        Err(error) if !error.is_retriable() && link.config.groups.is_empty() => {
            let warning = format!("groups may read these topics on the source: {error}");
            Ok((Vec::new(), Some(warning)))
        }
        listed => Ok((listed?, None)),
    }
}

/// Lists a cluster's groups, retrying while a coordinator is loading them.
async fn list_patiently(client: &mut Client) -> Result<Vec<ListedGroup>, ClientError> {
    let mut retry = Retry::within(LISTING_TIME_MAX);
    loop {
        match client.list_groups().await {
            Ok(listed) => return Ok(listed),
            Err(error) => retry.after(error).await?,
        }
    }
}

/// Reads the `listed` groups from the source. Also returns a warning for each group that the link
/// neither copies nor can describe.
async fn source_groups(
    link: &Link,
    listed: &[ListedGroup],
) -> Result<(BTreeMap<String, SourceGroup>, Vec<String>), ClientError> {
    let size = listed.len().div_ceil(CONNECTIONS_MAX);
    let chunks = listed.chunks(size.max(CONNECTION_GROUPS_MIN));
    let reading = Vec::from_iter(chunks.map(|chunk| read_groups(link, chunk)));
    let (mut groups, mut warnings) = (BTreeMap::new(), Vec::new());
    let outcomes = try_join_all(reading).await?.into_iter().flatten();
    for (listed, group) in listed.iter().zip(outcomes) {
        let name = &listed.group;
        match group {
            Ok(group) => drop(groups.insert(name.clone(), group)),
            Err(error) if error.is_retriable() || is_moved(link, listed) => {
                return Err(error);
            }
            Err(error) => warnings.push(format!(
                "group '{name}' may read these topics on the source, and does not move: {error}"
            )),
        }
    }
    Ok((groups, warnings))
}

async fn read_groups(
    link: &Link,
    listed: &[ListedGroup],
) -> Result<Vec<Result<SourceGroup, ClientError>>, ClientError> {
    let (mut source, mut groups) = (link.connect().await?, Vec::new());
    for listed in listed {
        groups.push(read_group(link, &mut source, listed).await);
    }
    Ok(groups)
}

async fn read_group(
    link: &Link,
    source: &mut Client,
    listed: &ListedGroup,
) -> Result<SourceGroup, ClientError> {
    let (name, mut group) = (listed.group.as_str(), SourceGroup::default());
    if is_share(listed) {
        return read_share_group(source, name).await;
    }
    // Skip an export's group: it holds offsets of the exporting cluster, and reads nothing.
    if !has_offsets(listed) || name.starts_with("streamgauge-export-") {
        return Ok(group);
    }
    let has_members = match (&*listed.state, &*listed.protocol_type) {
        ("Empty", _) => false,
        // Assume that a streams group has members, since describing it needs a separate API
        // (KIP-1071).
        (_, "streams") => true,
        _ => {
            let members = source.describe_group(name).await?.members;
            let assigned = members.iter().flat_map(|it| &it.partitions);
            group.read.extend(assigned.map(|id| id.topic.clone()));
            !members.is_empty()
        }
    };
    // Require stable offsets only for a group without members, whose transactions are sure to end.
    let is_stable = !has_members && link.config.copies_group(name);
    group.committed = source.fetch_offsets(name, is_stable).await?;
    if has_members && group.read.is_empty() {
        group.read = group.committed.keys().map(|id| id.topic.clone()).collect();
    }
    Ok(group)
}

/// Reads a share group's members and then its start offsets, which cannot move once it has no
/// members.
async fn read_share_group(source: &mut Client, name: &str) -> Result<SourceGroup, ClientError> {
    let described = source.describe_share_group(name).await?;
    let members = described.map_or_else(Vec::new, |it| it.members);
    let offsets = source.share_offsets(name).await?;
    let with_state = BTreeSet::from_iter(offsets.keys().map(|id| id.topic.clone()));
    let assigned = members.iter().flat_map(|it| &it.partitions);
    let mut read = BTreeSet::from_iter(assigned.map(|id| id.topic.clone()));
    if members.iter().any(|it| it.partitions.is_empty()) {
        read.extend(with_state.iter().cloned());
    }
    Ok(SourceGroup {
        is_share: true,
        read,
        with_state,
        committed: start_offsets(offsets),
    })
}

fn start_offsets(offsets: BTreeMap<TopicPartition, ShareOffset>) -> Offsets {
    let started = offsets.into_iter().filter_map(|(id, it)| {
        let (offset, metadata) = (it.start_offset?, String::new());
        Some((id, CommittedOffset { offset, metadata }))
    });
    started.collect()
}

/// Reads the local groups that also exist on the source, or that the link copies.
async fn local_groups(
    link: &Link,
    local: &mut Client,
    on_source: &BTreeMap<String, SourceGroup>,
) -> Result<BTreeMap<String, LocalGroup>, ClientError> {
    let copies = link.copies.lock().await;
    let mut groups = BTreeMap::new();
    for listed in list_patiently(local).await? {
        let (is_share, ListedGroup { group, state, .. }) = (is_share(&listed), listed);
        if on_source.contains_key(&group) || link.config.copies_group(&group) {
            let found = LocalGroup {
                is_share,
                has_members: state != "Empty",
                committed: match is_share {
                    true => start_offsets(local.share_offsets(&group).await?),
                    false => local.fetch_offsets(&group, false).await?,
                },
                last_copies: copies.get(&group).cloned().unwrap_or_default(),
            };
            groups.insert(group, found);
        }
    }
    Ok(groups)
}
