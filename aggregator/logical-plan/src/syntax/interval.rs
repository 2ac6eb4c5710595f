//! Parses `INTERVAL '1' MINUTE` and SQL's other day-time intervals.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::timestamp::interval::{has_fixed_length, milliseconds, months, singular};

use super::Refusal;
use super::dialect::respelled;
use super::expr::{Expr, Kind};
use super::token::{Token, text_of};

/// The longest interval of a join or a pattern: 100 years.
pub const REACH_MS_MAX: i64 = 36_525 * 86_400_000;

/// Parses an interval into milliseconds. If `tokens` is empty, the error is reported at `function`.
pub fn interval(tokens: &[Token], function: &Token) -> Result<i64, Refusal> {
    let first = tokens.first().unwrap_or(function);
    let refuse = |reason: String| {
        let mut refusal = first.refuse(reason);
        refusal.suggestion = Some("write an interval such as INTERVAL '1' MINUTE".to_string());
        refusal
    };
    let written = text_of(tokens).text;
    // Skip any precision, as in DAY(3) TO SECOND(3), since it does not change the value.
    let mut plain = Vec::new();
    let mut depth = 0_usize;
    for token in tokens {
        if token.opens() {
            depth += 1;
        } else if token.closes() {
            depth = depth.saturating_sub(1);
        } else if depth == 0 {
            plain.push(token);
        }
    }
    let (value, from, to) = match plain.as_slice() {
        [word, value, unit] if word.is("INTERVAL") => (value, unit, unit),
        [word, value, from, between, to] if word.is("INTERVAL") && between.is("TO") => {
            (value, from, to)
        }
        _ => return Err(refuse(format!("'{written}' is not an interval"))),
    };
    let TokenKind::SingleQuotedString(value) = &value.kind else {
        return Err(refuse(format!(
            "the value in '{written}' must be in single quotes"
        )));
    };
    if let Some(unit) = [from, to]
        .into_iter()
        .find(|unit| !has_fixed_length(unit.text()))
    {
        let name = singular(unit.text());
        let refusal = unit.refuse(format!("intervals in {name} are not supported"));
        return Err(refusal.suggest(
            "use one of SECOND, MINUTE, HOUR, DAY, WEEK and MILLISECOND; \
             for calendar windows, group by date_trunc('month', t), or write tumbling: 1mo in \
             YAML",
        ));
    }
    milliseconds(value, from.text(), to.text())
        .ok_or_else(|| refuse(format!("'{written}' is not an interval in milliseconds")))
}

impl Expr {
    pub fn interval_ms(&self) -> Result<i64, Refusal> {
        interval(&self.to_tokens(), self.first())
    }

    /// The number of months in a year-month interval. `None` for any other expression.
    pub fn interval_months(&self) -> Option<i64> {
        match &self.to_tokens()[..] {
            [_, value, unit] => months(value.string()?, unit.text(), unit.text()),
            [_, value, from, _, to] => months(value.string()?, from.text(), to.text()),
            _ => None,
        }
    }

    /// Converts a string such as `'1 minute'` to an INTERVAL. Other expressions are unchanged.
    pub fn as_interval(&self) -> Expr {
        let text = self.first();
        match self.string() {
            Some(_) => Expr::leaf(
                Kind::Literal,
                &respelled(&[text.replaced("INTERVAL"), text.clone()]),
            ),
            None => self.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declaration::Text;
    use crate::syntax::token::tokenize;

    fn value(text: &str) -> Result<i64, String> {
        let text = Text {
            text: text.to_string(),
            line: 1,
            column: 1,
            ..Text::default()
        };
        let tokens = tokenize(&text).map_err(|refusal| refusal.reason)?;
        interval(&tokens, &tokens[0]).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn intervals_are_read_in_all_units_of_fixed_length() {
        for (text, wanted) in [
            ("INTERVAL '1' MINUTE", 60_000),
            ("interval '90' seconds", 90_000),
            ("INTERVAL '0.5' SECOND", 500),
            ("INTERVAL '3' DAY(2)", 259_200_000),
            ("INTERVAL '2' WEEKS", 1_209_600_000),
            ("INTERVAL '250' MILLISECOND", 250),
            ("INTERVAL '1:30' MINUTE TO SECOND", 90_000),
            ("INTERVAL '1 02:00' DAY TO MINUTE", 93_600_000),
            ("INTERVAL '1 00:00:01.5' DAY(3) TO SECOND(3)", 86_401_500),
            ("INTERVAL '-16' MINUTE", -960_000),
        ] {
            assert_eq!(value(text), Ok(wanted), "{text}");
        }
        for (text, part) in [
            ("INTERVAL '1' MONTH", "in MONTH are not supported"),
            ("INTERVAL 1 MINUTE", "single quotes"),
            ("INTERVAL '1'", "is not an interval"),
            ("INTERVAL 'x' DAY", "is not an interval"),
            ("INTERVAL '1:2' SECOND", "is not an interval"),
            ("INTERVAL '1' SECOND TO DAY", "is not an interval"),
            (
                "INTERVAL '0.0005' SECOND",
                "is not an interval in milliseconds",
            ),
            ("INTERVAL '99999999999999999' DAY", "is not an interval"),
            ("1", "is not an interval"),
        ] {
            let found = value(text).unwrap_err();
            assert!(found.contains(part), "{text}: {found}");
        }
    }
}
