//! What the controller has decided to restore. It is too large for the metadata log, which only has
//! the name of its object.
//!
//! ```text
//! body        the fields in one line of JSON | partitions
//! partition   topic id | index i32 | bytes of the manifest u32 | manifest
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::restored_jobs::{self, RestoredTopic, RestoredTopics};
use streamgauge_cluster::cluster::restored_metadata::{self, RestoredMetadata};
use streamgauge_cluster::controller::decide::Placement;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::mirrors::MirrorState;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_config::StaticSettings;
use streamgauge_config::remote::{BACKUP, accepts_gaps, backs_up_all};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_process::ids::to_base64;
use streamgauge_process::logging;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::job_of;
use streamgauge_storage::log::remote::{Phase, RemoteLog};
use uuid::Uuid;

use super::choice::{Choice, Chosen};
use super::rewind::Rewound;
use super::saved_retention::SavedRetention;
use crate::heartbeat::Heartbeat;
use crate::internal_topics::{Restored, is_always_backed_up};
use crate::manifest::Manifest;
use crate::names::{partition_path, random_id};
use crate::points::point::{SavePoint, SavedLog};

#[derive(Serialize, Deserialize)]
pub struct Plan {
    created_ms: i64,
    /// The brokers that get replicas.
    pub brokers: Vec<i32>,
    pub records: Vec<MetadataRecord>,
    /// Warnings for the operator, as pairs of topic name and text.
    warnings: Vec<(String, String)>,
    pub lacks_objects: bool,
    #[serde(default)]
    pub point: Option<SavePoint>,
    /// The logs that are restored from the point, by their folders.
    #[serde(default)]
    logs: BTreeMap<String, SavedLog>,
    /// A manifest for each partition whose replicas get a restored log.
    #[serde(skip)]
    pub manifests: BTreeMap<PartitionKey, Manifest>,
}

impl Plan {
    /// Builds the plan from the chosen and rewound state. `cluster` is the image of the new
    /// cluster.
    pub fn new(
        choice: Choice,
        rewound: Rewound,
        heartbeats: &[Heartbeat],
        settings: &StaticSettings,
        cluster: Image,
        placement: &Placement,
        now_ms: i64,
    ) -> Result<Self, String> {
        let Choice {
            image,
            partitions,
            unknown,
        } = choice;
        let tiered: BTreeSet<Uuid> = partitions
            .iter()
            .filter(|(_, chosen)| chosen.manifest.remote.phase == Phase::Active)
            .map(|(key, _)| key.topic_id)
            .collect();
        let jobs = rewound.point.as_ref().map_or(&[][..], |it| &it.jobs);
        let RestoredMetadata { records, warnings } =
            restored_metadata::decide(&image, cluster, placement, &tiered, jobs)?;
        let retention = SavedRetention::new(&image, heartbeats, settings);
        let restored = restored_topics(&image, &partitions, &rewound, heartbeats, &retention);
        let mut plan = Self {
            created_ms: now_ms,
            brokers: placement.brokers.clone(),
            records,
            warnings: [warnings, rewound.warnings].concat(),
            lacks_objects: rewound.needs_hold,
            point: rewound.point,
            logs: BTreeMap::new(),
            manifests: BTreeMap::new(),
        };
        plan.protect_records(&image, &restored, &retention);
        plan.keep_backups(&partitions, settings);
        for key in unknown {
            let topic = image.topic_by_id(key.topic_id);
            let topic = topic.map_or_else(|| to_base64(key.topic_id), |it| it.name.clone());
            let (index, folder) = (key.index, partition_path(key));
            let warning = format!(
                "partition {index} is not restored, since the saved metadata lacks it; its objects \
                 stay in the folder {folder}"
            );
            plan.warnings.push((topic, warning));
        }
        for (key, chosen) in partitions {
            plan.add_manifest(&image, key, chosen);
        }
        plan.lacks_objects &= !accepts_gaps(settings);
        for (key, log) in rewound.logs {
            plan.logs.insert(partition_path(key), log);
            plan.manifests.entry(key).or_insert_with(|| Manifest {
                leader_epoch: 0,
                remote: RemoteLog {
                    generation: random_id(),
                    ..RemoteLog::default()
                },
            });
        }
        for record in &mut plan.records {
            if let MetadataRecord::Mirror { topic_id, mirror } = record {
                let topic_id = *topic_id;
                mirror.is_forced |= clamp_promotion(&mut mirror.state, |index| {
                    let manifest = plan.manifests.get(&PartitionKey { topic_id, index });
                    manifest.map_or(0, |it| it.remote.end_offset)
                });
            }
        }
        Ok(plan)
    }

    fn add_manifest(&mut self, lost: &Image, key: PartitionKey, chosen: Chosen) {
        let (index, count) = (key.index, chosen.missing.len());
        let incomplete = chosen.missing.first().map(|first| {
            format!(
                "partition {index} is incomplete: {count} of its objects are missing, the first of \
                 them {first}"
            )
        });
        let skipped = chosen.skipped.map(|name| {
            format!(
                "partition {index} has an earlier state, since the store lacks objects of {name}"
            )
        });
        let topic = lost.topic_by_id(key.topic_id).map(|it| it.name.clone());
        self.warnings.extend(topic.zip(incomplete.or(skipped)));
        self.lacks_objects |= count > 0;
        self.manifests.insert(key, chosen.manifest);
    }

    /// Enables the backup config on topics that have backups, unless the new brokers back up all
    /// topics by default. Otherwise they would delete those backups.
    fn keep_backups(
        &mut self,
        partitions: &BTreeMap<PartitionKey, Chosen>,
        settings: &StaticSettings,
    ) {
        let backups = partitions
            .iter()
            .filter(|it| it.1.manifest.remote.phase == Phase::Backup);
        let backups = BTreeSet::from_iter(backups.map(|it| it.0.topic_id));
        for record in &mut self.records {
            if let MetadataRecord::Topic {
                name,
                topic_id,
                configs,
                ..
            } = record
                && backups.contains(topic_id)
                && !is_always_backed_up(name)
                && !backs_up_all(settings)
            {
                configs
                    .entry(BACKUP.to_owned())
                    .or_insert_with(|| "true".to_owned());
            }
        }
    }

    pub fn saved_log(&self, key: PartitionKey) -> Option<&SavedLog> {
        self.logs.get(&partition_path(key))
    }

    fn offsets(&self, key: PartitionKey) -> Option<Range<i64>> {
        let remote = &self.manifests.get(&key)?.remote;
        let saved = self
            .saved_log(key)
            .map(|it| it.start_offset()..it.end_offset);
        Some(saved.unwrap_or(remote.start_offset..remote.end_offset))
    }

    /// Adjusts topic configs, so that retention and resumed jobs do not destroy restored records.
    fn protect_records(
        &mut self,
        lost: &Image,
        restored: &RestoredTopics,
        retention: &SavedRetention,
    ) {
        for record in &mut self.records {
            let MetadataRecord::Topic { name, configs, .. } = record else {
                continue;
            };
            let Some(topic) = lost
                .topic(name)
                .filter(|_| !is_always_backed_up(name) && job_of(name).is_none())
            else {
                continue;
            };
            let mut warnings = Vec::from_iter(retention.keep(configs));
            if restored.contains_key(name) {
                warnings.extend(retention.suspend_unknown(name, configs));
            }
            let mut jobs = self.point.iter().flat_map(|it| &it.jobs);
            if !jobs.any(|it| it.topic.topic_id == topic.topic_id) {
                warnings.extend(restored_jobs::guard(lost, topic, restored, configs));
            }
            self.warnings
                .extend(warnings.into_iter().map(|it| (name.clone(), it)));
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let mut body = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        body.push(b'\n');
        for (key, manifest) in &self.manifests {
            let manifest = manifest.encode();
            body.put_u128(key.topic_id.as_u128());
            body.put_i32(key.index);
            body.put_u32(manifest.len() as u32);
            body.extend(manifest);
        }
        Ok(body)
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut parts = body.splitn(2, |byte| *byte == b'\n');
        let mut plan: Self = serde_json::from_slice(parts.next()?).ok()?;
        let mut rest = parts.next()?;
        while !rest.is_empty() {
            let key = PartitionKey {
                topic_id: Uuid::from_u128(rest.try_get_u128().ok()?),
                index: rest.try_get_i32().ok()?,
            };
            let bytes = rest.try_get_u32().ok()? as usize;
            let (manifest, after) = rest.split_at_checked(bytes)?;
            plan.manifests.insert(key, Manifest::decode(manifest)?);
            rest = after;
        }
        Some(plan)
    }

    pub fn restored(&self) -> Restored {
        let mut image = Image::default();
        for record in &self.records {
            image.apply(record.clone());
        }
        let all = self
            .manifests
            .keys()
            .filter_map(|key| Some((*key, self.offsets(*key)?)));
        Restored {
            image,
            emptied: all
                .clone()
                .filter(|it| it.1.is_empty())
                .map(|it| it.0)
                .collect(),
            end_offsets: all.map(|(key, offsets)| (key, offsets.end)).collect(),
            now_ms: self.created_ms,
        }
    }

    /// Logs the restored offset range of each partition, and the plan's warnings.
    pub fn report(&self, restored: &Restored) {
        if let Some(point) = &self.point {
            let (time, jobs) = (timestamp_text(point.time_ms), point.jobs.len());
            logging::info!(%time, jobs, "the save point is restored");
        }
        for topic in restored
            .image
            .topics()
            .filter(|it| job_of(&it.name).is_none())
        {
            self.report_topic(topic);
        }
        for (topic, warning) in &self.warnings {
            logging::warn!(%topic, "{warning}");
        }
    }

    fn report_topic(&self, topic: &Topic) {
        let (name, topic_id) = (&topic.name, topic.topic_id);
        let indexes = (0..).take(topic.partitions.len());
        let manifests = indexes.map(|index| {
            let key = PartitionKey { topic_id, index };
            let is_saved = self.saved_log(key).is_none_or(|it| it.copy.is_some());
            self.manifests
                .get(&key)
                .filter(|_| is_saved)
                .zip(self.offsets(key))
        });
        let manifests = Vec::from_iter(manifests);
        if manifests.iter().all(Option::is_none) {
            logging::warn!(topic = %name, "the topic comes back empty");
            return;
        }
        for (partition, manifest) in manifests.into_iter().enumerate() {
            let Some((Manifest { remote, .. }, offsets)) = manifest else {
                // Do not warn for internal topics: most partitions of `__consumer_offsets` are
                // always empty.
                if !is_always_backed_up(name) {
                    logging::warn!(topic = %name, partition, "the partition comes back empty");
                }
                continue;
            };
            let time_ms = remote.extents.last().map(|it| it.max_timestamp);
            let last_time = time_ms.filter(|it| *it >= 0).map(timestamp_text);
            let last_time = last_time.as_deref().unwrap_or("none");
            logging::info!(
                topic = %name,
                partition,
                start_offset = offsets.start,
                end_offset = offsets.end,
                %last_time,
                "the partition is restored"
            );
        }
    }
}

fn restored_topics(
    lost: &Image,
    partitions: &BTreeMap<PartitionKey, Chosen>,
    rewound: &Rewound,
    heartbeats: &[Heartbeat],
    retention: &SavedRetention,
) -> RestoredTopics {
    let (mut restored, unsaved) = (RestoredTopics::new(), RemoteLog::default());
    for topic in lost.topics() {
        let (topic_id, mut had_records) = (topic.topic_id, false);
        let mut found = RestoredTopic {
            lacks_records: rewound.incomplete.contains(&topic_id),
            is_compacted: retention.was_compacted(topic),
            saved_ms: 0,
            complete_to_ms: i64::MAX,
        };
        for index in (0..).take(topic.partitions.len()) {
            let key = PartitionKey { topic_id, index };
            if let Some(copy) = rewound.logs.get(&key).and_then(|it| it.copy.as_ref()) {
                had_records = true;
                found.lacks_records |= copy.start_offset > 0;
                found.saved_ms = found.saved_ms.max(copy.taken_ms);
                continue;
            }
            let (chosen, folder) = (partitions.get(&key), partition_path(key));
            let remote = chosen.map_or(&unsaved, |it| &it.manifest.remote);
            let lacks_objects = chosen.is_some_and(|it| !it.missing.is_empty());
            had_records |= remote.end_offset > 0 || lacks_objects;
            found.lacks_records |= remote.start_offset > 0 || lacks_objects;
            found.saved_ms = found
                .saved_ms
                .max(remote.extents.last().map_or(0, |it| it.uploaded_ms));
            if heartbeats
                .iter()
                .any(|it| it.unsaved_ends.get(&folder) > Some(&remote.end_offset))
            {
                let synced_ms = remote.extents.last().map_or(0, |_| remote.synced_ms);
                found.complete_to_ms = found.complete_to_ms.min(synced_ms);
            }
        }
        restored.extend(had_records.then(|| (topic.name.clone(), found)));
    }
    restored
}

/// Clamps a promoted mirror's saved end offsets to the restored ends, since its export starts at
/// them and would skip new records below them. Returns true if they now differ from the source's
/// end offsets, as after a forced promotion.
fn clamp_promotion(state: &mut MirrorState, end_of: impl Fn(i32) -> i64) -> bool {
    let MirrorState::Promoted {
        source_ends: Some(ends),
    } = state
    else {
        return false;
    };
    let clamped = (0..)
        .zip(ends.iter())
        .map(|(index, end)| end_of(index).min(*end));
    let clamped: Vec<i64> = clamped.collect();
    let has_changed = clamped != *ends;
    *ends = clamped;
    has_changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_promotion_lies_past_the_restored_end() {
        let promoted = |ends: [i64; 3]| MirrorState::Promoted {
            source_ends: Some(ends.to_vec()),
        };
        let mut state = promoted([70, 70, 70]);
        assert!(!clamp_promotion(&mut state, |_| 70));
        assert!(clamp_promotion(&mut state, |index| 50 * i64::from(index)));
        assert_eq!(state, promoted([0, 50, 70]));
    }
}
