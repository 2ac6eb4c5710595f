//! The settings of the job runtime.

use std::sync::Arc;

use streamgauge_stream::merge::MergerConfig;

pub use crate::clock::Clock;
use crate::safeguards::uptime::Uptime;
use crate::source::schemas::SchemaRegistry;
use crate::source::shared_reads::SharedReads;
use crate::state::checkpoint::CheckpointPolicy;

/// Settings of the runtime.
#[derive(Clone)]
pub struct JobsConfig {
    pub broker_id: i32,
    /// The maximum time that combine buffers partial aggregates while records arrive. It flushes
    /// earlier when a window closes or the buffer is large.
    pub flush_interval_ms: i64,
    /// Combining is delegated to another broker for the partitions that it leads if they have this
    /// many unread records, or receive this many per second.
    pub delegated_records_min: i64,
    pub checkpoints: CheckpointPolicy,
    /// Bounds of the state of one internal partition.
    pub merger: MergerConfig,
    pub clock: Clock,
    pub registry: Arc<dyn SchemaRegistry>,
    pub reads: SharedReads,
    pub uptime: Arc<Uptime>,
}
