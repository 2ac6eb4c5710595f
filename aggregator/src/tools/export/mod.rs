//! Writes a declaration as Apache Flink's SQL, with tables of its Kafka connector.
//!
//! Flink needs a type for each field, which a declaration does not have. So the statement is
//! written several times, and each time learns types from how the fields are used.

mod call;
mod expression;
mod fields;
mod input;
mod layout;
mod query;
mod regex;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use crate::formats::format::ResultFormat;
use crate::query::declaration::{Clock, Declaration, Within};
use crate::windowing::emission::Emission;

use expression::Translator;

/// The things that an export needs beside the declaration.
#[derive(Clone, Debug, Default)]
pub struct ExportOptions {
    pub bootstrap_servers: String,
    /// Flink's types of fields, by their paths.
    pub types: BTreeMap<String, String>,
    /// The schemas of the sources in Avro and Protobuf, by their topics.
    pub schemas: BTreeMap<String, SchemaFile>,
    /// Where Flink looks up the schemas with which Avro records were written.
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
    refuse_fields(declaration)?;
    let mut translator = Translator::new(declaration, options)?;
    let query = loop {
        let known = translator.fields.clone();
        let query = translator.query()?;
        // Types only ever become known, so this ends.
        if translator.fields == known && !translator.guess_types() {
            break query;
        }
    };
    let mut statements = translator.source_tables()?;
    statements.push(translator.result_table(&query));
    statements.extend(query.statements);
    let mut notes = translator.type_notes();
    for (field, side) in [
        ("late", &declaration.late),
        ("dead_letter", &declaration.dead_letter),
    ] {
        notes.extend(side.as_ref().map(|side| {
            format!(
                "{field}: Flink drops these records; topic '{}' gets none.",
                side.topic
            )
        }));
    }
    if declaration
        .join
        .iter()
        .any(|join| join.within == Within::Table)
    {
        notes.push("join: versions go by their timestamps, and Flink dates a deletion back to the last one.".to_owned());
    }
    if query.key.is_empty() && declaration.select.is_some() {
        notes.push("key: the results have none, unless 'key' names selected columns.".to_owned());
    }
    Ok(Export {
        notes,
        time_zone: translator.time_zone().to_owned(),
        statements,
    })
}

fn refuse_fields(job: &Declaration) -> Result<(), String> {
    let of_joins = job.join.iter().filter_map(|join| join.time.as_ref());
    let reads_times_its_own_way = of_joins
        .flat_map(|time| [&time.format, &time.time_zone])
        .chain([&job.time.format, &job.time.time_zone])
        .any(Option::is_some);
    let refusals = [
        (!job.rules.is_empty(), "rules: Flink SQL has no alerts"),
        (
            job.allowed_lateness_ms > 0,
            "allowed_lateness: Flink SQL does not refine results",
        ),
        (
            job.emit != Emission::OnClose,
            "emit: Flink SQL reports a window only at its end",
        ),
        (
            job.reports_empty,
            "empty: Flink SQL has no results for windows without records",
        ),
        (
            job.time.clock == Some(Clock::Processing),
            "time: another reader has other processing times",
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
        (
            reads_times_its_own_way,
            "time: format and time_zone are not exported",
        ),
        (
            job.select.as_ref().is_some_and(Vec::is_empty),
            "select: is missing, and Flink SQL needs columns",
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
        // A carriage return ends a comment, too.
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
    // Without a precision, the leading field has two digits.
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
