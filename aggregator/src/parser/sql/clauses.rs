//! Takes a statement apart into its clauses. Whatever a job cannot do is refused by name.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::from::FromClause;
use super::term::{Term, closing};
use crate::query::expression::EXPRESSION_DEPTH_MAX;

/// The clauses of a SELECT, each without its keyword.
pub(super) struct Clauses<'t> {
    /// The word SELECT, as the place of mistakes.
    pub(super) select: &'t Term,
    pub(super) selected: &'t [Term],
    pub(super) from: FromClause<'t>,
    pub(super) predicate: Option<&'t [Term]>,
    pub(super) grouping: Option<Grouping<'t>>,
}

pub(super) struct Grouping<'t> {
    /// The word GROUP, as the place of mistakes.
    pub(super) word: &'t Term,
    pub(super) by: &'t [Term],
    pub(super) having: Option<&'t [Term]>,
}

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

/// The words that begin a join, or otherwise change the table before them.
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

impl<'t> Clauses<'t> {
    pub(super) fn read(terms: &'t [Term]) -> Result<Clauses<'t>, Refusal> {
        let Some(first) = terms.first() else {
            return Err(Refusal::default());
        };
        let mut cursor = Cursor::new(terms);
        if !cursor.take("SELECT") {
            let name = first.text().to_ascii_uppercase();
            let refusal = first.refuse(format!("{name} is not supported"));
            return Err(refusal.suggest(
                "write only the SELECT; the topic of the declaration receives its results",
            ));
        }
        if let Some(term) = cursor.peek().filter(|term| term.is("DISTINCT")) {
            let refusal = term.refuse("SELECT DISTINCT is not supported");
            return Err(refusal.suggest("GROUP BY gives each group once"));
        }
        cursor.take("ALL");
        let selected = cursor.clause("SELECT")?;
        let from = FromClause::read(&mut cursor)?;
        let predicate = cursor.optional("WHERE")?;
        let mut grouping = None;
        if cursor.is_at("GROUP") {
            let word = cursor.expect("GROUP")?;
            cursor.expect("BY")?;
            let by = cursor.clause("GROUP BY")?;
            let having = cursor.optional("HAVING")?;
            grouping = Some(Grouping { word, by, having });
        }
        if let Some(term) = cursor.peek() {
            if term.token != Token::SemiColon {
                return Err(unsupported(term));
            }
            cursor.at += 1;
        }
        if let Some(term) = cursor.peek() {
            return Err(term.refuse("only one statement is supported"));
        }
        Ok(Clauses {
            select: first,
            selected,
            from,
            predicate,
            grouping,
        })
    }
}

pub(super) struct Cursor<'t> {
    pub(super) terms: &'t [Term],
    pub(super) at: usize,
}

impl<'t> Cursor<'t> {
    pub(super) fn new(terms: &'t [Term]) -> Cursor<'t> {
        Cursor { terms, at: 0 }
    }

    pub(super) fn peek(&self) -> Option<&'t Term> {
        self.terms.get(self.at)
    }

    /// True if these keywords or signs come next. Spaces separate them.
    pub(super) fn is_at(&self, phrase: &str) -> bool {
        (self.at..).zip(phrase.split(' ')).all(|(at, word)| {
            let term = self.terms.get(at);
            term.is_some_and(|term| term.text().eq_ignore_ascii_case(word))
        })
    }

    pub(super) fn is_at_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.is_at(phrase))
    }

    pub(super) fn take(&mut self, phrase: &str) -> bool {
        let is_next = self.is_at(phrase);
        if is_next {
            self.at += phrase.split(' ').count();
        }
        is_next
    }

    pub(super) fn expect(&mut self, keyword: &str) -> Result<&'t Term, Refusal> {
        match self.peek() {
            Some(term) if self.is_at(keyword) => {
                self.at += 1;
                Ok(term)
            }
            Some(term) => Err(unsupported(term)),
            None => Err(self.refuse_end(&format!("expected {keyword}"))),
        }
    }

    /// A mistake at the end of the statement.
    pub(super) fn refuse_end(&self, reason: &str) -> Refusal {
        let reason = format!("the statement ends too early: {reason}");
        let last = self.terms.last();
        last.map_or_else(Refusal::default, |last| last.refuse(reason))
    }

    /// The terms up to the next clause.
    fn clause(&mut self, name: &str) -> Result<&'t [Term], Refusal> {
        self.until(name, &CLAUSES)
    }

    /// The clause with this keyword, if it comes next.
    pub(super) fn optional(&mut self, name: &str) -> Result<Option<&'t [Term]>, Refusal> {
        self.take(name).then(|| self.clause(name)).transpose()
    }

    /// The terms up to the first of `ends` that is in no brackets.
    pub(super) fn until(&mut self, name: &str, ends: &[&str]) -> Result<&'t [Term], Refusal> {
        let start = self.at;
        let mut depth = 0_usize;
        while let Some(term) = self.peek() {
            let before = |back: usize| self.at.checked_sub(back).and_then(|at| self.terms.get(at));
            let is_member = before(1).is_some_and(|term| term.token == Token::Period);
            let next = self.terms.get(self.at + 1);
            let is_called = next.is_some_and(|next| next.token == Token::LParen);
            if term.opens() {
                depth += 1;
                if depth > EXPRESSION_DEPTH_MAX {
                    let reason = format!("is nested more than {EXPRESSION_DEPTH_MAX} deep");
                    return Err(term.refuse(reason));
                }
            } else if term.closes() {
                let Some(outer) = depth.checked_sub(1) else {
                    return Err(unsupported(term));
                };
                depth = outer;
            } else if term.is("SELECT") && !is_member {
                return Err(term.refuse("subqueries are not supported"));
            } else if term.is("OVER") && is_called {
                return Err(term.refuse("OVER windows are not supported"));
            } else if term.is("WITHIN") && next.is_some_and(|next| next.is("GROUP")) {
                return Err(term.refuse("WITHIN GROUP is not supported"));
            } else if depth == 0 && !is_member {
                let is_distinct_from = term.is("FROM")
                    && before(1).is_some_and(|term| term.is("DISTINCT"))
                    && before(2).is_some_and(|term| term.is_any(&["IS", "NOT"]));
                let is_function = is_called && term.is_any(&["LEFT", "RIGHT"]);
                let is_end = self.is_at_any(ends) && !is_distinct_from && !is_function;
                if term.token == Token::SemiColon || is_end {
                    break;
                }
            }
            self.at += 1;
        }
        match self.terms.get(start..self.at) {
            Some(terms) if !terms.is_empty() && depth == 0 => Ok(terms),
            _ if depth > 0 => Err(self.refuse_end("a bracket is not closed")),
            _ => Err(match self.peek() {
                Some(term) => term.refuse(format!("{name} is empty")),
                None => self.refuse_end(&format!("{name} is empty")),
            }),
        }
    }

    /// The terms between the parentheses that come next.
    pub(super) fn parenthesised(&mut self) -> Result<&'t [Term], Refusal> {
        let open = self.at;
        self.expect("(")?;
        let close = closing(self.terms, open);
        let close = close.ok_or_else(|| self.refuse_end("a bracket is not closed"))?;
        self.at = close + 1;
        Ok(&self.terms[open + 1..close])
    }
}

/// Refuses a term that begins something that jobs do not do, or that is out of place.
pub(super) fn unsupported(term: &Term) -> Refusal {
    let name = term.text().to_ascii_uppercase();
    if term.is_quoted() {
        return term.refuse(format!("unexpected {}", term.text()));
    }
    match name.as_str() {
        "NATURAL" | "USING" => term
            .refuse(format!("{name} is not supported"))
            .suggest("write the equalities after ON"),
        "SUBSET" => term.refuse("SUBSET is not supported"),
        "MATCH_RECOGNIZE" => term
            .refuse("MATCH_RECOGNIZE must follow the only topic in FROM")
            .suggest("a pattern over joined topics is declared in YAML"),
        "ORDER" => term.refuse("ORDER BY is not supported: results come as their windows end"),
        "WHERE" | "FROM" | "GROUP" | "HAVING" | "BY" | "JOIN" | "ON" => {
            term.refuse(format!("{name} stands in the wrong place"))
        }
        _ if term.is_any(&CLAUSES) || term.is_any(&AFTER_TABLE) => {
            term.refuse(format!("{name} is not supported"))
        }
        _ => term.refuse(format!("unexpected '{}'", term.text())),
    }
}
