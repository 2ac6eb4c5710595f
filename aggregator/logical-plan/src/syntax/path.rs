//! The columns in an expression: names, with their members and constant subscripts.

use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_formats::decode::PathStep;

use super::column_name::column_name_of;
use super::expr::{Binding, Expr, Kind, Piece, pieces};
use super::token::{Token, is_path, name_as_needed};
use crate::declaration::is_column_name;

impl Expr {
    pub fn is_column(&self) -> bool {
        matches!(self.kind(), Kind::Column { .. })
    }

    pub fn columns(&self) -> impl Iterator<Item = &Expr> {
        self.nodes().filter(|it| it.is_column())
    }

    /// The dotted names of a column, up to its first subscript. Empty for any other node.
    pub fn names(&self) -> Vec<&str> {
        let tokens = self.0.parts.iter().filter_map(Piece::token);
        let dotted = tokens.take_while(|it| self.is_column() && !it.opens());
        dotted
            .step_by(2)
            .map(|it| it.name().unwrap_or(it.text()))
            .collect()
    }

    /// True for a column that consists only of dotted names, such as `a.b`, without subscripts.
    pub fn is_path(&self) -> bool {
        self.names().len() * 2 == self.0.parts.len() + 1
    }

    /// The column's name, if the expression is a single unqualified name.
    pub fn name(&self) -> Option<&str> {
        self.names().pop().filter(|_| self.0.parts.len() == 1)
    }

    pub fn is_qualified(&self) -> bool {
        matches!(
            self.binding(),
            Binding::Input {
                is_qualified: true,
                ..
            }
        )
    }

    /// The path steps of a column. `a.b` and `a['b']` have the same steps.
    pub fn steps(&self) -> Vec<PathStep> {
        let tokens = self.0.parts.iter().filter_map(Piece::token);
        let steps = tokens.filter(|it| !it.opens() && !it.closes() && it.kind != TokenKind::Period);
        Vec::from_iter(steps.map(|it| match it.text().parse() {
            Ok(index) => PathStep::Element(index),
            Err(_) => PathStep::Field(it.name().or(it.string()).unwrap_or(it.text()).to_owned()),
        }))
    }

    /// The last name of a path such as `customer.country`.
    pub fn field_name(&self) -> Option<String> {
        let tokens = (self.height() == 1).then(|| self.to_tokens())?;
        let name = tokens.last()?.name()?;
        (is_path(&tokens) && is_column_name(name)).then(|| name.to_owned())
    }

    /// The column name derived from a path, which may include subscripts.
    pub fn path_name(&self) -> Option<String> {
        let kinds = || Vec::from_iter(self.to_tokens().into_iter().map(|token| token.kind));
        self.field_name().or_else(|| column_name_of(&kinds()))
    }

    /// A copy of the column with the qualifier `table.` in front.
    pub fn qualified_by(&self, table: &str) -> Expr {
        self.edited(|tokens| {
            let prefix = [
                tokens[0].renamed(table),
                tokens[0].sign(TokenKind::Period).attached(),
            ];
            tokens[0].is_spaced = false;
            tokens.splice(0..0, prefix);
        })
    }

    /// A copy of the column with `name` at index `position` of its [names](Expr::names).
    pub fn with_name(&self, position: usize, name: &str) -> Expr {
        self.edited(|tokens| {
            if let Some(token) = tokens.get_mut(2 * position) {
                *token = token.renamed(name);
            }
        })
    }

    /// Replaces the column's leading dotted names with `value`, and keeps the rest of its path.
    pub fn with_root(&self, value: Expr) -> Expr {
        match &self.0.parts[(2 * self.names().len()).saturating_sub(1)..] {
            [] => value,
            rest => Expr::new(Kind::Access, [&[Piece::Operand(value)], rest].concat()),
        }
    }

    /// Rewrites the column as a field of the query's only table: without the table qualifier, and
    /// with quotes only where they are needed.
    pub fn as_field(&self) -> Expr {
        let mut field = self.edited(|tokens| {
            if let (true, [table, _, name, ..]) = (self.is_qualified(), &mut tokens[..]) {
                name.is_spaced = table.is_spaced;
                tokens.drain(..2);
            }
            for (at, token) in tokens.iter_mut().enumerate() {
                *token = name_as_needed(token.clone(), at > 0);
            }
        });
        if let Binding::Input { is_qualified, .. } = &mut Rc::make_mut(&mut field.0).binding {
            *is_qualified = false;
        }
        field
    }

    /// Like [`Expr::as_field`], but keeps the qualifier: the name of a table or a pattern variable.
    pub fn as_joined(&self) -> Expr {
        let mut column = self.clone();
        if self.is_qualified() {
            *column.kind_mut() = Kind::Column { is_field: false };
        }
        column.edited(|tokens| {
            for (at, token) in tokens.iter_mut().enumerate() {
                // Keep any quotes on `key`: they distinguish a field of that name from the record
                // key.
                if at != 2
                    || !token
                        .name()
                        .is_some_and(|it| it.eq_ignore_ascii_case("key"))
                {
                    *token = name_as_needed(token.clone(), at > 2);
                }
            }
        })
    }

    fn edited(&self, edit: impl FnOnce(&mut Vec<Token>)) -> Expr {
        let (mut new, mut tokens) = (self.clone(), self.to_tokens());
        edit(&mut tokens);
        Rc::make_mut(&mut new.0).parts = pieces(&tokens);
        new
    }
}
