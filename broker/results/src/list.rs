//! Lists a topic's results page by page, ordered by time and group.
//!
//! The log is read from the end at which the page's order starts, and only as far as the page
//! needs. If the filter matches few groups, a page may end before it is full, and the next
//! continues from there. With `key: group`, a filter that specifies complete groups reads only
//! their results; see [`super::keys`].

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_physical_plan::plan::ResultReader;

use super::batches::read_results;
use super::filter::GroupFilter;
use super::keys::{Candidates, Next};
use super::page::Page;
pub use super::page::{Order, Place};
use super::revisions::RevisionIndex;
use super::topic::ResultTopic;
use super::{Results, ResultsError};

/// The most bytes of results on a page.
pub(super) const PAGE_BYTES_MAX: usize = 8 << 20;
/// A page ends early once about this many records have been scanned for it.
const RECORDS_MAX: i64 = 500_000;
/// When listing newest first, the log is read in pieces of at most about this many records.
const PIECE_RECORDS_MAX: i64 = 20_000;

/// The page size used by `extent`. It is above 1 because the first results may have been deleted.
const EXTENT_RESULTS: usize = 20;
/// The time span of the first piece to read from a topic with sessions.
const SESSIONS_PIECE_MS: i64 = 60_000;

/// Which results to list.
#[derive(Debug, Clone)]
pub struct ListQuery {
    /// Only windows that end after this time are listed.
    pub after_ms: i64,
    /// Only windows that end at or before this time are listed.
    pub until_ms: i64,
    pub order: Order,
    pub results_max: usize,
    /// The cursor at which the previous page ended.
    pub place: Option<Place>,
    pub filter: GroupFilter,
}

/// A page of results.
#[derive(Debug)]
pub struct List {
    /// The values as JSON text.
    pub results: Vec<Bytes>,
    /// Where the next page begins, if there may be more.
    pub next: Option<Place>,
}

impl Results {
    /// The end of the newest window that the job has reported, with or without results. `None` for
    /// sessions and tables, and if the job's progress is unknown.
    pub async fn newest_window_end(&self, topic: &ResultTopic) -> Option<i64> {
        let reported = super::watched::progress(topic, &*self.cluster, i64::MIN)
            .await?
            .reported;
        // Go back two steps and iterate forwards, since calendar windows differ in length.
        let before_ms = reported.saturating_sub(topic.step_ms(reported)?.saturating_mul(2));
        let after = |time_ms| Some(topic.plan.window.next_ending_after(time_ms)?.end());
        let ends = std::iter::successors(after(before_ms), |end_ms| after(*end_ms));
        ends.take_while(|end_ms| end_ms - 1 <= reported).last()
    }

    /// Lists one page of a windowed topic's results. For a table, use [`Results::list_rows`].
    pub async fn list(
        &self,
        topic: &Arc<ResultTopic>,
        query: ListQuery,
    ) -> Result<List, ResultsError> {
        let candidates = match self.candidates(topic, &query.filter).await {
            // Scan the log while the index is loading. The cost of a page is bounded either way.
            Err(ResultsError::Loading(_)) => None,
            found => found?,
        };
        let (results, next) = self.page(topic, query, candidates).await?.finish();
        Ok(List { results, next })
    }

    /// The ends of the oldest and of the newest window with a result, whether or not the results
    /// have a column for that.
    pub async fn extent(
        &self,
        topic: &ResultTopic,
        filter: &GroupFilter,
    ) -> Result<Option<(i64, i64)>, ResultsError> {
        let query = |order| ListQuery {
            after_ms: i64::MIN,
            until_ms: i64::MAX,
            order,
            results_max: EXTENT_RESULTS,
            place: None,
            filter: filter.clone(),
        };
        let newest = self.page(topic, query(Order::NewestFirst), None).await?;
        let Some(newest_ms) = newest.first_time() else {
            return Ok(None);
        };
        let oldest = self.page(topic, query(Order::OldestFirst), None).await?;
        Ok(Some((oldest.first_time().unwrap_or(newest_ms), newest_ms)))
    }

    async fn page(
        &self,
        topic: &ResultTopic,
        mut query: ListQuery,
        candidates: Option<Candidates>,
    ) -> Result<Page, ResultsError> {
        // Limit concurrent listings, since each may keep a core busy for a moment.
        let _turn = self.listings.acquire().await;
        if let Some(place) = &query.place {
            let window_end = place.window_end(query.order);
            match query.order {
                Order::NewestFirst => query.until_ms = query.until_ms.min(window_end),
                Order::OldestFirst => {
                    query.after_ms = query.after_ms.max(window_end.saturating_sub(1))
                }
            }
        }
        let place = query.place.take();
        let mut listing = Listing {
            page: Page::new(query.order, place, query.results_max, PAGE_BYTES_MAX),
            logs: topic.logs(&*self.cluster),
            revisions: &self.revisions,
            reader: topic.reader(),
            topic,
            query,
        };
        if let Some(candidates) = candidates
            && listing.by_key(candidates).await?
        {
            return Ok(listing.page);
        }
        match listing.query.order {
            Order::NewestFirst => listing.newest_first().await,
            Order::OldestFirst => listing.oldest_first().await,
        }
    }
}

struct Listing<'t> {
    topic: &'t ResultTopic,
    query: ListQuery,
    logs: Vec<PartitionReader>,
    revisions: &'t RevisionIndex,
    reader: ResultReader,
    page: Page,
}

impl Listing<'_> {
    /// Reads the candidates in the page's order until it is full. Returns false if there are too
    /// many.
    async fn by_key(&mut self, mut candidates: Candidates) -> Result<bool, ResultsError> {
        let order = self.query.order;
        candidates.select_windows(self.query.after_ms, self.query.until_ms, order);
        loop {
            match candidates.next().await? {
                Next::Record(partition, batch) => self.offer(partition as usize, 0, &[batch])?,
                end => return Ok(matches!(end, Next::End)),
            };
            if let Some(end_ms) = self.page.end_time() {
                candidates.end_with(end_ms, order);
            }
        }
    }

    /// Fills the page by reading time ranges (pieces) backwards. In each partition, a piece begins
    /// at the first result at or after its start time, so no result of its range lies before it.
    async fn newest_first(mut self) -> Result<Page, ResultsError> {
        let (after_ms, until_ms) = (self.query.after_ms, self.query.until_ms);
        let first = self.offsets_at(after_ms).await?;
        let mut ends = self.ends(until_ms).await?;
        // With distant revisions, count only the records up to `until_ms`, since most later chunks
        // are skipped.
        let mut counted_to = match self.topic.has_distant_revisions() {
            true => self.offsets_at(until_ms).await?,
            false => ends.clone(),
        };
        let mut from_ms = match until_ms {
            i64::MAX => self.last_time(&ends).await?,
            until_ms => until_ms,
        };
        let step_ms = self.topic.step_ms(from_ms.min(until_ms));
        let mut length_ms = step_ms.unwrap_or(SESSIONS_PIECE_MS);
        let mut read = 0;
        loop {
            let begin_ms = from_ms.saturating_sub(length_ms).max(after_ms);
            let begins = self.offsets_at(begin_ms).await?;
            let records: i64 = begins
                .iter()
                .zip(&counted_to)
                .map(|(from, to)| (to - from).max(0))
                .sum();
            if records > PIECE_RECORDS_MAX && length_ms > 1 {
                length_ms = (length_ms / 4).max(1);
                continue;
            }
            for (partition, (begin, end)) in begins.iter().zip(&ends).enumerate() {
                self.read(partition, *begin, *end).await?;
            }
            read += records;
            // All windows that end after `begin_ms` are complete.
            let is_full = self.page.end_time().is_some_and(|end| end > begin_ms);
            // Check `after_ms` too: `first` is stale if older results were appended or deleted
            // meanwhile.
            if is_full || begins == first || begin_ms == after_ms {
                return Ok(self.page);
            }
            if read > RECORDS_MAX {
                self.page.cut(Place::new(Order::NewestFirst, begin_ms, ""));
                return Ok(self.page);
            }
            (from_ms, counted_to, ends) = (begin_ms, begins.clone(), begins);
            let growth = if records == 0 { 16 } else { 4 };
            if records < PIECE_RECORDS_MAX / growth {
                length_ms = length_ms.saturating_mul(growth);
            }
        }
    }

    /// Fills the page in ascending time order. Always reads the partition that is furthest behind,
    /// so that all reach the end of the page together.
    async fn oldest_first(mut self) -> Result<Page, ResultsError> {
        struct Reading {
            next_offset: i64,
            end_offset: i64,
            /// The greatest window end read so far.
            time_ms: i64,
            /// True once `end_offset` has been limited to the end of the page.
            knows_end: bool,
        }
        let (after_ms, until_ms) = (self.query.after_ms, self.query.until_ms);
        let begins = self.offsets_at(after_ms).await?;
        let ends = self.ends(until_ms).await?;
        let readings = begins
            .into_iter()
            .zip(ends)
            .map(|(next_offset, end_offset)| Reading {
                next_offset,
                end_offset,
                time_ms: after_ms,
                knows_end: false,
            });
        let mut readings: Vec<Reading> = readings.collect();
        let mut read = 0;
        loop {
            let unread = readings.iter_mut().enumerate();
            let unread = unread.filter(|(_, reading)| reading.next_offset < reading.end_offset);
            let Some((partition, reading)) = unread.min_by_key(|(_, reading)| reading.time_ms)
            else {
                return Ok(self.page);
            };
            if let Some(end_ms) = self.page.end_time()
                && !reading.knows_end
                && reading.time_ms >= end_ms
            {
                reading.knows_end = true;
                let end = self
                    .topic
                    .end_with_revisions(&self.logs[partition], end_ms)
                    .await;
                let end = end.map_err(|error| self.unreadable(partition, error))?;
                reading.end_offset = reading.end_offset.min(end);
                continue;
            }
            if read > RECORDS_MAX && reading.time_ms > after_ms && !reading.knows_end {
                self.page
                    .cut(Place::new(Order::OldestFirst, reading.time_ms, ""));
                // Keep reading, to find the revisions of the results on the page.
                continue;
            }
            let (next_offset, time_ms) = self.read_piece(partition, reading.next_offset).await?;
            if next_offset <= reading.next_offset {
                reading.end_offset = next_offset;
                continue;
            }
            if time_ms > i64::MIN {
                read += next_offset - reading.next_offset;
            }
            reading.next_offset = next_offset;
            reading.time_ms = reading.time_ms.max(time_ms);
        }
    }

    async fn offsets_at(&self, time_ms: i64) -> Result<Vec<i64>, ResultsError> {
        let offsets = self.logs.iter().map(|log| log.offset_at(time_ms));
        self.of_all(join_all(offsets).await)
    }

    /// For each partition, the offset after the results and revisions of all windows that end at or
    /// before `until_ms`.
    async fn ends(&self, until_ms: i64) -> Result<Vec<i64>, ResultsError> {
        let logs = self.logs.iter();
        let ends = logs.map(|log| self.topic.end_with_revisions(log, until_ms));
        self.of_all(join_all(ends).await)
    }

    /// Estimates the greatest window end in the topic from each partition's last batch.
    async fn last_time(&mut self, ends: &[i64]) -> Result<i64, ResultsError> {
        let mut last_ms = i64::MIN;
        for (partition, end) in ends.iter().enumerate().filter(|(_, end)| **end > 0) {
            // The last offset may be that of a marker, or may have been removed.
            match self.read_piece(partition, end - 1).await {
                Ok((_, time_ms)) => last_ms = last_ms.max(time_ms),
                Err(ResultsError::Unreadable {
                    error: LogError::OutOfRange { .. },
                    ..
                }) => {}
                Err(error) => return Err(error),
            }
        }
        // If no result was found, any start time will do.
        Ok(if last_ms == i64::MIN {
            i64::MAX / 4
        } else {
            last_ms
        })
    }

    async fn read(&mut self, partition: usize, from: i64, to: i64) -> Result<(), ResultsError> {
        let mut offset = from;
        while offset < to {
            let (next_offset, _) = self.read_piece(partition, offset).await?;
            if next_offset <= offset {
                return Ok(());
            }
            offset = next_offset;
        }
        Ok(())
    }

    /// Reads the next chunk and adds its results to the page. Returns the offset after it, and its
    /// greatest window end.
    async fn read_piece(
        &mut self,
        partition: usize,
        offset: i64,
    ) -> Result<(i64, i64), ResultsError> {
        let Some(log) = self.logs.get(partition) else {
            return Ok((offset, i64::MIN));
        };
        let of_page = self
            .page
            .end_time()
            .filter(|_| self.query.order == Order::OldestFirst);
        let until_ms = of_page.unwrap_or(self.query.until_ms);
        let chunk = self
            .revisions
            .read(self.topic, (partition, log), offset, until_ms)
            .await;
        let chunk = chunk.map_err(|error| self.unreadable(partition, error))?;
        let greatest_ms = self.offer(partition, offset, &chunk.slices)?;
        // Let other tasks run, since reads from memory never yield.
        tokio::task::yield_now().await;
        Ok((chunk.next_offset, greatest_ms))
    }

    /// Adds the matching results at or after `offset` to the page. Returns the greatest window end
    /// in the batches.
    fn offer(
        &mut self,
        partition: usize,
        offset: i64,
        slices: &[Bytes],
    ) -> Result<i64, ResultsError> {
        let Listing {
            query,
            page,
            reader,
            topic,
            ..
        } = self;
        let mut greatest_ms = i64::MIN;
        let mut group = String::new();
        let read = read_results(reader, slices, |result| {
            let end_ms = result.window_end;
            greatest_ms = greatest_ms.max(end_ms);
            let is_in_time = end_ms > query.after_ms && end_ms <= query.until_ms;
            if is_in_time && result.offset >= offset && query.filter.takes_result(result) {
                group.clear();
                result.write_group(&mut group);
                if topic.plan.has_simultaneous_rows() && topic.plan.has_row_ids() {
                    group.push(',');
                    group.push_str(&String::from_utf8_lossy(result.key.unwrap_or_default()));
                } else if topic.plan.has_simultaneous_rows() {
                    // Append the partition and offset, so that rows of the same window and group
                    // stay distinct.
                    group.push_str(&format!(",{partition},{:020}", result.offset));
                }
                page.offer(end_ms, &group, result.offset, result.value);
            }
        });
        read.map_err(|error| self.unreadable(partition, error))?;
        Ok(greatest_ms)
    }

    fn of_all<T>(&self, partitions: Vec<Result<T, LogError>>) -> Result<Vec<T>, ResultsError> {
        let values = partitions.into_iter().enumerate();
        values
            .map(|(partition, value)| value.map_err(|error| self.unreadable(partition, error)))
            .collect()
    }

    fn unreadable(&self, partition: usize, error: LogError) -> ResultsError {
        let partition = i32::try_from(partition).unwrap_or(i32::MAX);
        self.topic.unreadable(partition, error)
    }
}
