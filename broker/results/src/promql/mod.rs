//! PromQL over results, with the semantics of Prometheus 3.
//!
//! The column `revenue` of the topic `orders-per-minute` is the metric `orders_per_minute_revenue`,
//! and the group columns are its labels. The latest result of each closed window is one sample, at
//! the window's end. It stays valid until the next window's result is due, so that daily results do
//! not vanish after five minutes. The value of a table's row stays valid until the row changes or
//! is deleted.
//!
//! ```text
//! text -> token -> parse -> tree -> plan -> select -> evaluate
//! ```
//!
//! `plan` finds the times that each selector needs, `select` reads them, and `evaluate` computes
//! each node once, for all steps together. `execute` runs these phases, and is the only one of them
//! that is async.

mod aggregate;
mod alerts;
mod binary;
mod budget;
mod evaluate;
mod execute;
mod function;
pub mod lookup;
pub mod memory;
pub mod metrics;
mod parse;
mod plan;
mod select;
mod selector;
mod statistics;
mod token;
mod tree;
mod unknown;
mod value;

#[cfg(test)]
mod tests;

use thiserror::Error;

use super::ResultsError;
pub use alerts::{ALERTS, AlertSpan, missing_alerts_warning};
pub use execute::{Evaluation, Request};
pub use memory::QueryPermit;
pub use parse::parse_selectors;
pub use selector::{Matcher, Selector};
pub use token::duration_ms;
pub use tree::Query;
pub use value::{Data, Labels, METRIC_NAME, RangeSeries, Series, Value};

/// Why a query failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PromqlError {
    #[error("{0}")]
    Bad(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Results(#[from] ResultsError),
}

/// An error in an expression.
#[derive(Debug)]
struct SyntaxError {
    /// The byte offset at which the error was detected.
    at: usize,
    reason: String,
}

impl SyntaxError {
    fn at(at: usize, reason: String) -> SyntaxError {
        SyntaxError { at, reason }
    }

    /// Converts to a query error with the line and column in `text`, as in Prometheus.
    fn in_text(self, text: &str) -> PromqlError {
        let before = text.get(..self.at).unwrap_or(text);
        let line = before.matches('\n').count() + 1;
        let column = before
            .chars()
            .rev()
            .take_while(|letter| *letter != '\n')
            .count()
            + 1;
        PromqlError::Bad(format!("{line}:{column}: parse error: {}", self.reason))
    }
}
