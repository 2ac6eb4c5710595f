//! The operators of a job. They keep state, but do not deal with logs, offsets or checkpoints.
//!
//! The merger drives one [`operator::Operator`]: the windows of a plain aggregation, or a `tree`.
//! Each node of a tree is an `executor::Executor`, in the file or folder that has its name.
//! Those without state are together in `stateless`.

mod aggregate;
mod asof_join;
mod bypass;
mod change_table;
mod context;
pub(crate) mod exchange;
mod executor;
mod fill;
mod first_seen;
mod join;
mod latest;
pub(crate) mod legacy;
mod lookup;
pub(crate) mod operator;
mod over;
mod pattern;
mod pruning;
mod rank;
mod recent_times;
mod reorder;
mod replay;
pub(crate) mod revised;
mod rows;
mod sink;
mod sort;
mod stateless;
mod temporal_filter;
mod totals;
pub(crate) mod tree;
pub(crate) mod window;
