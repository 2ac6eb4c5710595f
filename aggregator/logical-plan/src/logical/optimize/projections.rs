//! Merges a projection into the projection or the aggregation above it, and drops one that passes
//! on all columns as they are.

use crate::expression::SINGLE_VALUE;
use crate::logical::{
    Aggregate, ColumnRef, NamedScalar, Operator, Project, Relation, Scalar, ScanTime,
};

impl Relation {
    /// Merges the projection directly below into this operator. Returns false if it cannot.
    pub(super) fn merge_projection(&mut self) -> bool {
        let Some(operator) = self.inputs.first().and_then(|it| it.merged(&self.operator)) else {
            return false;
        };
        (self.operator, self.inputs) = (operator, self.inputs.remove(0).inputs);
        true
    }

    /// Rewrites `above`, the parent of this projection, to read the projection's input directly.
    fn merged(&self, above: &Operator) -> Option<Operator> {
        let Operator::Project(own) = &self.operator else {
            return None;
        };
        if !own.omitted.is_empty() {
            return None;
        }
        let over_rows = |expression: &Scalar| Some(self.below(expression)?.1);
        let over_groups = |expression: &Scalar| expression.with_aggregates(&mut { over_rows });
        Some(match above {
            Operator::Project(above) => Operator::Project(Project {
                columns: rewritten(&above.columns, over_rows)?,
                rest: match above.rest.is_empty() {
                    true => Vec::new(),
                    false => own.columns.is_empty().then(|| own.rest.clone())?,
                },
                omitted: above.omitted.clone(),
            }),
            // Keep a scalar subquery's column: MAX accepts arrays and objects only under that name.
            Operator::Aggregate(_) if own.columns.iter().any(|it| it.name == SINGLE_VALUE) => {
                return None;
            }
            Operator::Aggregate(above) => Operator::Aggregate(Aggregate {
                group_by: rewritten(&above.group_by, over_rows)?,
                columns: rewritten(&above.columns, over_groups)?,
                having: match &above.having {
                    Some(having) => Some(over_groups(having)?),
                    None => None,
                },
                ..above.clone()
            }),
            _ => return None,
        })
    }

    /// Replaces `SELECT * FROM topic WHERE …` by its input, which gets the name of the subquery.
    pub(super) fn drop_identity(&mut self, time_field: Option<&Scalar>) {
        if let Some(input) = self.without_identity(time_field) {
            *self = input;
        }
    }

    fn without_identity(&self, time_field: Option<&Scalar>) -> Option<Relation> {
        let (Operator::Project(project), [input]) = (&self.operator, &self.inputs[..]) else {
            return None;
        };
        let (condition, source) = match (&input.operator, &input.inputs[..]) {
            (Operator::Filter(condition), [source]) => (Some(condition), source),
            _ => (None, input),
        };
        let Operator::Scan(scan) = &source.operator else {
            return None;
        };
        let all = input.star(None, &self.place)?;
        let is_same = |(own, other): (&NamedScalar, &NamedScalar)| {
            own.name == other.name && ColumnRef::of(&own.expression).name() == Some(&own.name)
        };
        let is_identity = (&project.rest, project.columns.len()) == (&all.rest, all.columns.len())
            && project.omitted.is_empty()
            && project.columns.iter().zip(&all.columns).all(is_same);
        let renamed = Relation {
            name: self.name.clone(),
            ..source.clone()
        };
        // Check below that renaming the scan changes no expression over it, since a path may begin
        // with the old or the new name.
        let computed = scan.schema.computed.iter();
        let mut reads = Vec::from_iter(computed.map(|it| Scalar::of_computed(&self.place, &it.1)));
        reads.extend(condition.into_iter().chain(time_field).cloned());
        if let Some(ScanTime::Event(time)) = &scan.time {
            reads.extend(time.field.clone());
        }
        let keeps_meaning = |it: &Scalar| {
            let it = it.unbound();
            source.columns_of(&it).ok() == renamed.columns_of(&it).ok()
        };
        (is_identity && reads.iter().all(keeps_meaning))
            .then(|| renamed.filtered(condition.cloned()))
    }
}

fn rewritten(
    columns: &[NamedScalar],
    rewrite: impl Fn(&Scalar) -> Option<Scalar>,
) -> Option<Vec<NamedScalar>> {
    let named = |it: &NamedScalar| Some(NamedScalar::new(&it.name, rewrite(&it.expression)?));
    columns.iter().map(named).collect()
}
