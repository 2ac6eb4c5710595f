//! Determines since when a topic has all its results. Before that time, a missing result does not
//! imply that there were no records.
//!
//! A partition's first result is an upper bound for those that it has lost. An empty partition does
//! not show when or why it lost its results, so this broker remembers earlier observations; see
//! [`Bound`].

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use tokio::time::Instant;
use uuid::Uuid;

use crate::batches::read_results;
use crate::blocking::blocking;
use crate::topic::ResultTopic;
use crate::watched::Contents;
use crate::{Reader, Results, ResultsError, lock};

const CACHE_TTL: Duration = Duration::from_secs(5);
const READ_BYTES_MAX: usize = 4 * 1024;
/// The most reads in the search for a partition's first result.
const READS_MAX: usize = 16;
/// Above this many bounds, all are dropped. At worst, more totals are then marked as incomplete.
const BOUNDS_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Histories {
    /// The cached histories of recently requested topics, with the time at which each was read.
    recent: Mutex<HashMap<Uuid, (Instant, History)>>,
    /// The remembered bounds, keyed by topic id and partition.
    bounds: Mutex<HashMap<(Uuid, i32), Bound>>,
}

/// States that a partition's results below `offset` belong to windows that end at or before
/// `until_ms`.
#[derive(Debug, Clone, Copy)]
struct Bound {
    offset: i64,
    until_ms: i64,
}

impl Histories {
    /// Stores a bound, unless the stored one already covers its offset and so has the earlier time.
    /// Returns the time of the bound that is kept.
    fn remember(&self, partition: (Uuid, i32), bound: Bound) -> i64 {
        let mut bounds = lock(&self.bounds);
        if bounds.len() > BOUNDS_MAX {
            bounds.clear();
        }
        let kept = bounds.entry(partition).or_insert(bound);
        if kept.offset < bound.offset {
            *kept = bound;
        }
        kept.until_ms
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    /// The end of the window of the first result.
    first_end: i64,
    /// Windows that end at or before this time may have lost results.
    pub deleted_until: i64,
    /// If all results of a partition were deleted, and perhaps not by retention: windows that end
    /// at or before this time may have lost results too.
    pub emptied_until: i64,
}

impl Default for History {
    fn default() -> History {
        History {
            first_end: i64::MAX,
            deleted_until: i64::MIN,
            emptied_until: i64::MIN,
        }
    }
}

impl History {
    /// The time after which `contents` has the results of all windows, by their ends.
    pub fn known_after(&self, contents: &Contents) -> i64 {
        let begins_after = self.first_end(contents).saturating_sub(1);
        (begins_after.max(self.deleted_until)).max(contents.complete_after)
    }

    /// The end of the oldest window with a result; `i64::MAX` if there is none.
    pub fn first_end(&self, contents: &Contents) -> i64 {
        // A reset may have written older results after the first one.
        let in_memory = contents.table.extent().map_or(i64::MAX, |(first, _)| first);
        self.first_end.min(in_memory)
    }

    /// True if a step that begins at this time may have lost results.
    pub fn has_lost_from(&self, topic: &ResultTopic, start_ms: i64) -> bool {
        topic.next_end(start_ms) <= self.deleted_until
    }
}

impl Results {
    /// Like `read_for_chart`, with a history that includes all deletions applied to the contents.
    /// Without `expired_until`, no history is read.
    pub(super) async fn read_with_history<T: Send + 'static>(
        &self,
        topic: &Arc<ResultTopic>,
        (after_ms, until_ms): (i64, i64),
        now_ms: i64,
        expired_until: Option<i64>,
        take: impl FnOnce(&Contents, History) -> T + Send + 'static,
    ) -> Result<T, ResultsError> {
        let refresh = || self.refresh_for(Reader::Chart, topic, after_ms, until_ms, now_ms);
        let mut refreshed = refresh().await?;
        if (refreshed.request_report(&*self.cluster, until_ms, now_ms)).await {
            drop(refreshed);
            refreshed = refresh().await?;
        }
        let trimmed_at = refreshed.trimmed_at();
        let history = match expired_until {
            Some(expired_until) => (self.history(topic, expired_until, now_ms, trimmed_at)).await?,
            None => History::default(),
        };
        Ok(blocking(move || refreshed.take(|contents| take(contents, history))).await)
    }

    async fn history(
        &self,
        topic: &ResultTopic,
        expired_until: i64,
        now_ms: i64,
        newer_than: Instant,
    ) -> Result<History, ResultsError> {
        let (cache, topic_id) = (&self.histories.recent, topic.derived.topic_id);
        let cached = lock(cache).get(&topic_id).copied();
        let cached = cached.filter(|(at, _)| *at > newer_than && at.elapsed() < CACHE_TTL);
        if let Some((_, history)) = cached {
            return Ok(history);
        }
        let read_at = Instant::now();
        let logs = topic.logs(&*self.cluster);
        let mut reading = Vec::new();
        for (partition, log) in (0..).zip(&logs) {
            reading.push(self.history_of(topic, partition, log, expired_until, now_ms));
        }
        let mut history = History::default();
        for (partition, own) in (0..).zip(join_all(reading).await) {
            let own = own.map_err(|error| topic.unreadable(partition, error))?;
            history.first_end = history.first_end.min(own.first_end);
            history.deleted_until = history.deleted_until.max(own.deleted_until);
            history.emptied_until = history.emptied_until.max(own.emptied_until);
        }
        let mut cache = lock(cache);
        cache.retain(|_, (at, _)| at.elapsed() < CACHE_TTL);
        if history.first_end < i64::MAX {
            cache.insert(topic_id, (read_at, history));
        }
        Ok(history)
    }

    async fn history_of(
        &self,
        topic: &ResultTopic,
        partition: i32,
        log: &PartitionReader,
        expired_until: i64,
        now_ms: i64,
    ) -> Result<History, LogError> {
        let remember = |offset, until_ms| {
            let key = (topic.derived.topic_id, partition);
            self.histories.remember(key, Bound { offset, until_ms })
        };
        let is_expired = |end_ms: i64| end_ms <= expired_until && expired_until < now_ms;
        let (start, first_end) = first_result(topic, log).await?;
        // Remember a bound first, since retention is about to delete results, perhaps all of them.
        if is_expired(first_end)
            && let Ok(offset) = log.offset_at(expired_until).await
        {
            remember(offset, expired_until);
        }
        let mut history = History {
            first_end,
            ..History::default()
        };
        if start > 0 && first_end < i64::MAX {
            history.deleted_until = first_end;
        } else if start > 0 {
            let open_ms = (topic.window_ms(now_ms)).filter(|_| topic.has_early_results());
            let until_ms = remember(start, now_ms.saturating_add(open_ms.unwrap_or(0)));
            // The current retention may not be what caused the deletion, so it is only a fallback
            // for the remembered bound.
            history.deleted_until = until_ms.min(expired_until);
            if !is_expired(until_ms) {
                history.emptied_until = until_ms;
            }
        }
        Ok(history)
    }
}

/// The start offset of a partition, and the window end of its first result or else `i64::MAX`.
async fn first_result(topic: &ResultTopic, log: &PartitionReader) -> Result<(i64, i64), LogError> {
    let mut reader = topic.reader();
    // Read from offset 0. If records were deleted, the error reports the log start offset.
    let (mut start, mut offset, mut first_end) = (0, 0, None);
    for _ in 0..READS_MAX {
        let next_offset = match log.read(offset, READ_BYTES_MAX).await {
            Ok(chunk) => {
                read_results(&mut reader, &chunk.slices, |result| {
                    if result.offset >= start {
                        first_end.get_or_insert(result.window_end);
                    }
                })?;
                chunk.next_offset
            }
            Err(LogError::OutOfRange { start_offset, .. }) => {
                start = start_offset;
                start_offset
            }
            // Ignore the error, so that charts of local results still work. They then show no zeros
            // before their first result.
            Err(error) if error.is_of_remote_store() => break,
            Err(error) => return Err(error),
        };
        if first_end.is_some() || next_offset <= offset {
            break;
        }
        offset = next_offset;
    }
    Ok((start, first_end.unwrap_or(i64::MAX)))
}
