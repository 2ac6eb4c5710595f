//! The current rows of a table, or of another topic of upserts, page by page.
//!
//! Rows are in the order of their keys, so a row that changes between two pages keeps its place.
//! Keys that have a window, as in a top-N of each window, are ordered by that first.
//!
//! Rows come from memory ([`super::watched`]). If they do not fit there, each page scans the log.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_engine::plan::{ResultReader, StoredResult, read_timestamp};

use super::batches::read_results;
use super::filter::GroupFilter;
use super::list::{List, ListQuestion, PAGE_BYTES_MAX};
use super::page::Page;
use super::topic::ResultTopic;
use super::watched::{Contents, REPLAYED_MAX};
use super::{Results, ResultsError};

const READ_BYTES_MAX: usize = 256 * 1024;
/// Rows share their memory with charts, and ask for this much history.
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
        request: ListQuestion,
        now_ms: i64,
    ) -> Result<Rows, ResultsError> {
        let _turn = self.listings.acquire().await;
        let from = request.place.clone();
        let mut page = Page::new(request.order, from, request.results_max, PAGE_BYTES_MAX);
        let is_in_range = |time_ms: i64| time_ms > request.after_ms && time_ms <= request.until_ms;
        let mut sort_key = String::new();
        let mut offer = |name: &str, offset: i64, row: Option<&[u8]>| {
            let window_end = window_end_in(name).filter(|_| !topic.plan.writes_table());
            let sort_key = natural_order(name, &mut sort_key);
            page.offer(window_end.unwrap_or(0), sort_key, offset, row);
        };
        let total = self.read_rows(topic, now_ms, |contents| {
            if !contents.table.has_texts() {
                return None;
            }
            let mut total = 0;
            for (name, group) in contents.table.groups() {
                if group.current().is_some()
                    && group.last_ms().is_some_and(is_in_range)
                    && request.filter.takes(&group.labels)
                {
                    offer(name, 0, group.current());
                    total += 1;
                }
            }
            Some(total)
        });
        let total = total.await?;
        if total.is_none() {
            let mut name = String::new();
            let scan = self.scan(topic, request.after_ms, |result| {
                if request.filter.takes_result(result) {
                    name.clear();
                    result.write_group(&mut name);
                    let row = result.value;
                    let row = row.filter(|_| is_in_range(result.timestamp().min(now_ms)));
                    offer(&name, result.offset, row);
                }
            });
            scan.await?;
        }
        let (results, next) = page.finish();
        let list = List { results, next };
        Ok(Rows { list, total })
    }

    /// A current row that the filter takes, if it is in memory.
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

    /// Passes on the records of each partition, from the first one with this timestamp or later.
    async fn scan(
        &self,
        topic: &ResultTopic,
        from_ms: i64,
        mut take: impl FnMut(&StoredResult<'_>),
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
                    take(result);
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

/// The member `window_end` of a key. Within a JSON string, its quotes would be escaped.
fn window_end_in(key: &str) -> Option<i64> {
    let (_, rest) = key.split_once("\"window_end\":\"")?;
    read_timestamp(rest.split_once('"')?.0)
}

/// A key that puts rank 2 before rank 10: each run of digits follows its length.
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
