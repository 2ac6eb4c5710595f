//! Since when a topic has all its results. Before that, no result does not mean no records.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_aggregator::plan::ResultReader;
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
/// The first result of a partition is searched in this many reads.
const READS_MAX: usize = 16;

/// The histories of the topics that were recently requested.
#[derive(Default)]
pub(super) struct Histories(Mutex<HashMap<Uuid, (Instant, History)>>);

/// See the top of this file.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    /// The end of the window of the first result.
    first_end: i64,
    /// Windows that end at or before this time may have lost results.
    pub deleted_until: i64,
    /// True if all results of a partition were deleted. If retention did not do that, then windows
    /// after `deleted_until` have lost results too.
    pub has_emptied_partition: bool,
}

impl Default for History {
    fn default() -> History {
        History {
            first_end: i64::MAX,
            deleted_until: i64::MIN,
            has_emptied_partition: false,
        }
    }
}

impl History {
    /// `contents` has all results of the windows that end after this time.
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
        let refreshing = self.refresh_for(Reader::Chart, topic, after_ms, until_ms, now_ms);
        let refreshed = refreshing.await?;
        let trimmed_at = refreshed.trimmed_at();
        let history = match expired_until {
            Some(expired_until) => self.history(topic, expired_until, trimmed_at).await?,
            None => History::default(),
        };
        Ok(blocking(move || refreshed.take(|contents| take(contents, history))).await)
    }

    async fn history(
        &self,
        topic: &ResultTopic,
        expired_until: i64,
        newer_than: Instant,
    ) -> Result<History, ResultsError> {
        let (cache, topic_id) = (&self.histories.0, topic.derived.topic_id);
        let cached = lock(cache).get(&topic_id).copied();
        let cached = cached.filter(|(at, _)| *at > newer_than && at.elapsed() < CACHE_TTL);
        if let Some((_, history)) = cached {
            return Ok(history);
        }
        let read_at = Instant::now();
        let logs = topic.logs(&*self.cluster);
        let starts = join_all(logs.iter().map(|log| first_result(topic, log))).await;
        let mut history = History::default();
        for (partition, start) in (0..).zip(starts) {
            let (offset, first_end) = start.map_err(|error| topic.unreadable(partition, error))?;
            history.first_end = history.first_end.min(first_end);
            if offset > 0 {
                // Today's retention need not explain a deletion, so it is only the last resort.
                let has_result = first_end < i64::MAX;
                let deleted_until = if has_result { first_end } else { expired_until };
                history.deleted_until = history.deleted_until.max(deleted_until);
                history.has_emptied_partition |= !has_result;
            }
        }
        let mut cache = lock(cache);
        cache.retain(|_, (at, _)| at.elapsed() < CACHE_TTL);
        if history.first_end < i64::MAX {
            cache.insert(topic_id, (read_at, history));
        }
        Ok(history)
    }
}

/// The start offset of a partition, and the window end of its first result or else `i64::MAX`.
async fn first_result(topic: &ResultTopic, log: &PartitionReader) -> Result<(i64, i64), LogError> {
    let mut reader = ResultReader::new(&topic.plan);
    // The log starts at 0 unless records were deleted, and then the error has its start.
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
            // Charts of local results go on. They show no zeros before the first one.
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
