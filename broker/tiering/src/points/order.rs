//! Decides which topics a save point includes, and the order in which their end offsets are
//! recorded. No I/O or clock.
//!
//! Whatever depends on a record is committed after it. So the end offsets are recorded in rounds,
//! against the flow of data:
//!
//! 1. committed offsets, alert state, and the checkpoints of jobs, which depend on outputs;
//! 2. for each job its outputs, and then its stages from the last to the first, with the jobs
//!    downstream before it;
//! 3. all other topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_catalog::parallelism::layout_of;
use streamgauge_cluster::cluster::saved_jobs::{JobTopics, SavedJob};
use streamgauge_cluster::cluster::tiered_topics::takes_backup;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_config::Tiering;
use streamgauge_config::remote::BACKUP;
use streamgauge_config::topic::is_true;

use super::point::Keeping;
use crate::internal_topics::{is_always_backed_up, rewrite_of};
use crate::phases::is_uploaded;

pub const FIRST_ROUND: usize = 0;
pub const LAST_ROUND: usize = usize::MAX;

pub struct Order {
    pub jobs: Vec<SavedJob>,
    pub topics: Vec<OrderedTopic>,
}

pub struct OrderedTopic {
    pub topic: Arc<Topic>,
    pub keeping: Keeping,
    /// The round in which each partition's end offset is recorded, indexed by partition.
    pub rounds: Vec<usize>,
    /// True for a job's internal topic. The end of its checkpoints is recorded in the first round.
    pub is_job_state: bool,
    /// True if the topic's end offsets must be unchanged in the last round. During a handover, the
    /// input of one job version depends on the results of the other, so no order would be
    /// consistent.
    pub must_stand_still: bool,
}

type Job = (SavedJob, JobTopics);

impl Order {
    pub fn of(image: &Image, tiering_of: impl Fn(&Topic) -> Tiering) -> Order {
        let jobs = saved_jobs(image, |topic| is_uploaded(tiering_of(topic)));
        let sources = BTreeSet::from_iter(jobs.iter().flat_map(|it| &it.1.sources));
        let changing = jobs.iter().filter(|it| it.0.is_changing());
        let changing = BTreeSet::from_iter(changing.map(|it| it.0.topic.topic_id));
        let (outputs, mut states) = (rounds_of_outputs(&jobs), BTreeMap::new());
        for job in &jobs {
            states.extend(rounds_of_states(job, &outputs));
        }
        let ordered = image.topics().filter_map(|topic| {
            let (name, tiering) = (&topic.name, tiering_of(topic));
            let is_archived = is_always_backed_up(name)
                || tiering.uploads()
                || is_uploaded(tiering) && takes_backup(image, name);
            let (state, output) = (states.remove(name), outputs.get(name).copied());
            let (keeping, round) = match output {
                _ if state.is_some() || rewrite_of(name, topic.topic_id).is_some() => {
                    (Keeping::Copied, FIRST_ROUND)
                }
                Some(round) if !tiering.is_enabled && !is_excluded(topic) => {
                    (Keeping::Copied, round)
                }
                _ if is_archived => (Keeping::Archived, output.unwrap_or(LAST_ROUND)),
                Some(round) => (Keeping::Unsaved, round),
                None if sources.contains(name) => (Keeping::Unsaved, LAST_ROUND),
                None => return None,
            };
            Some(OrderedTopic {
                topic: Arc::clone(topic),
                keeping,
                is_job_state: state.is_some(),
                rounds: state.unwrap_or_else(|| vec![round; topic.partitions.len()]),
                must_stand_still: changing.contains(&topic.topic_id),
            })
        });
        let topics = ordered.collect();
        Order {
            topics,
            jobs: jobs.into_iter().map(|it| it.0).collect(),
        }
    }
}

fn is_excluded(topic: &Topic) -> bool {
    topic.configs.contains_key(BACKUP) && !is_true(&topic.configs, BACKUP)
}

/// Returns the jobs to save: those whose results are saved, that read a saved topic, or whose
/// output a saved job reads.
fn saved_jobs(image: &Image, is_saved: impl Fn(&Topic) -> bool) -> Vec<Job> {
    let saved = image.topics().filter(|it| is_saved(it));
    let mut saved = BTreeSet::from_iter(saved.map(|it| it.name.clone()));
    let mut others = SavedJob::all(image);
    others.retain(|it| {
        saved.contains(&it.topic.name) || !saved.is_empty() && !is_excluded(&it.topic)
    });
    let topics = Vec::from_iter(others.iter().map(SavedJob::topics));
    let mut others = Vec::from_iter(others.into_iter().zip(topics));
    let (mut jobs, mut read) = (Vec::new(), BTreeSet::new());
    loop {
        let found = Vec::from_iter(others.extract_if(.., |(job, topics)| {
            topics
                .sources
                .iter()
                .chain([&job.topic.name])
                .any(|it| saved.contains(it))
                || topics.outputs.iter().any(|it| read.contains(it))
        }));
        if found.is_empty() {
            return jobs;
        }
        for (job, topics) in found {
            saved.extend(topics.outputs.iter().cloned());
            read.extend(topics.sources.iter().cloned());
            jobs.push((job, topics));
        }
    }
}

/// Assigns each output topic a round after those of the internal topics of the jobs that read it.
fn rounds_of_outputs(jobs: &[Job]) -> BTreeMap<&String, usize> {
    let outputs = jobs.iter().flat_map(|it| &it.1.outputs);
    let mut rounds = BTreeMap::from_iter(outputs.map(|name| (name, FIRST_ROUND + 1)));
    // One pass for each job is enough, since no chain of jobs is longer.
    for _ in jobs {
        let before = rounds.clone();
        for job in jobs {
            let states = rounds_of_states(job, &rounds).into_values().flatten();
            let last = states.max().unwrap_or(FIRST_ROUND);
            for source in &job.1.sources {
                rounds
                    .entry(source)
                    .and_modify(|it| *it = (last + 1).max(*it));
            }
        }
        if rounds == before {
            break;
        }
    }
    rounds
}

/// The round of each partition of a job's internal topics.
fn rounds_of_states<'a>(
    (job, topics): &'a Job,
    outputs: &BTreeMap<&String, usize>,
) -> BTreeMap<&'a String, Vec<usize>> {
    let after = topics.outputs.iter().filter_map(|it| outputs.get(it)).max();
    let after = after.copied().unwrap_or(FIRST_ROUND);
    let rounds = job.internal_topics.iter().map(|topic| {
        let layout = job.declaration_of(topic).as_ref().and_then(layout_of);
        let stages_left = |index| {
            layout
                .as_ref()
                .map_or(1, |it| it.stages.len() - it.stage_of(index))
        };
        let indexes = (0..).take(topic.partitions.len());
        (
            &topic.name,
            indexes.map(|it| after + stages_left(it)).collect(),
        )
    });
    rounds.collect()
}
