//! Resolves each name of a script once: tables and views, columns, aliases and outer values.
//!
//! `scope.rs` finds the table of a column, and `aliases.rs` decides between a column and an alias.
//! The result is a [`Binding`] in the syntax tree. An unknown name is bound as a column of its own
//! SELECT, and the compiler reports it.

mod aliases;
mod durations;
mod samples;
mod scope;
mod shorthands;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use streamgauge_logical_plan::syntax::{
    Binding, Body, Definition, Edits, Expr, Kind, Named, Query, Refusal, Script, Select, Subquery,
    View,
};

use super::meaning::Meaning;
use aliases::{Aliases, Clause, Position};
pub use samples::Samples;
use scope::{Input, Scope};

/// The binder's output, other than the bindings in the syntax tree.
#[derive(Default)]
pub(crate) struct Findings {
    /// Edits to the SQL text so that a job, which has no samples, resolves it in the same way.
    pub edits: Edits,
    /// The schemaless topics whose fields could affect how a name is resolved.
    pub topics: BTreeSet<String>,
    /// The (topic, field) pairs for names that resolve to something else because the topic's sample
    /// lacks the field.
    pub absent: BTreeSet<(String, String)>,
    /// The entries of `absent` that resolved to an alias, or to a field in another letter case.
    pub substituted: BTreeSet<(String, String)>,
    /// The schemaless topic whose fields make up all columns of the last query, as with `*`.
    pub topic_of_star: Option<String>,
}

struct Binder<'b> {
    meaning: &'b Meaning,
    /// The sampled fields of the topics; `None` when binding a job.
    samples: Option<&'b Samples>,
    known: Vec<Definition>,
    views: Vec<View>,
    /// The columns of each view bound so far, by view number.
    view_columns: BTreeMap<usize, Input>,
    /// The scopes of the enclosing SELECTs, outermost first.
    scopes: Vec<Scope>,
    outer_values: usize,
    durations: Vec<Range<usize>>,
    findings: Findings,
    warnings: Vec<Refusal>,
}

/// Resolves all names in a script. `samples` is `None` for a job.
pub(super) fn bind(script: &mut Script, meaning: &Meaning, samples: Option<&Samples>) -> Findings {
    let mut binder = Binder {
        meaning,
        samples,
        known: Vec::new(),
        views: std::mem::take(&mut script.views),
        view_columns: BTreeMap::new(),
        scopes: Vec::new(),
        outer_values: 0,
        durations: Vec::new(),
        findings: Findings::default(),
        warnings: Vec::new(),
    };
    for statement in &mut script.queries {
        for definition in &script.definitions[binder.known.len()..statement.known] {
            binder.define(definition.clone());
        }
        let result = binder.query(
            &mut statement.query,
            samples.is_some() && statement.target.is_none(),
        );
        let topics = result
            .topics
            .filter(|it| it.len() == 1 && result.columns.is_empty());
        binder.findings.topic_of_star = topics.and_then(|mut it| it.pop());
    }
    (script.views, script.durations) = (binder.views, binder.durations);
    script.settings.warnings.extend(binder.warnings);
    binder.findings
}

impl Binder<'_> {
    fn define(&mut self, definition: Definition) {
        if let Named::View(number) = definition.1
            && !self.view_columns.contains_key(&number)
        {
            let mut view = self.views[number].clone();
            let columns = self.query(&mut view.query, false).renamed(&view.columns);
            self.view_columns.insert(number, columns);
            self.views[number] = view;
        }
        self.known.push(definition);
    }

    /// Binds a query and returns its columns. `is_shown` is true for an ad hoc query's final
    /// result.
    fn query(&mut self, query: &mut Query, is_shown: bool) -> Input {
        query.has_types = self
            .known
            .iter()
            .any(|(_, it)| matches!(it, Named::Table(_)));
        match &mut query.body {
            Body::Select(select) => self.select(select, is_shown).unwrap_or_else(|refusal| {
                query.body = Body::Invalid(refusal);
                Input::default()
            }),
            Body::Values(rows) => {
                self.within(Vec::new(), |this| {
                    rows.iter_mut().flatten().for_each(|it| this.value(it))
                });
                Input::closed(
                    (1..=rows.first().map_or(0, Vec::len)).map(|it| format!("column{it}")),
                )
            }
            // A trailing ORDER BY needs no binding, since it names the query's result columns.
            Body::Nested(query) | Body::Ordered(query, _) => self.query(query, false),
            Body::With(views, query) => {
                let before = self.known.len();
                for (name, view) in views.drain(..) {
                    self.views.push(view);
                    self.define((name, Named::View(self.views.len() - 1)));
                }
                let result = self.query(query, is_shown);
                self.known.truncate(before);
                result
            }
            Body::SetOperations(operands) => {
                let results = Vec::from_iter(
                    operands
                        .iter_mut()
                        .map(|it| self.query(&mut it.query, false)),
                );
                results.into_iter().next().unwrap_or_default()
            }
            Body::Invalid(_) => Input::default(),
        }
    }

    fn select(&mut self, select: &mut Select, is_shown: bool) -> Result<Input, Refusal> {
        let inputs = self.from(&mut select.from)?;
        self.keep_distinct_names(select);
        let mut result = self.result_of(select, &inputs)?;
        let (merged, has_joins) = (
            select
                .from
                .joins
                .iter()
                .flat_map(|it| it.using.clone())
                .collect(),
            inputs.len() > 1,
        );
        self.scopes.push(Scope {
            inputs,
            merged,
            has_joins,
            captured: Vec::new(),
        });
        let expanded = self.expand_shorthands(select, is_shown);
        for join in &mut select.from.joins {
            let all = [
                &mut join.on,
                &mut join.match_condition,
                &mut join.table.as_of,
            ];
            all.into_iter().flatten().for_each(|it| self.value(it));
        }
        self.find_shared_fields(select);
        let aliases = self.clauses(select);
        self.group_by_nested(select);
        if is_shown {
            self.order_by_amounts(select);
        }
        let differences = select
            .items()
            .filter_map(|it| Some((it.name(), aliases.differences.get(&it.position)?.clone())));
        result.differences.extend(differences);
        self.scopes.pop();
        expanded.map(|()| result)
    }

    fn clauses(&mut self, select: &mut Select) -> Aliases {
        let mut found = self.aliases_of(select);
        for item in select.items_mut() {
            let name = item.name();
            self.expression(&mut item.expr, &found, found.clause_of_item(item.position));
            // Add an alias, so that the column keeps the letter case written in SELECT.
            if item.expr.is_column()
                && item.name() != name
                && item.name().eq_ignore_ascii_case(&name)
            {
                self.findings.edits.add_alias(&item.expr, &name);
                item.alias = Some(item.expr.word().named(&name));
            }
            let difference = self.difference_in(&item.expr, &found);
            found
                .differences
                .extend(difference.map(|it| (item.position, it)));
        }
        let aliases = &found;
        select
            .predicate
            .iter_mut()
            .for_each(|it| self.expression(it, aliases, Clause::Rows));
        if let Some(grouping) = &mut select.grouping {
            grouping
                .by
                .iter_mut()
                .for_each(|it| self.expression(it, aliases, Clause::Rows));
            grouping
                .having
                .iter_mut()
                .for_each(|it| self.expression(it, aliases, Clause::Having));
        }
        for (_, window) in &mut select.windows {
            self.expression(window, aliases, Clause::Select);
        }
        select
            .qualify
            .iter_mut()
            .for_each(|it| self.expression(it, aliases, Clause::Output));
        for key in select.tail.order_by.iter_mut().flat_map(Expr::operands_mut) {
            match self.output_named(key, aliases) {
                Some(position) => {
                    *key = key.unnested().clone();
                    key.bind(Binding::Alias(position));
                }
                None => self.expression(key, aliases, Clause::Output),
            }
        }
        found
    }

    /// Binds an expression in which aliases are not visible.
    fn value(&mut self, expr: &mut Expr) {
        self.expression(expr, &Aliases::default(), Clause::Rows);
    }

    fn expression(&mut self, expr: &mut Expr, aliases: &Aliases, clause: Clause) {
        self.node(
            expr,
            aliases,
            Position {
                clause,
                is_in_call: false,
            },
        );
    }

    fn node(&mut self, expr: &mut Expr, aliases: &Aliases, position: Position) {
        if *expr.binding() != Binding::None {
            return;
        }
        if expr.is_column() {
            return match self.alias(expr, aliases, position) {
                Some(binding) => expr.bind(binding),
                None => self.column(expr),
            };
        }
        if let Some(level) = self.level_of_outer_aggregate(expr) {
            *expr = expr.replaced(|it| it.is_column().then(|| self.disambiguated(it)));
            return self.capture(expr, level);
        }
        let inner = self.position_within(expr, position);
        if let Kind::Subquery(subquery) = expr.kind_mut() {
            self.subquery(subquery, aliases, inner);
        }
        let is_over_aggregate = expr
            .call_and_window()
            .is_some_and(|(call, _)| call.is_aggregate());
        for operand in expr.operands_mut() {
            let is_argument = is_over_aggregate && !matches!(operand.kind(), Kind::Window { .. });
            let clause = match is_argument {
                true if operand.is_column() => Clause::OverArgument,
                true => Clause::Select,
                false => inner.clause,
            };
            self.node(operand, aliases, Position { clause, ..inner });
        }
        if let Some(rewritten) = self.with_durations(expr, aliases) {
            *expr = rewritten.with_span(expr.span());
        }
        self.warnings
            .extend(format_of_other_dialect(expr).or_else(|| truncated_literal(expr)));
    }

    /// Binds a subquery, and then the outer values that it references in the current SELECT.
    fn subquery(
        &mut self,
        subquery: &mut Subquery,
        aliases: &Aliases,
        position: Position,
    ) -> Input {
        let result = self.query(&mut subquery.query, false);
        subquery.outer = self
            .scopes
            .last_mut()
            .map(|it| std::mem::take(&mut it.captured))
            .unwrap_or_default();
        subquery.outer.sort_by_key(|(_, value)| value.span().start);
        for (_, value) in &mut subquery.outer {
            self.node(value, aliases, position);
        }
        result
    }

    /// Runs `step` in a new scope that contains `inputs`.
    fn within<T>(&mut self, inputs: Vec<Input>, step: impl FnOnce(&mut Self) -> T) -> T {
        self.scopes.push(Scope {
            inputs,
            has_joins: true,
            ..Scope::default()
        });
        let outcome = step(self);
        self.scopes.pop();
        outcome
    }
}

/// Warns about `date_format(t, '%H:%M')`, which would print the percent signs literally.
fn format_of_other_dialect(call: &Expr) -> Option<Refusal> {
    let format = call
        .calls(&["date_format"])
        .then(|| call.operands().pop())??;
    let has_conversion = format
        .string()?
        .split('%')
        .skip(1)
        .any(|it| it.starts_with(char::is_alphabetic));
    has_conversion.then(|| {
        format
            .refuse(
                "date_format takes a pattern such as 'HH:mm'; help: for one with %, call strftime",
            )
            .ambiguous()
    })
}

/// Warns about `TIMESTAMP '… 10:00:00.000250'`, which is truncated to milliseconds.
fn truncated_literal(literal: &Expr) -> Option<Refusal> {
    let is_time = matches!(literal.kind(), Kind::Literal)
        && literal.word().is_any(&["TIMESTAMP", "TIMESTAMPTZ"]);
    let text = is_time.then(|| literal.text().text)?;
    let digits = text
        .rsplit_once('.')?
        .1
        .bytes()
        .take_while(u8::is_ascii_digit);
    digits.skip(3).any(|it| it != b'0').then(|| {
        literal.refuse("a TIMESTAMP literal is cut to milliseconds; help: to compare all digits, write only the string").ambiguous()
    })
}
