//! The executable form of a declaration: the fields to read, the filter, the group key, the
//! aggregates and the windows.
//!
//! Combine and merge run a plan. Results are JSON. The key is an object of the
//! group columns, `window_start` and `window_end`, so that it names one result. The group alone
//! chooses the partition. The value is an object of `window_start`, `window_end`, the group columns
//! and the aggregates, in the declared order. A result that replaces an earlier one has `revision`
//! (1, 2 …) after the bounds. Window bounds are
//! ISO-8601 in UTC with milliseconds (`2026-11-22T10:00:00.000Z`): they are unambiguous, and sort
//! by time when sorted as text.

mod aggregation;
pub mod alerts;
mod arguments;
mod bounded;
pub mod columns;
mod corrected;
mod counters;
mod counts;
mod expression_signature;
mod folding;
pub mod formats;
mod history;
pub mod job;
mod joins;
mod large_records;
mod lateness;
mod latest;
mod legacy;
mod lineage;
mod measure;
pub mod reader;
mod result;
mod row_key;
mod series;
mod signature;
mod stages;
mod stored_key;
mod tree;
mod wording;
mod write;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::rows::Rows;
use streamgauge_formats::decode::{Decoder, Projection, Schemas};
use streamgauge_formats::encode::{AvroResults, Target};
use streamgauge_formats::format::Format;
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{Declaration, FORGET_AFTER_MS, Limits, ResultKey};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::names_in;

use crate::alert::Rules;
use crate::events::{Flow, Input, Selection};
use crate::tree::{Stages, Tree};
pub use aggregation::Aggregation;
pub(crate) use arguments::Arguments;
pub use counts::COUNTS_HEADER;
pub use folding::{Folding, Readings};
pub use history::PlainTime;
pub use job::Scratch;
pub use lateness::DEFAULT_BOUND_MS;
pub use latest::Latest;
pub use measure::{Fold, Measures, Recipe, RecipePart};
pub use reader::{ResultReader, StoredResult, group_text};
pub use result::{ResultColumn, ResultColumns, ResultSource};
pub use row_key::{KeyReader, put_normalized};
pub use series::Finality;
pub(crate) use series::{FindJob, SeriesView};
pub use stored_key::{RECOMPUTED_HEADER, StoredKey};
pub use write::ResultText;

pub use streamgauge_common::timestamp::{TimeReading, read_timestamp, timestamp_text};
pub use streamgauge_formats::decode::reading::{Reading, Split};
pub use streamgauge_logical_plan::declaration::wording::Form;
pub(crate) use streamgauge_logical_plan::declaration::wording::Wording;
pub use streamgauge_logical_plan::event_time::EventTime;

/// A compiled job.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The derived topic.
    pub topic: String,
    /// Number of partitions of the derived topic; `None` means the broker's default.
    pub partitions: Option<i32>,
    pub source: Source,
    pub decoder: Decoder,
    /// The schemas that the runtime has fetched. Combine pauses when it needs a missing one.
    pub schemas: Schemas,
    /// If set, the encoder with which the runtime converts each result to Avro.
    pub avro: Option<Arc<AvroResults>>,
    /// If set, the declared target columns, to whose types merge converts each result.
    pub target: Option<Target>,
    /// The indexes of the averages whose counts are written to [`COUNTS_HEADER`].
    pub counted_averages: Vec<usize>,
    /// False for a table that needs no event time, so records without a timestamp count too.
    uses_time: bool,
    /// The `where` of a plain window or table.
    pub predicate: Option<Expression>,
    pub group_by: Vec<GroupColumn>,
    pub aggregates: Vec<Aggregate>,
    pub results: ResultColumns,
    /// The job's windows. A job without windows has tumbling windows of 1 ms.
    pub window: WindowAssigner,
    pub event_time: EventTime,
    /// How far, in milliseconds, a record's event time may lie behind the latest one seen and still
    /// be on time.
    pub max_out_of_orderness_ms: i64,
    pub idle_timeout_ms: i64,
    /// How far, in milliseconds, a record's event time may be ahead of the broker's clock when the
    /// record is read.
    pub max_ahead_ms: i64,
    /// How far the watermark may be ahead of the broker's clock. Set only by tests.
    pub clock_lead_ms: i64,
    /// How long after the end of a window, in event time, its records still count. The same for the
    /// whole life of a job, because merge must classify a replay as it did the first time.
    pub allowed_lateness_ms: i64,
    /// See `Plan::has_floor`. If set, `allowed_lateness_ms` is 0: nothing waits for late records.
    has_floor: bool,
    /// True if `allowed_lateness` is a duration.
    pub declares_lateness: bool,
    /// See [`Declaration::revises_rows`].
    revises_rows: bool,
    packs_results: bool,
    /// When results of open windows are reported.
    pub emission: Emission,
    /// If set, a group also gets results for windows without records, for this long (in
    /// milliseconds) after its last one.
    pub forget_after_ms: Option<i64>,
    pub key: ResultKey,
    pub late_topic: Option<String>,
    pub dead_letter_topic: Option<String>,
    pub limits: Limits,
    /// If set, the results are alerts: merge evaluates these rules on each window, and does not
    /// write the window itself.
    pub rules: Option<Arc<Rules>>,
    /// Set only for a flat join or pattern of the legacy planner, which has no tree.
    pub flow: Option<Arc<Flow>>,
    /// If set, the records of the source replace each other, and travel to merge one by one.
    pub latest: Option<Arc<Latest>>,
    /// If set, merge runs these operators.
    pub tree: Option<Arc<Tree>>,
    /// If set, each internal partition runs only its share of the tree; see [`Plan::with_layout`].
    pub stages: Option<Arc<Stages>>,
    /// See [`Plan::is_series_view`].
    pub series: Option<Arc<SeriesView>>,
    pub wording: Wording,
    is_table: bool,
    /// The window bounds that appear only in the keys of results, not in their values.
    pub omitted_bounds: Vec<&'static str>,
    /// True if the job's watermark advances only when combine flushes, and not with each record.
    /// Flink's does so by default, and scripts that were written for it rely on that.
    pub has_periodic_watermarks: bool,
    declares_disorder: bool,
    /// True if `max_out_of_orderness_ms` is the default of a job that sorts by time.
    has_default_bound: bool,
    rows: Rows,
    /// The aggregates, in the order of the accumulators in a row.
    pub functions: Vec<AggregateFunction>,
    arguments: Arguments,
    state_text: String,
    has_legacy_planner: bool,
    pub has_level_34_state: bool,
}

/// A column of the group key.
#[derive(Clone, Debug)]
pub struct GroupColumn {
    pub name: String,
    pub expression: Expression,
}

/// A result column that aggregates records, or an aggregate inside an expression over results.
#[derive(Clone, Debug)]
pub struct Aggregate {
    pub name: String,
    pub function: AggregateFunction,
    /// `None` for `count(*)`.
    pub argument: Option<Expression>,
    /// The second argument of `min_by` and `max_by`.
    pub by: Option<Expression>,
}

impl Plan {
    /// Compiles all expressions and reports every error. For a declaration with `rules` there is
    /// [`Plan::compile_rules`].
    pub fn compile(declaration: &Declaration) -> Result<Plan, Vec<Diagnostic>> {
        if let Some(rule) = declaration.rules.first() {
            let reason = "need the declaration of the source topic";
            return Err(vec![declaration.diagnostic(&rule.alert, "rules", reason)]);
        }
        match &declaration.tree {
            Some(tree) => Plan::of_query(declaration, tree),
            None if legacy::is_chain(declaration) => Plan::of_chain(declaration),
            None => Plan::of_query(declaration, &declaration.logical_plan()),
        }
    }

    /// Creates a plan with the declaration's settings and final aggregation, but no operators.
    fn new(
        declaration: &Declaration,
        aggregation: Option<Aggregation>,
        projection: Projection,
        schemas: Schemas,
    ) -> Result<Plan, Vec<Diagnostic>> {
        let is_table = aggregation.is_some() && declaration.window.is_none();
        let aggregation = aggregation.unwrap_or_default();
        let (rows, decoder) = Rows::new(&declaration.from, projection, &schemas);
        let window = windows(declaration).ok_or_else(|| {
            formats::invalid_field(declaration, "window", "these windows are invalid")
        })?;
        Ok(Plan {
            topic: declaration.topic.clone(),
            partitions: declaration.partitions,
            source: declaration.from.clone(),
            decoder,
            rows,
            schemas,
            avro: None,
            target: declaration.target.clone(),
            counted_averages: counts::counted_averages(declaration, &aggregation.aggregates),
            uses_time: true,
            predicate: None,
            group_by: aggregation.group_by,
            aggregates: aggregation.aggregates,
            results: aggregation.results,
            functions: aggregation.functions,
            arguments: aggregation.arguments,
            flow: None,
            tree: None,
            stages: None,
            series: None,
            wording: declaration.wording.clone(),
            is_table,
            omitted_bounds: Vec::new(),
            has_periodic_watermarks: declaration.has_periodic_watermarks,
            declares_disorder: declaration.declares_disorder,
            has_default_bound: false,
            window,
            event_time: EventTime::Record,
            max_out_of_orderness_ms: declaration.time.max_out_of_orderness_ms,
            idle_timeout_ms: declaration.time.idle_timeout_ms,
            max_ahead_ms: declaration.time.max_ahead_ms,
            clock_lead_ms: 0,
            allowed_lateness_ms: declaration.allowed_lateness_ms,
            has_floor: false,
            declares_lateness: false,
            revises_rows: false,
            packs_results: false,
            emission: declaration.emit,
            forget_after_ms: declaration
                .reports_empty
                .then(|| declaration.forget_after_ms.unwrap_or(FORGET_AFTER_MS)),
            key: if is_table {
                ResultKey::Group
            } else {
                declaration.key
            },
            late_topic: declaration.late.as_ref().map(|side| side.topic.clone()),
            dead_letter_topic: declaration
                .dead_letter
                .as_ref()
                .map(|side| side.topic.clone()),
            limits: declaration.limits,
            rules: None,
            latest: None,
            state_text: String::new(),
            has_legacy_planner: declaration.has_legacy_planner(),
            has_level_34_state: !declaration.state_format.has_level_35_defaults(),
        })
    }

    /// True if a result's window must be derived from its timestamp rather than its bounds.
    pub(crate) fn lacks_bounds(&self) -> bool {
        !self.omitted_bounds.is_empty() || self.has_local_bounds()
    }

    pub fn has_local_bounds(&self) -> bool {
        (self.target.as_ref()).is_some_and(Target::has_local_bounds)
    }

    /// See [`Declaration::has_legacy_planner`].
    pub fn has_legacy_planner(&self) -> bool {
        self.has_legacy_planner
    }

    /// How far, in milliseconds, a result's timestamp may lag behind that of an earlier result in
    /// the same partition. `source_disorder_ms` is the same bound for the job's source; it is 0
    /// unless the source holds another job's results.
    ///
    /// The bound exists because a window is emitted only after one of its records has arrived, or,
    /// if it is empty, a record of its group. That record has advanced the watermark, so windows
    /// that ended long enough before it receive no more records.
    pub fn result_disorder_ms(&self, source_disorder_ms: i64) -> i64 {
        let of_flow = self.flow.as_ref().map_or(0, |flow| flow.reach_ms());
        let of_flow = self.tree.as_ref().map_or(of_flow, |tree| tree.reach_ms());
        self.window
            .reach_ms()
            .saturating_add(of_flow)
            .saturating_add(self.forget_after_ms.unwrap_or(0))
            .saturating_add(self.max_out_of_orderness_ms.max(source_disorder_ms))
            .saturating_add(self.allowed_lateness_ms)
    }

    /// The topics that the job reads, `from` first, each with its event time. Tables have none that
    /// would move the watermark.
    pub fn inputs(&self) -> Vec<(&Source, Option<&EventTime>)> {
        let Some(inputs) = self.event_inputs() else {
            return vec![(&self.source, Some(&self.event_time))];
        };
        inputs
            .iter()
            .map(|input| {
                (
                    &input.source,
                    (!input.is_table).then_some(&input.event_time),
                )
            })
            .collect()
    }

    /// The decoder of each of [`Plan::inputs`].
    pub fn decoders(&self) -> Vec<&Decoder> {
        match self.event_inputs() {
            Some(inputs) => inputs.iter().map(|input| &input.decoder).collect(),
            None => vec![&self.decoder],
        }
    }

    /// The paths of the fields that the job reads from an input's values. Empty unless the field
    /// names appear in the values themselves, as in JSON.
    pub fn fields(&self, input: usize) -> Vec<Vec<String>> {
        let scan = self.tree.as_ref().and_then(|tree| tree.scans.get(input));
        let has_names = self.inputs().get(input).is_some_and(|(source, _)| {
            let is_declared = matches!(
                source.format,
                Format::Csv(_) | Format::Regex(_) | Format::Plain(_)
            );
            !is_declared
                && source.unnest.is_empty()
                && scan.is_none_or(|it| !it.has_change_events())
        });
        let paths = self.decoders().get(input).map(|it| it.projection().paths());
        let paths = paths.filter(|_| has_names).into_iter().flatten();
        Vec::from_iter(paths.map(|it| names_in(it).collect()))
    }

    /// True if the keys of an input are decoded, and so may need schemas.
    pub fn decodes_keys(&self, input: usize) -> bool {
        let input = self.event_inputs().and_then(|inputs| inputs.get(input));
        input.is_some_and(|it| it.rows.key.is_some())
    }

    /// The inputs of the flow or tree. `None` for alert rules, whose plan decodes records itself.
    pub fn event_inputs(&self) -> Option<&[Input]> {
        let of_flow = self.flow.as_ref().map(|flow| &flow.inputs[..]);
        of_flow.or(self.tree.as_ref().map(|tree| &tree.inputs[..]))
    }

    /// The warning for a lookup by event time in a view that has no versions in event time.
    pub fn lookup_warning(&self) -> Option<String> {
        let topic = self.tree.as_ref()?.table_without_versions()?;
        Some(format!(
            "FOR SYSTEM_TIME AS OF uses the record timestamps of topic '{topic}', not a time \
             field, so it can find rows from the future; help: keep one row of each key with \
             ROW_NUMBER() OVER (PARTITION BY key ORDER BY time DESC) = 1"
        ))
    }

    /// The reader of the rows of an input.
    fn rows(&self, input: usize) -> Option<&Rows> {
        match self.event_inputs() {
            Some(inputs) => inputs.get(input).map(|input| &input.rows),
            None => Some(&self.rows),
        }
    }

    /// The topic names of [`Plan::inputs`].
    pub fn source_topics(&self) -> Vec<&str> {
        self.inputs()
            .into_iter()
            .map(|(source, _)| &*source.topic)
            .collect()
    }

    /// The source topics whose event time is a window's end, provided another job writes them.
    pub fn chained_topics(&self) -> impl Iterator<Item = &str> {
        let inputs = self.inputs().into_iter();
        inputs.filter_map(|(source, time)| time?.is_end_of_result().then_some(&*source.topic))
    }

    /// True if the job writes single records, not the results of windows.
    pub fn writes_records(&self) -> bool {
        match &self.tree {
            _ if self.is_series_view() => false,
            Some(_) => self.aggregates.is_empty(),
            None => self.flow.as_ref().is_some_and(|flow| !flow.aggregates()),
        }
    }

    /// The compiled `select` and `key`, if combine computes the result of each record.
    pub fn selection(&self) -> Option<&Selection> {
        self.tree.as_ref()?.selection.as_ref()
    }

    /// True if the query cannot be expressed by the fields of a flat declaration.
    pub fn is_nested(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| !tree.is_flat)
    }

    /// True for an aggregation without a window. Each result replaces the row of its group.
    pub fn writes_table(&self) -> bool {
        self.is_table
    }

    /// True if results replace each other by their keys alone, and a tombstone deletes a row.
    pub fn writes_upserts(&self) -> bool {
        let updates = self.tree.as_ref().is_some_and(|tree| tree.updates);
        self.is_table || updates && self.writes_records()
    }

    /// How far the timestamp of a new result may lag behind the watermark.
    pub fn result_delay_ms(&self) -> i64 {
        let of_flow = self.flow.as_ref().map_or(0, |flow| flow.result_delay_ms());
        self.tree
            .as_ref()
            .map_or(of_flow, |tree| tree.result_delay_ms())
    }

    /// True if each record is handled alone. The results are then in the order in which the job has
    /// read them, so [`Plan::result_disorder_ms`] does not hold for a backlog.
    pub fn is_stateless(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.is_stateless())
    }

    /// True if combine can determine the partition of a record's results. Otherwise the job has a
    /// single internal partition, unless it [is copartitioned](Plan::is_copartitioned) or has a
    /// layout. False for a rollup: a revision may move a row to another group, and a tombstone does
    /// not name the group.
    pub fn is_partitioned(&self) -> bool {
        match &self.flow {
            Some(flow) => flow.is_partitioned(),
            None if self.selection().is_some() => true,
            None => self.latest.is_none() && self.tree.as_ref().is_none_or(|it| !it.takes_events()),
        }
    }

    /// True if the job can run with one internal partition per derived partition, because its
    /// operators are keyed by the result key. A single internal partition gives the same results.
    pub fn is_copartitioned(&self) -> bool {
        let of_flow = self
            .flow
            .as_ref()
            .is_some_and(|it| it.shuffle_key.is_some());
        let of_tree = self.tree.as_ref().is_some_and(|it| it.shuffle.is_some());
        self.latest.is_none() && (of_flow || of_tree)
    }

    /// A textual description of the job's state. Two plans with equal text can continue from each
    /// other's state. Compare only plans compiled by the same release, since the format may change.
    pub fn state_text(&self) -> &str {
        &self.state_text
    }
}

/// The declared windows, or tumbling windows of 1 ms if none are declared. `None` if invalid.
fn windows(declaration: &Declaration) -> Option<WindowAssigner> {
    match &declaration.window {
        Some(window) => window.assigner(),
        None => WindowAssigner::tumbling(1, 0),
    }
}

/// The state text line for `emit.every`. The internal log does not record whether a tree's
/// aggregates wait for it, so a replay under the other setting would give different results.
fn pacing_line(declaration: &Declaration) -> Option<String> {
    matches!(declaration.emit, Emission::Every(_)).then(|| "emit every".to_owned())
}

/// Builds the state text, with one line per part, such as `group_by name = canonical SQL`. The
/// first word of a line names the declaration's field.
fn state_text(declaration: &Declaration, plan: &Plan, aggregate_texts: &[String]) -> String {
    let Plan {
        group_by,
        aggregates,
        event_time,
        window,
        ..
    } = plan;
    let predicate = plan.predicate.as_ref();
    let mut lines = vec![
        format!("from.topic {}", declaration.from.topic),
        format!("from.format {:?}", declaration.from.format),
        format!("format {:?}", declaration.format),
        format!("from.as {:?}", declaration.from.alias),
        format!("time {}", event_time.text()),
        format!("where {}", predicate.map_or("", Expression::text)),
        format!("window {window:?}"),
        format!("allowed_lateness {}", declaration.allowed_lateness_ms),
    ];
    let from = &declaration.from;
    lines.extend([
        format!("from.unnest {:?}", from.unnest),
        format!("from.key_format {:?}", from.key_format),
        format!("from.bad_values {:?}", from.bad_values),
    ]);
    let computed = declaration.schema.computed.iter();
    lines.extend(computed.map(|(name, it)| format!("sql {name} = {}", it.text)));
    let types = declaration.schema.types.iter();
    lines.extend(types.map(|(name, declared)| format!("sql {name} {declared:?}")));
    let arguments = aggregates
        .iter()
        .flat_map(|it| it.argument.iter().chain(&it.by));
    let kept = arguments.chain(group_by.iter().map(|column| &column.expression));
    if let parts @ 1_usize.. = kept.map(Expression::typed_parts).sum::<usize>() {
        lines.push(format!("aggregate with {parts} typed parts"));
    }
    if declaration.reports_empty {
        let forget_after_ms = declaration.forget_after_ms.unwrap_or(FORGET_AFTER_MS);
        lines.push(format!("empty {forget_after_ms}"));
    }
    if declaration.key == ResultKey::Group {
        lines.push("key group".to_owned());
    }
    lines.extend(
        group_by
            .iter()
            .map(|column| format!("group_by {} = {}", column.name, column.expression.text())),
    );
    lines.extend(
        aggregates
            .iter()
            .zip(aggregate_texts)
            .map(|(aggregate, text)| format!("aggregate {} = {text}", aggregate.name)),
    );
    lines.extend(pacing_line(declaration).filter(|_| declaration.is_table()));
    lines.extend(plan.results.texts());
    lines.join("\n")
}
