//! Lowers UNION, EXCEPT and INTERSECT. INTERSECT binds more tightly than the other two.
//!
//! EXCEPT and INTERSECT group the rows of both sides by all columns, so NULL equals NULL.

use sqlparser::ast::BinaryOperator;

use super::Refusal;
use super::clauses::{Cursor, unsupported};
use super::condition::cut;
use super::limit::Limit;
use super::over::sort_keys;
use super::query::{Definition, Lowering, Target, distinct, rename, unite};
use super::term::{Term, split_at};
use crate::query::logical::{Aggregate, NamedScalar, Operator, RankFunction, Relation, Scalar};

pub(super) const OPERATORS: [&str; 3] = ["UNION", "EXCEPT", "INTERSECT"];

/// A query, and the operator before it.
struct Operand<'t> {
    operator: Option<&'t Term>,
    keeps_duplicates: bool,
    terms: &'t [Term],
}

impl Lowering {
    pub(super) fn set_operations(
        &mut self,
        terms: &[Term],
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let tail = cut(terms, &["ORDER", "LIMIT", "OFFSET", "FETCH"]);
        if let Some((body @ [first, ..], word, after)) = tail
            && (first.opens() || first.is("VALUES") || cut(body, &OPERATORS).is_some())
            && cut(after, &OPERATORS).is_none()
        {
            self.require_level_32(&word.place(), "ORDER BY or LIMIT after a set operation")?;
            let rows = self.set_operations(body, known, Target::default())?;
            let mut rows = self.ordered_result(rows, &terms[body.len()..])?;
            if !target.names.is_empty() {
                rename(&mut rows, target.names, "the list of its columns")?;
            }
            return Ok(rows);
        }
        let operands = operands(terms)?;
        let (Some(first), [_, _, ..]) = (terms.first(), operands.as_slice()) else {
            return self.operand(terms, known, target, false);
        };
        let target = Target {
            takes_results: false,
            ..target
        };
        let mut intersected: Vec<(Operand<'_>, Relation)> = Vec::new();
        for operand in operands {
            let relation = self.operand(operand.terms, known, target, true)?;
            let keeps_duplicates = operand.keeps_duplicates;
            if let Some(word) = operand
                .operator
                .filter(|it| keeps_duplicates && !it.is("UNION"))
            {
                let construct = format!("{} ALL", word.text().to_ascii_uppercase());
                self.require_level_32(&word.place(), &construct)?;
            }
            let word = operand.operator.filter(|word| word.is("INTERSECT"));
            let entry = match word.and_then(|word| Some((word, intersected.pop()?))) {
                Some((word, (before, left))) => (
                    before,
                    compared(self, left, relation, word, keeps_duplicates)?,
                ),
                None => (operand, relation),
            };
            intersected.push(entry);
        }
        let mut all = Vec::new();
        for (operand, relation) in intersected {
            match operand.operator {
                Some(word) if word.is("EXCEPT") => {
                    let left = unite(all, &word.place())?;
                    all = vec![compared(
                        self,
                        left,
                        relation,
                        word,
                        operand.keeps_duplicates,
                    )?];
                }
                Some(word) if !operand.keeps_duplicates => {
                    all.push(relation);
                    all = vec![distinct(unite(all, &word.place())?, word)?];
                }
                _ => all.push(relation),
            }
        }
        unite(all, &first.place())
    }

    /// Applies the ORDER BY, LIMIT and OFFSET after a query, which name the columns of its result.
    fn ordered_result(&self, rows: Relation, tail: &[Term]) -> Result<Relation, Refusal> {
        let (mut cursor, place) = (Cursor::new(tail), rows.place.clone());
        let keys = sort_keys(cursor.optional("ORDER BY")?.unwrap_or_default())?;
        let limit = Limit::read(&mut cursor)?;
        if let Some(term) = cursor.peek() {
            return Err(unsupported(term));
        }
        let all = rows.star(None, &place).unwrap_or_default();
        let rows = self.ordered(rows, keys, limit, &all)?;
        Ok(rows.then(Operator::Project(all), &place))
    }
}

fn operands(terms: &[Term]) -> Result<Vec<Operand<'_>>, Refusal> {
    let (mut operands, mut start) = (Vec::new(), 0_usize);
    for part in split_at(terms, |term| term.is_any(&OPERATORS)) {
        let operator = start.checked_sub(1).and_then(|at| terms.get(at));
        start += part.len() + 1;
        let mut cursor = Cursor::new(part);
        let keeps_duplicates = operator.is_some() && cursor.take("ALL");
        cursor.take("DISTINCT");
        if let Some(word) = operator.or(terms.get(part.len())) {
            let name = word.text().to_ascii_uppercase();
            if cursor.peek().is_none() {
                return Err(word.refuse(format!("{name} needs a SELECT on each side")));
            }
        }
        operands.push(Operand {
            operator,
            keeps_duplicates,
            terms: cursor.rest(),
        });
    }
    Ok(operands)
}

/// `left EXCEPT right` or `left INTERSECT right`, as `word` says. With ALL, the copies of a row
/// are numbered, so that each counts as a row of its own.
fn compared(
    lowering: &Lowering,
    left: Relation,
    mut right: Relation,
    word: &Term,
    keeps_duplicates: bool,
) -> Result<Relation, Refusal> {
    let place = word.place();
    let all = left.star(None, &place).unwrap_or_default();
    if !all.rest.is_empty() {
        let refusal =
            word.refuse("rows are compared by their columns, and a topic has no fixed ones");
        return Err(refusal.suggest("name the columns in place of *"));
    }
    let names = Vec::from_iter(all.columns.iter().map(|column| column.name.clone()));
    rename(&mut right, &names, "the query before it")?;
    let column = |name: &str| Scalar::column(&place, &[name]);
    let of_sides = |name: &str, function: &str| {
        NamedScalar::new(name, Scalar::call(&place, function, &[column("$side")]))
    };
    let mut keys = all.columns.clone();
    keys.extend(keeps_duplicates.then(|| NamedScalar::new("$copy", column("$copy"))));
    let mut sides = Vec::new();
    for (side, number) in [(left, 0), (right, 1)] {
        let (rows, function) = (all.columns.clone(), RankFunction::RowNumber);
        let side = match (keeps_duplicates, lowering.is_bounded) {
            (false, _) => side,
            (true, true) => side.numbered(rows, Vec::new(), function, "$copy", &place),
            (true, false) => side.with_copies_numbered(rows, "$copy", &place)?,
        };
        let number = NamedScalar::new("$side", Scalar::number(&place, number));
        let columns = [keys.clone(), vec![number]].concat();
        sides.push(side.with_only(columns, &place));
    }
    let mut columns = vec![of_sides("$last", "MAX")];
    let condition = if word.is("EXCEPT") {
        column("$last").binary(BinaryOperator::Eq, &Scalar::number(&place, 0))
    } else {
        columns.push(of_sides("$first", "MIN"));
        column("$first").binary(BinaryOperator::Lt, &column("$last"))
    };
    let aggregate = Aggregate {
        group_by: keys,
        columns,
        ..Aggregate::default()
    };
    Ok(unite(sides, &place)?
        .then(Operator::Aggregate(aggregate), &place)
        .filtered(Some(condition))
        .then(Operator::Project(all), &place))
}
