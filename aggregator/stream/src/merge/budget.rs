//! The limits on a merger's state.
//!
//! **Between batches.** A batch with rows is not applied while the state exceeds a limit. The
//! broker's limit makes an exception for a batch that ends a window, because that frees state. The
//! exception applies up to 25% above the task's share of the broker's memory.
//!
//! **A drain.** Waiting batches may exceed all limits if they [expire more keys](super::lookahead)
//! than they add. Only the task's share of the memory still applies, with a margin.
//!
//! **Within a batch.** Joins and patterns can multiply a batch's rows without bound. So a batch has
//! a ceiling slightly above the limit, and is interrupted when the state exceeds it. The limits
//! affect only when work is done, never its results, so a replay may use different limits.

use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_aggregates::partial::{OffsetRange, PartialHeader, decode_header};
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_protocol::batch::BatchRecords;

use super::{MergeError, Merger};
use crate::state::size::StateSize;

/// The amount by which any batch may take the state above its limits.
const EXCESS: Amount = Amount {
    bytes: 4 << 20,
    groups: 10_000,
};

/// A drain may exceed the task's share of the memory by a quarter, but at least by this much.
const DRAIN_BYTES_MIN: usize = 32 << 20;

/// The minimum memory of a queued row. `KEY_BYTES` is a generous estimate for the key it may add.
const ROW_BYTES_MIN: usize = 48;
const KEY_BYTES: usize = 512;

/// The state growth after which a portion of work ends, so that the caller can lower the limit.
const PORTION_BYTES: usize = 8 << 20;

/// An amount of state.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Amount {
    pub bytes: usize,
    pub groups: usize,
}

impl Amount {
    pub fn holds(self, size: StateSize) -> bool {
        size.bytes <= self.bytes && size.groups <= self.groups
    }
}

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The limits in the job's declaration; see [`Merger::set_limits`].
    declared: Limits,
    /// The task's share of the broker's memory; see [`Merger::set_memory_bytes_max`].
    memory_bytes_max: Option<usize>,
    /// True if an upcoming batch will free state by ending a window; see [`Merger::set_relieved`].
    is_relieved: bool,
    /// True if upcoming batches expire more keys than they add; see [`Merger::set_draining`].
    is_draining: bool,
    /// The number of drains since the state was last within its limits.
    pub drains: u32,
    /// The size of the state once the rows of the last batch were added.
    start: StateSize,
    /// How far the last batch may grow the state above `start`, or above a limit if that is higher.
    excess: Amount,
    /// The state size at which the current portion of work ends.
    pub room: Amount,
}

impl Merger {
    /// Replaces the state size limit from [`super::MergerConfig`].
    pub fn set_state_bytes_max(&mut self, bytes: usize) {
        self.config.state_bytes_max = bytes;
    }

    /// Sets the bound on [`Merger::memory_bytes`].
    pub fn set_memory_bytes_max(&mut self, bytes: usize) {
        self.budget.memory_bytes_max = Some(bytes);
    }

    /// The bytes of state in memory, plus the reserve for snapshots of its large groups.
    pub fn memory_bytes(&self) -> usize {
        self.state_bytes().memory
    }

    /// The lower of the broker's two limits: the task's memory share and `state_bytes_max`.
    pub(super) fn memory_limit(&self) -> usize {
        let memory = self.budget.memory_bytes_max.unwrap_or(usize::MAX);
        memory.min(self.config.state_bytes_max)
    }

    /// The maximum state size under the broker's limits. The indexes of sorted runs count towards
    /// those limits, but cached entries that can spill to disk do not.
    fn state_bytes_max(&self) -> usize {
        let memory = self.budget.memory_bytes_max.unwrap_or(usize::MAX);
        let available = memory.saturating_sub(self.operator.reserved_bytes());
        (available.min(self.config.state_bytes_max))
            .saturating_add(self.operator.cached().logical_bytes)
            .saturating_sub(self.index_bytes())
    }

    /// True if the state may still grow to end a window: up to 25% above the task's memory share.
    fn has_memory_for_relief(&self) -> bool {
        let bytes_max = self.budget.memory_bytes_max;
        bytes_max.is_none_or(|bytes| self.state_bytes().pinned <= bytes.saturating_add(bytes / 4))
    }

    /// Sets the limits of the job's declaration. While one is exceeded, no batch with rows is
    /// applied, even if it ends a window.
    pub fn set_limits(&mut self, limits: Limits) {
        self.budget.declared = limits;
    }

    /// Sets whether the next batches lead up to one for which [`Merger::is_relief`] holds. They are
    /// then applied even if the state exceeds the limit from [`super::MergerConfig`].
    pub fn set_relieved(&mut self, is_relieved: bool) {
        self.budget.is_relieved = is_relieved;
    }

    /// Sets whether the next batches lead up to one for which [`Merger::is_worth_draining`] holds.
    pub fn set_draining(&mut self, is_draining: bool) {
        let was_draining = std::mem::replace(&mut self.budget.is_draining, is_draining);
        self.budget.drains += u32::from(is_draining && !was_draining);
    }

    /// True if the state is within the memory margin for a drain, so it may grow until its keys
    /// expire.
    pub fn may_drain(&self) -> bool {
        self.budget.memory_bytes_max.is_none_or(|bytes| {
            self.state_bytes().pinned <= bytes.saturating_add(DRAIN_BYTES_MIN.max(bytes / 4))
        })
    }

    /// True if `batch`, a later batch in the log, ends a window. That shrinks the state, so the
    /// batches up to it are worth applying even if the state is full. `ahead` holds each source
    /// partition's latest offset range in the batches in between, and is updated from this batch.
    pub fn is_relief(&self, batch: &Bytes, ahead: &mut BTreeMap<i32, OffsetRange>) -> bool {
        let Ok(records) = BatchRecords::open(batch, self.config.decompressed_bytes_max) else {
            return false;
        };
        let values = records
            .iter()
            .map(|it| it.ok().filter(|it| it.key.is_none())?.value);
        if let Some(watermark) = self.watermark_after_exchanged(values, ahead) {
            return self.relieves_state(watermark);
        }
        let first = records.iter().next().and_then(Result::ok);
        // Skip checkpoint records, which have keys.
        let first = first.filter(|record| record.key.is_none());
        let header = first.and_then(|record| decode_header(record.value?).ok());
        header.is_some_and(|header| self.relieves_state(self.watermark_ahead(header, ahead)))
    }

    /// The watermark after applying the later batch with `header`. For `ahead`, see
    /// [`Merger::is_relief`].
    pub(super) fn watermark_ahead(
        &self,
        mut header: PartialHeader,
        ahead: &mut BTreeMap<i32, OffsetRange>,
    ) -> i64 {
        for offset_range in &header.offset_ranges {
            let latest = ahead
                .entry(offset_range.source_partition)
                .or_insert(*offset_range);
            if latest.to_offset <= offset_range.to_offset {
                *latest = *offset_range;
            }
        }
        header.offset_ranges = ahead.values().copied().collect();
        self.watermark_after(&header)
    }

    /// Sets the size ceiling for the rest of a batch, after its rows were added to a state of size
    /// `before`. `waiting` is the amount that the rows in its queued steps will add.
    pub(super) fn begin_steps(&mut self, before: StateSize, waiting: Amount) {
        let start = self.operator.size();
        if !self.budget.is_draining && self.fits(before) {
            self.budget.drains = 0;
        }
        let keys = self.room_for_keys(start.bytes.saturating_sub(before.bytes));
        let waiting = Amount {
            bytes: waiting.bytes + keys.bytes,
            groups: waiting.groups + keys.groups,
        };
        // Allow for further growth: queued events may take more memory in the next stage, and
        // overlapping windows build a running total for each group when they first emit.
        let has_nodes = self
            .job
            .tree
            .as_ref()
            .is_some_and(|it| !it.is_plain_window());
        let before = match self.job.flow.is_some() || has_nodes {
            true => before,
            false => StateSize::default(),
        };
        self.budget.start = start;
        self.budget.excess = Amount {
            bytes: EXCESS.bytes + waiting.bytes + start.bytes.saturating_sub(before.bytes),
            groups: EXCESS.groups + waiting.groups + start.groups.saturating_sub(before.groups),
        };
    }

    /// Removes the size ceiling for the next steps.
    pub(super) fn lift_ceiling(&mut self) {
        self.budget.excess = Amount {
            bytes: usize::MAX,
            groups: usize::MAX,
        };
    }

    /// The extra ceiling for a job with a TTL: one key per new row in each node. It avoids
    /// interrupting a batch, which could then never be drained, since no later batch is read
    /// meanwhile.
    fn room_for_keys(&self, added_bytes: usize) -> Amount {
        let tree = self.job.tree.as_ref();
        let tree = tree.filter(|it| it.times_to_live_ms().next().is_some());
        let groups = added_bytes / ROW_BYTES_MIN * tree.map_or(0, |it| it.nodes.len());
        Amount {
            bytes: groups.saturating_mul(KEY_BYTES),
            groups,
        }
    }

    /// Sets the size limit for the next portion of the batch's steps. Fails if the state exceeds
    /// the batch's ceiling.
    pub(crate) fn begin_portion(&mut self) -> Result<(), MergeError> {
        let Budget {
            declared,
            start,
            excess,
            ..
        } = self.budget;
        let bytes_max = declared
            .state_bytes
            .unwrap_or(usize::MAX)
            .min(self.state_bytes_max());
        let groups_max = declared.groups.unwrap_or(usize::MAX);
        let ceiling = Amount {
            bytes: bytes_max.max(start.bytes).saturating_add(excess.bytes),
            groups: groups_max.max(start.groups).saturating_add(excess.groups),
        };
        let size = self.operator.size();
        self.budget.room = Amount {
            bytes: ceiling.bytes.min(size.bytes + PORTION_BYTES),
            ..ceiling
        };
        match ceiling.holds(size) {
            true => Ok(()),
            false => Err(MergeError::StateFull {
                internal_partition: self.internal_partition,
                size,
            }),
        }
    }

    fn fits(&self, size: StateSize) -> bool {
        size.bytes <= self.state_bytes_max() && size.exceeded(self.budget.declared).is_none()
    }

    pub(super) fn frees_state(&self, watermark_after: i64) -> bool {
        let late_at = self.job.late_at(watermark_after);
        self.operator
            .has_due(late_at, self.floor().unwrap_or(late_at))
    }

    /// True if advancing to `watermark_after` frees state, and may briefly exceed the broker's
    /// limit to do so.
    fn relieves_state(&self, watermark_after: i64) -> bool {
        let state_bytes_max = self.state_bytes_max();
        // Allow only 25% extra for overlapping windows: nearly every batch ends one, which frees
        // little. Flows drop their records just as slowly.
        let bytes_max = match self.job.windows().has_overlaps() || self.job.sends_events() {
            true => state_bytes_max.saturating_add(state_bytes_max.min(self.memory_limit()) / 4),
            false => usize::MAX,
        };
        let size = self.operator.size();
        size.bytes <= bytes_max
            && self.has_memory_for_relief()
            && size.exceeded(self.budget.declared).is_none()
            && self.frees_state(watermark_after)
    }

    /// Fails with `StateFull` if the next batch must wait because the state exceeds a limit.
    pub(super) fn check_state_bytes(
        &self,
        has_rows: bool,
        watermark_after: i64,
    ) -> Result<(), MergeError> {
        let size = self.operator.size();
        let is_relieved = self.budget.is_relieved && self.has_memory_for_relief();
        let fits = self.fits(size)
            || is_relieved && size.exceeded(self.budget.declared).is_none()
            || self.budget.is_draining && self.may_drain();
        if fits || !has_rows || self.relieves_state(watermark_after) {
            return Ok(());
        }
        Err(MergeError::StateFull {
            internal_partition: self.internal_partition,
            size,
        })
    }
}
