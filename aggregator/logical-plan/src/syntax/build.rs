//! Makes new nodes, each at the place of the word that it stands for.
//!
//! Their spelling can name a column of keys, so its white space must not change.

use std::ops::Range;
use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_formats::decode::PathStep;

use super::Refusal;
use super::expr::{Binding, ColumnId, Expr, Kind, Piece, pieces};
use super::token::Token;
use crate::declaration::Text;

/// A keyword or a name, with its place in the file.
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

    /// Another name at this place.
    pub fn named(&self, name: &str) -> Word {
        Word::of(&self.0.named(name))
    }

    pub fn column(&self, name: &str) -> Expr {
        Expr::leaf(Kind::Column { is_field: false }, &[self.0.named(name)])
    }

    /// A column that has its meaning only without quotes, such as `_time`.
    pub fn system_column(&self, name: &str) -> Expr {
        Expr::leaf(Kind::Column { is_field: false }, &[self.0.replaced(name)])
    }

    /// A bound column of a table in FROM, after the name of that.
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

    /// `call OVER (PARTITION BY … ORDER BY …)`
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

    /// The operands must bind more tightly than the operator, and there must be at least one.
    pub fn infix(&self, operator: &str, operands: &[Expr]) -> Expr {
        match operands {
            [only] => only.clone(),
            _ => Expr::new(
                Kind::Infix(operator.to_owned()),
                self.joined(operator, operands),
            ),
        }
    }

    /// Spaces separate the words of the template, in which each `?` stands for an operand.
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
    /// A column in the place of this expression, with the same white space before it.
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

    /// The same expression, as the replacement of this part of the text.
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

    /// The same node with another first operand.
    pub fn with_operand(&self, operand: Expr) -> Expr {
        let mut new = self.clone();
        if let Some(first) = new.operands_mut().next() {
            *first = operand;
        }
        new
    }
}
