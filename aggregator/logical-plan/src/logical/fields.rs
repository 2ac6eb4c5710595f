//! Lowers the fields of a declaration to a plan:
//!
//! ```text
//! from -> join … -> where -> distinct -> pattern | aggregate | select -> top
//! ```

use std::sync::Arc;

use streamgauge_formats::decode::change::Dialect;
use streamgauge_formats::decode::naming::Schema;
use streamgauge_formats::source::Source;

use super::{
    Aggregate, ChangelogMode, Firing, Join, JoinBound, LogicalPlan, Match, NamedScalar, Operator,
    PlanError, Project, Rank, RankFunction, Relation, Scalar, Scan, ScanTime, SortKey,
    TemporalFilter, WINDOW_COLUMNS,
};
use crate::declaration::{Column, Declaration, Pattern, Text, Within};

/// The column that `top` adds.
const RANK: &str = "rank";

/// The YAML fields that a flat (linear) plan cannot express, and so require a nested plan.
#[derive(Clone, Debug, Default)]
pub struct Additions {
    /// The topics of `from.topic` after the first.
    pub topics: Vec<String>,
    pub topic_pattern: Option<Text>,
    /// The explicitly declared changelog modes, each with its input's index. `from` is input 0.
    pub changelogs: Vec<(usize, ChangelogMode)>,
    /// The numbers of the inputs whose joins have `within: unbounded`.
    pub unbounded_joins: Vec<usize>,
    pub distinct: Option<Distinct>,
    pub top: Option<Top>,
}

#[derive(Clone, Debug)]
pub struct Distinct {
    pub by: Vec<NamedScalar>,
    /// For how long a key is remembered. The job's `forget_after` is the default.
    pub within_ms: Option<i64>,
    /// The name of a column that is always 1, if the query has asked for the row number.
    pub column: Option<String>,
    /// True for YAML's `distinct`: a row with a NULL in its key is never a duplicate.
    pub passes_nulls: bool,
}

#[derive(Clone, Debug)]
pub struct Top {
    pub place: Text,
    pub limit: usize,
    pub by: Vec<SortKey>,
    pub per: Vec<NamedScalar>,
}

impl Additions {
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
            && self.topic_pattern.is_none()
            && self
                .changelogs
                .iter()
                .all(|(_, mode)| *mode == ChangelogMode::Append)
            && self.unbounded_joins.is_empty()
            && self.distinct.is_none()
            && self.top.is_none()
    }
}

impl LogicalPlan {
    pub fn of_fields(job: &Declaration, additions: &Additions) -> Result<LogicalPlan, PlanError> {
        let top = Text::at_top();
        // True if only `revises_rows` makes this plan nested. It must then give the same results as
        // the flat plan that the job would otherwise have.
        let replaces_flat = job.revises_rows() && additions.is_empty();
        let replaces_fields = replaces_flat && job.select.is_some();
        let mut windowed = job.join.iter().filter(|it| it.within == Within::SameWindow);
        if let Some(join) = windowed.next()
            && !(replaces_flat && windowed.count() + 1 == job.join.len())
        {
            let reason = match replaces_flat {
                true => "a table is joined beside a join by 'same window'",
                false => {
                    "'same window' cannot be combined with distinct, top, several topics or a \
                     changelog in YAML"
                }
            };
            let remedy = "write the job in SQL, where a window join can be a subquery";
            return Err(PlanError::new(&join.on, reason, remedy));
        }
        let mut relation = joined(job, additions).filtered(job.condition());
        if let Some(distinct) = &additions.distinct {
            relation = relation.then(Operator::FirstSeen(distinct.clone()), &top);
        }
        let is_bound = |scan: &Scan| {
            let topics = || scan.sources.iter().map(|it| &it.topic);
            let is_table = scan.changelog != ChangelogMode::Append;
            !is_table
                && topics()
                    .any(|it| job.bindings.tables.contains(it) || job.bindings.results.contains(it))
        };
        let has_named_records = replaces_fields
            && !job.join.is_empty()
            && job.pattern.is_none()
            && job.select.iter().all(Vec::is_empty)
            && !relation.scans().any(is_bound);
        let mut key = Vec::new();
        relation = match (&job.pattern, &job.select) {
            (Some(pattern), _) => {
                let found = Match::of_fields(job, pattern);
                key.extend(pattern.by.iter().map(|column| column.name.clone()));
                key.retain(|name| found.columns.iter().any(|column| column.name == *name));
                relation.then(Operator::Match(Box::new(found)), &pattern.place)
            }
            (None, Some(columns)) => {
                // A join by `same window` adds the bounds of the window.
                let is_added = |name: &&&str| {
                    job.join_window().is_some() && columns.iter().all(|it| it.name != **name)
                };
                let bounds = WINDOW_COLUMNS[..2].iter().filter(is_added);
                let bounds =
                    bounds.map(|name| NamedScalar::new(*name, Scalar::column(&top, &[name])));
                let columns = Vec::from_iter(bounds.chain(job.all_named(columns)));
                let project = match has_named_records {
                    true => Project {
                        columns,
                        rest: (0..=job.join.len()).collect(),
                        omitted: Vec::new(),
                    },
                    false => selection(&relation, &columns),
                };
                relation.then(Operator::Project(project), &top)
            }
            (None, None) => relation.then(Operator::Aggregate(Aggregate::of_fields(job)), &top),
        };
        if let Some(top) = &additions.top {
            relation = ranked(relation, top, job.window.is_some());
        }
        if !matches!(
            relation.operator,
            Operator::Aggregate(_) | Operator::Project(_)
        ) {
            let mut project = relation.star(None, &top).unwrap_or_default();
            project
                .columns
                .retain(|column| job.window.is_none() || column.name != "window_time");
            relation = relation.then(Operator::Project(project), &top);
        }
        let is_selected = |key: &Column| {
            let mut selected = job.select.iter().flatten();
            key_name(key).is_ok() && selected.any(|it| it.name == key.name)
        };
        if has_named_records || replaces_fields && !job.key_columns.iter().all(is_selected) {
            let values = job.key_columns.iter().map(|key| match is_selected(key) {
                true => job.select.iter().flatten().find(|it| it.name == key.name),
                false => Some(key),
            });
            let values = Vec::from_iter(values.flatten().map(|it| job.named(it)));
            return Ok(LogicalPlan {
                has_named_records,
                ..LogicalPlan::with_computed_key(relation, values)?
            });
        }
        relation.settle()?;
        let plan = LogicalPlan {
            key,
            ..LogicalPlan::new(relation)
        };
        plan.with_key(&job.key_columns)
    }

    /// Builds a plan whose result key is computed over the input of `root`, a projection. If that
    /// input is a pattern match, it gets extra columns for the key, which are not projected.
    fn with_computed_key(mut root: Relation, key: Vec<NamedScalar>) -> Result<Self, PlanError> {
        let mut key_values = Vec::from_iter(key.iter().map(|it| it.expression.clone()));
        if let Operator::Match(found) = &mut root.inputs[0].operator {
            for (number, value) in key_values.iter_mut().enumerate() {
                let name = format!("key {number}");
                let value = std::mem::replace(value, Scalar::column(&root.place, &[&name]));
                found.columns.push(NamedScalar::new(&name, value));
            }
        }
        root.settle()?;
        Ok(LogicalPlan {
            key: key.into_iter().map(|it| it.name).collect(),
            key_values,
            ..LogicalPlan::new(root)
        })
    }

    /// Sets the result key to the columns of the declaration's `key` field, if there are any.
    pub fn with_key(mut self, columns: &[Column]) -> Result<LogicalPlan, PlanError> {
        if !columns.is_empty() {
            self.key = columns.iter().map(key_name).collect::<Result<_, _>>()?;
            (self.has_raw_key, self.has_primary_key) = (false, false);
        }
        Ok(self)
    }
}

impl Declaration {
    /// The plan of the query. A declaration without a `tree` is *flat*: its fields hold the query.
    pub fn logical_plan(&self) -> Arc<LogicalPlan> {
        if let Some(plan) = &self.tree {
            return Arc::clone(plan);
        }
        let appended = self.wording.appended.iter();
        let additions = Additions {
            changelogs: appended.map(|it| (*it, ChangelogMode::Append)).collect(),
            ..Additions::default()
        };
        let (mut input, top) = (joined(self, &additions), Text::at_top());
        if self.join.is_empty() {
            // Name the input only by its alias, since a field may have the same name as the topic.
            input.name = self.from.alias.clone().unwrap_or_default();
        }
        let input = input.filtered(self.condition());
        let mut root = match (&self.pattern, &self.select) {
            (Some(pattern), _) => {
                let found = Match::of_fields(self, pattern);
                input.then(Operator::Match(Box::new(found)), &pattern.place)
            }
            (None, Some(columns)) => {
                let all = (0..=self.join.len()).filter(|_| columns.is_empty());
                let project = Project {
                    columns: self.all_named(columns),
                    rest: all.collect(),
                    omitted: Vec::new(),
                };
                input.then(Operator::Project(project), &top)
            }
            (None, None) => input.then(Operator::Aggregate(Aggregate::of_fields(self)), &top),
        };
        root.bind_names();
        Arc::new(LogicalPlan::new(root))
    }

    /// True if `where` has a [`TemporalFilter`], which makes the query nested.
    pub fn has_temporal_filter(&self) -> bool {
        let mut parts = self.condition().into_iter().flat_map(|it| it.conjuncts());
        parts.any(|part| TemporalFilter::of(&part).is_some())
    }

    fn condition(&self) -> Option<Scalar> {
        self.predicate.as_ref().map(|it| self.scalar(it))
    }

    /// Sets `plan` as this declaration's query. A projection or an aggregation of one topic is
    /// stored entirely in the declaration's fields, as a flat query. Any other plan goes in `tree`.
    pub fn take_plan(&mut self, mut plan: LogicalPlan) {
        self.wording.add_plan(&plan.root);
        self.expressions.extend(plan.root.expressions());
        (self.join, self.pattern, self.predicate) = (Vec::new(), None, None);
        let root = match &plan.root.operator {
            Operator::Aggregate(root) => Some(root.clone()),
            _ => None,
        };
        self.select = root.is_none().then(Vec::new);
        let root = root.unwrap_or_default();
        (self.group_by, self.window) = (NamedScalar::to_columns(&root.group_by), root.window);
        self.aggregate = NamedScalar::to_columns(&root.columns);
        self.having = root.having.as_ref().map(Scalar::to_text);
        self.from = plan.root.sources().next().cloned().unwrap_or_default();
        self.has_periodic_watermarks = plan.root.scans().any(|scan| scan.has_periodic_watermarks);
        self.declares_disorder |= (plan.root.scans()).any(|scan| scan.watermark_column.is_some());
        let is_declared = plan.root.scans().any(|it| it.is_changelog_declared);
        self.wording.appended = Vec::from_iter(is_declared.then_some(0));
        if self.take_flat(&plan).is_none() {
            plan.root.bind_names();
            self.tree = Some(Arc::new(plan));
        }
        self.parse_fields();
    }

    /// Stores the plan in the declaration's fields. Returns `None` and changes nothing if they
    /// cannot express it.
    fn take_flat(&mut self, plan: &LogicalPlan) -> Option<()> {
        let (predicate, below) = match plan.root.inputs.first()? {
            Relation {
                operator: Operator::Filter(condition),
                inputs,
                ..
            } => (Some(condition), inputs.first()?),
            other => (None, other),
        };
        let Operator::Scan(scan) = &below.operator else {
            return None;
        };
        // Reading fields of the record key requires a nested plan, since only events carry them.
        let reads_key_fields = scan
            .schema
            .computed
            .iter()
            .any(|(_, computed)| computed.text.contains("_key."));
        let forgets = self.is_table() && self.forget_after_ms.is_some();
        if scan.has_several_topics()
            || scan.changelog != ChangelogMode::Append
            || reads_key_fields
            || forgets
        {
            return None;
        }
        match &plan.root.operator {
            Operator::Project(project) if project.rest.is_empty() && !plan.has_raw_key => {
                let columns = NamedScalar::to_columns(&project.columns);
                let column = |name: &String| columns.iter().find(|it| it.name == *name).cloned();
                self.key_columns = plan.key.iter().map(column).collect::<Option<_>>()?;
                self.select = Some(columns);
            }
            Operator::Aggregate(_) => {}
            _ => return None,
        }
        (self.predicate, self.schema) = (predicate.map(Scalar::to_text), scan.schema.clone());
        match &scan.time {
            Some(ScanTime::Event(time)) if time.field.is_some() => {
                (self.time.field, self.time.clock) = (time.field.as_deref().cloned(), None);
            }
            _ => {}
        }
        Some(())
    }
}

impl Aggregate {
    pub fn of_fields(job: &Declaration) -> Aggregate {
        Aggregate {
            group_by: job.all_named(&job.group_by),
            window: job.window.clone(),
            columns: job.all_named(&job.aggregate),
            having: job.having.as_ref().map(|it| job.scalar(it)),
            firing: job
                .window
                .as_ref()
                .map_or(Firing::Continuous, |_| Firing::PerWindow),
            totals: Vec::new(),
        }
    }
}

impl Match {
    pub fn of_fields(job: &Declaration, pattern: &Pattern) -> Match {
        let mut found = Match {
            pattern: pattern.clone(),
            by: job.all_named(&pattern.by),
            conditions: pattern
                .sequence
                .iter()
                .map(|it| job.scalar(&it.condition))
                .collect(),
            columns: job.all_named(job.select.as_deref().unwrap_or_default()),
        };
        if found.columns.is_empty() {
            found.columns = found.default_columns();
        }
        found
    }

    /// The output columns of a pattern job without `select`: its key, `match_start` and
    /// `match_end`.
    pub fn default_columns(&self) -> Vec<NamedScalar> {
        let bounds = ["match_start", "match_end"]
            .map(|name| NamedScalar::new(name, Scalar::word(&self.pattern.place, None, name)));
        self.by.iter().cloned().chain(bounds).collect()
    }
}

fn key_name(column: &Column) -> Result<String, PlanError> {
    match column.name == column.expression.text {
        true => Ok(column.name.clone()),
        false => Err(PlanError::new(
            &column.expression,
            "the key of this job takes only columns of its results",
            "select the expression, and give its name here",
        )),
    }
}

fn joined(job: &Declaration, additions: &Additions) -> Relation {
    let scan = |input: usize, source: &Source| Scan {
        sources: vec![source.clone()],
        changelog: additions
            .changelogs
            .iter()
            .find(|it| it.0 == input)
            .map_or(ChangelogMode::Append, |it| it.1),
        is_changelog_declared: additions.changelogs.iter().any(|it| it.0 == input),
        ..Scan::default()
    };
    let name = |source: &Source| source.alias.clone().unwrap_or_else(|| source.topic.clone());
    let mut first = scan(0, &job.from);
    first.schema = job.schema.clone();
    first.schema.has_join_window = job.join.iter().any(|it| it.within == Within::SameWindow);
    first.topic_pattern.clone_from(&additions.topic_pattern);
    first
        .sources
        .extend(additions.topics.iter().map(|topic| Source {
            topic: topic.clone(),
            ..job.from.clone()
        }));
    let read = |scan: Scan, source: &Source, place: &Text| {
        let window = job.join_window().filter(|_| scan.schema.has_join_window);
        let rows = Relation::scan(scan, &name(source), place);
        match window {
            Some(window) => rows.then(Operator::Windows(window.clone()), place),
            None => rows,
        }
    };
    let mut relation = read(first, &job.from, &Text::at_top());
    for (at, join) in job.join.iter().enumerate() {
        let mut right = Scan {
            time: join
                .time
                .as_ref()
                .map(|it| ScanTime::Event(job.time_of_join(it))),
            schema: Schema {
                needs_name: job.from.alias.is_none(),
                has_join_window: join.within == Within::SameWindow,
                ..Schema::default()
            },
            ..scan(at + 1, &join.source)
        };
        let bound = match join.within {
            _ if additions.unbounded_joins.contains(&(at + 1)) => JoinBound::None,
            Within::Interval {
                before_ms,
                after_ms,
            } => JoinBound::Interval {
                before_ms,
                after_ms,
            },
            Within::Table => {
                right.changelog = right.changelog.as_table();
                relation = relation.then(Operator::Sort(Vec::new()), &join.on);
                JoinBound::AsOfEventTime
            }
            Within::SameWindow => JoinBound::Window,
        };
        let operator = Operator::Join(Join {
            kind: join.kind,
            on: job.scalar(&join.on),
            bound,
            time_of: None,
            is_open: job.open_intervals.get(at).copied().unwrap_or_default(),
        });
        relation = relation.then(operator, &join.on);
        relation.inputs.push(read(right, &join.source, &join.on));
    }
    relation
}

/// The projection for `select`. If `columns` is empty, it passes on all input columns.
fn selection(input: &Relation, columns: &[NamedScalar]) -> Project {
    match columns {
        [] => input.star(None, &Text::at_top()).unwrap_or_default(),
        columns => Project {
            columns: columns.to_vec(),
            rest: Vec::new(),
            omitted: Vec::new(),
        },
    }
}

fn ranked(input: Relation, top: &Top, has_windows: bool) -> Relation {
    let bounds = ["window_start", "window_end"]
        .map(|name| NamedScalar::new(name, Scalar::column(&top.place, &[name])));
    let bounds = bounds.into_iter().filter(|_| has_windows);
    let rank = Rank {
        partition_by: top.per.iter().cloned().chain(bounds).collect(),
        order_by: top.by.clone(),
        function: RankFunction::RowNumber,
        limit: Some(top.limit),
        column: RANK.to_owned(),
        firing: Firing::Continuous,
    };
    input.ranked(rank, &top.place)
}

impl ChangelogMode {
    /// The format of the change events. `None` for append and upsert sources.
    pub fn dialect(self) -> Option<Dialect> {
        match self {
            ChangelogMode::Append | ChangelogMode::Upsert => None,
            ChangelogMode::Debezium => Some(Dialect::Debezium),
            ChangelogMode::Maxwell => Some(Dialect::Maxwell),
            ChangelogMode::Canal => Some(Dialect::Canal),
        }
    }

    /// The mode in which a temporal join reads a topic.
    pub fn as_table(self) -> ChangelogMode {
        match self {
            ChangelogMode::Append => ChangelogMode::Upsert,
            other => other,
        }
    }
}
