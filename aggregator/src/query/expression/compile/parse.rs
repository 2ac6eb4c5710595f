//! Parses the text or the tokens of an expression, within the bounds on its size.

use sqlparser::ast::Expr;
use sqlparser::dialect::GenericDialect;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::{CompileError, bare_name, respell};
use crate::query::expression::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, EXPRESSION_TOKENS_MAX};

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

pub(crate) fn tokens(text: &str) -> Result<Vec<TokenWithSpan>, CompileError> {
    #[cfg(test)]
    TOKENIZED.with_borrow_mut(|texts| texts.push(text.to_owned()));
    check_bytes(text)?;
    let tokens = Tokenizer::new(&GenericDialect {}, text).tokenize_with_location();
    tokens.map_err(|error| syntax_error(error.into()))
}

/// `text` is the spelling of the tokens.
pub(crate) fn parse_tokens(text: &str, tokens: Vec<TokenWithSpan>) -> Result<Expr, CompileError> {
    #[cfg(test)]
    PARSED.set(PARSED.get() + 1);
    check_bytes(text)?;
    check_words(word_count(&tokens))?;
    let mut parser = Parser::new(&GenericDialect {})
        .with_recursion_limit(EXPRESSION_DEPTH_MAX)
        .with_tokens_with_locations(respell::respelled(tokens));
    let parsed = parser.parse_expr().map_err(syntax_error)?;
    match parser.peek_token() {
        next if next.token == Token::EOF => Ok(parsed),
        TokenWithSpan { token, span } => Err(CompileError {
            line: span.start.line as usize,
            column: span.start.column as usize,
            ..CompileError::new(format!("is not an SQL expression: unexpected '{token}'"))
        }),
    }
}

/// True if the word is a name without quotes. Many of SQL's keywords are, such as `status`.
pub(crate) fn is_bare_name(word: &str) -> bool {
    let tokens = Tokenizer::new(&GenericDialect {}, word).tokenize_with_location();
    match tokens.map(|tokens| parse_tokens(word, tokens)) {
        Ok(Ok(Expr::Identifier(name))) => name.value == word,
        Ok(Ok(Expr::Function(call))) => {
            bare_name(&call).is_some()
                && !super::CLOCKS.iter().any(|it| it.eq_ignore_ascii_case(word))
        }
        _ => false,
    }
}

/// The literals after the first in an IN list add no depth, and do not count.
pub(crate) fn word_count(tokens: &[TokenWithSpan]) -> usize {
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
    let reason = || format!("has more than {EXPRESSION_TOKENS_MAX} words and signs");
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
