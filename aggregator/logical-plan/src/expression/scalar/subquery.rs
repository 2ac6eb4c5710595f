//! Subqueries in expressions. Until the planner has joined a subquery, a placeholder call
//! represents it: `$select3(x, o.id)` has the subquery's number and the outer values that it reads.

use streamgauge_common::expr::{Argument, BinaryOperator, Expr, Position, UnaryOperator};

use super::Scalar;
use super::parts::operands;
use crate::declaration::Text;
use crate::expression::CompileError;

pub use streamgauge_common::expr::source::SUBQUERY_CALL;

/// The prefix of the names by which a subquery reads outer values, such as `$outer0`.
pub const OUTER_VALUE: &str = "$outer";
/// The name of a scalar subquery's result column, whose only value is extracted with MAX.
pub const SINGLE_VALUE: &str = "$single";
/// The error message for a scalar subquery that returns more than one row.
pub const SEVERAL_ROWS: &str = "a scalar subquery has more than one row";

impl Scalar {
    /// The subquery's number and outer values, if the whole expression is a subquery placeholder.
    pub fn subquery(&self) -> Option<(usize, Vec<Scalar>)> {
        let (number, list) = subquery_of(self.tree().ok()?.unnested())?;
        let arguments = list
            .iter()
            .map(|argument| Some(self.part(argument.value()?)));
        Some((number, arguments.collect::<Option<_>>()?))
    }

    pub fn has_subqueries(&self) -> bool {
        self.text.contains(SUBQUERY_CALL) && self.with_subqueries(&mut |_| Err(())).is_err()
    }

    /// Replaces each subquery placeholder by the result of `replace`. Invalid parts of the
    /// expression are left for the compiler to report.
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
            added += value.words;
        }
        Ok(match added {
            0 => self.clone(),
            _ => Scalar::of_tree(self, self.words + added, Ok(tree)),
        })
    }

    /// The column name, if the expression is just an unqualified column.
    pub fn column_name(&self) -> Option<&str> {
        self.tree().ok()?.unnested().as_name()
    }

    /// The operands and the operator, if the expression is a comparison that is never true for
    /// NULL.
    pub fn comparison(&self) -> Option<(Scalar, BinaryOperator, Scalar)> {
        match self.tree().ok()?.unnested() {
            Expr::Binary(left, op, right) if op.is_comparison() => {
                Some((self.part(left), *op, self.part(right)))
            }
            _ => None,
        }
    }

    /// Builds `CASE WHEN condition THEN result … END`.
    pub fn first_where(place: &Text, branches: &[(Scalar, Scalar)]) -> Scalar {
        let words = branches.iter();
        let words = words.map(|(when, then)| when.words + then.words + 2);
        let trees = branches
            .iter()
            .map(|(when, then)| Ok((when.tree()?.clone(), then.tree()?.clone())));
        let trees: Result<_, CompileError> = trees.collect();
        let tree = trees.map(|branches| Expr::Case {
            position: Position::default(),
            operand: None,
            branches,
            otherwise: None,
        });
        Scalar::of_tree(place, words.sum::<usize>() + 2, tree)
    }

    /// Builds `NOT self`.
    pub fn inverted(&self) -> Scalar {
        let tree = self
            .operand()
            .map(|tree| Expr::Unary(UnaryOperator::Not, Box::new(tree)));
        Scalar::of_tree(self, self.words + 1, tree)
    }

    /// Builds `self IS NOT NULL`.
    pub fn has_value(&self) -> Scalar {
        let tree = self.operand().map(|tree| tree.null_test(true));
        Scalar::of_tree(self, self.words + 3, tree)
    }

    /// Builds `self IS NOT DISTINCT FROM other`.
    pub fn null_safe_equality(&self, other: &Scalar) -> Scalar {
        let tree = self.operand().and_then(|left| {
            let right = other.operand()?;
            Ok(left.binary(BinaryOperator::NotDistinctFrom, right))
        });
        Scalar::of_tree(self, self.words + 4 + other.words, tree)
    }

    /// Wraps this value in a check that fails with [`SEVERAL_ROWS`] if `rows` is greater than 1.
    pub fn of_single_row(&self, rows: &Scalar) -> Scalar {
        let arguments = [
            rows.binary(BinaryOperator::Gt, &Scalar::number(self, 1)),
            Scalar::string(self, SEVERAL_ROWS),
        ];
        let is_single = Scalar::call(self, "throw_if", &arguments).inverted();
        Scalar::first_where(self, &[(is_single, self.clone())])
    }
}

/// True for the columns that carry the value of a subquery, which may be an array or an object.
pub(crate) fn is_value_of_subquery(column: &Expr) -> bool {
    column
        .as_name()
        .is_some_and(|name| name == SINGLE_VALUE || name.starts_with("$subquery"))
}

fn subquery_of(tree: &Expr) -> Option<(usize, &[Argument])> {
    let Expr::Call(call) = tree else {
        return None;
    };
    Some((
        call.name.strip_prefix(SUBQUERY_CALL)?.parse().ok()?,
        &call.arguments,
    ))
}
