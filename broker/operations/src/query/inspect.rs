//! Answers `SHOW TABLES`, `DESCRIBE` and `EXPLAIN` with rows, as a query would.

use serde_json::Value;
use streamgauge_batch::adhoc::{Field, Inspection, Row};
use streamgauge_diagnostics::Warning;
use streamgauge_protocol::error::ErrorCode::UnknownTopicOrPartition;

use super::{Limit, Query, QueryOptions, Session, Summary, prepare, preview};
use crate::error::{OperationError, blocking};

#[derive(Debug)]
pub struct Listing {
    pub columns: Vec<String>,
    pub rows: Vec<Row>,
    pub summary: Summary,
}

/// Executes the statement. Returns `None` unless it is `SHOW TABLES`, `DESCRIBE` or `EXPLAIN`.
pub async fn answer(
    session: &mut Session,
    sql: &str,
    options: &QueryOptions,
) -> Result<Option<Listing>, OperationError> {
    let sql = sql.to_owned();
    let mut listing = match blocking(move || Ok(Inspection::parse(&sql))).await? {
        Some(Inspection::ShowTables) => {
            let rows = topics(session).await?.into_iter().map(|name| [name]);
            Listing::new(["name"], rows, "Each topic is a table.".to_owned())
        }
        Some(Inspection::Describe(topic)) => describe(session, &topic, options).await?,
        Some(Inspection::Explain(sql)) => plan(session, &sql, options).await?,
        _ => return Ok(None),
    };
    listing.summary.limit = (listing.rows.len() > options.rows_max).then_some(Limit::Rows);
    listing.rows.truncate(options.rows_max);
    listing.summary.rows = listing.rows.len();
    Ok(Some(listing))
}

/// The sorted names of all topics but the internal ones.
pub async fn topics(session: &mut Session) -> Result<Vec<String>, OperationError> {
    let topics = session.client().list_topics().await?.into_iter();
    let mut names = Vec::from_iter(topics.filter(|it| !it.is_internal).map(|it| it.name));
    names.sort();
    Ok(names)
}

/// Formats a field's path, types, frequency and example, for a sample of `records` records.
pub fn field_cells(field: Field, records: usize) -> [String; 4] {
    // Round down, but to at least 1%: only a field in every record shows 100%, and none shows 0%.
    let percent = (field.count * 100 / records.max(1)).max(1);
    let types = field.types.join(", ");
    [field.path, types, format!("{percent}%"), field.example]
}

async fn describe(
    session: &mut Session,
    topic: &str,
    options: &QueryOptions,
) -> Result<Listing, OperationError> {
    let description = match preview::describe(session, topic, options.format.clone()).await {
        Err(OperationError::Client(error)) if error.code() == Some(UnknownTopicOrPartition) => {
            return Err(prepare::missing(session, "", topic).await);
        }
        described => described?,
    };
    let (text, sample) = (remarks(topic, &description).join(" "), description.sample);
    let fields = sample.fields.fields.into_iter();
    let rows = fields.map(|field| field_cells(field, sample.records));
    let mut listing = Listing::new(["field", "types", "present", "example"], rows, text);
    let warnings = sample.warnings.into_iter().map(Warning::of_declaration);
    listing.summary.warnings = warnings.collect();
    listing.summary.records = sample.records as u64 + sample.unreadable;
    listing.summary.unreadable = sample.unreadable;
    Ok(listing)
}

/// Returns sentences that describe a topic's sample, format and event time.
pub fn remarks(topic: &str, description: &preview::Description) -> Vec<String> {
    let sample = &description.sample;
    let (records, unreadable) = (sample.records, sample.unreadable);
    if records == 0 && unreadable == 0 {
        return vec![format!("Topic '{topic}' has no records.")];
    }
    // Omit the CSV column list, which the notes already show.
    let format = match sample.format.starts_with("{ csv:") {
        true => "csv",
        false => &sample.format,
    };
    let on_sample =
        format!("From the newest {records} records, read as {format}; {unreadable} unreadable.");
    let on_time = match &sample.fields.time {
        Some(time) => {
            let unit = time.unit.map_or(String::new(), |it| format!(", in {it}"));
            format!("The event time seems to be {}{unit}.", time.field)
        }
        None if format == "text" => "If the lines begin with a time, streamgauge import finds it, \
            and so does a regex format. Otherwise use _timestamp, the time of loading."
            .into(),
        None => "No field looks like an event time; use _timestamp, the record's timestamp.".into(),
    };
    [&[on_sample, on_time], &description.notes[..]].concat()
}

async fn plan(
    session: &mut Session,
    sql: &str,
    options: &QueryOptions,
) -> Result<Listing, OperationError> {
    let query = Query::start(session, sql, options.clone()).await?;
    let offsets = query.left().unwrap_or(0);
    let (prepared, plan) = (query.prepared, query.plan);
    let (statement, job) = (prepared.statement, prepared.declaration);
    let text = blocking(move || Ok(statement.explain(&job, &plan))).await?;
    let rows = text.lines().map(|line| [line.to_owned()]);
    let scan = format!("Not run. Stored offsets to read: {offsets}.");
    let mut listing = Listing::new(["plan"], rows, scan);
    listing.summary.warnings = prepared.warnings;
    Ok(listing)
}

impl Listing {
    fn new<const N: usize>(
        columns: [&str; N],
        rows: impl Iterator<Item = [String; N]>,
        text: String,
    ) -> Listing {
        let rows = rows.map(|cells| Row {
            json: Value::from_iter(columns.into_iter().zip(cells)).to_string(),
            window_start_ms: None,
        });
        let mut summary = Summary::default();
        summary.text = text;
        Listing {
            columns: columns.map(str::to_owned).into(),
            rows: rows.collect(),
            summary,
        }
    }
}
