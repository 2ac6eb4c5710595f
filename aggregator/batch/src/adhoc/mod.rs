//! Ad hoc queries: an SQL statement over the current records of topics.
//!
//! Queries use the same engine as jobs. An [`AdHoc`] statement is lowered to the plan of a job, and
//! a [`Run`] drives that job's combine and merge directly. `scan` orders the batches that the
//! caller fetches, `ahead` decodes them on several threads, and `top_n_filter` drops rows that
//! cannot be in a top-N. `spill` moves state to disk, and `rows` turns the job's results into the
//! rows of the query.

mod ahead;
mod columns;
mod detect;
mod event_time;
mod fields;
mod memory;
mod needs;
mod one_row;
mod order;
mod rows;
mod run;
mod scan;
pub mod skipping;
mod spill;
mod time_pattern;
mod top_n_filter;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use streamgauge_catalog::documents::{AdHocDeclarer, parse_declarations};
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::message::with_help;
use streamgauge_diagnostics::{
    ambiguous_time, hidden_field, missing_outer_name, misused_bound, unexpected_field,
};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{Declaration, Redeclare, StoredJob};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_sql::{AdHocJob, AdHocStatement};
use streamgauge_stream::combine::CombinerCounters;

use crate::dry_run::unreadable_in;
use crate::remedy::ORDER_BY_TIME;
pub use ahead::Spawn;
pub use columns::SqlType;
pub use detect::{DECISIVE_VALUES, Detection, table};
pub use fields::{Field, Fields, TimeField};
pub use needs::Needs;
pub use rows::{DELETED, Row};
pub use run::{Run, RunOptions, Step, Tally, Watermarks, unreadable_warnings};
pub use scan::PartitionScan;

pub use streamgauge_logical_plan::logical::ONE_ROW_TOPIC;
pub use streamgauge_sql::{Environment, FileTables, Inspection, Samples, ScanBounds, with_tumble};
pub use streamgauge_stream::state::sst::external_sort::SpillStore;

/// The file name that errors show for the statement.
pub const FILE: &str = "sql";
/// The placeholder name of an unsaved query's output topic. The topic is never created.
const TOPIC: &str = "streamgauge-query";
const INDENT: usize = 2;

/// A parsed ad hoc SQL statement.
#[derive(Clone, Debug)]
pub struct AdHoc(Arc<AdHocStatement>, Lists);

/// The topics whose records are lists of rows.
type Lists = Vec<String>;

/// The fields of a query's job declaration other than its SQL statement.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The derived topic, if the statement is to be saved as a job.
    pub job: Option<String>,
    /// Each source topic with the YAML of its `format`. The first is `from`, the rest are joined.
    pub formats: Vec<(String, String)>,
    /// The topics in `formats` whose keys have the same format as their values.
    pub decoded_keys: Vec<String>,
    pub max_out_of_orderness: Option<&'static str>,
    pub job_sources: JobSources,
}

/// The sources of a job. A query takes their `unnest` and `key_format`, which SQL cannot express.
#[derive(Clone, Debug, Default)]
pub struct JobSources(pub(crate) Vec<Source>);

impl AdHoc {
    /// Parses a bounded query, to be run with [`Watermarks::Held`]. No current time is available.
    pub fn parse(sql: &str) -> Result<AdHoc, Diagnostic> {
        AdHoc::parse_in(sql, &Environment::timeless(true))
    }

    /// Parses a query in an environment, which may supply a current time or a time zone.
    pub fn parse_in(sql: &str, environment: &Environment) -> Result<AdHoc, Diagnostic> {
        let sql = sql.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let read = |environment: &Environment| {
            AdHocStatement::read(&sql.replace('\r', "\n"), FILE, environment)
                .map(|read| AdHoc(Arc::new(read), Lists::new()))
        };
        let can_be_saved = |whole: &AdHoc| {
            let job = Some(TOPIC.to_owned());
            let declared = whole.declaration(&Settings {
                job,
                ..Settings::default()
            });
            declared.is_ok_and(|it| Plan::compile(&it).is_ok())
        };
        let statement = read(environment)?;
        let whole = statement
            .dropped_filter()
            .map(|_| read(&environment.keeping_filters()));
        Ok(whole
            .and_then(Result::ok)
            .filter(can_be_saved)
            .unwrap_or(statement))
    }

    /// The schemaless topics whose fields must be sampled to resolve unqualified names to tables.
    pub fn topics_to_sample(&self) -> Vec<String> {
        self.0.topics_to_sample.iter().cloned().collect()
    }

    /// Resolves the query again, given each topic's top-level fields in order. A name that only one
    /// table has is qualified with that table, also in the text of a job saved from the query.
    pub fn with_fields(&self, fields: &BTreeMap<String, Vec<String>>) -> Result<AdHoc, Diagnostic> {
        self.with_samples(&Samples::of_names(fields))
    }

    /// Like [`AdHoc::with_fields`], but also uses the types of the sampled values.
    pub fn with_samples(&self, samples: &Samples) -> Result<AdHoc, Diagnostic> {
        let read = self.0.with_fields(samples, FILE)?;
        Ok(AdHoc(Arc::new(read), self.1.clone()))
    }

    /// The topic and the name of each field that [`AdHoc::with_fields`] did not find, and resolved
    /// instead to an alias or to a field in another letter case.
    pub fn substituted_fields(&self) -> Vec<(String, String)> {
        self.0.substituted.iter().cloned().collect()
    }

    /// Reads each list element of a topic's records as a row. The topic must be in
    /// [`Settings::formats`].
    pub fn unnest(&mut self, topic: &str) {
        self.1.push(topic.to_owned());
    }

    /// Builds the query's job declaration. Error positions refer to the statement as written.
    pub fn declaration(&self, settings: &Settings) -> Result<Declaration, Vec<Diagnostic>> {
        let (sql, mut text) = (&self.0.job_sql, self.header(settings));
        let lines_before = text.lines().count();
        for line in sql.text.lines() {
            text.push_str(&format!("{:INDENT$}{line}\n", ""));
        }
        if settings.job.is_none() {
            let job = AdHocJob {
                statement: Arc::clone(&self.0),
                file: FILE,
                topic: self.topic(settings).to_owned(),
                formats: settings.formats.clone(),
                decoded_keys: settings.decoded_keys.clone(),
                lists: self.1.clone(),
                job_sources: settings.job_sources.0.clone(),
                max_out_of_orderness: settings.max_out_of_orderness,
            };
            return Arc::new(AdHocDeclarer(job)).declare(&StoredJob::new(&text));
        }
        // A saved job is stored as this text, so validate it by parsing the text itself.
        let locate = |mut error: Diagnostic| {
            (error.line, error.column) = match error.line.checked_sub(lines_before) {
                Some(line @ 1..) => {
                    error.field.clear();
                    sql.place(line, error.column.saturating_sub(INDENT))
                }
                _ => (1, 1),
            };
            error
        };
        let declared = parse_declarations(&text, FILE);
        let declared = declared.map_err(|errors| Vec::from_iter(errors.into_iter().map(locate)))?;
        declared.into_iter().next().ok_or_else(Vec::new)
    }

    fn topic<'a>(&'a self, settings: &'a Settings) -> &'a str {
        let topic = self.0.target.as_ref().or(settings.job.as_ref());
        topic.map_or(TOPIC, String::as_str)
    }

    /// The YAML of a saved job's declaration that precedes the SQL statement.
    fn header(&self, settings: &Settings) -> String {
        let mut lines = vec![format!("topic: {}", scalar(self.topic(settings)))];
        let sources = settings.formats.iter();
        let mut sources =
            sources.map(
                |(topic, format)| match settings.decoded_keys.contains(topic) {
                    true => detect::source_text(
                        topic,
                        &format!("{format}, key_format: {format}"),
                        false,
                    ),
                    false => detect::source_text(topic, format, self.1.contains(topic)),
                },
            );
        lines.extend(sources.next().map(|first| format!("from: {first}")));
        let joined = Vec::from_iter(sources).join(", ");
        lines.extend((!joined.is_empty()).then(|| format!("join: [{joined}]")));
        let bound = settings.max_out_of_orderness.map(scalar);
        lines.extend(bound.map(|it| format!("time: {{ max_out_of_orderness: {it} }}")));
        lines.join("\n") + "\nsql: |\n"
    }

    /// The bounds on the source records that the statement needs to scan.
    pub fn bounds(&self, plan: &Plan) -> ScanBounds {
        // Scan all of a changelog, since any record may replace one that is within the bounds.
        let is_changelog = |topic: &&str| plan.latest.is_some() || plan.reads_as_changelog(topic);
        match plan.source_topics().as_slice() {
            [topic] if !is_changelog(topic) => self.0.bounds.clone(),
            _ => ScanBounds::default(),
        }
    }

    /// Describes the plan of the statement's [declaration](Self::declaration).
    pub fn explain(&self, declaration: &Declaration, plan: &Plan) -> String {
        crate::explain::explain_query(&self.0, declaration, plan)
    }

    /// True if the text is a script of several statements.
    pub fn is_script(&self) -> bool {
        self.0.is_script
    }

    /// The filter on the current time that [`Environment::job`] removed from the statement, if any.
    pub fn dropped_filter(&self) -> Option<&str> {
        self.0.dropped_filter.as_deref()
    }

    /// The name and the type of each column whose type follows from declarations.
    pub fn column_types(&self) -> Vec<(String, SqlType)> {
        let types = self.0.column_types().into_iter();
        types
            .filter_map(|(name, declared)| Some((name, SqlType::of(&declared)?)))
            .collect()
    }

    pub fn has_time_zone(&self) -> bool {
        self.0.time_zone.is_some()
    }

    /// The clauses, such as `LIMIT`, that are dropped when the query is saved as a job.
    pub fn dropped_clauses(&self) -> Option<&'static str> {
        self.0.dropped
    }
}

/// Fails if the observed records contradict the plan: a subquery's topics lack an unqualified name,
/// an aggregate reads a window bound that is not a field, counter readings have two timestamps, or
/// an ORDER BY that requires a time found none in most records of its topic.
fn check_records(plan: &Plan, counters: &CombinerCounters) -> Result<(), String> {
    let observed = &counters.observed;
    if let Some(warning) =
        missing_outer_name(plan, observed).or_else(|| hidden_field(plan, observed))
    {
        return Err(warning.text);
    }
    if let Some(error) = unexpected_field(plan, observed).or_else(|| ambiguous_time(plan, observed))
    {
        return Err(error);
    }
    let has_records = counters.observed.decoded.iter().any(|rows| *rows > 0);
    if let Some(error) = misused_bound(plan, &counters.observed).filter(|_| has_records) {
        return Err(error);
    }
    // Exclude the plain `time:` errors, which come from records that WHERE rejects or from a
    // changelog.
    let left_out = unreadable_in(counters).filter(|it| it.0.starts_with("time:"));
    let left_out: u64 = left_out.map(|(_, records)| records.count).sum();
    let scans = plan.tree.iter().flat_map(|tree| &tree.scans);
    for (scan, decoded) in scans.zip(&counters.observed.decoded) {
        let Some(cause) = &scan.order_error else {
            continue;
        };
        let own = Vec::from_iter(unreadable_in(counters).filter(|it| it.0.starts_with(cause)));
        let count: u64 = own.iter().map(|(_, records)| records.count).sum();
        if let Some((reason, _)) = own
            .first()
            .filter(|_| count > decoded.saturating_sub(left_out + counters.observed.skipped) / 2)
        {
            return Err(with_help(reason, ORDER_BY_TIME));
        }
    }
    Ok(())
}

/// Formats a string as a YAML scalar, quoted unless it is a simple word.
fn scalar(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let is_word = text.starts_with(char::is_alphanumeric) && text.chars().all(is_plain);
    match is_word && !text.eq_ignore_ascii_case("null") {
        true => text.to_owned(),
        false => json!(text).to_string(),
    }
}

#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod value_tests;
