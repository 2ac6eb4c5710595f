//! Records, shows and accepts a link's gaps: records or tombstones that were removed before a
//! mirror or an export copied them. Gaps are stored in the cluster metadata.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::gaps::{GapChange, GapKind};
use uuid::Uuid;

use crate::board::Failure;
use crate::link::{Error, Link, Links};

/// The maximum number of gaps that a status lists individually.
const WARNINGS_MAX: usize = 20;

/// A gap that no operator has accepted yet.
#[derive(Clone)]
pub struct OpenGap {
    pub topic: String,
    pub topic_id: Uuid,
    pub partition: i32,
    pub kind: GapKind,
    pub offsets: Range<i64>,
}

impl OpenGap {
    fn describe(&self) -> Failure {
        let (first, last, index) = (self.offsets.start, self.offsets.end - 1, self.partition);
        let text = match self.kind {
            GapKind::MirrorRecords => format!(
                "the source deleted offsets {first} to {last} of partition {index} before they \
                 were copied"
            ),
            GapKind::ExportRecords => format!(
                "offsets {first} to {last} of partition {index} were deleted before they were \
                 exported"
            ),
            GapKind::MirrorTombstones => format!(
                "the mirror was behind by more than delete.retention.ms, so the source may have \
                 removed tombstones at offsets {first} to {last} of partition {index}, and the \
                 mirror may keep deleted rows"
            ),
            _ => format!(
                "compaction may have removed tombstones of partition {index}, from offset {first} \
                 on, before they were exported, so the source may keep deleted rows"
            ),
        };
        Failure::of_topic(&self.topic, text)
    }

    fn warning(&self, link: &str) -> String {
        let remedy = match self.kind {
            GapKind::ExportTombstones => {
                "If the export has caught up and this stays, delete the topic on the source to \
                 export it again, or"
            }
            GapKind::MirrorTombstones => "Delete the mirror to copy the topic again, or",
            _ => "To end this warning,",
        };
        let (what, topic) = (self.describe().message, &self.topic);
        format!("{what}. {remedy} run: streamgauge link accept-gaps {link} --topic {topic}")
    }
}

/// The offsets written during an outage, whose tombstones the mirror needs. `seen_end` is the
/// source's end at this broker's last fetch. A mirror past it had another leader, and thus no
/// outage.
pub fn written_in_outage(mirror: Range<i64>, seen_end: i64, source_end: i64) -> Option<Range<i64>> {
    let is_behind = !mirror.is_empty() && mirror.end <= seen_end && mirror.end < source_end;
    is_behind.then_some(mirror.end..source_end)
}

/// Stores a gap in the metadata and logs it. This must succeed before a task moves past the gap.
pub async fn record(link: &Link, gap: OpenGap) -> Result<(), Error> {
    let added = GapChange::Add {
        partition: gap.partition,
        kind: gap.kind,
        offsets: gap.offsets.clone(),
    };
    change(&link.node, &link.name, gap.topic_id, added).await?;
    link.board.note(&gap.describe());
    Ok(())
}

pub async fn remove(
    link: &Link,
    topic_id: Uuid,
    partition: i32,
    kind: GapKind,
) -> Result<(), Error> {
    let removed = GapChange::Remove { partition, kind };
    Ok(change(&link.node, &link.name, topic_id, removed).await?)
}

async fn change(
    node: &Arc<Node>,
    link: &str,
    topic_id: Uuid,
    change: GapChange,
) -> Result<(), String> {
    let command = Command::Gaps {
        topic_id,
        link: link.to_owned(),
        change,
    };
    let done = node.command(command).await.map(drop);
    done.map_err(|refusal| format!("a gap cannot be stored: {}", refusal.message))
}

/// The unaccepted gaps of a link's mirrors, and of the topics that it still exports.
pub fn open(node: &Node, name: &str, link: Option<&Link>) -> Vec<OpenGap> {
    let is_exported = |topic: &str| link.is_some_and(|it| it.config.export.contains(topic));
    node.controller.read(|image| {
        let open = image.gaps().filter(|(topic, _, gap)| {
            let is_mirrored =
                matches!(gap.kind, GapKind::MirrorRecords | GapKind::MirrorTombstones);
            let is_copied = is_mirrored || is_exported(&topic.name);
            gap.link == name && !gap.is_accepted && is_copied
        });
        Vec::from_iter(open.map(|(topic, partition, gap)| OpenGap {
            topic: topic.name.clone(),
            topic_id: topic.topic_id,
            partition,
            kind: gap.kind,
            offsets: gap.offsets.clone(),
        }))
    })
}

pub fn warnings(node: &Node, links: &Links, name: &str) -> Vec<String> {
    let gaps = open(node, name, links.get(name).as_deref());
    let mut warnings = Vec::from_iter(gaps.iter().take(WARNINGS_MAX).map(|it| it.warning(name)));
    if gaps.len() > WARNINGS_MAX {
        warnings.push(format!("there are {} more gaps", gaps.len() - WARNINGS_MAX));
    }
    warnings
}

impl Links {
    /// The number of a link's gaps that nobody has accepted.
    pub fn count_gaps(&self, node: &Node, link: &str) -> usize {
        open(node, link, self.get(link).as_deref()).len()
    }

    /// Accepts a link's gaps in one topic or in all, which clears their warnings. Returns their
    /// descriptions.
    pub async fn accept_gaps(
        &self,
        node: &Arc<Node>,
        link: &str,
        topic: Option<&str>,
    ) -> Result<Vec<String>, String> {
        node.catch_up().await.map_err(|refusal| refusal.message)?;
        let mut gaps = open(node, link, self.get(link).as_deref());
        gaps.retain(|gap| topic.is_none_or(|topic| gap.topic == topic));
        for topic_id in BTreeSet::from_iter(gaps.iter().map(|gap| gap.topic_id)) {
            change(node, link, topic_id, GapChange::Accept).await?;
        }
        Ok(gaps.iter().map(|gap| gap.describe().message).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mirror_with_records_that_fell_behind_may_have_missed_tombstones() {
        assert_eq!(written_in_outage(0..5, 5, 9), Some(5..9));
        assert_eq!(written_in_outage(0..3, 5, 5), Some(3..5));
        // The source was idle, another leader went on copying, or the mirror has no keys.
        assert_eq!(written_in_outage(0..5, 5, 5), None);
        assert_eq!(written_in_outage(0..8, 5, 9), None);
        assert_eq!(written_in_outage(5..5, 5, 9), None);
    }
}
