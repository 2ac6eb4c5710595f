//! Subqueries as the legacy planner lowers them. Stored jobs have the state of these joins.

mod correlation;
mod lateral;
mod subquery;

pub(super) use correlation::unsupported_correlation;
