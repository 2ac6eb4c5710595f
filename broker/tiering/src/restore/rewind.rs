//! Rewinds the state of jobs, their outputs and the coordinators' topics to a save point. All other
//! topics keep their records.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_cluster::cluster::saved_jobs::{JobTopics, SavedJob};
use streamgauge_cluster::controller::image::Topic;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::remote::RESTORE_SAVE_POINT;
use streamgauge_config::topic::job_in;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::job_of;
use streamgauge_storage::log::remote::{Extent, Phase, RemoteLog};
use uuid::Uuid;

use super::choice::{Choice, cut_before};
use super::download::read_object;
use crate::document;
use crate::internal_topics::rewrite_of;
use crate::names::{Folder, random_id};
use crate::object::{Object, Sizes};
use crate::points::point::{self, Keeping, SavePoint, SavedLog, SavedTopic};
use crate::store::Store;
use crate::store_check::StoreCheck;

const CANDIDATES_MAX: usize = 16;
const STATE_LOST: &str = "the job cannot go on from the save point, since the store lacks some of \
                          its state or results, or a job that it reads is not saved";

#[derive(Default)]
pub struct Rewound {
    /// The chosen save point, with only the jobs that can resume from it.
    pub point: Option<SavePoint>,
    /// The logs that are restored from the point instead of a manifest.
    pub logs: BTreeMap<PartitionKey, SavedLog>,
    /// The topics that lack records which they had at the point.
    pub incomplete: BTreeSet<Uuid>,
    /// True if the store must be put on hold: objects are missing, or it has much later records
    /// than the restore keeps.
    pub needs_hold: bool,
    /// Warnings for the operator, as pairs of topic name and text.
    pub warnings: Vec<(String, String)>,
}

/// Where a restored partition must end, relative to the save point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    AtPoint,
    /// At or after the point. A job has read up to there, and would skip new records at lower
    /// offsets.
    NotBeforePoint,
    Any,
}

/// Loads the latest save points of an epoch, the newest first. Call this before reading the
/// manifests, so that they reach the points' offsets even if the store is still being written.
pub async fn candidates(store: &dyn Store, epoch: Epoch) -> Result<Vec<SavePoint>, String> {
    let mut points = Vec::new();
    for (_, name) in point::list(store, epoch)
        .await?
        .into_iter()
        .rev()
        .take(CANDIDATES_MAX)
    {
        match SavePoint::get(store, &name).await {
            Ok(point) => points.push(point),
            Err(reason) if !points.is_empty() || reason == document::damaged(&name) => {
                logging::warn!(%reason, "a save point is skipped");
            }
            Err(reason) => return Err(reason),
        }
    }
    Ok(points)
}

/// Rewinds `choice` to the newest of the points with the fewest incomplete topics. Sets
/// `needs_hold` if that drops records that were uploaded more than `stale_after_ms` after the
/// point.
pub async fn rewind(
    store: &dyn Store,
    choice: &mut Choice,
    points: Vec<SavePoint>,
    stale_after_ms: i64,
) -> Result<Rewound, String> {
    let existing = point::list_all(store).await?;
    let points = points
        .into_iter()
        .map(|it| (incomplete_topics(&it, choice, &existing), it));
    let Some((incomplete, mut point)) = points.min_by_key(|it| it.0.len()) else {
        return Ok(Rewound::default());
    };
    let saved = BTreeMap::from_iter(point.topics.iter().map(|it| (it.topic_id, it)));
    let is_whole = |id| {
        !incomplete.contains(&id)
            && saved
                .get(&id)
                .is_some_and(|it| it.keeping != Keeping::Unsaved)
    };
    let jobs = continuing_jobs(point.jobs.clone(), choice, is_whole);
    let mut rewound = Rewound {
        needs_hold: point
            .logs()
            .any(|(_, log)| log.missing(&existing).is_some()),
        incomplete,
        ..Rewound::default()
    };
    for (topic, end) in ends(choice, &jobs) {
        let is_coordinators = rewrite_of(&topic.name, topic.topic_id).is_some();
        let empty = SavedTopic {
            topic_id: topic.topic_id,
            keeping: Keeping::Copied,
            logs: BTreeMap::new(),
        };
        let Some(saved) = saved
            .get(&topic.topic_id)
            .copied()
            .or(is_coordinators.then_some(&empty))
        else {
            continue;
        };
        let end = if is_coordinators { End::AtPoint } else { end };
        for index in (0..).take(topic.partitions.len()) {
            let key = PartitionKey {
                topic_id: topic.topic_id,
                index,
            };
            let log = saved.logs.get(&index).cloned().unwrap_or_default();
            let last = choice
                .partitions
                .get(&key)
                .and_then(|it| it.manifest.remote.extents.last());
            let dropped = last.filter(|it| end == End::AtPoint && it.end_offset > log.end_offset);
            if dropped.is_some_and(|it| it.uploaded_ms - point.time_ms > stale_after_ms) {
                rewound.needs_hold = true;
                rewound.warnings.push((topic.name.clone(), format!(
                    "the save point is overdue, and lacks records of partition {index} that the \
                     store has; to keep them, restore again with {RESTORE_SAVE_POINT}=false"
                )));
            }
            let warning = match saved.keeping {
                Keeping::Copied => rewound.take_copy(choice, key, log, end, &existing),
                _ => rewound.align(store, choice, key, log, end).await?,
            };
            rewound
                .warnings
                .extend(warning.map(|it| (topic.name.clone(), it)));
        }
    }
    for SavedJob { topic, .. } in &point.jobs {
        let latest = choice.image.topic_by_id(topic.topic_id);
        let is_job = latest.is_some_and(|it| job_in(&it.configs).is_some());
        if is_job && !jobs.iter().any(|it| it.0.topic.topic_id == topic.topic_id) {
            rewound
                .warnings
                .push((topic.name.clone(), STATE_LOST.to_owned()));
        }
    }
    point.jobs = jobs.into_iter().map(|it| it.0).collect();
    rewound.point = Some(point);
    Ok(rewound)
}

fn incomplete_topics(
    point: &SavePoint,
    choice: &Choice,
    existing: &BTreeSet<String>,
) -> BTreeSet<Uuid> {
    let end_of = |key| {
        choice
            .partitions
            .get(&key)
            .map_or(0, |it| it.manifest.remote.end_offset)
    };
    let incomplete = point.topics.iter().filter(|topic| {
        let is_archived = topic.keeping == Keeping::Archived
            && choice.image.topic_by_id(topic.topic_id).is_some();
        topic.keyed_logs().any(|(key, log)| {
            log.missing(existing).is_some() || is_archived && end_of(key) < log.end_offset
        })
    });
    incomplete.map(|it| it.topic_id).collect()
}

/// Returns the jobs that can resume. Such a job still exists, its state and results are complete,
/// and the jobs that it reads resume too, since they would otherwise write their results again.
fn continuing_jobs(
    mut jobs: Vec<SavedJob>,
    choice: &Choice,
    is_whole: impl Fn(Uuid) -> bool,
) -> Vec<(SavedJob, JobTopics)> {
    let derived = choice
        .image
        .topics()
        .filter(|it| job_in(&it.configs).is_some());
    let mut others = BTreeMap::from_iter(derived.map(|it| (it.name.clone(), it.topic_id)));
    jobs.retain(|job| {
        others.get(&job.topic.name) == Some(&job.topic.topic_id)
            && job
                .internal_topics
                .iter()
                .chain([&job.topic])
                .all(|it| is_whole(it.topic_id))
    });
    for job in &jobs {
        others.remove(&job.topic.name);
    }
    let topics = Vec::from_iter(jobs.iter().map(SavedJob::topics));
    let mut jobs = Vec::from_iter(jobs.into_iter().zip(topics));
    while let Some(at) = jobs
        .iter()
        .position(|it| it.1.sources.iter().any(|it| others.contains_key(it)))
    {
        let (job, _) = jobs.remove(at);
        others.insert(job.topic.name, job.topic.topic_id);
    }
    jobs
}

/// Returns each topic to restore, with the rule for where it must end.
fn ends(choice: &Choice, jobs: &[(SavedJob, JobTopics)]) -> Vec<(Topic, End)> {
    let outputs = BTreeSet::from_iter(jobs.iter().flat_map(|it| &it.1.outputs));
    let sources = BTreeSet::from_iter(jobs.iter().flat_map(|it| &it.1.sources));
    let topics = choice
        .image
        .topics()
        .filter(|it| job_of(&it.name).is_none());
    let topics = topics.map(|topic| {
        // A mirror may end before the point, since its link copies the lost records to the same
        // offsets.
        let is_mirror = choice.image.mirror_link(topic.topic_id).is_some();
        let end = match &topic.name {
            name if outputs.contains(name) => End::AtPoint,
            name if sources.contains(name) && !is_mirror => End::NotBeforePoint,
            _ => End::Any,
        };
        (Topic::clone(topic), end)
    });
    let states = jobs.iter().flat_map(|it| &it.0.internal_topics);
    topics
        .chain(states.map(|it| (it.clone(), End::AtPoint)))
        .collect()
}

impl Rewound {
    /// Restores a partition from the point's copy, unless its manifest is the better source.
    /// Returns a warning if an object of the copy is missing.
    fn take_copy(
        &mut self,
        choice: &mut Choice,
        key: PartitionKey,
        mut log: SavedLog,
        end: End,
        existing: &BTreeSet<String>,
    ) -> Option<String> {
        let missing = log.missing(existing);
        let remote = choice.partitions.get(&key).map(|it| &it.manifest.remote);
        let prefers_manifest = remote.is_some_and(|it| {
            it.end_offset >= log.end_offset && (end != End::AtPoint || missing.is_some())
        });
        let is_untouched = remote.is_none() && (log.end_offset, log.leader_epoch) == (0, 0);
        if !prefers_manifest && !is_untouched {
            match choice.partitions.get_mut(&key) {
                Some(chosen) if chosen.manifest.remote.phase == Phase::Backup => {
                    chosen.missing.clear()
                }
                // If the topic was tiered after the point, drop its manifest, so that tiering
                // restarts.
                _ => drop(choice.partitions.remove(&key)),
            }
            if let Some(copy) = &mut log.copy {
                copy.objects.retain(|it| existing.contains(&it.name()));
            }
            self.logs.insert(key, log);
        }
        missing.map(|name| {
            format!(
                "partition {} is incomplete at the save point: object {name} is missing",
                key.index
            )
        })
    }

    /// Adjusts the end offset of a partition that has no copy in the point, as `end` requires.
    /// Returns a warning if records before the point are missing.
    async fn align(
        &mut self,
        store: &dyn Store,
        choice: &mut Choice,
        key: PartitionKey,
        log: SavedLog,
        end: End,
    ) -> Result<Option<String>, String> {
        let (manifest, saved_end) = (
            choice.partitions.get_mut(&key).map(|it| &mut it.manifest),
            log.end_offset,
        );
        let own_end = manifest.as_ref().map_or(0, |it| it.remote.end_offset);
        match manifest {
            _ if end == End::Any => {}
            Some(manifest) => {
                manifest.leader_epoch = manifest.leader_epoch.max(log.leader_epoch);
                manifest.remote.end_offset = own_end.max(saved_end);
                if end == End::AtPoint && own_end > saved_end {
                    cut(store, key, &mut manifest.remote, saved_end).await?;
                }
            }
            None => drop(self.logs.insert(key, log)),
        }
        self.incomplete
            .extend((own_end < saved_end).then_some(key.topic_id));
        Ok((own_end < saved_end).then(|| {
            format!(
                "partition {} lacks the offsets from {own_end} to {saved_end}, which restored jobs \
                 and committed offsets may account for",
                key.index
            )
        }))
    }
}

/// Truncates a remote log at `end_offset`, which must be a batch boundary. The object that contains
/// it is replaced by a new one with only the earlier batches.
pub async fn cut(
    store: &dyn Store,
    key: PartitionKey,
    remote: &mut RemoteLog,
    end_offset: i64,
) -> Result<(), String> {
    let folder = Folder::of(key, remote);
    let objects = StoreCheck::of(store, folder, remote).await?.objects;
    if let Some((last, _)) = objects.into_iter().find(|it| it.0.end_offset > end_offset) {
        cut_before(store, folder, remote, last).await?;
        let mut batches =
            read_object(store, &folder.name(&last), last.bytes, last.index_bytes, 0).await?;
        batches.retain(|it| BatchHeader::parse(it).is_ok_and(|it| it.next_offset() <= end_offset));
        if !batches.is_empty() {
            let object = Object::of_batches(batches, end_offset, &[], Sizes::default());
            let object = object.map_err(|error| error.to_string())?;
            let extent = Extent {
                id: random_id(),
                end_offset,
                bytes: object.batch_bytes as u64,
                index_bytes: object.index_bytes as u32,
                max_timestamp: object.max_timestamp,
                ..last
            };
            store.put_parts(&folder.name(&extent), object.parts).await?;
            remote.end_position = extent.end_position();
            remote.extents.push(extent);
        }
    }
    (remote.start_offset, remote.end_offset) = (remote.start_offset.min(end_offset), end_offset);
    Ok(())
}
