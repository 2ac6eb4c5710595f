//! The SQL form of a declaration: a query, or a script of tables, views and a query.
//!
//! ```sql
//! SELECT shop, TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS minute, SUM(amount) AS revenue
//! FROM orders
//! WHERE status = 'paid'
//! GROUP BY shop, TUMBLE(order_time, INTERVAL '1' MINUTE)
//! ```
//!
//! A text goes through three folders in turn: `syntax` parses it, `binder` resolves its names, and
//! `lower` makes the logical plan. `adhoc` takes the same way, and keeps the final ORDER BY apart.

mod adhoc;
mod binder;
mod lower;
mod meaning;

use crate::query::declaration::StateFormat;
use crate::query::declaration::Text;
pub(super) use crate::query::syntax::Refusal;
use crate::query::syntax::SqlText;
pub(crate) use crate::query::syntax::Truncation;
pub(crate) use crate::query::syntax::computes_with_value;
pub use crate::query::syntax::{FileTables, Inspection, with_tumble};
pub(super) use crate::query::syntax::{
    Settings, advice_on_slashes, column_name, comment_warnings, quoted_names, similar_time_zone,
    underscored,
};
pub(crate) use adhoc::{AdHocStatement, OrderKey};
pub use adhoc::{Environment, ScanBounds};
pub use binder::Samples;
use binder::bind;
use lower::Lowering;
pub(super) use lower::Read;
pub(super) use meaning::Meaning;

/// `topic` is that of the declaration. It chooses among the targets of a script.
pub(super) fn read(sql: &Text, topic: Option<&str>, meaning: &Meaning) -> Result<Read, Refusal> {
    let text = SqlText::of_job(sql, meaning.state_format)?;
    let mut script = text.parse()?;
    bind(&mut script, meaning, None);
    Lowering::new(&text, &script, meaning).script(&script, topic)
}

/// The topics that a script inserts into, each once.
pub(super) fn targets(sql: &Text) -> Result<Vec<String>, Refusal> {
    // A stored script of the legacy planner may set a zone that is none.
    let text = SqlText::of_job(sql, StateFormat::LEVEL_34)
        .or_else(|_| SqlText::of_job(sql, StateFormat::LEGACY));
    text?.parse()?.targets()
}

#[cfg(test)]
mod tests;
