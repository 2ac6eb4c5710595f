//! Subquery lowering of the legacy planner, kept because stored jobs have state for its joins.

mod correlation;
mod lateral;
mod subquery;

pub(super) use correlation::unsupported_correlation;
