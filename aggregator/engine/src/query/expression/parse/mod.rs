//! Parses the text or the tokens of an expression, within the bounds on its size.

mod calls;
mod convert;
mod respell;
mod types;

use sqlparser::dialect::GenericDialect;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer};

use super::CompileError;
use super::Scalar;
use crate::query::declaration::Text;
use crate::query::expression::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, EXPRESSION_TOKENS_MAX};
use crate::types::expr::{Expr, Position};

#[cfg(test)]
thread_local! {
    /// The texts that this thread has tokenized as expressions.
    pub(crate) static TOKENIZED: std::cell::RefCell<Vec<String>> = Default::default();
    /// The number of expressions that this thread has parsed.
    pub(crate) static PARSED: std::cell::Cell<usize> = Default::default();
}

/// The places in the tree and in errors are those in the text.
pub(crate) fn parse(text: &str) -> Result<Expr, CompileError> {
    parse_tokens(text, tokens(text)?)
}

/// Parses a text that stands for the expression at this position.
pub(super) fn parse_at(text: &str, position: Position) -> Result<Expr, CompileError> {
    let mut tokens = tokens(text)?;
    tokens
        .iter_mut()
        .for_each(|it| it.span = span_at(position.0.unwrap_or_default()));
    parse_tokens(text, tokens)
}

impl Scalar {
    /// Parses a field of a declaration.
    pub fn of(text: &Text) -> Scalar {
        match tokens(&text.text) {
            Ok(mut tokens) => {
                for TokenWithSpan { span, .. } in &mut tokens {
                    *span =
                        span_at(text.place(span.start.line as usize, span.start.column as usize));
                }
                Scalar::of_tokens(text.clone(), tokens)
            }
            Err(mut error) => {
                (error.line, error.column) = text.place(error.line, error.column);
                Scalar::new(text.clone(), 0, Err(error))
            }
        }
    }

    /// Parses some tokens of a statement, whose spans are places in the file.
    pub fn of_tokens(spelling: Text, tokens: Vec<TokenWithSpan>) -> Scalar {
        let (words, tree) = (word_count(&tokens), parse_tokens(&spelling.text, tokens));
        Scalar::new(spelling, words, tree)
    }
}

/// The span of a token that begins at this line and column. Errors use only its start.
pub(crate) fn span_at((line, column): (usize, usize)) -> Span {
    let start = Location::new(line as u64, column as u64);
    Span::new(start, start)
}

fn tokens(text: &str) -> Result<Vec<TokenWithSpan>, CompileError> {
    #[cfg(test)]
    TOKENIZED.with_borrow_mut(|texts| texts.push(text.to_owned()));
    check_bytes(text)?;
    let tokens = Tokenizer::new(&GenericDialect {}, text).tokenize_with_location();
    tokens.map_err(|error| syntax_error(error.into()))
}

/// Advice for a word after the end of an expression, as other query languages would have it.
fn advice_on_rest(token: &Token, text: &str) -> Option<&'static str> {
    let word = token.to_string();
    let follows_number = text
        .split(&word)
        .any(|it| it.trim_end().ends_with(|last: char| last.is_ascii_digit()));
    match word.to_lowercase().trim_end_matches('s') {
        _ if follows_number && word.starts_with(['.', ':']) => {
            Some("write an address or a time in single quotes")
        }
        "k" | "kb" | "mb" | "gb" if follows_number => {
            Some("write the number in full, without a unit")
        }
        "=>" => Some("did you mean '>='?"),
        "for" => Some("in a rule, `for` is a field beside `expr`, as in for: 5m"),
        "" | "m" | "h" | "d" | "min" | "second" | "minute" | "hour" | "day" if follows_number => {
            Some(match text.contains(['+', '-']) {
                true => "write a duration like INTERVAL '5' MINUTE",
                false => "write a plain number, in the unit of the column",
            })
        }
        _ => None,
    }
}

/// `text` is the spelling of the tokens.
fn parse_tokens(text: &str, tokens: Vec<TokenWithSpan>) -> Result<Expr, CompileError> {
    #[cfg(test)]
    PARSED.set(PARSED.get() + 1);
    check_bytes(text)?;
    check_words(word_count(&tokens))?;
    let mut parser = Parser::new(&GenericDialect {})
        .with_recursion_limit(EXPRESSION_DEPTH_MAX)
        .with_tokens_with_locations(respell::respelled(tokens));
    let parsed = parser.parse_expr().map_err(syntax_error)?;
    match parser.peek_token() {
        next if next.token == Token::EOF => {
            let tree = convert::expression(&parsed);
            #[cfg(test)]
            assert_eq!(
                tree.to_string(),
                parsed.to_string(),
                "released names have this text"
            );
            Ok(tree)
        }
        TokenWithSpan { token, span } => Err(CompileError {
            line: span.start.line as usize,
            column: span.start.column as usize,
            suggestion: advice_on_rest(&token, text).map(str::to_owned),
            ..CompileError::new(format!("is not an SQL expression: unexpected '{token}'"))
        }),
    }
}

/// True if the word is a name without quotes. Many of SQL's keywords are, such as `status`.
pub(crate) fn is_bare_name(word: &str) -> bool {
    let tokens = Tokenizer::new(&GenericDialect {}, word).tokenize_with_location();
    match tokens.map(|tokens| parse_tokens(word, tokens)) {
        Ok(Ok(Expr::Column(column))) if column.is_keyword => !column.is_clock(),
        Ok(Ok(tree)) => tree.as_name() == Some(word),
        _ => false,
    }
}

/// The literals after the first in an IN list add no depth, and do not count.
fn word_count(tokens: &[TokenWithSpan]) -> usize {
    let words = tokens
        .iter()
        .map(|it| &it.token)
        .filter(|it| !matches!(it, Token::Whitespace(_)));
    let (mut count, mut since_in) = (0, None);
    for word in words {
        since_in = match (word, since_in) {
            (Token::Word(word), _) if word.value.eq_ignore_ascii_case("IN") => Some(0),
            (Token::LParen, Some(0)) => Some(1),
            (
                Token::Comma | Token::Number(..) | Token::SingleQuotedString(_),
                Some(since @ 1..),
            ) => Some(since + 1),
            _ => None,
        };
        count += usize::from(since_in <= Some(2));
    }
    count
}

pub(crate) fn check_words(words: usize) -> Result<(), CompileError> {
    let reason = || format!("has more than {EXPRESSION_TOKENS_MAX} tokens");
    (words <= EXPRESSION_TOKENS_MAX)
        .then_some(())
        .ok_or_else(|| CompileError::new(reason()))
}

fn check_bytes(text: &str) -> Result<(), CompileError> {
    let reason = || format!("is longer than {EXPRESSION_BYTES_MAX} bytes");
    (text.len() <= EXPRESSION_BYTES_MAX)
        .then_some(())
        .ok_or_else(|| CompileError::new(reason()))
}

fn syntax_error(error: ParserError) -> CompileError {
    // The parser appends the position to its message.
    let message = error.to_string();
    let message = message
        .strip_prefix("sql parser error: ")
        .unwrap_or(&message);
    let (reason, place) = message.rsplit_once(" at Line: ").unwrap_or((message, ""));
    let (line, column) = place.split_once(", Column: ").unwrap_or(("1", "1"));
    CompileError {
        line: line.parse().unwrap_or(1),
        column: column.parse().unwrap_or(1),
        ..CompileError::new(format!("is not an SQL expression: {reason}"))
    }
}
