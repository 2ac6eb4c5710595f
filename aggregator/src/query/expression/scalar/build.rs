//! The nodes that the planner makes. Each has the place of the words that it stands for.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, CastKind, DataType, Expr, FunctionArg, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName, Subscript,
};

use super::{Scalar, span_at};
use crate::formats::decode::PathStep;
use crate::query::declaration::Text;
use crate::query::expression::{CompileError, is_bare_name};

impl Scalar {
    /// A column, or a member of one, such as `calls.host`.
    pub fn column(place: &Text, names: &[&str]) -> Scalar {
        let names = names.iter().map(|name| identifier(place, name));
        Scalar::of_names(place, names.collect())
    }

    /// A name without quotes, such as `_timestamp`, after the name of its table.
    pub fn word(place: &Text, table: Option<&str>, word: &str) -> Scalar {
        let table = table.map(|name| identifier(place, name));
        Scalar::of_names(
            place,
            table.into_iter().chain([bare(place, word)]).collect(),
        )
    }

    /// A field of the record's key.
    pub fn of_key(place: &Text, field: &str) -> Scalar {
        Scalar::of_names(place, vec![bare(place, "_key"), identifier(place, field)])
    }

    fn of_names(place: &Text, mut names: Vec<Ident>) -> Scalar {
        let words = names.len();
        let tree = match words {
            1 => Expr::Identifier(names.remove(0)),
            _ => Expr::CompoundIdentifier(names),
        };
        Scalar::of_tree(place, words, Ok(tree))
    }

    /// `None` unless the path begins with a field.
    pub fn path(place: &Text, table: Option<&str>, path: &[PathStep]) -> Option<Scalar> {
        let fields = path.iter().map_while(|step| match step {
            PathStep::Field(name) => Some(name.as_str()),
            PathStep::Element(_) => None,
        });
        let fields = Vec::from_iter(fields);
        let rest = path.get(fields.len()..).filter(|_| !fields.is_empty())?;
        let root = Scalar::column(place, &[table.as_slice(), &fields].concat());
        if rest.is_empty() {
            return Some(root);
        }
        let access = |step: &PathStep| match step {
            PathStep::Field(name) => AccessExpr::Dot(Expr::Identifier(identifier(place, name))),
            PathStep::Element(index) => AccessExpr::Subscript(Subscript::Index {
                index: literal(place, ast::Value::Number(index.to_string(), false)),
            }),
        };
        Some(root.inside(rest.len(), |root| Expr::CompoundFieldAccess {
            root,
            access_chain: rest.iter().map(access).collect(),
        }))
    }

    /// The literal TRUE.
    pub fn truth(place: &Text) -> Scalar {
        Scalar::of_tree(place, 1, Ok(literal(place, ast::Value::Boolean(true))))
    }

    pub fn number(place: &Text, number: u64) -> Scalar {
        let value = ast::Value::Number(number.to_string(), false);
        Scalar::of_tree(place, 1, Ok(literal(place, value)))
    }

    pub fn call(place: &Text, function: &str, arguments: &[Scalar]) -> Scalar {
        let trees = arguments.iter().map(|argument| argument.tree().cloned());
        let trees = trees.collect::<Result<_, _>>();
        let tree = trees.map(|trees| call(place, function, trees));
        Scalar::of_tree(place, 1 + words(arguments), tree)
    }

    /// `COUNT(*)`.
    pub fn row_count(place: &Text) -> Scalar {
        let all = vec![Expr::Wildcard(AttachedToken::empty())];
        Scalar::of_tree(place, 2, Ok(call(place, "COUNT", all)))
    }

    /// The timestamp of the record, as a time. It is also the value of `PROCTIME()`.
    pub fn record_time(place: &Text) -> Scalar {
        let milliseconds = Scalar::word(place, None, "_timestamp");
        let arguments = [milliseconds, Scalar::number(place, 3)];
        Scalar::call(place, "to_timestamp_ltz", &arguments)
    }

    pub fn binary(&self, operator: BinaryOperator, right: &Scalar) -> Scalar {
        let tree = self.operand().and_then(|left| {
            Ok(Expr::BinaryOp {
                left: Box::new(left),
                op: operator,
                right: Box::new(right.operand()?),
            })
        });
        Scalar::of_tree(self, self.syntax.words + 1 + right.syntax.words, tree)
    }

    pub fn is_null(&self) -> Scalar {
        let tree = self.operand().map(|tree| Expr::IsNull(Box::new(tree)));
        Scalar::of_tree(self, self.syntax.words + 2, tree)
    }

    pub fn cast(&self, data_type: DataType) -> Scalar {
        self.inside(3, |expr| Expr::Cast {
            kind: CastKind::Cast,
            expr,
            data_type,
            format: None,
        })
    }

    /// Connects conditions with AND. `None` if there are none.
    pub fn all(parts: &[Scalar]) -> Option<Scalar> {
        let (first, rest) = parts.split_first()?;
        if rest.is_empty() {
            return Some(first.clone());
        }
        let conjunct = |part: &Scalar| match part.tree()? {
            Expr::BinaryOp { op, .. } if *op == BinaryOperator::Or => part.operand(),
            tree => Ok(tree.clone()),
        };
        let words = words(parts) + rest.len();
        // The count comes first, since a chain that is too long cannot even be dropped safely.
        let tree = super::check_words(words).and_then(|()| {
            rest.iter().try_fold(conjunct(first)?, |left, part| {
                Ok(Expr::BinaryOp {
                    left: Box::new(left),
                    op: BinaryOperator::And,
                    right: Box::new(conjunct(part)?),
                })
            })
        });
        Some(Scalar::of_tree(first, words, tree))
    }

    /// A node of so many words around this expression.
    fn inside(&self, words: usize, node: impl FnOnce(Box<Expr>) -> Expr) -> Scalar {
        let tree = self.tree().map(|tree| node(Box::new(tree.clone())));
        Scalar::of_tree(self, self.syntax.words + words, tree)
    }

    /// The tree, in parentheses unless it reads the same beside any operator.
    pub fn operand(&self) -> Result<Expr, CompileError> {
        Ok(match self.tree()?.clone() {
            tree @ (Expr::Identifier(_)
            | Expr::CompoundIdentifier(_)
            | Expr::CompoundFieldAccess { .. }
            | Expr::Value(_)
            | Expr::Function(_)
            | Expr::Cast { .. }
            | Expr::Nested(_)) => tree,
            tree => Expr::Nested(Box::new(tree)),
        })
    }
}

fn words(all: &[Scalar]) -> usize {
    all.iter().map(|scalar| scalar.syntax.words).sum()
}

fn call(place: &Text, function: &str, arguments: Vec<Expr>) -> Expr {
    let arguments = arguments.into_iter();
    let list = FunctionArgumentList {
        duplicate_treatment: None,
        args: Vec::from_iter(arguments.map(|tree| FunctionArg::Unnamed(tree.into()))),
        clauses: Vec::new(),
    };
    Expr::Function(ast::Function {
        name: ObjectName::from(vec![bare(place, function)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(list),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

fn literal(place: &Text, value: ast::Value) -> Expr {
    Expr::Value(value.with_span(span_at(place.place_at(0))))
}

fn bare(place: &Text, word: &str) -> Ident {
    Ident::with_span(span_at(place.place_at(0)), word)
}

fn identifier(place: &Text, name: &str) -> Ident {
    Ident {
        quote_style: needs_quotes(name).then_some('"'),
        ..bare(place, name)
    }
}

/// A name as an expression has it: in quotes if it needs them.
pub(crate) fn quoted(name: &str) -> String {
    match needs_quotes(name) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name.to_owned(),
    }
}

fn needs_quotes(name: &str) -> bool {
    let is_plain = name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    !is_plain || !is_bare_name(name)
}
