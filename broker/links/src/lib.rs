//! Links to other Kafka clusters: mirrors of their topics, copies of their groups' offsets, and
//! exports of local topics.
//!
//! | work | runs on | its position is |
//! |---|---|---|
//! | `discovery`, `following`, `offsets`, `promotion` | the controller | in metadata and groups |
//! | `assignment`, `fetcher`, `retention` | the leader of each mirrored partition | the local log |
//! | `export` | the leader of the topic's first partition | a group's offsets on the source |
//! | `gaps` | with the mirror or export | in the metadata |
//! | `alert` | the leader of `__link_alerts` | in that topic |
//!
//! No task keeps its position only in memory, so any can be aborted at any point and resumed by
//! another broker.
//!
//! The path of a mirrored record:
//!
//! 1. On the controller, `discovery` creates a mirror for each matching topic of the source, and
//!    `following` keeps its configs at the source's.
//! 2. Each broker runs a `fetcher` per source broker, for the mirrored partitions that it leads.
//! 3. `cursor` first verifies that the source continues the mirror. It then drops aborted batches
//!    and fills the gaps with `padding`. The shard appends a batch only at its offset.
//! 4. The fetcher publishes the source's end. From that, `jobs/source/mirrors` tells combine up to
//!    which time the mirror is complete.

mod supervisor;

mod alert;
mod assignment;
mod discovery;
mod export;
mod promotion;

mod fetcher;
mod following;
mod offsets;
mod retention;
pub mod status;

mod position;
mod resume;
mod stale_keys;
mod tombstones;

mod early_expiry;
mod gaps;
mod target;

mod cursor;
mod link;
mod topic_configs;

mod board;
pub mod config;
pub mod padding;
mod tasks;

pub use link::Links;
pub use promotion::{
    Findings, Promotion, PromotionReport, PromotionRequest, TopicPromotion, promote, promote_all,
};
pub use supervisor::run;
