//! The query of a logical plan: a view for each operator.
//!
//! Columns are created on demand. An operator translates its expressions, and each name in them
//! requests a column from the input's view (`columns.rs`). So the type that a use needs propagates
//! down to the field. Then `views.rs` writes the views, with the requested columns.

mod columns;
mod empty;
mod frames;
mod keys;
mod order;
mod over;
mod peers;
mod revised;
#[cfg(test)]
mod tests;
mod types;
mod unnest;
mod views;

use indexmap::{IndexMap, IndexSet};
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::{JOIN_WINDOW_COLUMNS, Naming, Origin};
use streamgauge_logical_plan::declaration::{JoinKind, WindowKind};
use streamgauge_logical_plan::logical::{
    Aggregate, ChangelogMode, Firing, JoinBound, LogicalPlan, Operator, RankFunction, Relation,
    Scalar,
};

use crate::expression::{Scope, Translator, Type, Typed, Viewed};
use crate::fields::KEY;
use crate::query::{BOUNDS, Named, Query, RecordKey, insertion};
use crate::{literal, quoted};
pub(crate) use frames::Framing;
pub(crate) use revised::ORDER;

/// An operator, with the columns that have been requested from its view so far.
pub(crate) struct Node<'d> {
    relation: &'d Relation,
    inputs: Vec<usize>,
    /// For a scan, its index in the translator's `inputs`.
    scan: usize,
    /// The name of each column, by its expression. A union has an expression for each part.
    selected: IndexMap<Vec<String>, String>,
    viewed: Viewed,
    /// The operands that GROUP BY needs in addition to the declared columns.
    grouped: IndexSet<String>,
}

/// A column that an operator requests from its input.
#[derive(Clone)]
enum Want {
    /// A column of the table at this index in the relation's scope.
    Column(usize, Origin),
    /// The time attribute. It and the window bounds are passed on unconverted, so that Flink's
    /// planner recognises them.
    Time,
    WindowStart,
    WindowEnd,
}

impl Want {
    fn named(name: &str) -> Want {
        Want::of(0, name)
    }

    fn of(input: usize, name: &str) -> Want {
        Want::Column(input, Origin::Path(vec![PathStep::Field(name.to_owned())]))
    }
}

impl<'d> Translator<'d> {
    pub fn query(&mut self, plan: &'d LogicalPlan) -> Result<Query, String> {
        self.nodes.clear();
        self.add_node(&plan.root, &mut 0);
        let mut columns = Named::new();
        let names = result_columns(&plan.root)?;
        let has_bounds = self.job.select.is_some() && self.job.join_window().is_some();
        for (bound, hidden) in BOUNDS.into_iter().zip(JOIN_WINDOW_COLUMNS) {
            if has_bounds && names.iter().all(|name| name != bound) {
                let column = self.provide(0, &Want::named(hidden), Type::Unknown)?;
                columns.push((bound.to_owned(), column));
            }
        }
        for name in names {
            let column = self.provide(0, &Want::named(&name), Type::Unknown);
            let column = column.map_err(|reason| self.label(&name) + &reason)?;
            columns.push((name, column));
        }
        let key = self.key(plan, &mut columns)?;
        // Operators precede their inputs, so each view has all requested columns when it is
        // written.
        let views = (0..self.nodes.len()).map(|at| self.views(at));
        let views = views.collect::<Result<Vec<_>, _>>()?;
        let mut statements = Vec::from_iter(views.into_iter().rev().flatten());
        let mut from = self.view_name(0);
        // Inline the root's view if it aggregates or matches a pattern. Flink stores a view as
        // regenerated SQL, which breaks sessions with several groups.
        let head = format!("CREATE VIEW {from} AS ");
        let root = &plan.root.operator;
        if matches!(root, Operator::Aggregate(_) | Operator::Match(_))
            && let Some(view) = statements.pop()
        {
            from = format!("({})", view.trim_start_matches(&head));
        }
        statements.push(insertion(&self.job.topic, &columns, &from));
        let columns = columns.into_iter().map(|(name, (_, found))| (name, found));
        Ok(Query {
            statements,
            columns: columns.collect(),
            key,
        })
    }

    /// Chooses the record key of the results. A computed key is appended to `columns`.
    fn key(&mut self, plan: &LogicalPlan, columns: &mut Named) -> Result<RecordKey, String> {
        let is_keyed = plan.root.updates()
            || changes(&plan.root)
            || matches!(plan.root.operator, Operator::Aggregate(_));
        let members = match plan.key.as_slice() {
            _ if self.is_flat() => return Ok(RecordKey::Columns(self.flat_key(columns)?)),
            [] if is_keyed => self.row_key(0)?,
            [] => return Ok(RecordKey::Columns(Vec::new())),
            names => self.named_key(names)?,
        };
        columns.push((KEY.to_owned(), (json_object(&members), Type::Text)));
        Ok(match changes(&plan.root) {
            true => RecordKey::Upsert,
            false => RecordKey::Computed,
        })
    }

    /// True if the query fits the declaration's own fields, and its results are never revised.
    fn is_flat(&self) -> bool {
        self.job.tree.is_none() && !self.job.is_table()
    }

    /// The prefix for an error about a result column, such as `select.total: `.
    fn label(&self, column: &str) -> String {
        let job = self.job;
        let field = match &job.select {
            _ if !self.is_flat() => "",
            // The errors of a pattern already name their field.
            _ if job.pattern.is_some() => return String::new(),
            Some(_) => "select.",
            None if job.group_by.iter().any(|it| it.name == column) => "group_by.",
            None => "aggregate.",
        };
        format!("{field}{column}: ")
    }

    /// Translates a condition of operator `at`. In a flat query, an error is prefixed with `field`.
    fn condition(
        &mut self,
        at: usize,
        (field, scope): (&str, Scope),
        text: &Scalar,
    ) -> Result<String, String> {
        match self.within(at, |this| this.text(text, scope, Type::Boolean)) {
            Ok((sql, _)) => Ok(sql),
            Err(reason) if self.is_flat() => Err(format!("{field}: {reason}")),
            Err(reason) => Err(reason),
        }
    }

    fn add_node(&mut self, relation: &'d Relation, scans: &mut usize) -> usize {
        let at = self.nodes.len();
        self.nodes.push(Node {
            relation,
            inputs: Vec::new(),
            scan: *scans,
            selected: IndexMap::new(),
            viewed: Viewed::default(),
            grouped: IndexSet::new(),
        });
        *scans += usize::from(matches!(relation.operator, Operator::Scan(_)));
        for input in inputs_of(relation) {
            let input = self.add_node(input, scans);
            self.nodes[at].inputs.push(input);
        }
        at
    }

    /// The operator whose expressions are being translated.
    pub fn operator(&self) -> Option<&'d Operator> {
        Some(&self.nodes[self.site?].relation.operator)
    }

    /// Runs `translate` with names resolved in the scope of operator `at`.
    fn within<T>(&mut self, at: usize, translate: impl FnOnce(&mut Self) -> T) -> T {
        let relation = self.nodes[at].relation;
        let naming: Naming = match relation.inputs.as_slice() {
            [only] => only.naming(),
            _ => relation.naming(),
        };
        let naming = std::mem::replace(&mut self.naming, naming);
        let site = self.site.replace(at);
        std::mem::swap(&mut self.viewed, &mut self.nodes[at].viewed);
        let translated = translate(self);
        std::mem::swap(&mut self.viewed, &mut self.nodes[at].viewed);
        (self.naming, self.site) = (naming, site);
        translated
    }

    /// Translates an expression over the input of an operator.
    fn over_input(&mut self, at: usize, text: &Scalar, wanted: Type) -> Result<Typed, String> {
        self.within(at, |this| this.text(text, Scope::Record, wanted))
    }

    fn view_name(&self, at: usize) -> String {
        let kind = match self.nodes[at].relation.operator {
            Operator::Scan(_) => "scan",
            Operator::Filter(_) => "filter",
            Operator::Project(_) => "project",
            Operator::Unnest(_) => "unnest",
            Operator::Windows(_) => "windows",
            Operator::Union => "union",
            Operator::Join(_) => "join",
            Operator::Aggregate(_) => "aggregate",
            Operator::Match(_) => "match",
            Operator::Rank(_) => "rank",
            Operator::FirstSeen(_) => "distinct",
            Operator::Over(_) => "over",
            Operator::Fill(_) => "fill",
            Operator::TemporalFilter(_) => "recent",
            Operator::Sort(_) => "sort",
            Operator::Timed(_) => "time",
        };
        quoted(&format!("{} {kind} {at}", self.job.topic))
    }
}

/// A relation's inputs in the export. Constant rows have none: the job derives them from its first
/// record, but Flink uses VALUES.
pub(crate) fn inputs_of(relation: &Relation) -> &[Relation] {
    match relation.is_opening_row() {
        true => &[],
        false => &relation.inputs,
    }
}

fn json_object(members: &[(String, String)]) -> String {
    let members = members.iter();
    let members = members.map(|(name, sql)| format!("{} VALUE {sql}", literal(name)));
    format!("JSON_OBJECT({})", Vec::from_iter(members).join(", "))
}

fn result_columns(root: &Relation) -> Result<Vec<String>, String> {
    let schema = root.scope().into_iter().next().map(|input| input.schema);
    let schema = schema.filter(|schema| schema.is_closed);
    let mut names = schema
        .ok_or("select: Flink SQL needs columns; name them in place of *")?
        .columns;
    if matches!(&root.operator, Operator::Aggregate(it) if it.window.is_some())
        && let Some(at) = names.iter().position(|name| name == "window_time")
    {
        names.remove(at);
    }
    Ok(names)
}

/// True if Flink updates the relation's rows. Unlike a job, it never updates a window's rows,
/// except when it groups by session bounds, which it treats as ordinary columns.
fn changes(relation: &Relation) -> bool {
    let below = || inputs_of(relation).iter().any(changes);
    match &relation.operator {
        Operator::Scan(scan) => scan.changelog != ChangelogMode::Append,
        Operator::Aggregate(it) if it.window.is_some() => false,
        Operator::Aggregate(it) => it.firing == Firing::Continuous || has_sessions(relation),
        Operator::Rank(rank) if rank.function != RankFunction::RowNumber => {
            rank.firing == Firing::Continuous || has_sessions(relation)
        }
        Operator::Rank(rank) => rank.firing == Firing::Continuous,
        Operator::Over(over) if over.firing.is_some() => true,
        Operator::Join(join) if join.bound.is_temporal() => {
            relation.inputs.first().is_some_and(changes)
        }
        Operator::Join(join) => {
            below() || join.bound == JoinBound::None && join.kind != JoinKind::Inner
        }
        _ => below(),
    }
}

/// True if the windows of the rows are sessions.
fn has_sessions(relation: &Relation) -> bool {
    match &relation.operator {
        Operator::Windows(window)
        | Operator::Aggregate(Aggregate {
            window: Some(window),
            ..
        }) => matches!(window.kind, WindowKind::Session { .. }),
        _ => relation.inputs.iter().any(has_sessions),
    }
}
