//! The part of PromQL that makes sense for results: selectors, arithmetic, comparisons and
//! aggregations over groups.
//!
//! The column `revenue` of the topic `orders-per-minute` is the metric `orders_per_minute_revenue`,
//! and the group columns are its labels. A value belongs to the time at which its window ends. It
//! holds until the next window should have its result, so that daily results do not vanish after
//! five minutes. The value of a table's row holds until the row changes or is deleted.

mod evaluate;
pub mod metrics;
mod parse;
mod token;

use thiserror::Error;

use super::ResultsError;
pub use evaluate::{Labels, Series, Value};
pub use parse::{METRIC_NAME, Matcher, Query, Selector};
pub use token::duration_ms;

/// Why a question has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PromqlError {
    #[error("{0}")]
    Bad(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Results(#[from] ResultsError),
}

/// A mistake in an expression.
#[derive(Debug)]
struct SyntaxError {
    /// The byte at which it was noticed.
    at: usize,
    reason: String,
}

impl SyntaxError {
    fn at(at: usize, reason: String) -> SyntaxError {
        SyntaxError { at, reason }
    }

    /// Names line and column, as Prometheus does.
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
