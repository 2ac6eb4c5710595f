//! Parses a single expression from text or tokens, and enforces its size limits.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token as TokenKind, Tokenizer};
use streamgauge_common::expr::source::{
    CompileError, EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, EXPRESSION_TOKENS_MAX,
};
use streamgauge_common::expr::{Expr, Position};
use streamgauge_common::testing;

use super::lower::{LowerError, lower};
use super::token::{STATEMENT_BYTES_MAX, Token};
use super::{Parser, Refusal};
use crate::declaration::{StateFormat, Text};

/// The maximum number of literals in an expression's lists. Each uses about 1 KiB during planning.
const LISTED_MAX: usize = 10_000;
/// The size limit of a literal that counts as part of a list; enough for a quoted domain name. It
/// is needed because the planner copies expressions, and limits only their number of nodes.
const LISTED_BYTES_MAX: usize = 256;

thread_local! {
    /// For tests: the texts that this thread has tokenized as expressions.
    pub static TOKENIZED: std::cell::RefCell<Vec<String>> = Default::default();
    /// For tests: the number of expressions that this thread has parsed.
    pub static PARSED: std::cell::Cell<usize> = Default::default();
}

/// Parses an expression. Positions in the tree and in errors are relative to `text`.
pub fn parse(text: &str) -> Result<Expr, CompileError> {
    parse_tokens(text, &tokens(text, |line, column| (line, column))?)
}

/// Parses `text` as a substitute for the expression at `position`, which all its tokens take.
pub(crate) fn parse_at(text: &str, position: Position) -> Result<Expr, CompileError> {
    parse_tokens(text, &tokens(text, |_, _| position.0.unwrap_or_default())?)
}

/// Parses a field of a declaration as an expression. Returns its token count and its tree.
pub(crate) fn parse_field(text: &Text) -> (usize, Result<Expr, CompileError>) {
    match tokens(&text.text, |line, column| text.place(line, column)) {
        Ok(tokens) => (word_count(&tokens), parse_tokens(&text.text, &tokens)),
        Err(error) => (0, Err(error)),
    }
}

/// True if `word` needs no quotes as a name. That includes many SQL keywords, such as `status`.
pub fn is_bare_name(word: &str) -> bool {
    // Always quote these words, because released versions quote them in names.
    let is_quoted = ["EXISTS", "INTERVAL", "STRUCT", "TRIM"].contains(&&*word.to_ascii_uppercase());
    !is_quoted
        && match lex(word, |_, _| (0, 0)).and_then(|tokens| parse_tokens(word, &tokens)) {
            Ok(Expr::Column(column)) if column.is_keyword => !column.is_clock(),
            Ok(tree) => tree.as_name() == Some(word),
            Err(_) => false,
        }
}

fn tokens(
    text: &str,
    place: impl Fn(usize, usize) -> (usize, usize),
) -> Result<Vec<Token>, CompileError> {
    if testing::is_enabled() {
        TOKENIZED.with_borrow_mut(|texts| texts.push(text.to_owned()));
    }
    let (line, column) = place(1, 1);
    let placed = |error| CompileError {
        line,
        column,
        ..error
    };
    check_bytes(text.len(), STATEMENT_BYTES_MAX).map_err(placed)?;
    let tokens = lex(text, place)?;
    check_bytes(byte_count(&tokens), EXPRESSION_BYTES_MAX).map_err(placed)?;
    Ok(tokens)
}

/// Tokenizes `text`. `place` maps a line and a column of the text to its position in the file.
fn lex(
    text: &str,
    place: impl Fn(usize, usize) -> (usize, usize),
) -> Result<Vec<Token>, CompileError> {
    let lexed = Tokenizer::new(&GenericDialect {}, text).tokenize_with_location();
    let lexed = lexed.map_err(|error| {
        let at = place(error.location.line as usize, error.location.column as usize);
        no_expression(&error.message, at)
    })?;
    let mut is_spaced = false;
    let tokens = lexed.into_iter().filter_map(|it| {
        let is_space = matches!(it.token, TokenKind::Whitespace(_));
        let follows_space = std::mem::replace(&mut is_spaced, is_space);
        let at = place(it.span.start.line as usize, it.span.start.column as usize);
        (!is_space).then(|| Token::new(it.token, follows_space, at))
    });
    Ok(tokens.collect())
}

/// Parses and lowers an expression, within the size limits. `text` is the source of `tokens`.
pub(super) fn parse_tokens(text: &str, tokens: &[Token]) -> Result<Expr, CompileError> {
    if testing::is_enabled() {
        PARSED.set(PARSED.get() + 1);
    }
    check_bytes(byte_count(tokens), EXPRESSION_BYTES_MAX)?;
    check_words(word_count(tokens))?;
    if tokens.len() > EXPRESSION_TOKENS_MAX + 2 * LISTED_MAX {
        let reason = format!("has more than {LISTED_MAX} literals; help: look them up in a table");
        return Err(CompileError::new(reason));
    }
    let first = (tokens.first()).ok_or_else(|| no_expression("it is empty", (1, 1)))?;
    // Use the legacy format: later formats only add rewrites for statements, which have already
    // been applied.
    let mut parser = Parser::new(StateFormat::LEGACY, None);
    parser.operands = EXPRESSION_DEPTH_MAX;
    let refused = |it: Refusal| no_expression(&it.reason, (it.line, it.column));
    let tree = parser.expression(tokens, first).map_err(refused)?;
    lower(&tree).map_err(
        |LowerError {
             token,
             is_last,
             expected,
         }| {
            let token = token.as_deref().unwrap_or(first);
            let word = token.text();
            match is_last {
                true => {
                    let missing = expected.unwrap_or("something");
                    no_expression(&format!("{missing} is missing after '{word}'"), token.at())
                }
                false => CompileError {
                    suggestion: advice_on_rest(word, text)
                        .map(str::to_owned)
                        .or(expected.map(|it| format!("expected {it}"))),
                    ..no_expression(&format!("unexpected '{word}'"), token.at())
                },
            }
        },
    )
}

fn no_expression(reason: &str, (line, column): (usize, usize)) -> CompileError {
    CompileError {
        line,
        column,
        ..CompileError::new(format!("is not an SQL expression: {reason}"))
    }
}

/// A hint for an unexpected word after an expression, if it is syntax of another query language.
fn advice_on_rest(word: &str, text: &str) -> Option<&'static str> {
    let follows_number = text
        .split(word)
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

/// The tokens that count towards the size limits. A run of short literals in the list of `IN` or
/// `ip_in_subnet` adds no depth, so only its first token counts.
fn counted(tokens: &[Token]) -> impl Iterator<Item = &Token> {
    let is_listed = |token: &Token| {
        matches!(
            token.kind,
            TokenKind::Comma | TokenKind::Number(..) | TokenKind::SingleQuotedString(_)
        ) && token.text().len() <= LISTED_BYTES_MAX
    };
    let runs = tokens.chunk_by(move |one, next| is_listed(one) && is_listed(next));
    // `open` has an entry for each open bracket: true if it follows `IN` or `ip_in_subnet`.
    let (mut open, mut follows_name) = (Vec::new(), false);
    runs.flat_map(move |run| {
        match run[0].kind {
            TokenKind::LParen | TokenKind::LBracket => open.push(follows_name),
            TokenKind::RParen | TokenKind::RBracket => drop(open.pop()),
            _ => {}
        }
        follows_name = run[0].is("IN") || run[0].is("IP_IN_SUBNET");
        match open.last() {
            Some(true) => &run[..1],
            _ => run,
        }
    })
}

pub(super) fn word_count(tokens: &[Token]) -> usize {
    counted(tokens).count()
}

fn byte_count(tokens: &[Token]) -> usize {
    counted(tokens).map(|token| token.text().len()).sum()
}

pub(crate) fn check_words(words: usize) -> Result<(), CompileError> {
    let reason = || format!("has more than {EXPRESSION_TOKENS_MAX} tokens");
    (words <= EXPRESSION_TOKENS_MAX)
        .then_some(())
        .ok_or_else(|| CompileError::new(reason()))
}

fn check_bytes(bytes: usize, bytes_max: usize) -> Result<(), CompileError> {
    let reason = || format!("is longer than {bytes_max} bytes");
    (bytes <= bytes_max)
        .then_some(())
        .ok_or_else(|| CompileError::new(reason()))
}

/// Formats a name for use in an expression, with quotes if it needs them.
pub fn quoted(name: &str) -> String {
    match needs_quotes(name) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name.to_owned(),
    }
}

pub(crate) fn needs_quotes(name: &str) -> bool {
    let is_plain = name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    !is_plain || !is_bare_name(name)
}
