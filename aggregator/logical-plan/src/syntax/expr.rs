//! The syntax tree of an expression.
//!
//! The tree is lossless: a node keeps the keywords and symbols between its operands. An expression
//! must keep its original text through every rewrite, since columns and keys are named after it.

use std::ops::Range;
use std::rc::Rc;

use streamgauge_common::expr::source::SUBQUERY_CALL;
use streamgauge_formats::decode::PathStep;

use super::Refusal;
use super::build::Word;
use super::over::FrameClause;
use super::token::{Token, spelling, text_of};
use super::tree::Subquery;
use crate::declaration::Text;

#[derive(Clone, Debug)]
pub struct Expr(pub Rc<Node>);

#[derive(Clone, Debug)]
pub struct Node {
    pub kind: Kind,
    pub binding: Binding,
    /// The node's tokens and operands, in source order. Never empty.
    pub parts: Vec<Piece>,
    pub height: usize,
    /// The span of the original node that this one replaces.
    pub replaces: Option<Range<usize>>,
}

#[derive(Clone, Debug)]
pub enum Piece {
    Token(Token),
    Operand(Expr),
}

#[derive(Clone, Debug)]
pub enum Kind {
    /// A name, perhaps with members and constant subscripts.
    Column {
        /// True if the first name is a field, even if a table has the same name.
        is_field: bool,
    },
    Literal,
    /// A function with its arguments and its FILTER.
    Call,
    /// A member or element access on a value other than a column.
    Access,
    /// A window function call, with a [`Kind::Window`] as its last operand.
    Over {
        ignores_nulls: Option<bool>,
    },
    /// A window definition. Its operands are the PARTITION BY keys, followed by the sort keys.
    Window {
        base: Option<Word>,
        frame: Option<Rc<FrameClause>>,
    },
    SortKey {
        is_descending: bool,
        nulls_first: Option<bool>,
    },
    /// An expression in parentheses.
    Nested,
    /// Any other list in parentheses.
    Row,
    Not,
    /// An infix or postfix operator in upper case, such as `NOT IN`. AND and OR take any number of
    /// operands.
    Infix(String),
    Subquery(Box<Subquery>),
    /// EXISTS, ANY, SOME, ALL or ARRAY before a subquery.
    Quantified,
    /// CASE, a sign, an array, or something invalid that the compiler will report.
    Other,
}

/// What a name has been resolved to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Binding {
    /// The node is not a name, or is a name that the planner generated.
    #[default]
    None,
    Input {
        column: ColumnId,
        is_qualified: bool,
    },
    /// A value of an outer query. See [`Subquery::outer`].
    Outer(usize),
    /// An alias for the expression at this position in the SELECT list.
    Alias(usize),
    /// Like `Alias`, but after an aggregation, which may already output the value as a column.
    Result(usize),
    /// A column of the result of SELECT DISTINCT.
    Output,
    /// The ALL of `SELECT * … ORDER BY ALL`.
    AllOutputs,
}

/// A column of a table in FROM, or a member of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnId {
    /// The table's alias. `None` unless exactly one table can have the column.
    pub table: Option<String>,
    pub path: Vec<PathStep>,
}

/// The callback of [`Expr::rewritten`]. It returns a node's replacement, if it has one.
type Rewrite<'r, E> = &'r mut dyn FnMut(&Expr, bool) -> Result<Option<Expr>, E>;

impl Expr {
    pub fn new(kind: Kind, parts: Vec<Piece>) -> Expr {
        let height = 1 + parts
            .iter()
            .filter_map(Piece::operand)
            .map(Expr::height)
            .max()
            .unwrap_or(0);
        Expr(Rc::new(Node {
            kind,
            binding: Binding::None,
            replaces: None,
            parts,
            height,
        }))
    }

    pub fn leaf(kind: Kind, tokens: &[Token]) -> Expr {
        Expr::new(kind, pieces(tokens))
    }

    pub fn kind(&self) -> &Kind {
        &self.0.kind
    }

    pub fn kind_mut(&mut self) -> &mut Kind {
        &mut Rc::make_mut(&mut self.0).kind
    }

    pub fn binding(&self) -> &Binding {
        &self.0.binding
    }

    pub fn bind(&mut self, binding: Binding) {
        Rc::make_mut(&mut self.0).binding = binding;
    }

    pub fn height(&self) -> usize {
        self.0.height
    }

    pub fn operands(&self) -> Vec<&Expr> {
        self.0.parts.iter().filter_map(Piece::operand).collect()
    }

    pub fn operands_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        Rc::make_mut(&mut self.0)
            .parts
            .iter_mut()
            .filter_map(|part| match part {
                Piece::Operand(operand) => Some(operand),
                Piece::Token(_) => None,
            })
    }

    /// This node and all below it, from left to right. A subquery is a leaf.
    pub fn nodes(&self) -> impl Iterator<Item = &Expr> {
        let mut open = vec![self];
        std::iter::from_fn(move || {
            let node = open.pop()?;
            open.extend(node.0.parts.iter().rev().filter_map(Piece::operand));
            Some(node)
        })
    }

    /// Replaces the outermost nodes for which `replace` returns a new node. Its second argument is
    /// true if the node is delimited on both sides, as by commas or brackets.
    pub fn rewritten<E>(&self, replace: Rewrite<'_, E>) -> Result<Expr, E> {
        self.rewritten_between((true, true), replace)
    }

    fn rewritten_between<E>(&self, ends: (bool, bool), replace: Rewrite<'_, E>) -> Result<Expr, E> {
        const AFTER_KEY: [&str; 7] = ["ORDER", "ASC", "DESC", "NULLS", "ROWS", "RANGE", "GROUPS"];
        if let Some(new) = replace(self, ends.0 && ends.1)? {
            return Ok(new);
        }
        let (parts, mut new) = (&self.0.parts, self.clone());
        for (at, operand) in parts
            .iter()
            .enumerate()
            .filter_map(|(at, it)| Some((at, it.operand()?)))
        {
            let before = parts[..at].last().and_then(Piece::token);
            let after = parts.get(at + 1).and_then(Piece::token);
            let ends = (
                before.map_or(ends.0, |it| it.spells(",") || it.opens() || it.is("BY")),
                after.map_or(ends.1, |it| {
                    it.spells(",") || it.closes() || it.is_any(&AFTER_KEY)
                }),
            );
            let changed = operand.rewritten_between(ends, replace)?;
            if !Rc::ptr_eq(&changed.0, &operand.0) {
                let node = Rc::make_mut(&mut new.0);
                node.height = node.height.max(changed.height() + 1);
                node.parts[at] = Piece::Operand(changed);
            }
        }
        Ok(new)
    }

    /// Like [`Expr::rewritten`], for a callback that cannot fail.
    pub fn replaced(&self, mut replace: impl FnMut(&Expr) -> Option<Expr>) -> Expr {
        let Ok(new) = self.rewritten::<std::convert::Infallible>(&mut |node, _| Ok(replace(node)));
        new
    }

    /// The expression without the parentheses around it.
    pub fn unnested(&self) -> &Expr {
        match (self.kind(), &self.0.parts[..]) {
            (Kind::Nested, [_, Piece::Operand(inner), _]) => inner.unnested(),
            _ => self,
        }
    }

    /// The first operand, such as the value of a sort key. A leaf returns itself.
    pub fn operand(&self) -> &Expr {
        self.0.parts.iter().find_map(Piece::operand).unwrap_or(self)
    }

    /// The operator of a [`Kind::Infix`]. Empty for any other node.
    pub fn operator(&self) -> &str {
        match self.kind() {
            Kind::Infix(operator) => operator,
            _ => "",
        }
    }

    /// The two operands, if the node has one of these operators.
    pub fn sides(&self, operators: &[&str]) -> Option<[&Expr; 2]> {
        operators
            .contains(&self.operator())
            .then(|| self.operands().try_into().ok())?
    }

    /// True for a call of one of these functions.
    pub fn calls(&self, functions: &[&str]) -> bool {
        matches!(self.kind(), Kind::Call) && self.first().is_any(functions)
    }

    /// The comma-separated arguments of a call, or items of a list. `None` for a call with FILTER.
    pub fn arguments(&self) -> Option<Vec<Expr>> {
        let is =
            |sign: &'static str| move |it: &Piece| it.token().is_some_and(|it| it.spells(sign));
        let has_list = matches!(self.kind(), Kind::Call | Kind::Row | Kind::Nested);
        let parts = Some(&self.0.parts).filter(|it| has_list && !it.iter().any(is("FILTER")))?;
        let (close, inner) = parts
            .get(parts.iter().position(is("("))? + 1..)?
            .split_last()?;
        let argument = |parts: &[Piece]| match parts {
            [] => Expr::of(vec![close.clone()]),
            _ => Expr::of(parts.to_vec()),
        };
        Some(
            inner
                .split(is(","))
                .filter(|_| !inner.is_empty())
                .map(argument)
                .collect(),
        )
    }

    /// The value, if this argument is written `name => value`.
    pub fn named_argument(&self, name: &str) -> Option<&Expr> {
        match &self.0.parts[..] {
            [
                Piece::Token(own),
                Piece::Token(arrow),
                Piece::Operand(value),
            ] if own.is(name) && arrow.spells("=>") => Some(value),
            _ => None,
        }
    }

    pub fn of(parts: Vec<Piece>) -> Expr {
        match &parts[..] {
            [Piece::Operand(only)] => only.clone(),
            _ => Expr::new(Kind::Other, parts),
        }
    }

    pub fn has_over(&self) -> bool {
        self.nodes()
            .any(|it| matches!(it.kind(), Kind::Over { .. }))
    }

    /// True if the expression has a subquery, or the call that the planner substitutes for one.
    pub fn has_subquery(&self) -> bool {
        self.nodes().any(|it| match it.kind() {
            Kind::Call => it.first().text().starts_with(SUBQUERY_CALL),
            other => matches!(other, Kind::Subquery(_)),
        })
    }

    pub fn subquery(&self) -> Option<&Subquery> {
        match self.kind() {
            Kind::Subquery(subquery) => Some(subquery),
            _ => None,
        }
    }

    /// True if the expression reads a value of an outer query.
    pub fn is_correlated(&self) -> bool {
        self.nodes()
            .any(|it| matches!(it.binding(), Binding::Outer(_)))
    }

    pub fn is_constant(&self) -> bool {
        self.columns().next().is_none() && !self.has_subquery()
    }

    /// The digits, if the expression is a number without a sign.
    pub fn number(&self) -> Option<&str> {
        self.only().filter(|it| it.is_number()).map(Token::text)
    }

    pub fn string(&self) -> Option<&str> {
        self.only()?.string()
    }

    /// True if the expression is only this word, in any case and without quotes.
    pub fn is(&self, word: &str) -> bool {
        self.only().is_some_and(|it| it.is(word))
    }

    /// True if any name, function or keyword in the expression is exactly `word`.
    pub fn mentions(&self, word: &str) -> bool {
        self.tokens().iter().any(|(it, _)| it.name() == Some(word))
    }

    /// True if the expression contains one of `words`, unquoted and in any letter case.
    pub fn has_keyword(&self, words: &[&str]) -> bool {
        self.tokens().iter().any(|(it, _)| it.is_any(words))
    }

    /// True if both expressions are the same, ignoring parentheses, letter case and qualifiers.
    pub fn is_equivalent(&self, other: &Expr) -> bool {
        let (one, other) = (self.unnested(), other.unnested());
        match (one.binding(), other.binding()) {
            (Binding::Input { column, .. }, Binding::Input { column: other, .. }) => {
                return column == other;
            }
            (own, other) if own != other => return false,
            _ if one.is_column() || other.is_column() || one.subquery().is_some() => {
                return one.is_spelled_as(other);
            }
            _ => {}
        }
        let (parts, others) = (&one.0.parts, &other.0.parts);
        parts.len() == others.len()
            && parts.iter().zip(others).all(|pair| match pair {
                (Piece::Operand(one), Piece::Operand(other)) => one.is_equivalent(other),
                (Piece::Token(token), Piece::Token(other)) => {
                    let is_keyword = !matches!(one.kind(), Kind::Access) && token.is(other.text());
                    token.kind == other.kind || is_keyword
                }
                _ => false,
            })
    }

    /// The text without its white space, and with function names in lower case.
    pub fn spelling(&self) -> String {
        let mut text = spelling(self.tokens().into_iter().map(|(token, _)| token));
        text.extend(
            self.nodes()
                .filter_map(Expr::subquery)
                .map(|it| &*it.spelling),
        );
        text
    }

    pub fn is_spelled_as(&self, other: &Expr) -> bool {
        self.first()
            .text()
            .eq_ignore_ascii_case(other.first().text())
            && self.0.parts.len() == other.0.parts.len()
            && self.spelling() == other.spelling()
    }

    pub fn word(&self) -> Word {
        Word::of(self.first())
    }

    pub fn refuse(&self, reason: impl Into<String>) -> Refusal {
        self.first().refuse(reason)
    }

    pub fn text(&self) -> Text {
        text_of(&self.to_tokens())
    }

    /// The range of the expression's token indices in the script, for [`super::Edits`].
    pub fn span(&self) -> Range<usize> {
        self.edge(false)..self.edge(true)
    }

    fn edge(&self, is_end: bool) -> usize {
        let parts = &self.0.parts;
        match (
            &self.0.replaces,
            &parts[if is_end { parts.len() - 1 } else { 0 }],
        ) {
            (Some(span), _) if is_end => span.end,
            (Some(span), _) => span.start,
            (None, Piece::Token(token)) => token.index + usize::from(is_end),
            (None, Piece::Operand(operand)) => operand.edge(is_end),
        }
    }

    pub fn first(&self) -> &Token {
        match &self.0.parts[0] {
            Piece::Token(token) => token,
            Piece::Operand(operand) => operand.first(),
        }
    }

    fn only(&self) -> Option<&Token> {
        (self.0.parts.len() == 1).then(|| self.0.parts[0].token())?
    }

    pub(super) fn to_tokens(&self) -> Vec<Token> {
        self.tokens()
            .into_iter()
            .map(|(token, _)| token.clone())
            .collect()
    }

    /// All tokens in source order, each with a flag that is true for a name known to be a field.
    pub fn tokens(&self) -> Vec<(&Token, bool)> {
        fn add<'e>(expr: &'e Expr, all: &mut Vec<(&'e Token, bool)>) {
            let is_field = matches!(expr.kind(), Kind::Column { is_field: true });
            for (at, part) in expr.0.parts.iter().enumerate() {
                match part {
                    Piece::Token(token) => all.push((token, is_field && at == 0)),
                    Piece::Operand(operand) => add(operand, all),
                }
            }
        }
        let mut all = Vec::new();
        add(self, &mut all);
        all
    }
}

impl Piece {
    pub fn token(&self) -> Option<&Token> {
        match self {
            Piece::Token(token) => Some(token),
            Piece::Operand(_) => None,
        }
    }

    pub fn operand(&self) -> Option<&Expr> {
        match self {
            Piece::Token(_) => None,
            Piece::Operand(operand) => Some(operand),
        }
    }
}

pub(super) fn pieces(tokens: &[Token]) -> Vec<Piece> {
    tokens.iter().cloned().map(Piece::Token).collect()
}
