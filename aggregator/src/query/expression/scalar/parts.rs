//! Takes an expression apart: into its conjuncts, or to replace its columns.

use sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, Spanned, Subscript,
};

use super::Scalar;
use crate::query::declaration::Text;
use crate::query::expression::compile::bare_name;
use crate::query::expression::dialect::is_synonym;
use crate::query::expression::{Invocation, Parameter, is_aggregate};

impl Scalar {
    /// The parts that AND connects, in their order.
    pub fn conjuncts(&self) -> Vec<Scalar> {
        match self.tree().map(conjuncts).as_deref() {
            Ok(parts @ [_, _, ..]) => parts.iter().map(|part| self.part(part)).collect(),
            _ => vec![self.clone()],
        }
    }

    /// The operator and the operands of a comparison.
    pub fn compared(&self) -> Option<(&BinaryOperator, [Scalar; 2])> {
        match self.tree().ok()? {
            Expr::BinaryOp { left, op, right } => Some((op, [self.part(left), self.part(right)])),
            _ => None,
        }
    }

    /// The names of the columns, as far as the expression is valid.
    pub fn columns(&self) -> Vec<Scalar> {
        let mut names = Vec::new();
        self.with_columns(&mut |name| {
            names.push(name.clone());
            Some(name.clone())
        });
        names
    }

    /// Replaces each name of a column by an expression. `None` if `replace` has none for a name,
    /// or if the result would have a syntax error or too many words.
    pub fn with_columns(
        &self,
        replace: &mut dyn FnMut(&Scalar) -> Option<Scalar>,
    ) -> Option<Scalar> {
        self.with_parts(is_column, replace)
    }

    /// Like [`Scalar::with_columns`], for each call of an aggregate in an expression over results.
    /// The expression keeps its spelling if all calls do.
    pub fn with_aggregates(
        &self,
        replace: &mut dyn FnMut(&Scalar) -> Option<Scalar>,
    ) -> Option<Scalar> {
        let mut is_same = true;
        let new = self.with_parts(is_call_of_aggregate, &mut |call| {
            replace(call).inspect(|new| is_same &= new.text == call.text)
        })?;
        Some(if is_same { self.clone() } else { new })
    }

    /// The calls of aggregates, and the columns outside them, from left to right.
    pub fn aggregates_and_columns(&self) -> Vec<Scalar> {
        let mut parts = Vec::new();
        let is_part = |tree: &Expr| is_column(tree) || is_call_of_aggregate(tree);
        self.with_parts(is_part, &mut |part| {
            parts.push(part.clone());
            Some(part.clone())
        });
        parts
    }

    /// True for a column, and for a comparison or an aggregate of columns and literals. No value of
    /// one column then spares the evaluation of another.
    pub fn reads_all_columns(&self) -> bool {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let Ok(mut tree) = self.tree().cloned() else {
            return false;
        };
        let is_strict = match &tree {
            column if is_column(column) => return true,
            Expr::BinaryOp { op, .. } => matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq),
            Expr::IsNull(_) | Expr::IsNotNull(_) | Expr::Like { .. } => true,
            Expr::Function(call) => call.filter.is_none() && is_call_of_aggregate(&tree),
            _ => false,
        };
        let is_leaf = |it: &&mut Expr| is_column(it) || matches!(**it, Expr::Value(_));
        is_strict && operands(&mut tree).is_some_and(|all| all.iter().all(is_leaf))
    }

    /// True for `histogram_increase(*)`, which reads columns that it does not name.
    pub fn has_unnamed_columns(&self) -> bool {
        let Ok(Expr::Function(call)) = self.tree() else {
            return false;
        };
        let FunctionArguments::List(list) = &call.args else {
            return false;
        };
        let is_star =
            |it: &FunctionArg| !matches!(it, FunctionArg::Unnamed(FunctionArgExpr::Expr(_)));
        let name = call.name.to_string().to_ascii_lowercase();
        name.starts_with("histogram_increase") && list.args.iter().any(is_star)
    }

    fn with_parts(
        &self,
        is_replaced: fn(&Expr) -> bool,
        replace: &mut dyn FnMut(&Scalar) -> Option<Scalar>,
    ) -> Option<Scalar> {
        if is_replaced(self.tree().ok()?) {
            return replace(self);
        }
        let (mut tree, mut words) = (self.tree().ok()?.clone(), self.syntax.words);
        let mut open = vec![&mut tree];
        while let Some(part) = open.pop() {
            if is_replaced(part) {
                let old = self.part(part);
                let new = replace(&old)?;
                words += new.syntax.words.saturating_sub(old.syntax.words);
                *part = new.operand().ok()?;
            } else if !is_column(part) {
                open.extend(operands(part)?.into_iter().rev());
            }
        }
        Some(Scalar::of_tree(self, words, Ok(tree))).filter(|new| new.tree().is_ok())
    }

    /// A node of the tree, or one that is made of its nodes.
    pub fn part(&self, tree: &Expr) -> Scalar {
        let start = tree.span().start;
        let (line, column) = match start.line {
            0 => self.place_at(0),
            line => (line as usize, start.column as usize),
        };
        let place = Text {
            line,
            column,
            ..Text::default()
        };
        // Each operator is printed between spaces, so this still bounds the depth.
        let words = tree.to_string().split_whitespace().count();
        Scalar::of_tree(&place, words.min(self.syntax.words), Ok(tree.clone()))
    }
}

/// The parts of a condition that AND connects, without their parentheses.
pub(crate) fn conjuncts(condition: &Expr) -> Vec<&Expr> {
    let (mut parts, mut open) = (Vec::new(), vec![condition]);
    while let Some(part) = open.pop() {
        match part {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } => open.extend([&**right, &**left]),
            _ => parts.push(part),
        }
    }
    parts
}

/// True for a name, a path, and a header of the record.
pub(super) fn is_column(tree: &Expr) -> bool {
    match tree {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => true,
        Expr::CompoundFieldAccess { .. } => matches!(Invocation::of(tree), Ok(None)),
        Expr::Function(call) => {
            bare_name(call).is_some() || call.name.to_string().eq_ignore_ascii_case("header")
        }
        _ => false,
    }
}

pub(super) fn is_call_of_aggregate(tree: &Expr) -> bool {
    matches!(tree, Expr::Function(call) if is_aggregate(&call.name.to_string())) && !is_column(tree)
}

/// The values directly below a node. `None` for a node that expressions do not support.
pub(super) fn operands(tree: &mut Expr) -> Option<Vec<&mut Expr>> {
    let function = match &*tree {
        Expr::Function(call) => match Invocation::of(tree) {
            Err(_) if is_synonym(&call.name.to_string()) => None,
            found => found.ok()?.map(|call| call.function),
        },
        _ => None,
    };
    Some(match tree {
        Expr::Value(_) | Expr::TypedString(_) | Expr::Interval(_) => Vec::new(),
        Expr::Nested(expr)
        | Expr::IsNull(expr)
        | Expr::IsNotNull(expr)
        | Expr::IsTrue(expr)
        | Expr::IsNotTrue(expr)
        | Expr::IsFalse(expr)
        | Expr::IsNotFalse(expr)
        | Expr::IsUnknown(expr)
        | Expr::IsNotUnknown(expr)
        | Expr::UnaryOp { expr, .. }
        | Expr::Cast { expr, .. }
        | Expr::Extract { expr, .. }
        | Expr::Floor { expr, .. }
        | Expr::Ceil { expr, .. }
        | Expr::Like { expr, .. }
        | Expr::ILike { expr, .. }
        | Expr::RLike { expr, .. }
        | Expr::SimilarTo { expr, .. } => vec![&mut **expr],
        Expr::BinaryOp { left, right, .. }
        | Expr::AnyOp { left, right, .. }
        | Expr::AllOp { left, right, .. }
        | Expr::AtTimeZone {
            timestamp: left,
            time_zone: right,
        }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right)
        | Expr::Position {
            expr: left,
            r#in: right,
        } => vec![&mut **left, &mut **right],
        Expr::Between {
            expr, low, high, ..
        } => vec![&mut **expr, &mut **low, &mut **high],
        Expr::InList { expr, list, .. } => [&mut **expr].into_iter().chain(list).collect(),
        Expr::Tuple(values) => values.iter_mut().collect(),
        Expr::Array(array) => array.elem.iter_mut().collect(),
        Expr::Substring {
            expr,
            substring_from: second,
            substring_for: third,
            ..
        } => present([Some(expr), second.as_mut(), third.as_mut()]),
        Expr::Trim {
            expr,
            trim_what,
            trim_characters,
            ..
        } => {
            let mut all = present([trim_what.as_mut(), Some(expr)]);
            all.extend(trim_characters.iter_mut().flatten());
            all
        }
        Expr::Overlay {
            expr,
            overlay_what: new,
            overlay_from: from,
            overlay_for: length,
        } => present([Some(expr), Some(new), Some(from), length.as_mut()]),
        Expr::Case {
            operand,
            conditions,
            else_result,
            ..
        } => {
            let branches = conditions.iter_mut();
            let branches = branches.flat_map(|it| [&mut it.condition, &mut it.result]);
            let all = operand.as_deref_mut().into_iter().chain(branches);
            all.chain(else_result.as_deref_mut()).collect()
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            let indexes = access_chain.iter_mut().flat_map(|access| match access {
                AccessExpr::Subscript(Subscript::Index { index }) => [Some(index), None],
                AccessExpr::Subscript(Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    ..
                }) => [lower_bound.as_mut(), upper_bound.as_mut()],
                _ => [None, None],
            });
            [&mut **root].into_iter().chain(indexes.flatten()).collect()
        }
        Expr::Function(call) => {
            let FunctionArguments::List(list) = &mut call.args else {
                return None;
            };
            let mut keys = Vec::from_iter(&mut call.within_group);
            for clause in list.clauses.iter_mut().filter(|_| function.is_none()) {
                match clause {
                    FunctionArgumentClause::OrderBy(more) => keys.extend(more),
                    FunctionArgumentClause::Separator(_) => {}
                    _ => return None,
                }
            }
            let mut parameters = function.into_iter().flat_map(|it| it.parameters());
            let values = list.args.iter_mut().filter_map(|argument| {
                let (FunctionArg::Unnamed(arg)
                | FunctionArg::Named { arg, .. }
                | FunctionArg::ExprNamed { arg, .. }) = argument;
                // The DAY of `TIMESTAMPADD(DAY, 1, t)` is no column.
                match (parameters.next(), arg) {
                    (Some(Parameter::Unit | Parameter::Part), _) => None,
                    (_, FunctionArgExpr::Expr(value)) => Some(value),
                    _ => None,
                }
            });
            let keys = keys.into_iter().map(|key| &mut key.expr);
            values
                .chain(keys)
                .chain(call.filter.as_deref_mut())
                .collect()
        }
        _ => return None,
    })
}

fn present<const N: usize>(operands: [Option<&mut Box<Expr>>; N]) -> Vec<&mut Expr> {
    Vec::from_iter(operands.into_iter().flatten().map(|it| &mut **it))
}
