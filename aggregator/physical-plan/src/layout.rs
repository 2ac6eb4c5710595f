//! How a version of a job divides its internal topic among its stages.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The stages of a version, and the partitions of each. [`crate::plan::Plan::layout_for`] makes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The number of partitions over which a keyed operator is sharded.
    pub parallelism: i32,
    /// True if the job declares its parallelism. Several writers may then share a derived
    /// partition, even if that gives up the time order of the results.
    pub is_declared: bool,
    /// The number of partitions of the derived topic.
    pub targets: i32,
    /// The number of partitions of each stage. They follow one another in the internal topic.
    pub stages: Vec<i32>,
    /// True if the stages are those of a rollup (windows over upserts). The declaration's text
    /// alone would give the stages of a plain window.
    #[serde(default)]
    pub is_rollup: bool,
}

impl Layout {
    pub fn new(parallelism: i32, is_declared: bool, targets: i32, stages: Vec<i32>) -> Layout {
        Layout {
            parallelism,
            is_declared,
            targets,
            stages,
            is_rollup: false,
        }
    }

    /// The number of partitions of the internal topic.
    pub fn partitions(&self) -> i32 {
        self.stages.iter().sum()
    }

    /// The number of partitions of the first stage, which is the only one that combine feeds.
    pub fn sources(&self) -> i32 {
        self.range(0).end
    }

    pub fn stage_of(&self, partition: i32) -> usize {
        let last = self.stages.len().saturating_sub(1);
        let mut stages = 0..last;
        (stages.find(|stage| partition < self.range(*stage).end)).unwrap_or(last)
    }

    /// The internal partitions of a stage.
    pub fn range(&self, stage: usize) -> Range<i32> {
        let start = self.stages.iter().take(stage).sum();
        start..start + self.stages.get(stage).unwrap_or(&0)
    }

    /// The partitions of the last stage, which write the results.
    pub fn writers(&self) -> Range<i32> {
        self.range(self.stages.len().saturating_sub(1))
    }
}
