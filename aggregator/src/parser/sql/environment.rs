//! The context of a statement: the current time, and a time zone, which SET can change.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use sqlparser::tokenizer::Token;

use super::condition::{conjunction, conjuncts, cut, is_operand};
use super::dialect::{Replacement, replaced};
use super::term::{self, Term, scalar_of, split_at, text_of};
use super::{Refusal, zone};
use crate::query::declaration::Text;
use crate::types::timestamp::timestamp_text;

/// The circumstances in which an ad hoc query is read.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(crate) is_bounded: bool,
    /// True if the statement is to become a job.
    is_job: bool,
    now_ms: Option<i64>,
    time_zone: Option<String>,
}

impl Environment {
    /// For a query that ends. `now()` is this many milliseconds since the epoch.
    pub fn bounded(now_ms: i64) -> Environment {
        Environment {
            now_ms: Some(now_ms),
            ..Environment::timeless(true)
        }
    }

    /// For a query that follows its topics.
    pub fn following() -> Environment {
        Environment::timeless(false)
    }

    /// For a query that is saved as a job. It loses a filter for its recent records.
    pub fn job() -> Environment {
        Environment {
            is_job: true,
            ..Environment::timeless(false)
        }
    }

    pub(crate) fn timeless(is_bounded: bool) -> Environment {
        Environment {
            is_bounded,
            ..Environment::default()
        }
    }

    /// Sets the zone of a statement that sets none. Fails unless it is an IANA name.
    pub fn in_time_zone(self, name: &str) -> Result<Environment, String> {
        let zone = zone::named(&Text::default().with_text(name.to_owned()));
        let zone =
            zone.map_err(|it| format!("{}; {}", it.reason, it.suggestion.unwrap_or_default()))?;
        Ok(Environment {
            time_zone: Some(zone),
            ..self
        })
    }

    /// The name of the zone, if the text is one statement that sets a time zone.
    pub fn time_zone_set_by(sql: &str) -> Option<String> {
        let terms = term::read(&Text::at_top().with_text(sql.to_owned())).ok()?;
        let mut statements = split_at(&terms, |term| term.token == Token::SemiColon);
        statements.retain(|it| !it.is_empty());
        match statements[..] {
            [only] => zone::setting(only).map(|name| name.text),
            _ => None,
        }
    }

    /// Gives the terms their zone, and puts literals in the place of the current time. Also returns
    /// the filter that a job has lost.
    pub(super) fn apply(&self, terms: &[Term]) -> Result<(Vec<Term>, Option<String>), Refusal> {
        let terms = zone::applied(terms, self.time_zone.as_deref(), false)?;
        if let Some(now_ms) = self.now_ms {
            return Ok((at_time(&terms, now_ms), None));
        }
        let reduced = self.is_job.then(|| without_recent_filter(&terms)).flatten();
        Ok(reduced.map_or((terms, None), |(terms, filter)| (terms, Some(filter))))
    }
}

fn at_time(terms: &[Term], now_ms: i64) -> Vec<Term> {
    replaced(terms, &|terms| clock(terms, now_ms))
}

fn clock(terms: &[Term], now_ms: i64) -> Replacement {
    let (word, rest) = terms.split_first().filter(|(word, _)| !word.is_quoted())?;
    let length = match rest {
        [next, ..] if next.token == Token::Period => return None,
        [open, close, ..] if open.token == Token::LParen && close.closes() => 3,
        [
            open,
            Term {
                token: Token::Number(..),
                ..
            },
            close,
            ..,
        ] if open.token == Token::LParen && close.closes() => 4,
        _ => 1,
    };
    let local = || {
        let zone = word
            .zone()
            .and_then(|name| TimeZoneDatabase::bundled().get(name).ok());
        let now = jiff::Timestamp::from_millisecond(now_ms).ok()?;
        Some(zone.unwrap_or(TimeZone::UTC).to_datetime(now))
    };
    let string = |text: String| word.sign(Token::SingleQuotedString(text));
    let literal = |kind: &str, text: String| vec![word.replaced(kind), string(text)];
    let new = match (word.name()?.to_ascii_lowercase().as_str(), length) {
        ("current_timestamp" | "localtimestamp", _)
        | ("now" | "now64", 3..)
        | ("get_current_timestamp" | "transaction_timestamp" | "statement_timestamp", 3) => {
            literal("TIMESTAMP", timestamp_text(now_ms))
        }
        ("current_date", 1 | 3) | ("today" | "curdate", 3) => {
            literal("DATE", local()?.date().to_string())
        }
        ("yesterday", 3) => literal("DATE", local()?.date().yesterday().ok()?.to_string()),
        ("current_time" | "localtime", _) => vec![string(local()?.time().to_string())],
        ("unix_timestamp", 3) => {
            let seconds = word.sign(Token::Number((now_ms / 1000).to_string(), false));
            // A number alone would be a position in GROUP BY and ORDER BY.
            vec![word.sign(Token::LParen), seconds, word.sign(Token::RParen)]
        }
        _ => return None,
    };
    Some((length, new))
}

/// Drops the conditions of the outermost WHERE that only keep the recent records, and returns them.
fn without_recent_filter(terms: &[Term]) -> Option<(Vec<Term>, String)> {
    const ENDS: [&str; 12] = [
        "GROUP",
        "HAVING",
        "WINDOW",
        "QUALIFY",
        "ORDER",
        "LIMIT",
        "OFFSET",
        "FETCH",
        "UNION",
        "EXCEPT",
        "INTERSECT",
        ";",
    ];
    let (before, word, rest) = cut(terms, &["WHERE"])?;
    let (condition, after) = rest.split_at(cut(rest, &ENDS).map_or(rest.len(), |it| it.0.len()));
    let parts = conjuncts(condition);
    let has_start = parts.iter().any(|part| keeps_recent(part));
    let (recent, kept): (Vec<_>, Vec<_>) = parts
        .into_iter()
        .partition(|part| keeps_recent(part) || has_start && ends_at_present(part));
    let mut reduced = before.to_vec();
    reduced.extend((!kept.is_empty()).then(|| word.clone()));
    reduced.extend(conjunction(&kept).into_iter().chain(after.iter().cloned()));
    (!recent.is_empty()).then(|| (reduced, text_of(&conjunction(&recent)).text))
}

/// True for `t > now() - INTERVAL '1' HOUR` and the like.
fn keeps_recent(condition: &[Term]) -> bool {
    let moves = |side: &[Term]| {
        let time = |now_ms| scalar_of(&at_time(side, now_ms)).constant_time(None);
        time(0).is_some() && time(0) != time(2 * 86_400_000)
    };
    match cut(condition, &[">", ">=", "<", "<=", "BETWEEN"]) {
        Some((left, ..)) if !is_operand(left) => false,
        Some((_, operator, bounds)) if operator.is("BETWEEN") => {
            cut(bounds, &["AND"]).is_some_and(|(start, _, end)| moves(start) && is_present(end))
        }
        Some((_, operator, right)) if operator.text().starts_with('>') => moves(right),
        Some((left, _, right)) => moves(left) && is_operand(right),
        None => false,
    }
}

/// True for `t < now()`.
fn ends_at_present(condition: &[Term]) -> bool {
    cut(condition, &["<", "<="]).is_some_and(|(left, _, end)| is_operand(left) && is_present(end))
}

fn is_present(side: &[Term]) -> bool {
    clock(side, 0).is_some_and(|it| it.0 == side.len()) && !side[0].is("yesterday")
}
