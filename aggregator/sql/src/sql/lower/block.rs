//! Lowers one SELECT, in SQL's order of evaluation:
//!
//! ```text
//! FROM, WHERE -> GROUP BY, HAVING -> OVER, QUALIFY -> DISTINCT -> ORDER BY, LIMIT -> SELECT
//! ```
//!
//! Each step rewrites the expressions of the later steps to read its output columns.

use streamgauge_logical_plan::expression::EXPRESSION_TOKENS_MAX;
use streamgauge_logical_plan::logical::{
    NamedScalar, Operator, Project, Relation, TimeUse, WINDOW_COLUMNS,
};
use streamgauge_logical_plan::syntax::{
    Binding, Expr, Grouping, Item, Kind, Refusal, Select, Selected, TableFunction,
};

use super::Lowering;
use super::condition::conjuncts;
use super::grouping::Grouped;
use super::over::Windowed;
use super::plain::Missing;
use super::query::Target;
use super::sources::Spelling;
use super::star::free_name;

/// Limits on alias expansion: the nodes added to one expression, and the depth of an alias chain.
const ADDED_NODES_MAX: usize = 10_000;
const ALIASES_DEEP_MAX: usize = 50;

impl Lowering<'_> {
    pub fn block(&mut self, select: &mut Select, target: Target<'_>) -> Result<Relation, Refusal> {
        if let Some(relation) = self.with_gaps_filled(select, target)? {
            return Ok(relation);
        }
        while self.join_row_function(select)? {}
        let from = select.from.clone();
        let mut spelling = Spelling::of(&from, self.is_flat);
        let function = self.aggregated_function(select, &spelling);
        let relation = self.from(
            select,
            &mut spelling,
            function.is_some() && from.joins.is_empty(),
        )?;
        self.over_rows(relation, select, &spelling, function.as_ref(), target)
    }

    /// Lowers everything after WHERE.
    fn over_rows(
        &self,
        mut relation: Relation,
        select: &mut Select,
        spelling: &Spelling<'_>,
        function: Option<&TableFunction>,
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        self.spell_clauses(select, spelling, &relation)?;
        if select.is_aggregated() {
            let mut grouped = Grouped::read(select, function, &relation, self)?;
            // With a join, the table function has already set the event time.
            if let Some(window) = grouped
                .window
                .as_ref()
                .filter(|_| function.is_none() || select.from.joins.is_empty())
            {
                match self.is_bounded && !self.is_flat && !window.time.is("_time") {
                    true => relation.go_by_any(&self.scalar(&window.time))?,
                    false => {
                        _ = self.go_by(spelling, &mut relation, &window.time, TimeUse::Exact)?
                    }
                }
            }
            if let Some(aggregate) = grouped.results(select, &relation, target)? {
                return Ok(relation.then(Operator::Aggregate(aggregate), &grouped.word.place()));
            }
            grouped.name_groups();
            let having = select
                .having()
                .map(|it| expanded(it, &grouped.written, true));
            let (names, having) = (names_of(select), having.transpose()?);
            self.expand_outputs(select)?;
            for expr in select.outputs_mut() {
                *expr = grouped.hoist(expr)?;
            }
            let having = having.map(|it| grouped.hoist(&it)).transpose()?;
            relation = self.filtered(grouped.into_subquery(relation)?, having.as_ref());
            return target.named(self.finish(relation, select, spelling, names)?);
        }
        let names = names_of(select);
        self.expand_outputs(select)?;
        target.named(self.finish(relation, select, spelling, names)?)
    }

    /// Rewrites the columns in the clauses after WHERE to their names in the input relation.
    fn spell_clauses(
        &self,
        select: &mut Select,
        spelling: &Spelling<'_>,
        input: &Relation,
    ) -> Result<(), Refusal> {
        let missing = if select.grouping.is_some() {
            Missing::IsRefused
        } else {
            Missing::IsNull
        };
        for item in select.items_mut() {
            item.alias = item
                .alias
                .take()
                .or_else(|| spelling.merged.alias_of(&item.expr));
        }
        select
            .outputs_mut()
            .for_each(|it| *it = spelling.normal(it));
        for item in select.items_mut() {
            let expr = spelling.with_window(&item.expr, missing)?;
            item.replace(expr);
        }
        if let Some(Grouping { by, having, .. }) = &mut select.grouping {
            for expr in by.iter_mut().chain(having) {
                *expr = spelling.with_window(&spelling.normal(expr), missing)?;
            }
            self.write_out_stars(select, input)?;
        }
        if select.is_distinct {
            self.order_by_outputs(select);
        }
        Ok(())
    }

    /// Binds ORDER BY to the output columns of SELECT, the only ones available after DISTINCT.
    fn order_by_outputs(&self, select: &mut Select) {
        let items = Vec::from_iter(select.items().cloned());
        for key in &mut select.tail.order_by {
            *key = key.replaced(|node| {
                let item = match node.binding() {
                    Binding::Alias(position) => items.iter().find(|it| it.position == *position),
                    _ if node.number().is_some()
                        || node.string().is_some()
                        || !self.meaning.state_format.binds_names() =>
                    {
                        None
                    }
                    _ => items.iter().find(|it| it.expr.is_equivalent(node)),
                }?;
                let mut output = node.renamed(&item.name());
                output.bind(Binding::Output);
                Some(if matches!(node.binding(), Binding::Alias(_)) {
                    node.with_root(output)
                } else {
                    output
                })
            });
        }
    }

    /// Expands the aliases in SELECT and in the clauses evaluated after it.
    fn expand_outputs(&self, select: &mut Select) -> Result<(), Refusal> {
        let items = Vec::from_iter(select.items().cloned());
        expand_all(select.outputs_mut(), &items, true)
    }

    /// The window table function in FROM, if the aggregation can assign the windows itself, and so
    /// keep each row only once. That is always the case in a flat query.
    fn aggregated_function(
        &self,
        select: &Select,
        spelling: &Spelling<'_>,
    ) -> Option<TableFunction> {
        let mut function = select
            .grouping
            .as_ref()
            .and(select.from.table.windows())?
            .clone();
        for expr in function
            .partition_by
            .iter_mut()
            .chain([&mut function.window.time])
        {
            *expr = spelling.normal(expr);
        }
        (self.is_flat || self.groups_by_windows(select, spelling)).then_some(function)
    }

    /// True if GROUP BY has the window bounds of the only table, and no per-row expression reads
    /// them.
    fn groups_by_windows(&self, select: &Select, spelling: &Spelling<'_>) -> bool {
        let by = Vec::from_iter(
            select
                .keys()
                .iter()
                .map(|it| spelling.normal(self.without_parentheses(it))),
        );
        let has_bounds = WINDOW_COLUMNS[..2]
            .iter()
            .all(|name| by.iter().any(|it| it.is(name)));
        let is_aggregate = |it: &&Expr| {
            it.is_aggregate() || it.call_and_window().is_some_and(|it| it.0.is_aggregate())
        };
        let calls = select.results().flat_map(Expr::nodes).filter(is_aggregate);
        let arguments = calls
            .flat_map(Expr::operands)
            .filter(|it| !matches!(it.kind(), Kind::Window { .. }));
        let mut over_rows = arguments
            .chain(&select.predicate)
            .chain(by.iter().filter(|it| it.name().is_none()));
        let has_subquery = select.has_subquery() || select.from.table.subquery().is_some();
        has_bounds
            && !over_rows.any(|it| it.has_keyword(&WINDOW_COLUMNS))
            && select.from.joins.is_empty()
            && !has_subquery
    }

    /// Lowers everything after HAVING. `names` holds the names of the SELECT items.
    fn finish(
        &self,
        mut relation: Relation,
        select: &mut Select,
        spelling: &Spelling<'_>,
        names: Vec<String>,
    ) -> Result<Relation, Refusal> {
        let (place, mut project, mut names) =
            (select.word.place(), Project::default(), names.into_iter());
        let mut windowed = Windowed::new(&std::mem::take(&mut select.windows), self)?;
        for expr in select.outputs_mut() {
            *expr = windowed.extract(expr)?;
        }
        for column in &select.selected {
            match column {
                Selected::All(star) => self.add_star(&mut project, star, &relation, spelling)?,
                Selected::One(item) => {
                    let name = names.next().unwrap_or_default();
                    let name = if item.alias.is_some() {
                        name
                    } else {
                        free_name(&project, &name)
                    };
                    project
                        .columns
                        .push(NamedScalar::new(name, self.scalar(&item.expr)));
                }
            }
        }
        relation = self.filtered(windowed.apply(relation)?, select.qualify.as_ref());
        if select.is_distinct {
            relation = self.distinct(
                relation.then(Operator::Project(project), &place),
                &select.word,
            )?;
            project = self.all_of(&relation, &place);
        }
        Ok(self
            .ordered(relation, &select.tail, &project)?
            .then(Operator::Project(project), &place))
    }

    /// Adds a filter for a condition. If it bounds a rank, the rank gets that bound as its limit.
    pub fn filtered(&self, mut relation: Relation, condition: Option<&Expr>) -> Relation {
        self.limit_ranks(&mut relation, &conjuncts(condition));
        relation.filtered(condition.map(|it| self.scalar(it)))
    }

    /// Sets the limits of ranks from conditions on their rank columns, such as `rank <= 10`.
    pub(super) fn limit_ranks(&self, relation: &mut Relation, conditions: &[Expr]) {
        let count = |number: &Expr| {
            self.without_parentheses(number)
                .number()?
                .parse::<usize>()
                .ok()
        };
        for part in conditions {
            let (column, limit) = match (part.operator(), &part.operands()[..]) {
                ("IN", &[column, list]) => {
                    let numbers: Option<Vec<_>> = list.operands().into_iter().map(count).collect();
                    (column, numbers.and_then(|it| it.into_iter().max()))
                }
                ("<", &[column, number]) | (">", &[number, column]) => {
                    (column, count(number).map(|it| it.saturating_sub(1)))
                }
                ("=" | ">=", &[number, column]) if count(number).is_some() => {
                    (column, count(number))
                }
                ("<=" | "=", &[column, number]) | ("BETWEEN", &[column, _, number]) => {
                    (column, count(number))
                }
                _ => continue,
            };
            if let Some(limit) = limit {
                relation.limit_rank(&self.scalar(column), limit);
            }
        }
    }
}

fn names_of(select: &Select) -> Vec<String> {
    select.items().map(Item::name).collect()
}

/// Replaces the aliases in an expression by the items that they name. A [`Binding::Result`] stays
/// unless `is_final`.
pub(super) fn expanded(expr: &Expr, items: &[Item], is_final: bool) -> Result<Expr, Refusal> {
    let (mut expr, mut added) = (expr.clone(), 0);
    for _ in 0..ALIASES_DEEP_MAX {
        let before = added;
        expr = expr.replaced(|node| {
            let ((Binding::Alias(position), _) | (Binding::Result(position), true)) =
                (node.binding(), is_final)
            else {
                return None;
            };
            let item = items
                .iter()
                .find(|it| it.position == *position && added <= ADDED_NODES_MAX)?;
            added += item.expr.nodes().count();
            Some(node.with_root(node.word().nested(item.expr.clone())))
        });
        if added == before {
            return Ok(expr);
        } else if added > ADDED_NODES_MAX || expr.height() > EXPRESSION_TOKENS_MAX {
            break;
        }
    }
    Err(too_many_aliases(&expr))
}

/// Applies [`expanded`] to several expressions, with a shared limit on the added nodes.
pub(super) fn expand_all<'e>(
    all: impl IntoIterator<Item = &'e mut Expr>,
    items: &[Item],
    is_final: bool,
) -> Result<(), Refusal> {
    let mut added = 0;
    for expr in all {
        let written = std::mem::replace(expr, expanded(expr, items, is_final)?);
        added += expr.nodes().count() - written.nodes().count();
        if added > 2 * ADDED_NODES_MAX {
            return Err(too_many_aliases(&written));
        }
    }
    Ok(())
}

fn too_many_aliases(expr: &Expr) -> Refusal {
    let refusal = expr.refuse(
        "the clause is too long once its aliases are written out, or these name each other",
    );
    refusal.suggest("compute them in a subquery")
}
