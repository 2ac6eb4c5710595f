//! State storage for operators. It does not depend on any operator.
//!
//! A [`store`] has cells by key, with timers, as a cache over the sorted runs of [`sst`]. `table`,
//! `queue` and `blocks` build on it. `groups` packs the many small groups of windows and totals.

pub(crate) mod blocks;
pub(crate) mod forward;
pub(crate) mod groups;
pub(crate) mod index;
pub(crate) mod live_runs;
mod packed;
pub(crate) mod pane_spill;
pub(crate) mod queue;
pub mod size;
mod slots;
pub mod sst;
pub(crate) mod store;
pub(crate) mod table;
pub(crate) mod unsaved;
