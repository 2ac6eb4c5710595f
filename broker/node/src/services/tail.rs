//! The newest records of a topic that contain some text, for somebody who watches them come.
//!
//! The topic is searched backwards from its end, a part of it each time somebody asks. What has
//! come meanwhile is searched first. So a search for a rare text reaches further back the longer it
//! is watched, and no question takes long. A search that nobody asks for is forgotten.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_engine::decode::Schemas;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_protocol::batch::{ReadError, RecordRef};
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::time::Instant;
use uuid::Uuid;

use super::records::{self, ShownRecord};
use super::text_search::TextSearch;

/// How many records are shown.
const SHOWN_MAX: usize = 50;
/// How many bytes of the log one question may search, and how many pieces.
const SEARCHED_BYTES_MAX: usize = 8 << 20;
const PIECES_MAX: usize = 500;
/// The most that is read of one piece. In a topic of very large records, the rest is left out.
const PIECE_BYTES_MAX: usize = 32 << 20;
/// The offsets of a piece, if some text is looked for.
const PIECE_LENGTH: i64 = 5_000;
/// If so many records have come since the last question, the search begins anew at the end.
const NEWS_MAX: i64 = 50_000;
const SEARCHES_MAX: usize = 64;
/// A search that nobody has asked for this long is forgotten.
const REST_MAX: Duration = Duration::from_secs(30);

/// The newest records that were found, and how far the search has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The newest first.
    pub records: Vec<ShownRecord>,
    /// While the search goes on: everything since then has been searched.
    pub searched_since_ms: Option<i64>,
    /// How many records were searched.
    pub searched: u64,
}

impl Tail {
    /// Adds what another broker has found in its partitions.
    pub fn add(&mut self, other: Tail) {
        self.records.extend(other.records);
        keep_newest(&mut self.records);
        self.searched_since_ms = self.searched_since_ms.max(other.searched_since_ms);
        self.searched += other.searched;
    }
}

fn keep_newest(records: &mut Vec<ShownRecord>) {
    records
        .sort_by_key(|record| std::cmp::Reverse((record.time_ms, record.offset, record.partition)));
    records.truncate(SHOWN_MAX);
}

/// The searches that are being watched, by topic and text.
#[derive(Debug, Default)]
pub struct Tails(Mutex<HashMap<(Uuid, String), Watched>>);

#[derive(Debug)]
struct Watched {
    asked_at: Instant,
    search: SharedSearch,
}

type SharedSearch = Arc<tokio::sync::Mutex<Search>>;

impl Tails {
    /// Searches the given partitions, which are those of a topic that this broker leads. An empty
    /// text is in every record.
    pub async fn find(
        &self,
        topic_id: Uuid,
        partitions: &[PartitionHandle],
        text: &str,
        schemas: Schemas,
        registry: &dyn SchemaRegistry,
    ) -> Result<Tail, String> {
        let key = (topic_id, text.to_owned());
        let search = match self.watch(&key, None)? {
            Some(search) => search,
            None => {
                let new = Search::new(TextSearch::compile(text, schemas).await?);
                let new = Arc::new(tokio::sync::Mutex::new(new));
                self.watch(&key, Some(Arc::clone(&new)))?.unwrap_or(new)
            }
        };
        let mut search = search.lock().await;
        let done = go_on(&mut search, partitions, registry).await;
        done.map_err(|error| error.to_string())?;
        Ok(search.tail())
    }

    /// Returns the search with this key, which `new` becomes if there is none.
    fn watch(
        &self,
        key: &(Uuid, String),
        new: Option<SharedSearch>,
    ) -> Result<Option<SharedSearch>, String> {
        let asked_at = Instant::now();
        let mut searches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        searches.retain(|_, watched| asked_at.duration_since(watched.asked_at) < REST_MAX);
        if let Some(known) = searches.get_mut(key) {
            known.asked_at = asked_at;
            return Ok(Some(Arc::clone(&known.search)));
        }
        if searches.len() >= SEARCHES_MAX {
            return Err("too many searches run; try again in half a minute".to_owned());
        }
        searches.extend((new.clone()).map(|search| (key.clone(), Watched { asked_at, search })));
        Ok(new)
    }
}

async fn go_on(
    search: &mut Search,
    partitions: &[PartitionHandle],
    registry: &dyn SchemaRegistry,
) -> Result<(), LogError> {
    let of = |index: i32| {
        let mut partitions = partitions.iter();
        partitions.find(|partition| partition.view().key().index == index)
    };
    search.partitions.retain(|index, _| of(*index).is_some());
    for partition in partitions {
        let view = partition.view();
        let log = view.log_start_offset()..view.last_stable_offset();
        search.see(view.key().index, log);
    }
    let mut bytes = 0;
    for _ in 0..PIECES_MAX {
        let Some((index, offsets)) = search.next_piece().filter(|_| bytes < SEARCHED_BYTES_MAX)
        else {
            break;
        };
        let Some(partition) = of(index) else { break };
        let (batches, _) = records::read(partition, offsets.clone(), PIECE_BYTES_MAX).await?;
        bytes += batches.iter().map(Bytes::len).sum::<usize>();
        let range = offsets.clone();
        let look = move |text: &TextSearch| Looking::at(index, text, &batches, &range);
        let looked = search.text.run(registry, look).await;
        let looked = looked.map_err(LogError::Failed)?;
        let looked = looked.map_err(LogError::of_batch)?;
        search.take(offsets, looked);
    }
    Ok(())
}

/// Decides where to search next, and keeps what was found.
#[derive(Debug)]
struct Search {
    text: Arc<TextSearch>,
    partitions: BTreeMap<i32, Searched>,
    /// The newest first.
    found: Vec<ShownRecord>,
    searched: u64,
}

/// How much of a partition was searched.
#[derive(Debug)]
struct Searched {
    /// What there is in the log.
    log: Range<i64>,
    offsets: Range<i64>,
    /// The time of the oldest record that was searched.
    since_ms: i64,
}

impl Search {
    fn new(text: TextSearch) -> Search {
        Search {
            text: Arc::new(text),
            partitions: BTreeMap::new(),
            found: Vec::new(),
            searched: 0,
        }
    }

    /// Notes what there is in the log of a partition now.
    fn see(&mut self, partition: i32, log: Range<i64>) {
        let news_max = match self.text.is_empty() {
            false => NEWS_MAX,
            true => self.piece_length(),
        };
        let fresh = |log: &Range<i64>| Searched {
            log: log.clone(),
            offsets: log.end..log.end,
            since_ms: i64::MAX,
        };
        let searched = self
            .partitions
            .entry(partition)
            .or_insert_with(|| fresh(&log));
        if (0..=news_max).contains(&(log.end - searched.offsets.end)) {
            searched.log = log;
        } else {
            *searched = fresh(&log);
            self.found.retain(|found| found.partition != partition);
        }
    }

    fn piece_length(&self) -> i64 {
        match self.text.is_empty() {
            false => PIECE_LENGTH,
            true => SHOWN_MAX as i64,
        }
    }

    /// The offsets to search next, which follow or precede those that were searched. `None` if no
    /// record is missing among those that are shown.
    fn next_piece(&self) -> Option<(i32, Range<i64>)> {
        let mut partitions = self.partitions.iter();
        let news = partitions.find(|(_, searched)| searched.offsets.end < searched.log.end);
        if let Some((partition, searched)) = news {
            return Some((*partition, searched.offsets.end..searched.log.end));
        }
        let (partition, searched) = self.unfinished()?;
        let to = searched.offsets.start;
        let from = searched.log.start.max(to - self.piece_length());
        Some((partition, from..to))
    }

    /// Of the partitions that may have more records to show, the one that was searched the least
    /// far back.
    fn unfinished(&self) -> Option<(i32, &Searched)> {
        let last = self.found.get(SHOWN_MAX - 1);
        let last_ms = last.map_or(i64::MIN, |record| record.time_ms);
        let partitions = self.partitions.iter().filter(|(_, searched)| {
            searched.offsets.start > searched.log.start && searched.since_ms > last_ms
        });
        let next = partitions.max_by_key(|(_, searched)| searched.since_ms);
        next.map(|(partition, searched)| (*partition, searched))
    }

    fn take(&mut self, offsets: Range<i64>, looked: Looking) {
        let Some(searched) = self.partitions.get_mut(&looked.partition) else {
            return;
        };
        if offsets.start == searched.offsets.end {
            searched.offsets.end = offsets.end;
        } else {
            searched.offsets.start = offsets.start;
        }
        searched.since_ms = searched.since_ms.min(looked.oldest_ms);
        self.searched += looked.records;
        self.found.extend(looked.found);
        keep_newest(&mut self.found);
    }

    fn tail(&self) -> Tail {
        let unfinished = self.unfinished().map(|(_, searched)| searched.since_ms);
        Tail {
            records: self.found.clone(),
            searched_since_ms: unfinished.filter(|since_ms| *since_ms < i64::MAX),
            searched: self.searched,
        }
    }
}

/// Goes through the records of a piece, from the oldest on.
#[derive(Debug)]
struct Looking {
    partition: i32,
    found: Vec<ShownRecord>,
    oldest_ms: i64,
    records: u64,
}

impl Looking {
    fn at(
        partition: i32,
        text: &TextSearch,
        batches: &[Bytes],
        offsets: &Range<i64>,
    ) -> Result<Looking, ReadError> {
        let mut looking = Looking {
            partition,
            found: Vec::new(),
            oldest_ms: i64::MAX,
            records: 0,
        };
        for piece in records::pieces(batches, offsets) {
            for record in records::within(&piece?, offsets) {
                looking.look(text, &record);
            }
        }
        Ok(looking)
    }

    fn look(&mut self, text: &TextSearch, record: &RecordRef<'_>) {
        self.records += 1;
        self.oldest_ms = self.oldest_ms.min(record.timestamp);
        if text.matches(record) {
            self.found.push(ShownRecord::new(self.partition, record));
        }
        if self.found.len() >= 2 * SHOWN_MAX {
            self.found.drain(..SHOWN_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    /// Searches partitions in which each record has its offset as time, and every 200th one
    /// "Rare" as its value. Returns the tail and how many pieces it took.
    fn find(search: &mut Search, ends: &[i64], pieces_max: usize) -> (Tail, usize) {
        for (partition, end) in (0..).zip(ends) {
            search.see(partition, 0..*end);
        }
        for piece in 0..pieces_max {
            let Some((partition, offsets)) = search.next_piece() else {
                return (search.tail(), piece);
            };
            let mut batch = BatchBuilder::new().base_offset(offsets.start);
            for offset in offsets.clone() {
                let value: &[u8] = if offset % 200 == 0 { b"Rare" } else { b"often" };
                batch = batch.record(offset, None, Some(value));
            }
            let batches: [Bytes; 1] = [batch.build().unwrap()];
            let looking = Looking::at(partition, &search.text, &batches, &offsets).unwrap();
            search.take(offsets, looking);
        }
        (search.tail(), pieces_max)
    }

    fn search_for(text: &str) -> Search {
        Search::new(TextSearch::new(text, Schemas::default()).unwrap())
    }

    fn times(tail: &Tail) -> Vec<i64> {
        tail.records.iter().map(|record| record.time_ms).collect()
    }

    #[test]
    fn the_newest_records_of_all_partitions_are_found_without_reading_much() {
        let mut search = search_for("");
        let (tail, pieces) = find(&mut search, &[10_000, 10_010, 30], 100);
        let expected: Vec<i64> = (0..50).map(|at| 10_009 - at).collect();
        let expected = expected[..10].iter().copied();
        let expected: Vec<i64> = expected
            .chain((0..20).flat_map(|at| [9_999 - at, 9_999 - at]))
            .collect();
        assert_eq!(times(&tail), expected);
        assert_eq!(tail.searched_since_ms, None);
        assert!(pieces <= 4, "{pieces}");
        let (tail, _) = find(&mut search, &[10_002, 10_010, 30], 100);
        assert_eq!(times(&tail)[8..12], [10_001, 10_001, 10_000, 10_000]);
        let (tail, _) = find(&mut search, &[90_000, 10_010, 30], 100);
        assert_eq!(times(&tail), (89_950..90_000).rev().collect::<Vec<_>>());
    }

    #[test]
    fn a_search_goes_on_where_it_stopped() {
        let mut search = search_for("rARE");
        let (tail, _) = find(&mut search, &[20_001], 1);
        assert_eq!((times(&tail).len(), times(&tail)[0]), (25, 20_000));
        assert_eq!(tail.searched_since_ms, Some(15_001));
        let (tail, _) = find(&mut search, &[20_201], 100);
        assert_eq!((times(&tail).len(), times(&tail)[0]), (50, 20_200));
        assert_eq!((tail.searched_since_ms, tail.searched), (None, 10_200));
    }
}
