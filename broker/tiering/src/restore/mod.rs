//! Restores the metadata and the records of a lost cluster from the store into a new cluster.
//!
//! 1. The controller claims a new epoch, which fences the lost cluster.
//! 2. It [`choose`]s what to restore, rewinds that to a save point, and commits the name of a plan.
//! 3. Every initial voter writes the logs of its replicas from that plan, and reports that it is
//!    ready.
//! 4. The controller creates the topics, whose replicas find their logs in place.
//!
//! Each step can be repeated, and the metadata log records which one is next.

mod steps;

mod log_writer;
mod plan;

mod clusters;
mod drill;
pub(crate) mod rewind;
mod saved_retention;

mod choice;
mod download;

pub use choice::{Choice, Chosen, choose, choose_partition};
pub use clusters::find_cluster;
pub(crate) use clusters::warn_of_other_clusters;
pub use download::Download;
#[cfg(test)]
pub(crate) use download::padding;
pub use drill::check_is_drill;
#[cfg(test)]
pub(crate) use log_writer::Seed;
pub use steps::run;
