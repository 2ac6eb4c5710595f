//! The source records behind a result: those of its group whose event time lies in its window.
//!
//! The query engine finds the stretches of the log with such times. The job's own plan then reads
//! them, so that each record counts as it does for the job. Without the engine's answer, the whole
//! log is searched, up to a limit.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use streamgauge_engine::plan::{EventTime, Plan, Reading, Scratch, Split};
use streamgauge_engine::source_query::{SourceQuery, source_queries};
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_jobs::schemas::{SchemaRegistry, fetch};
use streamgauge_jobs::{BrokerCluster, overview};
use streamgauge_node::services::Broker;
use streamgauge_node::services::plans::Derived;
use streamgauge_node::services::records::{self, ShownRecord};
use streamgauge_process::blocking;
use streamgauge_protocol::batch::{ReadError, RecordRef};
use streamgauge_security::Caller;

use super::partial::{Silent, missing_for, partial};
use super::workbench::{Stretches, locate};
use super::{Answer, Problem, Question, Scope, schemas, source_query, topics};
use crate::availability::Trouble;

/// No further partition is searched after this time.
const TIME_MAX: Duration = Duration::from_secs(30);
/// How many records are shown.
const SHOWN_MAX: usize = 40;
/// How much of each partition is searched, and read at a time.
const SEARCHED_BYTES_MAX: usize = 64 << 20;
const CHUNK_BYTES: usize = 1 << 20;
/// A record is rarely written this long before its event time.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The most schemas that are asked for in one chunk.
const LOOKUPS_MAX: usize = 100;

/// The records of a window and group.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowRecords {
    pub start_ms: i64,
    pub end_ms: i64,
    /// How many were found.
    pub count: u64,
    /// False if the search ended early because there was too much to read.
    pub is_complete: bool,
    /// The first of them, by their event time.
    pub records: Vec<ShownRecord>,
}

#[derive(Debug, Serialize)]
struct Found {
    #[serde(flatten)]
    window: WindowRecords,
    /// The least and the greatest Kafka timestamp of the records. They bound a query for them.
    timestamps: Option<[i64; 2]>,
}

/// `GET /api/topics/TOPIC/window?start=&end=&group=`. The bounds are event times; without an end, it
/// is that of the window. The group is a JSON object of its columns.
pub(super) async fn find(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    question: &Question,
    topic: &str,
) -> Result<Answer, Problem> {
    // A broker of 0.1.6 would add this answer to its own, and count records twice.
    if question.scope == Scope::Broker {
        return Err(Problem::unavailable("ask an upgraded broker"));
    }
    let derived = broker.derived(topic);
    let derived = derived.filter(|derived| !derived.has_alerts());
    let derived =
        derived.ok_or_else(|| Problem::not_found(format!("job '{topic}' does not exist")))?;
    if derived.plan.writes_table() {
        return Err(Problem::bad_request(format!(
            "topic {topic} is a table, and has no windows; help: run `streamgauge topic rows \
             {topic}`"
        )));
    }
    if let EventTime::Processing = derived.plan.event_time {
        return Err(Problem::bad_request(
            "this job uses processing time, which is not stored with the records",
        ));
    }
    if derived.plan.writes_records() || derived.plan.source_topics().len() > 1 {
        return Err(Problem::bad_request(
            "the records behind a result can be shown only for aggregations of a single topic",
        ));
    }
    derived.plan.schemas.forget_unknown();
    let mut wanted = wanted(question, derived)?;
    if wanted.derived.plan.holds_history() {
        let job = overview::describe(&broker.node, &broker.jobs, topic).await;
        wanted.disorder_ms = job.map_or(0, |job| job.disorder.behind_ms);
    }
    let wanted = Arc::new(wanted);
    let source = topics::find(broker, &wanted.derived.plan.source.topic)?;
    let missing = missing_for(broker, &source.name, &Silent::new());
    let deadline = Instant::now() + TIME_MAX;
    let stretches = match missing.is_empty() {
        true => stretches(broker, caller, question, topic, &wanted).await,
        false => None,
    };
    let offline = (broker.node.controller).read(|image| image.topic(&source.name).cloned());
    let offline = offline.map_or_else(Vec::new, |it| Trouble::of(&broker.node, &it).offline);
    let cluster = BrokerCluster::new(Arc::clone(&broker.node));
    let mut searched = Searched::new(Arc::clone(&wanted), 0);
    searched.found.is_complete = offline.is_empty();
    for partition in (0..source.partition_count()).filter(|it| !offline.contains(it)) {
        if Instant::now() > deadline {
            searched.found.is_complete = false;
            break;
        }
        let reader = cluster.reader(source.topic_id, partition);
        let searching = async {
            let passes = match &stretches {
                Some(located) => Vec::from_iter(located.get(&partition).cloned()),
                None => whole_log(&reader, wanted.times.start).await?,
            };
            (searched.partition, searched.newest_ms) = (partition, None);
            search(searched, &reader, passes, &*broker.schemas).await
        };
        searched = (searching.await).map_err(|error| Problem::unavailable(error.to_string()))?;
    }
    let (mut window, timestamps) = (searched.found, searched.timestamps);
    (window.start_ms, window.end_ms) = (wanted.times.start, wanted.times.end);
    schemas::show_as_json(broker, &source.name, &mut window.records).await;
    partial(&Found { window, timestamps }, &missing)
}

/// Where the window's records of all groups are. `None` if no query finds them.
async fn stretches(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    question: &Question,
    topic: &str,
    wanted: &Wanted,
) -> Option<Stretches> {
    let (job, times) = (broker.declaration(topic)?, wanted.times.clone());
    let column = wanted.derived.plan.results.columns.first()?.name.clone();
    let queries = blocking::run(move || source_queries(&job, &column, &[], times)).await;
    // With a note, the query may have other records than the job.
    let is_exact = |query: &SourceQuery| query.filter.is_none() && query.notes.is_empty();
    let query = queries.ok()?.ok()?.into_iter().find(is_exact)?;
    locate(broker, caller, question, query).await
}

/// The part in which the window most likely is comes first.
async fn whole_log(
    reader: &PartitionReader,
    start_ms: i64,
) -> Result<Vec<Vec<Range<i64>>>, LogError> {
    let likely = reader
        .offset_at(start_ms.saturating_sub(CLOCK_SKEW_MS).max(0))
        .await?;
    let log = reader.positions().await?;
    let parts = [likely..log.stable_offset, log.start_offset..likely];
    Ok(parts.map(|part| vec![part]).into())
}

fn hull(one: [i64; 2], other: [i64; 2]) -> [i64; 2] {
    [one[0].min(other[0]), one[1].max(other[1])]
}

struct Wanted {
    derived: Arc<Derived>,
    times: Range<i64>,
    group: Vec<(String, Value)>,
    /// False if a value may also be given as its text, as `"null"` for NULL.
    is_typed: bool,
    /// How far out of order the records may be that the job has counted.
    disorder_ms: i64,
}

fn wanted(question: &Question, derived: Arc<Derived>) -> Result<Wanted, Problem> {
    if !derived.plan.groups_source_records() {
        return Err(Problem::bad_request(
            "this query aggregates the rows of a subquery, an UNNEST or a changelog, so no source \
             record belongs to one result; help: query the source topic for the window's times",
        ));
    }
    let start_ms = question.number("start")?;
    let start_ms = start_ms.ok_or_else(|| {
        Problem::bad_request("start is missing: the window's first millisecond since the epoch")
    })?;
    let window = derived.plan.window.pane_at(start_ms).map(|pane| pane.last);
    let end_ms = question.number("end")?;
    let end_ms = end_ms.or(window.map(|window| window.end()));
    let end_ms = end_ms.filter(|end_ms| *end_ms > start_ms);
    let group = source_query::group(question, &derived.plan)?.into_iter();
    let group = group.map(|(name, json)| (name, json.get().parse().unwrap_or_default()));
    Ok(Wanted {
        times: start_ms
            ..end_ms.ok_or_else(|| Problem::bad_request("end must be later than start"))?,
        disorder_ms: derived.plan.max_out_of_orderness_ms,
        group: group.collect(),
        is_typed: question.parameter("key").is_some(),
        derived,
    })
}

/// Each pass has its ranges in the order of their offsets.
async fn search(
    mut searched: Searched,
    reader: &PartitionReader,
    passes: Vec<Vec<Range<i64>>>,
    registry: &dyn SchemaRegistry,
) -> Result<Searched, LogError> {
    let mut bytes = 0;
    for ranges in passes {
        let (mut next, end) = (0, ranges.last().map_or(0, |last| last.end));
        for range in ranges {
            // A chunk may have covered several ranges.
            next = next.max(range.start);
            while next < range.end && !searched.is_past_window() {
                let chunk = reader.read(next, CHUNK_BYTES).await?;
                let read_to = chunk.read_to(next);
                // A replica here may also lag behind the leader that the query has read.
                if bytes >= SEARCHED_BYTES_MAX || read_to <= next {
                    searched.found.is_complete = false;
                    return Ok(searched);
                }
                bytes += chunk.slices.iter().map(Bytes::len).sum::<usize>();
                searched = look(searched, chunk.slices, next..end, registry).await?;
                next = read_to;
            }
        }
    }
    Ok(searched)
}

/// Decompresses and decodes on a thread that may take its time.
async fn look(
    mut searched: Searched,
    batches: Vec<Bytes>,
    mut offsets: Range<i64>,
    registry: &dyn SchemaRegistry,
) -> Result<Searched, LogError> {
    for _ in 0..=LOOKUPS_MAX {
        let (batches, rest) = (batches.clone(), offsets.clone());
        let looking =
            tokio::task::spawn_blocking(move || (searched.look_at(&batches, &rest), searched));
        let missing;
        (missing, searched) = looking
            .await
            .map_err(|error| LogError::Failed(error.to_string()))?;
        let missing = missing.map_err(LogError::of_batch)?;
        let Some((offset, id)) = missing else {
            return Ok(searched);
        };
        let known = &searched.wanted.derived.plan.schemas;
        fetch(registry, id, known).await.map_err(LogError::Failed)?;
        offsets.start = offset;
    }
    Err(LogError::Failed(
        "the records name too many schemas".to_owned(),
    ))
}

/// What was seen so far.
struct Searched {
    wanted: Arc<Wanted>,
    /// The one that is being read.
    partition: i32,
    found: WindowRecords,
    timestamps: Option<[i64; 2]>,
    /// The latest event time in that partition.
    newest_ms: Option<i64>,
    /// The bytes of the group, once a record of it was found.
    group: Option<Vec<u8>>,
}

impl Searched {
    fn new(wanted: Arc<Wanted>, partition: i32) -> Searched {
        Searched {
            wanted,
            partition,
            found: WindowRecords::default(),
            timestamps: None,
            newest_ms: None,
            group: None,
        }
    }

    /// True if the partition's own watermark has passed the window, and the time for which late
    /// records still count. By default, they count at any time.
    fn is_past_window(&self) -> bool {
        let plan = &self.wanted.derived.plan;
        let patience_ms = (self.wanted.disorder_ms).saturating_add(plan.allowed_lateness_ms);
        let newest_ms = self.newest_ms.unwrap_or(i64::MIN);
        !plan.keeps_closed_windows()
            && newest_ms.saturating_sub(patience_ms) >= self.wanted.times.end
    }

    /// Stops at a record whose schema must be fetched, and returns its offset and the id.
    fn look_at(
        &mut self,
        batches: &[Bytes],
        offsets: &Range<i64>,
    ) -> Result<Option<(i64, i32)>, ReadError> {
        let wanted = Arc::clone(&self.wanted);
        let plan = &wanted.derived.plan;
        let mut kept = Scratch::default();
        let mut group = Vec::new();
        for batch in records::pieces(batches, offsets) {
            let batch = batch?;
            let mut scratch = kept.reuse();
            for record in records::within(&batch, offsets) {
                let (split, keys) = plan.split_with_keys(self.partition, &record);
                let missing = match split {
                    Split::Whole => self.look_at_row(plan, &record, &mut scratch, &mut group),
                    Split::Unread(Reading::NeedsSchema { id }) => Some(id),
                    Split::Unread(_) => None,
                    Split::Rows(values) => {
                        let mut own = Default::default();
                        values.iter().enumerate().find_map(|(at, value)| {
                            let row = RecordRef {
                                key: keys.get(at).map_or(record.key, Option::as_deref),
                                value: Some(value),
                                ..record
                            };
                            self.look_at_row(plan, &row, &mut own, &mut group)
                        })
                    }
                };
                if let Some(id) = missing {
                    return Ok(Some((record.offset, id)));
                }
            }
            kept = scratch.reuse();
        }
        Ok(None)
    }

    /// Takes a record, or one element of its list. Returns the id of a schema that must be fetched.
    fn look_at_row<'a>(
        &mut self,
        plan: &Plan,
        row: &RecordRef<'a>,
        scratch: &mut Scratch<'a>,
        group: &mut Vec<u8>,
    ) -> Option<i32> {
        group.clear();
        let earliest_ms = self.newest_ms.unwrap_or(i64::MIN);
        let (event_time, is_kept) =
            match plan.read(self.partition, row, earliest_ms, scratch, group) {
                Reading::NeedsSchema { id } => return Some(id),
                Reading::Row { event_time } => (event_time, true),
                Reading::Filtered { event_time } => (event_time, false),
                _ => return None,
            };
        self.newest_ms = Some(event_time.max(earliest_ms));
        if is_kept && self.wanted.times.contains(&event_time) && self.is_wanted(group) {
            self.found.count += 1;
            let own = [row.timestamp; 2];
            self.timestamps = Some(hull(self.timestamps.unwrap_or(own), own));
            let shown = &mut self.found.records;
            let place = shown.partition_point(|it| it.time_ms <= event_time);
            if place < SHOWN_MAX {
                let record = ShownRecord {
                    time_ms: event_time,
                    ..ShownRecord::new(self.partition, row)
                };
                shown.insert(place, record);
                shown.truncate(SHOWN_MAX);
            }
        }
        None
    }

    fn is_wanted(&mut self, group: &[u8]) -> bool {
        if let Some(known) = &self.group {
            return known == group;
        }
        let plan = &self.wanted.derived.plan;
        let key: Value = serde_json::from_str(&plan.group_key(group)).unwrap_or_default();
        let is_wanted = self.wanted.group.iter().all(|(name, wanted)| {
            let is_same =
                |own: &Value| own == wanted || !self.wanted.is_typed && text(own) == text(wanted);
            key.get(name).is_some_and(is_same)
        });
        if is_wanted {
            self.group = Some(group.to_vec());
        }
        is_wanted
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_engine::check::compile;
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    fn searched(target: &str) -> Result<Searched, Problem> {
        let text = "topic: t\nfrom: { topic: s }\ntime: { field: at, unit: ms, max_out_of_orderness: 5s }\n\
                    where: paid\ngroup_by: [shop]\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n";
        searched_in(text, target)
    }

    fn searched_in(text: &str, target: &str) -> Result<Searched, Problem> {
        let derived = Derived {
            description: None,
            plan: compile("t", text).unwrap(),
        };
        let question = Question::new("GET", target, Bytes::new()).unwrap();
        Ok(Searched::new(
            Arc::new(wanted(&question, Arc::new(derived))?),
            3,
        ))
    }

    #[test]
    fn the_records_of_the_group_and_window_are_found() {
        let minute = 1_767_268_800_000_i64;
        let target = format!("/w?start={minute}&group=%7B%22shop%22:%22amber%22%7D");
        let mut searched = searched(&target).unwrap();
        let mut batch = BatchBuilder::new().base_offset(100);
        for (at_ms, shop, paid) in [
            (-1, "amber", true),
            (0, "amber", true),
            (10, "birch", true),
            (20, "amber", false),
            (59_999, "amber", true),
            (60_000, "amber", true),
            (5, "amber", true),
        ] {
            let at = minute + at_ms;
            let value = format!("{{\"at\":{at},\"shop\":\"{shop}\",\"paid\":{paid}}}");
            batch = batch.record(7, None, Some(value.as_bytes()));
        }
        let batch = batch.record(7, None, Some(b"no JSON"));
        searched
            .look_at(&[batch.build().unwrap()], &(0..1_000))
            .unwrap();
        let found: Vec<i64> = searched
            .found
            .records
            .iter()
            .map(|found| found.offset)
            .collect();
        assert_eq!((searched.found.count, &*found), (3, &[101, 106, 104][..]));
        assert_eq!(searched.found.records[2].time_ms, minute + 59_999);
        assert_eq!(searched.newest_ms, Some(minute + 60_000));
        assert!(!searched.is_past_window());
        searched.newest_ms = Some(minute + 65_000);
        assert!(searched.is_past_window());
    }

    #[test]
    fn the_elements_of_a_list_are_found_one_by_one() {
        let text = "topic: t\nfrom: { topic: s, unnest: calls }\ntime: { field: at, unit: s }\n\
                    window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
        let mut searched = searched_in(text, "/w?start=1767268800000").unwrap();
        let value = br#"{"calls":[{"at":1767268801},{"at":1767268802},{"at":1767268861}]}"#;
        let batch = BatchBuilder::new().record(7, None, Some(value));
        searched
            .look_at(&[batch.build().unwrap()], &(0..1))
            .unwrap();
        assert_eq!(searched.found.count, 2);
    }

    #[test]
    fn a_nested_query_has_its_records_or_says_why_not() {
        let count = |rows: &str| {
            let text = format!(
                "topic: t\nsql: WITH w AS ({rows}) SELECT count(*) AS n FROM w \
                 GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE)\n"
            );
            let mut searched = searched_in(&text, "/w?start=1767268800000")?;
            let batch = BatchBuilder::new().record(7, None, Some(br#"{"ts":1767268801,"k":1}"#));
            let batches = [batch.build().unwrap()];
            searched.look_at(&batches, &(0..1)).unwrap();
            Ok::<_, Problem>(searched.found.count)
        };
        assert_eq!(count("SELECT ts FROM s WHERE k = 1").ok(), Some(1));
        let first = "SELECT * FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1";
        assert!(count(first).unwrap_err().reason.contains("subquery"));
    }

    #[test]
    fn a_question_without_its_group_or_time_is_told_what_is_missing() {
        let reason = |target: &str| searched(target).err().unwrap().reason;
        assert!(reason("/w?start=5").contains("columns shop"));
        assert!(reason("/w?group=%7B%7D").contains("start is missing"));
        assert!(reason("/w?start=5&group=x").contains("not a JSON object"));
        let turned = "/w?start=5&end=4&group=%7B%22shop%22:1%7D";
        assert!(reason(turned).contains("later than start"));
    }
}
