//! Takes a statement apart into its clauses. Whatever a job cannot do is refused by name.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::from::FromClause;
use super::limit::Limit;
use super::subquery::{has_select, misplaced};
use super::term::{Term, closing, split};
use crate::query::expression::EXPRESSION_DEPTH_MAX;

/// The clauses of a SELECT, each without its keyword.
#[derive(Clone)]
pub(super) struct Clauses<'t> {
    /// The word SELECT, as the place of mistakes.
    pub(super) select: &'t Term,
    pub(super) selected: &'t [Term],
    pub(super) from: FromClause<'t>,
    pub(super) predicate: Option<&'t [Term]>,
    pub(super) grouping: Option<Grouping<'t>>,
    pub(super) is_distinct: bool,
    /// The clause WINDOW.
    pub(super) windows: Option<&'t [Term]>,
    pub(super) qualify: Option<&'t [Term]>,
    pub(super) order_by: Option<&'t [Term]>,
    /// The number after LIMIT, or after FETCH FIRST.
    pub(super) limit: Option<&'t Term>,
    pub(super) offset: Option<&'t Term>,
}

#[derive(Clone)]
pub(super) struct Grouping<'t> {
    /// The word GROUP, or else HAVING, as the place of mistakes.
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
    /// True if SELECT has this name, or a `*` for all columns.
    pub(super) fn selects(&self, name: &str) -> bool {
        let is_all = |item: &&[Term]| item.last().is_some_and(|it| it.text() == "*");
        self.selected.iter().any(|term| term.name() == Some(name))
            || super::term::split(self.selected).iter().any(is_all)
    }

    pub(super) fn read(terms: &'t [Term]) -> Result<Clauses<'t>, Refusal> {
        let Some(first) = terms.first() else {
            return Err(Refusal::default());
        };
        let mut cursor = Cursor::new(terms);
        if !cursor.take("SELECT") {
            let name = first.text().to_ascii_uppercase();
            let refusal = first.refuse(format!("{name} is not supported"));
            return Err(refusal.suggest(
                "write CREATE TABLE, CREATE VIEW and SET, and then one SELECT or INSERT INTO",
            ));
        }
        let is_distinct = cursor.take("DISTINCT");
        cursor.take("ALL");
        let selected = cursor.expressions("SELECT", &CLAUSES)?;
        let from = FromClause::read(&mut cursor)?;
        let predicate = cursor.optional_expressions("WHERE")?;
        let mut grouping = None;
        if let Some(word) = cursor
            .peek()
            .filter(|word| word.is_any(&["GROUP", "HAVING"]))
        {
            let mut by: &[Term] = &[];
            if cursor.take("GROUP") {
                cursor.expect("BY")?;
                by = cursor.expressions("GROUP BY", &CLAUSES)?;
            }
            let having = cursor.optional_expressions("HAVING")?;
            grouping = Some(Grouping { word, by, having });
        }
        let windows = cursor.optional_expressions("WINDOW")?;
        let qualify = cursor.optional_expressions("QUALIFY")?;
        let order_by = cursor.optional_expressions("ORDER BY")?;
        let Limit { rows, offset } = Limit::read(&mut cursor)?;
        let clauses = Clauses {
            select: first,
            selected,
            from,
            predicate,
            grouping,
            is_distinct,
            windows,
            qualify,
            order_by,
            limit: rows,
            offset,
        };
        cursor
            .peek()
            .map_or(Ok(clauses), |term| Err(unsupported(term)))
    }

    /// The clauses that can have subqueries, beginning with the condition of each join. The flag
    /// is true for a condition.
    pub(super) fn expressions_mut(&mut self) -> Vec<(&mut &'t [Term], bool)> {
        let mut all = Vec::from_iter(self.from.joins.iter_mut().map(|it| (&mut it.on, true)));
        all.push((&mut self.selected, false));
        if let Some(Grouping { by, having, .. }) = &mut self.grouping {
            all.push((by, false));
            all.extend(having.as_mut().map(|terms| (terms, true)));
        }
        let conditions = self.predicate.iter_mut().chain(&mut self.qualify);
        all.extend(conditions.map(|terms| (terms, true)));
        let lists = self.windows.iter_mut().chain(&mut self.order_by);
        all.extend(lists.map(|terms| (terms, false)));
        all
    }

    /// The first clause beside WHERE that has a subquery.
    pub(super) fn subquery_beside_where(&self) -> Option<&'t [Term]> {
        let mut others = Clauses {
            predicate: None,
            ..self.clone()
        };
        let all = others.expressions_mut().into_iter();
        all.map(|(terms, _)| *terms).find(|terms| has_select(terms))
    }

    /// True if an expression has a subquery.
    pub(super) fn has_subquery(&self) -> bool {
        self.predicate.is_some_and(has_select) || self.subquery_beside_where().is_some()
    }

    pub(super) fn has_steps_after_grouping(&self) -> bool {
        let has_clause = self.windows.or(self.qualify).or(self.order_by).is_some();
        has_clause || self.is_distinct || self.limit.or(self.offset).is_some() || self.has_over()
    }

    pub(super) fn has_over(&self) -> bool {
        has_over(self.selected)
    }
}

/// True if OVER follows a call. Otherwise it is the name of a field.
pub(super) fn has_over(terms: &[Term]) -> bool {
    let is_over = |three: &[Term]| {
        three[1].is("OVER")
            && (three[0].token == Token::RParen || three[0].is("NULLS"))
            && three[2].token != Token::Comma
    };
    terms.windows(3).any(is_over)
}

#[derive(Clone)]
pub(super) struct Cursor<'t> {
    pub(super) terms: &'t [Term],
    pub(super) at: usize,
    /// See [`FromClause::other_join`].
    pub(super) other_join: Option<&'t Term>,
}

impl<'t> Cursor<'t> {
    pub(super) fn new(terms: &'t [Term]) -> Cursor<'t> {
        Cursor {
            terms,
            at: 0,
            other_join: None,
        }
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
            Some(term) if self.take(keyword) => Ok(term),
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

    pub(super) fn limit(&mut self) -> Result<Option<&'t Term>, Refusal> {
        let is_fetch = self.take("FETCH FIRST") || self.take("FETCH NEXT");
        if !is_fetch && !self.take("LIMIT") {
            return Ok(None);
        }
        let number = self.next("a number")?;
        if is_fetch && !self.take("ROW ONLY") {
            self.expect("ROWS ONLY")?;
        }
        Ok(Some(number))
    }

    /// Takes any term. `wanted` says what is missing at the end.
    pub(super) fn next(&mut self, wanted: &str) -> Result<&'t Term, Refusal> {
        let term = self
            .peek()
            .ok_or_else(|| self.refuse_end(&format!("expected {wanted}")))?;
        self.at += 1;
        Ok(term)
    }

    /// Takes all terms that are left.
    pub(super) fn rest(&mut self) -> &'t [Term] {
        let rest = self.terms.get(self.at..).unwrap_or_default();
        self.at = self.terms.len();
        rest
    }

    /// Takes `(a, b)`, if a parenthesis comes next.
    pub(super) fn names(&mut self) -> Result<Vec<String>, Refusal> {
        let Some(open) = self.peek().filter(|term| term.token == Token::LParen) else {
            return Ok(Vec::new());
        };
        let name = |terms: &[Term]| match terms {
            [name] if name.name().is_some() => Ok(name.name().unwrap_or_default().to_owned()),
            other => Err(other
                .first()
                .unwrap_or(open)
                .refuse("expected the name of a column")),
        };
        split(self.parenthesised()?).into_iter().map(name).collect()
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
        self.scan(name, ends, false)
    }

    /// Like [`Cursor::until`], for expressions that may have subqueries.
    pub(super) fn expressions(&mut self, name: &str, ends: &[&str]) -> Result<&'t [Term], Refusal> {
        self.scan(name, ends, true)
    }

    /// Like [`Cursor::optional`], for such expressions.
    pub(super) fn optional_expressions(
        &mut self,
        name: &str,
    ) -> Result<Option<&'t [Term]>, Refusal> {
        self.take(name)
            .then(|| self.expressions(name, &CLAUSES))
            .transpose()
    }

    fn scan(
        &mut self,
        name: &str,
        ends: &[&str],
        takes_subqueries: bool,
    ) -> Result<&'t [Term], Refusal> {
        let start = self.at;
        let (mut depth, mut has_subquery) = (0_usize, false);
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
                if !takes_subqueries || depth == 0 {
                    return Err(misplaced(term));
                }
                has_subquery = true;
            } else if term.hint().is_some() && !(has_subquery && depth > 0) {
                return Err(term.refuse("hints are not supported here"));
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
        "USING" => term.refuse("USING takes a list of columns after JOIN and its table"),
        "SUBSET" => term.refuse("SUBSET is not supported"),
        "MATCH_RECOGNIZE" => term
            .refuse("MATCH_RECOGNIZE must follow the first table in FROM")
            .suggest("write the join in a subquery, or in a view"),
        "LATERAL" => term.refuse("LATERAL takes only a subquery or UNNEST"),
        "WHERE" | "ORDER" | "FROM" | "GROUP" | "HAVING" | "BY" | "JOIN" | "ON" => {
            term.refuse(format!("{name} stands in the wrong place"))
        }
        _ if term.is_any(&CLAUSES) || term.is_any(&AFTER_TABLE) => {
            term.refuse(format!("{name} is not supported"))
        }
        _ => term.refuse(format!("unexpected '{}'", term.text())),
    }
}
