//! The SQL form of a declaration: a query, or a script of tables, views and a query.
//!
//! ```sql
//! SELECT shop, TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS minute, SUM(amount) AS revenue
//! FROM orders
//! WHERE status = 'paid'
//! GROUP BY shop, TUMBLE(order_time, INTERVAL '1' MINUTE)
//! ```
//!
//! An SQL text passes through three modules: `syntax` parses it, `binder` resolves its names, and
//! `lower` builds the logical plan. `adhoc` uses the same steps, but keeps the final ORDER BY
//! separate.

mod adhoc;
mod binder;
mod lower;
mod meaning;

use streamgauge_logical_plan::declaration::{StateFormat, Text};
use streamgauge_logical_plan::syntax::SqlText;

pub use adhoc::{AdHocStatement, Environment, OrderKey, ScanBounds};
pub use binder::Samples;
use binder::bind;
use lower::Lowering;
pub(crate) use lower::Read;
pub(crate) use meaning::Meaning;

pub use streamgauge_logical_plan::syntax::{
    FileTables, Inspection, Truncation, computes_with_value, with_tumble,
};
pub(crate) use streamgauge_logical_plan::syntax::{
    Refusal, Settings, advice_on_slashes, column_name, comment_warnings, quoted_names,
    similar_time_zone, underscored,
};

/// Parses, binds and lowers a job's SQL. `topic` selects among the targets of a script.
pub fn read(sql: &Text, topic: Option<&str>, meaning: &Meaning) -> Result<Read, Refusal> {
    let text = SqlText::of_job(sql, meaning.state_format)?;
    let mut script = text.parse()?;
    bind(&mut script, meaning, None);
    Lowering::new(&text, &script, meaning).script(&script, topic)
}

/// The topics that a script inserts into, each once.
pub(crate) fn targets(sql: &Text) -> Result<Vec<String>, Refusal> {
    // Retry as legacy, since a stored script of that planner may set an invalid time zone.
    let text = SqlText::of_job(sql, StateFormat::LEVEL_34)
        .or_else(|_| SqlText::of_job(sql, StateFormat::LEGACY));
    text?.parse()?.targets()
}
