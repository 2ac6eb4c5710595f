//! The metadata that belongs to a job's state, as a save point holds it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::version::Versions;
use streamgauge_config::topic::job_in;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET, AGGREGATION_RESUME_BLOCKED};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_replica::topics::{is_staging_topic, job_of};

use crate::controller::image::{Image, Topic};
use crate::controller::job_gaps::JobGaps;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedJob {
    /// The derived topic.
    pub topic: Topic,
    /// The internal topic of each job version that has begun.
    pub internal_topics: Vec<Topic>,
    pub(super) versions: Option<Versions>,
    pub(super) gaps: JobGaps,
}

/// The names of the topics that any version of a job uses.
#[derive(Debug, Default)]
pub struct JobTopics {
    pub sources: Vec<String>,
    /// The derived topic, and those for late records and dead letters.
    pub outputs: Vec<String>,
}

impl SavedJob {
    pub fn all(image: &Image) -> Vec<SavedJob> {
        let mut internal: BTreeMap<&str, Vec<Topic>> = BTreeMap::new();
        for topic in image.topics().filter(|it| !is_staging_topic(&it.name)) {
            if let Some((derived, _)) = job_of(&topic.name) {
                internal
                    .entry(derived)
                    .or_default()
                    .push(Topic::clone(topic));
            }
        }
        let derived = image.topics().filter(|it| job_in(&it.configs).is_some());
        Vec::from_iter(derived.map(|topic| {
            SavedJob {
                topic: Topic::clone(topic),
                internal_topics: internal.remove(topic.name.as_str()).unwrap_or_default(),
                versions: image
                    .versions_of(topic.topic_id)
                    .map(|it| Versions::clone(it)),
                gaps: JobGaps::clone(&image.job_gaps(topic.topic_id)),
            }
        }))
    }

    /// Whether both have the same declaration, versions and ids, so that the state of one job can
    /// resume with the metadata of the other.
    pub fn is_same(&self, other: &SavedJob) -> bool {
        let ids = |job: &SavedJob| {
            let topics = job.internal_topics.iter().chain([&job.topic]);
            Vec::from_iter(topics.map(|it| (it.topic_id, it.aggregation_producer_id)))
        };
        self.topic.configs.job() == other.topic.configs.job()
            && self.versions == other.versions
            && ids(self) == ids(other)
    }

    /// True during a change or a reset, when versions wait for each other's results.
    pub fn is_changing(&self) -> bool {
        let is_settled = |it: &Versions| matches!(it.all(), [only] if !only.is_replacing_results());
        !self.versions.as_ref().is_none_or(is_settled)
    }

    /// The declaration of the job version that owns the `internal` topic.
    pub fn declaration_of(&self, internal: &Topic) -> Option<StoredJob> {
        match &self.versions {
            Some(versions) => Some(versions.get(job_of(&internal.name)?.1)?.declaration.clone()),
            None => self.topic.configs.job(),
        }
    }

    /// Collects the source and output topics from the declarations of all versions.
    pub fn topics(&self) -> JobTopics {
        let versions = self.versions.iter().flat_map(Versions::all);
        let jobs = versions.map(|it| it.declaration.clone());
        let mut jobs = Vec::from_iter(jobs.chain(self.topic.configs.job()));
        jobs.dedup();
        let mut topics = JobTopics::default();
        topics.outputs.push(self.topic.name.clone());
        for job in jobs.into_iter().filter_map(catalogue::declaration) {
            topics
                .sources
                .extend(job.sources().map(|it| it.topic.clone()));
            let sides = job.late.iter().chain(&job.dead_letter);
            topics.outputs.extend(sides.map(|it| it.topic.clone()));
        }
        topics
    }

    /// The derived topic with its `latest` configs, except that configs on which the job's state
    /// depends keep their saved values.
    pub(super) fn with_configs_of(&self, latest: &Topic) -> Topic {
        // If the job was blocked at the save point, keep its saved configs: the reset that lifted
        // the block may have been lost.
        let is_blocked = self.topic.configs.contains_key(AGGREGATION_RESUME_BLOCKED);
        let is_of_state = |name: &str| {
            [AGGREGATION, AGGREGATION_RESET].contains(&name)
                || is_blocked && name.starts_with(AGGREGATION)
        };
        let mut topic = self.topic.clone();
        topic.configs.retain(|name, _| is_of_state(name));
        let others = latest
            .configs
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()));
        topic
            .configs
            .extend(others.filter(|(name, _)| !is_of_state(name)));
        topic
    }

    /// Whether a user has changed or reset the job between the save point and this image.
    pub(super) fn was_changed(&self, image: &Image, latest: &Topic) -> bool {
        let newest =
            |it: Option<&Versions>| it.and_then(|it| it.all().last()).map_or(1, |it| it.number);
        self.topic.configs.job() != latest.configs.job()
            || newest(self.versions.as_ref())
                != newest(image.versions_of(latest.topic_id).map(|it| &**it))
    }
}
