//! Subqueries in expressions. Until the planner has joined a subquery, a call stands in its place:
//! `$select3(x, o.id)` has the subquery's number, and the values that it takes from the outer row.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    self, BinaryOperator, CaseWhen, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
    UnaryOperator,
};

use super::parts::operands;
use super::{Scalar, span_at};
use crate::query::declaration::Text;
use crate::query::expression::CompileError;

/// Precedes the number in the name of such a call. No query can write it without quotes.
pub(crate) const SUBQUERY_CALL: &str = "$select";
/// Precedes the number in the name that an outer value has within a subquery.
pub(crate) const OUTER_VALUE: &str = "$outer";
/// The column of a scalar subquery, from which MAX takes the only value.
pub(crate) const SINGLE_VALUE: &str = "$single";
/// The error in a row for which a scalar subquery has no single value.
pub(crate) const SEVERAL_ROWS: &str = "a scalar subquery has more than one row";

impl Scalar {
    /// The number and the arguments, if the whole expression stands for a subquery.
    pub fn subquery(&self) -> Option<(usize, Vec<Scalar>)> {
        let (number, list) = subquery_of(unnested(self.tree().ok()?))?;
        let arguments = list.iter().map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(self.part(value)),
            _ => None,
        });
        Some((number, arguments.collect::<Option<_>>()?))
    }

    pub fn has_subqueries(&self) -> bool {
        self.text.contains(SUBQUERY_CALL) && self.with_subqueries(&mut |_| Err(())).is_err()
    }

    /// Replaces each call that stands for a subquery. An invalid part of the expression stays as
    /// it is, for the compiler to report.
    pub fn with_subqueries<E>(
        &self,
        replace: &mut dyn FnMut(&Scalar) -> Result<Scalar, E>,
    ) -> Result<Scalar, E> {
        let Ok(mut tree) = self.tree().cloned() else {
            return Ok(self.clone());
        };
        let (mut added, mut open) = (0, vec![&mut tree]);
        while let Some(part) = open.pop() {
            if subquery_of(part).is_none() {
                open.extend(operands(part).into_iter().flatten().rev());
                continue;
            }
            let value = replace(&self.part(part))?;
            let Ok(operand) = value.operand() else {
                return Ok(value);
            };
            *part = operand;
            added += value.syntax.words;
        }
        Ok(match added {
            0 => self.clone(),
            _ => Scalar::of_tree(self, self.syntax.words + added, Ok(tree)),
        })
    }

    /// The name, if the expression is a column without a table.
    pub fn column_name(&self) -> Option<&str> {
        match unnested(self.tree().ok()?) {
            Expr::Identifier(name) => Some(&name.value),
            _ => None,
        }
    }

    /// The sides and the operator, if the expression is a comparison that NULL cannot satisfy.
    pub fn comparison(&self) -> Option<(Scalar, BinaryOperator, Scalar)> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        match unnested(self.tree().ok()?) {
            Expr::BinaryOp {
                left,
                op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq),
                right,
            } => Some((self.part(left), op.clone(), self.part(right))),
            _ => None,
        }
    }

    /// `CASE WHEN condition THEN result … END`.
    pub fn first_where(place: &Text, branches: &[(Scalar, Scalar)]) -> Scalar {
        let words = branches.iter();
        let words = words.map(|(when, then)| when.syntax.words + then.syntax.words + 2);
        let conditions = branches.iter().map(|(when, then)| {
            Ok(CaseWhen {
                condition: when.tree()?.clone(),
                result: then.tree()?.clone(),
            })
        });
        let conditions: Result<_, CompileError> = conditions.collect();
        let tree = conditions.map(|conditions| Expr::Case {
            case_token: AttachedToken::empty(),
            end_token: AttachedToken::empty(),
            operand: None,
            conditions,
            else_result: None,
        });
        Scalar::of_tree(place, words.sum::<usize>() + 2, tree)
    }

    /// `NOT` before this condition.
    pub fn inverted(&self) -> Scalar {
        let tree = self.operand().map(|tree| Expr::UnaryOp {
            op: UnaryOperator::Not,
            expr: Box::new(tree),
        });
        Scalar::of_tree(self, self.syntax.words + 1, tree)
    }

    /// `IS NOT NULL` after this value.
    pub fn has_value(&self) -> Scalar {
        let tree = self.operand().map(|tree| Expr::IsNotNull(Box::new(tree)));
        Scalar::of_tree(self, self.syntax.words + 3, tree)
    }

    /// `IS NOT DISTINCT FROM` between this value and the other.
    pub fn null_safe_equality(&self, other: &Scalar) -> Scalar {
        let tree = self.operand().and_then(|left| {
            let right = other.operand()?;
            Ok(Expr::IsNotDistinctFrom(Box::new(left), Box::new(right)))
        });
        Scalar::of_tree(self, self.syntax.words + 4 + other.syntax.words, tree)
    }

    /// This value, which fails with [`SEVERAL_ROWS`] if there is more than one row.
    pub fn of_single_row(&self, rows: &Scalar) -> Scalar {
        let message = ast::Value::SingleQuotedString(SEVERAL_ROWS.to_owned());
        let message = Expr::Value(message.with_span(span_at(self.place_at(0))));
        let arguments = [
            rows.binary(BinaryOperator::Gt, &Scalar::number(self, 1)),
            Scalar::of_tree(self, 1, Ok(message)),
        ];
        let is_single = Scalar::call(self, "throw_if", &arguments).inverted();
        Scalar::first_where(self, &[(is_single, self.clone())])
    }
}

/// True for the columns that carry the value of a subquery, which may be an array or an object.
pub(crate) fn is_value_of_subquery(column: &Expr) -> bool {
    matches!(column, Expr::Identifier(name)
        if name.value == SINGLE_VALUE || name.value.starts_with("$subquery"))
}

fn subquery_of(tree: &Expr) -> Option<(usize, &[FunctionArg])> {
    let Expr::Function(call) = tree else {
        return None;
    };
    let name = call.name.0.first()?.as_ident()?;
    let number = name.value.strip_prefix(SUBQUERY_CALL)?.parse().ok()?;
    match (&call.args, name.quote_style) {
        (FunctionArguments::List(list), None) => Some((number, &list.args)),
        _ => None,
    }
}

fn unnested(mut tree: &Expr) -> &Expr {
    while let Expr::Nested(inner) = tree {
        tree = inner;
    }
    tree
}
