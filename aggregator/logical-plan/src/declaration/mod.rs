//! The YAML that declares a derived topic. All errors in it are reported at once.
//!
//! ```yaml
//! topic: orders-per-minute
//! from: { topic: orders }
//! time: { field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }
//! where: status = 'paid'
//! group_by: [shop, country: customer.country]
//! window: { tumbling: 1m }
//! aggregate: { orders: count(*), revenue: sum(amount) }
//! late: { topic: orders-late }
//! ```
//!
//! An SQL statement in the field `sql` can replace most other fields. A declaration with `rules` is
//! a separate form: its topic receives the alerts that are raised on another derived topic.
//!
//! The structs here define the format. The JSON Schema for editors is generated from them,
//! including the doc comments.

pub mod bindings;
pub mod column;
pub mod dashboard;
mod expressions;
pub mod join;
pub mod path;
mod pattern;
mod plain_topic;
pub mod rule;
pub mod secrets;
pub mod stored;
pub mod window;
pub mod wording;

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use indexmap::IndexMap;
use schemars::JsonSchema;
use streamgauge_aggregates::emission::Emission;
use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::naming::Schema;
use streamgauge_formats::encode::{Target, zone_named};

use crate::expression::{CompileError, Scalar, without_own_names};
use crate::logical::LogicalPlan;
pub use crate::logical::{INPUTS_MAX, RANK_MAX};
pub use column::{Column, is_column_name};
pub use dashboard::{
    CHARTS_MAX, ChartReduce, ChartSize, ChartType, ChartUnit, ChartView, Dashboard, DashboardChart,
    DashboardRange, DashboardView,
};
pub use join::{JOINS_MAX, Join, JoinKind, JoinTime, Within};
pub use path::UNNEST_STEPS_MAX;
pub use pattern::{AfterMatch, PARTIAL_MATCHES_MAX, Pattern, Quantifier, STEPS_MAX, Step};
pub use plain_topic::PlainTopic;
pub use rule::{Anomaly, Direction, NoData, RULES_MAX, Rule};
pub use stored::{StateFormat, StoredJob};
pub use window::{DeclaredLateness, Window, WindowKind};

pub use streamgauge_common::text::Text;
pub use streamgauge_common::timestamp::Unit;
pub use streamgauge_formats::format::{
    Csv, CsvType, Format, LineFormat, LinePattern, Plain, ResultFormat,
};
pub use streamgauge_formats::source::{BadValues, Source, Start};

/// The longest declaration file, in bytes.
pub const DECLARATION_BYTES_MAX: usize = 256 * 1024;
/// The longest declaration of one job, in bytes. It is a topic config, and so a string of Kafka's
/// protocol.
pub const JOB_BYTES_MAX: usize = i16::MAX as usize;

/// The value that represents an infinite duration.
pub const NEVER_MS: i64 = i64::MAX;
/// The default of `time.idle_timeout`, in milliseconds.
pub const IDLE_TIMEOUT_MS: i64 = 10_000;
/// The default of `time.max_ahead`, in milliseconds.
pub const MAX_AHEAD_MS: i64 = 7 * 86_400_000;
/// The default of `forget_after`, in milliseconds.
pub const FORGET_AFTER_MS: i64 = 86_400_000;
/// The most aggregates, and the most group columns, of one declaration.
pub const COLUMNS_MAX: usize = 100;
/// The greatest `parallelism`. Each task of a stage writes to every task of the next.
pub const PARALLELISM_MAX: i32 = 64;
/// The most jobs to follow in a chain of derived topics, since earlier releases accepted cycles.
pub const CHAIN_JOBS_MAX: u32 = 16;
/// The keywords that `time` accepts instead of a mapping.
pub const TIMES: [&str; 3] = ["record", "append", "processing"];

/// A derived topic: aggregates, joined records or pattern matches that the broker computes from
/// other topics.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields, transform = schema::forms)]
pub struct Declaration {
    /// The derived topic that receives the results.
    pub topic: String,
    /// A free-text description of the job.
    #[schemars(default)]
    pub description: Option<String>,
    /// The number of partitions of the derived topic. Default: the broker's num.partitions.
    #[schemars(range(min = 1))]
    pub partitions: Option<i32>,
    /// The number of tasks among which each stage of the job divides its keys. A change takes
    /// effect with the job's next version. Default: the greatest partition count among the sources
    /// up to the cluster's cores, or that of the derived topic if it is greater; at most 16.
    #[schemars(range(min = 1, max = 64))]
    pub parallelism: Option<i32>,
    /// The format of result values: `json` (default), or `avro` with a schema in the registry.
    #[schemars(default)]
    pub format: ResultFormat,
    /// The source topic.
    pub from: Source,
    /// The source of event time: `record` for the Kafka record timestamp, `append` for the time at
    /// which the broker stored the record, `processing` for the time at which the job reads it, or
    /// a mapping.
    #[schemars(schema_with = "schema::time")]
    pub time: Time,
    /// An SQL query or script that replaces `join`, `where`, `pattern`, `select`, `group_by`,
    /// `window`, `aggregate` and `having`. It also specifies the source topic and the event time
    /// field.
    #[schemars(with = "Option<String>")]
    pub sql: Option<Text>,
    /// The streams and tables to join with `from`, in the order listed.
    #[schemars(schema_with = "join::schema", default)]
    pub join: Vec<Join>,
    /// A sequence of events to detect. The job writes one record for each match.
    #[schemars(schema_with = "pattern::schema", default)]
    pub pattern: Option<Pattern>,
    /// The output columns of a job that does not aggregate, each a field name or `name: SQL
    /// expression`. Default: the whole record.
    // `None` for aggregations and alerts, and empty for whole records.
    #[schemars(schema_with = "schema::group_by", default)]
    pub select: Option<Vec<Column>>,
    /// An SQL condition on source records. Records for which it is not true are filtered out.
    #[schemars(rename = "where", with = "Option<String>")]
    pub predicate: Option<Text>,
    /// The columns of the group key, each a field name or `name: SQL expression`. Default: all
    /// records form one group.
    #[schemars(schema_with = "schema::group_by", default)]
    pub group_by: Vec<Column>,
    /// The window type and size. Set exactly one of `tumbling`, `hopping`, `cumulative` and
    /// `session`. Default: no window, so the results are a table with one row for each group.
    #[schemars(schema_with = "window::schema")]
    pub window: Option<Window>,
    /// The result columns: `name: aggregate`, such as `sum(amount)`, or `name: SQL expression` over
    /// other result columns, such as `failed / orders`.
    #[schemars(schema_with = "schema::aggregate")]
    pub aggregate: Vec<Column>,
    /// An SQL condition on result columns. Results for which it is not true are not emitted.
    #[schemars(with = "Option<String>")]
    pub having: Option<Text>,
    /// How long late records revise the results: `auto`, for a week without delaying anything, or a
    /// duration of event time, such as 2m. A revised window has the same key and a `revision`
    /// field. Default: `auto`.
    #[schemars(rename = "allowed_lateness", with = "Option<String>")]
    pub allowed_lateness_ms: i64,
    /// When results are emitted: `on_close` (default), when the window closes; `on_change`, also
    /// whenever the result changes; or `{ every: 1s }`, like `on_change` but at most once per
    /// interval. Each result replaces the previous one.
    #[schemars(schema_with = "schema::emit")]
    pub emit: Emission,
    /// With `zero`, a group that has had records also gets results for empty windows, with counts
    /// and sums of 0. Default: only windows with records have results.
    #[schemars(rename = "empty", schema_with = "schema::empty")]
    pub reports_empty: bool,
    /// When an inactive group expires. With `empty: zero`, its results end this long after its last
    /// record. With `rules`, its evaluation ends this long after its last result, and its alerts
    /// resolve. Default: 1d, and for rules at least ten windows. Without a window, it is the time
    /// to live of groups, ranks and joined rows, which by default have none.
    #[schemars(rename = "forget_after", with = "Option<String>")]
    pub forget_after_ms: Option<i64>,
    /// The record key of results: `window` (default) for the group columns with `window_start` and
    /// `window_end`, or `group` for the group columns only, so that a compacted topic retains the
    /// latest window of each group. A job that does not aggregate takes a list of columns.
    #[schemars(schema_with = "schema::key", default)]
    pub key: ResultKey,
    /// The field `key` of a job that does not aggregate.
    #[schemars(skip)]
    pub key_columns: Vec<Column>,
    /// The side output for late records. Default: they are counted and dropped.
    pub late: Option<SideTopic>,
    /// The dead-letter topic for unreadable records. Default: they are counted and dropped.
    pub dead_letter: Option<SideTopic>,
    /// Limits on the state of the job. A job that exceeds a limit waits, without losing data, until
    /// the limit is raised.
    #[schemars(default)]
    pub limits: Limits,
    /// Alert rules over the results in the source topic, which must be a derived topic. Each alert
    /// state change is written as a record to this topic. Most other fields apply only to
    /// aggregations.
    #[schemars(default)]
    pub rules: Vec<Rule>,
    /// The receivers to notify of alerts, by their names in the broker's alert.receivers.file.
    #[schemars(default)]
    pub notify: Vec<String>,
    /// With `rules`, whether `RuleBlind` and `ResultsIncomplete` fire when a rule is not evaluated
    /// up to now, or its input was missed, unreadable or late. Default: true.
    #[schemars(with = "Option<bool>")]
    pub blind_alert: bool,
    /// Topic settings of the derived topic, such as retention.ms.
    #[schemars(schema_with = "schema::configs", default)]
    pub configs: IndexMap<String, String>,
    /// The declaration as written, which is the value of the derived topic's config `aggregation`.
    #[schemars(skip)]
    pub text: String,
    #[schemars(skip)]
    pub file: String,
    /// Warnings about settings that are valid, but probably not meant.
    #[schemars(skip)]
    pub warnings: Vec<Diagnostic>,
    /// The expressions that the current planner may read in another way than that of the text.
    #[schemars(skip)]
    pub misread: Vec<Text>,
    /// The columns of `from`, if a script declares them.
    #[schemars(skip)]
    pub schema: Schema,
    /// See `Plan::has_periodic_watermarks`.
    #[schemars(skip)]
    pub has_periodic_watermarks: bool,
    /// True if `time.max_out_of_orderness` or a WATERMARK is written.
    #[schemars(skip)]
    pub declares_disorder: bool,
    #[schemars(skip)]
    pub lateness: DeclaredLateness,
    /// True for a Flink script whose target takes no upserts. Its default lateness is `0s`.
    #[schemars(skip)]
    pub is_append_only: bool,
    /// The bounds of their windows that results have only in their keys.
    #[schemars(skip)]
    pub omitted_bounds: Vec<&'static str>,
    /// The time zone that a statement sets. `None` is UTC.
    #[schemars(skip)]
    pub session_zone: Option<String>,
    #[schemars(skip)]
    pub target: Option<Target>,
    /// The whole query, if the fields above cannot hold it. They then describe only its first
    /// topic, and its outermost aggregation if it ends with one.
    #[schemars(skip)]
    pub tree: Option<Arc<LogicalPlan>>,
    #[schemars(skip)]
    pub wording: wording::Wording,
    /// For each of `join`, the ends of its interval that a statement has excluded.
    #[schemars(skip)]
    pub open_intervals: Vec<[bool; 2]>,
    /// See [`Declaration::scalar`].
    #[schemars(skip)]
    pub expressions: Vec<Scalar>,
    /// The ad hoc query that this runs. `text` is then its form as a job, and is never parsed.
    #[schemars(skip)]
    pub ad_hoc: Option<Arc<dyn Redeclare>>,
    /// The lines and columns that `text` puts before SQL that was written without YAML.
    #[schemars(skip)]
    pub margin: Option<(usize, usize)>,
    #[schemars(skip)]
    pub bindings: bindings::Bindings,
    #[schemars(skip)]
    pub state_format: StateFormat,
}

/// An ad hoc query that is already lowered, so it can be declared again without parsing.
pub trait Redeclare: Debug + Send + Sync + RefUnwindSafe {
    /// The query's declaration with the [`bindings`] of this job.
    fn declare(self: Arc<Self>, job: &StoredJob) -> Result<Declaration, Vec<Diagnostic>>;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(rename_all = "lowercase")]
pub enum ResultKey {
    #[default]
    Window,
    Group,
}

/// Event time and its watermark.
#[derive(Clone, Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Time {
    /// The clock that gives the event times; `None` if the records do.
    #[schemars(skip)]
    pub clock: Option<Clock>,
    /// The field that contains the event time: a string in ISO-8601 or another unambiguous format,
    /// or an epoch number. Default: the Kafka record timestamp.
    #[schemars(with = "Option<String>")]
    pub field: Option<Text>,
    /// The unit of epoch numbers. Default: the unit that yields a year from 1980 to 2199.
    pub unit: Option<Unit>,
    /// The timestamp pattern of the field, in Java syntax (dd/MM/yyyy HH:mm:ss) or strftime syntax
    /// (%d/%m/%Y %H:%M:%S).
    pub format: Option<String>,
    /// The time zone of timestamps that have none, such as Asia/Kolkata. Default: UTC.
    pub time_zone: Option<String>,
    /// How long the first results wait for records that are out of order, such as 5s. Default: 5s
    /// for a new job that sorts by time, and otherwise 0s. Without this field, they also wait for
    /// all records that are stored when the job begins.
    #[schemars(rename = "max_out_of_orderness", with = "Option<String>")]
    pub max_out_of_orderness_ms: i64,
    /// The time without records after which a source partition is idle and no longer holds back the
    /// watermark. If all partitions are idle, the broker's clock triggers the windows that have
    /// ended. Default: 10s.
    #[schemars(rename = "idle_timeout", with = "Option<String>")]
    pub idle_timeout_ms: i64,
    /// How far a record's event time can be ahead of the broker's clock. Such a record waits for
    /// its time, and one that is further ahead counts as unreadable. Default: 7d.
    #[schemars(rename = "max_ahead", with = "Option<String>")]
    pub max_ahead_ms: i64,
}

/// A clock that gives a record its event time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// The broker's clock, when it stores the record.
    Append,
    /// The job's clock, when it reads the record.
    Processing,
}

/// A side output for records that are not included in the results.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct SideTopic {
    /// The name of the topic.
    pub topic: String,
}

/// Limits on the state of each partition of a job.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema, serde::Serialize, serde::Deserialize,
)]
#[schemars(deny_unknown_fields)]
pub struct Limits {
    /// The maximum state size of each partition, such as 256MiB. The broker's
    /// streamgauge.aggregation.state.max.bytes also applies.
    #[schemars(rename = "state_per_partition", with = "Option<String>")]
    pub state_bytes: Option<usize>,
    /// The maximum number of groups in each partition, including the keys of joins, tables and
    /// patterns.
    #[schemars(rename = "groups_per_partition", range(min = 1))]
    pub groups: Option<usize>,
}

impl Limits {
    /// The names of the two limits in messages.
    pub const STATE: &str = "limits.state_per_partition";
    pub const GROUPS: &str = "limits.groups_per_partition";

    /// The maximum of each limit. A limit is `None` if it is `None` on either side.
    pub fn max(self, other: Limits) -> Limits {
        let higher = |one: Option<usize>, other: Option<usize>| Some(one?.max(other?));
        Limits {
            state_bytes: higher(self.state_bytes, other.state_bytes),
            groups: higher(self.groups, other.groups),
        }
    }
}

impl Column {
    /// The hint for a column whose name clashes with another column's.
    pub fn advice_on_clash(&self) -> String {
        let expression = &self.expression.text;
        format!("name one of them: 'other_name: {expression}', or AS other_name in SQL")
    }
}

impl Default for Time {
    /// The Kafka record timestamp.
    fn default() -> Time {
        Time {
            clock: None,
            field: None,
            unit: None,
            format: None,
            time_zone: None,
            max_out_of_orderness_ms: 0,
            idle_timeout_ms: IDLE_TIMEOUT_MS,
            max_ahead_ms: MAX_AHEAD_MS,
        }
    }
}

impl Declaration {
    /// True if [`bindings::Bindings::revises_rows`] is set, and `allowed_lateness` is not a
    /// duration.
    pub fn revises_rows(&self) -> bool {
        self.bindings.revises_rows && self.lateness != DeclaredLateness::Duration
    }

    /// Creates the context for compiling the job's expressions.
    pub fn compilation(&self) -> Compilation {
        let mut compilation = Compilation::begin();
        compilation.has_level_34_state = !self.state_format.has_level_35_defaults();
        compilation.rejects_bad_values =
            self.sources().any(|it| it.bad_values == BadValues::Reject);
        compilation.zone = self.session_zone.as_deref().and_then(zone_named);
        compilation
    }

    /// Fails if the declaration is too long for a topic config.
    pub fn check_length(&self) -> Result<(), String> {
        match self.text.len() {
            ..=JOB_BYTES_MAX => Ok(()),
            bytes => Err(format!(
                "the declaration of '{}' has {bytes} bytes, and the limit is {JOB_BYTES_MAX}; \
                 help: shorten its comments, or split the job",
                self.topic
            )),
        }
    }

    /// The topics that the job reads: `from`, then those of its joins.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        let joined = self.join.iter().map(|join| &join.source);
        let own = std::iter::once(&self.from).chain(joined);
        let of_tree = self.tree.iter().flat_map(|tree| tree.root.sources());
        own.filter(|_| self.tree.is_none()).chain(of_tree)
    }

    /// The patterns of source topics. Until they are [bound](bindings), each appears in
    /// [`Declaration::sources`] as one placeholder topic, which need not exist.
    pub fn topic_patterns(&self) -> Vec<&str> {
        let scans = self.tree.iter().flat_map(|tree| tree.root.scans());
        let patterns = scans.filter_map(|scan| scan.topic_pattern.as_ref());
        patterns.map(|pattern| pattern.text.as_str()).collect()
    }

    /// True if `source` is the placeholder for one of the [`Declaration::topic_patterns`].
    pub fn is_topic_pattern(&self, source: &str) -> bool {
        let mut patterns = self.topic_patterns().into_iter();
        patterns.any(|pattern| crate::logical::Scan::placeholder(pattern) == source)
    }

    /// True for an aggregation without a window, whose results are the rows of a table.
    pub fn is_table(&self) -> bool {
        self.window.is_none() && self.select.is_none() && self.rules.is_empty()
    }

    /// The job's window, if any join uses `same window`.
    pub fn join_window(&self) -> Option<&Window> {
        let mut scans = self.tree.iter().flat_map(|it| it.root.scans());
        let has_any = self.join.iter().any(|it| it.within == Within::SameWindow)
            || scans.any(|it| it.schema.has_join_window);
        self.window.as_ref().filter(|_| has_any)
    }

    /// The job that this was parsed from.
    pub fn stored(&self) -> StoredJob {
        StoredJob {
            bindings: self.bindings.clone(),
            state_format: self.state_format,
            ..StoredJob::new(&self.text)
        }
    }

    /// True if the job's state is that of a release before metadata.version 32. It then keeps that
    /// release's plan, encodings and results.
    pub fn has_legacy_planner(&self) -> bool {
        self.state_format.is_legacy()
    }

    /// Converts a compile error of the [`Scalar`](crate::expression::Scalar) at `place` to a
    /// diagnostic.
    pub fn error(&self, place: &Text, field: &str, error: CompileError) -> Diagnostic {
        let (line, column) = match (error.line, error.column) {
            // (1, 1) means no position, as no expression starts a file. Point at the whole
            // expression.
            (1, 1) => place.place_at(0),
            in_file => in_file,
        };
        Diagnostic {
            line,
            column,
            suggestion: error.suggestion,
            ..self.diagnostic(place, field, without_own_names(&error.reason))
        }
    }

    pub fn diagnostic(&self, place: &Text, field: &str, reason: impl Into<String>) -> Diagnostic {
        Diagnostic {
            file: self.file.clone(),
            line: place.line,
            column: place.column,
            field: field.to_string(),
            reason: reason.into(),
            suggestion: None,
        }
    }

    /// Makes the positions of warnings relative to the SQL, which follows `lines` of generated YAML
    /// and is indented by `indent`. Call this at most once.
    pub fn set_sql_margin(&mut self, lines: usize, indent: usize) {
        self.margin = Some((lines, indent));
        for warning in &mut self.warnings {
            warning.remove_margin((lines, indent));
        }
    }
}

/// The JSON Schema of a declaration, for editors.
pub fn json_schema() -> serde_json::Value {
    schemars::schema_for!(Declaration).to_value()
}

/// The JSON Schema of a dashboard, for editors.
pub fn dashboard_json_schema() -> serde_json::Value {
    let mut schema = schemars::schema_for!(Dashboard).to_value();
    for (path, view) in [
        ("/properties", schemars::schema_for!(DashboardView)),
        (
            "/$defs/DashboardChart/properties",
            schemars::schema_for!(ChartView),
        ),
    ] {
        let added = view.get("properties").and_then(|it| it.as_object());
        if let Some(fields) = schema.pointer_mut(path).and_then(|it| it.as_object_mut()) {
            fields.extend(added.cloned().unwrap_or_default());
        }
    }
    schema
}

/// The JSON Schema of a plain topic, for editors.
pub fn plain_topic_json_schema() -> serde_json::Value {
    schemars::schema_for!(PlainTopic).to_value()
}

pub mod schema {
    use schemars::{Schema, SchemaGenerator, json_schema};
    use serde_json::json;

    /// Adds the required fields for each form of a declaration, and the fields from `steps`.
    pub(super) fn forms(schema: &mut Schema) {
        schema.insert("required".to_string(), json!([]));
        schema.insert(
            "anyOf".to_string(),
            json!([{ "required": ["topic"] }, { "required": ["sql"] }]),
        );
        if let Some(properties) = schema
            .get_mut("properties")
            .and_then(|it| it.as_object_mut())
        {
            let mut columns = properties.get("group_by").cloned().unwrap_or_default();
            columns
                .as_object_mut()
                .and_then(|it| it.remove("description"));
            properties.extend(steps(&columns));
        }
        let fields = json!({ "required": ["from", "aggregate"] });
        let statement = json!({ "required": ["sql"] });
        let rules = json!({ "required": ["from", "rules"] });
        let others = ["aggregate", "sql", "rules"].map(|field| json!({ "required": [field] }));
        let records = json!({ "required": ["from"], "not": { "anyOf": others } });
        schema.insert(
            "oneOf".to_string(),
            json!([fields, statement, rules, records]),
        );
    }

    /// The schemas of `distinct` and `top`, which go into the logical plan and have no struct
    /// field.
    fn steps(columns: &serde_json::Value) -> [(String, serde_json::Value); 2] {
        let columns = |description: &str| json!({ "anyOf": [{ "type": "string" }, columns], "description": description });
        let distinct = json!({
            "type": "object",
            "description": "Deduplicates the records that pass `where`: the first one of each key counts.",
            "properties": {
                "by": columns("The key columns, each a field name or `name: SQL expression`."),
                "within": {
                    "type": "string",
                    "description": "How long a key is remembered after its first record, in event \
                                    time, such as 1h. Default: `forget_after`, or else for ever.",
                },
            },
            "required": ["by"],
            "additionalProperties": false,
        });
        let top = json!({
            "type": "object",
            "description": "Keeps only the first results, of each window if there are windows, and \
                            adds their `rank`.",
            "properties": {
                "n": {
                    "type": "integer",
                    "minimum": 1,
                    "maximum": super::RANK_MAX,
                    "description": "The number of results to keep.",
                },
                "by": {
                    "type": ["string", "array"],
                    "items": { "type": "string" },
                    "description": "An SQL expression over the result columns, or a list of them. \
                                    The greatest value is first, unless `asc` follows.",
                },
                "per": columns("The columns whose values each have their own ranking. Default: none."),
            },
            "required": ["n", "by"],
            "additionalProperties": false,
        });
        [("distinct".to_owned(), distinct), ("top".to_owned(), top)]
    }

    pub(super) fn key(generator: &mut SchemaGenerator) -> Schema {
        let word = generator.subschema_for::<super::ResultKey>();
        json_schema!({ "anyOf": [word, group_by(generator)] })
    }

    pub(super) fn time(generator: &mut SchemaGenerator) -> Schema {
        let mapping = generator.subschema_for::<super::Time>();
        json_schema!({ "anyOf": [{ "enum": super::TIMES }, mapping] })
    }

    pub(super) fn group_by(_: &mut SchemaGenerator) -> Schema {
        let named = json!({ "type": "object", "additionalProperties": { "type": "string" } });
        json_schema!({ "anyOf": [{ "type": "array", "items": { "anyOf": [{ "type": "string" }, named] } }, named] })
    }

    pub(super) fn emit(_: &mut SchemaGenerator) -> Schema {
        let description = "The minimum interval between early results, such as 1s.";
        let every = json!({ "every": { "type": "string", "description": description } });
        json_schema!({ "anyOf": [
            { "enum": ["on_close", "on_change"] },
            { "type": "object", "properties": every, "required": ["every"], "additionalProperties": false },
        ] })
    }

    pub(super) fn empty(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "const": "zero" })
    }

    pub(super) fn aggregate(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "minProperties": 1, "additionalProperties": { "type": "string" } })
    }

    pub(super) fn configs(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "additionalProperties": { "type": ["string", "number", "boolean"] } })
    }
}
