//! The statements that set the time zone of a script.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_aggregates::window::{time_zone_name, time_zone_names};
use streamgauge_common::diagnostic::did_you_mean;

use super::Refusal;
use super::cursor::Cursor;
use super::settings::unquoted;
use super::token::{Token, cut, split_at, tokenize};
use crate::declaration::Text;

/// The setting keys for the time zone: Flink's, then those of PostgreSQL, DuckDB, MySQL and
/// ClickHouse.
const FLINKS_KEYS: [&str; 2] = ["table.local-time-zone", "sql.local-time-zone"];
const OTHER_KEYS: [&str; 3] = ["timezone", "time_zone", "session_timezone"];

fn is_key(key: &[Token]) -> bool {
    let key = unquoted(key).text;
    let mut known = FLINKS_KEYS.iter().chain(&OTHER_KEYS);
    known.any(|it| it.eq_ignore_ascii_case(&key))
}

/// The name of the time zone that the statement sets, if it sets one.
pub(super) fn setting(statement: &[Token]) -> Option<Text> {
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

/// The canonical name of a time zone. Offsets are rejected, since dialects disagree on their sign.
pub fn time_zone_named(name: &Text) -> Result<String, Refusal> {
    time_zone_name(&name.text).ok_or_else(|| {
        let refusal = Refusal::at(name, format!("'{}' is not a time zone", name.text));
        refusal.suggest(similar_time_zone(&name.text))
    })
}

/// A suggestion for the error message about an unknown time zone.
pub fn similar_time_zone(name: &str) -> String {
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

/// Removes the statements that set the time zone. Returns the other tokens, and the zone unless it
/// is UTC. With `keeps_utc`, a Flink-style SET of UTC is kept, so that a stored script's plan is
/// unchanged.
pub(super) fn applied(
    tokens: &[Token],
    default: Option<&str>,
    keeps_utc: bool,
) -> Result<(Vec<Token>, Option<String>), Refusal> {
    let (mut zone, mut kept, mut start) = (None::<String>, Vec::new(), 0);
    let mut has_query = false;
    for statement in split_at(tokens, |token| token.kind == TokenKind::SemiColon) {
        let end = (start + statement.len() + 1).min(tokens.len());
        let with_semicolon = &tokens[std::mem::replace(&mut start, end)..end];
        let Some(name) = setting(statement) else {
            match statement {
                [reset, key @ ..] if reset.is("RESET") && !has_query => {
                    zone.take_if(|_| key.is_empty() || is_key(key));
                }
                _ => has_query |= statement.iter().any(|token| token.is("INSERT")),
            }
            kept.extend_from_slice(with_semicolon);
            continue;
        };
        let new = time_zone_named(&name)?;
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
    Ok((kept, zone.map(str::to_owned)))
}

/// Prepends a SET statement for the time zone to the tokens, if `zone` is given.
pub(super) fn with_setting(tokens: &[Token], zone: Option<&str>) -> Vec<Token> {
    let Some((first, zone)) = tokens.first().zip(zone) else {
        return tokens.to_vec();
    };
    let string = |text: &str| first.sign(TokenKind::SingleQuotedString(text.to_owned()));
    let set = [
        first.replaced("SET"),
        string(FLINKS_KEYS[0]),
        first.sign(TokenKind::Eq),
        string(zone),
        first.sign(TokenKind::SemiColon).attached(),
        first.spaced(),
    ];
    [&set[..], &tokens[1..]].concat()
}

/// The name of the zone, if the text is one statement that sets a time zone.
pub fn time_zone_set_by(sql: &str) -> Option<String> {
    let tokens = tokenize(&Text::at_top().with_text(sql.to_owned())).ok()?;
    let mut statements = split_at(&tokens, |token| token.kind == TokenKind::SemiColon);
    statements.retain(|it| !it.is_empty());
    match statements[..] {
        [only] => setting(only).map(|name| name.text),
        _ => None,
    }
}
