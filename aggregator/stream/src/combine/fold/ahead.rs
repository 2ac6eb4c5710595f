//! [Pre-aggregates](crate::combine::pre_aggregate) of records that the combiner has not
//! reached yet, so that several threads can fold one source partition.
//!
//! Such a pre-aggregate cannot know the watermark at its first record, so it starts from an earlier
//! one and could treat a late record as on time. It therefore records the least event time that it
//! has folded, and the combiner rejects it unless that time is on time by the true watermark.

use std::sync::Arc;

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_physical_plan::events::split_source;

use super::may_meet_closed_session;
use crate::combine::pre_aggregate::{PreAggregate, PreAggregator};
use crate::combine::{CombineError, Combiner};

/// Builds a [`PreAggregateAhead`] from records beyond the combiner's current offset.
pub struct PreAggregatorAhead {
    pre_aggregator: PreAggregator,
    partition: i32,
    from_offset: Option<i64>,
    extent: Extent,
}

/// A pre-aggregate of consecutive records of one source partition.
#[derive(Debug)]
pub struct PreAggregateAhead {
    pre_aggregate: PreAggregate,
    partition: i32,
    from_offset: Option<i64>,
    extent: Extent,
    has_leftovers: bool,
}

#[derive(Debug, Clone, Copy)]
struct Extent {
    /// The least event time that was folded as on time. See `Fold::earliest_ms`.
    earliest_ms: Option<i64>,
    newest_ms: i64,
    /// The number of partial aggregate rows, not counting events.
    rows: usize,
}

impl PreAggregatorAhead {
    /// Like [`PreAggregator::read`], from `offset` on. Each call must continue the previous one.
    pub fn read<T>(
        &mut self,
        offset: i64,
        read: impl FnOnce(&mut Combiner) -> Result<T, CombineError>,
    ) -> Result<T, CombineError> {
        let (partition, extent) = (self.partition, &mut self.extent);
        self.from_offset.get_or_insert(offset);
        self.pre_aggregator.read(partition, |combiner| {
            combiner.skip_to(partition, offset)?;
            let outcome = read(combiner);
            let source = combiner.sources.get(&partition);
            *extent = Extent {
                earliest_ms: combiner.counting.earliest_ms,
                newest_ms: source.map_or(WATERMARK_MIN, |source| source.newest_ms),
                rows: combiner.all_pending().map(|rows| rows.len()).sum(),
            };
            outcome
        })
    }

    pub fn finish(self) -> PreAggregateAhead {
        PreAggregateAhead {
            has_leftovers: self.pre_aggregator.has_leftovers(),
            pre_aggregate: self.pre_aggregator.finish(),
            partition: self.partition,
            from_offset: self.from_offset,
            extent: self.extent,
        }
    }
}

impl PreAggregateAhead {
    /// True if some records were left to the job's combiner, for example as late or unreadable.
    pub fn has_leftovers(&self) -> bool {
        self.has_leftovers
    }

    /// True if this pre-aggregate reduces the job's total work. The combiner folds more records
    /// into each row than a pre-aggregate can, and each extra row is work for merge.
    pub fn saves_work(&self) -> bool {
        const FREE_ROWS: u64 = 1_024;
        const RECORDS_PER_ROW_MIN: u64 = 16;
        let rows_max = FREE_ROWS + self.pre_aggregate.records() / RECORDS_PER_ROW_MIN;
        self.pre_aggregate.saves_work() && self.extent.rows as u64 <= rows_max
    }
}

impl Combiner {
    /// True if a partition may be pre-aggregated ahead of the combiner. This requires that a
    /// record's events or rows do not depend on earlier records.
    pub fn may_pre_aggregate_ahead(&self, partition: i32) -> bool {
        let (plan, input) = (&*self.job, split_source(partition).0);
        let time = plan.inputs().get(input).and_then(|(_, time)| *time);
        let scan = plan.tree.as_ref().and_then(|tree| tree.scans.get(input));
        self.may_delegate(partition)
            && plan.lookup_depth(partition) == 0
            && plan.rules.is_none()
            && !plan.has_periodic_watermarks
            && time.is_some_and(|time| !time.follows_clock())
            && scan.is_some_and(|scan| !scan.is_changelog())
    }

    /// True if the records of a partition are pre-aggregated, and not sent as events.
    pub fn pre_aggregates(&self, partition: i32) -> bool {
        let input = split_source(partition).0;
        let way = self
            .job
            .tree
            .as_ref()
            .and_then(|tree| tree.broadcast(input));
        let is_joined = way.is_some_and(|way| way.partials.is_some());
        self.job.folding(input).is_some() || is_joined && self.does_lookups()
    }

    /// Creates a pre-aggregator for a partition. `None` unless
    /// [`Combiner::may_pre_aggregate_ahead`].
    pub fn pre_aggregator_ahead(&self, partition: i32) -> Option<PreAggregatorAhead> {
        self.may_pre_aggregate_ahead(partition)
            .then(|| PreAggregatorAhead {
                pre_aggregator: PreAggregator::new(
                    Arc::clone(&self.job),
                    self.pre_aggregate_start(&[partition]),
                ),
                partition,
                from_offset: None,
                extent: Extent {
                    earliest_ms: None,
                    newest_ms: WATERMARK_MIN,
                    rows: 0,
                },
            })
    }

    /// Applies a pre-aggregate as if the combiner had read its records. Returns false, and changes
    /// nothing, if it does not start at the next offset, or if a record folded into it may be late.
    pub fn add_pre_aggregate_ahead(
        &mut self,
        ahead: PreAggregateAhead,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        let (partition, extent) = (ahead.partition, ahead.extent);
        if self.next_offset(partition) != ahead.from_offset
            || !self.may_pre_aggregate_ahead(partition)
        {
            return Ok(false);
        }
        let Some(mut fold) = self.begin_fold(partition, now_ms) else {
            return Ok(false);
        };
        if let Some(time) = extent.earliest_ms {
            let watermark = self.watermark.max(self.internal_watermark_max);
            let watermark = watermark.max(fold.state.watermark);
            let late_at = self.late_at(watermark);
            let has_panes = self.job.folding(split_source(partition).0).is_some();
            let pane = has_panes.then(|| fold.pane_at(time));
            let (may_be_late, is_disorder) = match pane {
                None => (time <= watermark, true),
                Some(None) => (true, true),
                Some(Some(pane)) if fold.sessions.is_some() => {
                    (may_meet_closed_session(&pane, late_at), true)
                }
                Some(Some(pane)) => (
                    pane.first.is_closed_at(late_at),
                    pane.span.end() <= fold.meter.newest_ms,
                ),
            };
            if may_be_late {
                return Ok(false);
            }
            if is_disorder {
                fold.meter.count(time);
            }
        }
        let start = self.pre_aggregate_start(&[partition]);
        let is_taken = self.add_pre_aggregate(&start, ahead.pre_aggregate, now_ms)?;
        if let Some(source) = self.sources.get_mut(&partition).filter(|_| is_taken) {
            source.source_counts.disorder.add(&fold.meter.disorder);
            source.newest_ms = source.newest_ms.max(extent.newest_ms);
        }
        Ok(is_taken)
    }
}
