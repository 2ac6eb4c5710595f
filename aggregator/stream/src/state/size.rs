//! The size of operator state, and the extent of snapshots.

use streamgauge_logical_plan::declaration::Limits;

/// A snapshot copies a group or a key whole. Up to this size, no memory is reserved for the copies.
const SMALL_BYTES_MAX: usize = 8 << 20;

/// The state that an operator keeps down to the floor. It counts towards no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClosedState {
    pub bytes: usize,
    /// The lowest floor that frees some of it.
    pub(crate) expiry: Option<i64>,
    /// A size limit for state that is too expensive beyond it, regardless of free disk space.
    pub bytes_max: Option<usize>,
    /// True if the state includes the table of a lookup, which does count towards limits.
    pub(crate) has_table: bool,
}

/// An estimate of the share of a store's cells that are kept only because of the floor.
///
/// Stores do not count their open cells. A store spans a number of periods, each as long as a cell
/// is open, and at least one period had the average size or more. Only that average counts towards
/// limits, so a job reaches a limit only if it would have without the floor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClosedShare {
    periods: usize,
}

impl ClosedShare {
    /// Estimates the share. `expiry` is the store's earliest expiry time.
    pub fn new(expiry: Option<i64>, watermark: i64, period_ms: i64) -> ClosedShare {
        let closed_ms = expiry.map_or(0, |it| watermark.saturating_sub(it).saturating_add(1));
        let closed = closed_ms
            .max(0)
            .unsigned_abs()
            .div_ceil(period_ms.max(1).unsigned_abs());
        ClosedShare {
            periods: (closed as usize).saturating_add(1),
        }
    }

    pub fn of(self, amount: usize) -> usize {
        amount - amount / self.periods
    }
}

impl ClosedState {
    pub(crate) fn plus(self, other: ClosedState) -> ClosedState {
        ClosedState {
            bytes: self.bytes + other.bytes,
            expiry: self.expiry.into_iter().chain(other.expiry).min(),
            bytes_max: self.bytes_max.into_iter().chain(other.bytes_max).min(),
            has_table: self.has_table || other.has_table,
        }
    }
}

/// The memory to reserve for the snapshot of a group or a key of this size.
#[inline]
pub(super) fn reserve_for(bytes: usize) -> usize {
    2 * bytes.saturating_sub(SMALL_BYTES_MAX)
}

/// How much of the state a snapshot contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    Everything,
    /// The groups that have changed since the snapshot before.
    Changes,
}

/// The size of an operator's state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateSize {
    /// The number of windows that have results to emit.
    pub windows: usize,
    pub groups: usize,
    /// Approximate memory.
    pub bytes: usize,
}

impl StateSize {
    /// The name and the value of a declared limit that this size exceeds.
    pub fn exceeded(&self, limits: Limits) -> Option<(&'static str, usize)> {
        let past =
            |name, size, limit: Option<usize>| Some((name, limit.filter(|limit| size > *limit)?));
        past(Limits::STATE, self.bytes, limits.state_bytes).or(past(
            Limits::GROUPS,
            self.groups,
            limits.groups,
        ))
    }
}
