//! Presents a job whose last step is not an aggregation as if it were one, for alert rules, charts
//! and PromQL. `logical/series` derives its key and time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::naming::Naming;
use streamgauge_formats::decode::{PathStep, Projection, text_at};
use streamgauge_logical_plan::declaration::{
    CHAIN_JOBS_MAX, Declaration, ResultKey, StoredJob, Text,
};
use streamgauge_logical_plan::expression::{AggregateCall, Expression, Scalar, value_of};
use streamgauge_logical_plan::logical::formula::AggregatedRows;
use streamgauge_logical_plan::logical::series::{Context, RowKind, Series, Upstream};
use streamgauge_logical_plan::logical::{
    self, Firing, LogicalPlan, Operator, Role, Scan, WINDOW_COLUMNS,
};

use super::{Aggregate, Aggregation, EventTime, GroupColumn, Plan, ResultColumn, ResultSource};
use crate::tree::Kind;

/// Rows at irregular times are presented to readers as sessions with this gap.
const GAP_MS: i64 = 1_000;

/// Looks up the job that writes a topic. Returns `None` for an alert topic.
pub type FindJob<'f> = &'f dyn Fn(&str) -> Option<(Arc<Declaration>, Arc<Plan>)>;

/// The time series of a job that is not an aggregation, for rules, charts and PromQL.
#[derive(Debug)]
pub struct SeriesView {
    pub series: Series,
    finality: Finality,
    /// True if an upstream job has a floor, and so may revise closed windows.
    pub(super) has_floor_upstream: bool,
    /// The declarations of the upstream jobs from which the series were derived, by topic.
    pub upstream: BTreeMap<String, StoredJob>,
}

/// How far a job's rows lag behind its progress if it waits for final windows, as OVER does. Such a
/// job writes a window's rows only after `allowed_lateness`, and never by the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Finality {
    lateness_ms: i64,
    /// The maximum distance from the watermark to the end of a window that no record has reached.
    empty_after_ms: i64,
}

impl Finality {
    /// Returns `(watermark_ms, reported_ms)` minus the allowed lateness: the times up to which the
    /// job's output is complete. `reported_ms` also advances with the wall clock while the source
    /// is idle. The watermark replaces it until it is `empty_after_ms` ahead, since a short pause
    /// would otherwise make all windows with unwritten rows look empty.
    pub fn complete_to(self, watermark_ms: i64, reported_ms: i64) -> (i64, i64) {
        let is_silent = reported_ms.saturating_sub(watermark_ms) >= self.empty_after_ms;
        let reported_ms = if is_silent { reported_ms } else { watermark_ms };
        let of_rows = |time_ms: i64| time_ms.saturating_sub(self.lateness_ms);
        (of_rows(watermark_ms), of_rows(reported_ms))
    }

    /// The time that an idle job must report for its rows to be complete up to `time_ms`.
    pub fn needed_ms(self, time_ms: i64) -> i64 {
        time_ms.saturating_add(self.lateness_ms.saturating_add(self.empty_after_ms))
    }
}

/// The state of a traversal from a job to the upstream jobs whose results it reads.
struct Chain<'f> {
    find: FindJob<'f>,
    jobs_left: Cell<u32>,
    declarations: RefCell<BTreeMap<String, StoredJob>>,
    /// The emission mode of an upstream job that emits windows before they close, if any.
    early: Cell<Option<Emission>>,
    /// True if an upstream job waits until windows are final.
    waits_until_final: Cell<bool>,
    has_floor: Cell<bool>,
    /// The total delay of the upstream jobs' watermarks behind their records.
    delay_ms: Cell<i64>,
}

impl Plan {
    /// Converts the plan to one for reading the job's results, which must not be run. An
    /// aggregation is returned unchanged. An error explains why the rows are not a time series, and
    /// what to add.
    pub fn into_series(self, job: &Declaration, find: FindJob<'_>) -> Result<Plan, String> {
        self.into_view(job, find, false)
    }

    /// Like [`Plan::into_series`]. With `takes_events`, rows that are events need not be a series.
    pub(super) fn into_view(
        self,
        job: &Declaration,
        find: FindJob<'_>,
        takes_events: bool,
    ) -> Result<Plan, String> {
        if !self.writes_records() || self.writes_table() {
            return Ok(self);
        }
        let chain = Chain {
            find,
            jobs_left: Cell::new(CHAIN_JOBS_MAX),
            declarations: RefCell::default(),
            early: Cell::new(None),
            waits_until_final: Cell::new(false),
            has_floor: Cell::new(false),
            delay_ms: Cell::new(0),
        };
        let series = chain.series(&self, job, takes_events);
        let view = series.and_then(|it| self.view(it, chain));
        view.map_err(|reason| format!("'{}' has no time series: {reason}", job.topic))
    }

    fn view(mut self, series: Series, chain: Chain<'_>) -> Result<Plan, String> {
        for (name, _) in &series.key {
            let (name, expression) = (name.clone(), self.typed_column(name)?);
            self.group_by.push(GroupColumn { name, expression });
        }
        for (name, call) in series.values.iter().cloned() {
            let source = match call {
                None => ResultSource::Expression(self.typed_column(&name)?),
                Some(call) => {
                    self.functions.push(call.function);
                    self.aggregates.push(Aggregate {
                        name: name.clone(),
                        function: call.function,
                        argument: call.argument,
                        by: call.by,
                    });
                    ResultSource::Aggregate(self.aggregates.len() - 1)
                }
            };
            self.results.columns.push(ResultColumn { name, source });
        }
        if !series.is_complete {
            // Set a dummy `having`: readers check only whether a filter may have dropped results.
            let condition = Scalar::truth(&Text::at_top()).compile(&mut Projection::default());
            self.results.having = condition.ok();
        }
        let windows = series.windows.clone();
        let windows = windows.or_else(|| WindowAssigner::session(GAP_MS, None));
        let grace_ms = self.tree.as_ref().map_or(0, |tree| tree.grace_ms());
        let window = windows.ok_or("its windows are invalid")?;
        let mut finality = Finality::default();
        if self.waits_until_final() {
            finality.lateness_ms = self.allowed_lateness_ms;
        }
        if self.waits_until_final() || chain.waits_until_final.get() {
            let of_windows = [window.reach_ms(), window.step_ms(0).unwrap_or(0)];
            let delays = [self.max_out_of_orderness_ms, chain.delay_ms.get()];
            let all = of_windows.into_iter().chain(delays);
            finality.empty_after_ms = all.fold(0, i64::saturating_add);
        }
        Ok(Plan {
            window,
            omitted_bounds: WINDOW_COLUMNS[..2].to_vec(),
            counted_averages: Vec::new(),
            key: ResultKey::Window,
            allowed_lateness_ms: self.allowed_lateness_ms.saturating_add(grace_ms),
            emission: chain.early.get().unwrap_or(self.emission),
            series: Some(Arc::new(SeriesView {
                series,
                finality,
                has_floor_upstream: chain.has_floor.get(),
                upstream: chain.declarations.into_inner(),
            })),
            ..self
        })
    }

    /// Returns an expression that has the type of the result column `name`.
    fn typed_column(&self, name: &str) -> Result<Expression, String> {
        let computed = self.logical().and_then(|logical| {
            let Operator::Project(project) = &logical.root.operator else {
                return None;
            };
            let scope = logical.root.inputs[0].typed_scope(self.has_legacy_planner);
            let mut projection = Projection::with_naming(Naming {
                has_legacy_planner: self.has_legacy_planner,
                is_for_types: true,
                ..Naming::of_scope(scope)
            });
            let column = project.columns.iter().find(|column| column.name == name)?;
            column.expression.compile(&mut projection).ok()
        });
        let field = || Scalar::column(&Text::at_top(), &[name]).compile(&mut Projection::default());
        computed.map_or_else(field, Ok).map_err(|it| it.reason)
    }

    fn logical(&self) -> Option<&LogicalPlan> {
        self.tree.as_ref()?.logical.as_deref()
    }

    fn waits_until_final(&self) -> bool {
        self.kinds().any(|kind| match kind {
            Kind::Aggregate(it) => it.firing == Firing::Final,
            Kind::Rank(it) => it.firing == Firing::Final,
            Kind::Over(it) => it.firing == Some(Firing::Final),
            _ => false,
        })
    }

    /// The delay of the job's rows behind its progress. An aggregation has none.
    pub fn finality(&self) -> Finality {
        (self.series.as_ref()).map_or_else(Finality::default, |view| view.finality)
    }

    /// True for the plan that `catalog/check/series_plan` builds for a job whose outermost query is
    /// not an aggregation.
    pub fn is_series_view(&self) -> bool {
        self.series.is_some()
    }

    /// True if the rows of a series have arbitrary times, rather than those of window ends.
    pub fn has_irregular_rows(&self) -> bool {
        (self.series.as_ref()).is_some_and(|view| view.series.windows.is_none())
    }

    pub(crate) fn row_kind(&self) -> RowKind {
        (self.series.as_ref()).map_or(RowKind::Sample, |view| view.series.kind)
    }

    /// True if a group can have several rows with the same time, which do not replace each other.
    pub fn has_simultaneous_rows(&self) -> bool {
        (self.series.as_ref()).is_some_and(|view| !view.series.is_unique)
    }

    /// True if a row of a series may be written after rows with arbitrarily later times, as when
    /// several tasks or partitions process a backlog at different speeds.
    pub fn has_unordered_rows(&self) -> bool {
        let Some(tree) = self.tree.as_ref().filter(|_| self.is_series_view()) else {
            return false;
        };
        let mut scans = tree.inputs.iter().zip(&tree.scans);
        scans.any(|(input, scan)| !input.is_table && !scan.waits)
            || self.holds_back_backlogs()
            || self.shares_derived_partitions()
    }

    /// For a tombstone of a series: its key columns as a JSON object, and the timestamp of the row
    /// that it deletes. Its own timestamp may be that of the change which caused it.
    pub(crate) fn read_tombstone(&self, key: &[u8]) -> Option<(String, Option<i64>)> {
        let (series, key) = (
            &self.series.as_ref()?.series,
            std::str::from_utf8(key).ok()?,
        );
        let mut columns = String::from("{");
        for (at, (name, path)) in series.key.iter().enumerate() {
            columns.push_str(if at > 0 { "," } else { "" });
            write_json_string(name, &mut columns);
            columns.push(':');
            columns.push_str(&json_at(key, path)?);
        }
        columns.push('}');
        let timestamp = series.window_in_key.as_ref().and_then(|(path, role)| {
            let time_ms = read_timestamp(&value_of(&json_at(key, path)?).to_text())?;
            Some(time_ms - i64::from(*role == Role::WindowEnd))
        });
        Some((columns, timestamp))
    }

    /// Returns a source topic that is not known, but from which the job reads window bounds.
    /// Another job probably writes it, and the series' key and time cannot be derived without its
    /// declaration.
    pub fn unknown_results(&self, is_known: impl Fn(&str) -> bool) -> Option<&str> {
        let mut inputs = self.inputs().into_iter().zip(self.decoders());
        let unknown = inputs.find(|((source, _), decoder)| {
            let mut fields = (0..).map_while(|slot| match decoder.projection().path(slot) {
                [] => None,
                path => path.first(),
            });
            let is_bound = |name: &String| WINDOW_COLUMNS.contains(&name.as_str());
            fields.any(|step| matches!(step, PathStep::Field(name) if is_bound(name)))
                && !is_known(&source.topic)
        });
        let topic = unknown.map(|((source, _), _)| source.topic.as_str());
        topic.filter(|_| self.writes_records() && !self.writes_table())
    }
}

impl Chain<'_> {
    fn series(&self, plan: &Plan, job: &Declaration, takes_events: bool) -> Result<Series, String> {
        let Some(logical) = plan.logical() else {
            return Err(
                "it runs with the operators of an earlier release; help: reset it".to_owned(),
            );
        };
        let reads_results = Cell::new(false);
        let upstream = |scan: &Scan| {
            let [source] = scan.sources.as_slice() else {
                return None;
            };
            let is_whole = scan.topic_pattern.is_none() && source.unnest.is_empty();
            let series = is_whole.then(|| self.series_of(&source.topic)).flatten()?;
            reads_results.set(series.window_in_key.is_some());
            let inputs = plan.inputs().into_iter();
            let mut times =
                inputs.filter_map(|(it, time)| time.filter(|_| it.topic == source.topic));
            let keeps_time = times.all(is_timestamp_of_result);
            Some(Upstream { series, keeps_time })
        };
        let formulas = |of: &logical::Aggregate, over: &mut Projection, rows: &AggregatedRows| {
            let it = Aggregation::compile(job, of, over, &mut Vec::new());
            it.results.formulas(of.group_by.len(), &it.aggregates, rows)
        };
        let key = declared_key(job, logical);
        let mut context = Context {
            upstream: &upstream,
            formulas: &formulas,
            key: &key,
            has_raw_key: logical.has_raw_key,
            // False for rows with ids, since their revisions name the row that they replace.
            revises: plan.writes_rows(),
            follows_clock: plan.event_time.follows_clock(),
            has_legacy_planner: plan.has_legacy_planner,
            takes_events,
        };
        let root = logical.root.without_revisions();
        let series = root.series(&context);
        // A filter forwards the revisions and the tombstones of the results that it reads.
        if plan.can_take_upserts() && reads_results.get() {
            context.revises = true;
            return root.series(&context);
        }
        series
    }

    /// The time series in `topic`; `None` if no job writes it, or its rows are not a series.
    fn series_of(&self, topic: &str) -> Option<Series> {
        let found = (self.find)(topic).filter(|(job, _)| job.topic == topic)?;
        self.jobs_left.set(self.jobs_left.get().checked_sub(1)?);
        let (job, plan) = Some(found).filter(|(_, plan)| !plan.writes_table())?;
        (self.declarations.borrow_mut()).insert(topic.to_owned(), job.stored());
        if plan.emission != Emission::OnClose {
            self.early.set(Some(plan.emission));
        }
        self.waits_until_final
            .set(self.waits_until_final.get() || plan.waits_until_final());
        self.has_floor.update(|has| has || plan.has_floor);
        let delays_ms = [plan.max_out_of_orderness_ms, plan.allowed_lateness_ms];
        self.delay_ms.set(
            delays_ms
                .into_iter()
                .fold(self.delay_ms.get(), i64::saturating_add),
        );
        match plan.writes_records() {
            true => self.series(&plan, &job, false).ok(),
            false => Some(series_of_aggregation(&plan)),
        }
    }
}

fn series_of_aggregation(plan: &Plan) -> Series {
    let member = |name: &str| vec![PathStep::Field(name.to_owned())];
    let call = |source: &ResultSource| match source {
        ResultSource::Aggregate(at) => plan.aggregates.get(*at).map(|it| AggregateCall {
            function: it.function,
            argument: it.argument.clone(),
            by: it.by.clone(),
            text: it.name.clone(),
        }),
        ResultSource::Expression(_) => None,
    };
    let (groups, columns) = (plan.group_by.iter(), plan.results.columns.iter());
    Series {
        key: Vec::from_iter(groups.map(|it| (it.name.clone(), member(&it.name)))),
        values: Vec::from_iter(columns.map(|it| (it.name.clone(), call(&it.source)))),
        formulas: plan.formulas(),
        windows: Some(plan.window.clone()),
        window_in_key: Some((member(WINDOW_COLUMNS[1]), Role::WindowEnd)),
        is_unique: true,
        is_complete: plan.results.having.is_none(),
        kind: RowKind::Sample,
    }
}

/// The names of the key columns. A flat query declares them as expressions over its records.
fn declared_key(job: &Declaration, logical: &LogicalPlan) -> Vec<String> {
    if job.tree.is_some() {
        return logical.key.clone();
    }
    let select = job.select.as_deref().unwrap_or_default();
    Vec::from_iter(job.key_columns.iter().map(|key| {
        let mut columns = select.iter();
        let column = columns.find(|it| it.expression.text == key.expression.text);
        column.unwrap_or(key).name.clone()
    }))
}

fn is_timestamp_of_result(time: &EventTime) -> bool {
    match time {
        EventTime::Record => true,
        EventTime::Field { window_end, .. } => window_end.is_some(),
        EventTime::Append | EventTime::Processing => false,
    }
}

/// Returns the JSON at `path`, parsing strings on the way: derived keys embed a source key as one.
fn json_at(json: &str, path: &[PathStep]) -> Option<String> {
    let mut json = json.to_owned();
    for step in path.chunks(1) {
        json = match value_of(&json) {
            Value::String(text) => text_at(&text, step)?.to_owned(),
            _ => text_at(&json, step)?.to_owned(),
        };
    }
    Some(json)
}
