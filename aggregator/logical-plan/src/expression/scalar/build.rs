//! Builders for planner-generated expressions. Each takes its source position from the query text
//! that it represents.

use streamgauge_common::expr::{
    Argument, BinaryOperator, CastKind, Clause, ColumnName, Expr, FunctionCall, Literal, Name,
    OrderKey, Position, SqlType,
};
use streamgauge_formats::decode::PathStep;

use super::Scalar;
use crate::declaration::Text;
use crate::expression::CompileError;
use crate::syntax::needs_quotes;
pub use crate::syntax::quoted;

impl Scalar {
    /// A column, or a member of one, such as `calls.host`.
    pub fn column(place: &Text, names: &[&str]) -> Scalar {
        let names = names.iter().map(|name| identifier(name));
        Scalar::of_names(place, names.collect())
    }

    /// An unquoted name such as `_timestamp`, optionally qualified by a table name.
    pub fn word(place: &Text, table: Option<&str>, word: &str) -> Scalar {
        let table = table.map(identifier);
        Scalar::of_names(place, table.into_iter().chain([Name::bare(word)]).collect())
    }

    /// All fields of a row as one value, for the key of an operator.
    pub fn whole_row(place: &Text) -> Scalar {
        let row = ColumnName {
            spelling: "*".to_owned(),
            ..ColumnName::of(&[], position(place))
        };
        Scalar::of_tree(place, 1, Ok(row.into()))
    }

    /// A field of the record's key.
    pub fn of_key(place: &Text, field: &str) -> Scalar {
        Scalar::of_names(place, vec![Name::bare("_key"), identifier(field)])
    }

    fn of_names(place: &Text, names: Vec<Name>) -> Scalar {
        Scalar::of_tree(
            place,
            names.len(),
            Ok(ColumnName::of(&names, position(place)).into()),
        )
    }

    /// A column reference for `path`, optionally qualified. `None` unless it begins with a field.
    pub fn path(place: &Text, table: Option<&str>, path: &[PathStep]) -> Option<Scalar> {
        matches!(path.first()?, PathStep::Field(_)).then_some(())?;
        let mut column = ColumnName::of(table.map(identifier).as_slice(), position(place));
        for step in path {
            match step {
                PathStep::Field(name) => column.push_member(&identifier(name)),
                PathStep::Element(index) => column.push_subscript(step.clone(), &index.to_string()),
            }
        }
        Some(Scalar::of_tree(place, column.path.len(), Ok(column.into())))
    }

    /// The literal TRUE.
    pub fn truth(place: &Text) -> Scalar {
        Scalar::of_tree(
            place,
            1,
            Ok(Expr::Literal(Literal::Boolean(true), position(place))),
        )
    }

    pub fn number(place: &Text, number: u64) -> Scalar {
        Scalar::of_tree(place, 1, Ok(Expr::number(number, position(place))))
    }

    pub fn string(place: &Text, text: &str) -> Scalar {
        Scalar::of_tree(place, 1, Ok(Expr::text(text, position(place))))
    }

    pub fn call(place: &Text, function: &str, arguments: &[Scalar]) -> Scalar {
        let trees = arguments.iter().map(|argument| argument.tree().cloned());
        let trees = trees.collect::<Result<_, _>>();
        let tree = trees.map(|trees| Expr::call(function, trees, position(place)));
        Scalar::of_tree(place, 1 + words(arguments), tree)
    }

    /// `COUNT(*)`.
    pub fn row_count(place: &Text) -> Scalar {
        let call = FunctionCall {
            name: "COUNT".to_owned(),
            position: position(place),
            arguments: vec![Argument::Star(Vec::new())],
            ..FunctionCall::default()
        };
        Scalar::of_tree(place, 2, Ok(call.into()))
    }

    /// The timestamp of the record, as a time. It is also the value of `PROCTIME()`.
    pub fn record_time(place: &Text) -> Scalar {
        let milliseconds = Scalar::word(place, None, "_timestamp");
        let arguments = [milliseconds, Scalar::number(place, 3)];
        Scalar::call(place, "to_timestamp_ltz", &arguments)
    }

    pub fn binary(&self, operator: BinaryOperator, right: &Scalar) -> Scalar {
        let tree = self.operand().and_then(|left| {
            Ok(Expr::Binary(
                Box::new(left),
                operator,
                Box::new(right.operand()?),
            ))
        });
        Scalar::of_tree(self, self.words + 1 + right.words, tree)
    }

    pub fn is_null(&self) -> Scalar {
        let tree = self.operand().map(|tree| tree.null_test(false));
        Scalar::of_tree(self, self.words + 2, tree)
    }

    pub fn cast(&self, target: SqlType) -> Scalar {
        let tree = self
            .tree()
            .map(|tree| Expr::Cast(CastKind::Cast, Box::new(tree.clone()), target));
        Scalar::of_tree(self, self.words + 3, tree)
    }

    /// Adds `ORDER BY key` to a call of `first_value` or `last_value`. `None` for any other
    /// expression, or if the call already has a clause.
    pub fn end_ordered_by(&self, key: &Scalar) -> Option<Scalar> {
        let Expr::Call(mut call) = self.tree().ok()?.clone() else {
            return None;
        };
        let is_end = call.is_named("first_value") || call.is_named("last_value");
        (is_end && call.clauses.is_empty()).then_some(())?;
        call.clauses.push(Clause::OrderBy(vec![OrderKey {
            expr: key.tree().ok()?.clone(),
            is_descending: false,
            nulls_first: None,
            suffix: String::new(),
        }]));
        Some(Scalar::of_tree(
            self,
            self.words + 2 + key.words,
            Ok(Expr::Call(call)),
        ))
    }

    /// Connects conditions with AND. `None` if there are none.
    pub fn all(parts: &[Scalar]) -> Option<Scalar> {
        let (first, rest) = parts.split_first()?;
        if rest.is_empty() {
            return Some(first.clone());
        }
        let conjunct = |part: &Scalar| match part.tree()? {
            Expr::Binary(_, op, _) if *op == BinaryOperator::Or => part.operand(),
            tree => Ok(tree.clone()),
        };
        let words = words(parts) + rest.len();
        // Check the size first: dropping a chain that is too deep could overflow the stack.
        let tree = super::check_words(words).and_then(|()| {
            rest.iter().try_fold(conjunct(first)?, |left, part| {
                Ok(Expr::Binary(
                    Box::new(left),
                    BinaryOperator::And,
                    Box::new(conjunct(part)?),
                ))
            })
        });
        Some(Scalar::of_tree(first, words, tree))
    }

    /// The tree, wrapped in parentheses unless operator precedence cannot affect it.
    pub fn operand(&self) -> Result<Expr, CompileError> {
        Ok(match self.tree()?.clone() {
            tree @ (Expr::Column(_)
            | Expr::Access(..)
            | Expr::Literal(..)
            | Expr::Call(_)
            | Expr::Cast(..)
            | Expr::Nested(_)) => tree,
            tree => Expr::Nested(Box::new(tree)),
        })
    }
}

fn words(all: &[Scalar]) -> usize {
    all.iter().map(|scalar| scalar.words).sum()
}

fn position(place: &Text) -> Position {
    Position(Some(place.place_at(0)).filter(|(line, _)| *line > 0))
}

fn identifier(name: &str) -> Name {
    match needs_quotes(name) {
        true => Name::quoted(name),
        false => Name::bare(name),
    }
}
