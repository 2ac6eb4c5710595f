//! The routes that read job results, for charts and other clients.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::chart::{Chart, ChartQuery, caveat};
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::follow::{Begin, Follower, Position};
use streamgauge_results::list::{List, ListQuery, Order, Place};
use streamgauge_results::topic::ResultTopic;
use streamgauge_results::{NoSeries, ResultsError};
use streamgauge_security::Rights;

use super::marks::{self, Marks};
use super::panel::expired_until;
use super::{Answer, ApiRequest, JSON, Problem, json};

const RESULTS_DEFAULT: i64 = 100;
const RESULTS_MAX: i64 = 10_000;
const CHART_LENGTH_MS: i64 = 900_000;
const GROUPS_DEFAULT: usize = 5;
const GROUPS_MAX: i64 = 50;
const POINTS_DEFAULT: i64 = 400;
const POINTS_MAX: i64 = 2_000;

/// Marks a parameter as a group column, in case its name clashes, as in `group.limit=5`.
const GROUP_PREFIX: &str = "group.";

impl From<ResultsError> for Problem {
    fn from(error: ResultsError) -> Problem {
        let status = match error {
            ResultsError::NoTopic(_)
            | ResultsError::NotDerived(_)
            | ResultsError::HasAlerts(_)
            | ResultsError::HasRecords(_) => StatusCode::NOT_FOUND,
            ResultsError::Declaration { .. } => StatusCode::INTERNAL_SERVER_ERROR,
            ResultsError::Unreadable { .. } | ResultsError::Loading(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ResultsError::TooLarge(_) => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Problem {
            status,
            reason: error.to_string(),
        }
    }
}

impl From<NoSeries> for Problem {
    fn from(error: NoSeries) -> Problem {
        match error {
            NoSeries::Results(error) => error.into(),
            other => Problem::not_found(other.to_string()),
        }
    }
}

/// `GET /api/topics/TOPIC/results`: results as they are in the topic, or the current rows of a
/// table, with the URL of the next page.
pub(super) async fn list(
    broker: &Arc<Broker>,
    topic: &str,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    const PARAMETERS: [&str; 5] = ["from", "to", "order", "limit", "cursor"];
    const WITH_MATCH: [&str; 6] = ["from", "to", "order", "match", "limit", "cursor"];
    let topic = broker.results.topic(topic)?;
    let now_ms = clock::now_ms();
    // For windows, a group column named `match` overrides that parameter, as in earlier releases.
    let has_match = topic.is_table() || topic.group_columns().all(|name| name != "match");
    let filter = match has_match {
        true => GroupFilter {
            part: request.parameter("match").map(str::to_owned),
            ..filter(&topic, request, &WITH_MATCH)?
        },
        false => filter(&topic, request, &PARAMETERS)?,
    };
    let order = match request.parameter("order") {
        Some(_) if topic.plan.writes_table() => {
            return Err(Problem::bad_request(format!(
                "order has no meaning for topic {}: the rows of a table are listed by key",
                topic.name()
            )));
        }
        None | Some("" | "newest") => Order::NewestFirst,
        Some("oldest") => Order::OldestFirst,
        Some(other) => {
            let reason = format!("order is {other:?}, expected newest or oldest");
            return Err(Problem::bad_request(reason));
        }
    };
    let wanted = ListQuery {
        after_ms: request.time("from", now_ms)?.unwrap_or(i64::MIN),
        until_ms: request.time("to", now_ms)?.unwrap_or(i64::MAX),
        order,
        results_max: amount(request, "limit", RESULTS_DEFAULT, RESULTS_MAX)?,
        place: cursor(request, order)?,
        filter,
    };
    let times = [("from", wanted.after_ms), ("to", wanted.until_ms)];
    let mut body = Vec::from(b"{");
    let List { results, next } = if topic.is_table() {
        let rows = broker.results.list_rows(&topic, wanted, now_ms).await?;
        let total = serde_json::Value::from(rows.total);
        body.extend_from_slice(format!("\"total\":{total},").as_bytes());
        rows.list
    } else {
        broker.results.list(&topic, wanted).await?
    };
    body.extend_from_slice(b"\"results\":[");
    for (at, result) in results.iter().enumerate() {
        if at > 0 {
            body.push(b',');
        }
        body.extend_from_slice(&in_one_line(result));
    }
    let next = next.map(|next| address(request, &topic, times, order, &next));
    let next = serde_json::to_vec(&next).unwrap_or_default();
    body.extend_from_slice(b"],\"next\":");
    body.extend_from_slice(&next);
    body.push(b'}');
    Ok(Answer {
        status: StatusCode::OK,
        content_type: JSON,
        body: Bytes::from(body),
    })
}

/// `GET /api/topics/TOPIC/extent`: the time ranges of the oldest and newest chart steps with
/// results.
pub(super) async fn extent(
    broker: &Arc<Broker>,
    topic: &str,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    /// The minimum step, needed because sessions and single rows have no step of their own.
    const STEP_MS_MIN: i64 = 1_000;
    let topic = broker.results.charted(topic)?;
    if topic.plan.writes_table() {
        let reason = format!("topic {} is a table; results lists its rows", topic.name());
        return Err(Problem::bad_request(reason));
    }
    let filter = GroupFilter {
        part: request.parameter("match").map(str::to_owned),
        ..filter(&topic, request, &["match"])?
    };
    let step = |end_ms: i64| {
        let step_ms = topic.step_ms(end_ms).unwrap_or(0).max(STEP_MS_MIN);
        serde_json::json!({ "from": end_ms.saturating_sub(step_ms), "to": end_ms })
    };
    let (oldest, newest) = broker.results.extent(&topic, &filter).await?.unzip();
    json(&serde_json::json!({ "oldest": oldest.map(step), "newest": newest.map(step) }))
}

/// Builds the URL of the next page. Relative times are replaced by absolute ones.
fn address(
    request: &ApiRequest,
    topic: &ResultTopic,
    times: [(&str, i64); 2],
    order: Order,
    next: &Place,
) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in &request.parameters {
        let time = times.iter().find(|(time, _)| time == name);
        match time {
            Some((_, time_ms)) if !value.is_empty() => {
                query.append_pair(name, &time_ms.to_string());
            }
            _ if name == "cursor" => {}
            _ => {
                query.append_pair(name, value);
            }
        }
    }
    let cursor = format!("{},{}", next.window_end(order), next.group());
    query.append_pair("cursor", &cursor);
    // Topic names need no percent-encoding.
    format!("/api/topics/{}/results?{}", topic.name(), query.finish())
}

fn cursor(request: &ApiRequest, order: Order) -> Result<Option<Place>, Problem> {
    let Some(cursor) = request.parameter("cursor") else {
        return Ok(None);
    };
    let place = cursor.split_once(',').and_then(|(window_end, group)| {
        let window_end = window_end.parse().ok()?;
        Some(Place::new(order, window_end, group))
    });
    let wrong = || Problem::bad_request("cursor must be the field next of an earlier response");
    place.map(Some).ok_or_else(wrong)
}

/// Removes line breaks from JSON that a client wrote. In valid JSON they are only white space.
fn in_one_line(json: &Bytes) -> Bytes {
    let is_break = |byte: &u8| matches!(byte, b'\n' | b'\r');
    match json.iter().any(is_break) {
        false => json.clone(),
        true => json
            .iter()
            .filter(|byte| !is_break(byte))
            .copied()
            .collect(),
    }
}

/// The response to a chart request: the series, with alert marks and caveats.
#[derive(Debug, Serialize)]
struct Drawing {
    #[serde(flatten)]
    chart: Chart,
    caveat: Option<&'static str>,
    #[serde(flatten)]
    marks: Marks,
    #[serde(skip_serializing_if = "Incomplete::is_empty")]
    incomplete: Incomplete,
}

/// `GET /api/topics/TOPIC/chart`: time series of one column for the largest groups.
pub(super) async fn chart(
    broker: &Arc<Broker>,
    rights: &Rights,
    topic: &str,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    const PARAMETERS: [&str; 6] = ["column", "from", "to", "top", "match", "points"];
    let topic = broker.results.charted(topic)?;
    let filter = GroupFilter {
        part: request.parameter("match").map(str::to_owned),
        ..filter(&topic, request, &PARAMETERS)?
    };
    let column = column(&topic, request.parameter("column"))?;
    let wanted = chart_query(request, column, GROUPS_DEFAULT, filter)?;
    let expired_until = expired_until(broker, topic.name(), wanted.now_ms);
    let chart = broker.results.chart(&topic, &wanted, expired_until).await?;
    let marks = marks::of(broker, rights, &topic, &wanted, &chart, None).await;
    let incomplete = broker
        .results
        .incomplete(topic.name())
        .within(wanted.from, wanted.to);
    json(&Drawing {
        chart,
        caveat: caveat(&topic, &wanted),
        marks,
        incomplete,
    })
}

/// `GET /api/topics/TOPIC/incomplete`: the time ranges whose results may be incomplete.
pub(super) fn incomplete(broker: &Broker, topic: &str) -> Result<Answer, Problem> {
    if broker.node.topics.by_name(topic).is_none() {
        return Err(Problem::not_found(format!(
            "topic '{topic}' does not exist"
        )));
    }
    json(&broker.results.incomplete(topic))
}

/// Reads the parameters `from`, `to`, `top` and `points`.
pub(super) fn chart_query(
    request: &ApiRequest,
    column: usize,
    groups_default: usize,
    filter: GroupFilter,
) -> Result<ChartQuery, Problem> {
    let now_ms = clock::now_ms();
    let to = request.time("to", now_ms)?.unwrap_or(now_ms);
    let from = request.time("from", now_ms)?;
    let from = from.unwrap_or(to.saturating_sub(CHART_LENGTH_MS));
    if from > to {
        return Err(Problem::bad_request("from is after to"));
    }
    Ok(ChartQuery {
        column,
        from,
        to,
        groups_max: amount(request, "top", groups_default as i64, GROUPS_MAX)?,
        points_max: amount(request, "points", POINTS_DEFAULT, POINTS_MAX)? as i64,
        filter,
        now_ms,
    })
}

fn column(topic: &ResultTopic, name: Option<&str>) -> Result<usize, Problem> {
    let mut columns = topic.columns.iter();
    let found = match name {
        Some(name) => columns.position(|column| column.name == name && column.is_number),
        None => columns.position(|column| column.is_number),
    };
    found.ok_or_else(|| {
        let known = topic.columns.iter().filter(|column| column.is_number);
        let known: Vec<&str> = known.map(|column| &*column.name).collect();
        Problem::bad_request(format!(
            "topic {} has no column {} with numbers; it has {}",
            topic.name(),
            name.unwrap_or_default(),
            known.join(", ")
        ))
    })
}

/// Starts to follow a topic's results. `last_event` is the client's `Last-Event-ID`, to resume
/// from.
pub async fn follow(
    broker: &Arc<Broker>,
    topic: &str,
    request: &ApiRequest,
    last_event: Option<&str>,
) -> Result<Follower, Problem> {
    let topic = broker.results.topic(topic)?;
    let filter = filter(&topic, request, &["from"])?;
    let position = last_event.map(|last_event| {
        let position = Position::read(last_event, topic.derived.partitions);
        position.ok_or_else(|| Problem::bad_request("Last-Event-ID is not from this topic"))
    });
    let begin = match (
        position.transpose()?,
        request.time("from", clock::now_ms())?,
    ) {
        (Some(position), _) => Begin::At(position),
        (None, Some(after_ms)) => Begin::After(after_ms),
        (None, None) => Begin::Now,
    };
    Ok(broker.results.follow(&topic, begin, filter).await?)
}

/// Parses a parameter that must be a count from 1 to `most`.
fn amount(request: &ApiRequest, name: &str, default: i64, most: i64) -> Result<usize, Problem> {
    let number = request.number(name)?.unwrap_or(default);
    match usize::try_from(number) {
        Ok(amount @ 1..) if number <= most => Ok(amount),
        _ => Err(Problem::bad_request(format!(
            "{name} is {number}, expected 1 to {most}"
        ))),
    }
}

/// Builds a group filter from the parameters. Each one not in `others` must name a group column.
pub(super) fn filter(
    topic: &ResultTopic,
    request: &ApiRequest,
    others: &[&str],
) -> Result<GroupFilter, Problem> {
    let mut filter = GroupFilter::default();
    for (name, value) in &request.parameters {
        let column = match name.strip_prefix(GROUP_PREFIX) {
            Some(column) => column,
            None if others.contains(&&**name) => continue,
            None => name,
        };
        let at = topic.group_columns().position(|known| known == column);
        let Some(at) = at else {
            let columns: Vec<&str> = topic.group_columns().collect();
            return Err(Problem::bad_request(format!(
                "there is no parameter {name}, and topic {} has no group column of this name; \
                 parameters: {}; group columns: {}",
                topic.name(),
                others.join(", "),
                columns.join(", ")
            )));
        };
        filter.values.push((at, value.clone()));
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_written_in_one_line() {
        assert_eq!(in_one_line(&Bytes::from_static(b"{\"a\":1}")), "{\"a\":1}");
        assert_eq!(
            in_one_line(&Bytes::from_static(b"{\r\n \"a\":1\n}")),
            "{ \"a\":1}"
        );
    }
}
