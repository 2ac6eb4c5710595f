//! Finds the tombstones that a source may have removed before its mirror had copied them.
//!
//! A leader that has made the last fetch knows how long an outage was. After a restart or a change
//! of the leader, the mirror's newest record is a lower bound of that time. An idle topic has old
//! records too, so a gap then also needs offsets that the source has compacted.
//!
//! A tombstone's retention begins with the compaction that removes its key's earlier records. If
//! the mirror has one of those, that was after the mirror's creation. So a mirror that is younger
//! than the retention has missed nothing, however old its records are.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::controller::gaps::GapKind;
use streamgauge_process::clock;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_replica::shard::read::offset_at;
use streamgauge_replica::shard::view::{PartitionKey, PartitionView};

use crate::gaps::{self, OpenGap};
use crate::link::{Error, Link};
use crate::padding::is_compacted;

/// A shorter time between two fetches is no outage.
const OUTAGE_MIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct MissedTombstones {
    /// For each mirror that is catching up, the offsets that are a gap if any was compacted.
    backlogs: HashMap<PartitionKey, Range<i64>>,
}

impl MissedTombstones {
    /// Stores a gap if need be. Call it before a verified fetch is appended and published.
    /// `backlog` goes from the mirror's end to the source's, and `batches` are its beginning.
    pub async fn record(
        &mut self,
        link: &Link,
        topic: &str,
        view: &PartitionView,
        backlog: Range<i64>,
        batches: &[Bytes],
    ) -> Result<(), Error> {
        let (key, mirror) = (view.key(), view.log_start_offset()..backlog.start);
        let mut missed = None;
        let seen = view.source_end();
        let outage = seen.map(|it| it.at.elapsed());
        if outage.is_none_or(|it| it > OUTAGE_MIN)
            && !mirror.is_empty()
            && !backlog.is_empty()
            && let Some(retention_ms) = delete_retention_ms(link, key)
        {
            let written =
                seen.and_then(|it| gaps::written_in_outage(mirror, it.offset, backlog.end));
            if let Some((offsets, outage)) = written.zip(outage) {
                missed = (outage.as_millis() as i64 > retention_ms).then_some(offsets);
            } else {
                let horizon_ms = clock::now_ms().saturating_sub(retention_ms).max(0);
                if offset_at(view, horizon_ms, backlog.start).await?.is_none() {
                    self.backlogs.retain(|it, _| link.is_active(it.topic_id));
                    self.backlogs.insert(key, backlog.clone());
                }
            }
        }
        if let Some(offsets) = self.backlogs.get(&key).cloned() {
            let mut headers = batches.iter().filter_map(|it| BatchHeader::parse(it).ok());
            if backlog.start >= offsets.end {
                self.backlogs.remove(&key);
            } else if headers.any(|it| it.base_offset < offsets.end && is_compacted(&it))
                && !is_young(link, key)
            {
                missed = missed.or(Some(offsets));
            }
        }
        let Some(offsets) = missed else {
            return Ok(());
        };
        let gap = OpenGap {
            topic: topic.to_owned(),
            topic_id: key.topic_id,
            partition: key.index,
            kind: GapKind::MirrorTombstones,
            offsets,
        };
        gaps::record(link, gap).await?;
        self.backlogs.remove(&key);
        Ok(())
    }
}

/// True if the mirror was created less than `delete.retention.ms` ago.
fn is_young(link: &Link, key: PartitionKey) -> bool {
    let controller = &link.node.controller;
    let created_ms = controller.read(|image| image.mirror(key.topic_id)?.created_ms);
    let age_ms = created_ms.map(|at_ms| clock::now_ms().saturating_sub(at_ms));
    let known = age_ms.zip(delete_retention_ms(link, key));
    known.is_some_and(|(age_ms, retention_ms)| age_ms < retention_ms)
}

/// `None` if the topic is not compacted.
fn delete_retention_ms(link: &Link, key: PartitionKey) -> Option<i64> {
    let topic = link.node.topics.by_id(key.topic_id)?;
    let config = topic.config();
    let is_compacted = config.cleanup_policy.compact;
    is_compacted.then_some(config.delete_retention_ms)
}
