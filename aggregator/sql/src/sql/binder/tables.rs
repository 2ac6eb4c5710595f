//! Binds FROM, and derives the columns of its tables and of a SELECT.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use streamgauge_logical_plan::declaration::{COLUMNS_MAX, INPUTS_MAX};
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_logical_plan::syntax::{
    Expr, FromClause, Item, Kind, Named, Recognize, Refusal, Select, Selected, Star, Table,
    TableSource, UnnestClause, find_definition,
};

use super::Binder;
use super::aliases::{Aliases, Clause, Position};
use super::scope::{Input, Presence, Scope};

impl Binder<'_> {
    pub(super) fn from(&mut self, from: &mut FromClause) -> Result<Vec<Input>, Refusal> {
        let mut inputs = Vec::new();
        let mut recognize = from.recognize.as_mut();
        for table in
            std::iter::once(&mut from.table).chain(from.joins.iter_mut().map(|it| &mut it.table))
        {
            let sees_tables = table.is_lateral || table.unnest().is_some();
            let before = if sees_tables {
                inputs.clone()
            } else {
                Vec::new()
            };
            let mut input = self.within(before, |this| this.source(table));
            [input.alias, input.name] = table.names().map(str::to_owned);
            if let Some(function) = &mut table.function {
                for expr in function
                    .partition_by
                    .iter_mut()
                    .chain([&mut function.window.time])
                {
                    self.over_records(expr, &input, &[]);
                }
                Rc::make_mut(&mut input.columns).extend(WINDOW_COLUMNS.map(str::to_owned));
            }
            input = input.renamed(&table.columns);
            [input.alias, input.name] = table.names().map(str::to_owned);
            inputs.push(match recognize.take() {
                Some(recognize) => self.recognize(recognize, &input)?,
                None => input,
            });
        }
        Ok(inputs)
    }

    fn source(&mut self, table: &mut Table) -> Input {
        match &mut table.source {
            TableSource::Named(name, declared) => match find_definition(&self.known, &name.text) {
                Some((_, Named::View(number))) => {
                    table.source = TableSource::View(*number);
                    self.source(table)
                }
                Some((_, Named::Table(found))) => {
                    *declared = Some(Rc::clone(found));
                    let scalars = found.columns.iter().filter(|it| it.is_scalar());
                    Input {
                        scalars: Rc::new(scalars.map(|it| it.name.clone()).collect()),
                        ..Input::default().renamed(&Vec::from_iter(
                            found.columns.iter().map(|it| it.name.clone()),
                        ))
                    }
                }
                _ => Input {
                    topics: Some(vec![name.text.clone()]),
                    ..Input::default()
                },
            },
            TableSource::View(number) => self.view_columns.get(number).cloned().unwrap_or_default(),
            TableSource::Query(subquery) => self.subquery(
                subquery,
                &Aliases::default(),
                Position {
                    clause: Clause::Rows,
                    is_in_call: false,
                },
            ),
            TableSource::Unnest(UnnestClause { list, .. }) | TableSource::Series(list) => {
                self.value(list);
                Input::closed([table.alias.clone(), "ordinality".to_owned()])
            }
            TableSource::OneRow => Input::closed([]),
        }
    }

    fn recognize(&mut self, recognize: &mut Recognize, input: &Input) -> Result<Input, Refusal> {
        let variables =
            Vec::from_iter(recognize.pattern.sequence.iter().map(|it| it.name.as_str()));
        for expr in recognize
            .partition_by
            .iter_mut()
            .map(|it| &mut it.expr)
            .chain([&mut recognize.time])
        {
            self.over_records(expr, input, &[]);
        }
        for expr in recognize
            .conditions
            .values_mut()
            .chain(recognize.measures.iter_mut().map(|it| &mut it.expr))
        {
            self.over_records(expr, input, &variables);
            expr.columns()
                .try_for_each(|it| check_case(it, &variables))?;
        }
        let columns = recognize
            .partition_by
            .iter()
            .chain(&recognize.measures)
            .map(Item::name);
        let alias = recognize.alias.clone().unwrap_or_default();
        Ok(Input {
            name: alias.clone(),
            alias,
            ..Input::closed(columns)
        })
    }

    /// Binds an expression with only `input` in scope. A pattern variable takes the place of the
    /// table name, so the path in `A.t.x` begins with the field `t`.
    fn over_records(&mut self, expr: &mut Expr, input: &Input, variables: &[&str]) {
        let alone = Scope {
            inputs: vec![input.clone()],
            ..Scope::default()
        };
        let around = std::mem::replace(&mut self.scopes, vec![alone]);
        *expr = expr.replaced(|node| {
            let (is_variable, mut column) =
                (variables.contains(node.names().first()?), node.clone());
            match is_variable {
                true => {
                    *column.kind_mut() = Kind::Column {
                        is_field: !self.meaning.state_format.is_legacy(),
                    }
                }
                false => self.column(&mut column),
            }
            Some(column)
        });
        self.scopes = around;
    }

    /// Finds the fields of a `*` whose names are ambiguous, and makes them explicit columns.
    /// Otherwise each row would number duplicate names separately, and a NULL would shift the next
    /// table's value into its place.
    pub(super) fn find_shared_fields(&mut self, select: &mut Select) {
        let Some(scope) = self.scopes.last().filter(|it| it.has_joins) else {
            return;
        };
        let is_in = |star: &Star, input: &Input| {
            star.table
                .as_ref()
                .is_none_or(|it| it.name() == input.alias)
        };
        let is_starred = |input: &&Input| {
            select
                .selected
                .iter()
                .any(|it| matches!(it, Selected::All(star) if is_in(star, input)))
        };
        let starred = Vec::from_iter(scope.inputs.iter().filter(is_starred));
        let named = Vec::from_iter(
            select
                .items()
                .filter(|it| it.alias.is_none())
                .map(Item::name),
        );
        self.findings.topics.extend(
            starred
                .iter()
                .flat_map(|it| it.topics.iter().flatten())
                .cloned(),
        );
        if self.samples.is_none() && starred.iter().filter(|it| it.is_open()).count() > 1 {
            self.warnings.push(select.word.refuse(
                "* numbers a field that several topics have only in the rows where all have it; \
                 help: name the columns, or declare the tables",
            ));
        }
        if let ([only], None) = (&starred[..], self.samples)
            && only.is_open()
        {
            let is_of_other = |it: &&Item| match it.expr.names()[..] {
                [table, name] => table != only.alias && !scope.merged.iter().any(|it| it == name),
                _ => false,
            };
            let others = select
                .items()
                .filter(|it| it.alias.is_none())
                .filter(is_of_other);
            self.warnings.extend(others.take(1).map(|it| {
                it.expr.refuse(format!(
                    "this column replaces a field '{}' of {}.*, if there is one; help: name it \
                     with AS",
                    it.name(),
                    only.alias
                ))
            }));
        }
        let is_shared = |name: &&String| {
            let owners = starred
                .iter()
                .filter(|it| self.presence(it, name) <= Presence::Sampled);
            !scope.merged.contains(name) && (named.contains(name) || owners.count() > 1)
        };
        // If any field is ambiguous, make the others columns too, so that all keep their order.
        let sampled = Vec::from_iter(starred.iter().filter_map(|it| self.sampled(it)).flatten());
        let takes_all = sampled.len() <= COLUMNS_MAX / 2 && sampled.iter().any(is_shared);
        let is_taken =
            |name: &&String| is_shared(name) || takes_all && !scope.merged.contains(name);
        for selected in &mut select.selected {
            let Selected::All(star) = selected else {
                continue;
            };
            let own = starred
                .iter()
                .filter(|it| is_in(star, it) && !it.alias.is_empty());
            let is_single = |it: &&&Input| it.topics.as_ref().is_some_and(|it| it.len() == 1);
            let fields = own.filter(is_single).flat_map(|input| {
                let names = self
                    .sampled(input)
                    .into_iter()
                    .flatten()
                    .filter(|it| !input.columns.contains(*it));
                Vec::from_iter(
                    names
                        .filter(is_taken)
                        .map(|name| star.word.column_of(&input.alias, name)),
                )
            });
            star.shared = fields.take(COLUMNS_MAX).collect();
        }
    }

    /// Keeps a field's original name where its simplified name would clash with another column.
    pub(super) fn keep_distinct_names(&self, select: &mut Select) {
        let mut counts = BTreeMap::<_, usize>::new();
        select
            .items()
            .for_each(|it| *counts.entry(it.name()).or_default() += 1);
        for item in select.items_mut() {
            let Some(field) = item.simplified_field() else {
                continue;
            };
            if counts[&item.name()] > 1
                && !counts.contains_key(&field)
                && self.meaning.corrects(&item.expr)
            {
                item.alias = Some(item.expr.word().named(&field));
                counts.insert(field, 1);
            }
        }
    }

    /// Derives the result columns of a SELECT over `inputs`.
    pub(super) fn result_of(&self, select: &Select, inputs: &[Input]) -> Result<Input, Refusal> {
        let mut result = Input::closed(select.items().map(Item::name));
        result.simplified.extend(
            select
                .items()
                .filter_map(|it| Some((it.simplified_field()?, it.name()))),
        );
        // A column name that `*` yields more than once gets a numeric suffix.
        let mut seen = BTreeSet::new();
        let is_merged = |name: &String| {
            select
                .from
                .joins
                .iter()
                .any(|it| it.is_natural || it.using.contains(name))
        };
        for selected in &select.selected {
            let Selected::All(star) = selected else {
                continue;
            };
            let is_meant = |it: &&Input| {
                star.table
                    .as_ref()
                    .is_none_or(|table| [&*it.alias, &it.name].contains(&table.name()))
            };
            if let Some(table) = star
                .table
                .as_ref()
                .filter(|_| !inputs.iter().any(|it| is_meant(&it)))
                && self.meaning.corrects(&table.column(table.name()))
            {
                let name = table.text();
                let refusal = table.refuse(format!("FROM has no table {name}"));
                return Err(refusal.suggest(format!(
                    "select an object whole, or name its members, as in {name}.member"
                )));
            }
            for input in inputs.iter().filter(is_meant) {
                let is_excluded = |name: &str| {
                    star.excluded
                        .iter()
                        .map(Expr::names)
                        .any(|it| it == [name] || it == [&input.alias, name])
                };
                let columns = Rc::make_mut(&mut result.columns);
                columns.extend(input.columns.iter().filter(|it| !is_excluded(it)).cloned());
                let names = BTreeSet::from_iter(
                    input
                        .columns
                        .iter()
                        .chain(self.sampled(input).unwrap_or_default()),
                );
                for name in names
                    .into_iter()
                    .filter(|it| !is_excluded(it) && !is_merged(it))
                {
                    if !seen.insert(name) && columns.len() < COLUMNS_MAX {
                        let free = (0..)
                            .map(|number| format!("{name}{number}"))
                            .find(|it| !columns.contains(it));
                        columns.extend(free);
                    }
                }
                result.differences.extend(input.differences.clone());
                if inputs.len() == 1 {
                    result.simplified.extend(input.simplified.clone());
                }
                // Drop the topics if columns are excluded, since a sample would still have them.
                let topics = input
                    .topics
                    .clone()
                    .filter(|it| it.is_empty() || star.excluded.is_empty());
                result.topics = result
                    .topics
                    .zip(topics)
                    .map(|(a, b)| [a, b].concat())
                    .filter(|it| it.len() <= INPUTS_MAX);
            }
        }
        Ok(result)
    }
}

/// Rejects `a.price` written for the variable in `A.price`. As a field it would silently be NULL.
fn check_case(column: &Expr, variables: &[&str]) -> Result<(), Refusal> {
    if let [name, _, ..] = column.names()[usize::from(column.is_qualified())..]
        && !variables.contains(&name)
        && let Some(meant) = variables.iter().find(|it| it.eq_ignore_ascii_case(name))
    {
        let refusal = column.refuse(format!("PATTERN has no variable '{name}'"));
        return Err(refusal.suggest(format!("did you mean '{meant}'?")));
    }
    Ok(())
}
