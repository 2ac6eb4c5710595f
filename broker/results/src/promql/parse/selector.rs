//! Parses selectors, ranges, subqueries, and their modifiers `offset` and `@`.

use super::Parser;
use crate::promql::SyntaxError;
use crate::promql::selector::{Condition, Matcher, Selector};
use crate::promql::token::Token;
use crate::promql::tree::{At, Node, Selection, Subquery, Type};
use crate::promql::value::METRIC_NAME;

/// The default step of a subquery, which is Prometheus' default evaluation interval.
const SUBQUERY_STEP_MS: i64 = 60_000;

impl Parser {
    /// Reads a selector after its metric name, with its range and modifiers.
    pub(super) fn selector(&mut self, metric: Option<String>) -> Result<Node, SyntaxError> {
        let matchers = self.matchers(metric)?;
        let selection = self.selections.len();
        let mut node = Node::Selector(selection);
        if !self.is_sign_at(2, ":") && self.takes("[") {
            node = Node::Range {
                selection,
                range_ms: self.positive_duration_ms()?,
            };
            self.expect("]")?;
        }
        let (offset_ms, at) = self.time_modifiers()?;
        let selector = Selector {
            matchers,
            offset_ms,
        };
        self.selections.push(Selection { selector, at });
        Ok(node)
    }

    /// Makes an operand a subquery if `[range:step]` follows.
    pub(super) fn subquery(&mut self, of: Node) -> Result<Node, SyntaxError> {
        if self.is_word_at(0, "offset") || self.is_sign_at(0, "@") {
            return self.refuse("offset and @ must follow a selector or a subquery, once each");
        }
        let found = of.value_type();
        if self.is_sign_at(0, "[") && found != Type::Vector {
            return self.refuse(format!(
                "a subquery needs an instant vector, but got {found}"
            ));
        }
        if !self.takes("[") {
            return Ok(of);
        }
        self.count()?;
        let range_ms = self.positive_duration_ms()?;
        if !self.takes(":") {
            return self.refuse(
                "a range must directly follow a selector; for a subquery, add a step as in [5m:1m]",
            );
        }
        let step_ms = match self.is_sign_at(0, "]") {
            true => SUBQUERY_STEP_MS,
            false => self.positive_duration_ms()?,
        };
        self.expect("]")?;
        let (offset_ms, at) = self.time_modifiers()?;
        Ok(Node::Subquery(Box::new(Subquery {
            of,
            range_ms,
            step_ms,
            offset_ms,
            at,
        })))
    }

    fn matchers(&mut self, metric: Option<String>) -> Result<Vec<Matcher>, SyntaxError> {
        let named = |metric| Matcher {
            label: METRIC_NAME.to_owned(),
            condition: Condition::Is(metric),
        };
        let mut matchers: Vec<Matcher> = metric.map(named).into_iter().collect();
        if self.takes("{") {
            while !self.takes("}") {
                let is_quoted = matches!(self.peek(), Some(Token::Text(_)));
                let label = self.label()?;
                match self.peek() {
                    Some(Token::Sign("," | "}")) if is_quoted => matchers.push(named(label)),
                    _ => matchers.push(self.matcher(label)?),
                }
                if !self.takes(",") {
                    self.expect("}")?;
                    break;
                }
            }
        }
        if matchers.iter().all(|matcher| matcher.takes("")) {
            return self.refuse("a selector needs a condition that an empty label does not meet");
        }
        Ok(matchers)
    }

    fn matcher(&mut self, label: String) -> Result<Matcher, SyntaxError> {
        let place = self.place();
        let Some(Token::Sign(sign @ ("=" | "!=" | "=~" | "!~"))) = self.next() else {
            let reason = format!("expected =, !=, =~ or !~ after {label}");
            return Err(SyntaxError::at(place, reason));
        };
        let place = self.place();
        let Some(Token::Text(value)) = self.next() else {
            let reason = "expected a text in quotes".to_owned();
            return Err(SyntaxError::at(place, reason));
        };
        let condition = match sign {
            "=" => Condition::Is(value),
            "!=" => Condition::IsNot(value),
            "=~" => Condition::Matches(self.regex(&value, place)?),
            _ => Condition::MatchesNot(self.regex(&value, place)?),
        };
        Ok(Matcher { label, condition })
    }

    /// Reads `offset` and `@`, in either order.
    fn time_modifiers(&mut self) -> Result<(i64, Option<At>), SyntaxError> {
        let before = self.at()?;
        let offset_ms = match self.takes_word("offset") {
            true => self.signed_ms("a duration such as 1h after offset")?,
            false => 0,
        };
        match before {
            Some(at) => Ok((offset_ms, Some(at))),
            None => Ok((offset_ms, self.at()?)),
        }
    }

    fn at(&mut self) -> Result<Option<At>, SyntaxError> {
        if !self.takes("@") {
            return Ok(None);
        }
        for (name, at) in [("start", At::Start), ("end", At::End)] {
            if self.takes_word(name) {
                self.expect("(")?;
                self.expect(")")?;
                return Ok(Some(at));
            }
        }
        let time_ms = self.signed_ms("seconds since the epoch, start() or end() after @")?;
        Ok(Some(At::TimeMs(time_ms)))
    }

    fn positive_duration_ms(&mut self) -> Result<i64, SyntaxError> {
        let place = self.place();
        match self.milliseconds("a duration such as 5m")? {
            duration_ms @ 1.. => Ok(duration_ms),
            _ => {
                let reason = "a range or step must be at least 1ms".to_owned();
                Err(SyntaxError::at(place, reason))
            }
        }
    }

    fn signed_ms(&mut self, expected: &str) -> Result<i64, SyntaxError> {
        let is_negative = !self.takes("+") && self.takes("-");
        let milliseconds = self.milliseconds(expected)?;
        Ok(if is_negative {
            -milliseconds
        } else {
            milliseconds
        })
    }

    /// Parses a duration, or a number of seconds, into milliseconds.
    fn milliseconds(&mut self, expected: &str) -> Result<i64, SyntaxError> {
        let place = self.place();
        match self.next() {
            Some(Token::DurationMs(duration_ms)) => Ok(duration_ms),
            Some(Token::Number(seconds)) if seconds.is_finite() => {
                Ok((seconds * 1000.0).round() as i64)
            }
            _ => Err(SyntaxError::at(place, format!("expected {expected}"))),
        }
    }
}
