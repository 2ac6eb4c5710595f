//! Windows, watermarks, accumulators, and the partial aggregates that combine sends to merge.

pub mod accumulator;
pub mod disorder;
pub mod emission;
pub mod incomplete;
pub mod pane_counts;
pub mod partial;
pub mod watermark;
pub mod window;
