//! Writes a declaration as Apache Flink's SQL, with tables of its Kafka connector.
//!
//! The statement follows the job's logical plan, whichever form declared it.
//!
//! Flink needs a type for each field, which a declaration lacks. So the statement is generated
//! repeatedly, and each pass infers more types from how the fields are used.

mod arrays;
mod replace;
mod tables;

// These import each other.
mod aggregate;
mod call;
mod clock;
mod expression;
mod fields;
mod input;
mod layout;
mod position;
mod query;
mod record;
mod sort_key;
mod time;
mod tree;

mod regex;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use streamgauge_aggregates::emission::Emission;
use streamgauge_formats::format::ResultFormat;
use streamgauge_logical_plan::declaration::{Declaration, DeclaredLateness, Window, Within};
use streamgauge_logical_plan::logical::{LogicalPlan, Operator};
use streamgauge_physical_plan::plan::Plan;

use expression::Translator;
use query::{Query, RecordKey};

const PROCESSING_TIME: &str = "time: another reader has other processing times";
const TIME_FORMAT: &str = "time: format is not exported";

/// The settings that an export needs in addition to the declaration.
#[derive(Clone, Debug, Default)]
pub struct ExportOptions {
    pub bootstrap_servers: String,
    /// The Flink types that the user has given to fields, keyed by path.
    pub types: BTreeMap<String, String>,
    /// The schemas of the Avro and Protobuf sources, keyed by topic.
    pub schemas: BTreeMap<String, SchemaFile>,
    /// The registry in which Flink looks up the writer schemas of Avro records.
    pub schema_registry_url: String,
}

/// The schema of a source's values.
#[derive(Clone, Debug, Default)]
pub struct SchemaFile {
    /// The name of the file without its directory, from which protoc derives a class name.
    pub name: String,
    pub text: String,
    /// The name of a Protobuf message. Default: the first in the file.
    pub message: Option<String>,
}

/// A job in Flink's SQL. It is displayed as a script for Flink's SQL client.
#[derive(Clone, Debug)]
pub struct Export {
    /// Assumptions and differences, in whole sentences.
    pub notes: Vec<String>,
    pub time_zone: String,
    pub statements: Vec<String>,
}

/// Exports a valid declaration. The error names the part that cannot be exported.
pub fn to_flink(declaration: &Declaration, options: &ExportOptions) -> Result<Export, String> {
    let plan = &*declaration.logical_plan();
    refuse_fields(declaration, plan)?;
    let mut translator = Translator::new(declaration, plan, options)?;
    let query = loop {
        let known = translator.fields.clone();
        let query = translator.query(plan)?;
        translator.compute_event_times()?;
        // The loop terminates, since an inferred type never becomes unknown again.
        if translator.fields == known && !translator.guess_types() {
            break query;
        }
    };
    let mut notes = translator.type_notes();
    notes.extend(differences(&translator, &query));
    let parallelism = declaration.parallelism;
    let mut statements =
        Vec::from_iter(parallelism.map(|count| format!("SET 'parallelism.default' = '{count}'")));
    if let Some(ttl_ms) = state_ttl_ms(declaration, plan) {
        statements.push(format!("SET 'table.exec.state.ttl' = '{ttl_ms} ms'"));
        notes.push(
            "Flink expires all state after one time to live, by its clock and not by event time."
                .to_owned(),
        );
    }
    statements.extend(translator.source_tables()?);
    statements.push(translator.result_table(&query));
    statements.extend(query.statements);
    Ok(Export {
        notes,
        time_zone: translator.time_zone.to_owned(),
        statements,
    })
}

fn differences(translator: &Translator, query: &Query) -> Vec<String> {
    let job = translator.job;
    let sides = [("late", &job.late), ("dead_letter", &job.dead_letter)];
    let mut notes = Vec::from_iter(sides.into_iter().filter_map(|(field, side)| {
        let topic = &side.as_ref()?.topic;
        Some(format!(
            "{field}: Flink drops these records; topic '{topic}' gets none."
        ))
    }));
    let is_default = job.lateness != DeclaredLateness::Duration && !job.is_append_only;
    if is_default && Plan::compile(job).is_ok_and(|plan| plan.needs_floor()) {
        notes.push("allowed_lateness: Flink drops late records, and revises no result.".to_owned());
    }
    if translator.inputs.iter().any(|input| input.is_table) {
        notes.push("join: versions go by their timestamps, and Flink dates a deletion back to the last one.".to_owned());
    }
    notes.extend(translator.notes.iter().map(|note| (*note).to_owned()));
    notes.extend(match &query.key {
        RecordKey::Columns(names) if names.is_empty() && job.select.is_some() => {
            Some("key: the results have none, unless 'key' names selected columns.".to_owned())
        }
        RecordKey::Columns(_) => None,
        RecordKey::Computed | RecordKey::Upsert => {
            Some("key: Flink may spell it otherwise, so write to a new topic.".to_owned())
        }
    });
    notes
}

/// The value for `table.exec.state.ttl`: the longest time for which the job retains a key.
fn state_ttl_ms(job: &Declaration, plan: &LogicalPlan) -> Option<i64> {
    let within = plan
        .root
        .all()
        .into_iter()
        .filter_map(|relation| match &relation.operator {
            Operator::FirstSeen(distinct) => distinct.within_ms,
            _ => None,
        });
    within.chain(job.forget_after_ms).max()
}

fn windows(plan: &LogicalPlan) -> impl Iterator<Item = &Window> {
    let relations = plan.root.all().into_iter();
    relations.filter_map(|relation| match &relation.operator {
        Operator::Windows(window) => Some(window),
        Operator::Aggregate(aggregate) => aggregate.window.as_ref(),
        _ => None,
    })
}

fn refuse_fields(job: &Declaration, plan: &LogicalPlan) -> Result<(), String> {
    let has_join_window = job.join_window().is_some();
    let refusals = [
        (
            job.reports_empty && !matches!(plan.root.operator, Operator::Aggregate(_)),
            "empty: is not exported with further steps after the aggregation",
        ),
        (!job.rules.is_empty(), "rules: Flink SQL has no alerts"),
        (
            job.allowed_lateness_ms > 0,
            "allowed_lateness: Flink SQL does not refine results",
        ),
        (
            job.emit != Emission::OnClose && windows(plan).next().is_some(),
            "emit: Flink SQL reports a window only at its end",
        ),
        (
            job.format != ResultFormat::Json,
            "format: only JSON is exported",
        ),
        (
            job.sources().any(|source| !source.unnest.is_empty()),
            "from.unnest: is not exported",
        ),
        (
            job.sources().any(|source| source.key_format.is_some()),
            "key_format: is not exported",
        ),
        (job.time.format.is_some(), TIME_FORMAT),
        (
            has_join_window && job.join.iter().any(|join| join.within == Within::Table),
            "join: a table beside a window join is not exported",
        ),
        (
            has_join_window
                && job.select.is_none()
                && job.join.iter().any(|join| join.kind.keeps_right()),
            "join.type: Flink SQL cannot aggregate the windows of a right or full join",
        ),
    ];
    let reasons: Vec<&str> = refusals
        .into_iter()
        .filter_map(|(is_so, reason)| is_so.then_some(reason))
        .collect();
    if reasons.is_empty() {
        Ok(())
    } else {
        Err(reasons.join("; "))
    }
}

impl fmt::Display for Export {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Split at carriage returns too, since they also end an SQL comment.
        for line in self.notes.iter().flat_map(|note| note.split(['\n', '\r'])) {
            writeln!(out, "-- {line}")?;
        }
        writeln!(
            out,
            "SET 'table.local-time-zone' = {};",
            literal(&self.time_zone)
        )?;
        self.statements
            .iter()
            .try_for_each(|statement| writeln!(out, "\n{statement};"))
    }
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn interval(milliseconds: i64) -> String {
    let units = [
        ("DAY", 86_400_000),
        ("HOUR", 3_600_000),
        ("MINUTE", 60_000),
        ("SECOND", 1_000),
    ];
    let (sign, ms) = (if milliseconds < 0 { "-" } else { "" }, milliseconds.abs());
    // Use a unit with a count below 100: without a precision, the leading field has two digits.
    match units
        .into_iter()
        .find(|(_, unit)| ms % unit == 0 && ms / unit < 100)
    {
        Some((name, unit)) => format!("INTERVAL '{sign}{}' {name}", ms / unit),
        None => {
            let [days, hours, minutes, seconds] = units.map(|(_, unit)| ms / unit);
            let precision = if days < 100 { "" } else { "(6)" };
            let (hours, minutes, seconds, ms) =
                (hours % 24, minutes % 60, seconds % 60, ms % 1_000);
            format!(
                "INTERVAL '{sign}{days} {hours:02}:{minutes:02}:{seconds:02}.{ms:03}' DAY{precision} TO SECOND"
            )
        }
    }
}

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
