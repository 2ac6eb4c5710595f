//! Ad hoc queries, within the limits `streamgauge.query.*`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use indexmap::IndexSet;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use serde_json::value::RawValue;
use streamgauge_batch::adhoc::Row;
use streamgauge_batch::source_query::SourceQuery;
use streamgauge_client::ClientError;
use streamgauge_diagnostics::WarningKind;
use streamgauge_operations::OperationError;
use streamgauge_operations::query::{Query, QueryOptions, Session, Summary, inspect, preview};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::memory::{attach, check_allocatable};

use super::super::{Answer, JSON, Problem, json};
use super::call::{Call, Failure, absolute, errors_as_json};

/// The maximum number of columns for `SELECT *`. Every row has a cell for every column.
const COLUMNS_MAX: usize = 200;
/// Extra response bytes per row, for its JSON brackets and its window's start time.
const ROW_EXTRA_BYTES: usize = 24;
/// Time limit for `fold`. A CLI command waits only slightly longer for the response.
const FOLD_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Statement {
    sql: String,
    from: Option<i64>,
    to: Option<i64>,
    format: Option<String>,
    time_zone: Option<String>,
    /// The derived topic of a proposed job.
    topic: Option<String>,
}

#[derive(Debug, Serialize)]
struct Outcome<'o> {
    columns: Vec<String>,
    rows: Cells<'o>,
    windows: Option<Windows<'o>>,
    summary: &'o Summary,
    warnings: Vec<String>,
}

/// Serialises rows as arrays in the order of `columns`, looking up each cell on the fly.
#[derive(Debug)]
struct Cells<'c> {
    columns: Vec<String>,
    rows: &'c [Row],
}

impl Serialize for Cells<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.rows.iter().map(|row| {
            let cells = HashMap::<_, _>::from_iter(row.cells());
            let cell = |name: &String| serde_json::from_str(cells.get(name.as_str())?).ok();
            Vec::<Option<&RawValue>>::from_iter(self.columns.iter().map(cell))
        }))
    }
}

#[derive(Debug, Serialize)]
struct Windows<'w> {
    /// The window start time of each row.
    starts: Vec<i64>,
    /// The interval between window starts. `None` for session windows.
    step_ms: Option<i64>,
    groups: Vec<&'w str>,
}

pub(super) async fn session(call: &Call, time_zone: Option<&str>) -> Result<Session, Failure> {
    let mut session = Session::new(call.client().await?, Some(Arc::clone(&call.broker.schemas)));
    session.note_brokers_registry();
    time_zone.map_or(Ok(()), |name| session.set_time_zone(name))?;
    let node = &call.broker.node;
    if let Some(directory) = node.config.log_dirs.first() {
        let floor_bytes = node.cluster.space.get().map_or(0, |it| it.floor_bytes());
        session.spill_to_broker(directory, floor_bytes);
    }
    Ok(session)
}

fn options(call: &Call, statement: &Statement) -> QueryOptions {
    QueryOptions {
        from_ms: statement.from.map(absolute),
        to_ms: statement.to.map(absolute),
        format: statement.format.clone(),
        ..limits(call)
    }
}

fn limits(call: &Call) -> QueryOptions {
    let limits = &call.broker.node.config.query;
    QueryOptions {
        bytes_max: limits.scan_bytes_max,
        time_max: Some(limits.time_max),
        rows_max: limits.rows_max,
        memory_bytes_max: limits.state_bytes_max,
        cancel: Arc::clone(&call.cancel),
        ..QueryOptions::default()
    }
}

/// `POST /api/queries`
pub(super) async fn run(call: &Call) -> Result<Answer, Failure> {
    let statement: Statement = call.body()?;
    let _permit = call.permit(&call.broker.queries).await?;
    let mut session = session(call, statement.time_zone.as_deref()).await?;
    let options = options(call, &statement);
    if let Some(it) = inspect::answer(&mut session, &statement.sql, &options).await? {
        return Ok(json(&Outcome::of(
            None,
            Some(it.columns),
            &it.rows,
            &it.summary,
        ))?);
    }
    let mut query = Query::start(&mut session, &statement.sql, options).await?;
    let (rows, summary) = (query.collect().await?, query.summary());
    let (plan, columns) = (Arc::clone(query.plan()), query.columns().map(<[_]>::to_vec));
    let mut memory = query.take_memory();
    let write = move || {
        let outcome = Outcome::of(Some(&plan), columns, &rows, &summary);
        // Allocate the whole body up front: a growing buffer takes up to three times its size.
        let row_bytes: usize = rows.iter().map(|row| row.json.len()).sum();
        let nulls = rows.len() * (outcome.columns.len() * "null,".len() + ROW_EXTRA_BYTES);
        let body_bytes = row_bytes + nulls + (64 << 10);
        let reserved = memory.try_grow_to(row_bytes + body_bytes);
        let reserved = reserved.and_then(|()| check_allocatable(body_bytes));
        reserved.map_err(|shortage| ClientError::of_shortage("the response", shortage))?;
        let mut body = Vec::with_capacity(body_bytes);
        let written = serde_json::to_writer(&mut body, &outcome);
        written.map_err(|error| Problem::unavailable(error.to_string()))?;
        drop(outcome);
        drop(rows);
        memory.shrink_to(body_bytes);
        Ok(Answer {
            status: StatusCode::OK,
            content_type: JSON,
            body: attach(body.into(), memory),
        })
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.map_err(|error| Problem::unavailable(error.to_string()))?
}

/// Runs `source` and folds its rows into `folded`; see [`super::fold_rows`].
pub(super) async fn fold<T: Send + 'static>(
    call: &Call,
    source: SourceQuery,
    mut folded: T,
    add: fn(&mut T, &Row),
) -> Result<(T, bool), Failure> {
    let _permit = call.permit(&call.broker.queries).await?;
    let mut session = session(call, None).await?;
    let options = QueryOptions {
        format: source.format,
        job_sources: source.sources,
        rows_max: usize::MAX,
        time_max: Some(FOLD_TIME_MAX.min(call.broker.node.config.query.time_max)),
        ..limits(call)
    };
    let mut query = Query::start(&mut session, &source.sql, options).await?;
    while let Some(rows) = query.next().await? {
        let adding = tokio::task::spawn_blocking(move || {
            rows.iter().for_each(|row| add(&mut folded, row));
            folded
        });
        folded = (adding.await).map_err(|error| Problem::unavailable(error.to_string()))?;
    }
    Ok((folded, query.summary().limit.is_none()))
}

impl<'o> Outcome<'o> {
    fn of(
        plan: Option<&'o Plan>,
        selected: Option<Vec<String>>,
        rows: &'o [Row],
        summary: &'o Summary,
    ) -> Outcome<'o> {
        // Reword mentions of `--format`, because the web UI has a menu instead of that option.
        let texts = summary.warnings.iter().map(|it| &it.text);
        let mut warnings = Vec::from_iter(texts.map(|it| it.replace("--format", "the format")));
        let columns = selected.unwrap_or_else(|| {
            let mut found = IndexSet::new();
            for (name, _) in rows.iter().flat_map(Row::cells) {
                found.insert(name);
                if found.len() > COLUMNS_MAX {
                    found.pop();
                    warnings.push(format!(
                        "only the first {COLUMNS_MAX} columns are shown; help: name the others in \
                         SELECT"
                    ));
                    break;
                }
            }
            found.into_iter().map(String::from).collect()
        });
        let starts: Option<Vec<i64>> = rows.iter().map(|row| row.window_start_ms).collect();
        Outcome {
            rows: Cells {
                columns: columns.clone(),
                rows,
            },
            windows: starts
                .filter(|it| !it.is_empty())
                .zip(plan)
                .map(|(starts, plan)| Windows {
                    step_ms: starts.first().and_then(|it| plan.window.step_ms(*it)),
                    starts,
                    groups: plan.group_by.iter().map(|column| &*column.name).collect(),
                }),
            columns,
            summary,
            warnings,
        }
    }
}

/// `POST /api/queries/validate`: returns a statement's errors in a successful response.
pub(super) async fn validate(call: &Call) -> Result<Answer, Failure> {
    let Statement {
        sql,
        format,
        time_zone,
        ..
    } = call.body()?;
    let _permit = call.permit(&call.broker.samples).await?;
    let mut session = session(call, time_zone.as_deref()).await?;
    let validated = preview::validate(&mut session, &sql, format).await;
    let (errors, (topics, warnings)) = match validated {
        Err(OperationError::Invalid(errors)) => (errors, Default::default()),
        validated => (Vec::new(), validated?),
    };
    let warnings = Vec::from_iter(warnings.iter().map(|warning| {
        let field = warning.summary.split('`').nth(1);
        let field = field.filter(|_| warning.kind == WarningKind::MissingField);
        json!({ "text": warning.text, "field": field })
    }));
    Ok(json(
        &json!({ "errors": errors_as_json(&errors), "warnings": warnings, "topics": topics }),
    )?)
}

/// `POST /api/queries/declaration`
pub(super) async fn propose(call: &Call) -> Result<Answer, Failure> {
    let statement: Statement = call.body()?;
    let topic = statement.topic.as_deref();
    let topic = topic.ok_or_else(|| Problem::bad_request("topic must name the job"))?;
    let _permit = call.permit(&call.broker.queries).await?;
    let mut session = session(call, statement.time_zone.as_deref()).await?;
    let options = options(call, &statement);
    Ok(json(
        &preview::propose(&mut session, &statement.sql, topic, options).await?,
    )?)
}

/// `GET /api/topics/TOPIC/fields?format=`
pub(super) async fn fields(call: &Call) -> Result<Answer, Failure> {
    let format = call.request.parameter("format").filter(|it| !it.is_empty());
    let _permit = call.permit(&call.broker.samples).await?;
    let mut session = session(call, None).await?;
    Ok(json(
        &preview::describe(&mut session, call.name(), format.map(str::to_owned)).await?,
    )?)
}
