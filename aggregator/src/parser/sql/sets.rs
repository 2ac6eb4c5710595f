//! Lowers UNION, EXCEPT and INTERSECT. INTERSECT binds more tightly than the other two.
//!
//! EXCEPT and INTERSECT group the rows of both sides by all columns, so NULL equals NULL.

use sqlparser::ast::BinaryOperator;

use super::Refusal;
use super::clauses::Cursor;
use super::query::{Definition, Lowering, Target, distinct, rename, unite};
use super::term::{Term, split_at};
use crate::query::logical::{Aggregate, NamedScalar, Operator, Project, Relation, Scalar};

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
            let word = operand.operator.filter(|word| word.is("INTERSECT"));
            let entry = match word.and_then(|word| Some((word, intersected.pop()?))) {
                Some((word, (before, left))) => (before, compared(left, relation, word)?),
                None => (operand, relation),
            };
            intersected.push(entry);
        }
        let mut all = Vec::new();
        for (operand, relation) in intersected {
            match operand.operator {
                Some(word) if word.is("EXCEPT") => {
                    all = vec![compared(unite(all, &word.place())?, relation, word)?];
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
            if keeps_duplicates && !word.is("UNION") {
                let refusal = word.refuse(format!("{name} ALL is not supported"));
                return Err(refusal.suggest("leave out ALL to get each row once"));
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

/// `left EXCEPT right` or `left INTERSECT right`, as `word` says.
fn compared(left: Relation, mut right: Relation, word: &Term) -> Result<Relation, Refusal> {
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
    let sides = [(left, 0), (right, 1)].map(|(side, number)| {
        let number = NamedScalar::new("$side", Scalar::number(&place, number));
        let columns = [all.columns.clone(), vec![number]].concat();
        side.then(
            Operator::Project(Project {
                columns,
                rest: Vec::new(),
            }),
            &place,
        )
    });
    let mut columns = vec![of_sides("$last", "MAX")];
    let condition = if word.is("EXCEPT") {
        column("$last").binary(BinaryOperator::Eq, &Scalar::number(&place, 0))
    } else {
        columns.push(of_sides("$first", "MIN"));
        column("$first").binary(BinaryOperator::Lt, &column("$last"))
    };
    let aggregate = Aggregate {
        group_by: all.columns.clone(),
        columns,
        ..Aggregate::default()
    };
    Ok(unite(sides.into(), &place)?
        .then(Operator::Aggregate(aggregate), &place)
        .filtered(Some(condition))
        .then(Operator::Project(all), &place))
}
