//! Previews the fields of a topic, the likely errors of a statement, and the job that a statement
//! would become.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

use serde::Serialize;
use streamgauge_batch::adhoc::{Fields, Inspection, Row, Samples, Watermarks, with_tumble};
use streamgauge_client::ClientError;
use streamgauge_diagnostics::{Warning, WarningKind};
use streamgauge_logical_plan::declaration::{Format, Start};
use streamgauge_physical_plan::plan::Plan;

use super::prepare::MAX_OUT_OF_ORDERNESS;
use super::{Limit, Query, QueryOptions, Session, Summary};
use crate::error::{OperationError, blocking};

const SAMPLE_RECORDS: i64 = 200;
const SAMPLE_BYTES_MAX: u64 = 8 << 20;
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(5);
/// Estimated memory for each parsed JSON element or member, which far exceeds its text.
const PARSED_VALUE_BYTES: usize = 256;
const PARSED_BYTES_MAX: usize = 48 << 20;

/// The fields of a topic's newest records.
#[derive(Debug, Serialize)]
pub struct TopicFields {
    /// The number of readable records in the sample.
    pub records: usize,
    pub unreadable: u64,
    pub format: String,
    pub schema: Option<Schema>,
    #[serde(flatten)]
    pub fields: Fields,
    pub warnings: Vec<String>,
}

/// The fields of a topic, and what a job needs to read them.
#[derive(Debug, Serialize)]
pub struct Description {
    #[serde(flatten)]
    pub sample: TopicFields,
    /// Sentences on the event time, the format and change events.
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Schema {
    pub id: i32,
    #[serde(rename = "type")]
    pub schema_type: &'static str,
    pub text: String,
}

/// A job proposed for a SQL statement.
#[derive(Debug, Serialize)]
pub struct Proposal {
    /// The job's declaration in YAML.
    pub declaration: String,
    /// The differences between the job and the query.
    pub notes: Vec<String>,
    pub has_window: bool,
    /// The summary of a trial run with the job's semantics, which counts its late records.
    pub summary: Summary,
}

pub(super) fn sampling(format: Option<String>) -> QueryOptions {
    QueryOptions {
        format,
        newest: Some(SAMPLE_RECORDS),
        bytes_max: SAMPLE_BYTES_MAX,
        time_max: Some(SAMPLE_TIME_MAX),
        memory_bytes_max: SAMPLE_BYTES_MAX as usize,
        ..QueryOptions::default()
    }
}

/// Samples a topic's newest records and returns their fields. Detects `format` if it is `None`.
pub async fn fields(
    session: &mut Session,
    topic: &str,
    format: Option<String>,
) -> Result<TopicFields, OperationError> {
    Ok(describe(session, topic, format).await?.sample)
}

/// Like [`fields`], with notes.
pub async fn describe(
    session: &mut Session,
    topic: &str,
    format: Option<String>,
) -> Result<Description, OperationError> {
    // Check that the topic exists, which also validates its name before it is put into SQL.
    if !session.tables.contains_key(topic) {
        session.client().describe_topic(topic).await?;
    }
    let sql = format!("SELECT * FROM `{topic}`");
    let mut query = Query::start(session, &sql, sampling(format.clone())).await?;
    let (mut rows, summary) = (query.collect().await?, query.summary());
    let lacking = |shortage| ClientError::of_shortage(format!("the fields of {topic}"), shortage);
    if let Some(shortage) = summary.shortage.filter(|_| rows.is_empty()) {
        return Err(lacking(shortage).into());
    }
    if rows.is_empty() && summary.unreadable == 0 && summary.limit == Some(Limit::Time) {
        let reason = format!("no record of topic '{topic}' was read in time; help: retry");
        return Err(OperationError::Refused(reason));
    }
    let (mut memory, parsed_bytes) = (query.take_memory(), keep_parsable(&mut rows));
    let reserved = memory.try_resize(memory.bytes() + parsed_bytes);
    reserved.map_err(lacking)?;
    let (notes, detected) = (query.notes(), query.prepared.detected.pop());
    let records = rows.len();
    let ((fields, on_time), _) = blocking(move || Ok((Fields::with_note(&rows), memory))).await?;
    let warnings = summary
        .warnings
        .into_iter()
        .filter(|_| summary.unreadable > 0);
    let sample = TopicFields {
        records,
        unreadable: summary.unreadable,
        format: format
            .or(detected.as_ref().map(|it| it.format().to_owned()))
            .unwrap_or_default(),
        schema: detected
            .and_then(|it| it.schema)
            .map(|(id, schema)| Schema {
                id,
                schema_type: schema.schema_type.name(),
                text: schema.text,
            }),
        warnings: warnings.map(|it| it.text).collect(),
        fields,
    };
    let notes = on_time.into_iter().chain(notes).collect();
    Ok(Description { sample, notes })
}

/// Samples the top-level fields of each topic's newest records. Skips unreadable topics, whose
/// errors the calling query reports. The future is boxed because a sample is itself a query.
pub(super) fn samples(
    session: &mut Session,
    topics: Vec<String>,
    format: Option<String>,
) -> Pin<Box<dyn Future<Output = Samples> + Send + '_>> {
    Box::pin(async move {
        let mut found = Samples::default();
        for topic in topics {
            let sql = format!("SELECT * FROM `{}`", topic.replace('`', "``"));
            let Ok(mut query) = Query::start(session, &sql, sampling(format.clone())).await else {
                continue;
            };
            let rows = query.collect().await.unwrap_or_default();
            let added = blocking(move || {
                rows.iter()
                    .for_each(|row| found.add_record(&topic, &row.json));
                Ok(found)
            });
            found = added.await.unwrap_or_default();
        }
        found
    })
}

/// Returns suggested YAML for each source that a job reads as plain JSON but that needs other
/// format settings.
pub async fn missing_formats(
    session: &mut Session,
    plan: &Plan,
) -> Result<Vec<String>, OperationError> {
    let sources = plan.inputs().into_iter().map(|(source, _)| source);
    let sources = sources.filter(|it| it.format == Format::Json && it.unnest.is_empty());
    let mut missing = Vec::new();
    for topic in BTreeSet::from_iter(sources.map(|source| &source.topic)) {
        let logs = session.logs(topic).await?;
        let detection = session.detect(topic, &logs).await?.detection;
        missing.extend(
            detection
                .is_needed_by(topic, plan)
                .then(|| detection.source(topic)),
        );
    }
    Ok(missing)
}

/// Truncates `rows` to those that fit in memory when parsed. Returns their estimated parsed size.
fn keep_parsable(rows: &mut Vec<Row>) -> usize {
    let (mut count, mut total) = (0, 0);
    for row in rows.iter() {
        let values = row.json.matches([',', '[', '{']).count();
        let bytes = row.json.len() + values * PARSED_VALUE_BYTES;
        if count > 0 && total + bytes > PARSED_BYTES_MAX {
            break;
        }
        (count, total) = (count + 1, total + bytes);
    }
    rows.truncate(count);
    total
}

/// Runs a statement on a sample of the newest records. Returns its topics and its warnings.
pub async fn validate(
    session: &mut Session,
    sql: &str,
    format: Option<String>,
) -> Result<(Vec<String>, Vec<Warning>), OperationError> {
    let text = sql.to_owned();
    let sql = &match blocking(move || Ok(Inspection::parse(&text))).await? {
        Some(Inspection::Explain(query)) => query,
        Some(_) => return Ok(Default::default()),
        None => sql.to_owned(),
    };
    let mut query = Query::start(session, sql, sampling(format)).await?;
    query.collect().await?;
    let mut warnings = query.summary().warnings;
    // Keep only field warnings: a small sample may well have no filter or join matches.
    warnings.retain(|it| {
        matches!(
            it.kind,
            WarningKind::MissingField | WarningKind::NumbersAsTexts
        )
    });
    let topics = query.plan.source_topics().into_iter().map(str::to_owned);
    Ok((topics.collect(), warnings))
}

/// Proposes the declaration of a job that writes the statement's rows to `topic`.
pub async fn propose(
    session: &mut Session,
    sql: &str,
    topic: &str,
    options: QueryOptions,
) -> Result<Proposal, OperationError> {
    let text = sql.to_owned();
    let Some(windowed) = blocking(move || Ok(with_tumble(&text))).await? else {
        return Box::pin(propose_as_written(session, sql, topic, options)).await;
    };
    let proposed = Box::pin(propose_as_written(
        session,
        &windowed,
        topic,
        options.clone(),
    ))
    .await;
    let (mut proposal, note) = match proposed {
        Ok(proposal) if !proposal.summary.has_lost_times() => (
            proposal,
            Some("The job groups by TUMBLE instead of date_trunc, so that charts and \
             rules see its windows.".to_owned()),
        ),
        other => (
            Box::pin(propose_as_written(session, sql, topic, options)).await?,
            other.is_ok().then(|| format!(
                "Charts and rules need a window instead of date_trunc, but that skips the records \
                 without a usable time: {}",
                Vec::from_iter(windowed.lines().map(str::trim)).join(" ")
            )),
        ),
    };
    proposal.notes.splice(..0, note);
    Ok(proposal)
}

async fn propose_as_written(
    session: &mut Session,
    sql: &str,
    topic: &str,
    options: QueryOptions,
) -> Result<Proposal, OperationError> {
    let has_period = options.from_ms.or(options.to_ms).is_some();
    let options = QueryOptions {
        job: Some(topic.to_owned()),
        watermarks: Watermarks::OfJob,
        ..options
    };
    let mut query = Query::start(session, sql, options).await?;
    query.collect().await?;
    let mut notes = Vec::new();
    if let Some(clauses) = query.statement().dropped_clauses() {
        notes.push(format!("A job does not end, so it leaves out {clauses}."));
    }
    if let Some(filter) = query.statement().dropped_filter() {
        notes.push(format!(
            "The job leaves out the filter {filter}: it reads all stored records, and then each new \
             one. A job keeps only a filter such as t > now() - INTERVAL '1' HOUR, and none before \
             a window. To skip old records, start the job with apply --from."
        ));
    }
    let declaration = &query.prepared.declaration;
    if declaration.topic != topic {
        notes.push(format!(
            "INSERT INTO names the job '{}'.",
            declaration.topic
        ));
    }
    if declaration
        .sources()
        .any(|source| source.start == Start::Latest)
    {
        notes.push("The job skips the stored records of a table with latest-offset.".to_owned());
    } else if has_period {
        notes.push("The job reads all stored records, not only those of the period.".to_owned());
    }
    if query.prepared.waits {
        notes.push(format!(
            "The job waits {MAX_OUT_OF_ORDERNESS} for records that are out of order."
        ));
    }
    if query.plan.needs_floor() && !query.statement().is_script() {
        notes.push("Records that are up to a week late revise their results.".to_owned());
    }
    Ok(Proposal {
        notes,
        has_window: !query.plan.writes_records() && !query.plan.writes_table(),
        summary: query.summary(),
        declaration: query.prepared.declaration.text,
    })
}
