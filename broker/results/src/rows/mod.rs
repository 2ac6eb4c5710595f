//! The current rows of a table, or of another topic of upserts, page by page.
//!
//! Rows are sorted by key, so a row that changes between two page requests keeps its position. Keys
//! that contain a window, as in a top-N per window, are sorted by the window first.
//!
//! Rows are read from memory ([`super::watched`]). If they do not fit there, each page scans the
//! log. A filter that specifies whole keys needs neither; see [`super::keys`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_physical_plan::plan::{ResultReader, StoredResult, read_timestamp};

use super::batches::read_results;
use super::filter::GroupFilter;
use super::keys::{Candidates, Next};
use super::list::{List, ListQuery, PAGE_BYTES_MAX};
use super::page::Page;
use super::topic::ResultTopic;
use super::watched::{Contents, REPLAYED_MAX};
use super::{Results, ResultsError};

const READ_BYTES_MAX: usize = 256 * 1024;
/// How much history a row listing requests from the cache, which it shares with charts.
const HISTORY_MS: i64 = 60_000;

/// A page of rows.
#[derive(Debug)]
pub struct Rows {
    pub list: List,
    /// The number of rows on all pages; `None` if the log was scanned for this page.
    pub total: Option<usize>,
}

impl Results {
    /// Lists the current rows whose last change lies in the time range of the request.
    pub async fn list_rows(
        &self,
        topic: &Arc<ResultTopic>,
        request: ListQuery,
        now_ms: i64,
    ) -> Result<Rows, ResultsError> {
        // Only tables can be looked up by key: other upsert topics have no group columns.
        let candidates = match topic.plan.writes_table() {
            true => self.candidates(topic, &request.filter).await?,
            false => None,
        };
        let _turn = self.listings.acquire().await;
        let mut listing = Listing::new(topic, &request, now_ms);
        let total = match candidates {
            Some(candidates) => listing.take_candidates(candidates).await?,
            None => {
                let take = |contents: &Contents| listing.take_contents(contents);
                self.read_rows(topic, now_ms, take).await?
            }
        };
        if total.is_none() {
            let take = |partition, result: &StoredResult<'_>| _ = listing.take(partition, result);
            self.scan(topic, request.after_ms, take).await?;
        }
        let list = listing.finish();
        Ok(Rows { list, total })
    }

    /// Returns a current row that matches the filter, if one is in memory.
    pub async fn cached_row(
        &self,
        topic: &Arc<ResultTopic>,
        filter: &GroupFilter,
        now_ms: i64,
    ) -> Result<Option<Bytes>, ResultsError> {
        let find = |contents: &Contents| {
            let groups = contents.table.groups().map(|(_, group)| group);
            let mut groups = groups.filter(|group| filter.takes(&group.labels));
            let row = groups.find_map(|group| group.current());
            row.filter(|_| contents.table.has_texts())
                .map(Bytes::copy_from_slice)
        };
        self.read_rows(topic, now_ms, find).await
    }

    async fn read_rows<T>(
        &self,
        topic: &Arc<ResultTopic>,
        now_ms: i64,
        take: impl FnOnce(&Contents) -> T,
    ) -> Result<T, ResultsError> {
        let after_ms = now_ms.saturating_sub(HISTORY_MS);
        self.read(topic, after_ms, now_ms, now_ms, take).await
    }

    /// Calls `take` for each partition's records, from the first one at or after `from_ms`.
    async fn scan(
        &self,
        topic: &ResultTopic,
        from_ms: i64,
        mut take: impl FnMut(i32, &StoredResult<'_>),
    ) -> Result<(), ResultsError> {
        let mut reader = ResultReader::new(&topic.plan);
        let mut records = 0;
        for (partition, log) in (0..).zip(topic.logs(&*self.cluster)) {
            let unreadable = |error| topic.unreadable(partition, error);
            let mut offset = log.offset_at(from_ms).await.map_err(unreadable)?;
            let end = log.offset_at(i64::MAX).await.map_err(unreadable)?;
            while offset < end {
                if records > REPLAYED_MAX {
                    return Err(ResultsError::TooLarge(topic.name().to_owned()));
                }
                let chunk = log.read(offset, READ_BYTES_MAX).await.map_err(unreadable)?;
                let read = read_results(&mut reader, &chunk.slices, |result| {
                    records += 1;
                    // Skip records before `offset`: the first batch may begin with deleted records.
                    if result.offset >= offset {
                        take(partition, result);
                    }
                });
                read.map_err(unreadable)?;
                if chunk.next_offset <= offset {
                    break;
                }
                offset = chunk.next_offset;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

/// Builds one page of rows.
///
/// A tombstone deletes only a row in its own partition. When a table gets more partitions, a key
/// that moves leaves a tombstone in its old partition.
struct Listing<'r> {
    topic: &'r ResultTopic,
    request: &'r ListQuery,
    now_ms: i64,
    /// The rows of the partitions before the current one.
    earlier: Page,
    partition: i32,
    page: Page,
    name: String,
    sort_key: String,
}

impl<'r> Listing<'r> {
    fn new(topic: &'r ResultTopic, request: &'r ListQuery, now_ms: i64) -> Listing<'r> {
        Listing {
            topic,
            request,
            now_ms,
            earlier: new_page(request),
            partition: 0,
            page: new_page(request),
            name: String::new(),
            sort_key: String::new(),
        }
    }

    /// Adds the matching cached rows to the page. Returns the number of rows on all pages, or
    /// `None` if the cache has dropped the rows' JSON.
    fn take_contents(&mut self, contents: &Contents) -> Option<usize> {
        if !contents.table.has_texts() {
            return None;
        }
        let mut total = 0;
        for (name, group) in contents.table.groups() {
            if group.current().is_some()
                && group.last_ms().is_some_and(|it| self.is_in_range(it))
                && self.request.filter.takes(&group.labels)
            {
                name.clone_into(&mut self.name);
                self.offer(0, group.current());
                total += 1;
            }
        }
        Some(total)
    }

    /// Adds the matching candidates to the page. Returns the number of rows on all pages, or `None`
    /// if there are too many candidates.
    async fn take_candidates(
        &mut self,
        mut candidates: Candidates,
    ) -> Result<Option<usize>, ResultsError> {
        // For each key and partition: the last offset, and whether that record is a row to list.
        let (mut last, mut reader) = (HashMap::new(), self.topic.reader());
        loop {
            let (partition, batch) = match candidates.next().await? {
                Next::Record(partition, batch) => (partition, batch),
                Next::End => break,
                Next::TooMany => return Ok(None),
            };
            let read = read_results(&mut reader, &[batch], |result| {
                if let Some(has_row) = self.take(partition, result) {
                    let known = last.entry((self.name.clone(), partition)).or_default();
                    *known = (result.offset, has_row).max(*known);
                }
            });
            read.map_err(|error| self.topic.unreadable(partition, error))?;
        }
        last.retain(|_, (_, has_row)| *has_row);
        let names = HashSet::<_>::from_iter(last.into_keys().map(|(name, _)| name));
        Ok(Some(names.len()))
    }

    /// Applies a record to the page. Records must arrive partition by partition. Returns whether
    /// the record is a row in the time range, or `None` if the filter rejects it.
    fn take(&mut self, partition: i32, result: &StoredResult<'_>) -> Option<bool> {
        if !self.request.filter.takes_result(result) {
            return None;
        }
        if std::mem::replace(&mut self.partition, partition) != partition {
            let page = std::mem::replace(&mut self.page, new_page(self.request));
            self.earlier.merge(page);
        }
        self.name.clear();
        result.write_group(&mut self.name);
        let is_in_range = self.is_in_range(result.timestamp().min(self.now_ms));
        let row = result.value.filter(|_| is_in_range);
        self.offer(result.offset, row);
        Some(row.is_some())
    }

    fn is_in_range(&self, time_ms: i64) -> bool {
        time_ms > self.request.after_ms && time_ms <= self.request.until_ms
    }

    /// Offers the page the row for the key in `self.name`, or that key's deletion.
    fn offer(&mut self, offset: i64, row: Option<&[u8]>) {
        let window_end = window_end_in(&self.name).filter(|_| !self.topic.plan.writes_table());
        let sort_key = natural_order(&self.name, &mut self.sort_key);
        (self.page).offer(window_end.unwrap_or(0), sort_key, offset, row);
    }

    fn finish(mut self) -> List {
        self.earlier.merge(self.page);
        let (results, next) = self.earlier.finish();
        List { results, next }
    }
}

fn new_page(request: &ListQuery) -> Page {
    let from = request.place.clone();
    Page::new(request.order, from, request.results_max, PAGE_BYTES_MAX)
}

/// Parses the `window_end` field of a JSON key. The search cannot match inside a JSON string, where
/// the quotes would be escaped.
fn window_end_in(key: &str) -> Option<i64> {
    let (_, rest) = key.split_once("\"window_end\":\"")?;
    read_timestamp(rest.split_once('"')?.0)
}

/// Builds a sort key in which rank 2 precedes rank 10, by prefixing digit runs with their length.
fn natural_order<'k>(name: &str, key: &'k mut String) -> &'k str {
    key.clear();
    let mut rest = name;
    while let Some(start) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let (text, from_digits) = rest.split_at(start);
        let length = from_digits.bytes().take_while(u8::is_ascii_digit).count();
        let (digits, after) = from_digits.split_at(length);
        let length = u8::try_from(length.min(99)).unwrap_or(99);
        key.push_str(text);
        key.extend([length / 10, length % 10].map(|digit| char::from(b'0' + digit)));
        key.push_str(digits);
        rest = after;
    }
    key.push_str(rest);
    key
}

#[cfg(test)]
mod tests;
