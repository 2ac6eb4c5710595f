//! The SQL form of a declaration: a query, or a script of tables, views and a query.
//!
//! ```sql
//! SELECT shop, TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS minute, SUM(amount) AS revenue
//! FROM orders
//! WHERE status = 'paid'
//! GROUP BY shop, TUMBLE(order_time, INTERVAL '1' MINUTE)
//! ```
//!
//! Every query becomes a logical plan (`query.rs`), or the fields of a declaration if they can hold
//! it (`plain.rs`). Only the clauses are read here. The tokens of each expression then go to
//! `sqlparser`, with their places in the file, and the plan keeps the tree.
//!
//! The clauses are not read by `sqlparser`: its tree has a place for everything that any database
//! understands, and each part that a job cannot do would have to be looked for and refused.

mod adhoc;
mod apply;
mod asof;
mod block;
mod catalog;
mod clauses;
mod column_type;
mod column_words;
mod comments;
mod condition;
mod connector;
#[path = "../../legacy/correlation.rs"]
mod correlation;
mod dialect;
mod environment;
mod exclusion;
mod forms;
mod frame;
mod from;
mod gaps;
mod generated;
mod group_keys;
mod grouping;
mod grouping_sets;
mod hint;
mod inspection;
mod interval;
mod join_order;
#[path = "../../legacy/lateral.rs"]
mod lateral;
#[path = "../../legacy/subquery.rs"]
mod legacy_subquery;
mod limit;
mod names;
mod outer_names;
mod over;
mod plain;
mod pushdown;
mod query;
mod recognize;
mod row_functions;
mod script;
mod select;
mod sets;
mod settings;
mod sources;
mod subquery;
mod table;
mod term;
mod using;
mod window;
mod zone;

use crate::query::declaration::Text;
use crate::query::expression::SharedRegexBudget;
use crate::query::logical::flat::Flat;
use crate::query::logical::{LogicalPlan, PlanError, Scalar, ScanTime};
pub(crate) use adhoc::{AdHocStatement, OrderKey};
pub(crate) use comments::with_dashes;
pub(super) use comments::{advice_on_slashes, warnings as comment_warnings};
pub use environment::Environment;
pub use inspection::Inspection;
use plain::Plain;
pub use pushdown::ScanBounds;
use query::Lowering;
use script::Script;
pub(super) use settings::Settings;
use term::{Term, text_of};
pub(super) use zone::similar_time_zone;

/// The longest interval of a join or a pattern: 100 years.
const REACH_MS_MAX: i64 = 36_525 * 86_400_000;

/// What an SQL text declares.
#[derive(Clone, Debug)]
pub(super) enum Read {
    Flat {
        flat: Box<Flat>,
        has_generated_names: bool,
    },
    Nested(Box<(LogicalPlan, Settings)>),
}

/// The part of a statement that cannot be run, its place in the file, and the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) line: usize,
    pub(super) column: usize,
    pub(super) reason: String,
    pub(super) suggestion: Option<String>,
    /// True if an aggregation alone cannot give these columns, but a projection above it can.
    needs_projection: bool,
}

impl Refusal {
    fn at(place: &Text, reason: impl Into<String>) -> Refusal {
        Refusal {
            line: place.line,
            column: place.column,
            reason: reason.into(),
            ..Refusal::default()
        }
    }

    pub(super) fn place(&self) -> Text {
        Text {
            line: self.line,
            column: self.column,
            ..Text::default()
        }
    }

    fn suggest(mut self, suggestion: impl Into<String>) -> Refusal {
        self.suggestion = Some(suggestion.into());
        self
    }

    fn needs_projection(mut self) -> Refusal {
        self.needs_projection = true;
        self
    }
}

impl From<PlanError> for Refusal {
    fn from(error: PlanError) -> Refusal {
        Refusal {
            suggestion: error.suggestion,
            ..Refusal::at(&error.place, error.reason)
        }
    }
}

/// `topic` is that of the declaration. It chooses among the targets of a script.
pub(super) fn read(
    sql: &Text,
    topic: Option<&str>,
    has_legacy_planner: bool,
) -> Result<Read, Refusal> {
    let mut terms = term::read(sql)?;
    if has_legacy_planner {
        terms.iter_mut().for_each(Term::set_legacy);
    } else {
        terms = zone::applied(&dialect::respelled(&terms), None, true)?;
        terms = forms::prepared(terms, false)?;
    }
    let lowering = Lowering::new(has_legacy_planner);
    let mut read = lower(&Script::read(&terms, sql)?, topic, &lowering)?;
    if let Read::Nested(planned) = &mut read {
        planned.1.needs_level_32 =
            terms.iter().any(forms::is_asof) || planned.1.time_zone.is_some();
    }
    Ok(read)
}

fn lower(script: &Script<'_>, topic: Option<&str>, lowering: &Lowering) -> Result<Read, Refusal> {
    // Planning compiles some expressions, which must not use up the budget of the declaration.
    let _budget = SharedRegexBudget::begin();
    if let Some(option) = script
        .option_of_lines()
        .filter(|_| lowering.has_legacy_planner)
    {
        return Err(connector::needs_level_32(option));
    }
    let clauses = script.only_select()?;
    if let Some(Plain {
        has_generated_names,
    }) = clauses.as_ref().and_then(Plain::of)
        && let Ok((plan, _)) = plan_of(script, topic, &lowering.for_flat())
        && let Some(flat) = Flat::of(&plan.root).map(Box::new)
    {
        return Ok(Read::Flat {
            flat,
            has_generated_names,
        });
    }
    let planned = plan_of(script, topic, lowering)?;
    Ok(Read::Nested(Box::new(planned)))
}

fn plan_of(
    script: &Script<'_>,
    topic: Option<&str>,
    lowering: &Lowering,
) -> Result<(LogicalPlan, Settings), Refusal> {
    let (mut plan, settings) = script.plan(topic, lowering)?;
    if !lowering.has_legacy_planner {
        // A time column has lost the name of its table on its way down to the scan.
        plan.root.visit_scans(&mut |scan, name| {
            if let Some(ScanTime::Event(time)) = &mut scan.time
                && let Some(field) = &mut time.field
            {
                *field = Scalar::of(field).with_field(name).to_text();
            }
        });
    }
    Ok((plan, settings))
}

/// The topics that a script inserts into, each once.
pub(super) fn targets(sql: &Text) -> Result<Vec<String>, Refusal> {
    // A stored script of the legacy planner may set a zone that is none.
    let terms = term::read(sql)?;
    let terms = zone::applied(&terms, None, true).unwrap_or(terms);
    Script::read(&terms, sql)?.targets()
}

/// Kafka's topic names may have dots, so `shop.orders` without quotes names one topic.
fn text_of_topic(terms: &[Term]) -> Text {
    let mut topic = text_of(terms);
    topic.text = terms
        .iter()
        .map(|term| term.name().unwrap_or("."))
        .collect();
    topic
}

#[cfg(test)]
mod tests;
