//! Parses an expression by precedence climbing.
//!
//! The parser finds the operands, and distinguishes columns from keywords, units and types.
//! Unexpected words stay in the tree, so that `lower` reports them with the declaration's other
//! errors.

use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::expr::source::{CLOCKS, EXPRESSION_DEPTH_MAX, EXPRESSION_TOKENS_MAX};
use streamgauge_common::timestamp::interval::unit_named;

use super::cursor::{Cursor, SET_OPERATORS, misplaced_subquery};
use super::expr::{Expr, Kind, Piece, pieces};
use super::keywords::BEFORE_VALUES;
use super::token::{Token, closing, cut, name_as_needed, split, without_parentheses};
use super::{Parser, Refusal};

/// The maximum height of a tree, including its subqueries. No valid expression reaches it.
const HEIGHT_MAX: usize = EXPRESSION_TOKENS_MAX / 2 + EXPRESSION_DEPTH_MAX;

const OF_NOT: u8 = 15;
const OF_COMPARISONS: u8 = 20;
const OF_SUMS: u8 = 30;
const OF_PRODUCTS: u8 = 40;

/// The binary operators, as a comma-separated list for each precedence.
const INFIXES: [(u8, &str); 12] = [
    (
        OF_COMPARISONS,
        "=,<>,!=,<,<=,>,>=,==,<=>,~,~*,!~,!~*,~~,~~*,!~~,!~~*,IN,BETWEEN",
    ),
    (10, "AND"),
    (5, "OR"),
    (OF_SUMS, "+,-"),
    (OF_PRODUCTS, "*,/,//,%,||,DIV"),
    (17, "IS DISTINCT FROM,IS NOT DISTINCT FROM"),
    (19, "LIKE,ILIKE,RLIKE,REGEXP,SIMILAR TO"),
    (21, "|,&&,->,->>,#>,#>>,@>,<@,?"),
    (22, "^,#,<<,>>"),
    (23, "&"),
    (24, "XOR"),
    (41, "AT TIME ZONE"),
];

/// The keywords and symbols that precede a value in a function's argument list.
const SEPARATORS: [&str; 16] = [
    ",", "=>", ":=", ":", "FROM", "FOR", "BY", "PLACING", "VALUE", "DEFAULT", "WHERE", "IN",
    "WHEN", "THEN", "ELSE", "DISTINCT",
];

type Parsed = Result<Expr, Refusal>;

impl Parser {
    /// Parses `tokens` as an expression. If there are none, the error is reported at `place`.
    pub fn expression(&mut self, tokens: &[Token], place: &Token) -> Parsed {
        match tokens {
            [] => Err(place.refuse(format!("{} lacks a value", place.text()))),
            _ => Ok(Expr::of(self.sequence(&mut Cursor::new(tokens), "")?)),
        }
    }

    /// Parses the remaining tokens as operands and the words between them. `owner` is the enclosing
    /// function or keyword, in upper case.
    fn sequence(&mut self, cursor: &mut Cursor<'_>, owner: &str) -> Result<Vec<Piece>, Refusal> {
        let (mut parts, mut expects_value, mut is_type) = (Vec::new(), true, false);
        while let Some(token) = cursor.peek() {
            let is_keyword = !expects_value || !begins_value(token) || is_keyword_in(owner, cursor);
            if !is_keyword {
                let floor = if owner == "POSITION" {
                    OF_COMPARISONS
                } else {
                    0
                };
                parts.push(Piece::Operand(self.operand(cursor, floor)?));
                expects_value = false;
                continue;
            }
            parts.extend(taken(cursor, group_length(cursor)));
            if owner == "CASE" && token.is("END") {
                break;
            }
            is_type = is_type && !token.is("DEFAULT") || token.is_any(&["AS", "RETURNING"]);
            expects_value = expects_value && token.name().is_some()
                || !is_type && SEPARATORS.iter().any(|it| token.spells(it));
        }
        Ok(parts)
    }

    /// Parses a value and the following operators whose precedence is higher than `floor`.
    fn operand(&mut self, cursor: &mut Cursor<'_>, floor: u8) -> Parsed {
        let first = cursor.clone().next("a value")?;
        if self.operands > 2 * EXPRESSION_DEPTH_MAX {
            return Err(first.refuse(format!("is nested more than {EXPRESSION_DEPTH_MAX} deep")));
        }
        self.operands += 1;
        let mut left = self.primary(cursor, first)?;
        while let Some(longer) = self.extended(&left, cursor, floor)? {
            left = longer;
            if left.height() > HEIGHT_MAX {
                return Err(first.refuse(format!("has more than {EXPRESSION_TOKENS_MAX} tokens")));
            }
        }
        self.operands -= 1;
        self.height = self.height.max(left.height());
        Ok(left)
    }

    /// Consumes `words` tokens, and then an operand if one follows.
    fn after(
        &mut self,
        cursor: &mut Cursor<'_>,
        words: usize,
        floor: u8,
    ) -> Result<Vec<Piece>, Refusal> {
        let mut parts = taken(cursor, words);
        if cursor.peek().is_some_and(begins_value) {
            parts.push(Piece::Operand(self.operand(cursor, floor)?));
        }
        Ok(parts)
    }

    /// Applies the next operator, if it binds more tightly than `floor`.
    fn extended(
        &mut self,
        left: &Expr,
        cursor: &mut Cursor<'_>,
        floor: u8,
    ) -> Result<Option<Expr>, Refusal> {
        let Some(next) = cursor.peek().filter(|it| it.kind != TokenKind::Comma) else {
            return Ok(None);
        };
        let mut parts = vec![Piece::Operand(left.clone())];
        let kind = if let Some((operator, precedence)) = infix_at(cursor) {
            if precedence <= floor {
                return Ok(None);
            }
            parts.extend(self.right_side(cursor, &operator, precedence)?);
            // If the last operand is missing, use `Other`, so that the operator stays as written.
            if parts.last().and_then(Piece::operand).is_some() {
                Kind::Infix(operator)
            } else {
                Kind::Other
            }
        } else if next.kind == TokenKind::LBracket {
            parts.extend(self.bracketed(cursor, "")?);
            Kind::Access
        } else if next.kind == TokenKind::Period {
            parts.extend(taken(cursor, 2));
            Kind::Access
        } else if next.kind == TokenKind::DoubleColon && floor < u8::MAX {
            parts.extend(taken(cursor, 1));
            parts.extend(taken(cursor, type_length(cursor)));
            Kind::Other
        } else if floor <= OF_NOT && cursor.is_at_any(&["IS", "NOT NULL"]) {
            parts.extend(taken(cursor, 2 + usize::from(cursor.is_at("IS NOT"))));
            Kind::Infix("IS".to_owned())
        } else if floor <= OF_NOT && self.is_null_test(next) {
            let words = ["IS", "NOT", "NULL"]
                .into_iter()
                .filter(|it| *it != "NOT" || next.is("NOTNULL"));
            parts.extend(words.map(|it| Piece::Token(next.replaced(it))));
            cursor.at += 1;
            Kind::Infix("IS".to_owned())
        } else {
            return Ok(None);
        };
        Ok(Some(Expr::new(kind, parts)))
    }

    pub(super) fn is_null_test(&self, word: &Token) -> bool {
        self.state_format.binds_names() && word.is_any(&["ISNULL", "NOTNULL"])
    }

    /// Consumes an infix operator and the operands to its right.
    fn right_side(
        &mut self,
        cursor: &mut Cursor<'_>,
        operator: &str,
        precedence: u8,
    ) -> Result<Vec<Piece>, Refusal> {
        let mut parts = taken(cursor, operator.split(' ').count());
        let operator = operator.trim_start_matches("NOT ");
        if operator == "IN" && cursor.is_at("(") {
            parts.push(Piece::Operand(match self.subquery_at(cursor, true) {
                Some(subquery) => subquery,
                None => Expr::new(Kind::Row, self.bracketed(cursor, "")?),
            }));
            return Ok(parts);
        }
        parts.extend(self.after(cursor, 0, precedence)?);
        if cursor.is_at(if operator == "BETWEEN" {
            "AND"
        } else {
            "ESCAPE"
        }) {
            parts.extend(self.after(cursor, 1, precedence)?);
        }
        while precedence < OF_NOT && cursor.is_at(operator) {
            parts.extend(self.after(cursor, 1, precedence)?);
        }
        Ok(parts)
    }

    fn primary(&mut self, cursor: &mut Cursor<'_>, first: &Token) -> Parsed {
        let next = cursor.tokens.get(cursor.at + 1);
        let is_next = |sign: &str| next.is_some_and(|it| it.spells(sign));
        let (kind, parts) = match () {
            () if first.opens() => return self.list(cursor, first),
            () if first.spells("~") => (Kind::Other, self.after(cursor, 1, OF_SUMS)?),
            () if is_sign(first) => (Kind::Other, self.after(cursor, 1, OF_PRODUCTS)?),
            () if !is_name(first) => (Kind::Literal, taken(cursor, 1)),
            () if is_next(".") => return Ok(column_at(cursor)),
            () if first.is("NOT") && next.is_some_and(begins_value) => {
                (Kind::Not, self.after(cursor, 1, OF_NOT)?)
            }
            () if first.is("CASE") && cursor.tokens[cursor.at..].iter().any(|it| it.is("WHEN")) => {
                (
                    Kind::Other,
                    [taken(cursor, 1), self.sequence(cursor, "CASE")?].concat(),
                )
            }
            () if first.is("INTERVAL") => return self.interval(cursor, first),
            () if is_next("[") && is_constructor(cursor) => (
                Kind::Other,
                [taken(cursor, 1), self.bracketed(cursor, "")?].concat(),
            ),
            () if cursor
                .tokens
                .get(cursor.at + type_length(cursor))
                .is_some_and(|it| it.string().is_some()) =>
            {
                (Kind::Literal, taken(cursor, type_length(cursor) + 1))
            }
            () if is_next("(") || cursor.is_at("GROUPING SETS (") => {
                return self.call(cursor, first);
            }
            () if first.is_any(&["NULL", "TRUE", "FALSE"]) || first.is_any(&CLOCKS) => {
                (Kind::Literal, taken(cursor, 1))
            }
            () => return Ok(column_at(cursor)),
        };
        Ok(Expr::new(kind, parts))
    }

    fn list(&mut self, cursor: &mut Cursor<'_>, open: &Token) -> Parsed {
        if let Some(subquery) = self.subquery_at(cursor, false) {
            return Ok(subquery);
        }
        let parts = self.bracketed(cursor, if open.spells("{") { "{" } else { "" })?;
        let kind = match &parts[..] {
            _ if open.kind != TokenKind::LParen => Kind::Other,
            [_, Piece::Operand(_), _] => Kind::Nested,
            _ => Kind::Row,
        };
        Ok(Expr::new(kind, parts))
    }

    fn call(&mut self, cursor: &mut Cursor<'_>, name: &Token) -> Parsed {
        let mut parts = taken(cursor, 1 + usize::from(cursor.is_at("GROUPING SETS")));
        parts[0] = Piece::Token(name_as_needed(name.clone(), true));
        if name.is_any(&["EXISTS", "ANY", "SOME", "ALL", "ARRAY"])
            && let Some(subquery) = self.subquery_at(cursor, true)
        {
            parts.push(Piece::Operand(subquery));
            return Ok(Expr::new(Kind::Quantified, parts));
        }
        parts.extend(self.bracketed(cursor, &name.text().to_ascii_uppercase())?);
        // A non-constant second argument is a sort key, not a pattern's row offset, so FIRST and
        // LAST become `min_by` and `max_by`.
        if let [
            Piece::Token(own),
            _,
            _,
            Piece::Token(comma),
            Piece::Operand(by),
            _,
        ] = &mut parts[..]
            && own.is_any(&["FIRST", "LAST"])
            && comma.spells(",")
            && !by.is_constant()
            && self.state_format.binds_names()
        {
            *own = own.replaced(if own.is("FIRST") { "min_by" } else { "max_by" });
        }
        // ClickHouse has a parameter list before the argument list, as in `quantile(p)(x)`.
        if cursor.is_at("(") {
            parts.extend(self.bracketed(cursor, "QUANTILE")?);
        }
        if cursor.is_at("WITHIN GROUP (") {
            parts.extend([taken(cursor, 2), self.bracketed(cursor, "GROUP")?].concat());
        }
        if cursor.is_at("FILTER (") {
            parts.extend([taken(cursor, 1), self.bracketed(cursor, "FILTER")?].concat());
        }
        match cursor.is_at_any(&["OVER", "IGNORE NULLS OVER", "RESPECT NULLS OVER"]) {
            true => self.over(parts, cursor, name),
            false => {
                let has_nulls = cursor.is_at_any(&["IGNORE NULLS", "RESPECT NULLS"]);
                parts.extend(taken(cursor, 2 * usize::from(has_nulls)));
                Ok(Expr::new(Kind::Call, parts))
            }
        }
    }

    /// Parses an INTERVAL literal, or a column named `interval` if no value follows.
    fn interval(&mut self, cursor: &mut Cursor<'_>, word: &Token) -> Parsed {
        let is_unit = |token: &Token| token.name().and_then(unit_named).is_some();
        let rest = &cursor.tokens[cursor.at + 1..];
        let has_value = match &rest[usize::from(rest.first().is_some_and(is_sign))..] {
            [value, ..]
                if value.string().is_some() || rest[0].is_number() || rest[0].spells("(") =>
            {
                true
            }
            [value, unit, ..] => {
                (value.is_number() || is_name(value) && !value.is_any(&BEFORE_VALUES))
                    && is_unit(unit)
            }
            _ => false,
        };
        if !has_value {
            let column = column_at(cursor);
            return Ok(if self.state_format.binds_names() {
                column.with_name(0, word.text())
            } else {
                column
            });
        }
        let mut parts = self.after(cursor, 1, u8::MAX)?;
        while cursor.peek().is_some_and(is_unit) {
            parts.extend(taken(cursor, type_length(cursor)));
            parts.extend(taken(cursor, usize::from(cursor.is_at("TO"))));
        }
        Ok(Expr::new(Kind::Other, parts))
    }

    /// Parses the next pair of brackets and everything between them.
    fn bracketed(&mut self, cursor: &mut Cursor<'_>, owner: &str) -> Result<Vec<Piece>, Refusal> {
        let close = closing(cursor.tokens, cursor.at)
            .ok_or_else(|| cursor.refuse_end("a bracket is not closed"))?;
        let mut parts = taken(cursor, 1);
        let inner = &cursor.tokens[cursor.at..close];
        if let Some(word) = inner.first().filter(|it| it.is("SELECT")) {
            return Err(misplaced_subquery(&word.place()));
        }
        parts.extend(self.sequence(&mut Cursor::new(inner), owner)?);
        cursor.at = close;
        parts.extend(taken(cursor, 1));
        Ok(parts)
    }

    /// Parses a parenthesised subquery, if one is next. With `is_tested`, as after IN or EXISTS, it
    /// may have extra parentheses.
    fn subquery_at(&mut self, cursor: &mut Cursor<'_>, is_tested: bool) -> Option<Expr> {
        let written = cursor.clone().parenthesised().ok()?;
        let inner = if is_tested {
            without_parentheses(written)
        } else {
            written
        };
        let first = inner.first()?;
        let is_query = Cursor::new(inner).is_at_any(&["SELECT", "WITH", "VALUES ("])
            || first.opens() && cut(inner, &SET_OPERATORS).is_some();
        is_query.then_some(())?;
        let around = std::mem::take(&mut self.height);
        let kind = Kind::Subquery(Box::new(self.subquery(inner, first)));
        let open = taken(cursor, 1);
        cursor.at += written.len();
        let mut expr = Expr::new(kind, [open, pieces(&inner[..1]), taken(cursor, 1)].concat());
        Rc::make_mut(&mut expr.0).height += std::mem::replace(&mut self.height, around);
        Some(expr)
    }
}

pub(super) fn taken(cursor: &mut Cursor<'_>, count: usize) -> Vec<Piece> {
    let start = cursor.at;
    cursor.at = cursor.tokens.len().min(start + count);
    pieces(&cursor.tokens[start..cursor.at])
}

/// Peeks at the next infix operator, and returns it with its precedence.
pub(super) fn infix_at(cursor: &Cursor<'_>) -> Option<(String, u8)> {
    let mut cursor = cursor.clone();
    let not = if cursor.take("NOT") { "NOT " } else { "" };
    let word = cursor.peek()?.text().to_ascii_uppercase();
    INFIXES.iter().find_map(|(precedence, operators)| {
        let operator = operators
            .split(',')
            .find(|it| it.starts_with(&word) && cursor.is_at(it))?;
        Some((format!("{not}{operator}"), *precedence))
    })
}

fn column_at(cursor: &mut Cursor<'_>) -> Expr {
    let mut length = 1;
    loop {
        length += match &cursor.tokens[cursor.at + length..] {
            [dot, name, ..] if dot.spells(".") && is_name(name) => 2,
            [dot, star, ..] if dot.spells(".") && star.spells("*") => {
                return Expr::new(Kind::Other, taken(cursor, length + 2));
            }
            [open, index, close, ..]
                if open.spells("[") && close.spells("]") && !is_name(index) =>
            {
                3
            }
            _ => return Expr::new(Kind::Column { is_field: false }, taken(cursor, length)),
        };
    }
}

/// True if the next word is a keyword of `owner`, in a position where a column could also appear.
fn is_keyword_in(owner: &str, cursor: &Cursor<'_>) -> bool {
    let [word, next, ..] = &cursor.tokens[cursor.at..] else {
        return false;
    };
    let is_first = cursor.at == 0 && word.name().is_some();
    let is_unit = || is_first && next.spells(",") && word.name().and_then(unit_named).is_some();
    next.spells("=>")
        || match owner {
            "" | "CAST" | "TRY_CAST" | "SAFE_CAST" | "FLOOR" | "CEIL" => false,
            "SUBSTRING" | "SUBSTR" | "OVERLAY" | "POSITION" => false,
            "CASE" => {
                word.is("WHEN")
                    && cursor.tokens[..cursor.at]
                        .last()
                        .is_some_and(|it| it.is("CASE"))
            }
            "FILTER" => word.is("WHERE"),
            "GROUP" => word.is_any(&["ORDER", "BY"]) && cursor.at < 2,
            "{" => is_first && word.is("fn"),
            "TRIM" => word.is_any(&["LEADING", "TRAILING", "BOTH", "FROM"]),
            "EXTRACT" | "TIMESTAMPADD" | "TIMESTAMPDIFF" => is_first || word.is("FROM"),
            "DATE_PART" | "DATEPART" | "DATE_TRUNC" | "DATETRUNC" => is_unit(),
            "DATEADD" | "DATE_ADD" | "DATEDIFF" | "DATE_DIFF" => {
                is_unit() && split(cursor.tokens).len() > 2
            }
            "JSON_OBJECT" | "JSON_OBJECTAGG" => {
                let continues = is_sign(next) || next.spells("[") || next.is("VALUE");
                let begins = cursor.at == 0 || cursor.tokens[cursor.at - 1].spells(",");
                word.is("KEY") && begins && begins_value(next) && !continues
            }
            _ => is_first && word.is_any(&["DISTINCT", "ALL"]),
        }
}

/// True for `ARRAY[…]` and `MAP[k, v]`. Without a comma, `map` is a field.
fn is_constructor(cursor: &Cursor<'_>) -> bool {
    let inner = || {
        cursor
            .tokens
            .get(cursor.at + 2..closing(cursor.tokens, cursor.at + 1)?)
    };
    cursor.is_at("ARRAY") || cursor.is_at("MAP") && inner().is_some_and(|it| split(it).len() > 1)
}

/// The number of tokens in the type or the unit that comes next.
fn type_length(cursor: &Cursor<'_>) -> usize {
    const SUFFIXES: [&str; 5] = [
        "ARRAY",
        "WITH TIME ZONE",
        "WITH LOCAL TIME ZONE",
        "WITHOUT TIME ZONE",
        "[ ]",
    ];
    let mut after = Cursor {
        at: cursor.at + 1,
        ..cursor.clone()
    };
    _ = ["PRECISION", "VARYING", "INTEGER"]
        .iter()
        .any(|it| after.take(it));
    if after.is_at("(") {
        after.at += group_length(&after);
    }
    if cursor.is_at("ARRAY <") {
        let mut depth = 0;
        let rest = cursor.tokens[after.at..].iter();
        after.at += 1 + rest
            .take_while(|it| {
                depth += it.text().matches('<').count();
                depth = depth.saturating_sub(it.text().matches('>').count());
                depth > 0
            })
            .count();
    }
    while SUFFIXES.iter().any(|it| after.take(it)) {}
    after.at - cursor.at
}

/// The token count of the next bracketed group, including its brackets, or 1 if none is next.
fn group_length(cursor: &Cursor<'_>) -> usize {
    let close = cursor
        .peek()
        .filter(|it| it.opens())
        .and_then(|_| closing(cursor.tokens, cursor.at));
    close.map_or(1, |close| close + 1 - cursor.at)
}

fn begins_value(token: &Token) -> bool {
    token.opens()
        || is_sign(token)
        || is_name(token)
        || token.is_number()
        || token.text().ends_with(['\'', '$'])
}

fn is_sign(token: &Token) -> bool {
    matches!(
        token.kind,
        TokenKind::Minus | TokenKind::Plus | TokenKind::Tilde
    )
}

fn is_name(token: &Token) -> bool {
    token.name().is_some() || token.spells("$rowtime")
}
