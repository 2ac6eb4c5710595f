//! The words and signs of a statement, each with its place in the file, and texts made of them.

use std::sync::Arc;

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};

use super::Refusal;
use super::comments::with_dashes;
use super::hint::Hint;
use crate::query::declaration::Text;
use crate::query::declaration::text::Part;
use crate::query::expression::{Scalar, quoted, span_at, span_of_field};

/// The longest statement, in bytes.
const STATEMENT_BYTES_MAX: usize = 64 * 1024;

/// A word, a literal or a sign.
#[derive(Clone, Debug)]
pub(super) struct Term {
    pub(super) token: Token,
    /// The term in an expression; as written, unless [`normalised`] changed it.
    text: String,
    /// True if white space stands before it.
    is_spaced: bool,
    /// True if a path that begins here names no table.
    is_field: bool,
    /// True in a statement for the legacy planner.
    is_legacy: bool,
    line: usize,
    column: usize,
    /// The time zone of its statement, unless that is UTC.
    zone: Option<Arc<str>>,
    /// The columns that a star leaves out. The pointer is thin, since each token has one.
    excluded: Option<Arc<Vec<Vec<Term>>>>,
}

impl Term {
    /// True for this keyword, in any case, without quotes.
    pub(super) fn is(&self, keyword: &str) -> bool {
        matches!(&self.token, Token::Word(word)
            if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword))
    }

    pub(super) fn is_any(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.is(keyword))
    }

    /// The name that the term is, without quotes.
    pub(super) fn name(&self) -> Option<&str> {
        match &self.token {
            Token::Word(word) => Some(&word.value),
            _ => None,
        }
    }

    pub(super) fn is_quoted(&self) -> bool {
        matches!(&self.token, Token::Word(word) if word.quote_style.is_some())
    }

    pub(super) fn opens(&self) -> bool {
        matches!(self.token, Token::LParen | Token::LBracket | Token::LBrace)
    }

    pub(super) fn closes(&self) -> bool {
        matches!(self.token, Token::RParen | Token::RBracket | Token::RBrace)
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn zone(&self) -> Option<&str> {
        self.zone.as_deref()
    }

    pub(super) fn set_zone(&mut self, zone: Option<Arc<str>>) {
        self.zone = zone;
    }

    pub(super) fn set_legacy(&mut self) {
        self.is_legacy = true;
    }

    /// Says that a path that begins here names no table. The legacy planner still looks for one,
    /// since the state of its jobs has the columns that it finds so.
    pub(super) fn set_field(&mut self) {
        self.is_field = !self.is_legacy;
    }

    /// The same term with white space before it.
    pub(super) fn spaced(&self) -> Term {
        Term {
            is_spaced: true,
            ..self.clone()
        }
    }

    /// The same term without white space before it.
    pub(super) fn attached(self) -> Term {
        Term {
            is_spaced: false,
            ..self
        }
    }

    /// A keyword at this term's place.
    pub(super) fn replaced(&self, text: &str) -> Term {
        Term {
            token: Token::make_word(text, None),
            text: text.to_owned(),
            is_field: false,
            ..self.spaced()
        }
    }

    /// A column's name at this term's place.
    pub(super) fn named(&self, name: &str) -> Term {
        Term {
            token: Token::make_word(name, Some('"')),
            text: quoted(name),
            is_field: false,
            ..self.spaced()
        }
    }

    /// A column's name in place of this term, with the same white space before it.
    pub(super) fn renamed(&self, name: &str) -> Term {
        Term {
            is_spaced: self.is_spaced,
            ..self.named(name)
        }
    }

    /// A call at this term's place. Its spelling can name a column of keys, so it must stay.
    pub(super) fn call(&self, function: &str, arguments: &[Vec<Term>]) -> Vec<Term> {
        let open = vec![self.replaced(function), self.sign(Token::LParen).attached()];
        let arguments = arguments.join(&self.sign(Token::Comma));
        [open, arguments, vec![self.sign(Token::RParen)]].concat()
    }

    /// The token for the parser of expressions. A name has quotes only if its text has them.
    fn located(&self) -> TokenWithSpan {
        let token = match &self.token {
            Token::Word(word) if word.quote_style.is_some() => {
                let quote = self
                    .text
                    .chars()
                    .next()
                    .filter(|it| ['"', '`'].contains(it));
                Token::make_word(&word.value, quote)
            }
            other => other.clone(),
        };
        let span = match self.is_field {
            true => span_of_field(span_at(self.at())),
            false => span_at(self.at()),
        };
        TokenWithSpan::new(token, span)
    }

    /// A sign at this term's place.
    pub(super) fn sign(&self, token: Token) -> Term {
        Term {
            text: token.to_string(),
            token,
            excluded: None,
            ..self.spaced()
        }
    }

    /// A string literal at this term's place.
    pub(super) fn literal(&self, text: &str) -> Term {
        Term {
            token: Token::SingleQuotedString(text.to_owned()),
            text: format!("'{}'", text.replace('\'', "''")),
            ..self.spaced()
        }
    }

    /// One term for this star and the `EXCEPT (…)` after it, which names these columns.
    pub(super) fn excluding(&self, clause: &[Term], columns: &[&[Term]]) -> Term {
        Term {
            text: format!("* {}", text_of(clause).text),
            excluded: Some(Arc::new(columns.iter().map(|it| it.to_vec()).collect())),
            ..self.clone()
        }
    }

    /// The columns that a star leaves out.
    pub(super) fn excluded(&self) -> &[Vec<Term>] {
        self.excluded.as_deref().map_or(&[], Vec::as_slice)
    }

    /// The text of a string literal.
    pub(super) fn string(&self) -> Option<&str> {
        match &self.token {
            Token::SingleQuotedString(text) => Some(text),
            _ => None,
        }
    }

    /// The text of a hint, between `/*+` and `*/`.
    pub(super) fn hint(&self) -> Option<&str> {
        match &self.token {
            Token::Whitespace(Whitespace::MultiLineComment(comment)) => comment.strip_prefix('+'),
            _ => None,
        }
    }

    /// The line and the column.
    pub(super) fn at(&self) -> (usize, usize) {
        (self.line, self.column)
    }

    pub(super) fn place(&self) -> Text {
        text_of(std::slice::from_ref(self))
    }

    pub(super) fn refuse(&self, reason: impl Into<String>) -> Refusal {
        Refusal {
            line: self.line,
            column: self.column,
            reason: reason.into(),
            ..Refusal::default()
        }
    }
}

/// Splits a statement into its terms. Comments are left out.
pub(super) fn read(statement: &Text) -> Result<Vec<Term>, Refusal> {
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
    let tokens = Tokenizer::new(&GenericDialect {}, &with_dashes(&statement.text))
        .tokenize_with_location()
        .map_err(|error| {
            let (position, _) = walk.to(error.location.line, error.location.column);
            refuse(position, format!("is not SQL: {}", error.message))
        })?;
    let mut terms = Vec::new();
    let mut is_spaced = false;
    for token in tokens {
        let (position, from) = walk.to(token.span.start.line, token.span.start.column);
        match &token.token {
            Token::Whitespace(Whitespace::MultiLineComment(comment))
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
            Token::Whitespace(_) => {
                is_spaced = true;
                continue;
            }
            Token::EOF => break,
            _ => {}
        }
        let (_, to) = walk.to(token.span.end.line, token.span.end.column);
        let (line, column) = statement.place_at(position);
        terms.push(Term {
            token: token.token,
            text: statement.text.get(from..to).unwrap_or_default().to_string(),
            is_spaced,
            is_field: false,
            is_legacy: false,
            line,
            column,
            zone: None,
            excluded: None,
        });
        is_spaced = false;
    }
    Ok(terms)
}

/// Finds the positions of lines and columns, which are asked for in ascending order.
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

    /// The position in characters and in bytes.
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

/// The terms as an expression over records has them: without the name of the table before a field,
/// and with quotes only where they are needed, so that the SQL form and the YAML form of a job are
/// the same job. `$rowtime`, Confluent's name of the record timestamp, becomes `_timestamp`.
///
/// Only a dot makes a name that of the table, and only once: `t.t.x` and `t['x']` begin with the
/// field `t`.
pub(super) fn normalised(terms: &[Term], tables: &[&str]) -> Vec<Term> {
    let mut normalised: Vec<Term> = Vec::with_capacity(terms.len());
    let is_table = |term: &Term| term.name().is_some_and(|name| tables.contains(&name));
    let mut at = 0;
    while let Some(term) = terms.get(at) {
        let is_member = at > 0 && terms[at - 1].token == Token::Period;
        let is_qualifier = !is_member
            && is_table(term)
            && terms
                .get(at + 1)
                .is_some_and(|it| it.token == Token::Period);
        let field = terms.get(at + 2);
        let field = field.filter(|it| is_qualifier && it.name().is_some());
        let mut kept = name_as_needed(field.unwrap_or(term).clone(), is_member);
        kept.is_spaced = term.is_spaced;
        // In `t.*`, the table stays.
        if is_table(&kept) && (field.is_some() || !is_qualifier) {
            kept.set_field();
        }
        normalised.push(kept);
        at += if field.is_some() { 3 } else { 1 };
    }
    normalised
}

/// Like [`normalised`], where fields keep the name of their topic or variable before them.
pub(super) fn qualified(terms: &[Term]) -> Vec<Term> {
    let terms = paths(terms).flat_map(|path| path.iter().enumerate());
    let written = terms.map(|(at, term)| match (at, term.name()) {
        // The quotes tell a field of this name from the key of a table.
        (2, Some(name)) if name.eq_ignore_ascii_case("key") => term.clone(),
        _ => name_as_needed(term.clone(), at > 2),
    });
    written.collect()
}

/// Divides the terms into runs that dots connect, such as `c.user.id`, and single other terms.
pub(super) fn paths(terms: &[Term]) -> impl Iterator<Item = &[Term]> {
    terms.chunk_by(|term, next| term.token == Token::Period || next.token == Token::Period)
}

fn name_as_needed(mut term: Term, is_member: bool) -> Term {
    let name = match &term.token {
        Token::Placeholder(name) => name,
        Token::Word(word) if word.quote_style.is_some() => &word.value,
        _ => return term,
    };
    if name.eq_ignore_ascii_case("$rowtime") && !is_member {
        term.token = Token::make_word("_timestamp", None);
        term.text = "_timestamp".to_string();
        return term;
    }
    if term.is_quoted() && !name.contains(['"', '\\']) {
        term.text = quoted(name);
    }
    term
}

/// True if both have the same terms. The case of function names and keywords does not count.
pub(super) fn are_equal(left: &[Term], right: &[Term]) -> bool {
    let is_call = |terms: &[Term], at: usize| {
        let next = terms.get(at + 1);
        next.is_some_and(|next| next.token == Token::LParen)
    };
    const WORDS: [&str; 17] = [
        "AND", "AS", "BETWEEN", "CASE", "DISTINCT", "ELSE", "END", "FILTER", "ILIKE", "IN", "IS",
        "LIKE", "NOT", "NULL", "OR", "THEN", "WHEN",
    ];
    left.len() == right.len()
        && left
            .iter()
            .zip(right)
            .enumerate()
            .all(|(at, (one, other))| {
                one.text == other.text
                    || ((is_call(left, at) || one.is_any(&WORDS))
                        && one.text.eq_ignore_ascii_case(&other.text))
            })
}

/// The terms between commas that are in no brackets.
pub(super) fn split(terms: &[Term]) -> Vec<&[Term]> {
    split_at(terms, |term| term.token == Token::Comma)
}

/// The terms between the separators that are in no brackets and follow no dot.
pub(super) fn split_at(terms: &[Term], is_separator: impl Fn(&Term) -> bool) -> Vec<&[Term]> {
    let (mut depth, mut follows_dot) = (0_usize, false);
    terms
        .split(|term| {
            if term.opens() {
                depth += 1;
            } else if term.closes() {
                depth = depth.saturating_sub(1);
            }
            let is_member = std::mem::replace(&mut follows_dot, term.token == Token::Period);
            depth == 0 && is_separator(term) && !(is_member && term.name().is_some())
        })
        .collect()
}

/// The position of the bracket that closes the one at `open`.
pub(super) fn closing(terms: &[Term], open: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, term) in terms.iter().enumerate().skip(open) {
        if term.opens() {
            depth += 1;
        } else if term.closes() {
            depth = depth.checked_sub(1)?;
            if depth == 0 {
                return Some(at);
            }
        }
    }
    None
}

/// The terms between the parentheses, if all of `terms` is a call of a function.
pub(super) fn arguments(terms: &[Term]) -> Option<&[Term]> {
    let [name, open, .., _] = terms else {
        return None;
    };
    let is_call = name.name().is_some()
        && open.token == Token::LParen
        && closing(terms, 1) == Some(terms.len() - 1);
    is_call.then(|| &terms[2..terms.len() - 1])
}

/// Makes a text from terms.
#[derive(Default)]
struct Writer {
    text: String,
    length: usize,
    parts: Vec<Part>,
}

impl Writer {
    fn push(&mut self, term: &Term) {
        if term.is_spaced && !self.text.is_empty() {
            self.text.push(' ');
            self.length += 1;
        }
        self.parts.push(Part {
            start: self.length,
            line: term.line,
            column: term.column,
        });
        self.text.push_str(&term.text);
        self.length += term.text.chars().count();
    }

    fn finish(self) -> Text {
        let first = self.parts.first();
        Text {
            text: self.text,
            line: first.map_or(0, |part| part.line),
            column: first.map_or(0, |part| part.column),
            parts: self.parts,
            ..Text::default()
        }
    }
}

/// The terms as one text.
pub(super) fn text_of(terms: &[Term]) -> Text {
    let mut writer = Writer::default();
    terms.iter().for_each(|term| writer.push(term));
    writer.finish()
}

/// The terms as an expression.
pub(super) fn scalar_of(terms: &[Term]) -> Scalar {
    let mut tokens = Vec::new();
    for term in terms {
        let space = || TokenWithSpan::wrap(Token::Whitespace(Whitespace::Space));
        tokens.extend(term.is_spaced.then(space));
        tokens.push(term.located());
    }
    let scalar = Scalar::of_tokens(text_of(terms), tokens);
    match terms.iter().find_map(Term::zone) {
        Some(zone) => scalar.in_time_zone(zone),
        None => scalar,
    }
}

/// Like [`text_of`], with the line breaks and the indentation of the statement.
pub(super) fn laid_out(terms: &[Term]) -> Text {
    const INDENT_MAX: usize = 40;
    let (mut writer, mut line) = (Writer::default(), terms.first().map_or(0, |it| it.line));
    for term in terms {
        if term.line <= line {
            writer.push(term);
            continue;
        }
        let indent = term.column.saturating_sub(1).min(INDENT_MAX);
        writer.text.extend(["\n", &" ".repeat(indent)]);
        writer.length += 1 + indent;
        writer.push(&term.clone().attached());
        line = term.line;
    }
    writer.finish()
}
