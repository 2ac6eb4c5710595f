//! Generates ad hoc queries that find the source records behind a value in a chart.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::value::RawValue;
use streamgauge_batch::source_query::source_queries;
use streamgauge_node::services::Broker;
use streamgauge_physical_plan::plan::Plan;

use super::{Answer, ApiRequest, Problem, json};

/// `GET /api/topics/TOPIC/window/queries?column=&start=&end=&group=`. If no query can find the
/// records, the response still succeeds, and gives the reason.
pub(super) async fn write(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    let derived = broker.charted(topic).filter(|it| !it.has_alerts());
    let (derived, job) = (derived.zip(broker.declaration(topic)))
        .ok_or_else(|| Problem::not_found(format!("job '{topic}' does not exist")))?;
    let columns = derived.plan.results.columns.iter();
    let columns = Vec::from_iter(columns.map(|column| column.name.as_str()));
    let column = request.parameter("column");
    let column = column.filter(|it| columns.contains(it)).ok_or_else(|| {
        Problem::bad_request(format!("column must be one of {}", columns.join(", ")))
    })?;
    let times = request.number("start")?.zip(request.number("end")?);
    let (start_ms, end_ms) = times.filter(|(start, end)| start < end).ok_or_else(|| {
        Problem::bad_request("start and a later end must be given, in milliseconds since the epoch")
    })?;
    let (column, group) = (column.to_owned(), group(request, &derived.plan)?);
    let written = tokio::task::spawn_blocking(move || {
        let group = Vec::from_iter(group.iter().map(|(name, value)| (&**name, value.get())));
        source_queries(&job, &column, &group, start_ms..end_ms)
    });
    let written = written.await;
    let (queries, reason) = match written.map_err(|it| Problem::unavailable(it.to_string()))? {
        Ok(queries) => (queries, None),
        Err(reason) => (Vec::new(), Some(reason)),
    };
    json(&serde_json::json!({ "queries": queries, "reason": reason }))
}

/// Returns the name and value of each group column. The values come from the parameter `key`, in a
/// chart's format for group keys, or else from the JSON object in `group`.
pub(super) fn group(
    request: &ApiRequest,
    plan: &Plan,
) -> Result<Vec<(String, Box<RawValue>)>, Problem> {
    let names = Vec::from_iter(plan.group_by.iter().map(|column| column.name.clone()));
    let values: Vec<Box<RawValue>> = match request.parameter("key") {
        Some(key) => serde_json::from_str(&format!("[{key}]")).map_err(|error| {
            Problem::bad_request(format!("key is not that of a chart's group: {error}"))
        })?,
        None => {
            let group = request.parameter("group").unwrap_or("{}");
            let mut group: BTreeMap<String, Box<RawValue>> =
                serde_json::from_str(group).map_err(|error| {
                    Problem::bad_request(format!("group is not a JSON object: {error}"))
                })?;
            names.iter().filter_map(|name| group.remove(name)).collect()
        }
    };
    if values.len() != names.len() {
        return Err(Problem::bad_request(format!(
            "group must have the columns {}, as in {{\"{}\":…}}",
            names.join(", "),
            names.first().map_or("", String::as_str)
        )));
    }
    Ok(names.into_iter().zip(values).collect())
}
