//! Takes an expression apart: into its conjuncts, or to replace its columns.

use streamgauge_common::expr::{BinaryOperator, Expr, Matching, Test};

use super::Scalar;
use crate::declaration::Text;
use crate::expression::dialect::{is_synonym, standard_aggregate};
use crate::expression::{Invocation, Parameter, is_aggregate};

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
            Expr::Binary(left, op, right) => Some((op, [self.part(left), self.part(right)])),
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
        Some(if is_same { new.spelled_as(self) } else { new })
    }

    /// The expression with this time in place of `now()`. `None` if it has no such call.
    pub fn at_time(&self, now_ms: i64) -> Option<Scalar> {
        let mut has_clock = false;
        let new = self.with_parts(is_clock, &mut |clock| {
            has_clock = true;
            let arguments = [now_ms.unsigned_abs(), 3].map(|it| Scalar::number(clock, it));
            Some(Scalar::call(clock, "to_timestamp_ltz", &arguments))
        });
        new.filter(|_| has_clock)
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
        let Ok(mut tree) = self.tree().cloned() else {
            return false;
        };
        let is_strict = match &tree {
            column if is_column(column) => return true,
            Expr::Binary(_, op, _) => op.is_comparison(),
            Expr::Is {
                test: Test::Null, ..
            }
            | Expr::Matches {
                how: Matching::Like,
                ..
            } => true,
            Expr::Call(call) => call.filter.is_none() && is_call_of_aggregate(&tree),
            _ => false,
        };
        let is_leaf = |it: &&mut Expr| is_column(it) || matches!(**it, Expr::Literal(..));
        is_strict && operands(&mut tree).is_some_and(|all| all.iter().all(is_leaf))
    }

    /// The `key` of `max_by(value, key)` or `min_by(value, key)`, in any dialect.
    pub fn choosing_key(&self) -> Option<Scalar> {
        let Expr::Call(written) = self.tree().ok()? else {
            return None;
        };
        let standard = standard_aggregate(written);
        let call = standard.as_ref().unwrap_or(written);
        let key = *call.values().get(1)?;
        (call.is_named("max_by") || call.is_named("min_by")).then(|| self.part(key))
    }

    /// True for `histogram_increase(*)`, which reads columns that it does not name.
    pub fn has_unnamed_columns(&self) -> bool {
        let Ok(Expr::Call(call)) = self.tree() else {
            return false;
        };
        let name = call.name.to_ascii_lowercase();
        name.starts_with("histogram_increase") && call.values().len() < call.arguments.len()
    }

    fn with_parts(
        &self,
        is_replaced: fn(&Expr) -> bool,
        replace: &mut dyn FnMut(&Scalar) -> Option<Scalar>,
    ) -> Option<Scalar> {
        if is_replaced(self.tree().ok()?) {
            return replace(self);
        }
        let (mut tree, mut words) = (self.tree().ok()?.clone(), self.words);
        let mut open = vec![&mut tree];
        while let Some(part) = open.pop() {
            if is_replaced(part) {
                let old = self.part(part);
                let new = replace(&old)?;
                words += new.words.saturating_sub(old.words);
                *part = new.operand().ok()?;
            } else if !is_column(part) {
                open.extend(operands(part)?.into_iter().rev());
            }
        }
        Some(Scalar::of_tree(self, words, Ok(tree))).filter(|new| new.tree().is_ok())
    }

    /// A node of the tree, or one that is made of its nodes.
    pub fn part(&self, tree: &Expr) -> Scalar {
        let (line, column) = tree.position().0.unwrap_or(self.place_at(0));
        let place = Text {
            line,
            column,
            ..Text::default()
        };
        // Each operator is printed between spaces, so this still bounds the depth.
        let words = tree.to_string().split_whitespace().count();
        Scalar::of_tree(&place, words.min(self.words), Ok(tree.clone()))
    }
}

/// The parts of a condition that AND connects, without their parentheses.
pub fn conjuncts(condition: &Expr) -> Vec<&Expr> {
    let (mut parts, mut open) = (Vec::new(), vec![condition]);
    while let Some(part) = open.pop() {
        match part {
            Expr::Nested(inner) => open.push(inner),
            Expr::Binary(left, BinaryOperator::And, right) => open.extend([&**right, &**left]),
            _ => parts.push(part),
        }
    }
    parts
}

/// True for a name, a path, and a header of the record.
pub(super) fn is_column(tree: &Expr) -> bool {
    match tree {
        Expr::Call(call) => call.name.eq_ignore_ascii_case("header"),
        other => matches!(other, Expr::Column(_)),
    }
}

fn is_clock(tree: &Expr) -> bool {
    let name = match tree {
        Expr::Call(call) => &call.name,
        Expr::Column(column) if column.is_keyword => &column.spelling,
        _ => return false,
    };
    let names = ["now", "current_timestamp", "localtimestamp"];
    names.iter().any(|it| it.eq_ignore_ascii_case(name))
}

pub(super) fn is_call_of_aggregate(tree: &Expr) -> bool {
    matches!(tree, Expr::Call(call) if is_aggregate(&call.name))
}

/// The values directly below a node. `None` for a node that expressions do not support.
pub(super) fn operands(tree: &mut Expr) -> Option<Vec<&mut Expr>> {
    let function = match &*tree {
        Expr::Unsupported { .. } => return None,
        Expr::Call(call) => match Invocation::of(tree) {
            Err(_) if is_synonym(&call.name) => None,
            found => found.ok()?.map(|call| call.function),
        },
        _ => None,
    };
    let (mut all, mut parameters) = (
        tree.operands_mut(),
        function.into_iter().flat_map(|it| it.parameters()),
    );
    // The DAY of `TIMESTAMPADD(DAY, 1, t)` is no column.
    all.retain(|_| !matches!(parameters.next(), Some(Parameter::Unit | Parameter::Part)));
    Some(all)
}
