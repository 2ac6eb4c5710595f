//! Copies the committed offsets of the source's consumer groups.
//!
//! Leader epochs are left out: a Java consumer would wait for this cluster to reach them.

use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_client::admin::ListedGroup;
use streamgauge_client::list_offsets::LATEST_TIMESTAMP;
use streamgauge_client::{Client, ClientError, CommittedOffset, TopicPartition};
use streamgauge_protocol::error::ErrorCode;

use crate::board::{Failure, Report};
use crate::link::{Error, Link, Mirrored, count, offset_of, topics_by_name};

const INTERVAL: Duration = Duration::from_secs(5);
/// The metadata that tells a copy from an offset that a client has committed here.
const COPY_MARK: &str = "streamgauge-link";

pub type Offsets = BTreeMap<TopicPartition, CommittedOffset>;
/// The local name and the end offsets of mirrors, by their name on the source.
pub type Ends = BTreeMap<String, (String, Vec<i64>)>;

#[derive(PartialEq, Eq)]
pub enum Copied {
    Done,
    HasMembersHere,
}

pub async fn run(link: &Link) {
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
    let _copying = link.copying_offsets.lock().await;
    let (mut report, mut ends) = (Report::default(), Ends::new());
    let mut local = link.connect_locally().await?;
    let mirrors = link.active_mirrors();
    let names = Vec::from_iter(mirrors.iter().map(|it| it.source_name()));
    let metadata = source.metadata(Some(&names)).await?;
    let topics = topics_by_name(&metadata);
    for mirrored @ Mirrored { topic, .. } in &mirrors {
        let name = mirrored.source_name();
        let found = topics.get(name).copied();
        // The leaders of the mirror report this error.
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
    let groups = matching_groups(link, source).await?;
    for pattern in &link.config.groups {
        if !groups.iter().any(|it| pattern.matches(&it.group)) {
            let text = &pattern.text;
            report.warnings.push(format!(
                "'{text}' matches no group that the link may describe"
            ));
        }
    }
    for ListedGroup { group, .. } in groups {
        let copying = async {
            let committed = source.fetch_offsets(&group, false).await?;
            copy(&mut local, &group, committed, &ends).await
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

pub async fn matching_groups(
    link: &Link,
    source: &mut Client,
) -> Result<Vec<ListedGroup>, ClientError> {
    if link.config.groups.is_empty() {
        return Ok(Vec::new());
    }
    // Share groups and those of Kafka Connect's workers have no offsets.
    let groups = source.list_groups().await?.into_iter();
    let groups = groups.filter(|it| matches!(&*it.protocol_type, "" | "consumer" | "streams"));
    Ok(groups
        .filter(|listed| link.config.copies_group(&listed.group))
        .collect())
}

/// Commits those of a group's offsets on the source that belong to the topics in `ends`.
pub async fn copy(
    local: &mut Client,
    group: &str,
    committed: Offsets,
    ends: &Ends,
) -> Result<Copied, ClientError> {
    if !committed
        .keys()
        .any(|partition| ends.contains_key(&partition.topic))
    {
        return Ok(Copied::Done);
    }
    let here = local.fetch_offsets(group, false).await?;
    let changes = Vec::from_iter(committed.into_iter().filter_map(|(id, source)| {
        let (name, ends) = ends.get(&id.topic)?;
        let (id, end) = (
            TopicPartition::new(name, id.partition),
            offset_of(ends, id.partition)?,
        );
        decide(source, here.get(&id), end).map(|copy| (id, copy))
    }));
    if changes.is_empty() {
        return Ok(Copied::Done);
    }
    match local.commit_offsets(group, &changes).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownMemberId) => {
            Ok(Copied::HasMembersHere)
        }
        outcome => outcome.map(|()| Copied::Done),
    }
}

/// The offset to commit here, if any. Past the mirror's end, a consumer would reset its position.
fn decide(
    source: CommittedOffset,
    here: Option<&CommittedOffset>,
    end: i64,
) -> Option<CommittedOffset> {
    let offset = source.offset.min(end);
    let is_due = here.is_none_or(|here| {
        offset > here.offset || offset < here.offset && here.metadata == COPY_MARK
    });
    let metadata = match source.metadata.is_empty() {
        true => COPY_MARK.to_owned(),
        false => source.metadata,
    };
    is_due.then_some(CommittedOffset { offset, metadata })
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
        for (source, here, expected) in [
            (at(5, ""), None, Some(at(5, COPY_MARK))),
            (at(50, ""), None, Some(at(10, COPY_MARK))),
            (at(5, ""), Some(at(5, COPY_MARK)), None),
            (at(2, ""), Some(at(5, COPY_MARK)), Some(at(2, COPY_MARK))),
            (at(2, ""), Some(at(5, "")), None),
            (at(7, "own"), Some(at(5, "")), Some(at(7, "own"))),
        ] {
            assert_eq!(decide(source, here.as_ref(), 10), expected);
        }
    }
}
