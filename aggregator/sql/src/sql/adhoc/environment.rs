//! The context of a statement: the current time, and a time zone, which SET can change.

use streamgauge_common::message::with_help;
use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::syntax::{
    self, Body, Edits, Expr, Query, Refusal, Script, SqlText, time_zone_named,
};

use crate::sql::lower::{conjunction, conjuncts};

/// The context in which an ad hoc query is parsed.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(crate) is_bounded: bool,
    /// True if the statement is to become a job.
    is_job: bool,
    now_ms: Option<i64>,
    time_zone: Option<String>,
}

impl Environment {
    /// Creates the context of a bounded query. `now()` returns `now_ms`, in epoch milliseconds.
    pub fn bounded(now_ms: i64) -> Environment {
        Environment {
            now_ms: Some(now_ms),
            ..Environment::timeless(true)
        }
    }

    /// Creates the context of an unbounded query, which follows its topics.
    pub fn following() -> Environment {
        Environment::timeless(false)
    }

    /// Creates the context of a query that is saved as a job. A filter for recent records is
    /// dropped if a job cannot have it.
    pub fn job() -> Environment {
        Environment {
            is_job: true,
            ..Environment::timeless(false)
        }
    }

    /// A copy of this context that does not drop the filter for recent records.
    pub fn keeping_filters(&self) -> Environment {
        Environment {
            is_job: false,
            ..self.clone()
        }
    }

    pub fn timeless(is_bounded: bool) -> Environment {
        Environment {
            is_bounded,
            ..Environment::default()
        }
    }

    /// Sets the default time zone for statements that set none. Fails unless it is an IANA name.
    pub fn in_time_zone(self, name: &str) -> Result<Environment, String> {
        let zone = time_zone_named(&Text::default().with_text(name.to_owned()));
        let zone = zone.map_err(|it| with_help(it.reason, it.suggestion.unwrap_or_default()))?;
        Ok(Environment {
            time_zone: Some(zone),
            ..self
        })
    }

    /// The name of the zone, if the text is one statement that sets a time zone.
    pub fn time_zone_set_by(sql: &str) -> Option<String> {
        syntax::time_zone_set_by(sql)
    }

    /// Tokenises a script with its time zone and the current time. For a job, also removes and
    /// returns the conditions of the first WHERE that only select recent records.
    pub fn read(&self, sql: &Text) -> Result<(SqlText, Option<String>), Refusal> {
        let text = SqlText::of_query(sql, self.time_zone.as_deref(), self.now_ms)?;
        let Some(predicate) = self
            .is_job
            .then(|| text.parse())
            .transpose()?
            .and_then(first_predicate)
        else {
            return Ok((text, None));
        };
        let (parts, zone) = (conjuncts(Some(&predicate)), text.zone.as_deref());
        let has_start = parts.iter().any(|part| keeps_recent(part, zone));
        let ends_now = |part: &Expr| {
            part.sides(&["<", "<="])
                .is_some_and(|[_, end]| end.is_present())
        };
        let (recent, kept): (Vec<_>, Vec<_>) = parts
            .into_iter()
            .partition(|part| keeps_recent(part, zone) || has_start && ends_now(part));
        let (mut edits, span) = (Edits::default(), predicate.span());
        if has_start {
            // If no condition remains, remove the keyword WHERE too.
            edits.replace(
                span.start - usize::from(kept.is_empty())..span.end,
                &Vec::from_iter(&kept),
            );
        }
        Ok((
            text.edited(&edits),
            conjunction(&recent).map(|it| it.text().text),
        ))
    }
}

fn first_predicate(mut script: Script) -> Option<Expr> {
    let views = script.views.iter_mut().map(|it| &mut it.query);
    let queries = views.chain(script.queries.iter_mut().map(|it| &mut it.query));
    queries
        .flat_map(Query::operands_mut)
        .find_map(|body| match body {
            Body::Select(select) => select.predicate.take(),
            _ => None,
        })
}

/// True for `t > now() - INTERVAL '1' HOUR` and the like.
fn keeps_recent(condition: &Expr, zone: Option<&str>) -> bool {
    let moves = |side: &Expr| {
        let time = |now_ms| side.at_time(now_ms, zone).constant_time(None);
        time(0).is_some() && time(0) != time(2 * 86_400_000)
    };
    match (condition.operator(), &condition.operands()[..]) {
        ("BETWEEN", [_, start, end]) => moves(start) && end.is_present(),
        (">" | ">=", [_, start]) | ("<" | "<=", [start, _]) => moves(start),
        _ => false,
    }
}
