//! Copies the committed offsets of the source's consumer groups.
//!
//! Leader epochs are not copied, because a Java consumer would wait for this cluster to reach them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use streamgauge_client::admin::ListedGroup;
use streamgauge_client::list_offsets::LATEST_TIMESTAMP;
use streamgauge_client::{Client, ClientError, CommittedOffset, TopicPartition};
use streamgauge_protocol::error::ErrorCode;

use crate::board::{Failure, Report};
use crate::link::{Copies, Error, Link, Mirrored, count, offset_of, topics_by_name};

const INTERVAL: Duration = Duration::from_secs(5);
/// The offset metadata that distinguishes a copied offset from one that a client committed here.
const COPY_MARK: &str = "streamgauge-link";

pub type Offsets = BTreeMap<TopicPartition, CommittedOffset>;
/// Each mirror's local name and end offsets, keyed by its topic name on the source.
type Ends = BTreeMap<String, (String, Vec<i64>)>;

#[derive(PartialEq, Eq)]
pub enum Copied {
    Done,
    HasMembersHere,
}

/// Whether a local committed offset was copied by the link or committed by a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Copy,
    Client,
    /// The offset has custom metadata, which copies preserve, and predates the copies that this
    /// broker knows.
    Unknown,
}

pub async fn run(link: &Link) {
    // Forget the known copies, since another controller may have copied offsets in the meantime.
    link.copies.lock().await.clear();
    let reporter = link.board.reporter();
    let mut source = link.connect_patiently(&reporter).await;
    loop {
        match round(link, &mut source).await {
            Ok(report) => reporter.set(report),
            Err(error) => reporter.fail(Failure::of_link(error)),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn round(link: &Link, source: &mut Client) -> Result<Report, Error> {
    let mut copies = link.copies.lock().await;
    let (mut report, mut ends) = (Report::default(), Ends::new());
    let mut local = link.connect_locally().await?;
    let mirrors = link.active_mirrors();
    let names = Vec::from_iter(mirrors.iter().map(|it| it.source_name()));
    let metadata = source.metadata(Some(&names)).await?;
    let topics = topics_by_name(&metadata);
    for mirrored @ Mirrored { topic, .. } in &mirrors {
        let name = mirrored.source_name();
        let found = topics.get(name).copied();
        // Skip a mismatched source silently, since the mirror's partition leaders report that
        // error.
        if link.check_source(mirrored, &metadata, found).await.is_ok() {
            let all = 0..count(&topic.partitions);
            match local
                .list_offsets(&topic.name, all, LATEST_TIMESTAMP, false)
                .await
            {
                Ok(offsets) => drop(ends.insert(name.to_owned(), (topic.name.clone(), offsets))),
                Err(error) => drop(
                    report
                        .failures
                        .insert(Failure::of_topic(&topic.name, error)),
                ),
            }
        }
    }
    let mut groups = source.list_groups().await?;
    groups.retain(|it| is_moved(link, it));
    let listed = BTreeSet::from_iter(groups.iter().map(|it| &it.group));
    let mirrored = BTreeSet::from_iter(mirrors.iter().map(|it| &it.topic.name));
    copies.retain(|group, offsets| {
        offsets.retain(|id, _| mirrored.contains(&id.topic));
        listed.contains(group)
    });
    for pattern in &link.config.groups {
        if !groups.iter().any(|it| pattern.matches(&it.group)) {
            let text = &pattern.text;
            report.warnings.push(format!(
                "'{text}' matches no group that the link may describe"
            ));
        }
    }
    let (share_groups, groups): (Vec<_>, Vec<_>) = groups.into_iter().partition(is_share);
    if let Some(ListedGroup { group, .. }) = share_groups.first() {
        report.warnings.push(format!(
            "the start offsets of share groups, such as '{group}', are copied only by \
             `link promote`"
        ));
    }
    for ListedGroup { group, .. } in groups {
        let copying = async {
            let committed = source.fetch_offsets(&group, false).await?;
            copy(&mut local, &mut copies, &group, committed, &ends).await
        };
        match copying.await {
            Ok(Copied::Done) => report.groups.push(group),
            Ok(Copied::HasMembersHere) => report.warnings.push(has_members_here(&group)),
            Err(error) => drop(report.failures.insert(Failure::of_link(error))),
        }
    }
    Ok(report)
}

pub fn has_members_here(group: &str) -> String {
    format!("group '{group}' has members here, so its offsets cannot be copied; stop them")
}

pub fn is_copied(link: &Link, group: &ListedGroup) -> bool {
    has_offsets(group) && link.config.copies_group(&group.group)
}

/// True if a promotion copies the group's position. Share groups are copied only then, because a
/// start offset has no metadata to mark it as a copy.
pub fn is_moved(link: &Link, group: &ListedGroup) -> bool {
    (has_offsets(group) || is_share(group)) && link.config.copies_group(&group.group)
}

pub fn is_share(group: &ListedGroup) -> bool {
    group.protocol_type == "share"
}

/// True if the group's type has committed offsets, unlike share groups and Kafka Connect's workers.
pub fn has_offsets(group: &ListedGroup) -> bool {
    matches!(&*group.protocol_type, "" | "consumer" | "streams")
}

/// Copies a group's `committed` source offsets to this cluster, for the mirrors in `ends`.
async fn copy(
    local: &mut Client,
    copies: &mut Copies,
    group: &str,
    committed: Offsets,
    ends: &Ends,
) -> Result<Copied, ClientError> {
    if !committed.keys().any(|id| ends.contains_key(&id.topic)) {
        return Ok(Copied::Done);
    }
    let here = local.fetch_offsets(group, false).await?;
    let known = copies.entry(group.to_owned()).or_default();
    let changes = Vec::from_iter(committed.into_iter().filter_map(|(id, source)| {
        let (name, ends) = ends.get(&id.topic)?;
        let end = offset_of(ends, id.partition)?;
        let id = TopicPartition::new(name, id.partition);
        let here = here.get(&id);
        if here == Some(&source) {
            known.insert(id.clone(), source.clone());
        }
        let here = here.map(|it| (it, origin(it, known.get(&id))));
        decide(&source, here, end).map(|copy| (id, copy))
    }));
    commit(local, copies, group, &changes).await
}

/// Commits copied offsets for a local group, and records them in `copies`.
pub async fn commit(
    local: &mut Client,
    copies: &mut Copies,
    group: &str,
    changes: &[(TopicPartition, CommittedOffset)],
) -> Result<Copied, ClientError> {
    if changes.is_empty() {
        return Ok(Copied::Done);
    }
    // Forget the old copies first, since a commit that fails or is cancelled may still take effect.
    let known = copies.entry(group.to_owned()).or_default();
    let before = Vec::from_iter(changes.iter().filter_map(|(id, _)| known.remove_entry(id)));
    match local.commit_offsets(group, changes).await {
        Ok(()) => {
            known.extend(changes.iter().cloned());
            Ok(Copied::Done)
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownMemberId) => {
            known.extend(before);
            Ok(Copied::HasMembersHere)
        }
        Err(error) => Err(error),
    }
}

/// Sets the start offsets of a share group.
pub async fn commit_start_offsets(
    local: &mut Client,
    group: &str,
    changes: &[(TopicPartition, CommittedOffset)],
) -> Result<Copied, ClientError> {
    let offsets = Vec::from_iter(changes.iter().map(|(id, it)| (id.clone(), it.offset)));
    match local.set_share_offsets(group, &offsets).await {
        Ok(()) => Ok(Copied::Done),
        Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => Ok(Copied::HasMembersHere),
        Err(error) => Err(error),
    }
}

pub fn origin(here: &CommittedOffset, last_copy: Option<&CommittedOffset>) -> Origin {
    match (here.metadata.as_str(), last_copy) {
        (COPY_MARK, _) => Origin::Copy,
        ("", _) => Origin::Client,
        (_, Some(copy)) if copy == here => Origin::Copy,
        (_, Some(_)) => Origin::Client,
        (_, None) => Origin::Unknown,
    }
}

/// The offset to commit locally, if any. It is capped at the mirror's `end`, past which a consumer
/// would reset its position.
pub fn decide(
    source: &CommittedOffset,
    here: Option<(&CommittedOffset, Origin)>,
    end: i64,
) -> Option<CommittedOffset> {
    let metadata = match source.metadata.as_str() {
        "" => COPY_MARK,
        own => own,
    };
    let copy = CommittedOffset {
        offset: source.offset.min(end),
        metadata: metadata.to_owned(),
    };
    let is_due = here.is_none_or(|(here, origin)| {
        copy.offset > here.offset || origin == Origin::Copy && copy != *here
    });
    is_due.then_some(copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_follows_the_source_but_never_rewinds_a_local_consumer() {
        let at = |offset, metadata: &str| CommittedOffset {
            offset,
            metadata: metadata.to_owned(),
        };
        let last_copy = at(8, "own");
        for (source, here, expected) in [
            (at(5, ""), None, Some(at(5, COPY_MARK))),
            (at(50, ""), None, Some(at(10, COPY_MARK))),
            (at(5, ""), Some(at(5, COPY_MARK)), None),
            (at(2, ""), Some(at(5, COPY_MARK)), Some(at(2, COPY_MARK))),
            (at(2, ""), Some(at(5, "")), None),
            (at(7, "own"), Some(at(5, "")), Some(at(7, "own"))),
            (at(2, "own"), Some(at(8, "own")), Some(at(2, "own"))),
            (at(2, "own"), Some(at(9, "own")), None),
        ] {
            let here = here.as_ref().map(|it| (it, origin(it, Some(&last_copy))));
            assert_eq!(decide(&source, here, 10), expected);
        }
        assert_eq!(origin(&last_copy, None), Origin::Unknown);
    }
}
