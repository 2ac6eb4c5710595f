//! `GET /api/topics/TOPIC/records`: a page of the records from an offset or from a time on.
//!
//! A log need not be in the order of its timestamps, so a page by time is known only at the log's
//! end. The query engine cannot serve this route, since it skips tombstones and unreadable values.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Serialize;
use streamgauge_client::{
    ClientError, Consumer, ConsumerOptions, Fetched, StartOffset, TopicPartition,
};
use streamgauge_node::services::records::ShownRecord;
use streamgauge_node::services::text_search::TextSearch;
use streamgauge_process::clock;
use tokio::time::Instant;

use super::super::{Answer, Problem, Question, json, schemas};
use super::call::{Call, Failure, OPERATION_TIME_MAX};

const RECORDS_MAX: usize = 100;
/// The partitions share this. Batches before the wanted time are not opened, and do not count.
const SEARCHED_BYTES_MAX: usize = 64 << 20;
const FETCH_BYTES_MAX: i32 = 256 << 10;

/// The place of a record in the order of the pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Zero if the pages are ordered by offset.
    time_ms: i64,
    offset: i64,
    partition: i32,
}

#[derive(Debug, Clone, Copy)]
struct Wanted {
    first: Place,
    is_by_time: bool,
}

#[derive(Debug, Serialize)]
struct Page {
    records: Vec<ShownRecord>,
    /// The `cursor` of the next page.
    next: Option<String>,
    /// False if records that belong on this page may be in a part that was not searched.
    is_complete: bool,
}

pub(super) async fn page(call: &Call) -> Result<Answer, Failure> {
    let (topic, question, mut client) = (call.name(), &call.question, call.client().await?);
    let (wanted, only) = (Wanted::of(question)?, question.number("partition")?);
    let mut partitions = Vec::from_iter(client.describe_topic(topic).await?.partitions.into_keys());
    partitions.retain(|it| only.is_none_or(|only| only == i64::from(*it)));
    if partitions.is_empty() {
        return Err(Problem::not_found(format!("topic '{topic}' has no such partition")).into());
    }
    let text = question.parameter("filter").unwrap_or_default();
    let text = TextSearch::compile(text, call.broker.shown_schemas.for_topics([topic])).await;
    let options = ConsumerOptions {
        partition_bytes_max: FETCH_BYTES_MAX,
        reset: Some(StartOffset::Earliest),
        reads_committed: true,
        ..ConsumerOptions::default()
    };
    let mut search = Search {
        call,
        wanted,
        text: Arc::new(text.map_err(Problem::bad_request)?),
        consumer: Consumer::new(client, options),
        bytes_max: SEARCHED_BYTES_MAX / partitions.len(),
        time_max: OPERATION_TIME_MAX.div_f64(partitions.len() as f64),
        found: Vec::new(),
    };
    let mut is_complete = true;
    for index in partitions {
        is_complete &= search.read(TopicPartition::new(topic, index)).await?;
    }
    let mut records = search.found;
    let next = records.get(RECORDS_MAX).map(|it| wanted.place_of(it));
    let next = next.map(|it| format!("{}.{}.{}", it.time_ms, it.partition, it.offset));
    records.truncate(RECORDS_MAX);
    schemas::show_as_json(&call.broker, topic, &mut records).await;
    Ok(json(&Page {
        records,
        next,
        is_complete,
    })?)
}

impl Wanted {
    fn of(question: &Question) -> Result<Wanted, Problem> {
        let time_ms = question.time("time", clock::now_ms())?;
        let (time_ms, offset, is_by_time) = match (question.number("offset")?, time_ms) {
            (Some(offset @ 0..), None) => (0, offset, false),
            (None, Some(time_ms)) => (time_ms, 0, true),
            _ => return Err(Problem::bad_request("give either an offset or a time")),
        };
        let first = match question.parameter("cursor").filter(|it| !it.is_empty()) {
            Some(cursor) => Place::parse(cursor)
                .ok_or_else(|| Problem::bad_request("cursor is not the `next` of a page"))?,
            None => Place {
                time_ms,
                partition: 0,
                offset,
            },
        };
        Ok(Wanted { first, is_by_time })
    }

    fn place(self, time_ms: i64, partition: i32, offset: i64) -> Place {
        Place {
            time_ms: if self.is_by_time { time_ms } else { 0 },
            partition,
            offset,
        }
    }

    fn place_of(self, record: &ShownRecord) -> Place {
        self.place(record.time_ms, record.partition, record.offset)
    }

    /// Keeps the records of the page, and the first one of the next.
    fn keep_first(self, found: &mut Vec<ShownRecord>) {
        found.sort_by_key(|record| self.place_of(record));
        found.truncate(RECORDS_MAX + 1);
    }
}

impl Place {
    fn parse(cursor: &str) -> Option<Place> {
        let mut parts = cursor.split('.');
        Some(Place {
            time_ms: parts.next()?.parse().ok()?,
            partition: parts.next()?.parse().ok()?,
            offset: parts.next()?.parse().ok()?,
        })
    }
}

struct Search<'c> {
    call: &'c Call,
    wanted: Wanted,
    text: Arc<TextSearch>,
    consumer: Consumer,
    /// For each partition.
    bytes_max: usize,
    time_max: Duration,
    found: Vec<ShownRecord>,
}

impl Search<'_> {
    /// Returns false if a limit has ended the search.
    async fn read(&mut self, partition: TopicPartition) -> Result<bool, Failure> {
        let (wanted, first) = (self.wanted, self.wanted.first);
        let end = self.consumer.end_offset(&partition).await?;
        let start = match wanted.is_by_time {
            true => StartOffset::Time(first.time_ms),
            false => StartOffset::At(first.offset),
        };
        self.consumer.unassign_all();
        self.consumer.assign(partition.clone(), start).await?;
        let (deadline, mut bytes, mut is_first) = (Instant::now() + self.time_max, 0, true);
        while self.consumer.position(&partition) < Some(end) {
            let last = self.found.get(RECORDS_MAX).map(|it| wanted.place_of(it));
            let position = self.consumer.position(&partition);
            if !wanted.is_by_time && last.is_some_and(|last| position > Some(last.offset)) {
                break;
            }
            if self.call.cancel.load(Ordering::Relaxed)
                || !is_first && (bytes >= self.bytes_max || Instant::now() > deadline)
            {
                return Ok(false);
            }
            is_first = false;
            for mut fetched in self.consumer.poll_batches(Duration::ZERO).await? {
                let batches = &mut fetched.batches;
                batches.retain(|(it, _)| !wanted.is_by_time || it.max_timestamp >= first.time_ms);
                bytes += batches.iter().map(|(_, batch)| batch.len()).sum::<usize>();
                let fetched = Arc::new(fetched);
                let look = move |text: &TextSearch| matches_in(&fetched, wanted, last, text);
                let more = self.text.run(&*self.call.broker.schemas, look).await;
                self.found.extend(more.map_err(Problem::unavailable)??);
                wanted.keep_first(&mut self.found);
            }
        }
        Ok(true)
    }
}

/// The first matches that are wanted, and come before `last`.
fn matches_in(
    fetched: &Fetched,
    wanted: Wanted,
    mut last: Option<Place>,
    text: &TextSearch,
) -> Result<Vec<ShownRecord>, ClientError> {
    let (partition, mut found) = (fetched.partition.partition, Vec::new());
    let _ = fetched.visit(|_, record| {
        let place = wanted.place(record.timestamp, partition, record.offset);
        let is_after = last.is_some_and(|last| place > last);
        if place >= wanted.first && !is_after && text.matches(record) {
            found.push(ShownRecord::new(partition, record));
        }
        if found.len() > 2 * RECORDS_MAX {
            wanted.keep_first(&mut found);
            last = found.last().map(|it| wanted.place_of(it));
        }
        Ok(match is_after && !wanted.is_by_time {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        })
    })?;
    Ok(found)
}
