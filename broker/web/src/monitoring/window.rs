//! The source records behind a result: those of its group whose event time lies in its window.
//!
//! The query engine finds them, with a query derived from the job. A record is therefore shown as
//! the row that the job read: decoded, and for a list, as the single element.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_batch::adhoc::Row;
use streamgauge_batch::source_query::{Duplicates, Listing, PLACE_COLUMNS, Spelling, listing};
use streamgauge_node::services::Broker;
use streamgauge_node::services::records::{self, ShownRecord};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::blocking;
use streamgauge_security::Caller;

use super::partial::{Silent, partial, readable_partitions};
use super::workbench::fold_rows;
use super::{Answer, ApiRequest, Problem, Scope, source_query};

/// How many records are shown.
const SHOWN_MAX: usize = 40;

/// The records of a window and group.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowRecords {
    pub start_ms: i64,
    pub end_ms: i64,
    /// The number of records found, including those that are not shown.
    pub count: u64,
    /// False if the search stopped at a limit, or if a partition is unavailable.
    pub is_complete: bool,
    /// True if the job may have kept different duplicates of a `distinct` key, from other
    /// partitions.
    pub is_approximate: bool,
    /// The earliest of the records by event time, at most `SHOWN_MAX`.
    pub records: Vec<ShownRecord>,
}

#[derive(Debug, Default, Serialize)]
struct Found {
    #[serde(flatten)]
    window: WindowRecords,
    /// The minimum and maximum Kafka timestamp of the records, for bounding a query that reads
    /// them.
    timestamps: Option<[i64; 2]>,
}

/// The state accumulated while running one query of a `Listing`.
struct Pass {
    found: Found,
    duplicates: Duplicates,
}

/// `GET /api/topics/TOPIC/window?start=&end=&group=`: the source records of a group in a range of
/// event time. `end` defaults to the end of the window. `group` is a JSON object of its columns.
pub(super) async fn find(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    // Reject forwarded requests: a 0.1.6 broker would add this response to its own, and count
    // records twice.
    if request.scope == Scope::Broker {
        return Err(Problem::unavailable("ask an upgraded broker"));
    }
    let derived = broker.charted(topic).filter(|it| !it.has_alerts());
    let (derived, job) = (derived.zip(broker.declaration(topic)))
        .ok_or_else(|| Problem::not_found(format!("job '{topic}' does not exist")))?;
    let plan = &derived.plan;
    if plan.writes_table() {
        return Err(Problem::bad_request(format!(
            "topic {topic} is a table, and has no windows; help: run `streamgauge topic rows \
             {topic}`"
        )));
    }
    let running = broker.derived(topic);
    let sources = (running.as_ref()).map_or_else(Vec::new, |it| it.plan.source_topics());
    let (Some(column), [source]) = (plan.results.columns.first(), &sources[..]) else {
        return Err(Problem::bad_request(
            "the records behind a result can be shown only for aggregations of a single topic",
        ));
    };
    let (times, group) = (times(request, plan)?, source_query::group(request, plan)?);
    let (start_ms, end_ms) = (times.start, times.end);
    let nothing = || {
        let mut found = Found::default();
        (found.window.start_ms, found.window.end_ms) = (start_ms, end_ms);
        found
    };
    let spelling = match request.parameter("key") {
        Some(_) => Spelling::Json,
        None => Spelling::JsonOrText,
    };
    let column = column.name.clone();
    let has_floor = running.as_ref().is_some_and(|it| it.plan.has_floor());
    let written = blocking::run(move || {
        let group = Vec::from_iter(group.iter().map(|(name, value)| (&**name, value.get())));
        listing(&job, has_floor, &column, (&group, spelling), times)
    });
    let written = (written.await).map_err(|error| Problem::unavailable(error.to_string()))?;
    let Listing {
        passes,
        mut duplicates,
    } = written.map_err(Problem::bad_request)?;
    // Return no records if any source partition is unreadable, since the query needs all of them.
    let missing =
        readable_partitions(broker, source, None).map_or_else(|_| Silent::new(), |it| it.1);
    if !missing.is_empty() {
        return partial(&nothing(), &missing);
    }
    let mut best = None;
    for (query, times) in passes {
        duplicates.begin(&times);
        let found = nothing();
        let pass = Pass { found, duplicates };
        let folded = fold_rows((broker, caller, request), query, pass, Pass::add).await;
        let (mut pass, is_whole) = match folded {
            Ok(folded) => folded,
            Err(refusal) => return Ok(refusal),
        };
        duplicates = pass.duplicates;
        if !is_whole || duplicates.is_full() {
            best.get_or_insert(pass.found);
            break;
        }
        pass.found.window.is_complete = duplicates.is_certain();
        pass.found.window.is_approximate = duplicates.depends_on_order();
        if best.insert(pass.found).window.is_complete {
            break;
        }
    }
    partial(&best.unwrap_or_else(nothing), &missing)
}

fn times(request: &ApiRequest, plan: &Plan) -> Result<Range<i64>, Problem> {
    let start_ms = request.number("start")?.ok_or_else(|| {
        Problem::bad_request("start is missing: the window's first millisecond since the epoch")
    })?;
    let window = plan.window.pane_at(start_ms).map(|pane| pane.last);
    let end_ms = request.number("end")?.or(window.map(|it| it.end()));
    let end_ms = end_ms.filter(|end_ms| *end_ms > start_ms);
    Ok(start_ms..end_ms.ok_or_else(|| Problem::bad_request("end must be later than start"))?)
}

impl Pass {
    fn add(&mut self, row: &Row) {
        if self.duplicates.admits(row) {
            self.found.add(row);
        }
    }
}

impl Found {
    fn add(&mut self, row: &Row) {
        self.window.count += 1;
        let Some((value, (partition, offset, key, timestamp, time_ms))) = split(&row.json) else {
            return;
        };
        let [least, greatest] = self.timestamps.unwrap_or([timestamp; 2]);
        self.timestamps = Some([least.min(timestamp), greatest.max(timestamp)]);
        let shown = &mut self.window.records;
        let place = shown.partition_point(|it| it.time_ms <= time_ms);
        if place < SHOWN_MAX {
            let key = key.map(|key| key.as_str().map_or_else(|| key.to_string(), str::to_owned));
            let record = ShownRecord {
                partition,
                offset,
                time_ms,
                key: key.map(|key| records::text(key.as_bytes())),
                value: Some(records::text(format!("{value}}}").as_bytes())),
                headers: Vec::new(),
                encoded: None,
            };
            shown.insert(place, record);
            shown.truncate(SHOWN_MAX);
        }
    }
}

/// The values of the [`PLACE_COLUMNS`]: partition, offset, key, timestamp and event time.
type Place = (i32, i64, Option<serde_json::Value>, i64, i64);

/// Splits a JSON row into the record's own fields, without the closing brace, and its `Place`.
fn split(row: &str) -> Option<(&str, Place)> {
    let at = row.rfind(&format!("\"{}\":", PLACE_COLUMNS[0]))?;
    let mut place: serde_json::Value = format!("{{{}", &row[at..]).parse().ok()?;
    let values = PLACE_COLUMNS.map(|name| place[name].take());
    let place = serde_json::from_value(Vec::from(values).into()).ok()?;
    Some((row[..at].trim_end_matches(','), place))
}
