//! Streams a topic's results as they arrive. A reader that was disconnected can resume at its last
//! position.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_physical_plan::plan::ResultReader;
use streamgauge_protocol::memory::{BUDGET, Reservation};

use super::batches::read_results;
use super::filter::GroupFilter;
use super::topic::ResultTopic;
use super::{Results, ResultsError};

/// The memory limit for the decompressed results of one read. The remainder is read again.
const FOUND_BYTES_MAX: usize = 4 << 20;

/// The interval between polls for new results.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
const READ_BYTES_MAX: usize = 64 * 1024;

/// A reader that tails all partitions of a topic and returns its results one by one.
pub struct Follower {
    topic: Arc<ResultTopic>,
    logs: Vec<PartitionReader>,
    reader: ResultReader,
    filter: GroupFilter,
    /// The next offset of each partition.
    offsets: Vec<i64>,
    /// Results that have been read but not returned yet.
    found: VecDeque<FollowedResult>,
    memory: Reservation,
    /// The partition that is read next.
    turn: usize,
}

/// A result that a [`Follower`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedResult {
    /// The position at which to resume after this result.
    pub position: Position,
    /// The result's value, or its key if it is a retraction.
    pub text: Bytes,
    pub is_taken_back: bool,
}

/// The next offset of each partition. As text, they are separated by dots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position(Vec<i64>);

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, offset) in self.0.iter().enumerate() {
            let separator = if at > 0 { "." } else { "" };
            write!(formatter, "{separator}{offset}")?;
        }
        Ok(())
    }
}

impl Position {
    /// Parses a position. `None` unless the text has one valid offset for each of `partitions`.
    pub fn read(text: &str, partitions: i32) -> Option<Position> {
        let offsets = text.split('.').map(|offset| offset.parse().ok());
        let offsets: Option<Vec<i64>> = offsets.collect();
        let fits = |offsets: &Vec<i64>| {
            i32::try_from(offsets.len()) == Ok(partitions)
                && offsets.iter().all(|offset| *offset >= 0)
        };
        offsets.filter(fits).map(Position)
    }
}

/// Where a [`Follower`] starts reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Begin {
    /// At the next result to be written.
    Now,
    /// At the windows that end after this time.
    After(i64),
    At(Position),
}

impl Results {
    pub async fn follow(
        &self,
        topic: &Arc<ResultTopic>,
        begin: Begin,
        filter: GroupFilter,
    ) -> Result<Follower, ResultsError> {
        let logs = topic.logs(&*self.cluster);
        let time_ms = match begin {
            Begin::Now => i64::MAX,
            Begin::After(time_ms) => time_ms,
            Begin::At(_) => i64::MIN,
        };
        let found = join_all(logs.iter().map(|log| log.offset_at(time_ms))).await;
        let mut offsets = Vec::with_capacity(found.len());
        for (partition, offset) in (0..).zip(found) {
            offsets.push(offset.map_err(|error| topic.unreadable(partition, error))?);
        }
        if let Begin::At(Position(known)) = begin {
            // Start no earlier than the log start, since results may have been deleted meanwhile.
            let places = offsets.iter_mut().zip(known);
            places.for_each(|(first, known)| *first = known.max(*first));
        }
        Ok(Follower {
            reader: topic.reader(),
            topic: Arc::clone(topic),
            logs,
            filter,
            offsets,
            found: VecDeque::new(),
            memory: BUDGET.nothing(),
            turn: 0,
        })
    }
}

impl Follower {
    /// Waits for the next result. This method is cancel safe.
    pub async fn next(&mut self) -> Result<FollowedResult, ResultsError> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Ok(found);
            }
            (self.found, self.memory) = (VecDeque::new(), BUDGET.nothing());
            let mut has_more = false;
            for _ in 0..self.logs.len() {
                has_more |= self.read(self.turn).await?;
                self.turn = (self.turn + 1) % self.logs.len();
                if !self.found.is_empty() {
                    break;
                }
            }
            if !has_more {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
    }

    /// Reads the next chunk of a partition. Returns false at its end, or if memory is short.
    async fn read(&mut self, partition: usize) -> Result<bool, ResultsError> {
        let (Some(log), Some(offset)) = (
            self.logs.get(partition),
            self.offsets.get(partition).copied(),
        ) else {
            return Ok(false);
        };
        let number = i32::try_from(partition).unwrap_or(i32::MAX);
        let next_offset = match log.read(offset, READ_BYTES_MAX).await {
            Ok(_) if self.memory.try_resize(FOUND_BYTES_MAX).is_err() => return Ok(false),
            Ok(chunk) => {
                let Follower {
                    reader,
                    offsets,
                    filter,
                    found,
                    ..
                } = self;
                let mut bytes = 0;
                let read = read_results(reader, &chunk.slices, |result| {
                    if result.offset < offset || bytes > FOUND_BYTES_MAX {
                        return;
                    }
                    offsets[partition] = result.offset + 1;
                    if filter.takes_result(result) {
                        let text = result.value.or(result.key).unwrap_or_default();
                        bytes +=
                            size_of::<FollowedResult>() + size_of_val(&offsets[..]) + text.len();
                        found.push_back(FollowedResult {
                            position: Position(offsets.clone()),
                            text: Bytes::copy_from_slice(text),
                            is_taken_back: result.value.is_none(),
                        });
                    }
                });
                self.memory.shrink_to(bytes);
                read.map_err(|error| self.topic.unreadable(number, error))?;
                match bytes > FOUND_BYTES_MAX {
                    true => offsets[partition],
                    false => chunk.next_offset,
                }
            }
            Err(LogError::OutOfRange { start_offset, .. }) if start_offset > offset => start_offset,
            Err(error) => return Err(self.topic.unreadable(number, error)),
        };
        if let Some(place) = self.offsets.get_mut(partition) {
            *place = next_offset;
        }
        Ok(next_offset > offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_was_written() {
        let position = Position(vec![0, 17, 5]);
        assert_eq!(position.to_string(), "0.17.5");
        assert_eq!(Position::read("0.17.5", 3), Some(position));
        for text in ["", "0.17", "0.17.5.1", "0.-1.5", "0.x.5"] {
            assert_eq!(Position::read(text, 3), None, "{text}");
        }
    }
}
