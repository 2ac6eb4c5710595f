//! Replaces `now()` and the other current-time functions with literals.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::timestamp::timestamp_text;

use super::dialect::{Replacement, replaced};
use super::expr::{Expr, Kind};
use super::token::Token;
use crate::logical::Scalar;

pub(super) fn at_time(tokens: &[Token], now_ms: i64, zone: Option<&str>) -> Vec<Token> {
    replaced(tokens, &|tokens| clock(tokens, now_ms, zone))
}

impl Expr {
    /// Converts the expression to a scalar, with `now_ms` as the current time.
    pub fn at_time(&self, now_ms: i64, zone: Option<&str>) -> Scalar {
        Expr::leaf(Kind::Other, &at_time(&self.to_tokens(), now_ms, zone)).to_scalar(zone)
    }

    /// True for `now()` and the like.
    pub fn is_present(&self) -> bool {
        let tokens = self.to_tokens();
        clock(&tokens, 0, None).is_some_and(|it| it.0 == tokens.len())
            && !self.word().is("yesterday")
    }
}

fn clock(tokens: &[Token], now_ms: i64, zone: Option<&str>) -> Replacement {
    let (word, rest) = tokens.split_first().filter(|(word, _)| !word.is_quoted())?;
    let length = match rest {
        [next, ..] if next.kind == TokenKind::Period => return None,
        [open, close, ..] if open.kind == TokenKind::LParen && close.closes() => 3,
        [
            open,
            Token {
                kind: TokenKind::Number(..),
                ..
            },
            close,
            ..,
        ] if open.kind == TokenKind::LParen && close.closes() => 4,
        _ => 1,
    };
    let local = || {
        let zone = zone.and_then(|name| TimeZoneDatabase::bundled().get(name).ok());
        let now = jiff::Timestamp::from_millisecond(now_ms).ok()?;
        Some(zone.unwrap_or(TimeZone::UTC).to_datetime(now))
    };
    let string = |text: String| word.sign(TokenKind::SingleQuotedString(text));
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
            let seconds = word.sign(TokenKind::Number((now_ms / 1000).to_string(), false));
            // Add parentheses, since GROUP BY and ORDER BY would read a bare number as a position.
            vec![
                word.sign(TokenKind::LParen),
                seconds,
                word.sign(TokenKind::RParen),
            ]
        }
        _ => return None,
    };
    Some((length, new))
}
