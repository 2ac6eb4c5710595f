//! Which records a fetch acquires.

use std::ops::Range;
use std::sync::Arc;

use super::{Rules, SharePartition, State};

/// What one fetch may still acquire, over all its partitions.
#[derive(Debug)]
pub struct Claim {
    member: Arc<str>,
    session: i64,
    records_left: i64,
    /// Whether the record limit applies within a batch. If not, a batch is acquired to its end
    /// (KIP-1206).
    is_strict: bool,
    bytes_left: usize,
    is_empty: bool,
    /// The delivery count of the records acquired so far, if it is near the delivery limit.
    throttled: Option<i16>,
}

/// A batch with records to deliver.
#[derive(Debug, Clone)]
pub struct Extent {
    pub offsets: Range<i64>,
    pub bytes: usize,
}

/// Offsets of one batch that a member now holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquired {
    /// The batch's index in the `batches` passed to `acquire`.
    pub batch: usize,
    pub offsets: Range<i64>,
    pub deliveries: i16,
}

impl SharePartition {
    /// The first offset from `from` on that can be acquired. It may lie beyond the log's end.
    pub fn next_offset(&self, from: i64) -> Option<i64> {
        self.next_available(from).map(|(offsets, _)| offsets.start)
    }

    /// Acquires records among the offsets in `read`, in ascending order. `batches` must list all
    /// batches with deliverable records in that range. The offsets between them are marked as
    /// finished: transaction markers, aborted records, empty batches and compaction gaps.
    pub fn acquire(
        &mut self,
        claim: &mut Claim,
        read: Range<i64>,
        batches: &[Extent],
        now_ms: i64,
    ) -> Vec<Acquired> {
        let mut acquired: Vec<Acquired> = Vec::new();
        let mut at = read.start;
        while let Some((available, deliveries)) = self.next_available(at)
            && available.start < read.end
        {
            let first = available.start;
            let index = batches.partition_point(|batch| batch.offsets.end <= first);
            let next = batches.get(index);
            let Some(batch) = next.filter(|batch| batch.offsets.start <= first) else {
                at = next.map_or(read.end, |batch| batch.offsets.start);
                self.finish_available(first..at);
                continue;
            };
            let is_begun = acquired.last().is_some_and(|last| last.batch == index);
            let batch_bytes = (!is_begun).then_some(batch.bytes);
            let offered = available.end.min(batch.offsets.end) - first;
            at = first + claim.take(offered, deliveries, batch_bytes, &self.rules);
            if at == first {
                break;
            }
            let deliveries = deliveries.saturating_add(1);
            let deadline_ms = now_ms + self.rules.lock_duration_ms;
            for span in self.spans_mut(first..at) {
                span.deliveries = deliveries;
                span.state = State::Acquired {
                    member: Arc::clone(&claim.member),
                    session: claim.session,
                    deadline_ms,
                };
            }
            self.counts.acquired += at.abs_diff(first);
            acquired.push(Acquired {
                batch: index,
                offsets: first..at,
                deliveries,
            });
        }
        self.tidy();
        acquired
    }

    /// The first range of available offsets at or after `from` in the in-flight window, and its
    /// delivery count.
    fn next_available(&self, from: i64) -> Option<(Range<i64>, i16)> {
        let window_end = (self.committed_start_offset).saturating_add(self.rules.locks_max);
        let mut spans = self.spans_from(from).iter();
        let (first, end, deliveries) = match spans.find(|span| span.state == State::Available) {
            Some(span) => (span.first, span.end, span.deliveries),
            None => (self.end_offset(), i64::MAX, 0),
        };
        let offsets = first.max(from)..end.min(window_end);
        (!offsets.is_empty()).then_some((offsets, deliveries))
    }
}

impl Claim {
    /// Creates the limits of a fetch. The first batch may exceed `bytes_max`.
    pub fn new(
        member: Arc<str>,
        session: i64,
        records_max: i64,
        is_strict: bool,
        bytes_max: usize,
    ) -> Self {
        Self {
            member,
            session,
            records_left: records_max,
            is_strict,
            bytes_left: bytes_max,
            is_empty: true,
            throttled: None,
        }
    }

    /// Whether nothing has been acquired.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    pub fn is_full(&self) -> bool {
        self.records_left <= 0 || self.bytes_left == 0
    }

    /// Takes as many of the `offered` offsets as the limits allow, and returns their number.
    /// `batch_bytes` is the size of their batch, or `None` if it has already been counted.
    fn take(
        &mut self,
        offered: i64,
        deliveries: i16,
        batch_bytes: Option<usize>,
        rules: &Rules,
    ) -> i64 {
        let allowance = rules.allowance(deliveries, self.records_left);
        let throttled = allowance.map(|_| deliveries);
        let has_room = batch_bytes
            .is_none_or(|bytes| !self.is_full() && (self.is_empty || bytes <= self.bytes_left));
        if !has_room || (!self.is_empty && throttled != self.throttled) {
            return 0;
        }
        if let Some(allowance) = allowance.filter(|_| self.is_empty) {
            (self.records_left, self.is_strict, self.throttled) = (allowance, true, throttled);
        }
        let taken = match self.is_strict {
            true => offered.min(self.records_left),
            false => offered,
        };
        self.records_left -= taken;
        self.bytes_left = self.bytes_left.saturating_sub(batch_bytes.unwrap_or(0));
        self.is_empty = false;
        taken
    }
}

impl Rules {
    /// How many records with this delivery count one fetch may acquire; `None` if the count is not
    /// near the limit. One bad record must not use up its neighbours' delivery attempts. So from
    /// half the limit on, each attempt halves the number, and the last attempt has a single record.
    fn allowance(&self, deliveries: i16, records_max: i64) -> Option<i64> {
        let threshold = ((self.delivery_limit + 1) / 2).max(2);
        if deliveries < threshold {
            return None;
        }
        Some(match deliveries >= self.delivery_limit - 1 {
            true => 1,
            false => (records_max >> (deliveries - threshold + 1)).max(1),
        })
    }
}
