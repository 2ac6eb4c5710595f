//! Comments that begin with `//`, as in Flink's SQL.
//!
//! `//` is also DuckDB's integer division, which stored jobs use. So it is a division between two
//! operands, and begins a comment everywhere else.

use std::borrow::Cow;

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer, Whitespace};
use streamgauge_common::diagnostic::shortened;

use super::Refusal;
use super::cursor::{AFTER_TABLE, CLAUSES};
use super::token::Walk;
use crate::declaration::Text;

/// How many bytes after a `//` are examined to decide whether a divisor follows.
const LOOKAHEAD_BYTES: usize = 256;
/// The keywords that begin an operand of several words.
const PREFIXES: &str = "CASE NOT INTERVAL RUNNING FINAL";
/// The keywords that can follow an operand, other than those that begin a clause or a join.
const AFTER_OPERAND: &str = "ABSENT AFTER ALL AND ANY AS ASC ASOF AT BETWEEN COLLATE COMMENT DEFINE \
    DESC DIV ELSE END ESCAPE EXCLUDE FOLLOWING GROUPS IGNORE ILIKE IN IS ISNULL LIKE \
    MATCH_CONDITION MEASURES NOT NOTNULL NULL NULLS ONE OR OUTER PATTERN PLACING PRECEDING RANGE \
    PRECISION REGEXP RESPECT RLIKE ROWS SEPARATOR SIMILAR THEN TO UNSIGNED VALUE VARYING WHEN WITH \
    WITHOUT XOR";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    Comment,
    Division,
    /// A division that reads like a comment, such as `sum(x) // 24 hours`.
    Ambiguous,
}

/// Replaces each `//` that begins a comment with `--`. Source positions are unchanged.
pub fn with_dashes(sql: &str) -> Cow<'_, str> {
    let mut respelled = Cow::Borrowed(sql);
    for (at, meaning) in slashes(sql) {
        if meaning == Meaning::Comment {
            respelled.to_mut().replace_range(at..at + 2, "--");
        }
    }
    respelled
}

/// Warns of a division that may be meant as a comment, and of a comment that hides later lines.
pub fn warnings(sql: &Text) -> impl Iterator<Item = Refusal> {
    let ambiguous = slashes(&sql.text)
        .into_iter()
        .find(|it| it.1 == Meaning::Ambiguous);
    let ambiguous = ambiguous.map(|(at, _)| {
        Refusal::at(
            &place(sql, at),
            format!("{}, or write div(x, y)", divides(sql, at)),
        )
    });
    let folded = folded_comment(sql).map(|at| {
        let reason = "YAML joins these lines, so the comment hides those after it; write sql: |";
        Refusal::at(&place(sql, at), reason)
    });
    ambiguous.into_iter().chain(folded).map(Refusal::ambiguous)
}

/// A hint to add to any error in a statement in which a `//` division is followed by a word.
pub fn advice_on_slashes(sql: &Text) -> Option<String> {
    let mut slashes = slashes(&sql.text).into_iter();
    let (at, _) = slashes.find(|(at, meaning)| match meaning {
        Meaning::Division => sql.text[at + 2..]
            .trim_start()
            .starts_with(char::is_alphabetic),
        other => *other == Meaning::Ambiguous,
    })?;
    Some(divides(sql, at))
}

fn divides(sql: &Text, at: usize) -> String {
    let rest = shortened(sql.text[at..].lines().next().unwrap_or_default());
    format!("`{rest}` divides the value before it: begin a comment with -- there")
}

fn place(sql: &Text, at: usize) -> Text {
    let (line, column) = sql.place_at(sql.text[..at].chars().count());
    Text {
        line,
        column,
        ..Text::default()
    }
}

/// The offset of a line comment that spans several lines of the file, because YAML folded them.
fn folded_comment(sql: &Text) -> Option<usize> {
    let text = Some(with_dashes(&sql.text)).filter(|it| it.contains("--"))?;
    let tokens = Tokenizer::new(&GenericDialect {}, &text).tokenize_with_location();
    let mut walk = Walk::new(&text);
    tokens.ok()?.iter().find_map(|it| {
        let Token::Whitespace(Whitespace::SingleLineComment { comment, .. }) = &it.token else {
            return None;
        };
        let (first, at) = walk.to(it.span.start.line, it.span.start.column);
        let last = first + 1 + comment.trim_end().chars().count();
        (sql.place_at(first).0 < sql.place_at(last).0).then_some(at)
    })
}

/// Finds each `//`, and returns its byte offset and whether it is a comment or a division.
fn slashes(sql: &str) -> Vec<(usize, Meaning)> {
    let (mut found, mut context, mut from) = (Vec::new(), Context::default(), 0);
    while let Some(at) = next_slashes(sql, from) {
        tokens(&sql[from..at]).for_each(|it| context.push(it.token));
        let begins_line = sql[from..at].trim_end_matches([' ', '\t']).ends_with('\n');
        from = at + 2;
        let meaning = match meaning_before(&sql[from..], context.part()) {
            _ if !context.follows_operand() => Meaning::Comment,
            Meaning::Division if begins_line => Meaning::Ambiguous,
            meaning => meaning,
        };
        if meaning == Meaning::Comment {
            context.follows_comment = true;
            from = sql[from..].find('\n').map_or(sql.len(), |end| from + end);
        } else {
            context.push(Token::DuckIntDiv);
        }
        found.push((at, meaning));
    }
    found
}

/// The offset of the next `//` outside quotes and comments. Tokenizes little beyond that point,
/// since the text after it may be a comment with an unmatched apostrophe.
fn next_slashes(sql: &str, from: usize) -> Option<usize> {
    let rest = &sql[from..];
    let mut length = rest.find("//")? + 2;
    loop {
        let mut tokens = tokens(&rest[..rest.floor_char_boundary(length)]);
        if let Some(found) = tokens.find(|it| it.token == Token::DuckIntDiv) {
            let Location { line, column } = found.span.start;
            return Some(from + Walk::new(rest).to(line, column).1);
        }
        length = (length < rest.len()).then_some(length * 2)?;
    }
}

/// The tokens up to the first error, without white space.
fn tokens(sql: &str) -> impl Iterator<Item = TokenWithSpan> {
    let mut tokens = Vec::new();
    _ = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location_into_buf(&mut tokens);
    (tokens.into_iter()).filter(|it| !matches!(it.token, Token::Whitespace(_)))
}

/// The part of a statement that a token is in.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Part {
    /// The select list, where an expression may have an alias without AS.
    Select,
    /// An alias after AS in the select list.
    Alias,
    Tables,
    /// The name, columns and options in CREATE, DESCRIBE or SHOW.
    Definition,
    /// The rest of a definition, after AS.
    Computed,
    #[default]
    Other,
}

/// The state after the tokens before a `//`, which decides whether it can be a division.
#[derive(Default)]
struct Context {
    /// A stack with the current part of the statement and of each open parenthesis.
    parts: Vec<Part>,
    last: Option<Token>,
    ends_operand: bool,
    follows_comment: bool,
}

impl Context {
    fn part(&self) -> Part {
        self.parts.last().copied().unwrap_or_default()
    }

    fn follows_operand(&self) -> bool {
        let is_in_expression =
            !matches!(self.part(), Part::Alias | Part::Tables | Part::Definition);
        self.ends_operand && is_in_expression && !self.follows_comment
    }

    fn push(&mut self, token: Token) {
        let last = self.last.take().unwrap_or(Token::EOF);
        let is = |keywords: &str| last != Token::Period && is_any(&token, keywords);
        // A field may be named like a keyword, so a clause begins only where no operand is
        // expected.
        let is_clause = |keywords: &str| is(keywords) && (self.ends_operand || last == Token::Mul);
        let is_first = matches!(last, Token::EOF | Token::SemiColon);
        let begins_query = is("SELECT") && (is_first || last == Token::LParen || self.ends_operand);
        let begins_filter = is("WHERE") && self.part() == Part::Tables;
        let part = match self.parts.pop().unwrap_or_default() {
            _ if token == Token::SemiColon => Part::Other,
            _ if begins_query || is("MEASURES") => Part::Select,
            _ if is("CREATE DESC DESCRIBE SHOW") && is_first => Part::Definition,
            Part::Definition if is("AS") => Part::Computed,
            Part::Computed if token == Token::Comma && !self.parts.is_empty() => Part::Definition,
            Part::Select | Part::Alias if is_clause("DEFINE") => Part::Other,
            Part::Select if is_clause("AS") => Part::Alias,
            Part::Alias if token == Token::Comma => Part::Select,
            Part::Select | Part::Alias if is_clause("FROM") && !is_any(&last, "AS DISTINCT") => {
                Part::Tables
            }
            Part::Alias if CLAUSES.into_iter().any(is) => Part::Select,
            Part::Tables if is("ON OF BY VALUES") || CLAUSES.into_iter().any(is) => Part::Other,
            part => part,
        };
        match token {
            Token::LParen if part == Part::Definition => self.parts.extend([part, part]),
            Token::LParen | Token::LBracket => self.parts.extend([part, Part::Other]),
            Token::RParen | Token::RBracket => {}
            _ => self.parts.push(part),
        }
        self.ends_operand = !is_operator(&token) && !begins_query && !begins_filter;
        (self.last, self.follows_comment) = (Some(token), false);
    }
}

/// Classifies a `//` that follows an operand, by the `text` after it. Prose or a separator line
/// cannot be a divisor.
fn meaning_before(text: &str, part: Part) -> Meaning {
    let is_word = |token: &Token| matches!(token, Token::Word(_) | Token::Number(..));
    let continues = |token: &Token| {
        let mut keywords = CLAUSES.iter().chain(&AFTER_TABLE).chain([&AFTER_OPERAND]);
        keywords.any(|it| is_any(token, it))
    };
    let start = match &text[..text.floor_char_boundary(LOOKAHEAD_BYTES)] {
        cut if cut.len() < text.len() => cut.trim_end_matches(|it: char| !it.is_whitespace()),
        whole => whole,
    };
    let line = start.lines().next().unwrap_or_default().trim();
    let division = match line.chars().all(char::is_alphabetic) {
        true => Meaning::Ambiguous,
        false => Meaning::Division,
    };
    match &Vec::from_iter(tokens(start).take(3).map(|it| it.token))[..] {
        [] if text.trim_start().is_empty() => Meaning::Comment,
        [Token::Plus | Token::Minus | Token::LParen, ..] => division,
        [first, ..] if is_operator(first) => Meaning::Comment,
        [first, ..] if part == Part::Select && is_any(first, "FROM") => Meaning::Comment,
        [Token::RParen, ..] | [Token::Word(_), Token::Colon, ..] => Meaning::Comment,
        [first, second, ..] if is_any(first, PREFIXES) || continues(second) => division,
        [first, second, third @ ..] if is_word(first) && is_word(second) => {
            let ends_item =
                |it| continues(it) || [Token::Comma, Token::RParen, Token::SemiColon].contains(it);
            let is_alias = part == Part::Select && third.iter().all(ends_item);
            if is_alias {
                Meaning::Ambiguous
            } else {
                Meaning::Comment
            }
        }
        _ => division,
    }
}

/// True for the operators and punctuation that cannot end an operand.
fn is_operator(token: &Token) -> bool {
    let is_sign = |letter: char| "(,;=<>!+-*/%|".contains(letter);
    token.to_string().chars().all(is_sign)
}

fn is_any(token: &Token, keywords: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none()
        && keywords.split(' ').any(|it| word.value.eq_ignore_ascii_case(it)))
}
