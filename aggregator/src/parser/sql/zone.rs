//! The time zone of a statement. Each term carries it to the expression or the window that it
//! becomes a part of.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;
use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Cursor;
use super::condition::cut;
use super::settings::unquoted;
use super::term::{Term, split_at};
use crate::query::declaration::{Text, Window, WindowKind};
use crate::types::diagnostic::did_you_mean;
use crate::windowing::window::{Length, time_zone_name, time_zone_names};

/// The keys of Flink, and those of PostgreSQL and DuckDB, MySQL and ClickHouse.
const FLINKS_KEYS: [&str; 2] = ["table.local-time-zone", "sql.local-time-zone"];
const OTHER_KEYS: [&str; 3] = ["timezone", "time_zone", "session_timezone"];
const DAY_MS: i64 = 86_400_000;
/// The years 2000 to 2039 in seconds. A zone's offsets in them decide whether it can have windows.
const RECENT_SECONDS: std::ops::Range<i64> = 946_684_800..2_208_988_800;

fn is_key(key: &[Term]) -> bool {
    let key = unquoted(key).text;
    let mut known = FLINKS_KEYS.iter().chain(&OTHER_KEYS);
    known.any(|it| it.eq_ignore_ascii_case(&key))
}

/// The value, if the statement sets the time zone.
pub(super) fn setting(statement: &[Term]) -> Option<Text> {
    let mut cursor = Cursor::new(statement);
    if !cursor.take("SET") {
        return None;
    }
    _ = cursor.take("SESSION") || cursor.take("LOCAL");
    let value = match cursor.take("TIME ZONE") {
        true => cursor.rest(),
        false => {
            cut(cursor.rest(), &["=", "TO"])
                .filter(|it| is_key(it.0))?
                .2
        }
    };
    (!value.is_empty()).then(|| unquoted(value))
}

/// The usual spelling of a zone's name. An offset is refused, since dialects disagree on its sign.
pub(super) fn named(name: &Text) -> Result<String, Refusal> {
    time_zone_name(&name.text).ok_or_else(|| {
        let refusal = Refusal::at(name, format!("'{}' is no time zone", name.text));
        refusal.suggest(similar_time_zone(&name.text))
    })
}

/// The suggestion for a name that is no time zone.
pub(in crate::parser) fn similar_time_zone(name: &str) -> String {
    let (names, found) = (time_zone_names(), name.replace(' ', "_"));
    let is_city = |name: &&String| {
        let city = name.rsplit('/').next();
        city.is_some_and(|city| city.eq_ignore_ascii_case(&found))
    };
    let suggestion = match names.iter().find(is_city) {
        Some(name) => Some(format!("did you mean '{name}'?")),
        None => did_you_mean(&found, names.iter().map(String::as_str)),
    };
    suggestion.unwrap_or("write a name such as Europe/Berlin".to_owned())
}

/// Removes the statements that set the zone, and gives it to all other terms. With `keeps_utc`,
/// Flink's spelling of UTC stays, so that a stored script is planned as it always was.
pub(super) fn applied(
    terms: &[Term],
    default: Option<&str>,
    keeps_utc: bool,
) -> Result<Vec<Term>, Refusal> {
    let (mut zone, mut kept, mut start) = (None::<String>, Vec::new(), 0);
    let mut has_query = false;
    for statement in split_at(terms, |term| term.token == Token::SemiColon) {
        let end = (start + statement.len() + 1).min(terms.len());
        let with_semicolon = &terms[std::mem::replace(&mut start, end)..end];
        let Some(name) = setting(statement) else {
            match statement {
                [reset, key @ ..] if reset.is("RESET") && !has_query => {
                    zone.take_if(|_| key.is_empty() || is_key(key));
                }
                _ => has_query |= statement.iter().any(|term| term.is("INSERT")),
            }
            kept.extend_from_slice(with_semicolon);
            continue;
        };
        let new = named(&name)?;
        if has_query && zone.as_deref().or(default).unwrap_or("UTC") != new {
            let refusal = Refusal::at(&name, "a script has one time zone");
            return Err(refusal.suggest("set it before the first query"));
        }
        let key = cut(&statement[1..], &["="]).map(|it| unquoted(it.0).text);
        if keeps_utc
            && name.text == "UTC"
            && key.is_some_and(|it| FLINKS_KEYS.contains(&it.as_str()))
        {
            kept.extend_from_slice(with_semicolon);
        }
        zone = Some(new);
    }
    let zone = zone.as_deref().or(default).filter(|zone| *zone != "UTC");
    let zone = zone.map(Arc::<str>::from);
    kept.iter_mut().for_each(|term| term.set_zone(zone.clone()));
    Ok(kept)
}

/// The terms after a statement that sets their zone, if they have one.
pub(super) fn with_setting(terms: &[Term]) -> Vec<Term> {
    let Some((first, zone)) = terms.first().and_then(|it| Some((it, it.zone()?))) else {
        return terms.to_vec();
    };
    let string = |text: &str| first.sign(Token::SingleQuotedString(text.to_owned()));
    let set = [
        first.replaced("SET"),
        string(FLINKS_KEYS[0]),
        first.sign(Token::Eq),
        string(zone),
        first.sign(Token::SemiColon).attached(),
        first.spaced(),
    ];
    [&set[..], &terms[1..]].concat()
}

/// Aligns a window with the clocks of the zone that its function's name has.
pub(super) fn aligned(window: Window, name: &Term) -> Result<Window, Refusal> {
    let Some(zone) = name.zone() else {
        return Ok(window);
    };
    let local = |length: Length| match length {
        Length::Time(length_ms) if length_ms % DAY_MS == 0 => Length::Days(length_ms / DAY_MS),
        other => other,
    };
    let (kind, period) = match window.kind {
        WindowKind::Session { .. } => return Ok(window),
        WindowKind::Tumbling { size } => (WindowKind::Tumbling { size: local(size) }, size),
        WindowKind::Hopping { size, every } => (
            WindowKind::Hopping {
                size: local(size),
                every: local(every),
            },
            every,
        ),
        WindowKind::Cumulative { size, every } => (
            WindowKind::Cumulative {
                size: local(size),
                every: local(every),
            },
            size,
        ),
    };
    let period_ms = period.about_ms();
    let aligned = match kind != window.kind {
        true => Some(Window {
            kind,
            time_zone: Some(zone.to_owned()),
            ..window
        }),
        false => common_offset(zone, period_ms).map(|ahead_ms| Window {
            offset_ms: (window.offset_ms - ahead_ms).rem_euclid(period_ms),
            ..window
        }),
    };
    aligned.filter(|it| it.assigner().is_some()).ok_or_else(|| {
        let refusal = name.refuse(format!(
            "these windows do not fit the clock changes of {zone}"
        ));
        refusal.suggest(
            "use whole days or a divisor of an hour, or group by time_bucket(INTERVAL '6' HOUR, t)",
        )
    })
}

/// Refuses the step of a series if it has days, and those of the zone differ in length.
pub(super) fn check_step(step: &[Term], name: &Term) -> Result<(), Refusal> {
    let has_days = step
        .iter()
        .any(|term| term.is_any(&["DAY", "DAYS", "WEEK", "WEEKS"]));
    let Some(zone) = name
        .zone()
        .filter(|it| has_days && common_offset(it, DAY_MS).is_none())
    else {
        return Ok(());
    };
    let refusal = name.refuse(format!(
        "a step of days does not fit the clock changes of {zone}"
    ));
    Err(refusal.suggest("select start + n * INTERVAL '1' DAY FROM generate_series(0, 30) AS n"))
}

/// The remainder of a zone's offsets after whole periods, if all have the same.
fn common_offset(zone: &str, period_ms: i64) -> Option<i64> {
    let zone = TimeZoneDatabase::bundled().get(zone).ok()?;
    let start = Timestamp::from_second(RECENT_SECONDS.start).ok()?;
    let rest = |seconds: i32| (i64::from(seconds) * 1000).rem_euclid(period_ms);
    let first = rest(zone.to_offset(start).seconds());
    let changes = zone.following(start);
    let mut changes = changes.take_while(|it| it.timestamp().as_second() < RECENT_SECONDS.end);
    changes
        .all(|it| rest(it.offset().seconds()) == first)
        .then_some(first)
}
