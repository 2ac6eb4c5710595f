//! A cursor over the tokens of a statement. Errors name the construct that is not supported.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::expr::source::EXPRESSION_DEPTH_MAX;

use super::Refusal;
use super::token::{Token, closing, split};
use crate::declaration::Text;

/// The words with which a clause begins.
pub(super) const CLAUSES: [&str; 13] = [
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "ORDER",
    "LIMIT",
    "OFFSET",
    "FETCH",
    "UNION",
    "INTERSECT",
    "EXCEPT",
    "WINDOW",
    "QUALIFY",
];

pub(super) const SET_OPERATORS: [&str; 3] = ["UNION", "EXCEPT", "INTERSECT"];

/// The keywords that begin a join, or otherwise modify the preceding table.
pub(super) const AFTER_TABLE: [&str; 17] = [
    "SEMI",
    "ANTI",
    "USING",
    "JOIN",
    "INNER",
    "LEFT",
    "RIGHT",
    "FULL",
    "CROSS",
    "NATURAL",
    "LATERAL",
    "ON",
    "FOR",
    "TABLESAMPLE",
    "MATCH_RECOGNIZE",
    "PIVOT",
    "UNPIVOT",
];

#[derive(Clone)]
pub struct Cursor<'t> {
    pub tokens: &'t [Token],
    pub at: usize,
    /// See [`FromClause::other_join`].
    pub other_join: Option<&'t Token>,
}

impl<'t> Cursor<'t> {
    pub fn new(tokens: &'t [Token]) -> Cursor<'t> {
        Cursor {
            tokens,
            at: 0,
            other_join: None,
        }
    }

    pub fn peek(&self) -> Option<&'t Token> {
        self.tokens.get(self.at)
    }

    /// Rejects a `-` directly after a name, and suggests quoting the hyphenated name.
    pub(super) fn check_no_hyphen(&self) -> Result<(), Refusal> {
        let Some(minus) = self.peek().filter(|token| token.kind == TokenKind::Minus) else {
            return Ok(());
        };
        let is_part = |it: &&Token| !it.is_spaced && !it.text().starts_with([',', ';', '(', ')']);
        let before = self.tokens.get(self.at.saturating_sub(1));
        let parts = before
            .into_iter()
            .chain(self.tokens.iter().skip(self.at).take_while(is_part));
        let name = String::from_iter(parts.map(Token::text));
        let refusal = minus.refuse("a name with '-' needs quotes");
        Err(refusal.suggest(format!("write \"{name}\"")))
    }

    /// True if the next tokens match `phrase`, a space-separated list of keywords or symbols.
    pub(super) fn is_at(&self, phrase: &str) -> bool {
        (self.at..).zip(phrase.split(' ')).all(|(at, word)| {
            let token = self.tokens.get(at);
            token.is_some_and(|token| token.spells(word))
        })
    }

    pub(super) fn is_at_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.is_at(phrase))
    }

    pub fn take(&mut self, phrase: &str) -> bool {
        let is_next = self.is_at(phrase);
        if is_next {
            self.at += phrase.split(' ').count();
        }
        is_next
    }

    pub fn expect(&mut self, keyword: &str) -> Result<&'t Token, Refusal> {
        match self.peek() {
            Some(token) if self.take(keyword) => Ok(token),
            Some(token) => Err(unsupported(token)),
            None => Err(self.refuse_end(&format!("expected {keyword}"))),
        }
    }

    /// The error for a statement that ends too early.
    pub(super) fn refuse_end(&self, reason: &str) -> Refusal {
        let reason = format!("the statement ends too early: {reason}");
        let last = self.tokens.last();
        last.map_or_else(Refusal::default, |last| last.refuse(reason))
    }

    /// Consumes the next token. If there is none, the error names `wanted` as expected.
    pub fn next(&mut self, wanted: &str) -> Result<&'t Token, Refusal> {
        let token = self
            .peek()
            .ok_or_else(|| self.refuse_end(&format!("expected {wanted}")))?;
        self.at += 1;
        Ok(token)
    }

    /// Consumes all remaining tokens.
    pub fn rest(&mut self) -> &'t [Token] {
        let rest = self.tokens.get(self.at..).unwrap_or_default();
        self.at = self.tokens.len();
        rest
    }

    /// Consumes a list of names such as `(a, b)`. Returns none unless `(` is next.
    pub fn names(&mut self) -> Result<Vec<String>, Refusal> {
        let Some(open) = self.peek().filter(|token| token.kind == TokenKind::LParen) else {
            return Ok(Vec::new());
        };
        let name = |tokens: &[Token]| match tokens {
            [name] if name.name().is_some() => Ok(name.name().unwrap_or_default().to_owned()),
            other => Err(other
                .first()
                .unwrap_or(open)
                .refuse("expected the name of a column")),
        };
        split(self.parenthesised()?).into_iter().map(name).collect()
    }

    /// Consumes the tokens before the first of `ends` outside brackets. `name` is used in errors.
    pub fn until(&mut self, name: &str, ends: &[&str]) -> Result<&'t [Token], Refusal> {
        self.scan(name, ends, false)
    }

    /// Like [`Cursor::until`], for expressions that may have subqueries.
    pub fn expressions(&mut self, name: &str, ends: &[&str]) -> Result<&'t [Token], Refusal> {
        self.scan(name, ends, true)
    }

    fn scan(
        &mut self,
        name: &str,
        ends: &[&str],
        takes_subqueries: bool,
    ) -> Result<&'t [Token], Refusal> {
        let start = self.at;
        let (mut depth, mut has_subquery) = (0_usize, false);
        while let Some(token) = self.peek() {
            let before = |back: usize| self.at.checked_sub(back).and_then(|at| self.tokens.get(at));
            let is_member = before(1).is_some_and(|token| token.kind == TokenKind::Period);
            let next = self.tokens.get(self.at + 1);
            let is_called = next.is_some_and(|next| next.kind == TokenKind::LParen);
            if token.opens() {
                depth += 1;
                if depth > EXPRESSION_DEPTH_MAX {
                    let reason = format!("is nested more than {EXPRESSION_DEPTH_MAX} deep");
                    return Err(token.refuse(reason));
                }
            } else if token.closes() {
                let Some(outer) = depth.checked_sub(1) else {
                    return Err(unsupported(token));
                };
                depth = outer;
            } else if token.is("SELECT") && !is_member {
                if !takes_subqueries || depth == 0 {
                    return Err(misplaced_subquery(&token.place()));
                }
                has_subquery = true;
            } else if token.hint().is_some() && !(has_subquery && depth > 0) {
                return Err(token.refuse("hints are not supported here"));
            } else if token.is("WITHIN") && next.is_some_and(|next| next.is("GROUP")) {
                return Err(token.refuse("WITHIN GROUP is not supported"));
            } else if depth == 0 && !is_member {
                let is_distinct_from = token.is("FROM")
                    && before(1).is_some_and(|token| token.is("DISTINCT"))
                    && before(2).is_some_and(|token| token.is_any(&["IS", "NOT"]));
                let is_function = is_called && token.is_any(&["LEFT", "RIGHT"]);
                let is_end = self.is_at_any(ends) && !is_distinct_from && !is_function;
                let is_alias = before(1).is_some_and(|it| it.is("AS")) && before(2).is_some();
                if is_end
                    && is_alias
                    && token.is_any(&["ORDER", "GROUP"])
                    && !next.is_some_and(|it| it.is("BY"))
                {
                    let word = token.text();
                    let refusal = token.refuse(format!("'{word}' is a keyword"));
                    return Err(refusal.suggest(format!("as a name, write \"{word}\"")));
                }
                if token.kind == TokenKind::SemiColon || is_end {
                    break;
                }
            }
            self.at += 1;
        }
        match self.tokens.get(start..self.at) {
            Some(tokens) if !tokens.is_empty() && depth == 0 => Ok(tokens),
            _ if depth > 0 => Err(self.refuse_end("a bracket is not closed")),
            _ => Err(match self.peek() {
                Some(token)
                    if token.is_any(&["ORDER", "GROUP", "WINDOW", "LIMIT"])
                        && !self.tokens.get(self.at + 1).is_some_and(|it| it.is("BY")) =>
                {
                    let refusal = token.refuse(format!("'{}' is a keyword", token.text()));
                    refusal.suggest("if it is a column, put its whole name in double quotes")
                }
                Some(token) => token.refuse(format!("{name} is empty")),
                None => self.refuse_end(&format!("{name} is empty")),
            }),
        }
    }

    /// Consumes a pair of parentheses, and returns the tokens between them.
    pub(super) fn parenthesised(&mut self) -> Result<&'t [Token], Refusal> {
        let open = self.at;
        self.expect("(")?;
        let close = closing(self.tokens, open);
        let close = close.ok_or_else(|| self.refuse_end("a bracket is not closed"))?;
        self.at = close + 1;
        Ok(&self.tokens[open + 1..close])
    }
}

/// The error for a token that is misplaced or begins an unsupported construct.
pub(super) fn unsupported(token: &Token) -> Refusal {
    let name = token.text().to_ascii_uppercase();
    if token.is_quoted() {
        return token.refuse(format!("unexpected {}", token.text()));
    }
    match name.as_str() {
        "USING" => token.refuse("USING takes a list of columns after JOIN and its table"),
        "SUBSET" => token.refuse("SUBSET is not supported"),
        "MATCH_RECOGNIZE" => token
            .refuse("MATCH_RECOGNIZE must follow the first table in FROM")
            .suggest("write the join in a subquery, or in a view"),
        "LATERAL" => token.refuse("LATERAL takes only a subquery or UNNEST"),
        "WHERE" | "ORDER" | "FROM" | "GROUP" | "HAVING" | "BY" | "JOIN" | "ON" => token
            .refuse(format!("{name} is in the wrong place"))
            .suggest("the order is SELECT, FROM, JOIN, WHERE, GROUP BY, HAVING, ORDER BY, LIMIT"),
        _ if token.is_any(&CLAUSES) || token.is_any(&AFTER_TABLE) => {
            token.refuse(format!("{name} is not supported"))
        }
        _ => token.refuse(format!("unexpected '{}'", token.text())),
    }
}

pub fn misplaced_subquery(place: &Text) -> Refusal {
    let refusal = Refusal::at(place, "a subquery is not allowed here");
    refusal.suggest("write it in parentheses in an expression, or join it in FROM")
}
