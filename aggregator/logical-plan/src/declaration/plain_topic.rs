//! The YAML that declares a topic without a job.

use indexmap::IndexMap;
use schemars::JsonSchema;

/// A topic that applications write.
#[derive(Clone, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct PlainTopic {
    /// The name of the topic.
    pub topic: String,
    /// A note for readers of the file. The broker does not store it.
    pub description: Option<String>,
    /// The number of partitions. It can only grow. The default is the broker's `num.partitions`.
    #[schemars(range(min = 1))]
    pub partitions: Option<i32>,
    /// The number of replicas of a new topic. The default is the broker's.
    #[schemars(range(min = 1))]
    pub replication_factor: Option<i16>,
    /// Topic configs, such as `retention.ms`.
    #[schemars(schema_with = "super::schema::configs", default)]
    pub configs: IndexMap<String, String>,
}
