//! The questions about topics that the group coordinator asks the cluster's metadata.

use uuid::Uuid;

/// Topics by name and by id.
pub trait TopicLookup: Send + Sync + 'static {
    /// The topic's id, `None` if there is no such topic.
    fn topic_id(&self, name: &str) -> Option<Uuid>;
    /// The topic's name, `None` if no topic has this id.
    fn topic_name(&self, id: Uuid) -> Option<String>;
    /// How many partitions the topic has, `None` if there is no such topic.
    fn partition_count(&self, name: &str) -> Option<i32>;
}
