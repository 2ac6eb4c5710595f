//! The group coordinator's view of the topics in the cluster metadata.

use std::collections::HashMap;

use uuid::Uuid;

/// Looks up topics by name or by id.
pub trait TopicLookup: Send + Sync + 'static {
    /// The topic's id, `None` if there is no such topic.
    fn topic_id(&self, name: &str) -> Option<Uuid>;
    /// The topic's name, `None` if no topic has this id.
    fn topic_name(&self, id: Uuid) -> Option<String>;
    /// How many partitions the topic has, `None` if there is no such topic.
    fn partition_count(&self, name: &str) -> Option<i32>;
    /// A number that changes whenever [`Self::all`] may have changed.
    fn version(&self) -> i64 {
        0
    }
    /// The name, id and partition count of every topic.
    fn all(&self) -> Vec<(String, Uuid, i32)> {
        Vec::new()
    }
}

/// A snapshot of the topics, for state machines that assign partitions.
#[derive(Debug, Default)]
pub struct Catalog {
    version: u64,
    topics: HashMap<String, (Uuid, i32)>,
    names: HashMap<Uuid, String>,
}

impl Catalog {
    /// Returns the next version of the catalog with `topics`, or `None` if they are unchanged.
    pub fn updated(&self, topics: Vec<(String, Uuid, i32)>) -> Option<Catalog> {
        let topics = topics
            .into_iter()
            .map(|(name, id, count)| (name, (id, count)));
        let topics = HashMap::from_iter(topics);
        (topics != self.topics).then(|| Catalog {
            version: self.version + 1,
            names: topics
                .iter()
                .map(|(name, (id, _))| (*id, name.clone()))
                .collect(),
            topics,
        })
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// The id and partition count of the topic with this name.
    pub(super) fn topic(&self, name: &str) -> Option<(Uuid, i32)> {
        self.topics.get(name).copied()
    }

    /// The name and partition count of the topic with this id.
    pub(super) fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        let name = self.names.get(&id)?;
        Some((name.as_str(), self.topic(name)?.1))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.topics.keys().map(String::as_str)
    }

    /// Like [`by_topic`], with names. Deleted topics are left out.
    pub(super) fn named<'p>(
        &self,
        partitions: impl Iterator<Item = &'p (Uuid, i32)>,
    ) -> impl Iterator<Item = (Uuid, &str, Vec<i32>)> {
        let topics = by_topic(partitions).into_iter();
        topics.filter_map(|(id, indexes)| Some((id, self.names.get(&id)?.as_str(), indexes)))
    }
}

/// Groups partitions by topic id. The input must be sorted by topic.
pub(super) fn by_topic<'p>(
    partitions: impl Iterator<Item = &'p (Uuid, i32)>,
) -> Vec<(Uuid, Vec<i32>)> {
    let mut topics: Vec<(Uuid, Vec<i32>)> = Vec::new();
    for (id, index) in partitions {
        match topics.last_mut().filter(|last| last.0 == *id) {
            Some((_, indexes)) => indexes.push(*index),
            None => topics.push((*id, vec![*index])),
        }
    }
    topics
}
