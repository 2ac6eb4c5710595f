//! Windows, watermarks, accumulators, and the partial aggregates that combine sends to merge.

pub mod partial;

pub mod accumulator;
pub mod pane_counts;

pub mod disorder;
pub mod emission;
pub mod incomplete;
pub mod watermark;
pub mod window;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
