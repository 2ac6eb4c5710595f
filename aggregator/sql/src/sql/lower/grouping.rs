//! Analyses GROUP BY, and builds an aggregation as the input of the remaining clauses. `select.rs`
//! builds the kind of aggregation that writes a job's results directly.

use streamgauge_logical_plan::declaration::COLUMNS_MAX;
use streamgauge_logical_plan::logical::{
    Aggregate, Firing, NamedScalar, Operator, Relation, Scalar, WINDOW_COLUMNS,
};
use streamgauge_logical_plan::syntax::{
    Binding, Expr, Item, Kind, Refusal, Select, TableFunction, WindowCall, WindowFunction, Word,
};

use super::Lowering;
use super::group_keys::as_key;
use super::grouping_sets::{GroupingSets, is_grouping};
use super::window::{declared, group_window};

/// The groups and the window of a SELECT.
#[derive(Clone, Debug)]
pub(super) struct Grouped<'l> {
    pub lowering: &'l Lowering<'l>,
    pub word: Word,
    pub groups: Vec<Group>,
    pub window: Option<WindowCall>,
    offset_ms: i64,
    /// True if the window comes from a table function in FROM rather than from GROUP BY.
    has_window_columns: bool,
    /// The aggregates that [`Grouped::hoist`] has found.
    hoisted: Vec<NamedScalar>,
    /// The grouping sets of GROUP BY. `None` with the legacy planner.
    pub sets: Option<GroupingSets>,
    /// In a join: the first expression that qualifies a key column differently from GROUP BY.
    pub respelled: Option<Expr>,
    /// The SELECT items before requalification, used to name keys and expand aliases in HAVING.
    pub written: Vec<Item>,
}

/// A column of GROUP BY.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub key: Expr,
    /// The column's name in the result. Empty until the SELECT list has been processed.
    pub name: String,
}

impl<'l> Grouped<'l> {
    /// Collects the group keys and the window of a SELECT. `function` is the table function in
    /// FROM, if it defines the aggregation's window.
    pub fn read(
        select: &mut Select,
        function: Option<&TableFunction>,
        input: &Relation,
        lowering: &'l Lowering<'l>,
    ) -> Result<Grouped<'l>, Refusal> {
        if let Some((_, star)) = select.star() {
            return Err(star
                .word
                .refuse("* cannot be combined with aggregates")
                .suggest("name the columns"));
        }
        let word = select
            .grouping
            .as_ref()
            .map_or(&select.word, |it| &it.word)
            .clone();
        let sets = lowering.grouping_sets(select, input, &word)?;
        let keys = sets.as_ref().map_or(select.keys(), |it| &it.keys).to_vec();
        if sets.as_ref().is_some_and(GroupingSets::has_several) {
            // Treat a selected number that is also a key as that key: it is NULL in sets without
            // it.
            let is_key = |item: &&mut Item| keys.iter().any(|it| it.is_spelled_as(&as_key(item)));
            (select.items_mut().filter(is_key)).for_each(|item| item.replace(as_key(item)));
        }
        let mut grouped = Grouped {
            lowering,
            word,
            groups: Vec::new(),
            window: function.map(|it| it.window.clone()),
            offset_ms: function.map_or(0, |it| it.offset_ms),
            has_window_columns: function.is_some(),
            hoisted: Vec::new(),
            sets,
            respelled: None,
            written: select.items().cloned().collect(),
        };
        if !lowering.is_legacy() && !lowering.is_flat && input.scope().len() > 1 {
            let mut respell = |expr: &mut Expr| {
                let old = std::mem::replace(expr, lowering.spelled_as_keys(expr, &keys));
                if !old.is_spelled_as(expr) {
                    grouped.respelled.get_or_insert(old);
                }
            };
            select.outputs_mut().for_each(&mut respell);
            select
                .grouping
                .iter_mut()
                .flat_map(|it| &mut it.having)
                .for_each(respell);
        }
        grouped.add_keys(&keys)?;
        function.map_or(Ok(()), |it| grouped.check_partitions(it))?;
        Ok(grouped)
    }

    fn add_keys(&mut self, keys: &[Expr]) -> Result<(), Refusal> {
        if keys.len() > COLUMNS_MAX {
            return Err(self
                .word
                .refuse(format!("GROUP BY has more than {COLUMNS_MAX} columns")));
        }
        for key in keys {
            if key
                .word()
                .is_any(&["GROUPING", "ROLLUP", "CUBE", "ALL", "DISTINCT"])
                && matches!(key.kind(), Kind::Call | Kind::Other)
            {
                let name = key.word().text().to_ascii_uppercase();
                return Err(key.refuse(format!("{name} is not supported in GROUP BY")));
            } else if key.number().is_some() {
                return Err(key
                    .refuse("GROUP BY takes no positions")
                    .suggest("name the column"));
            } else if let Some(found) = group_window(key)? {
                if self.window.replace(found).is_some() {
                    return Err(key.refuse("there can be only one window"));
                }
            } else if !self.is_window_column(key) && self.group_of(key).is_none() {
                self.groups.push(Group {
                    key: key.clone(),
                    name: String::new(),
                });
            }
        }
        if self.has_window_columns
            && !WINDOW_COLUMNS[..2]
                .iter()
                .all(|name| keys.iter().any(|it| it.is(name)))
        {
            let refusal = self
                .word
                .refuse("GROUP BY needs both window_start and window_end");
            return Err(refusal.suggest("without them, a group would never be complete"));
        }
        Ok(())
    }

    fn is_window_column(&self, expr: &Expr) -> bool {
        self.has_window_columns && WINDOW_COLUMNS.iter().any(|it| expr.is(it))
    }

    /// Checks that the PARTITION BY of a SESSION function has the same columns as GROUP BY, since
    /// sessions are formed per group.
    fn check_partitions(&self, function: &TableFunction) -> Result<(), Refusal> {
        let (window, partitions) = (&function.window, &function.partition_by);
        let are_groups = partitions.len() == self.groups.len()
            && partitions.iter().all(|it| self.group_of(it).is_some());
        if window.kind != WindowFunction::Session || are_groups {
            return Ok(());
        }
        let columns = Vec::from_iter(self.groups.iter().map(|it| it.key.text().text));
        let refusal = window.name.refuse(
            "the sessions are formed for each group, but PARTITION BY and GROUP BY have different \
             columns",
        );
        Err(refusal.suggest(match columns.as_slice() {
            [] => "leave out PARTITION BY".to_string(),
            [column] => format!("write PARTITION BY {column} after the table's name"),
            columns => format!(
                "write PARTITION BY ({}) after the table's name",
                columns.join(", ")
            ),
        }))
    }

    pub fn group_of(&self, expr: &Expr) -> Option<&Group> {
        self.groups
            .iter()
            .find(|group| self.lowering.is_same(expr, &group.key))
    }

    /// Finds the group whose key matches an expression node. For `is_alone`, see
    /// [`Expr::rewritten`].
    pub fn group_at(&self, node: &Expr, is_alone: bool) -> Option<&Group> {
        let is_key =
            matches!(node.kind(), Kind::SortKey { .. }) || *node.binding() == Binding::Output;
        // Earlier planners matched a key with operators only if no other operator was adjacent.
        let is_delimited =
            is_alone || matches!(node.kind(), Kind::Column { .. } | Kind::Call | Kind::Access);
        let mut groups = self.groups.iter().filter(|_| !is_key);
        groups
            .clone()
            .find(|it| is_delimited && node.is_spelled_as(&it.key))
            .or_else(|| {
                let group = groups
                    .find(|it| !matches!(node.kind(), Kind::Nested) && node.is_equivalent(&it.key));
                group.filter(|_| !node.is_constant() && self.lowering.meaning.corrects(node))
            })
    }

    /// True if this aggregation has no window of its own, but groups by its input's window.
    pub fn is_per_window(&self, input: &Relation) -> bool {
        let keys = match &self.sets {
            Some(sets) => Vec::from_iter(sets.common_keys().map(|it| self.lowering.scalar(it))),
            None => Vec::from_iter(self.groups.iter().map(|it| self.lowering.scalar(&it.key))),
        };
        self.window.is_none() && input.is_per_window(keys.iter())
    }

    pub fn aggregate(&self, columns: Vec<NamedScalar>) -> Result<Aggregate, Refusal> {
        let group_by = self.groups.iter().map(|group| {
            self.check_over_records(&group.key)?;
            Ok(NamedScalar::new(
                &group.name,
                self.lowering.scalar(&group.key),
            ))
        });
        let window = self
            .window
            .as_ref()
            .map(|it| declared(it, self.offset_ms, self.lowering.window_zones()));
        Ok(Aggregate {
            group_by: group_by.collect::<Result<_, Refusal>>()?,
            firing: window
                .as_ref()
                .map_or(Firing::Continuous, |_| Firing::PerWindow),
            window: window.transpose()?,
            columns,
            ..Aggregate::default()
        })
    }

    /// Rejects window columns in an expression that is evaluated on input records, where they would
    /// silently be NULL.
    pub fn check_over_records(&self, expr: &Expr) -> Result<(), Refusal> {
        expr.columns()
            .find(|it| self.is_window_column(it))
            .map_or(Ok(()), |bound| {
                let refusal = bound.refuse(format!("{} cannot be used here", bound.word().text()));
                Err(refusal
                    .suggest("only in SELECT and HAVING, or alone in GROUP BY")
                    .needs_projection())
            })
    }

    /// Gives each group a unique name, for [`Grouped::hoist`] and for the keys of results.
    pub fn name_groups(&mut self) {
        let mut taken = Vec::from_iter(
            self.window
                .iter()
                .flat_map(|_| WINDOW_COLUMNS.map(str::to_owned)),
        );
        for Group { key, name } in &mut self.groups {
            let item = self
                .written
                .iter()
                .find(|item| item.expr.is_spelled_as(key));
            let names = [key.path_name(), item.map(Item::name), Some(key.text().text)];
            let free = names
                .into_iter()
                .flatten()
                .find(|name| !taken.contains(name));
            *name =
                free.unwrap_or_else(|| self.lowering.internal.free(&format!("${}", taken.len())));
            taken.push(name.clone());
        }
    }

    /// Rewrites an expression so that it reads the columns of [`Grouped::into_subquery`]. Each
    /// aggregate in it becomes such a column, named by its text.
    pub fn hoist(&mut self, expr: &Expr) -> Result<Expr, Refusal> {
        expr.rewritten(&mut |node, is_alone| {
            if let Some(sets) = self.sets.as_mut().filter(|_| is_grouping(node)) {
                return sets.grouping(node, self.lowering).map(Some);
            }
            let name = match self.lowering.auxiliary(node, self.window.as_ref())? {
                Some(column) => Some(column.to_owned()),
                None if node.is_aggregate() => Some(self.add_aggregate(node)?),
                None => self
                    .group_at(node, is_alone)
                    .map(|group| group.name.clone()),
            };
            Ok(name.map(|name| node.word().column(&name)))
        })
    }

    fn add_aggregate(&mut self, call: &Expr) -> Result<String, Refusal> {
        self.check_over_records(call)?;
        let name = call.text().text;
        if self.hoisted.iter().all(|column| column.name != name) {
            self.hoisted
                .push(NamedScalar::new(&name, self.lowering.scalar(call)));
        }
        Ok(name)
    }

    /// Builds the aggregation that computes the columns read by the hoisted expressions.
    pub fn into_subquery(mut self, input: Relation) -> Result<Relation, Refusal> {
        let mut columns = std::mem::take(&mut self.hoisted);
        if columns.is_empty() {
            columns.push(self.lowering.count_of_rows(&self.word));
        }
        let mut aggregate = self.aggregate(columns)?;
        if self.is_per_window(&input) {
            aggregate.firing = Firing::PerWindow;
        }
        let groups = Vec::from_iter(self.groups.iter().map(|group| &group.key));
        match &self.sets {
            Some(sets) => sets.aggregated(input, aggregate, &groups, &self.word, self.lowering),
            None => Ok(input.then(Operator::Aggregate(aggregate), &self.word.place())),
        }
    }
}

impl Lowering<'_> {
    /// A row count, used as the placeholder aggregate of a query that selects only its groups.
    pub(super) fn count_of_rows(&self, word: &Word) -> NamedScalar {
        NamedScalar::new(
            self.internal.free("$rows"),
            Scalar::row_count(&word.place()),
        )
    }
}
