//! Pages through a topic's records, newest first or from a time or offset, with a text filter.
//!
//! Each page is a top-N query. The engine chooses the parts of the log to read, and enforces the
//! limits. The text filter and the cursor are pushed down into the [`Scan`], which reads whole
//! records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_client::{ClientError, Fetched};
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_node::services::records::ShownRecord;
use streamgauge_node::services::text_search::TextSearch;
use streamgauge_operations::OperationError;
use streamgauge_operations::query::records::{
    Decoded, Decoding, RecordDecoder, RecordRow, RecordTable,
};
use streamgauge_operations::query::{Limit, Query, QueryOptions, Session, Summary};
use streamgauge_process::clock;

use super::super::partial::{Silent, partial, readable_partitions};
use super::super::{Answer, ApiRequest, PATIENCE, Problem, Scope};
use super::call::{Call, Failure, OPERATION_TIME_MAX};

const TAIL_RECORDS_MAX: usize = 50;
const PAGE_RECORDS_MAX: usize = 100;
/// Scan limit for a search. A search takes no query permit, so it may scan less than a query.
const SEARCHED_BYTES_MAX: u64 = 256 << 20;
/// The event time given to every row. With its own timestamp, the engine would skip a record whose
/// timestamp is out of range, such as one in nanoseconds.
const EVENT_TIME_MS: i64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    NewestFirst,
    Time,
    Offset,
}

/// A record's sort key: its time, offset and partition, mapped to ascend in the page's [`Order`].
type Place = [i64; 3];

/// Selects a page: `count` records in `order`, starting at the sort key `first`.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    order: Order,
    first: Place,
    count: usize,
}

#[derive(Debug, Serialize)]
struct Page {
    records: Vec<ShownRecord>,
    /// The `cursor` of the next page.
    next: Option<String>,
    /// False if records that belong on this page may be in a part that was not searched.
    is_complete: bool,
    /// If a limit cut a newest-first search short: the time since which all records were searched.
    searched_since_ms: Option<i64>,
}

/// `GET /api/topics/TOPIC/tail?filter=&cursor=`
pub(super) async fn tail(call: &Call) -> Result<Answer, Failure> {
    // Reject a single-broker request: a 0.1.6 broker would merge this response with its own, and
    // list records twice.
    if call.request.scope == Scope::Broker {
        return Err(Problem::unavailable("ask an upgraded broker").into());
    }
    let cursor = cursor(&call.request)?;
    let wanted = Wanted {
        order: Order::NewestFirst,
        first: cursor.unwrap_or([i64::MIN; 3]),
        count: TAIL_RECORDS_MAX,
    };
    // Use a short timeout: the web UI's update stream waits for this response, and must be able to
    // report an outage promptly.
    let mut search = Search::new(call, wanted, PATIENCE).await?;
    if cursor.is_none() && search.text.is_empty() {
        let newest = (wanted.count + 1) * search.partitions.len();
        let (records, summary) = search.run(false, Some(newest as i64)).await?;
        // Too few records may be found, as the last offsets can belong to markers or to aborted or
        // compacted records. In that case, run the full search below.
        if records.len() > wanted.count {
            return search.respond(records, &summary);
        }
    }
    let (records, summary) = search.run(true, None).await?;
    search.respond(records, &summary)
}

/// `GET /api/topics/TOPIC/records?offset=&time=&partition=&filter=&cursor=`
pub(super) async fn page(call: &Call) -> Result<Answer, Failure> {
    let request = &call.request;
    let time_ms = request.time("time", clock::now_ms())?;
    let (order, first) = match (request.number("offset")?, time_ms) {
        (Some(offset @ 0..), None) => (Order::Offset, [0, offset, 0]),
        (None, Some(time_ms)) => (Order::Time, [time_ms, 0, 0]),
        _ => return Err(Problem::bad_request("give either an offset or a time").into()),
    };
    let wanted = Wanted {
        order,
        first: cursor(request)?.unwrap_or(first),
        count: PAGE_RECORDS_MAX,
    };
    let mut search = Search::new(call, wanted, OPERATION_TIME_MAX).await?;
    let (mut records, mut summary) = search.run(order == Order::Time, None).await?;
    // After a timeout, retry with a plain forward scan. Leaders index a log from its end, so the
    // query that timed out lacks the oldest records.
    if order == Order::Time && summary.limit == Some(Limit::Time) {
        (records, summary) = search.run(false, None).await?;
    }
    search.respond(records, &summary)
}

fn cursor(request: &ApiRequest) -> Result<Option<Place>, Problem> {
    let Some(cursor) = request.parameter("cursor").filter(|it| !it.is_empty()) else {
        return Ok(None);
    };
    let numbers = Option::<Vec<i64>>::from_iter(cursor.split('.').map(|it| it.parse().ok()));
    let place = numbers.and_then(|it| Place::try_from(it).ok());
    (place.map(Some)).ok_or_else(|| Problem::bad_request("cursor is not the `next` of a page"))
}

impl Wanted {
    fn place(self, time_ms: i64, offset: i64, partition: i32) -> Place {
        let place = [time_ms, offset, partition.into()];
        match self.order {
            Order::NewestFirst => place.map(|it| !it),
            Order::Time => place,
            Order::Offset => [0, offset, partition.into()],
        }
    }

    fn place_of(self, record: &ShownRecord) -> Place {
        self.place(record.time_ms, record.offset, record.partition)
    }

    /// Builds the SQL and time bounds that select this page and the first record of the next.
    fn query(self) -> (String, QueryOptions) {
        let ([time_ms, ..], mut options) = (self.first, QueryOptions::default());
        let order = match self.order {
            Order::NewestFirst => {
                options.to_ms = (!time_ms).checked_add(1);
                "time_ms DESC, o DESC, p DESC"
            }
            Order::Time => {
                options.from_ms = Some(time_ms);
                "time_ms, o, p"
            }
            Order::Offset => "o, p",
        };
        let (table, limit) = (RecordTable::NAME, self.count + 1);
        let sql = format!(
            "CREATE TABLE {table} (WATERMARK FOR t AS t); SELECT record, _timestamp AS time_ms, \
             _offset AS o, _partition AS p FROM {table} ORDER BY {order} LIMIT {limit}"
        );
        (sql, options)
    }
}

struct Search<'c> {
    call: &'c Call,
    wanted: Wanted,
    text: Arc<TextSearch>,
    session: Session,
    /// The partitions that are online.
    partitions: Vec<i32>,
    silent: Silent,
}

#[derive(Deserialize)]
struct Row {
    record: ShownRecord,
}

impl<'c> Search<'c> {
    /// Prepares a search. `patience` is the timeout of each request to a partition leader.
    async fn new(call: &'c Call, wanted: Wanted, patience: Duration) -> Result<Self, Failure> {
        let (broker, topic, request) = (&call.broker, call.name(), &call.request);
        let (partitions, silent) =
            readable_partitions(broker, topic, request.number("partition")?)?;
        let text = request.parameter("filter").unwrap_or_default();
        let text = TextSearch::compile(text, broker.shown_schemas.for_topics([topic])).await;
        Ok(Search {
            call,
            wanted,
            text: Arc::new(text.map_err(Problem::bad_request)?),
            session: Session::new(call.client_within(patience).await?, None),
            partitions,
            silent,
        })
    }

    /// Runs the page's query. See [`RecordTable::may_skip`] and [`QueryOptions::newest`].
    async fn run(
        &mut self,
        may_skip: bool,
        newest: Option<i64>,
    ) -> Result<(Vec<ShownRecord>, Summary), Failure> {
        let (broker, (sql, bounds)) = (&self.call.broker, self.wanted.query());
        let scan = Scan {
            wanted: self.wanted,
            text: Arc::clone(&self.text),
            registry: Arc::clone(&broker.schemas),
            best: Mutex::default(),
        };
        let options = QueryOptions {
            records: Some(RecordTable {
                topic: self.call.name().to_owned(),
                partitions: self.partitions.clone(),
                first_offset: match self.wanted.order {
                    Order::Offset => self.wanted.first[1],
                    Order::NewestFirst | Order::Time => 0,
                },
                may_skip,
                decoder: Arc::new(scan),
            }),
            newest,
            bytes_max: SEARCHED_BYTES_MAX.min(broker.node.config.query.scan_bytes_max),
            time_max: Some(OPERATION_TIME_MAX),
            cancel: Arc::clone(&self.call.cancel),
            ..bounds
        };
        let mut query = Query::start(&mut self.session, &sql, options).await?;
        let rows = query.collect().await?;
        let rows = rows.iter().map(|it| serde_json::from_str::<Row>(&it.json));
        let records = Result::<Vec<_>, _>::from_iter(rows.map(|row| row.map(|it| it.record)));
        let records = records.map_err(|error| Problem::unavailable(error.to_string()))?;
        Ok((records, query.summary()))
    }

    fn respond(&self, mut records: Vec<ShownRecord>, summary: &Summary) -> Result<Answer, Failure> {
        let wanted = self.wanted;
        let since_ms = summary.covered_since_ms();
        let since_ms = since_ms.filter(|_| wanted.order == Order::NewestFirst);
        // Drop matches before `since_ms`, as that range is incomplete. The next page covers it.
        records.retain(|it| since_ms <= Some(it.time_ms));
        let unsearched = since_ms.map(|it| [!it.saturating_sub(1), i64::MIN, i64::MIN]);
        let next = records.get(wanted.count).map(|it| wanted.place_of(it));
        records.truncate(wanted.count);
        let page = Page {
            records,
            next: (next.or(unsearched)).map(|place| place.map(|it| it.to_string()).join(".")),
            is_complete: self.silent.is_empty() && (summary.limit.is_none() || since_ms.is_some()),
            searched_since_ms: since_ms.filter(|_| next.is_none()),
        };
        Ok(partial(&page, &self.silent)?)
    }
}

/// Decodes into rows the records that match the text filter and can still be on the page.
struct Scan {
    wanted: Wanted,
    text: Arc<TextSearch>,
    registry: Arc<dyn SchemaRegistry>,
    /// The smallest sort keys matched so far: enough for the page, plus one.
    best: Mutex<BTreeSet<Place>>,
}

impl RecordDecoder for Scan {
    fn decode(&self, fetched: Fetched) -> Decoding<'_> {
        Box::pin(async move {
            let (wanted, last, fetched) = (self.wanted, self.note([]), Arc::new(fetched));
            let look = move |text: &TextSearch| matches_in(&fetched, wanted, last, text);
            let found = self.text.run(&*self.registry, look).await;
            let (found, is_last) = found.map_err(OperationError::Refused)??;
            let last = self.note(found.keys().copied());
            let kept = found.into_iter().filter(|(place, _)| *place <= last);
            let rows = kept.map(|(_, record)| RecordRow {
                offset: record.offset,
                timestamp: record.time_ms,
                json: serde_json::json!({ "record": record, "t": EVENT_TIME_MS }).to_string(),
            });
            let rows = rows.collect();
            Ok(Decoded { rows, is_last })
        })
    }
}

impl Scan {
    /// Adds sort keys to `best`, and returns the largest key that the query can still need.
    fn note(&self, places: impl IntoIterator<Item = Place>) -> Place {
        let mut best = self.best.lock().unwrap_or_else(PoisonError::into_inner);
        best.extend(places);
        let last = best.iter().nth(self.wanted.count).copied();
        let last = last.unwrap_or([i64::MAX; 3]);
        best.retain(|it| *it <= last);
        last
    }
}

/// Returns the first matching records with sort keys up to `last`, and true if all later offsets of
/// the partition sort after `last`.
fn matches_in(
    fetched: &Fetched,
    wanted: Wanted,
    mut last: Place,
    text: &TextSearch,
) -> Result<(BTreeMap<Place, ShownRecord>, bool), ClientError> {
    let (partition, mut found) = (fetched.partition.partition, BTreeMap::new());
    let visited = fetched.visit(|_, record| {
        let place = wanted.place(record.timestamp, record.offset, partition);
        if place > last && wanted.order == Order::Offset {
            return Ok(ControlFlow::Break(()));
        }
        if (wanted.first..=last).contains(&place) && text.matches(record) {
            found.insert(place, ShownRecord::new(partition, record));
        }
        if found.len() > wanted.count + 1 {
            found.pop_last();
            last = found.last_key_value().map_or(last, |(place, _)| *place);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    found.values_mut().for_each(|record| text.decode(record));
    Ok((found, visited.is_break()))
}
