//! Splits an expression into its conjuncts, and finds or replaces its columns and aggregates.

use streamgauge_common::expr::{BinaryOperator, Expr, Matching, Test};

use super::Scalar;
use crate::declaration::Text;
use crate::expression::dialect::{is_synonym, standard_aggregate};
use crate::expression::{Invocation, Parameter, is_aggregate};

impl Scalar {
    /// Splits a condition at AND, keeping the order of the conjuncts.
    pub fn conjuncts(&self) -> Vec<Scalar> {
        match self.tree().map(conjuncts).as_deref() {
            Ok(parts @ [_, _, ..]) => parts.iter().map(|part| self.part(part)).collect(),
            _ => vec![self.clone()],
        }
    }

    /// The operator and operands, if the root is a binary operation such as a comparison.
    pub fn compared(&self) -> Option<(&BinaryOperator, [Scalar; 2])> {
        match self.tree().ok()? {
            Expr::Binary(left, op, right) => Some((op, [self.part(left), self.part(right)])),
            _ => None,
        }
    }

    /// The column references in the expression, up to its first invalid part.
    pub fn columns(&self) -> Vec<Scalar> {
        let mut names = Vec::new();
        self.with_columns(&mut |name| {
            names.push(name.clone());
            Some(name.clone())
        });
        names
    }

    /// Replaces each column reference by the result of `replace`. `None` if `replace` returns
    /// `None`, or if the result would have a syntax error or too many tokens.
    pub fn with_columns(
        &self,
        replace: &mut dyn FnMut(&Scalar) -> Option<Scalar>,
    ) -> Option<Scalar> {
        self.with_parts(is_column, replace)
    }

    /// Like [`Scalar::with_columns`], but replaces each aggregate call. The expression keeps its
    /// source text if the text of every call is unchanged.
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

    /// Replaces `now()` and its synonyms by the time `now_ms`. `None` if there is no such call.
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

    /// True if every column is always evaluated, without short-circuiting: for a plain column, and
    /// for a comparison or an aggregate of columns and literals.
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

    /// Wraps a subtree of this expression, or a tree built from its nodes, as a `Scalar`.
    pub fn part(&self, tree: &Expr) -> Scalar {
        let (line, column) = tree.position().0.unwrap_or(self.place_at(0));
        let place = Text {
            line,
            column,
            ..Text::default()
        };
        // Operators are printed between spaces, so this word count still bounds the tree's depth.
        let words = tree.to_string().split_whitespace().count();
        Scalar::of_tree(&place, words.min(self.words), Ok(tree.clone()))
    }
}

/// Splits a condition at AND, and removes the parentheses around the conjuncts.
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

/// The operands of a node that are value expressions. `None` for an unsupported node.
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
    // Skip keyword arguments: the DAY of `TIMESTAMPADD(DAY, 1, t)` is not a column.
    all.retain(|_| !matches!(parameters.next(), Some(Parameter::Unit | Parameter::Part)));
    Some(all)
}
