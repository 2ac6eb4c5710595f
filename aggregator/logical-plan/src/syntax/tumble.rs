//! Rewrites `GROUP BY date_trunc('minute', t)` as the tumbling window that has the same groups.
//!
//! A job treats a truncated time as an ordinary key. Without the rewrite, charts draw a line for
//! each minute, and rules evaluate past minutes for ever.

use super::token::{Token, arguments, closing, is_path, laid_out, split, text_of, tokenize};
use crate::declaration::Text;

/// The units that can be rewritten. Weeks begin on different days in `date_trunc` and TUMBLE, and
/// TUMBLE does not support months.
const UNITS: [(&str, &str); 4] = [
    ("SECOND", "1s"),
    ("MINUTE", "1m"),
    ("HOUR", "1h"),
    ("DAY", "1d"),
];
/// Keywords that prevent the rewrite, since a window would then give different rows than a key.
const OTHER_OPERATORS: [&str; 6] = ["JOIN", "OVER", "ROLLUP", "CUBE", "GROUPING", "UNNEST"];

/// A call of `date_trunc` on a column.
#[derive(Debug, PartialEq, Eq)]
pub struct Truncation {
    pub column: String,
    unit: &'static str,
    /// The unit as a duration in YAML.
    pub size: &'static str,
}

impl Truncation {
    pub fn parse(expression: &str) -> Option<Truncation> {
        Truncation::of(&tokens_of(expression)?)
    }

    fn of(tokens: &[Token]) -> Option<Truncation> {
        let [[unit], column] = split(arguments(tokens)?)[..] else {
            return None;
        };
        let unit = unit.string()?;
        let (unit, size) = UNITS
            .into_iter()
            .find(|it| it.0.eq_ignore_ascii_case(unit))?;
        (tokens.first()?.is("DATE_TRUNC") && is_path(column)).then(|| Truncation {
            column: text_of(column).text,
            unit,
            size,
        })
    }

    /// Formats the equivalent call of `function`, which is `TUMBLE` or `TUMBLE_START`.
    pub fn call(&self, function: &str) -> String {
        format!("{function}({}, INTERVAL '1' {})", self.column, self.unit)
    }
}

/// Rewrites `sql` with TUMBLE. `None` unless it is one plain SELECT grouped by one truncated time.
pub fn with_tumble(sql: &str) -> Option<String> {
    let tokens = tokens_of(sql)?;
    let (first, rest) = tokens.split_first()?;
    if !first.is("SELECT")
        || rest
            .iter()
            .any(|it| it.is("SELECT") || it.is_any(&OTHER_OPERATORS))
    {
        return None;
    }
    let from = clause_end(&tokens, 0, &["FROM"])?;
    let group = clause_end(&tokens, from, &["GROUP"])? + 2;
    let end = clause_end(&tokens, group, &["HAVING", "ORDER", "LIMIT", ";"])?;
    let (items, mut at, mut found) = (split(tokens.get(1..from)?), group, Vec::new());
    for key in split(tokens.get(group..end)?) {
        let truncation = Truncation::of(key).or_else(|| selected(&items, key));
        found.extend(truncation.map(|it| (at..at + key.len(), it)));
        at += key.len() + 1;
    }
    let [(key, truncation)] = &found[..] else {
        return None;
    };
    let (mut written, mut at) = (Vec::new(), 0);
    while let Some(token) = tokens.get(at) {
        let call = leading_truncation(tokens.get(at..)?).filter(|(it, _)| it == truncation);
        let (token, length) = match call {
            _ if at == key.start => (token.replaced(&truncation.call("TUMBLE")), key.len()),
            Some((_, length)) if !(from..end).contains(&at) => {
                (token.replaced(&truncation.call("TUMBLE_START")), length)
            }
            _ => (token.clone(), 1),
        };
        written.push(token);
        at += length;
    }
    Some(laid_out(&written).text)
}

fn tokens_of(sql: &str) -> Option<Vec<Token>> {
    let mut text = Text::at_top().with_text(sql.to_owned());
    text.find_parts(sql.chars());
    tokenize(&text).ok()
}

/// The index of the first of `words` outside brackets, from `at` on, or else the token count.
fn clause_end(tokens: &[Token], mut at: usize, words: &[&str]) -> Option<usize> {
    while let Some(token) = tokens
        .get(at)
        .filter(|it| !words.iter().any(|word| it.spells(word)))
    {
        at = 1 + if token.opens() {
            closing(tokens, at)?
        } else {
            at
        };
    }
    Some(at)
}

/// Parses a `date_trunc` call at the start of `tokens`. Also returns its number of tokens.
fn leading_truncation(tokens: &[Token]) -> Option<(Truncation, usize)> {
    tokens.first().filter(|it| it.is("DATE_TRUNC"))?;
    let length = closing(tokens, 1)? + 1;
    Some((Truncation::of(tokens.get(..length)?)?, length))
}

/// The `date_trunc` call in SELECT to which a GROUP BY key refers by position or by alias.
fn selected(items: &[&[Token]], key: &[Token]) -> Option<Truncation> {
    let [key] = key else { return None };
    (1_usize..).zip(items).find_map(|(position, item)| {
        let (truncation, length) = leading_truncation(item)?;
        let alias = match item.get(length..)? {
            [] => None,
            [alias] => alias.name(),
            [word, alias] if word.is("AS") => alias.name(),
            _ => return None,
        };
        // An alias with the column's own name does not hide the column in GROUP BY.
        let is_named = alias.is_some_and(|it| key.name() == Some(it) && it != truncation.column);
        (is_named || key.text().parse() == Ok(position)).then_some(truncation)
    })
}

#[cfg(test)]
mod tests {
    use super::with_tumble;

    #[test]
    fn a_truncated_key_becomes_a_window_however_it_is_named() {
        let query = |start: &str, key: &str| {
            format!("SELECT {start} AS m, count(*) FROM o\nGROUP BY k, {key} HAVING {start} > x")
        };
        let window = "(t, INTERVAL '1' MINUTE)";
        let expected = query(&format!("TUMBLE_START{window}"), &format!("TUMBLE{window}"));
        for key in ["1", "m", "DATE_TRUNC('Minute', t)"] {
            let found = with_tumble(&query("date_trunc('minute', t)", key));
            assert_eq!(found.as_ref(), Some(&expected), "{key}");
        }
    }

    #[test]
    fn a_query_whose_window_would_have_other_rows_stays() {
        for sql in [
            "SELECT date_trunc('week', t) FROM o GROUP BY 1",
            "SELECT date_trunc('day', t, 'Asia/Tokyo') FROM o GROUP BY 1",
            "SELECT date_trunc('day', t), date_trunc('day', u) FROM o GROUP BY 1, 2",
            "SELECT date_trunc('day', t) > x FROM o GROUP BY 1",
            "SELECT date_trunc('day', t) FROM o GROUP BY 1, ROLLUP (k)",
            "SELECT date_trunc('day', t) FROM o",
        ] {
            assert_eq!(with_tumble(sql), None, "{sql}");
        }
    }
}
