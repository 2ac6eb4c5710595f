//! Lowers one SELECT, in the order of SQL:
//!
//! ```text
//! FROM, WHERE -> GROUP BY, HAVING -> OVER, QUALIFY -> DISTINCT -> ORDER BY, LIMIT -> SELECT
//! ```

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Clauses, Grouping};
use super::condition::{conjuncts, cut};
use super::exclusion::exclude;
use super::group_keys::has_grouping;
use super::grouping::{Grouped, has_aggregate};
use super::limit::Limit;
use super::over::{self, Windowed};
use super::plain::Missing;
use super::query::{Definition, Lowering, Target, distinct, rename};
use super::select::{self, Item};
use super::sources::Spelling;
use super::term::{Term, scalar_of, split, text_of};
use super::window::{TableFunction, WINDOW_COLUMNS};
use crate::query::declaration::COLUMNS_MAX;
use crate::query::logical::{NamedScalar, Operator, Project, Relation, TimeUse};

/// A column of SELECT.
enum Selected<'t> {
    /// `*`, and the name of a table if one stands before it.
    All(&'t Term, Option<&'t Term>),
    One(Item<'t>),
}

/// The expressions that are evaluated after GROUP BY.
struct Expressions {
    /// One for each [`Selected::One`].
    items: Vec<Vec<Term>>,
    windows: Vec<Term>,
    qualify: Vec<Term>,
    order_by: Vec<Term>,
}

impl Lowering {
    pub(super) fn block(
        &mut self,
        clauses: &Clauses<'_>,
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        if let Some(relation) = self.with_gaps_filled(clauses, known, target)? {
            return Ok(relation);
        }
        if let Some(relation) = self.with_row_function(clauses, known, target)? {
            return Ok(relation);
        }
        let mut spelling = Spelling::of(&clauses.from, self.is_flat);
        let function = self.aggregated_function(clauses, &spelling);
        let has_joins = !clauses.from.joins.is_empty();
        let mut relation = self.from(
            clauses,
            &mut spelling,
            function.is_some() && !has_joins,
            known,
        )?;
        let over_groups = |terms: &[Term]| match clauses.grouping {
            Some(_) => spelling.with_window(&spelling.normal(terms), Missing::IsRefused),
            None => Ok(spelling.normal(terms)),
        };
        let terms = split(clauses.selected)
            .into_iter()
            // One column too many is enough for the error.
            .take(COLUMNS_MAX + 1)
            .map(|terms| match terms {
                [.., star] if star.token == Token::Mul => Ok(terms.to_vec()),
                _ => over_groups(&spelling.merged.with_alias(terms, clauses.select)),
            });
        let mut terms = terms.collect::<Result<Vec<_>, _>>()?;
        if clauses.grouping.is_some() && !clauses.from.joins.iter().any(|it| it.merges_columns()) {
            terms = self.with_columns_of_stars(terms, &relation);
        }
        let selected = selected(&terms, clauses.select)?;
        let items = Vec::from_iter(selected.iter().filter_map(Selected::item));
        let normal = |terms: Option<&[Term]>| spelling.normal(terms.unwrap_or_default());
        // An alias hides a column of USING.
        let aliased = |terms: Option<&[Term]>| {
            let terms = with_aliases(&spelling.without_merged(terms.unwrap_or_default()), &items);
            terms.map(|terms| spelling.merged.resolved(terms))
        };
        let mut expressions = Expressions {
            items: items
                .iter()
                .map(|item| spelling.with_window(item.terms, Missing::IsNull))
                .collect::<Result<_, _>>()?,
            windows: normal(clauses.windows),
            qualify: aliased(clauses.qualify)?,
            order_by: aliased(clauses.order_by.filter(|_| !clauses.is_distinct))?,
        };
        if clauses.grouping.is_some() || has_aggregate(clauses.selected) {
            let word = clauses
                .grouping
                .as_ref()
                .map_or(clauses.select, |grouping| grouping.word);
            let grouping = clauses.grouping.as_ref();
            if let Some(Selected::All(star, _)) = selected.iter().find(|it| it.item().is_none()) {
                return Err(star
                    .refuse("* cannot stand beside aggregates")
                    .suggest("name the columns"));
            }
            let by = over_groups(grouping.map_or(&[], |it| it.by))?;
            let sets = self.grouping_sets(&by, &items, &relation, word)?;
            let by = (sets.as_ref()).map_or(by, |it| it.keys.join(&word.sign(Token::Comma)));
            let mut having = over_groups(grouping.and_then(|it| it.having).unwrap_or_default())?;
            let is_respelled =
                self.spell_as_keys(expressions.all().chain([&mut having]), &by, &relation);
            let grouped = Grouped::read(&by, sets, function.as_ref(), word)?;
            // Below a join, the table function has asked for its time already.
            if let Some(window) = grouped
                .window
                .as_ref()
                .filter(|_| function.is_none() || !has_joins)
            {
                let is_joined = matches!(&window.time[..], [name] if name.is("_time"));
                match self.is_bounded && !self.is_flat && !is_joined {
                    true => relation.go_by_any(&scalar_of(&window.time))?,
                    false => _ = spelling.go_by(&mut relation, &window.time, TimeUse::Exact)?,
                }
            }
            let needs_projection = grouped.is_per_window(&relation)
                || grouped.has_several_sets()
                || is_respelled
                || (has_grouping(clauses.selected) || has_grouping(&having))
                    && !self.has_legacy_planner;
            // Results have a column of this name. Only a legacy declaration may replace it.
            let is_taken = |name: &String| name == "revision" && !self.is_flat;
            let is_reserved = match target.names {
                [] => items.iter().any(|item| is_taken(&item.any_name())),
                names => names.iter().any(is_taken),
            };
            if target.takes_results
                && !needs_projection
                && !is_reserved
                && !clauses.has_steps_after_grouping()
            {
                match results(
                    grouped.clone(),
                    &items,
                    &having,
                    target.names,
                    clauses.select,
                ) {
                    Err(refusal) if refusal.needs_projection || !target.names.is_empty() => {}
                    Ok(_) if self.selects_only_groups(&items, &having, &relation) => {}
                    // The projection reports the error, unless its columns get other names.
                    Ok(_)
                        if select::has_clash(&items)
                            && target.names.is_empty()
                            && !self.has_legacy_planner
                            && !self.is_flat => {}
                    other => return Ok(relation.then(other?, &word.place())),
                }
            }
            let having = with_aliases_unless_grouped(&having, &items, &by)?;
            relation = aggregated(relation, grouped, &having, &items, &mut expressions, word)?;
        }
        relation = finish(self, relation, clauses, &spelling, &selected, expressions)?;
        if !target.names.is_empty() {
            rename(&mut relation, target.names, "the list of its columns")?;
        }
        Ok(relation)
    }

    /// The table function in FROM, if the aggregation forms its windows. It then keeps each row
    /// once. The aggregation of a flat query always does.
    fn aggregated_function(
        &self,
        clauses: &Clauses<'_>,
        spelling: &Spelling<'_>,
    ) -> Option<TableFunction> {
        let grouping = clauses.grouping.as_ref()?;
        let mut function = clauses.from.table.function.clone()?;
        for terms in function
            .partition_by
            .iter_mut()
            .chain([&mut function.window.time])
        {
            *terms = spelling.normal(terms);
        }
        (self.is_flat || groups_by_windows(clauses, grouping, spelling)).then_some(function)
    }
}

impl Expressions {
    fn all(&mut self) -> impl Iterator<Item = &mut Vec<Term>> {
        let clauses = [&mut self.windows, &mut self.qualify, &mut self.order_by];
        self.items.iter_mut().chain(clauses)
    }
}

impl<'t> Selected<'t> {
    fn item(&self) -> Option<Item<'t>> {
        match self {
            Selected::All(..) => None,
            Selected::One(item) => Some(*item),
        }
    }
}

fn selected<'t>(columns: &'t [Vec<Term>], select: &Term) -> Result<Vec<Selected<'t>>, Refusal> {
    if columns.len() > COLUMNS_MAX {
        return Err(select.refuse(format!("SELECT has more than {COLUMNS_MAX} columns")));
    }
    let column = |(position, terms): (usize, &'t Vec<Term>)| match terms.as_slice() {
        [star] if star.token == Token::Mul => Ok(Selected::All(star, None)),
        [table, dot, star] if dot.token == Token::Period && star.token == Token::Mul => {
            Ok(Selected::All(star, Some(table)))
        }
        terms => select::item(terms, position, select).map(Selected::One),
    };
    columns.iter().enumerate().map(column).collect()
}

/// True if GROUP BY has the windows of the only table, and no row needs to know its own.
fn groups_by_windows(
    clauses: &Clauses<'_>,
    grouping: &Grouping<'_>,
    spelling: &Spelling<'_>,
) -> bool {
    let from = &clauses.from;
    let by = spelling.normal(grouping.by);
    let by = split(&by);
    let has_bounds = WINDOW_COLUMNS[..2].iter().all(|name| {
        by.iter()
            .any(|terms| matches!(terms, [term] if term.is(name)))
    });
    let has_window = |terms: &[Term]| terms.iter().any(|term| term.is_any(&WINDOW_COLUMNS));
    let all = [clauses.selected, grouping.having.unwrap_or_default()].concat();
    let mut arguments =
        (0..all.len()).filter_map(|at| Some(&all[at..select::aggregate_end(&all, at)?]));
    let is_read = clauses.predicate.is_some_and(has_window)
        || arguments.any(has_window)
        || by.iter().any(|terms| terms.len() > 1 && has_window(terms));
    let has_subquery = clauses.has_subquery() || from.table.subquery.is_some();
    has_bounds && !is_read && from.joins.is_empty() && !has_subquery
}

/// The aggregation that writes the results of the job, with these names if there are any.
fn results(
    grouped: Grouped,
    items: &[Item<'_>],
    having: &[Term],
    names: &[String],
    select: &Term,
) -> Result<Operator, Refusal> {
    if !names.is_empty() && names.len() != items.len() {
        return Err(Refusal::default().needs_projection());
    }
    let aliases = Vec::from_iter(
        items
            .iter()
            .zip(names)
            .map(|(item, name)| item.terms[0].named(name)),
    );
    let mut renamed = items.to_vec();
    renamed
        .iter_mut()
        .zip(&aliases)
        .for_each(|(item, alias)| item.alias = Some(alias));
    if renamed.iter().any(|item| item.name().is_err()) {
        return Err(Refusal::default().needs_projection());
    }
    let having = Some(having).filter(|terms| !terms.is_empty());
    grouped
        .into_results(&renamed, having, select)
        .map(Operator::Aggregate)
}

/// Aggregates a relation, and makes the expressions read its results.
fn aggregated(
    input: Relation,
    mut grouped: Grouped,
    having: &[Term],
    items: &[Item<'_>],
    expressions: &mut Expressions,
    word: &Term,
) -> Result<Relation, Refusal> {
    grouped.name_groups(items);
    for terms in expressions.all() {
        *terms = grouped.hoist(terms)?;
    }
    let having = grouped.hoist(having)?;
    Ok(filtered(grouped.into_subquery(input, word)?, &having))
}

/// Lowers everything after HAVING.
fn finish(
    lowering: &Lowering,
    mut relation: Relation,
    clauses: &Clauses<'_>,
    spelling: &Spelling<'_>,
    selected: &[Selected<'_>],
    expressions: Expressions,
) -> Result<Relation, Refusal> {
    let (place, mut project) = (clauses.select.place(), Project::default());
    let mut windowed = Windowed::new(&expressions.windows, lowering)?;
    let mut items = expressions.items.iter();
    for column in selected {
        match column {
            Selected::All(star, table) => {
                let term = table.unwrap_or(*star);
                let name = table.and_then(Term::name);
                let all = match name.filter(|_| !clauses.from.joins.is_empty()) {
                    Some(_) => relation.star(name, &term.place()),
                    None => spelling.star(&relation, term),
                };
                let mut all =
                    all.ok_or_else(|| term.refuse(format!("FROM has no table {}", term.text())))?;
                exclude(&mut all, star, &relation)?;
                if !project.rest.is_empty()
                    && !all.rest.is_empty()
                    && project.omitted != all.omitted
                {
                    let reason =
                        "the stars over topics without a schema must leave out the same names";
                    return Err(star.refuse(reason).suggest("name the columns of one topic"));
                }
                add_all(&mut project, all);
            }
            Selected::One(item) => project.columns.push(NamedScalar {
                name: match item.alias {
                    Some(_) => item.any_name(),
                    None => free_name(&project, &item.any_name()),
                },
                expression: scalar_of(&windowed.extract(items.next().map_or(&[], Vec::as_slice))?),
            }),
        }
    }
    let qualify = windowed.extract(&expressions.qualify)?;
    let mut order_by = over::sort_keys(&windowed.extract(&expressions.order_by)?)?;
    let items = selected
        .iter()
        .filter_map(Selected::item)
        .zip(&expressions.items);
    windowed.resolve_aliases(items.map(|(item, terms)| Item { terms, ..item }), &relation)?;
    relation = filtered(windowed.apply(relation)?, &qualify);
    if clauses.is_distinct {
        relation = distinct(
            relation.then(Operator::Project(project), &place),
            clauses.select,
        )?;
        project = relation.star(None, &place).unwrap_or_default();
        order_by = over::sort_keys(clauses.order_by.unwrap_or_default())?;
    }
    let limit = Limit {
        rows: clauses.limit,
        offset: clauses.offset,
    };
    let relation = lowering.ordered(relation, order_by, limit, &project)?;
    Ok(relation.then(Operator::Project(project), &place))
}

fn add_all(project: &mut Project, all: Project) {
    if !all.rest.is_empty() {
        project.omitted = all.omitted;
    }
    project.rest.extend(all.rest);
    for mut column in all.columns {
        column.name = free_name(project, &column.name);
        project.columns.push(column);
    }
}

/// As in Flink, a column without an alias gets a number if its name is taken.
fn free_name(project: &Project, name: &str) -> String {
    let numbered = (0..).map(|number| format!("{name}{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    let is_free = |name: &String| project.columns.iter().all(|other| other.name != *name);
    names.find(is_free).unwrap_or_default()
}

/// Applies a condition. Where it bounds a rank, the rank keeps no other rows.
pub(super) fn filtered(mut relation: Relation, condition: &[Term]) -> Relation {
    limit_ranks(&mut relation, &conjuncts(condition));
    relation.filtered((!condition.is_empty()).then(|| scalar_of(condition)))
}

/// Gives ranks the limits that follow from these conditions.
pub(super) fn limit_ranks(relation: &mut Relation, conditions: &[&[Term]]) {
    for part in conditions {
        if let Some((column, _, [_, list @ .., _])) = cut(part, &["IN"]) {
            let numbers = split(list)
                .into_iter()
                .map(|it| text_of(it).text.parse::<usize>().ok());
            if let Some(limit) = numbers
                .collect::<Option<Vec<_>>>()
                .and_then(|it| it.into_iter().max())
            {
                relation.limit_rank(&scalar_of(column), limit);
            }
        }
        let Some((left, operator, right)) = cut(part, &["<", "<=", "=", ">", ">=", "BETWEEN"])
        else {
            continue;
        };
        let (column, number, less) = match (operator.text(), left, right) {
            ("<", column, [number]) | (">", [number], column) => (column, number, 1),
            (
                "=",
                [
                    number @ Term {
                        token: Token::Number(..),
                        ..
                    },
                ],
                column,
            ) => (column, number, 0),
            ("<=" | "=", column, [number]) | (">=", [number], column) => (column, number, 0),
            (_, column, [_, _, number]) if operator.is("BETWEEN") => (column, number, 0),
            _ => continue,
        };
        if let Ok(limit) = number.text().parse::<usize>() {
            relation.limit_rank(&scalar_of(column), limit.saturating_sub(less));
        }
    }
}

/// Replaces the aliases of SELECT by their expressions. Within a call, a name that SELECT reads is
/// a column, and so is any name within an aggregate.
pub(super) fn with_aliases(terms: &[Term], items: &[Item<'_>]) -> Result<Vec<Term>, Refusal> {
    const TERMS_MAX: usize = 20_000;
    let (mut written, mut at, mut in_call_until) = (Vec::new(), 0, 0);
    while let Some(term) = terms.get(at) {
        let is_dot = |at: Option<usize>| {
            at.and_then(|at| terms.get(at))
                .is_some_and(|it| it.token == Token::Period)
        };
        let is_read = || {
            let mut read = items.iter().flat_map(|item| item.terms);
            read.any(|it| it.name() == term.name())
        };
        let is_alone = !is_dot(at.checked_sub(1)) && !is_dot(Some(at + 1));
        let item = items
            .iter()
            .find(|item| item.alias.is_some_and(|it| it.name() == term.name()))
            .filter(|_| is_alone && (at >= in_call_until || !is_read()));
        let call_end = select::call_end(terms, at).filter(|_| !term.is_any(&["AND", "OR", "NOT"]));
        let mut next = at + 1;
        match (item, call_end) {
            (Some(item), None) => {
                written.push(term.sign(Token::LParen));
                written.extend_from_slice(item.terms);
                written.push(term.sign(Token::RParen));
            }
            (_, Some(end)) if at >= in_call_until && has_aggregate(&terms[at..end]) => {
                written.extend_from_slice(&terms[at..end]);
                next = end;
            }
            (_, end) => {
                written.push(term.clone());
                in_call_until = in_call_until.max(end.unwrap_or(0));
            }
        }
        if written.len() > TERMS_MAX {
            let refusal = term.refuse("the clause is too long once its aliases are written out");
            return Err(refusal.suggest("compute them in a subquery"));
        }
        at = next;
    }
    Ok(written)
}

/// In HAVING, a name of GROUP BY hides an alias.
fn with_aliases_unless_grouped(
    having: &[Term],
    items: &[Item<'_>],
    by: &[Term],
) -> Result<Vec<Term>, Refusal> {
    let is_free = |item: &&Item<'_>| {
        by.iter()
            .all(|term| item.alias.and_then(Term::name) != term.name())
    };
    with_aliases(
        having,
        &Vec::from_iter(items.iter().filter(is_free).copied()),
    )
}
