//! Computes the metadata records that restore a lost cluster's contents into a new cluster.
//!
//! Topics keep their ids, and get replicas on the new brokers. Jobs in the save point resume from
//! it. Any other job has no state, and is paused.

use std::collections::BTreeSet;

use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::reset_clears;
use streamgauge_catalog::version::{Begin, Clearing, Position, Version, Versions};
use streamgauge_config::{AGGREGATION_PAUSED, AGGREGATION_PAUSED_REASON, is_dynamic_only};
use streamgauge_logical_plan::declaration::Clock;
use streamgauge_replica::topics::job_of;
use uuid::Uuid;

use super::job_versions::{job_for, revisions_of};
use super::saved_jobs::SavedJob;
use super::tiered_topics::{TIERING_KEPT, keep_tiering};
use crate::controller::decide::{NewTopic, Placement, create_topic};
use crate::controller::image::{Image, Piece, Topic};
use crate::controller::job_steps::{default_cleanup_policy, producer_ids_of};
use crate::controller::record::MetadataRecord;
use crate::controller::topic_configs::TopicConfigs;

/// How many producer ids a restore skips: the lost cluster may have allocated some after its last
/// saved image.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;
/// The number of the job version that recomputes a restored job.
const RECOMPUTING_VERSION: u32 = 2;
const CHANGE_LOST: &str = "the job was changed or reset after the save point, and goes on as it \
                           was before; repeat that change";

#[derive(Debug, Default)]
pub struct RestoredMetadata {
    /// The topics come last, since their settings depend on the other records when they are opened.
    pub records: Vec<MetadataRecord>,
    /// Pairs of a topic name and a warning about that topic.
    pub warnings: Vec<(String, String)>,
}

/// Returns the records of a restore. `lost` is the image from the store, and `cluster` is the new
/// cluster's. `tiered` lists the topics with remote records, and `jobs` the jobs with saved state.
pub fn decide(
    lost: &Image,
    cluster: Image,
    placement: &Placement,
    tiered: &BTreeSet<Uuid>,
    jobs: &[SavedJob],
) -> Result<RestoredMetadata, String> {
    let mut records = Vec::from_iter(lost.pieces().filter_map(|piece| record_of(piece, &cluster)));
    let mut next_producer_id = lost.next_producer_id().saturating_add(SKIPPED_PRODUCER_IDS);
    let mut topics = Topics {
        cluster,
        placement,
        tiered,
        decided: RestoredMetadata::default(),
    };
    for topic in lost.topics().filter(|topic| job_of(&topic.name).is_none()) {
        let (topic_id, mut restored) = (topic.topic_id, Topic::clone(topic));
        if let Some(job) = jobs.iter().find(|it| it.topic.topic_id == topic_id) {
            if job.was_changed(lost, topic) {
                topics.warn(topic, CHANGE_LOST.to_owned());
            }
            topics.add_job(job, topic)?;
            continue;
        }
        let versions = pause_job(lost, topic, &mut restored.configs, &mut next_producer_id);
        topics.add(restored, versions)?;
    }
    records.push(MetadataRecord::ProducerIds { next_producer_id });
    records.append(&mut topics.decided.records);
    Ok(RestoredMetadata {
        records,
        ..topics.decided
    })
}

/// Places topics on the new brokers.
struct Topics<'a> {
    cluster: Image,
    placement: &'a Placement,
    tiered: &'a BTreeSet<Uuid>,
    decided: RestoredMetadata,
}

impl Topics<'_> {
    fn add_job(&mut self, job: &SavedJob, latest: &Topic) -> Result<(), String> {
        self.add(job.with_configs_of(latest), job.versions.clone())?;
        let (topic_id, gaps, records) =
            (latest.topic_id, job.gaps.clone(), &mut self.decided.records);
        records.push(MetadataRecord::JobGaps { topic_id, gaps });
        if let Some(producer_id) = job.topic.aggregation_producer_id {
            records.push(MetadataRecord::AggregationProducer {
                topic_id,
                producer_id,
            });
        }
        job.internal_topics
            .iter()
            .try_for_each(|it| self.add(it.clone(), None))
    }

    fn add(&mut self, mut topic: Topic, versions: Option<Versions>) -> Result<(), String> {
        let topic_id = topic.topic_id;
        topic
            .configs
            .retain(|name, _| !name.ends_with(".throttled.replicas"));
        if self.tiered.contains(&topic_id) && keep_tiering(&mut topic.configs) {
            self.warn(&topic, TIERING_KEPT.to_owned());
        }
        let wanted = topic.replication_factor();
        let factor = wanted.min(self.placement.brokers.len());
        if factor < wanted {
            let text = format!(
                "the replication factor is {factor} instead of {wanted}, for lack of brokers"
            );
            self.warn(&topic, text);
        }
        let new = NewTopic {
            name: topic.name,
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
            assignments: Vec::new(),
            configs: Default::default(),
            internal: true,
        };
        let record = create_topic(&self.cluster, self.placement, &new, topic_id);
        let mut record = record.map_err(|refusal| refusal.message)?;
        if let MetadataRecord::Topic { configs, .. } = &mut record {
            *configs = topic.configs;
        }
        self.cluster.apply(record.clone());
        let versions = versions.map(|versions| MetadataRecord::JobVersions { topic_id, versions });
        self.decided
            .records
            .extend(versions.into_iter().chain([record]));
        Ok(())
    }

    fn warn(&mut self, topic: &Topic, text: String) {
        self.decided.warnings.push((topic.name.clone(), text));
    }
}

/// Converts a piece of the lost image to a record. `None` if the restore does not copy it as is.
fn record_of(piece: Piece, cluster: &Image) -> Option<MetadataRecord> {
    Some(match piece {
        Piece::BrokerConfigs {
            broker_id,
            mut configs,
        } => {
            if broker_id.is_some_and(|id| cluster.broker(id).is_none()) {
                return None;
            }
            // Drop the dynamic-only configs, which belong to reassignments among the lost brokers.
            configs.retain(|name, _| !is_dynamic_only(name));
            MetadataRecord::BrokerConfigs { broker_id, configs }
        }
        Piece::Dashboard { name, declaration } => {
            let declaration = Some(declaration);
            MetadataRecord::Dashboard { name, declaration }
        }
        Piece::ClientMetrics { name, configs } => {
            MetadataRecord::ClientMetricsConfigs { name, configs }
        }
        Piece::GroupConfigs { group_id, configs } => {
            MetadataRecord::GroupConfigs { group_id, configs }
        }
        Piece::Owner { topic_id, owner } => MetadataRecord::Owner { topic_id, owner },
        Piece::Mirror { topic_id, mirror } => MetadataRecord::Mirror { topic_id, mirror },
        Piece::Policy(change) => MetadataRecord::Policy {
            changes: vec![change],
        },
        Piece::Gaps {
            topic_id,
            partition,
            gaps,
        } => MetadataRecord::Gaps {
            topic_id,
            partition,
            gaps,
        },
        Piece::Cluster { .. }
        | Piece::StoreClaim(_)
        | Piece::Broker(_)
        | Piece::FormerBroker { .. }
        | Piece::RejoiningBroker { .. }
        | Piece::LostMember { .. }
        | Piece::Topic(_)
        | Piece::JobVersions { .. }
        | Piece::JobGaps { .. }
        // Web sessions are not restored, because that would undo later sign-outs.
        | Piece::WebSession { .. }
        | Piece::End => return None,
    })
}

/// Pauses the job of a derived topic, and returns the versions with which it will resume. `None`
/// for alert rules, which cannot be reset: they start as if they had just been declared.
fn pause_job(
    lost: &Image,
    topic: &Topic,
    configs: &mut TopicConfigs,
    next_producer_id: &mut i64,
) -> Option<Versions> {
    let (name, stored) = (&topic.name, topic.configs.job()?);
    let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    // If binding fails, keep the stored job. It reports the error once it is resumed.
    let job = job_for(lost, name, &stored.text, partitions, true).unwrap_or(stored);
    let reason = "it was restored without its state; see docs/operations/restore.md".to_owned();
    configs.set_job(job.clone());
    configs.insert(AGGREGATION_PAUSED.to_owned(), "true".to_owned());
    configs.insert(AGGREGATION_PAUSED_REASON.to_owned(), reason);
    default_cleanup_policy(Some(&topic.configs), configs);
    let declared = catalogue::declaration(&job).filter(|job| job.rules.is_empty())?;
    let from = match declared.time.clock {
        Some(Clock::Processing) => Position::Latest,
        _ => Position::Earliest,
    };
    let mut revisions = revisions_of(lost, name, &job);
    if let Some(revisions) = &mut revisions {
        revisions.origin_version = RECOMPUTING_VERSION;
    }
    let mut version = |begin| {
        let mut version = Version::new(&job, partitions, Some(*next_producer_id), begin);
        version.revisions = revisions;
        *next_producer_id = next_producer_id.saturating_add(producer_ids_of(&job, partitions));
        version
    };
    // Queue the reset behind a placeholder version that only ends. The reset then counts as in
    // progress, so an operator's own reset replaces it before it has written anything.
    let mut versions = Versions::of(version(Begin::Declared));
    let mut reset = version(Begin::Reset(from));
    reset.set_clearing(Clearing::Tombstones);
    versions.add(reset, None).ok()?;
    let before = lost.versions_of(topic.topic_id);
    let earlier = before.into_iter().flat_map(|versions| versions.all());
    let clears_topic = reset_clears(name, earlier.map(|old| &old.declaration), &job);
    if !clears_topic {
        versions.newest_mut()?.set_clearing(Clearing::None);
    }
    versions.forget_sources();
    versions.has_changed_keys = !clears_topic && before.is_some_and(|it| it.has_changed_keys);
    Some(versions)
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::version::HandoverPhase;
    use streamgauge_config::{
        AGGREGATION, AGGREGATION_RESET, CORDONED_BROKERS, ConfigImage, ConfigMap,
    };

    use super::*;
    use crate::cluster::job_versions::with_versions;
    use crate::controller::levels::KNOWN;

    const TABLE: &str = "topic: t\nfrom: { topic: s }\ngroup_by: [k]\naggregate: { n: count(*) }\n";
    const WINDOWS: &str = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n\
                           aggregate: { n: count(*) }\n";

    fn placement() -> Placement {
        Placement {
            brokers: vec![7, 8],
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        }
    }

    fn empty() -> Image {
        let mut image = Image::default();
        image.apply(MetadataRecord::Level { level: KNOWN.max });
        image
    }

    fn map(pairs: &[(&str, &str)]) -> ConfigMap {
        ConfigMap::from_iter(pairs.iter().map(|it| (it.0.to_owned(), it.1.to_owned())))
    }

    /// The topics get the ids from 10 on.
    fn lost(topics: &[(&str, ConfigMap)]) -> Image {
        let mut image = empty();
        for (id, (name, configs)) in (10..).zip(topics) {
            image.apply(MetadataRecord::Topic {
                name: (*name).to_owned(),
                topic_id: Uuid::from_u128(id),
                partitions: vec![vec![1, 2, 3]],
                witnesses: Vec::new(),
                configs: configs.clone().into(),
            });
        }
        image
    }

    fn restore(lost: &Image, tiered: &[u128]) -> (Image, Vec<(String, String)>) {
        let tiered = tiered.iter().copied().map(Uuid::from_u128).collect();
        let restored = decide(lost, empty(), &placement(), &tiered, &[]).unwrap();
        let mut image = empty();
        for record in restored.records {
            image.apply(MetadataRecord::decode(&record.encode()).unwrap());
        }
        (image, restored.warnings)
    }

    #[test]
    fn topics_keep_their_ids_and_settings_but_nothing_of_the_lost_brokers() {
        let throttled = ("leader.replication.throttled.replicas", "0:1");
        let kept = ("retention.ms", "5");
        let mut old = lost(&[
            ("s", map(&[throttled, kept])),
            ("__aggregation-t", map(&[])),
        ]);
        let configs = map(&[(CORDONED_BROKERS, "7"), ("log.retention.ms", "9")]);
        let broker_id = None;
        old.apply(MetadataRecord::BrokerConfigs { broker_id, configs });
        let next_producer_id = 3_000;
        old.apply(MetadataRecord::ProducerIds { next_producer_id });
        let (image, warnings) = restore(&old, &[]);
        let topic = image.topic_by_id(Uuid::from_u128(10)).unwrap();
        assert_eq!(image.topics().count(), 1);
        assert_eq!(topic.partitions, [[7, 8]]);
        assert_eq!(*topic.configs, map(&[kept]));
        assert!(warnings[0].1.contains("is 2 instead of 3"), "{warnings:?}");
        let defaults = map(&[("log.retention.ms", "9")]);
        assert_eq!(image.broker_overrides(None), Some(&defaults));
        assert_eq!(image.next_producer_id(), 3_000 + (1 << 32));
    }

    #[test]
    fn a_topic_that_was_tiered_after_the_image_keeps_its_remote_records() {
        let (image, warnings) = restore(&lost(&[("s", map(&[("retention.ms", "5")]))]), &[10]);
        let configs = &image.topic("s").unwrap().configs;
        assert_eq!(configs["remote.storage.enable"], "true");
        assert_eq!(configs["retention.ms"], "-1");
        assert_eq!(warnings[0].1, TIERING_KEPT);
    }

    #[test]
    fn a_job_resumes_from_the_start_unless_it_is_reset_first() {
        for (text, is_table) in [(TABLE, true), (WINDOWS, false)] {
            let old = lost(&[("s", map(&[])), ("t", map(&[(AGGREGATION, text)]))]);
            let (mut image, _) = restore(&old, &[]);
            let topic_id = Uuid::from_u128(11);
            let reading = |image: &Image| {
                let versions = image.versions_of(topic_id).unwrap();
                let all = versions.all().iter();
                let reading = all.filter(|it| versions.phase(it.number) != HandoverPhase::End);
                Vec::from_iter(reading.map(|it| (it.number, it.begin.clone(), it.clears_topic())))
            };
            let earliest = Begin::Reset(Position::Earliest);
            assert_eq!(reading(&image), [(RECOMPUTING_VERSION, earliest, is_table)]);

            let mut configs = image.topic("t").unwrap().configs.clone();
            assert_eq!(configs[AGGREGATION_PAUSED], "true");
            configs.insert(AGGREGATION_RESET.to_owned(), "latest".to_owned());
            let reset = MetadataRecord::TopicConfigs { topic_id, configs };
            let mut next_producer_id = image.next_producer_id();
            let records = with_versions(&image, &placement(), reset, &mut next_producer_id);
            for record in records.unwrap() {
                image.apply(record);
            }
            let latest = Begin::Reset(Position::Latest);
            assert_eq!(reading(&image), [(3, latest, is_table)]);
        }
    }
}
