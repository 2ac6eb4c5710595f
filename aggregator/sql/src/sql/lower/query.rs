//! Lowers a query by dispatching on its kind: SELECT, VALUES, set operation and so on.

use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::logical::{
    Aggregate, Distinct, NamedScalar, Operator, Relation, Scalar,
};
use streamgauge_logical_plan::syntax::{Body, Query, Refusal, Tail, Word};

use super::Lowering;

/// What the consumer of a query's rows requires of the lowered relation.
#[derive(Clone, Copy, Default)]
pub struct Target<'n> {
    /// True if a top-level aggregation may write the job's results directly, with no projection.
    pub takes_results: bool,
    /// The names that the columns get, by position. Empty if they keep their own.
    pub names: &'n [String],
}

impl Target<'_> {
    pub fn named(self, mut relation: Relation) -> Result<Relation, Refusal> {
        if !self.names.is_empty() {
            rename(&mut relation, self.names, "the list of its columns")?;
        }
        Ok(relation)
    }
}

impl Lowering<'_> {
    /// Lowers a query to a projection or a union of projections. With `target.takes_results`, the
    /// result may also be an aggregation.
    pub fn query(&mut self, query: &Query, target: Target<'_>) -> Result<Relation, Refusal> {
        self.descend(&query.word)?;
        let had_types = std::mem::replace(&mut self.has_types, query.has_types);
        let relation = self.body(query, target);
        (self.depth, self.has_types) = (self.depth - 1, had_types);
        relation
    }

    pub fn body(&mut self, query: &Query, target: Target<'_>) -> Result<Relation, Refusal> {
        match &query.body {
            Body::Select(select) => {
                self.count(&select.word)?;
                self.select(&mut select.clone(), target)
            }
            Body::Values(rows) => self.values(&query.word, rows, target),
            Body::Nested(query) | Body::With(_, query) => self.query(query, target),
            Body::SetOperations(operands) => self.set_operations(operands, &query.word, target),
            Body::Ordered(query, tail) if tail.first().is_none() => self.body(query, target),
            Body::Ordered(query, tail) => self.ordered_query(query, tail, target),
            Body::Invalid(refusal) => Err(refusal.clone()),
        }
    }

    /// Lowers a query followed by ORDER BY or LIMIT. The sort keys refer to its result columns.
    fn ordered_query(
        &mut self,
        query: &Query,
        tail: &Tail,
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let word = tail.word.as_ref().unwrap_or(&query.word);
        self.refuse_if_legacy(&word.place(), "ORDER BY or LIMIT after a set operation")?;
        let rows = self.body(query, Target::default())?;
        let (place, all) = (rows.place.clone(), self.all_of(&rows, &rows.place));
        target.named(
            self.ordered(rows, tail, &all)?
                .then(Operator::Project(all), &place),
        )
    }

    /// Removes duplicate rows from a projection.
    pub fn distinct(&self, mut relation: Relation, word: &Word) -> Result<Relation, Refusal> {
        let place = word.place();
        relation.settle()?;
        let all = self.all_of(&relation, &place);
        let is_open = !all.rest.is_empty();
        // UNION matches columns by position, so it cannot compare records without a schema.
        let compares_fields = self.meaning.state_format.binds_names() && !word.is("UNION");
        if is_open && (relation.updates() || !compares_fields) {
            let refusal =
                word.refuse("rows are compared by their columns, and a topic has no fixed ones");
            return Err(refusal.suggest("name the columns in place of *"));
        }
        let operator = match relation.updates() {
            true => Operator::Aggregate(Aggregate {
                group_by: all.columns.clone(),
                columns: vec![self.count_of_rows(word)],
                ..Aggregate::default()
            }),
            false => Operator::FirstSeen(Distinct {
                by: match is_open {
                    true => vec![NamedScalar::new("*", Scalar::whole_row(&place))],
                    false => all.columns.clone(),
                },
                within_ms: None,
                column: None,
                passes_nulls: false,
            }),
        };
        Ok(relation
            .then(operator, &place)
            .then(Operator::Project(all), &place))
    }
}

/// Builds the UNION ALL of `parts`. Columns match by position, and take the first part's names.
pub(super) fn unite(parts: Vec<Relation>, place: &Text) -> Result<Relation, Refusal> {
    let mut inputs = Vec::new();
    for part in parts {
        match part.operator {
            Operator::Union => inputs.extend(part.inputs),
            _ => inputs.push(part),
        }
    }
    if inputs.len() == 1 {
        return Ok(inputs.remove(0));
    }
    let schemas = Vec::from_iter(
        inputs
            .iter()
            .flat_map(Relation::scope)
            .map(|input| input.schema),
    );
    // If no input has fixed columns, fields are matched by name, since they have no order.
    if schemas.iter().any(|schema| schema.is_closed) {
        for input in &mut inputs {
            rename(input, &schemas[0].columns, "the first part of the union")?;
        }
    }
    Ok(Relation {
        operator: Operator::Union,
        inputs,
        name: String::new(),
        place: place.clone(),
        types: None,
        is_revised: false,
    })
}

/// Renames the columns of a projection by position. `owner` describes the names' origin in errors.
pub(super) fn rename(
    relation: &mut Relation,
    names: &[String],
    owner: &str,
) -> Result<(), Refusal> {
    let Operator::Project(project) = &mut relation.operator else {
        return relation
            .inputs
            .iter_mut()
            .try_for_each(|input| rename(input, names, owner));
    };
    if !project.rest.is_empty() {
        let reason = format!(
            "the columns go by the positions in {owner}, but the fields of a topic have none"
        );
        return Err(Refusal::at(&relation.place, reason).suggest("name the columns in place of *"));
    }
    if project.columns.len() != names.len() {
        let (own, count) = (project.columns.len(), names.len());
        let reason = format!("the query has {own} columns, but {owner} has {count}");
        return Err(
            Refusal::at(&relation.place, reason).suggest(format!("they are {}", names.join(", ")))
        );
    }
    for (column, name) in project.columns.iter_mut().zip(names) {
        column.name.clone_from(name);
    }
    Ok(())
}
