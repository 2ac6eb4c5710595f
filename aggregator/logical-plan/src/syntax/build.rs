//! Builds new syntax nodes, each at the source position of the word that it replaces.
//!
//! The text of these nodes can become the name of a key column, so their white space must not
//! change.

use std::ops::Range;
use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_formats::decode::PathStep;

use super::Refusal;
use super::expr::{Binding, ColumnId, Expr, Kind, Piece, pieces};
use super::token::Token;
use crate::declaration::Text;

/// A keyword or a name, with its position in the file.
#[derive(Clone, Debug)]
pub struct Word(pub Rc<Token>);

impl Word {
    pub fn of(token: &Token) -> Word {
        Word(Rc::new(token.clone()))
    }

    /// The word as it is written.
    pub fn text(&self) -> &str {
        self.0.text()
    }

    /// The word without its quotes.
    pub fn name(&self) -> &str {
        self.0.name().unwrap_or(self.text())
    }

    pub fn is(&self, keyword: &str) -> bool {
        self.0.is(keyword)
    }

    pub fn is_any(&self, keywords: &[&str]) -> bool {
        self.0.is_any(keywords)
    }

    /// The line and the column.
    pub fn at(&self) -> (usize, usize) {
        self.0.at()
    }

    pub fn place(&self) -> Text {
        self.0.place()
    }

    pub fn refuse(&self, reason: impl Into<String>) -> Refusal {
        self.0.refuse(reason)
    }

    /// A word with the given name, at this word's source position.
    pub fn named(&self, name: &str) -> Word {
        Word::of(&self.0.named(name))
    }

    pub fn column(&self, name: &str) -> Expr {
        Expr::leaf(Kind::Column { is_field: false }, &[self.0.named(name)])
    }

    /// An unquoted reference to a column such as `_time`, which loses its meaning if quoted.
    pub fn system_column(&self, name: &str) -> Expr {
        Expr::leaf(Kind::Column { is_field: false }, &[self.0.replaced(name)])
    }

    /// A reference to the column `table.name`, already bound to that table in FROM.
    pub fn column_of(&self, table: &str, name: &str) -> Expr {
        let mut expr = self.column(name).qualified_by(table);
        let column = ColumnId {
            table: Some(table.to_owned()),
            path: vec![PathStep::Field(name.to_owned())],
        };
        expr.bind(Binding::Input {
            column,
            is_qualified: true,
        });
        expr
    }

    pub fn number(&self, number: impl ToString) -> Expr {
        Expr::leaf(
            Kind::Literal,
            &[self.0.sign(TokenKind::Number(number.to_string(), false))],
        )
    }

    pub fn call(&self, function: &str, arguments: &[Expr]) -> Expr {
        let open = pieces(&[
            self.0.replaced(function),
            self.0.sign(TokenKind::LParen).attached(),
        ]);
        Expr::new(
            Kind::Call,
            [open, self.joined(",", arguments), self.parts(")", &[])].concat(),
        )
    }

    /// Builds `call OVER (PARTITION BY … ORDER BY …)`.
    pub fn over(&self, call: &Expr, partition_by: &[Expr], order_by: &[Expr]) -> Expr {
        let open = if partition_by.is_empty() {
            "("
        } else {
            "( PARTITION BY"
        };
        let [open, order, close] = [open, "ORDER BY", ")"].map(|it| self.parts(it, &[]));
        let window = [
            open,
            self.joined(",", partition_by),
            order,
            self.joined(",", order_by),
            close,
        ];
        let window = Expr::new(
            Kind::Window {
                base: None,
                frame: None,
            },
            window.concat(),
        );
        let parts = [call.0.parts.clone(), self.parts("OVER ?", &[window])];
        Expr::new(
            Kind::Over {
                ignores_nulls: None,
            },
            parts.concat(),
        )
    }

    pub fn nested(&self, inner: Expr) -> Expr {
        self.node(Kind::Nested, "( ? )", &[inner])
    }

    /// Joins one or more operands with `operator`. They must bind more tightly than it does.
    pub fn infix(&self, operator: &str, operands: &[Expr]) -> Expr {
        match operands {
            [only] => only.clone(),
            _ => Expr::new(
                Kind::Infix(operator.to_owned()),
                self.joined(operator, operands),
            ),
        }
    }

    /// Builds a node from a template of space-separated words, in which each `?` is an operand.
    pub fn node(&self, kind: Kind, template: &str, operands: &[Expr]) -> Expr {
        Expr::new(kind, self.parts(template, operands))
    }

    fn joined(&self, separator: &str, operands: &[Expr]) -> Vec<Piece> {
        self.parts(
            &vec!["?"; operands.len()].join(&format!(" {separator} ")),
            operands,
        )
    }

    fn parts(&self, template: &str, operands: &[Expr]) -> Vec<Piece> {
        const SIGNS: [TokenKind; 12] = [
            TokenKind::Plus,
            TokenKind::LBracket,
            TokenKind::RBracket,
            TokenKind::Div,
            TokenKind::LParen,
            TokenKind::RParen,
            TokenKind::Comma,
            TokenKind::Mul,
            TokenKind::Eq,
            TokenKind::Lt,
            TokenKind::LtEq,
            TokenKind::Gt,
        ];
        let mut operands = operands.iter().cloned();
        Vec::from_iter(template.split_whitespace().filter_map(|word| {
            if word == "?" {
                return operands.next().map(Piece::Operand);
            }
            let sign = SIGNS.into_iter().find(|it| it.to_string() == word);
            Some(Piece::Token(
                sign.map_or_else(|| self.0.replaced(word), |it| self.0.sign(it)),
            ))
        }))
    }
}

impl Expr {
    /// A column reference to replace this expression, with the same leading white space.
    pub fn renamed(&self, name: &str) -> Expr {
        Expr::leaf(
            Kind::Column { is_field: false },
            &[self.first().renamed(name)],
        )
    }

    /// The same expression with white space before it.
    pub fn spaced(&self) -> Expr {
        let mut new = self.clone();
        match &mut Rc::make_mut(&mut new.0).parts[0] {
            Piece::Token(token) => token.is_spaced = true,
            Piece::Operand(operand) => *operand = operand.spaced(),
        }
        new
    }

    /// Marks this expression as the replacement for the tokens in `span`.
    pub fn with_span(mut self, span: Range<usize>) -> Expr {
        Rc::make_mut(&mut self.0).replaces = Some(span);
        self
    }

    /// An ascending sort key.
    pub fn ascending(&self) -> Expr {
        Expr::new(
            Kind::SortKey {
                is_descending: false,
                nulls_first: None,
            },
            vec![Piece::Operand(self.clone())],
        )
    }

    /// A copy of this node with `operand` as its first operand.
    pub fn with_operand(&self, operand: Expr) -> Expr {
        let mut new = self.clone();
        if let Some(first) = new.operands_mut().next() {
            *first = operand;
        }
        new
    }
}
