//! Lowers FROM and WHERE: tables, views, table functions and MATCH_RECOGNIZE.

use streamgauge_formats::decode::naming::PROCTIME;
use streamgauge_logical_plan::declaration::{JOINS_MAX, Text};
use streamgauge_logical_plan::logical::{
    Match, NamedScalar, Operator, Relation, Scalar, TimeUse, WINDOW_COLUMNS,
};
use streamgauge_logical_plan::syntax::{
    Expr, FromClause, Item, JoinClause, Recognize, Refusal, Select, Table, TableDefinition,
    TableFunction, TableSource, View, WindowFunction, Word,
};

use super::Lowering;
use super::condition::{conjunction, conjuncts};
use super::join_order::{put_constants_second, reorder};
use super::joins::Joined;
use super::plain::{Missing, Topics, go_by_field};
use super::query::{Target, rename};
use super::using::Merged;
use super::window::declared;

/// Rewrites the column references of a SELECT to the names used in its input relation. With a
/// single table, these are unqualified.
pub struct Spelling<'t> {
    pub has_joins: bool,
    /// The columns of USING, once FROM is lowered.
    pub merged: Merged,
    /// The topics in FROM, if this is planned as a flat query.
    pub topics: Option<Topics<'t>>,
    /// The table names in FROM order if the joins were reordered, and otherwise empty.
    pub listed: Vec<String>,
}

impl<'t> Spelling<'t> {
    pub fn of(from: &'t FromClause, is_flat: bool) -> Spelling<'t> {
        Spelling {
            has_joins: !from.joins.is_empty(),
            merged: Merged::default(),
            topics: is_flat.then_some(Topics(from)),
            listed: Vec::new(),
        }
    }

    pub fn normal(&self, expr: &Expr) -> Expr {
        expr.replaced(|node| match node.is_column() {
            true if self.has_joins => Some(
                self.merged
                    .resolved(node)
                    .unwrap_or_else(|| node.as_joined()),
            ),
            true => Some(node.as_field()),
            false => (self.topics.is_none() && node.calls(&["PROCTIME"]) && node.height() == 1)
                .then(|| node.word().column(PROCTIME)),
        })
    }

    /// Applies [`Topics::with_window`] to an expression that is evaluated after all joins.
    pub fn with_window(&self, expr: &Expr, missing: Missing) -> Result<Expr, Refusal> {
        self.topics.map_or(Ok(expr.clone()), |it| {
            it.with_window(expr, usize::MAX, missing)
        })
    }
}

/// Rewrites the columns in `expr` as unqualified fields of a single table's records.
fn over_records(expr: &Expr) -> Expr {
    expr.replaced(|node| node.is_column().then(|| node.as_field()))
}

impl Lowering<'_> {
    /// Makes `time` the event time of `relation`. See [`Relation::go_by`].
    pub fn go_by(
        &self,
        spelling: &Spelling<'_>,
        relation: &mut Relation,
        time: &Expr,
        usage: TimeUse,
    ) -> Result<i64, Refusal> {
        match spelling.topics {
            Some(topics) => topics.go_by(relation, self.without_parentheses(time)),
            // `_time` is already the event time of such a join: the later of its rows' times.
            None if time.is("_time") && relation.is_joined_in_time() => Ok(0),
            None => Ok(relation.go_by(&self.scalar(time), usage)?),
        }
    }

    /// Lowers FROM and WHERE. If `is_aggregated`, the aggregation assigns the windows of the first
    /// table's window function, so no operator is added for them here.
    pub fn from(
        &mut self,
        select: &Select,
        spelling: &mut Spelling<'_>,
        is_aggregated: bool,
    ) -> Result<Relation, Refusal> {
        let from = &select.from;
        self.check_from(select)?;
        let mut first = self.table(&from.table, &select.word, is_aggregated)?;
        if let Some(recognize) = &from.recognize {
            first = self.matches(first, recognize, spelling)?;
        }
        let (mut tables, mut scope) = (Vec::new(), first.scope());
        for (number, join @ JoinClause { table, word, .. }) in (1..).zip(&from.joins) {
            let mut joined = match table
                .subquery()
                .filter(|_| table.is_lateral && self.is_legacy())
            {
                _ if table.unnest().is_some() => None,
                Some(subquery) => Some(self.lateral(subquery, &table.alias, number, &first)?),
                None => Some((self.table(table, word, false)?, Vec::new())),
            };
            if let Some((relation, on)) = &mut joined {
                on.extend(spelling.merged.add(join, &scope, &relation.scope(), self)?);
                scope.extend(relation.scope());
            }
            if join.is_natural {
                self.refuse_if_legacy(&word.place(), "NATURAL JOIN")?;
            }
            tables.push(joined);
        }
        self.joined_and_filtered(first, tables, select, spelling)
    }

    fn check_from(&self, select: &Select) -> Result<(), Refusal> {
        let from = &select.from;
        if let Some(word) = from.other_join.as_ref().filter(|_| !self.is_legacy()) {
            return Err(other_join(word));
        }
        if let Some(open) = &from.open {
            self.refuse_if_legacy(&open.place(), "a join in parentheses")?;
        }
        if let Some(join) = from.joins.get(JOINS_MAX) {
            self.refuse_if_legacy(
                &join.word.place(),
                &format!("a FROM with more than {JOINS_MAX} joins"),
            )?;
            // The YAML fields of a flat query cannot hold that many joins.
            if self.is_flat {
                return Err(Refusal::default());
            }
        }
        let is_selected =
            |name: &str| select.star().is_some() || select.items().any(|it| it.expr.mentions(name));
        for JoinClause { table, word, .. } in &from.joins {
            let mut twice = table
                .columns
                .iter()
                .enumerate()
                .filter(|it| table.columns[..it.0].contains(it.1));
            if let Some((_, name)) = twice.find(|it| !self.is_legacy() && is_selected(it.1)) {
                return Err(word.refuse(format!("the column '{name}' is named twice")));
            }
        }
        Ok(())
    }

    fn joined_and_filtered(
        &mut self,
        mut relation: Relation,
        mut tables: Vec<Option<Joined>>,
        select: &Select,
        spelling: &mut Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        let (mut predicate, mut nested) = (select.predicate.clone(), Vec::new());
        if self.is_legacy() && predicate.iter().any(Expr::has_subquery) {
            let plain: Vec<_>;
            (nested, plain) = conjuncts(predicate.as_ref())
                .into_iter()
                .partition(Expr::has_subquery);
            predicate = conjunction(&plain);
        }
        predicate = predicate.map(|it| spelling.normal(&it));
        if !tables.is_empty() || predicate.iter().any(Expr::is_correlated) {
            predicate = self.factored(predicate);
        }
        if !tables.is_empty() {
            let mut from = select.from.clone();
            if self.finds_keys() {
                let swapped = (!self.is_bounded)
                    .then(|| put_constants_second(&mut relation, &mut from, &mut tables));
                let listed = reorder(&relation, &mut from, &mut tables, predicate.as_ref());
                spelling.listed = swapped.flatten().unwrap_or(listed);
            }
            (relation, predicate) =
                self.joined(relation, &from, tables, predicate.as_ref(), spelling)?;
        }
        let is_grouped = select.grouping.is_some();
        let missing = if is_grouped {
            Missing::IsRefused
        } else {
            Missing::IsNull
        };
        let predicate = predicate
            .map(|it| spelling.with_window(&it, missing))
            .transpose()?;
        // A flat aggregation assigns its windows after the filter, so WHERE cannot read them.
        let reads_window = predicate
            .iter()
            .flat_map(Expr::columns)
            .any(|it| it.word().is_any(&WINDOW_COLUMNS));
        if self.is_flat && is_grouped && select.from.table.windows().is_some() && reads_window {
            return Err(Refusal::default());
        }
        relation = self.filtered(relation, predicate.as_ref());
        for condition in &nested {
            relation = self.nested_condition(relation, condition, spelling)?;
        }
        self.apply_subqueries(relation)
    }

    fn table(
        &mut self,
        table: &Table,
        before: &Word,
        is_aggregated: bool,
    ) -> Result<Relation, Refusal> {
        self.count(before)?;
        // In a flat query, a subquery can only be `SELECT *` from a topic, so unwrap it.
        let whole = table.whole_topic().filter(|_| self.is_flat);
        let inner = whole.map_or(table, |it| &it.from.table);
        let mut relation = match (&inner.source, &table.hint) {
            (TableSource::Named(name, declared), hint) => {
                self.topic(name, declared.as_deref(), hint.as_ref())
            }
            (TableSource::View(_), Some(hint)) => Err(hint.refuse("a view has no options")),
            (TableSource::View(number), None) => {
                let View { columns, query } = &self.views[*number];
                self.query(
                    query,
                    Target {
                        names: columns,
                        ..Target::default()
                    },
                )
            }
            (TableSource::Query(subquery), _) => self.query(&subquery.query, Target::default()),
            (TableSource::Unnest(unnest), _) => self.elements(unnest, table, before),
            (TableSource::Series(call), _) => self.series(call, &table.alias),
            (TableSource::OneRow, _) => self.one_row(&before.place()),
        }?;
        relation.name.clone_from(&table.alias);
        relation = self.filtered(
            relation,
            whole
                .and_then(|it| it.predicate.as_ref())
                .map(over_records)
                .as_ref(),
        );
        if let Some(function) = inner.function.as_ref().filter(|_| !is_aggregated) {
            relation = self.in_windows(relation, function)?;
        }
        if !table.columns.is_empty() && table.unnest().is_none() {
            let (place, all) = (
                relation.place.clone(),
                self.all_of(&relation, &relation.place),
            );
            relation = relation.then(Operator::Project(all), &place);
            rename(&mut relation, &table.columns, "the list after its alias")?;
        }
        Ok(relation)
    }

    fn in_windows(
        &self,
        mut relation: Relation,
        function: &TableFunction,
    ) -> Result<Relation, Refusal> {
        if function.window.kind == WindowFunction::Session {
            let refusal = function
                .window
                .name
                .refuse("sessions can only be aggregated");
            return Err(refusal.suggest(
                "add GROUP BY window_start, window_end in a SELECT without joins; to form \
                 sessions after a join, write SESSION in GROUP BY",
            ));
        }
        let time = over_records(&function.window.time);
        match self.is_flat {
            true => _ = go_by_field(&mut relation, 0, &time)?,
            false if self.is_bounded => relation.go_by_any(&self.scalar(&time))?,
            false => _ = relation.go_by(&self.scalar(&time), TimeUse::Exact)?,
        }
        let windows = Operator::Windows(declared(
            &function.window,
            function.offset_ms,
            self.window_zones(),
        )?);
        Ok(relation.then(windows, &function.window.name.place()))
    }

    fn topic(
        &self,
        name: &Text,
        declared: Option<&TableDefinition>,
        hint: Option<&Word>,
    ) -> Result<Relation, Refusal> {
        let undeclared = TableDefinition {
            name: name.clone(),
            ..TableDefinition::default()
        };
        let table = declared.unwrap_or(&undeclared);
        let hinted = hint.map(|hint| table.with_hint(hint)).transpose()?;
        let table = hinted.as_ref().unwrap_or(table);
        if let Some(place) = table.watermark_on_timestamp() {
            self.refuse_if_legacy(place, "a WATERMARK for the record timestamp")?;
        }
        Ok(Relation::scan(table.scan()?, &name.text, name))
    }

    /// Lowers MATCH_RECOGNIZE to a strict pattern that outputs the PARTITION BY and MEASURES
    /// columns.
    fn matches(
        &self,
        mut input: Relation,
        recognize: &Recognize,
        spelling: &Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        let over_match = |expr: &Expr| {
            expr.replaced(|node| node.is_column().then(|| node.as_field().as_joined()))
        };
        let column = |item: &Item| {
            let item = Item {
                expr: over_match(&item.expr),
                ..item.clone()
            };
            let (name, expression) = (item.name(), self.scalar(&item.expr));
            if let Some(alias) = item.alias.as_ref().filter(|_| !item.has_plain_name()) {
                return Err(alias.refuse(format!(
                    "'{name}' is not a valid column name (letters, digits and _)"
                )));
            } else if item.has_generated_name() {
                let refusal = item
                    .expr
                    .refuse(format!("'{}' needs a name", expression.text));
                return Err(refusal.suggest(format!("write {} AS some_name", expression.text)));
            }
            Ok(NamedScalar::new(name, expression))
        };
        let columns = recognize
            .partition_by
            .iter()
            .chain(&recognize.measures)
            .map(column);
        let (columns, mut pattern) = (
            columns.collect::<Result<Vec<_>, _>>()?,
            recognize.pattern.clone(),
        );
        let by = columns[..recognize.partition_by.len()].to_vec();
        pattern.by = NamedScalar::to_columns(&by);
        let mut conditions = Vec::from_iter(
            pattern
                .sequence
                .iter()
                .map(|it| Scalar::truth(&it.condition)),
        );
        for (name, condition) in &recognize.conditions {
            if let Some(at) = pattern.sequence.iter().position(|it| it.name == *name) {
                conditions[at] = self.scalar(&over_match(condition));
                pattern.sequence[at].condition = conditions[at].to_text();
            }
        }
        self.go_by(
            spelling,
            &mut input,
            &over_records(&recognize.time),
            TimeUse::Exact,
        )?;
        let mut matches = input.then(
            Operator::Match(Box::new(Match {
                pattern,
                by,
                conditions,
                columns,
            })),
            &recognize.word.place(),
        );
        matches.name = recognize.alias.clone().unwrap_or_default();
        Ok(matches)
    }
}

fn other_join(word: &Word) -> Refusal {
    let name = word.text().to_ascii_uppercase();
    let remedy = "use one of INNER, LEFT, RIGHT, FULL, CROSS and ASOF JOIN";
    let refusal = word.refuse(format!("{name} JOIN is not supported"));
    refusal.suggest(format!("{remedy}; an alias of this name needs AS"))
}
