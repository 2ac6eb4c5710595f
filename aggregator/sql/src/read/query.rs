//! Reads a job's query from its YAML fields.

use streamgauge_aggregates::emission::Emission;
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{
    Column, Declaration, Join, Pattern, ResultKey, Text, Time, Window, Within,
};
use streamgauge_logical_plan::logical::{Additions, LogicalPlan, Scalar};

use super::{Kind, Mapping, Reader};
use crate::sql::Settings;

/// The parts of a declaration that come either from YAML fields or from an SQL statement.
#[derive(Default)]
pub struct Query {
    /// False if an error has made a part unusable.
    pub is_complete: bool,
    pub from: Option<Source>,
    /// The name of the first table of a flat statement.
    pub alias: Option<String>,
    pub time: Option<Time>,
    pub join: Vec<Join>,
    pub open_intervals: Vec<[bool; 2]>,
    pub predicate: Option<Text>,
    pub pattern: Option<Pattern>,
    /// See [`streamgauge_logical_plan::declaration::Declaration::select`].
    pub select: Option<Vec<Column>>,
    pub group_by: Vec<Column>,
    pub window: Option<Window>,
    pub aggregate: Vec<Column>,
    pub having: Option<Text>,
    /// Set if a statement was lowered to a plan. Of the fields above, only `time` and the shape of
    /// the results are then set.
    pub plan: Option<LogicalPlan>,
    /// The statement's parsed expressions, whose text is in the fields above.
    pub expressions: Vec<Scalar>,
    pub settings: Settings,
    pub additions: Additions,
}

impl Reader<'_> {
    pub(super) fn query(&mut self, mapping: &Mapping<'_>) -> Query {
        let from = self.required(mapping, "from");
        let from = from.and_then(|node| self.source(node, None));
        let join = self.find(mapping, "join");
        let Some(join) = join.map_or(Some(Vec::new()), |node| self.joins(node)) else {
            // Stop here: without all topic names, every expression would report spurious errors.
            return Query::default();
        };
        let joins_windows = join.iter().any(|join| join.within == Within::SameWindow);
        let mut has = |field| self.find(mapping, field).is_some();
        let has_window = has("window");
        let has_windows = has_window && !joins_windows;
        let aggregates = !has("pattern")
            && (has("aggregate") || !has("select") && (has_windows || has("group_by")));
        let time = match aggregates && has_window {
            true => self.required(mapping, "time"),
            false => self.find(mapping, "time"),
        };
        let time = time.map_or(Some(Time::default()), |node| self.time(node, None));
        let needs_window = aggregates && has_window || joins_windows;
        let window = needs_window.then(|| self.required(mapping, "window"));
        let window = window.flatten().and_then(|node| self.window(node));
        let mut query = Query {
            is_complete: from.is_some() && time.is_some() && window.is_some() == needs_window,
            from,
            time,
            join,
            predicate: self.text(mapping, "where", false),
            window,
            ..Query::default()
        };
        if !needs_window {
            self.refuse_fields(mapping, &["window"], NOT_AGGREGATED);
        }
        let rest = match aggregates {
            true => self.aggregation(mapping, &mut query),
            false => self.selection(mapping, &mut query),
        };
        query.is_complete &= rest.is_some();
        query
    }

    fn aggregation(&mut self, mapping: &Mapping<'_>, query: &mut Query) -> Option<()> {
        let reason = "has no effect with 'aggregate', which has the columns of the results";
        self.refuse_fields(mapping, &["select"], reason);
        query.having = self.text(mapping, "having", false);
        let group_by = self.find(mapping, "group_by");
        let group_by = group_by.map_or(Some(Vec::new()), |node| {
            self.columns(node, "group_by", true)
        });
        let is_grouped = group_by.map(|columns| query.group_by = columns);
        let aggregate = self.required(mapping, "aggregate")?;
        query.aggregate = self.columns(aggregate, "aggregate", false)?;
        if query.aggregate.is_empty() {
            let reason = "needs at least one aggregate, e.g. orders: count(*)";
            self.error(mapping.place, "aggregate", reason, None);
        }
        is_grouped
    }

    fn selection(&mut self, mapping: &Mapping<'_>, query: &mut Query) -> Option<()> {
        self.refuse_fields(
            mapping,
            &["group_by", "aggregate", "having"],
            NOT_AGGREGATED,
        );
        query.select = Some(Vec::new());
        if let Some(node) = self.find(mapping, "pattern") {
            query.pattern = Some(self.pattern(node)?);
        }
        if let Some(node) = self.find(mapping, "select") {
            query.select = Some(self.columns(node, "select", true)?);
        }
        Some(())
    }

    /// Rejects the fields that have no effect in a job that writes individual records.
    pub(super) fn refuse_beside_records(&mut self, mapping: &Mapping<'_>, query: &Query) {
        if query.plan.is_some() || !query.additions.is_empty() {
            return;
        }
        self.refuse_fields(mapping, &["emit", "empty", "forget_after"], NOT_AGGREGATED);
        if query.pattern.is_none() && query.join.is_empty() {
            let reason = "has no effect: without window, join or pattern no record is late";
            self.refuse_fields(mapping, &["late"], reason);
            self.refuse_waiting(mapping, reason);
        } else if query.pattern.is_some() {
            let reason = "of a pattern is auto or 0s; help: to wait for late records, raise \
                          time.max_out_of_orderness";
            self.refuse_waiting(mapping, reason);
        }
    }

    /// Rejects a non-zero `allowed_lateness`. Any job may declare `auto` or `0s`.
    fn refuse_waiting(&mut self, mapping: &Mapping<'_>, reason: &str) {
        if self.allowed_lateness(mapping).1 > 0 {
            self.refuse_fields(mapping, &["allowed_lateness"], reason);
        }
    }

    /// Rejects the fields that have no effect in an aggregation without a window.
    pub(super) fn refuse_beside_table(&mut self, mapping: &Mapping<'_>, job: &Declaration) {
        let reason = "has no effect: the aggregation has no window";
        self.refuse_fields(mapping, &["empty"], reason);
        if job.tree.is_none() {
            self.refuse_fields(mapping, &["late"], reason);
            self.refuse_waiting(mapping, reason);
        }
        if job.emit == Emission::OnClose {
            self.refuse_fields(mapping, &["emit"], reason);
        }
        if job.key == ResultKey::Window {
            self.refuse_fields(mapping, &["key"], reason);
        }
    }

    /// Reads `key`: `window` or `group` for aggregations, and columns for all other jobs.
    pub(super) fn key(&mut self, mapping: &Mapping<'_>, query: &Query) -> (ResultKey, Vec<Column>) {
        let node = self.find(mapping, "key");
        // If the statement has errors, the kind of job is unknown, so infer it from the value.
        let has_columns = |node: &&super::Node| {
            query.select.is_some() || !query.is_complete && !matches!(node.kind, Kind::Scalar)
        };
        if let Some(node) = node.filter(has_columns) {
            let columns = self.columns(node, "key", true);
            return (ResultKey::default(), columns.unwrap_or_default());
        }
        let keys = [("window", ResultKey::Window), ("group", ResultKey::Group)];
        let key = self.choice(mapping, "key", &keys).unwrap_or_default();
        (key, Vec::new())
    }

    pub(super) fn refuse_fields(&mut self, mapping: &Mapping<'_>, fields: &[&str], reason: &str) {
        for field in fields {
            if let Some(node) = self.find(mapping, field) {
                self.error(&node.place, &mapping.path(field), reason, None);
            }
        }
    }
}

const NOT_AGGREGATED: &str = "belongs to aggregations, but this job writes single records; help: \
                              aggregate them in a second job";
