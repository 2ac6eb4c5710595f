//! Texts with `{{ $labels.NAME }}`, `{{ $value }}` and `{{ $values.COLUMN }}` in them.
//!
//! The signs are those of Prometheus and Grafana, but there are no functions: numbers are rounded
//! for people by themselves.

use super::bounds::{prefix, truncated};
use crate::query::expression::CompileError;
use crate::types::diagnostic::did_you_mean;

/// A compiled text.
#[derive(Debug, Clone)]
pub(super) struct Template(Vec<Piece>);

#[derive(Debug, Clone)]
enum Piece {
    Text(String),
    Label(String),
    Value,
    Column(String),
}

/// The names that texts may use; `None` if they are not known yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Names<'n> {
    pub labels: Option<&'n [&'n str]>,
    pub columns: Option<&'n [&'n str]>,
}

/// What stands for the names. Anything may be missing.
pub(super) trait Values {
    fn label(&self, name: &str) -> Option<&str>;
    fn value(&self) -> Option<&str>;
    fn column(&self, name: &str) -> Option<&str>;
}

impl Template {
    pub fn compile(text: &str, names: Names<'_>) -> Result<Template, CompileError> {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("{{") {
            let at = text.len() - after.len() - "{{".len();
            let Some((inside, behind)) = after.split_once("}}") else {
                return Err(mistake(text, at, "'{{' needs a '}}' behind it", None));
            };
            pieces.push(Piece::Text(before.to_string()));
            let piece = piece(inside.trim(), names);
            pieces.push(piece.map_err(|(reason, meant)| mistake(text, at, reason, meant))?);
            rest = behind;
        }
        pieces.push(Piece::Text(rest.to_string()));
        pieces.retain(|piece| !matches!(piece, Piece::Text(text) if text.is_empty()));
        Ok(Template(pieces))
    }

    /// Stops at `bytes_max`, however much the remaining pieces would add.
    pub fn render(&self, values: &impl Values, bytes_max: usize) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            let found = match piece {
                Piece::Text(piece) => Some(piece.as_str()),
                Piece::Label(name) => values.label(name),
                Piece::Value => values.value(),
                Piece::Column(name) => values.column(name),
            };
            // One more character shows that the text is too long.
            let room = bytes_max - text.len() + size_of::<char>();
            text.push_str(prefix(found.unwrap_or("no data"), room));
            if text.len() > bytes_max {
                return truncated(&text, bytes_max);
            }
        }
        text
    }

    /// True if the text has placeholders for values, and all of these values are missing.
    pub fn lacks_values(&self, values: &impl Values) -> bool {
        let found = self.0.iter().filter_map(|piece| match piece {
            Piece::Value => Some(values.value()),
            Piece::Column(name) => Some(values.column(name)),
            Piece::Text(_) | Piece::Label(_) => None,
        });
        let mut found = found.peekable();
        found.peek().is_some() && found.all(|value| value.is_none())
    }
}

fn piece(inside: &str, names: Names<'_>) -> Result<Piece, (String, Option<String>)> {
    let known = |name: &str, names: Option<&[&str]>, what: &str| {
        let Some(names) = names.filter(|names| !names.contains(&name)) else {
            return Ok(name.to_string());
        };
        let reason = format!("there is no {what} '{name}'");
        let meant = did_you_mean(name, names.iter().copied());
        let all = match names {
            [] => format!("there is no {what}"),
            names => format!("there are {}", names.join(", ")),
        };
        Err((
            reason,
            Some(meant.map_or(all.clone(), |meant| format!("{meant} {all}"))),
        ))
    };
    if inside == "$value" {
        return Ok(Piece::Value);
    }
    let is_name = |name: &str| {
        let mut letters = name.chars();
        !name.is_empty() && letters.all(|letter| letter.is_alphanumeric() || letter == '_')
    };
    if let Some(name) = inside.strip_prefix("$labels.").filter(|name| is_name(name)) {
        return known(name, names.labels, "label").map(Piece::Label);
    }
    if let Some(name) = inside.strip_prefix("$values.").filter(|name| is_name(name)) {
        return known(name, names.columns, "column").map(Piece::Column);
    }
    if inside.contains('|') {
        let reason = "texts have no functions; numbers are rounded by themselves";
        return Err((reason.to_string(), None));
    }
    let reason = format!("'{inside}' is none of $value, $labels.NAME and $values.COLUMN");
    Err((reason, None))
}

/// A mistake at a byte of the text.
fn mistake(
    text: &str,
    at: usize,
    reason: impl Into<String>,
    suggestion: Option<String>,
) -> CompileError {
    let before = text.get(..at).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    CompileError {
        reason: reason.into(),
        line: before.matches('\n').count() + 1,
        column: line.chars().count() + 1,
        suggestion,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Some3;

    impl Values for Some3 {
        fn label(&self, name: &str) -> Option<&str> {
            (name == "shop").then_some("<shop>")
        }

        fn value(&self) -> Option<&str> {
            Some("12")
        }

        fn column(&self, _: &str) -> Option<&str> {
            None
        }
    }

    const NAMES: Names<'static> = Names {
        labels: Some(&["shop", "severity"]),
        columns: Some(&["orders", "revenue"]),
    };

    #[test]
    fn names_in_a_text_are_replaced() {
        let text = "{{ $labels.shop }} took {{$value}} in a minute, {{ $values.orders }} orders";
        let template = Template::compile(text, NAMES).unwrap();
        let expected = "<shop> took 12 in a minute, no data orders";
        assert_eq!(template.render(&Some3, expected.len()), expected);
        assert_eq!(template.render(&Some3, 14), "<shop> took…");
    }

    #[test]
    fn a_name_that_is_not_there_is_a_mistake_with_its_place() {
        let mistake = |text| Template::compile(text, NAMES).unwrap_err();
        let found = mistake("é\n  {{ $values.revenu }}");
        assert_eq!((found.line, found.column), (2, 3));
        let suggestion = found.suggestion.unwrap();
        assert!(
            suggestion.contains("'revenue'") && suggestion.contains("orders"),
            "{suggestion}"
        );
        for (text, reason) in [
            ("{{ $labels.country }}", "there is no label 'country'"),
            ("{{ value }}", "none of $value, $labels.NAME and"),
            ("{{ $value | humanize }}", "texts have no functions"),
            ("{{ $value }", "needs a '}}'"),
        ] {
            let found = mistake(text).reason;
            assert!(found.contains(reason), "{text}: {found}");
        }
    }
}
