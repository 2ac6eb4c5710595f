//! The topics that jobs write late records and dead letters to. Only the declarations name them.

use std::collections::BTreeMap;

use streamgauge_catalog::catalogue;
use uuid::Uuid;

use crate::controller::image::Image;
use crate::controller::topic_configs::TopicConfigs;

/// The names of each job's side topics, keyed by the id of its derived topic.
#[derive(Default)]
pub(super) struct SideTopics(BTreeMap<Uuid, Vec<String>>);

impl SideTopics {
    pub fn of(image: &Image) -> Self {
        let mut all = Self::default();
        for topic in image.topics() {
            all.update(topic.topic_id, Some(&topic.configs));
        }
        all
    }

    pub fn contains(&self, topic: &str) -> bool {
        self.0.values().flatten().any(|name| name == topic)
    }

    /// Updates a job's side topics from its topic's configs, which are `None` if the topic was
    /// deleted. Returns both the previous and the new side topics.
    pub fn update(&mut self, topic_id: Uuid, configs: Option<&TopicConfigs>) -> Vec<String> {
        let job = configs.and_then(|configs| catalogue::declaration(configs.job()?));
        let sides = job
            .iter()
            .flat_map(|job| job.late.iter().chain(&job.dead_letter));
        let names = Vec::from_iter(sides.map(|side| side.topic.clone()));
        let before = match names.is_empty() {
            true => self.0.remove(&topic_id),
            false => self.0.insert(topic_id, names.clone()),
        };
        before.into_iter().flatten().chain(names).collect()
    }
}
