//! Gaps of jobs: source records that were gone before a job read them.
//!
//! Each job version counts them exactly in its own state, and reports its totals. They are kept
//! here so that the warning outlives the version, and shows while the job is not running. The
//! warning ends when a user accepts the gap or resets the job.
//!
//! Windows that lack records, for any reason, are also recorded here until they are recomputed. So
//! is a source that has been lost entirely, as long as the topic has results computed from it.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::{Incomplete, Overlap};
use streamgauge_catalog::version::VERSIONS_MAX;
use streamgauge_process::ids::base64;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::aggregation_topic;
use streamgauge_stream::combine::offset_counts::Missed;
use uuid::Uuid;

use super::decide::Refusal;
use super::image::Image;
use super::record::MetadataRecord;

/// The gaps of one job: at most one entry for each source partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobGaps {
    /// The version of the last reset. Reports of earlier versions are ignored, since the reset
    /// recomputes their results.
    first_version: u32,
    /// The gap of each source partition, sorted by topic id and partition.
    sources: Vec<SourceGap>,
    /// The [producer ids](super::job_producers) of past versions, kept here because stored
    /// snapshots have them in this place. Applying a gap record does not change them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) producer_ids: Vec<Range<i64>>,
    /// The incomplete windows of each version. The first entry includes those of earlier versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    incomplete: Vec<(u32, Incomplete)>,
    /// See [`JobGapChange::Moved`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moved: Option<(u32, i64)>,
    /// The most recent source that the job has lost. Earlier releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_source: Option<FormerSource>,
}

/// A source that was deleted, or that the job no longer reads. No reset can recompute its results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSource {
    pub topic: String,
    /// Producer ids below this one wrote the results of this source, whose windows a reset skips. 0
    /// once a forced reset has left only results from before the first record of the current
    /// sources.
    pub producers_to: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SourceGap {
    /// The missed input, counting only records whose loss has not been accepted.
    open: MissedInput,
    /// The last total of each recent version, the most recent report last.
    totals: Vec<(u32, Missed)>,
}

/// What a job has missed of one source partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedInput {
    #[serde(with = "base64")]
    pub topic_id: Uuid,
    pub topic: String,
    pub partition: i32,
    pub missed: Missed,
    /// The offset after the last missed one.
    pub to_offset: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobGapChange {
    /// A version's total missed input since it started. Totals make the report idempotent.
    Report {
        version: u32,
        totals: Vec<MissedInput>,
    },
    Accept,
    /// The incomplete windows of a version.
    Incomplete {
        version: u32,
        windows: Incomplete,
        /// The version has replaced all earlier results from this time on.
        recomputed_from_ms: Option<i64>,
    },
    /// A reset has moved keys to other partitions. Its results up to this timestamp may have a copy
    /// in the old partition, which the version keeps up to date.
    Moved {
        version: u32,
        to_ms: i64,
    },
}

impl MissedInput {
    pub fn new(topic_id: Uuid, topic: &str, partition: i32, missed: Missed, to: i64) -> Self {
        MissedInput {
            topic_id,
            topic: topic.to_owned(),
            partition,
            missed,
            to_offset: to,
        }
    }
}

impl JobGaps {
    /// Empty gaps for a job that `version` recomputes after a reset.
    pub fn after_reset(version: u32) -> JobGaps {
        JobGaps {
            first_version: version,
            ..JobGaps::default()
        }
    }

    /// Like [`JobGaps::after_reset`]. Windows stay incomplete until the version has replaced them.
    #[must_use]
    pub fn reset(&self, version: u32) -> JobGaps {
        JobGaps {
            incomplete: self.incomplete.clone(),
            moved: self.moved,
            former_source: self.former_source.clone(),
            ..JobGaps::after_reset(version)
        }
    }

    /// The incomplete windows of all versions.
    pub fn incomplete(&self) -> Incomplete {
        let mut all = Incomplete::default();
        self.incomplete.iter().for_each(|(_, it)| all.add_all(it));
        all
    }

    /// See [`JobGapChange::Moved`].
    pub fn moved_to_ms(&self, version: u32) -> Option<i64> {
        let (_, to_ms) = self.moved.filter(|(of, _)| *of == version)?;
        Some(to_ms)
    }

    fn mark(&mut self, version: u32, windows: &Incomplete, recomputed_from_ms: Option<i64>) {
        let mut marks = BTreeMap::from_iter(self.incomplete.drain(..));
        for (_, earlier) in marks.range_mut(..version) {
            *earlier = earlier.within(i64::MIN, recomputed_from_ms.unwrap_or(i64::MAX));
        }
        marks
            .entry(version)
            .or_default()
            .overlay(windows, Overlap::Replace);
        marks.retain(|_, it| !it.is_empty());
        if marks.len() > VERSIONS_MAX
            && let Some((_, oldest)) = marks.pop_first()
            && let Some(next) = marks.values_mut().next()
        {
            next.add_all(&oldest);
        }
        self.incomplete.extend(marks);
    }

    /// The gaps that nobody has accepted.
    pub fn open(&self) -> impl Iterator<Item = &MissedInput> {
        let all = self.sources.iter().map(|source| &source.open);
        all.filter(|open| open.missed.total() > 0)
    }

    /// The number of records in the open gaps.
    pub fn records(&self) -> u64 {
        let counts = self.open().map(|open| open.missed.total());
        counts.fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn changed(&self, change: &JobGapChange) -> JobGaps {
        let mut gaps = self.clone();
        match change {
            JobGapChange::Report { version, .. } if *version < self.first_version => {}
            JobGapChange::Report { version, totals } => {
                totals.iter().for_each(|total| gaps.add(*version, total));
            }
            JobGapChange::Incomplete {
                version,
                windows,
                recomputed_from_ms,
            } => gaps.mark(*version, windows, *recomputed_from_ms),
            JobGapChange::Moved { version, to_ms } => {
                gaps.moved = gaps.moved.max(Some((*version, *to_ms)));
            }
            JobGapChange::Accept => {
                for source in &mut gaps.sources {
                    source.open.missed = Missed::default();
                }
            }
        }
        gaps
    }

    fn add(&mut self, version: u32, total: &MissedInput) {
        let key = |input: &MissedInput| (input.topic_id, input.partition);
        let found = (self.sources).binary_search_by_key(&key(total), |source| key(&source.open));
        match found {
            Ok(at) => self.sources[at].add(version, total),
            Err(at) => {
                let (open, totals) = (total.clone(), vec![(version, total.missed)]);
                self.sources.insert(at, SourceGap { open, totals });
            }
        }
    }
}

impl SourceGap {
    fn add(&mut self, version: u32, total: &MissedInput) {
        let known = self.totals.iter().find(|(of, _)| *of == version);
        let known = known.map(|(_, missed)| *missed).unwrap_or_default();
        let mut new = total.missed.minus(known);
        if new.total() == 0 {
            return;
        }
        self.totals.retain(|(of, _)| *of != version);
        self.totals.push((version, known.plus(new)));
        if self.totals.len() > 1 {
            // Count only offsets not yet reported: during a handover, two versions miss the same
            // ones.
            let unreported = total.to_offset.saturating_sub(self.open.to_offset);
            new = new.at_most(unreported.max(0).unsigned_abs());
        }
        if self.totals.len() > 2 * VERSIONS_MAX {
            self.totals.remove(0);
        }
        self.open.missed = self.open.missed.plus(new);
        self.open.to_offset = self.open.to_offset.max(total.to_offset);
    }
}

/// Returns records that mark a topic as a former source of each job that has read it. They must
/// precede the topic's deletion.
pub fn remember_source(image: &Image, topic_id: Uuid) -> Vec<MetadataRecord> {
    let Some(source) = image.topic_by_id(topic_id) else {
        return Vec::new();
    };
    let readers = image.readers(&source.name);
    let readers = BTreeMap::from_iter(readers.map(|(topic, _)| (topic.topic_id, &topic.name)));
    let records = readers.into_iter().filter_map(|(topic_id, name)| {
        // A version creates its internal topic before it reads anything.
        let has_begun = |number| image.topic(&aggregation_topic(name, number)).is_some();
        let versions = image.versions_of(topic_id);
        let producers_to = match versions.and_then(|it| it.all().last()) {
            Some(newest) if has_begun(newest.number) => image.next_producer_id(),
            Some(newest) => newest.producer_id.filter(|_| newest.number > 1)?,
            None => has_begun(1).then_some(image.next_producer_id())?,
        };
        let mut gaps = JobGaps::clone(&image.job_gaps(topic_id));
        gaps.former_source = Some(FormerSource {
            topic: source.name.clone(),
            producers_to,
        });
        Some(MetadataRecord::JobGaps { topic_id, gaps })
    });
    records.collect()
}

pub(super) fn decide(
    image: &Image,
    topic_id: Uuid,
    change: &JobGapChange,
) -> Result<Vec<MetadataRecord>, Refusal> {
    if image.topic_by_id(topic_id).is_none() {
        let code = ErrorCode::UnknownTopicId;
        return Err(Refusal::new(code, "the topic was deleted"));
    }
    let before = image.job_gaps(topic_id);
    let gaps = before.changed(change);
    let record = (gaps != *before).then_some(MetadataRecord::JobGaps { topic_id, gaps });
    Ok(record.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use streamgauge_stream::combine::offset_counts::Cause;

    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    fn report(version: u32, total: u64, to_offset: i64) -> JobGapChange {
        let missed = Missed::new(Cause::Deleted, total);
        let totals = vec![MissedInput::new(ID, "in", 0, missed, to_offset)];
        JobGapChange::Report { version, totals }
    }

    #[test]
    fn an_offset_counts_once_whichever_versions_report_it_and_how_often() {
        let mut gaps = JobGaps::after_reset(2);
        for (change, open) in [
            (report(1, 500, 900), 0),
            (report(2, 100, 110), 100),
            (report(2, 100, 110), 100),
            (report(3, 100, 110), 100),
            (report(3, 150, 300), 150),
            (report(2, 150, 300), 150),
            (JobGapChange::Accept, 0),
            // A replay passes the earlier totals again.
            (report(3, 100, 110), 0),
            (report(3, 150, 300), 0),
            (report(4, 7, 400), 7),
        ] {
            gaps = gaps.changed(&change);
            assert_eq!(gaps.records(), open, "{change:?}");
        }
    }

    #[test]
    fn gaps_are_in_snapshots_and_go_with_their_topic() {
        let mut image = Image::default();
        image.apply(MetadataRecord::Topic {
            name: "sums".into(),
            topic_id: ID,
            partitions: vec![vec![1]],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        for record in decide(&image, ID, &report(1, 5, 9)).unwrap() {
            image.apply(MetadataRecord::decode(&record.encode()).unwrap());
        }
        assert_eq!(decide(&image, ID, &report(1, 5, 9)), Ok(Vec::new()));
        let mut restored = Image::default();
        image.pieces().for_each(|piece| restored.add(piece));
        assert_eq!(restored.job_gaps(ID).records(), 5);
        image.apply(MetadataRecord::TopicRemoved { topic_id: ID });
        assert_eq!(image.job_gaps(ID).records(), 0);
    }
}
