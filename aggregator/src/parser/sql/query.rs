//! Lowers a query to a logical plan: WITH, and the names of tables and views. `sets.rs` lowers
//! set operations, `block.rs` each SELECT, and `sources.rs` its FROM.

use std::ptr;

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::catalog::Namespace;
use super::clauses::{Clauses, Cursor};
use super::grouping::row_count;
use super::subquery::Subqueries;
use super::table::TableDefinition;
use super::term::{Term, closing};
use crate::query::declaration::Text;
use crate::query::logical::{Aggregate, Distinct, OPERATORS_MAX, Operator, PlanError, Relation};

/// The deepest nesting of subqueries and views.
pub(super) const DEPTH_MAX: usize = 24;
/// The most operators of a query that ends. It has no checkpoints, which number them by a byte.
const BOUNDED_OPERATORS_MAX: usize = 250;

/// What a name in FROM stands for, unless it is that of a topic.
#[derive(Clone)]
pub(super) enum Named<'t> {
    Table(Box<TableDefinition>),
    /// A view, or a query of WITH. It is inlined wherever it is used.
    View {
        query: &'t [Term],
        columns: Vec<String>,
    },
    /// Hides the earlier definitions of its name.
    Dropped,
    /// A USE statement, which applies to the names after it.
    Use(Namespace),
}

/// A name, and its meaning. Later ones hide earlier ones, and a view sees only those before it.
pub(super) type Definition<'t> = (String, Named<'t>);

/// What becomes of the rows of a query.
#[derive(Clone, Copy, Default)]
pub(super) struct Target<'n> {
    /// True if an aggregation may write the results of the job in its own shape.
    pub(super) takes_results: bool,
    /// The names that the columns get, by position. Empty if they keep their own.
    pub(super) names: &'n [String],
    /// The first SELECT of an ad hoc query, whose columns have been named and completed.
    pub(super) first: Option<&'n Clauses<'n>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lowering {
    depth: usize,
    /// The tables and SELECTs so far.
    parts: usize,
    pub(super) subqueries: Subqueries,
    /// True if the plan is of use only as a flat query. See `plain.rs`.
    pub(super) is_flat: bool,
    /// See [`crate::query::declaration::Declaration::has_legacy_planner`].
    pub(super) has_legacy_planner: bool,
    /// True in a query that ends. False in a job, and in a query that follows its topics.
    pub(super) is_bounded: bool,
    /// True in a query that follows its topics.
    pub(super) is_followed: bool,
}

impl Lowering {
    pub(super) fn new(has_legacy_planner: bool) -> Lowering {
        Lowering {
            has_legacy_planner,
            ..Lowering::default()
        }
    }

    pub(super) fn ad_hoc(is_bounded: bool) -> Lowering {
        Lowering {
            is_bounded,
            is_followed: !is_bounded,
            ..Lowering::default()
        }
    }

    /// Refuses a construct unless the query ends. `remedy` says what a job can have in its place.
    pub(super) fn require_bounded(
        &self,
        place: &Text,
        construct: &str,
        remedy: &str,
    ) -> Result<(), Refusal> {
        match self.is_bounded {
            true => Ok(()),
            false => Err(PlanError::unbounded(place, construct, remedy).into()),
        }
    }

    /// Refuses a construct with the legacy planner, so that a job with it requires level 32.
    pub(super) fn require_level_32(&self, place: &Text, construct: &str) -> Result<(), Refusal> {
        let reason = || format!("{construct} needs metadata.version 32");
        match self.has_legacy_planner {
            true => Err(Refusal::at(place, reason()).suggest("raise it with kafka-features")),
            false => Ok(()),
        }
    }

    pub(super) fn for_flat(&self) -> Lowering {
        Lowering {
            is_flat: true,
            is_bounded: self.is_bounded,
            ..Lowering::new(self.has_legacy_planner)
        }
    }

    /// Unless the target takes results, the relation is a projection or a union of projections.
    pub(super) fn query(
        &mut self,
        terms: &[Term],
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let first = terms.first().ok_or_else(Refusal::default)?;
        self.descend(first)?;
        let mut cursor = Cursor::new(terms);
        let relation = match cursor.take("WITH") {
            true => {
                let known = [known, &with(&mut cursor)?].concat();
                cursor
                    .peek()
                    .ok_or_else(|| cursor.refuse_end("expected SELECT"))?;
                self.query(cursor.rest(), &known, target)
            }
            false => self.set_operations(terms, known, target),
        };
        self.depth -= 1;
        relation
    }

    /// Lowers a SELECT that has been rewritten, as a subquery.
    pub(super) fn rewritten(
        &mut self,
        clauses: &Clauses<'_>,
        known: &[Definition<'_>],
    ) -> Result<Relation, Refusal> {
        self.count(clauses.select)?;
        self.descend(clauses.select)?;
        let relation = self.block(clauses, known, Target::default());
        self.depth -= 1;
        relation
    }

    fn descend(&mut self, place: &Term) -> Result<(), Refusal> {
        if self.depth == DEPTH_MAX {
            return Err(place.refuse(format!("queries are nested more than {DEPTH_MAX} deep")));
        }
        self.depth += 1;
        Ok(())
    }

    /// Counts a part of the plan, before it is made.
    pub(super) fn count(&mut self, place: &Term) -> Result<(), Refusal> {
        self.parts += 1;
        self.check_count(self.parts, &place.place())
    }

    pub(super) fn check_size(&self, relation: &Relation, place: &Text) -> Result<(), Refusal> {
        self.check_count(relation.all().len(), place)
    }

    fn check_count(&self, operators: usize, place: &Text) -> Result<(), Refusal> {
        let most = match self.is_bounded {
            true => BOUNDED_OPERATORS_MAX,
            false => OPERATORS_MAX,
        };
        if operators <= most {
            return Ok(());
        }
        let reason = format!("the query has more than {most} operators, with each use of a view");
        Err(Refusal::at(place, reason).suggest("declare a part of it as a topic of its own"))
    }

    pub(super) fn operand(
        &mut self,
        terms: &[Term],
        known: &[Definition<'_>],
        target: Target<'_>,
        is_in_union: bool,
    ) -> Result<Relation, Refusal> {
        if let [open, inner @ .., _] = terms
            && open.token == Token::LParen
        {
            return match closing(terms, 0) {
                Some(close) if close == terms.len() - 1 && !inner.is_empty() => {
                    self.query(inner, known, target)
                }
                _ => Err(open.refuse(
                    "expected one query between these parentheses, and nothing after them",
                )),
            };
        }
        if let [word, rows @ ..] = terms
            && word.is("VALUES")
        {
            return self.values(word, rows, known, target);
        }
        let is_read =
            |it: &&Clauses<'_>| terms.first().is_some_and(|term| ptr::eq(term, it.select));
        let clauses = match target.first.filter(is_read) {
            Some(clauses) => clauses.clone(),
            None => Clauses::read(terms)?,
        };
        if let Some(place) = clauses
            .order_by
            .and_then(<[Term]>::first)
            .or(clauses.limit.or(clauses.offset))
            .filter(|_| is_in_union)
        {
            let refusal = place.refuse("ORDER BY and LIMIT cannot stand within a union");
            return Err(refusal.suggest("write this part of it in parentheses"));
        }
        self.count(clauses.select)?;
        self.select(&clauses, known, target)
    }
}

/// Reads the queries after WITH.
pub(super) fn with<'t>(cursor: &mut Cursor<'t>) -> Result<Vec<Definition<'t>>, Refusal> {
    let mut definitions = Vec::new();
    loop {
        let name = cursor.next("the name of a query")?;
        let Some(text) = name.name().filter(|_| !name.is("RECURSIVE")) else {
            return Err(name.refuse(format!("WITH {} is not supported", name.text())));
        };
        let columns = cursor.names()?;
        cursor.expect("AS")?;
        let query = cursor.parenthesised()?;
        if query.is_empty() {
            return Err(name.refuse(format!("the query '{text}' is empty")));
        }
        definitions.push((text.to_owned(), Named::View { query, columns }));
        if !cursor.take(",") {
            return Ok(definitions);
        }
    }
}

/// UNION ALL of these queries. Their columns go by position, and have the names of the first.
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
    // The fields of topics without a schema have no order, so they go by their names.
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
    })
}

/// Names the columns of a projection by position. `owner` is what has these names.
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

/// Each row of a projection once.
pub(super) fn distinct(mut relation: Relation, word: &Term) -> Result<Relation, Refusal> {
    let place = word.place();
    relation.settle()?;
    let all = relation.star(None, &place).unwrap_or_default();
    if !all.rest.is_empty() {
        let refusal =
            word.refuse("rows are compared by their columns, and a topic has no fixed ones");
        return Err(refusal.suggest("name the columns in place of *"));
    }
    let operator = match relation.updates() {
        true => Operator::Aggregate(Aggregate {
            group_by: all.columns.clone(),
            columns: vec![row_count(word)],
            ..Aggregate::default()
        }),
        false => Operator::FirstSeen(Distinct {
            by: all.columns.clone(),
            within_ms: None,
            column: None,
        }),
    };
    Ok(relation
        .then(operator, &place)
        .then(Operator::Project(all), &place))
}
