//! The topics that jobs write late records and dead letters to. Only the declarations name them.

use std::collections::BTreeMap;

use streamgauge_catalog::catalogue;
use uuid::Uuid;

use crate::controller::image::Image;
use crate::controller::topic_configs::TopicConfigs;

/// By the id of the job's derived topic.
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

    /// Takes a topic's configs, or `None` if it was deleted. Returns the side topics that it had
    /// and has.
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
