//! The tokens of a statement, each with its position in the file, and their conversion back to
//! text.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token as TokenKind, Tokenizer, Whitespace};
use streamgauge_common::diagnostic::shortened;
use streamgauge_common::text::Part;

use super::hint::Hint;
use super::scalar::quoted;
use super::{Refusal, with_dashes};
use crate::declaration::Text;

/// The longest statement, in bytes.
pub(super) const STATEMENT_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of tokens in a statement, including white space. The parser holds a few
/// copies of each.
const STATEMENT_TOKENS_MAX: usize = 64 * 1024;
/// Error messages shorten a token that is longer than this.
const QUOTED_BYTES_MAX: usize = 256;

/// A word, a literal or a symbol.
#[derive(Clone, Debug)]
pub struct Token {
    pub kind: TokenKind,
    text: String,
    /// True if white space precedes the token.
    pub(super) is_spaced: bool,
    /// The position among the tokens of the script.
    pub index: usize,
    line: usize,
    column: usize,
}

impl Token {
    pub fn new(kind: TokenKind, is_spaced: bool, (line, column): (usize, usize)) -> Token {
        Token {
            text: kind.to_string(),
            kind,
            is_spaced,
            index: 0,
            line,
            column,
        }
    }

    /// True for this keyword, in any case, without quotes.
    pub fn is(&self, keyword: &str) -> bool {
        matches!(&self.kind, TokenKind::Word(word)
            if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword))
    }

    pub fn is_any(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.is(keyword))
    }

    /// The identifier or keyword without its quotes. `None` if the token is not a word.
    pub fn name(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::Word(word) => Some(&word.value),
            _ => None,
        }
    }

    pub fn is_quoted(&self) -> bool {
        matches!(&self.kind, TokenKind::Word(word) if word.quote_style.is_some())
    }

    pub(super) fn opens(&self) -> bool {
        matches!(
            self.kind,
            TokenKind::LParen | TokenKind::LBracket | TokenKind::LBrace
        )
    }

    pub(super) fn closes(&self) -> bool {
        matches!(
            self.kind,
            TokenKind::RParen | TokenKind::RBracket | TokenKind::RBrace
        )
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The same token with white space before it.
    pub fn spaced(&self) -> Token {
        Token {
            is_spaced: true,
            ..self.clone()
        }
    }

    /// The same token without white space before it.
    pub(super) fn attached(self) -> Token {
        Token {
            is_spaced: false,
            ..self
        }
    }

    /// A new keyword token at this token's source position.
    pub fn replaced(&self, text: &str) -> Token {
        Token {
            kind: TokenKind::make_word(text, None),
            text: text.to_owned(),
            ..self.spaced()
        }
    }

    /// A new column name token at this token's source position.
    pub fn named(&self, name: &str) -> Token {
        Token {
            kind: TokenKind::make_word(name, Some('"')),
            text: quoted(name),
            ..self.spaced()
        }
    }

    /// A column name token to replace this one, with the same leading white space.
    pub fn renamed(&self, name: &str) -> Token {
        Token {
            is_spaced: self.is_spaced,
            ..self.named(name)
        }
    }

    /// The token as passed to the expression compiler. A name stays quoted only if its text has
    /// quotes, or if it is a keyword that could begin another kind of operand.
    pub(super) fn as_compiled(&self) -> Token {
        const PREFIXES: &str = "all any array both case distinct exists interval leading map not \
            select some struct trailing when with";
        let kind = match &self.kind {
            TokenKind::Word(word) if word.quote_style.is_some() => {
                let quote = self
                    .text
                    .chars()
                    .next()
                    .filter(|it| ['"', '`'].contains(it));
                let is_prefix = PREFIXES
                    .split(' ')
                    .any(|it| it.eq_ignore_ascii_case(&word.value));
                TokenKind::make_word(&word.value, quote.or(is_prefix.then_some('"')))
            }
            other => other.clone(),
        };
        Token::new(kind, self.is_spaced, self.at())
    }

    /// True if the token's text is this keyword or symbol, except for the EXCEPT of `* EXCEPT (…)`.
    pub(super) fn spells(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word) && !self.is_exclusion()
    }

    pub(super) fn is_exclusion(&self) -> bool {
        matches!(&self.kind, TokenKind::Placeholder(word) if word == "EXCEPT")
    }

    pub fn is_number(&self) -> bool {
        matches!(self.kind, TokenKind::Number(..))
    }

    /// The same word as a quoted identifier, so that it is not read as a keyword.
    pub(super) fn in_quotes(&self) -> Token {
        Token {
            kind: TokenKind::make_word(&self.text, Some('"')),
            text: format!("\"{}\"", self.text),
            ..self.clone()
        }
    }

    /// A new token of this kind, such as a symbol, at this token's source position.
    pub(super) fn sign(&self, kind: TokenKind) -> Token {
        Token {
            text: kind.to_string(),
            kind,
            ..self.spaced()
        }
    }

    /// A new string literal at this token's source position.
    pub fn literal(&self, text: &str) -> Token {
        Token {
            kind: TokenKind::SingleQuotedString(text.to_owned()),
            text: format!("'{}'", text.replace('\'', "''")),
            ..self.spaced()
        }
    }

    /// The text of a string literal.
    pub fn string(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::SingleQuotedString(text) => Some(text),
            _ => None,
        }
    }

    /// The text of a hint, between `/*+` and `*/`.
    pub fn hint(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::Whitespace(Whitespace::MultiLineComment(comment)) => {
                comment.strip_prefix('+')
            }
            _ => None,
        }
    }

    /// The line and the column.
    pub fn at(&self) -> (usize, usize) {
        (self.line, self.column)
    }

    pub fn place(&self) -> Text {
        text_of(std::slice::from_ref(self))
    }

    pub fn refuse(&self, reason: impl Into<String>) -> Refusal {
        let mut reason: String = reason.into();
        if self.text.len() > QUOTED_BYTES_MAX {
            for spelling in [&self.text, &self.text.to_ascii_uppercase()] {
                reason = reason.replace(spelling, &shortened(spelling));
            }
        }
        Refusal {
            line: self.line,
            column: self.column,
            reason,
            ..Refusal::default()
        }
    }
}

/// Splits a statement into its tokens. Comments are left out.
pub(super) fn tokenize(statement: &Text) -> Result<Vec<Token>, Refusal> {
    let refuse = |position: usize, reason: String| {
        let (line, column) = statement.place_at(position);
        Refusal {
            line,
            column,
            reason,
            ..Refusal::default()
        }
    };
    if statement.text.len() > STATEMENT_BYTES_MAX {
        let reason = format!("the statement is longer than {STATEMENT_BYTES_MAX} bytes");
        return Err(refuse(0, reason));
    }
    let mut walk = Walk::new(&statement.text);
    let lexed = Tokenizer::new(&GenericDialect {}, &with_dashes(&statement.text))
        .tokenize_with_location()
        .map_err(|error| {
            let (position, _) = walk.to(error.location.line, error.location.column);
            refuse(position, format!("is not SQL: {}", error.message))
        })?;
    if lexed.len() > STATEMENT_TOKENS_MAX {
        let reason = format!("the statement has more than {STATEMENT_TOKENS_MAX} tokens");
        return Err(refuse(0, reason));
    }
    let mut tokens = Vec::new();
    let mut is_spaced = false;
    for next in lexed {
        let (position, from) = walk.to(next.span.start.line, next.span.start.column);
        match &next.token {
            TokenKind::Whitespace(Whitespace::MultiLineComment(comment))
                if comment.starts_with('+') =>
            {
                match Hint::of(comment.trim_start_matches('+')) {
                    Hint::Options => {}
                    Hint::Ignored => {
                        is_spaced = true;
                        continue;
                    }
                    Hint::Unsupported { name, remedy } => {
                        let reason = format!("the hint {name} is not supported");
                        return Err(refuse(position, reason).suggest(remedy));
                    }
                }
            }
            TokenKind::Whitespace(_) => {
                is_spaced = true;
                continue;
            }
            TokenKind::EOF => break,
            _ => {}
        }
        let (_, to) = walk.to(next.span.end.line, next.span.end.column);
        let (line, column) = statement.place_at(position);
        tokens.push(Token {
            kind: next.token,
            text: statement.text.get(from..to).unwrap_or_default().to_string(),
            is_spaced,
            index: 0,
            line,
            column,
        });
        is_spaced = false;
    }
    Ok(tokens)
}

/// Converts lines and columns to offsets in a text. They must be requested in ascending order.
pub(super) struct Walk<'t> {
    letters: std::iter::Peekable<std::str::CharIndices<'t>>,
    end: usize,
    position: usize,
    line: u64,
    column: u64,
}

impl<'t> Walk<'t> {
    pub(super) fn new(text: &'t str) -> Walk<'t> {
        Walk {
            letters: text.char_indices().peekable(),
            end: text.len(),
            position: 0,
            line: 1,
            column: 1,
        }
    }

    /// Advances to a line and a column, and returns its offset in characters and in bytes.
    pub(super) fn to(&mut self, line: u64, column: u64) -> (usize, usize) {
        while (self.line, self.column) < (line, column)
            && let Some((_, letter)) = self.letters.next()
        {
            self.position += 1;
            if letter == '\n' {
                (self.line, self.column) = (self.line + 1, 1);
            } else {
                self.column += 1;
            }
        }
        let byte = self.letters.peek().map_or(self.end, |(byte, _)| *byte);
        (self.position, byte)
    }
}

/// Splits the tokens into dotted paths, such as `c.user.id`, and single other tokens.
pub(super) fn paths(tokens: &[Token]) -> impl Iterator<Item = &[Token]> {
    tokens.chunk_by(|token, next| token.kind == TokenKind::Period || next.kind == TokenKind::Period)
}

/// Removes unneeded quotes from a name, so that the SQL and YAML forms of a job are identical.
/// `$rowtime`, Confluent's name for the record timestamp, becomes `_timestamp`.
pub(super) fn name_as_needed(mut token: Token, is_member: bool) -> Token {
    let name = match &token.kind {
        TokenKind::Placeholder(name) => name,
        TokenKind::Word(word) if word.quote_style.is_some() => &word.value,
        _ => return token,
    };
    if name.eq_ignore_ascii_case("$rowtime") && !is_member {
        token.kind = TokenKind::make_word("_timestamp", None);
        token.text = "_timestamp".to_string();
        return token;
    }
    if token.is_quoted() && !name.contains(['"', '\\']) {
        token.text = quoted(name);
    }
    token
}

/// Splits the tokens at the commas outside brackets.
pub fn split(tokens: &[Token]) -> Vec<&[Token]> {
    split_at(tokens, |token| token.kind == TokenKind::Comma)
}

/// Splits the tokens at the separators outside brackets. A word after a dot is never a separator.
pub(super) fn split_at(tokens: &[Token], is_separator: impl Fn(&Token) -> bool) -> Vec<&[Token]> {
    let (mut depth, mut follows_dot) = (0_usize, false);
    tokens
        .split(|token| {
            if token.opens() {
                depth += 1;
            } else if token.closes() {
                depth = depth.saturating_sub(1);
            }
            let is_member = std::mem::replace(&mut follows_dot, token.kind == TokenKind::Period);
            depth == 0 && is_separator(token) && !(is_member && token.name().is_some())
        })
        .collect()
}

/// The position of the bracket that closes the one at `open`.
pub(super) fn closing(tokens: &[Token], open: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate().skip(open) {
        if token.opens() {
            depth += 1;
        } else if token.closes() {
            depth = depth.checked_sub(1)?;
            if depth == 0 {
                return Some(at);
            }
        }
    }
    None
}

/// The tokens between the parentheses, if all of `tokens` is a call of a function.
pub fn arguments(tokens: &[Token]) -> Option<&[Token]> {
    let [name, open, .., _] = tokens else {
        return None;
    };
    let is_call = name.name().is_some()
        && open.kind == TokenKind::LParen
        && closing(tokens, 1) == Some(tokens.len() - 1);
    is_call.then(|| &tokens[2..tokens.len() - 1])
}

/// Makes a text from tokens.
#[derive(Default)]
struct Writer {
    text: String,
    length: usize,
    parts: Vec<Part>,
}

impl Writer {
    fn push(&mut self, token: &Token) {
        if token.is_spaced && !self.text.is_empty() {
            self.text.push(' ');
            self.length += 1;
        }
        self.parts.push(Part {
            start: self.length,
            line: token.line,
            column: token.column,
        });
        self.text.push_str(&token.text);
        self.length += token.text.chars().count();
    }

    fn finish(self) -> Text {
        let first = self.parts.first();
        Text {
            text: self.text,
            line: first.map_or(0, |part| part.line),
            column: first.map_or(0, |part| part.column),
            parts: self.parts,
        }
    }
}

/// The tokens as one text.
pub(super) fn text_of(tokens: &[Token]) -> Text {
    let mut writer = Writer::default();
    tokens.iter().for_each(|token| writer.push(token));
    writer.finish()
}

/// Like [`text_of`], with the line breaks and the indentation of the statement.
pub(super) fn laid_out(tokens: &[Token]) -> Text {
    const INDENT_MAX: usize = 40;
    let (mut writer, mut line) = (Writer::default(), tokens.first().map_or(0, |it| it.line));
    for token in tokens {
        if token.line <= line {
            writer.push(token);
            continue;
        }
        let indent = token.column.saturating_sub(1).min(INDENT_MAX);
        writer.text.extend(["\n", &" ".repeat(indent)]);
        writer.length += 1 + indent;
        writer.push(&token.clone().attached());
        line = token.line;
    }
    writer.finish()
}

pub(super) fn without_parentheses(mut tokens: &[Token]) -> &[Token] {
    while let [open, inner @ .., _] = tokens
        && open.kind == TokenKind::LParen
        && closing(tokens, 0) == Some(tokens.len() - 1)
    {
        tokens = inner;
    }
    tokens
}

/// The tokens outside brackets and CASE, with their indices, except those that follow a dot.
fn outermost(tokens: &[Token]) -> impl Iterator<Item = (usize, &Token)> {
    let (mut depth, mut follows_dot) = (0_usize, false);
    tokens.iter().enumerate().filter(move |(_, token)| {
        if std::mem::replace(&mut follows_dot, token.kind == TokenKind::Period) {
            return false;
        }
        if token.opens() || token.is("CASE") {
            depth += 1;
        } else if token.closes() || token.is("END") {
            depth = depth.saturating_sub(1);
        }
        depth == 0
    })
}

/// Splits an expression at the first of `operators` outside brackets: left side, operator, right.
pub fn cut<'t>(
    tokens: &'t [Token],
    operators: &[&str],
) -> Option<(&'t [Token], &'t Token, &'t [Token])> {
    let is_operator = |token: &Token| operators.iter().any(|operator| token.spells(operator));
    let (at, operator) = outermost(tokens).find(|(_, token)| is_operator(token))?;
    Some((&tokens[..at], operator, &tokens[at + 1..]))
}

/// True if the tokens are a name or a dotted path, such as `a.b.c`.
pub(super) fn is_path(tokens: &[Token]) -> bool {
    let fits = |(at, token): (usize, &Token)| match at % 2 {
        0 => token.name().is_some(),
        _ => token.kind == TokenKind::Period,
    };
    tokens.len() % 2 == 1 && tokens.iter().enumerate().all(fits)
}

/// Joins a path into one topic name. Kafka's topic names may contain dots, as in `shop.orders`.
pub(super) fn text_of_topic(tokens: &[Token]) -> Text {
    let mut topic = text_of(tokens);
    topic.text = tokens
        .iter()
        .map(|token| token.name().unwrap_or("."))
        .collect();
    topic
}

/// A normalised text of the tokens: uniform spacing, lower-case function names and common keywords.
pub(super) fn spelling<'t>(tokens: impl IntoIterator<Item = &'t Token>) -> String {
    const WORDS: [&str; 17] = [
        "AND", "AS", "BETWEEN", "CASE", "DISTINCT", "ELSE", "END", "FILTER", "ILIKE", "IN", "IS",
        "LIKE", "NOT", "NULL", "OR", "THEN", "WHEN",
    ];
    let (mut tokens, mut text) = (tokens.into_iter().peekable(), String::new());
    while let Some(token) = tokens.next() {
        match token.is_any(&WORDS) || tokens.peek().is_some_and(|it| it.kind == TokenKind::LParen) {
            true => text += &token.text.to_ascii_lowercase(),
            false => text += &token.text,
        }
        text.push(' ');
    }
    text
}
