//! Finds the equalities that turn a list of tables into hash joins.
//!
//! Topics have no statistics, so tables are joined in FROM order, except that a table is deferred
//! until a condition connects it to the tables already joined.

use std::collections::BTreeSet;

use streamgauge_logical_plan::declaration::JoinKind;
use streamgauge_logical_plan::logical::Relation;
use streamgauge_logical_plan::syntax::{Expr, FromClause, Kind};

use super::Lowering;
use super::condition::{conjunction, conjuncts};
use super::joins::Joined;

/// Reorders the leading tables of FROM that are joined only by commas or CROSS JOIN. Returns all
/// table names in their original order, or an empty list if nothing moved.
pub fn reorder(
    first: &Relation,
    from: &mut FromClause,
    tables: &mut [Option<Joined>],
    predicate: Option<&Expr>,
) -> Vec<String> {
    let listed = from.joins.iter().zip(&*tables).map_while(|(join, table)| {
        let has_condition = join.on.is_some() || join.merges_columns() || join.is_asof;
        let has_time = join.table.as_of.is_some() || join.table.windows().is_some();
        let (relation, _) = table.as_ref().filter(|_| !has_condition && !has_time)?;
        Some(relation)
    });
    let order = join_order(
        &Vec::from_iter(std::iter::once(first).chain(listed)),
        predicate,
    );
    let others = from.joins.iter().map(|join| join.table.alias.clone());
    let names = Vec::from_iter(std::iter::once(first.name.clone()).chain(others));
    if order.is_sorted() || names.iter().filter(|name| name.is_empty()).count() > 1 {
        return Vec::new();
    }
    let (joins, relations) = (from.joins.clone(), tables.to_vec());
    for (new, old) in order.into_iter().skip(1).enumerate() {
        from.joins[new] = joins[old - 1].clone();
        tables[new].clone_from(&relations[old - 1]);
    }
    names
}

/// If FROM begins with constant rows, swaps them with the second table, so that a job needs no
/// state for the join. After a swap, returns all table names in their original order.
pub(super) fn put_constants_second(
    first: &mut Relation,
    from: &mut FromClause,
    tables: &mut [Option<Joined>],
) -> Option<Vec<String>> {
    let names = Vec::from_iter(from.tables().map(|table| table.alias.clone()));
    let (join, (second, _)) = (from.joins.first_mut()?, tables.first_mut()?.as_mut()?);
    let kind = match join.kind {
        JoinKind::Inner => JoinKind::Inner,
        JoinKind::Right => JoinKind::Left,
        _ => return None,
    };
    let table = &join.table;
    let is_regular = table.as_of.is_none() && !table.is_lateral && !join.is_asof;
    let has_names = names.iter().filter(|name| name.is_empty()).count() <= 1;
    (is_regular && has_names && first.is_constant() && !second.is_constant()).then_some(())?;
    join.kind = kind;
    std::mem::swap(first, second);
    std::mem::swap(&mut from.table, &mut join.table);
    Some(names)
}

/// Chooses the join order of tables that only WHERE connects. The first table stays first.
fn join_order(tables: &[&Relation], predicate: Option<&Expr>) -> Vec<usize> {
    let names = BTreeSet::from_iter(tables.iter().map(|table| &table.name));
    let ([first, others @ ..], true) = (tables, tables.len() > 2 && names.len() == tables.len())
    else {
        return (0..tables.len()).collect();
    };
    let mut all = (*first).clone();
    for table in others {
        all.add_join((*table).clone(), JoinKind::Inner, &[], &table.place);
    }
    let inputs = |expr: &Expr| all.inputs_of(&expr.to_scalar(None)).unwrap_or_default();
    // The tables on the two sides of each equality, or of each bound on time.
    let sides = conjuncts(predicate).into_iter().filter_map(|part| {
        if part.has_keyword(&["INTERVAL"])
            && let [one, other] = inputs(&part)[..]
        {
            return Some([vec![one], vec![other]]);
        }
        part.sides(&["="]).map(|sides| sides.map(inputs))
    });
    let sides = Vec::from_iter(sides);
    let (mut order, mut waiting) = (vec![0], Vec::from_iter(1..tables.len()));
    while !waiting.is_empty() {
        let connects = |table: usize, own: &[usize], other: &[usize]| {
            own == [table] && !other.is_empty() && other.iter().all(|it| order.contains(it))
        };
        let next = waiting.iter().position(|table| {
            (sides.iter())
                .any(|[one, other]| connects(*table, one, other) || connects(*table, other, one))
        });
        order.push(waiting.remove(next.unwrap_or(0)));
    }
    order
}

impl Lowering<'_> {
    /// True if joins may be reordered and join keys factored out of OR.
    pub(super) fn finds_keys(&self) -> bool {
        !self.is_legacy() && !self.is_flat
    }

    /// Factors out the conjuncts common to all branches of an OR, so that they can be join keys:
    /// `(k AND a) OR (k AND b)` becomes `k AND (a OR b)`.
    pub(super) fn factored(&self, condition: Option<Expr>) -> Option<Expr> {
        let parts = conjuncts(condition.as_ref().filter(|_| self.finds_keys()));
        let factored = Vec::from_iter(parts.iter().map(factored_or));
        if factored.iter().all(Option::is_none) {
            return condition;
        }
        conjunction(&Vec::from_iter(
            factored
                .into_iter()
                .zip(parts)
                .map(|(new, old)| new.unwrap_or(old)),
        ))
    }
}

fn factored_or(condition: &Expr) -> Option<Expr> {
    let or = Some(condition.unnested()).filter(|it| it.operator() == "OR")?;
    let mut branches = Vec::from_iter(or.operands().into_iter().map(Some).map(conjuncts));
    let is_in = |part: &Expr, parts: &[Expr]| parts.iter().any(|it| are_same(it, part));
    let mut common = branches.first()?.clone();
    common
        .retain(|part| !part.nodes().any(needs_guard) && branches.iter().all(|it| is_in(part, it)));
    let word = common.first()?.word();
    for branch in &mut branches {
        branch.retain(|part| !is_in(part, &common));
    }
    // Drop the OR if a branch has become empty, since that branch is always true.
    let rest: Option<Vec<Expr>> = branches.iter().map(|it| conjunction(it)).collect();
    common.extend(rest.map(|it| word.infix("OR", &it)));
    conjunction(&common)
}

/// True if evaluating `node` can fail, so it must stay behind the conjuncts that guard it.
fn needs_guard(node: &Expr) -> bool {
    matches!(node.kind(), Kind::Call) || matches!(node.operator(), "/" | "%")
}

fn are_same(one: &Expr, other: &Expr) -> bool {
    let sides = one.sides(&["="]).zip(other.sides(&["="]));
    one.is_spelled_as(other)
        || sides.is_some_and(|([a, b], [c, d])| a.is_spelled_as(d) && b.is_spelled_as(c))
}
