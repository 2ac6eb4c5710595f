//! Parses a query: WITH, set operations, VALUES, and the clauses of a SELECT.

use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;

use super::build::Word;
use super::cursor::{CLAUSES, Cursor, SET_OPERATORS, unsupported};
use super::expr::{Expr, Kind};
use super::keywords::BEFORE_VALUES;
use super::token::{
    Token, arguments, closing, cut, is_path, paths, spelling, split, split_at, without_parentheses,
};
use super::tree::{
    Body, Grouping, Item, Query, Select, Selected, SetOperand, Star, Subquery, Tail, View,
};
use super::{Parser, Refusal};
use crate::declaration::COLUMNS_MAX;

/// The deepest nesting of subqueries and views.
pub const DEPTH_MAX: usize = 24;

impl Parser {
    /// Parses a query. `first` is the first of `tokens`. Errors are stored as an invalid body.
    pub fn query(&mut self, tokens: &[Token], first: &Token) -> Query {
        let operands = self.operands;
        self.queries += 1;
        let body = match self.queries > DEPTH_MAX {
            true => Err(first.refuse(format!("queries are nested more than {DEPTH_MAX} deep"))),
            false if first.is("WITH") => self.with(tokens),
            false => self.set_operations(tokens, first),
        };
        (self.queries, self.operands) = (self.queries - 1, operands);
        query_of(first, body)
    }

    /// Parses the rest of the statement as a query.
    pub(super) fn last_query(&mut self, cursor: &mut Cursor<'_>) -> Result<Query, Refusal> {
        let first = cursor.clone().next("SELECT")?;
        Ok(self.query(cursor.rest(), first))
    }

    pub fn subquery(&mut self, tokens: &[Token], first: &Token) -> Subquery {
        let names = paths(tokens).filter_map(|path| path.first()?.name());
        Subquery {
            query: self.query(tokens, first),
            outer: Vec::new(),
            spelling: spelling(tokens).into(),
            names: Rc::new(names.map(str::to_owned).collect()),
        }
    }

    fn with(&mut self, tokens: &[Token]) -> Result<Body, Refusal> {
        let (mut cursor, mut views) = (Cursor::new(tokens), Vec::new());
        while cursor.take(if views.is_empty() { "WITH" } else { "," }) {
            let name = cursor.next("the name of a query")?;
            let Some(text) = name.name().filter(|_| !name.is("RECURSIVE")) else {
                return Err(name.refuse(format!("WITH {} is not supported", name.text())));
            };
            let columns = cursor.names()?;
            cursor.expect("AS")?;
            let tokens = cursor.parenthesised()?;
            let first = tokens
                .first()
                .ok_or_else(|| name.refuse(format!("the query '{text}' is empty")))?;
            let query = self.query(tokens, first);
            views.push((text.to_owned(), View { columns, query }));
        }
        Ok(Body::With(views, Box::new(self.last_query(&mut cursor)?)))
    }

    fn set_operations(&mut self, tokens: &[Token], first: &Token) -> Result<Body, Refusal> {
        if let Some((body, _, after)) = cut(tokens, &["ORDER", "LIMIT", "OFFSET", "FETCH"])
            && (first.opens() || first.is("VALUES") || cut(body, &SET_OPERATORS).is_some())
            && cut(after, &SET_OPERATORS).is_none()
        {
            let query = query_of(first, self.set_operations(body, first));
            let tail = self.tail(&mut Cursor::new(&tokens[body.len()..]))?;
            return Ok(Body::Ordered(Box::new(query), Box::new(tail)));
        }
        let parts = split_at(tokens, |token| token.is_any(&SET_OPERATORS));
        if parts.len() == 1 {
            return self.simple_query(tokens, first);
        }
        let (mut operands, mut start) = (Vec::new(), 0_usize);
        for part in parts {
            let operator = start.checked_sub(1).and_then(|at| tokens.get(at));
            start += part.len() + 1;
            let mut cursor = Cursor::new(part);
            let keeps_duplicates = operator.is_some() && cursor.take("ALL");
            cursor.take("DISTINCT");
            let Some(first) = cursor.peek() else {
                let word = operator.unwrap_or(first);
                let name = word.text().to_ascii_uppercase();
                return Err(word.refuse(format!("{name} needs a SELECT on each side")));
            };
            let query = query_of(first, self.simple_query(cursor.rest(), first));
            operands.push(SetOperand {
                operator: operator.map(Word::of),
                keeps_duplicates,
                query,
            });
        }
        Ok(Body::SetOperations(operands))
    }

    fn simple_query(&mut self, tokens: &[Token], first: &Token) -> Result<Body, Refusal> {
        if first.is("VALUES") {
            let rows = (1..).zip(split(&tokens[1..])).map(|(number, row)| {
                let values = values_of(row);
                if values.iter().any(|it| it.is_empty()) {
                    return Err(first.refuse(format!("row {number} of VALUES lacks a value")));
                }
                values
                    .into_iter()
                    .map(|it| self.expression(it, first))
                    .collect()
            });
            return rows.collect::<Result<_, _>>().map(Body::Values);
        }
        if first.kind != TokenKind::LParen {
            return self
                .select(&mut Cursor::new(tokens), first)
                .map(Body::Select);
        }
        match Cursor::new(tokens).parenthesised() {
            Ok(inner @ [first, ..]) if inner.len() + 2 == tokens.len() => {
                Ok(Body::Nested(Box::new(self.query(inner, first))))
            }
            _ => Err(first
                .refuse("expected one query between these parentheses, and nothing after them")),
        }
    }

    fn select(&mut self, cursor: &mut Cursor<'_>, word: &Token) -> Result<Box<Select>, Refusal> {
        if !cursor.take("SELECT") {
            let refusal = word.refuse(format!(
                "{} is not supported",
                word.text().to_ascii_uppercase()
            ));
            return Err(refusal.suggest(
                "write CREATE TABLE, CREATE VIEW and SET, and then one SELECT or INSERT INTO",
            ));
        }
        let mut distinct_on = None;
        if let Some(word) = cursor
            .peek()
            .filter(|_| cursor.is_at("DISTINCT ON (") && !self.state_format.is_legacy())
        {
            cursor.at += 2;
            distinct_on = Some((
                Word::of(word),
                self.expressions(cursor.parenthesised()?, "DISTINCT ON", word)?,
            ));
        }
        let is_distinct = cursor.take("DISTINCT");
        cursor.take("ALL");
        Ok(Box::new(Select {
            word: Word::of(word),
            is_distinct,
            distinct_on,
            selected: self.selected(cursor.expressions("SELECT", &CLAUSES)?, word)?,
            from: self.from(cursor)?,
            predicate: self.condition(cursor, "WHERE")?,
            grouping: self.grouping(cursor)?,
            windows: self.windows(cursor)?,
            qualify: self.condition(cursor, "QUALIFY")?,
            tail: self.tail(cursor)?,
        }))
    }

    pub fn selected(&mut self, tokens: &[Token], word: &Token) -> Result<Vec<Selected>, Refusal> {
        let (columns, last_comma) = (split(tokens), tokens.last().filter(|it| it.spells(",")));
        if columns.len() > COLUMNS_MAX {
            return Err(word.refuse(format!("SELECT has more than {COLUMNS_MAX} columns")));
        }
        let column = |(position, tokens): (usize, &[Token])| {
            let (tokens, alias) = match tokens {
                [] => {
                    return Err(last_comma
                        .unwrap_or(word)
                        .refuse("SELECT has an empty column")
                        .suggest("remove the extra comma"));
                }
                [star, rest @ ..] if star.spells("*") => return self.star(None, star, rest),
                [table, dot, star, rest @ ..] if dot.spells(".") && star.spells("*") => {
                    return self.star(Some(table), star, rest);
                }
                [tokens @ .., word, alias] if word.is("AS") && alias.name().is_some() => {
                    (tokens, Some(alias))
                }
                [tokens @ .., alias]
                    if is_bare_alias(tokens, alias) && !self.is_null_test(alias) =>
                {
                    (tokens, Some(alias))
                }
                tokens => (tokens, None),
            };
            let first = tokens
                .first()
                .ok_or_else(|| alias.unwrap_or(word).refuse("names no column"))?;
            Ok(Selected::One(Item {
                expr: self.expression(tokens, first)?,
                alias: alias.map(Word::of),
                position,
            }))
        };
        columns.into_iter().enumerate().map(column).collect()
    }

    /// Parses `*` or `table.*`. `rest` is empty, `EXCEPT (a, b)`, `EXCLUDE (a, b)` or `EXCLUDE a`.
    fn star(
        &mut self,
        table: Option<&Token>,
        star: &Token,
        rest: &[Token],
    ) -> Result<Selected, Refusal> {
        let names = match rest {
            [] => Vec::new(),
            [word, names @ ..] if word.is_exclusion() || word.is("EXCLUDE") => {
                split(without_parentheses(names))
            }
            [other, ..] => return Err(unsupported(other)),
        };
        if !names.iter().all(|it| is_path(it) && it.len() <= 3) {
            return Err(star.refuse("* EXCEPT takes the names of columns"));
        }
        Ok(Selected::All(Star {
            word: Word::of(star),
            table: table.map(Word::of),
            shared: Vec::new(),
            excluded: names
                .into_iter()
                .map(|it| Expr::leaf(Kind::Column { is_field: false }, it))
                .collect(),
        }))
    }

    /// Parses the comma-separated expressions of a clause. An empty item is reported at `place`.
    pub fn expressions(
        &mut self,
        tokens: &[Token],
        clause: &str,
        place: &Token,
    ) -> Result<Vec<Expr>, Refusal> {
        let column = |tokens: &[Token]| match tokens {
            [] => Err(place.refuse(format!("{clause} has an empty column"))),
            _ => self.expression(tokens, place),
        };
        split(tokens).into_iter().map(column).collect()
    }

    fn condition(
        &mut self,
        cursor: &mut Cursor<'_>,
        clause: &str,
    ) -> Result<Option<Expr>, Refusal> {
        let word = cursor.peek().filter(|_| cursor.take(clause));
        word.map(|word| self.expression(cursor.expressions(clause, &CLAUSES)?, word))
            .transpose()
    }

    fn grouping(&mut self, cursor: &mut Cursor<'_>) -> Result<Option<Grouping>, Refusal> {
        let Some(word) = cursor
            .peek()
            .filter(|word| word.is_any(&["GROUP", "HAVING"]))
        else {
            return Ok(None);
        };
        let mut by = Vec::new();
        if cursor.take("GROUP") {
            cursor.expect("BY")?;
            by = match cursor.expressions("GROUP BY", &CLAUSES)? {
                [list @ .., with, kind] if with.is("WITH") && kind.is_any(&["ROLLUP", "CUBE"]) => {
                    vec![
                        Word::of(with)
                            .call(kind.text(), &self.expressions(list, "GROUP BY", word)?),
                    ]
                }
                list => self.expressions(list, "GROUP BY", word)?,
            };
        }
        Ok(Some(Grouping {
            word: Word::of(word),
            by,
            having: self.condition(cursor, "HAVING")?,
        }))
    }

    fn windows(&mut self, cursor: &mut Cursor<'_>) -> Result<Vec<(String, Expr)>, Refusal> {
        let clause = cursor
            .take("WINDOW")
            .then(|| cursor.expressions("WINDOW", &CLAUSES))
            .transpose()?;
        let (mut cursor, mut windows) = (Cursor::new(clause.unwrap_or_default()), Vec::new());
        while let Some(name) = cursor.peek() {
            cursor.at += 1;
            cursor.expect("AS")?;
            windows.push((
                name.name().unwrap_or_default().to_owned(),
                self.window(&mut cursor, name)?,
            ));
            cursor.take(",");
        }
        Ok(windows)
    }

    /// Parses a query's final ORDER BY, LIMIT and OFFSET. The last two can be in either order.
    fn tail(&mut self, cursor: &mut Cursor<'_>) -> Result<Tail, Refusal> {
        let end = cursor.tokens.last().map_or(0, |it| it.index + 1);
        let position = |cursor: &Cursor<'_>| cursor.peek().map_or(end, |it| it.index);
        let mut tail = Tail {
            word: cursor.peek().map(Word::of),
            span: position(cursor)..end,
            ..Tail::default()
        };
        if cursor.take("ORDER BY") {
            let tokens = cursor.expressions("ORDER BY", &CLAUSES)?;
            tail.order_by = self.sort_keys(tokens, &tokens[0])?;
        }
        tail.order_end = position(cursor);
        while let Some(word) = cursor.peek() {
            if tail.offset.is_none() && cursor.take("OFFSET") {
                tail.offset = Some(self.count(cursor)?);
                _ = cursor.take("ROWS") || cursor.take("ROW");
            } else if tail.limit.is_none()
                && ["LIMIT", "FETCH FIRST", "FETCH NEXT"]
                    .iter()
                    .any(|it| cursor.take(it))
            {
                (tail.limit, tail.has_word_limit) = (Some(self.count(cursor)?), word.is("LIMIT"));
                if word.is("FETCH") && !cursor.take("ROW ONLY") {
                    cursor.expect("ROWS ONLY")?;
                }
            } else {
                return Err(unsupported(word));
            }
        }
        Ok(tail)
    }

    /// Parses the row count of LIMIT or OFFSET: a number, or arithmetic over numbers.
    fn count(&mut self, cursor: &mut Cursor<'_>) -> Result<Expr, Refusal> {
        let start = cursor.at;
        cursor.next("a number")?;
        let is_arithmetic =
            |it: &Token| it.is_number() || ["+", "-", "*", "/", "%", "(", ")"].contains(&it.text());
        while cursor.peek().is_some_and(is_arithmetic) {
            cursor.at += 1;
        }
        Ok(Expr::leaf(Kind::Literal, &cursor.tokens[start..cursor.at]))
    }
}

fn query_of(first: &Token, body: Result<Body, Refusal>) -> Query {
    Query {
        word: Word::of(first),
        body: body.unwrap_or_else(Body::Invalid),
        has_types: false,
    }
}

/// Splits a row of VALUES, such as `(1, 2)`, `ROW(1, 2)` or `1`, into its values.
fn values_of(row: &[Token]) -> Vec<&[Token]> {
    match row {
        [open, inner @ .., _]
            if open.kind == TokenKind::LParen && closing(row, 0) == Some(row.len() - 1) =>
        {
            split(inner)
        }
        [word, ..] if word.is("ROW") => arguments(row).map_or(vec![row], split),
        _ => vec![row],
    }
}

/// True if the last token of a select item is an alias without AS, as in `SUM(amount) revenue`.
fn is_bare_alias(tokens: &[Token], alias: &Token) -> bool {
    const ENDS: [&str; 5] = ["END", "NULL", "TRUE", "FALSE", "UNKNOWN"];
    let Some(before) = tokens.last() else {
        return false;
    };
    // The ZONE of `WITH TIME ZONE` and the word after `AT TIME ZONE` are not aliases.
    let is_zone = |word: &Token, time: &Token, zone: &Token| {
        word.is_any(&["WITH", "WITHOUT", "AT"]) && time.is("TIME") && zone.is("ZONE")
    };
    if matches!(tokens, [.., word, time] if is_zone(word, time, alias))
        || matches!(tokens, [.., word, time, zone] if word.is("AT") && is_zone(word, time, zone))
    {
        return false;
    }
    let ends_value = match &before.kind {
        // The word after OVER is the name of a window, not an alias.
        TokenKind::Word(_)
            if matches!(tokens, [.., call, over]
            if over.is("OVER") && (call.closes() || call.is("NULLS"))) =>
        {
            false
        }
        TokenKind::Word(_) => !before.is_any(&BEFORE_VALUES),
        // The word after an interval's string is its unit, unless the string includes units.
        TokenKind::SingleQuotedString(text) => {
            text.contains(char::is_alphabetic)
                || !matches!(tokens, [.., word, _] if word.is("INTERVAL"))
        }
        TokenKind::Number(..) => true,
        _ => before.closes(),
    };
    ends_value && alias.name().is_some() && !alias.is_any(&ENDS) && !alias.is_any(&BEFORE_VALUES)
}
