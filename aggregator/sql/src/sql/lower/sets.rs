//! Lowers UNION, EXCEPT and INTERSECT. INTERSECT binds more tightly than the other two.
//!
//! EXCEPT and INTERSECT group the rows of both sides by all columns, so NULL equals NULL.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_logical_plan::logical::{
    Aggregate, NamedScalar, Operator, RankFunction, Relation, Scalar,
};
use streamgauge_logical_plan::syntax::{Body, Refusal, SetOperand, Word};

use super::Lowering;
use super::query::{Target, rename, unite};

impl Lowering<'_> {
    pub(super) fn set_operations(
        &mut self,
        operands: &[SetOperand],
        first: &Word,
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let target = Target {
            takes_results: false,
            ..target
        };
        let mut intersected: Vec<(&SetOperand, Relation)> = Vec::new();
        for operand in operands {
            if let Body::Select(select) = &operand.query.body
                && let Some(place) = select.tail.first()
            {
                let refusal = place.refuse("ORDER BY and LIMIT are not allowed within a union");
                return Err(refusal.suggest("write this part of it in parentheses"));
            }
            let relation = self.body(&operand.query, target)?;
            let keeps_duplicates = operand.keeps_duplicates;
            if let Some(word) = operand
                .operator
                .as_ref()
                .filter(|it| keeps_duplicates && !it.is("UNION"))
            {
                let construct = format!("{} ALL", word.text().to_ascii_uppercase());
                self.refuse_if_legacy(&word.place(), &construct)?;
            }
            let word = operand
                .operator
                .as_ref()
                .filter(|word| word.is("INTERSECT"));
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
            match operand.operator.as_ref() {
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
                    all = vec![self.distinct(unite(all, &word.place())?, word)?];
                }
                _ => all.push(relation),
            }
        }
        unite(all, &first.place())
    }
}

/// Lowers `left EXCEPT right` or `left INTERSECT right`, depending on `word`. With ALL, duplicate
/// rows are numbered, so that each counts separately.
fn compared(
    lowering: &Lowering<'_>,
    left: Relation,
    mut right: Relation,
    word: &Word,
    keeps_duplicates: bool,
) -> Result<Relation, Refusal> {
    let place = word.place();
    let all = lowering.all_of(&left, &place);
    if !all.rest.is_empty() {
        let refusal =
            word.refuse("rows are compared by their columns, and a topic has no fixed ones");
        return Err(refusal.suggest("name the columns in place of *"));
    }
    let names = Vec::from_iter(all.columns.iter().map(|column| column.name.clone()));
    rename(&mut right, &names, "the query before it")?;
    let [side_name, copy_name, first_name, last_name] =
        &["$side", "$copy", "$first", "$last"].map(|it| lowering.internal.free(it));
    let column = |name: &str| Scalar::column(&place, &[name]);
    let of_sides = |name: &str, function: &str| {
        NamedScalar::new(name, Scalar::call(&place, function, &[column(side_name)]))
    };
    let mut keys = all.columns.clone();
    keys.extend(keeps_duplicates.then(|| NamedScalar::new(copy_name, column(copy_name))));
    let mut sides = Vec::new();
    for (side, number) in [(left, 0), (right, 1)] {
        let (rows, function) = (all.columns.clone(), RankFunction::RowNumber);
        let side = match (keeps_duplicates, lowering.is_bounded) {
            (false, _) => side,
            (true, true) => side.numbered(rows, Vec::new(), function, copy_name, &place),
            (true, false) => side.with_copies_numbered(rows, copy_name, &place)?,
        };
        let number = NamedScalar::new(side_name, Scalar::number(&place, number));
        let columns = [keys.clone(), vec![number]].concat();
        sides.push(side.with_only(columns, &place));
    }
    let mut columns = vec![of_sides(last_name, "MAX")];
    let condition = if word.is("EXCEPT") {
        column(last_name).binary(BinaryOperator::Eq, &Scalar::number(&place, 0))
    } else {
        columns.push(of_sides(first_name, "MIN"));
        column(first_name).binary(BinaryOperator::Lt, &column(last_name))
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
