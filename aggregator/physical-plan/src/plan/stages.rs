//! Divides a plan into the stages of a [`Layout`].

use std::ops::Range;
use std::sync::Arc;

use super::Plan;
use crate::layout::Layout;
use crate::tree::Stages;

impl Plan {
    /// The layout for a new version whose derived topic has `targets` partitions. `None` if the
    /// job runs without one.
    pub fn layout_for(&self, parallelism: i32, is_declared: bool, targets: i32) -> Option<Layout> {
        Some(self.stages_for(parallelism, is_declared, targets)?.layout)
    }

    pub fn stages_for(&self, parallelism: i32, is_declared: bool, targets: i32) -> Option<Stages> {
        let wanted = Layout {
            is_rollup: self.is_rollup(),
            ..Layout::new(parallelism.max(1), is_declared, targets.max(1), Vec::new())
        };
        self.stages_like(&wanted)
    }

    /// Plans the stages for the settings of `wanted`, ignoring the stages that it lists.
    fn stages_like(&self, wanted: &Layout) -> Option<Stages> {
        let tree = self.tree.as_ref()?;
        // No stages while a topic pattern has no match: its first topic would change the operators.
        let mut scans = tree.logical.as_ref()?.root.scans();
        let has_stages = scans.all(|scan| !scan.sources.is_empty())
            && !self.has_legacy_planner
            && (!wanted.is_rollup || tree.has_one_topic && self.can_take_upserts())
            && self.rules.is_none()
            && !tree.is_stateless();
        has_stages.then(|| Stages::plan(tree, wanted))
    }

    /// The plan for all combiners, pre-aggregators and mergers of a version with this layout.
    pub fn with_layout(&self, layout: &Layout) -> Result<Plan, String> {
        match self.stages_like(layout) {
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

    /// The internal partitions to which `partition` may send exchanges.
    pub fn receivers(&self, partition: i32) -> Range<i32> {
        self.stages.as_ref().map_or(0..0, |stages| {
            let (layout, peers) = (&stages.layout, stages.peers(partition));
            let later = layout.range(layout.stage_of(partition)).end;
            peers.min().unwrap_or(later)..layout.partitions()
        })
    }

    /// True if the layout's nth writer writes only to the nth derived partition. Otherwise each
    /// writer writes to all partitions.
    pub fn writes_own_partition(&self) -> bool {
        (self.stages.as_ref()).is_some_and(|stages| stages.writes_own_partition)
    }

    /// True if every task that looks up this input keeps a full copy of its rows.
    pub fn replicates_table(&self, input: usize) -> bool {
        self.stages.as_ref().is_some_and(|stages| {
            let scan = stages.tree.scans.get(input);
            scan.is_some_and(|it| it.view.is_some() && stages.places[it.parent.node].is_replicated)
        })
    }

    /// True if several writers share a derived partition, so that [`Plan::result_disorder_ms`] does
    /// not hold.
    pub fn shares_derived_partitions(&self) -> bool {
        !self.writes_own_partition() && self.layout().is_some_and(|it| it.writers().len() > 1)
    }
}
