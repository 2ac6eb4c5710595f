//! Gaps of links: offsets of a local topic that a mirror or an export could not copy.
//!
//! A mirror commits its gap here before it skips the offsets. So a reader with a current image that
//! finds unused offsets in a mirror can distinguish lost records from aborted or compacted ones:
//! see [`Image::mirror_gaps`].

use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::decide::Refusal;
use super::image::Image;
use super::record::MetadataRecord;

/// The maximum number of gaps per link and kind in a partition. Beyond it, the two oldest merge.
const GAPS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub link: String,
    pub kind: GapKind,
    /// The offsets that were not copied. After two gaps merge, this also spans the records between.
    pub offsets: Range<i64>,
    /// Whether a user has accepted the gap. It then raises no warning, but is kept for mirror
    /// readers.
    pub is_accepted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapKind {
    /// The source deleted the records before the mirror had them.
    MirrorRecords,
    /// This cluster deleted the records before they were exported.
    ExportRecords,
    /// Compaction may have removed tombstones before they were exported.
    ExportTombstones,
    /// The source's compaction may have removed tombstones before the mirror had them.
    MirrorTombstones,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapChange {
    /// Adds a gap. This is idempotent: offsets that a gap already covers change nothing.
    Add {
        partition: i32,
        kind: GapKind,
        offsets: Range<i64>,
    },
    /// Removes gaps that have been repaired.
    Remove { partition: i32, kind: GapKind },
    /// Accepts the link's gaps in all partitions.
    Accept,
}

impl Image {
    /// The offsets of a mirrored partition that the source deleted before they were copied, in
    /// order. They stay after they are accepted, and after a promotion.
    pub fn mirror_gaps(&self, topic_id: Uuid, partition: i32) -> impl Iterator<Item = Range<i64>> {
        let gaps = self.gaps_of(topic_id, partition).iter();
        gaps.filter(|gap| gap.kind == GapKind::MirrorRecords)
            .map(|gap| gap.offsets.clone())
    }
}

pub(super) fn decide(
    image: &Image,
    topic_id: Uuid,
    link: &str,
    change: &GapChange,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let Some(topic) = image.topic_by_id(topic_id) else {
        let code = ErrorCode::UnknownTopicId;
        return Err(Refusal::new(code, "the topic was deleted"));
    };
    let records = (0..).zip(&topic.partitions).filter_map(|(partition, _)| {
        let before = image.gaps_of(topic_id, partition);
        let gaps = changed(before.to_vec(), partition, link, change);
        (gaps != before).then_some(MetadataRecord::Gaps {
            topic_id,
            partition,
            gaps,
        })
    });
    Ok(records.collect())
}

fn changed(mut gaps: Vec<Gap>, index: i32, link: &str, change: &GapChange) -> Vec<Gap> {
    match change {
        GapChange::Add {
            partition,
            kind,
            offsets,
        } if *partition == index => {
            let mut same =
                Vec::from_iter(gaps.extract_if(.., |gap| gap.link == link && gap.kind == *kind));
            let new = Gap {
                link: link.to_owned(),
                kind: *kind,
                offsets: offsets.clone(),
                is_accepted: false,
            };
            add(&mut same, new);
            gaps.extend(same);
            gaps.sort_by(|one, other| (&one.link, one.kind).cmp(&(&other.link, other.kind)));
        }
        GapChange::Remove { partition, kind } if *partition == index => {
            gaps.retain(|gap| gap.link != link || gap.kind != *kind);
        }
        GapChange::Accept => {
            let own = gaps.iter_mut().filter(|gap| gap.link == link);
            own.for_each(|gap| gap.is_accepted = true);
        }
        GapChange::Add { .. } | GapChange::Remove { .. } => {}
    }
    gaps
}

/// Inserts a gap, merging it with those that it touches, and keeps `gaps` sorted by offset.
fn add(gaps: &mut Vec<Gap>, mut new: Gap) {
    let Range { start, end } = new.offsets;
    let covers = |gap: &Gap| gap.offsets.start <= start && end <= gap.offsets.end;
    if start >= end || gaps.iter().any(covers) {
        return;
    }
    let touches = |gap: &mut Gap| gap.offsets.start <= end && start <= gap.offsets.end;
    for gap in gaps.extract_if(.., touches) {
        new.absorb(&gap);
    }
    gaps.push(new);
    gaps.sort_by_key(|gap| gap.offsets.start);
    if gaps.len() > GAPS_MAX {
        let oldest = gaps.remove(0);
        gaps[0].absorb(&oldest);
    }
}

impl Gap {
    fn absorb(&mut self, other: &Gap) {
        self.offsets.start = self.offsets.start.min(other.offsets.start);
        self.offsets.end = self.offsets.end.max(other.offsets.end);
        self.is_accepted &= other.is_accepted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    fn image() -> Image {
        let mut image = Image::default();
        image.apply(MetadataRecord::Topic {
            name: "orders".into(),
            topic_id: ID,
            partitions: vec![vec![1], vec![1]],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        image
    }

    /// Returns the number of records.
    fn change(image: &mut Image, change: &GapChange) -> usize {
        let records = decide(image, ID, "main", change).unwrap();
        for record in &records {
            image.apply(MetadataRecord::decode(&record.encode()).unwrap());
        }
        let mut restored = Image::default();
        image.pieces().for_each(|piece| restored.add(piece));
        assert_eq!(restored, *image);
        records.len()
    }

    fn lost(offsets: Range<i64>) -> GapChange {
        GapChange::Add {
            partition: 1,
            kind: GapKind::MirrorRecords,
            offsets,
        }
    }

    #[test]
    fn a_gap_stays_accepted_and_goes_with_its_topic() {
        let image = &mut image();
        assert_eq!(change(image, &lost(3..5)), 1);
        assert_eq!(change(image, &GapChange::Accept), 1);
        assert_eq!(change(image, &lost(3..5)), 0);
        change(image, &lost(8..9));
        let accepted = image.gaps_of(ID, 1).iter().map(|gap| gap.is_accepted);
        assert_eq!(Vec::from_iter(accepted), [true, false]);
        assert_eq!(Vec::from_iter(image.mirror_gaps(ID, 1)), [3..5, 8..9]);
        assert_eq!(image.mirror_gaps(ID, 0).count(), 0);
        image.apply(MetadataRecord::TopicRemoved { topic_id: ID });
        assert_eq!(image.gaps().count(), 0);
    }

    #[test]
    fn gaps_are_bounded_and_cover_every_lost_offset() {
        let (image, mut all) = (&mut image(), Vec::new());
        for step in 0..100 {
            let start = step * 37 % 101 * 5;
            change(image, &lost(start..start + 1 + step % 7));
            all.extend(start..start + 1 + step % 7);
            let gaps = Vec::from_iter(image.mirror_gaps(ID, 1));
            assert!(gaps.len() <= GAPS_MAX);
            assert!(gaps.is_sorted_by(|one, next| one.end < next.start));
            assert!(all.iter().all(|it| gaps.iter().any(|gap| gap.contains(it))));
        }
    }
}
