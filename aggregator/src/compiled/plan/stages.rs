//! Plans that run by a [`Layout`].

use std::sync::Arc;

use super::Plan;
use crate::compiled::layout::Layout;
use crate::compiled::tree::Stages;

impl Plan {
    /// The layout for a new version whose derived topic has `targets` partitions. `None` if the
    /// job runs without one.
    pub fn layout_for(&self, parallelism: i32, is_declared: bool, targets: i32) -> Option<Layout> {
        Some(self.stages_for(parallelism, is_declared, targets)?.layout)
    }

    pub(crate) fn stages_for(
        &self,
        parallelism: i32,
        is_declared: bool,
        targets: i32,
    ) -> Option<Stages> {
        let tree = self.tree.as_ref()?;
        // A pattern's first topic would change the operators.
        let mut scans = tree.logical.as_ref()?.root.scans();
        let has_stages = scans.all(|scan| !scan.sources.is_empty())
            && !self.has_legacy_planner
            && self.latest.is_none()
            && self.rules.is_none()
            && !tree.is_stateless();
        has_stages.then(|| Stages::plan(tree, parallelism.max(1), is_declared, targets.max(1)))
    }

    /// The plan for all combiners, digesters and mergers of a version with this layout.
    pub fn with_layout(&self, layout: &Layout) -> Result<Plan, String> {
        match self.stages_for(layout.parallelism, layout.is_declared, layout.targets) {
            Some(stages) if stages.layout == *layout => Ok(Plan {
                stages: Some(Arc::new(stages)),
                ..self.clone()
            }),
            other => Err(format!(
                "the job was started with stages of {:?} partitions, but its query now needs {:?}; \
                 reset the job",
                layout.stages,
                other.map_or_else(Vec::new, |it| it.layout.stages)
            )),
        }
    }

    pub fn layout(&self) -> Option<&Layout> {
        self.stages.as_ref().map(|stages| &stages.layout)
    }

    /// True if each of the layout's writers writes to one derived partition: that with its number
    /// among the writers. Otherwise each writes to all.
    pub fn writes_own_partition(&self) -> bool {
        (self.stages.as_ref()).is_some_and(|stages| stages.writes_own_partition)
    }

    /// True if several writers share a derived partition, so that [`Plan::result_disorder_ms`] does
    /// not hold.
    pub fn shares_derived_partitions(&self) -> bool {
        !self.writes_own_partition() && self.layout().is_some_and(|it| it.writers().len() > 1)
    }
}
