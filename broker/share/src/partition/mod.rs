//! The state of each record of one share-partition. No I/O or clock.
//!
//! ```text
//! available -> acquired -> finished                accept, gap
//!                       -> available               release, lock expired, session closed
//!                       -> archiving -> finished   reject, or released at the delivery limit
//! ```
//!
//! A change takes effect at once and is never rolled back. If it must be durable, it raises the
//! version; the caller writes snapshots until that version is committed, or drops this state. So a
//! write whose outcome is unknown is simply retried, and no timer can race with it.

mod acknowledge;
mod acquire;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use streamgauge_config::share::ShareGroupConfig;

use crate::snapshot::{Cause, Run, RunState, Snapshot};

pub use acknowledge::{AckType, parse_acknowledgements};
pub use acquire::{Acquired, Claim, Extent};

/// The group settings that govern the delivery of records.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub lock_duration_ms: i64,
    pub delivery_limit: i16,
    /// The size of the window in which records can be acquired.
    pub locks_max: i64,
    pub reads_committed: bool,
    pub may_renew: bool,
    pub has_dead_letters: bool,
}

#[derive(Debug)]
pub struct SharePartition {
    pub rules: Rules,
    /// Counts for the metrics, which the caller takes and resets.
    pub counts: Counts,
    start_offset: i64,
    /// Contiguous offset ranges from the start offset on. Later offsets have not been delivered.
    spans: Vec<Span>,
    version: i64,
    committed_version: i64,
    /// The in-flight window begins here, so a failover redelivers at most one window of records.
    committed_start_offset: i64,
}

/// Numbers of offsets, for metrics.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub acquired: u64,
    /// Acknowledged offsets, indexed by [`AckType`].
    pub acknowledged: [u64; AckType::ALL.len()],
    pub expired: u64,
    /// Offsets that were released after reaching the delivery limit.
    pub exhausted: u64,
    /// Offsets that were deleted from the log before they were finished.
    pub deleted: u64,
}

/// A record whose dead letter has yet to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetter {
    pub offset: i64,
    pub deliveries: i16,
    pub cause: Cause,
}

/// Consecutive offsets in the same state.
#[derive(Debug, Clone)]
struct Span {
    first: i64,
    end: i64,
    /// The delivery count, including a delivery in progress. 0 once finished.
    deliveries: i16,
    state: State,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Available,
    Acquired {
        member: Arc<str>,
        /// The number of the session that has acquired or last renewed the lock.
        session: i64,
        deadline_ms: i64,
    },
    /// The dead letter has yet to be written. `version` is the state version that made this change.
    Archiving {
        cause: Cause,
        version: i64,
    },
    Finished,
}

impl Rules {
    pub fn of(config: &ShareGroupConfig) -> Self {
        Self {
            lock_duration_ms: config.record_lock_duration_ms.into(),
            delivery_limit: config.delivery_count_limit,
            locks_max: config.partition_max_record_locks.into(),
            reads_committed: config.reads_committed,
            may_renew: config.may_renew,
            has_dead_letters: config.dead_letter_topic.is_some(),
        }
    }
}

impl SharePartition {
    /// Restores the state from a snapshot that is committed as `version`.
    pub fn new(snapshot: &Snapshot, version: i64, rules: Rules) -> Self {
        let mut end = snapshot.start_offset;
        let spans = snapshot.runs.iter().map(|run| {
            end += run.length;
            Span {
                first: end - run.length,
                end,
                deliveries: run.deliveries,
                state: match run.state {
                    RunState::Available => State::Available,
                    RunState::Finished => State::Finished,
                    RunState::Archiving(cause) => State::Archiving { cause, version },
                },
            }
        });
        Self {
            rules,
            counts: Counts::default(),
            start_offset: snapshot.start_offset,
            spans: spans.collect(),
            version,
            committed_version: version,
            committed_start_offset: snapshot.start_offset,
        }
    }

    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    pub fn version(&self) -> i64 {
        self.version
    }

    pub fn is_committed(&self) -> bool {
        self.committed_version == self.version
    }

    /// Forces a write by raising the version, unless a write is already due.
    pub fn demand_write(&mut self) {
        self.version += i64::from(self.is_committed());
    }

    /// Whether the state can be dropped without loss: it is committed, with no locks or pending
    /// dead letters.
    pub fn is_at_rest(&self) -> bool {
        let rests = |span: &Span| matches!(span.state, State::Available | State::Finished);
        self.is_committed() && self.spans.iter().all(rests)
    }

    /// A snapshot of the current version. An acquired record appears as it was before it was
    /// acquired.
    pub fn snapshot(&self) -> Snapshot {
        let mut runs: Vec<Run> = Vec::new();
        for span in &self.spans {
            let (state, deliveries) = match span.state {
                State::Available => (RunState::Available, span.deliveries),
                State::Acquired { .. } => (RunState::Available, span.deliveries - 1),
                State::Archiving { cause, .. } => (RunState::Archiving(cause), span.deliveries),
                State::Finished => (RunState::Finished, 0),
            };
            let length = span.end - span.first;
            match runs.last_mut() {
                Some(last) if (last.state, last.deliveries) == (state, deliveries) => {
                    last.length += length;
                }
                _ => runs.push(Run {
                    length,
                    state,
                    deliveries,
                }),
            }
        }
        runs.pop_if(|last| (last.state, last.deliveries) == (RunState::Available, 0));
        let start_offset = self.start_offset;
        Snapshot { start_offset, runs }
    }

    /// Records that the snapshot with this version and start offset has been committed.
    pub fn committed(&mut self, version: i64, start_offset: i64) {
        (self.committed_version, self.committed_start_offset) = (version, start_offset);
    }

    /// The earliest lock deadline, at which [`Self::expire`] must be called.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        let deadlines = self.spans.iter().filter_map(|span| match span.state {
            State::Acquired { deadline_ms, .. } => Some(deadline_ms),
            _ => None,
        });
        deadlines.min()
    }

    /// Releases the records whose locks have expired.
    pub fn expire(&mut self, now_ms: i64) {
        let expired = self.release_where(|_, _, deadline_ms| deadline_ms <= now_ms);
        self.counts.expired += expired;
    }

    /// Releases the member's locks from `closed_session` and earlier sessions, but not from one
    /// that it has opened since. As in Kafka, these deliveries still count towards the limit.
    pub fn release_all_of(&mut self, holder: &str, closed_session: i64) {
        self.release_where(|member, session, _| member == holder && session <= closed_session);
    }

    /// Finishes the available offsets below the log start offset. Acquired ones can still be
    /// acknowledged, so that a rejected record gets its dead letter.
    pub fn skip_deleted(&mut self, log_start_offset: i64) {
        if log_start_offset > self.start_offset {
            let deleted = self.finish_available(self.start_offset..log_start_offset);
            self.counts.deleted += deleted;
            self.tidy();
        }
    }

    /// The dead letters to write, in ascending order. A record is included only once its archiving
    /// state is committed; until then it could be redelivered after a failover, and accepted.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetter> {
        let due = self.spans.iter().filter_map(|span| match span.state {
            State::Archiving { cause, version } if version <= self.committed_version => {
                Some((span.first..span.end, span.deliveries, cause))
            }
            _ => None,
        });
        due.flat_map(|(offsets, deliveries, cause)| {
            offsets.map(move |offset| DeadLetter {
                offset,
                deliveries,
                cause,
            })
        })
    }

    /// Finishes records that [`Self::dead_letters`] has returned.
    pub fn archive(&mut self, letters: &[DeadLetter]) {
        for letter in letters {
            let spans = self.spans_mut(letter.offset..letter.offset + 1);
            spans.iter_mut().for_each(Span::finish);
        }
        self.version += 1;
        self.tidy();
    }

    /// Releases the locks for which `is_released(member, session, deadline_ms)` is true. Returns
    /// the number of offsets released.
    fn release_where(&mut self, is_released: impl Fn(&str, i64, i64) -> bool) -> u64 {
        let mut released = 0;
        for span in &mut self.spans {
            if let State::Acquired {
                member,
                session,
                deadline_ms,
            } = &span.state
                && is_released(member, *session, *deadline_ms)
            {
                released += span.length();
                self.counts.exhausted += span.release(&self.rules, self.version + 1);
            }
        }
        if released > 0 {
            self.version += 1;
            self.tidy();
        }
        released
    }

    /// Finishes the available offsets in the range and returns their number. The caller must call
    /// `tidy`.
    fn finish_available(&mut self, offsets: Range<i64>) -> u64 {
        let mut finished = 0;
        for span in self.spans_mut(offsets) {
            if span.state == State::Available {
                finished += span.length();
                span.finish();
            }
        }
        self.version += i64::from(finished > 0);
        finished
    }

    /// The offset after the last one that has a span.
    fn end_offset(&self) -> i64 {
        self.spans.last().map_or(self.start_offset, |span| span.end)
    }

    /// The spans that end after `offset`.
    fn spans_from(&self, offset: i64) -> &[Span] {
        &self.spans[self.spans.partition_point(|span| span.end <= offset)..]
    }

    /// Splits and adds spans to cover exactly `offsets`, from the start offset on, and returns
    /// them. The caller must call `tidy`.
    fn spans_mut(&mut self, offsets: Range<i64>) -> &mut [Span] {
        let (first, end) = (offsets.start.max(self.start_offset), offsets.end);
        if first >= end {
            return &mut [];
        }
        let known_end = self.end_offset();
        if end > known_end {
            self.spans.push(Span {
                first: known_end,
                end,
                deliveries: 0,
                state: State::Available,
            });
        }
        let from = self.split_at(first);
        let to = self.split_at(end);
        &mut self.spans[from..to]
    }

    /// Splits the span that contains `offset` there, and returns the number of spans before
    /// `offset`.
    fn split_at(&mut self, offset: i64) -> usize {
        let at = self.spans.partition_point(|span| span.end <= offset);
        let Some(span) = self.spans.get_mut(at).filter(|span| span.first < offset) else {
            return at;
        };
        let mut tail = span.clone();
        (span.end, tail.first) = (offset, offset);
        self.spans.insert(at + 1, tail);
        at + 1
    }

    /// Merges adjacent spans with the same state, and advances the start offset past finished
    /// offsets.
    fn tidy(&mut self) {
        self.spans.dedup_by(|next, kept| {
            let is_equal = next.deliveries == kept.deliveries && next.state == kept.state;
            if is_equal {
                kept.end = next.end;
            }
            is_equal
        });
        if (self.spans.first()).is_some_and(|span| span.state == State::Finished) {
            self.start_offset = self.spans.remove(0).end;
        }
    }
}

impl Span {
    fn length(&self) -> u64 {
        self.end.abs_diff(self.first)
    }

    fn finish(&mut self) {
        (self.state, self.deliveries) = (State::Finished, 0);
    }

    /// Releases the span, or archives it at the delivery limit. Returns the number of offsets at
    /// the limit.
    fn release(&mut self, rules: &Rules, version: i64) -> u64 {
        if self.deliveries < rules.delivery_limit {
            self.state = State::Available;
            return 0;
        }
        self.give_up(Cause::DeliveryLimit, rules, version);
        self.length()
    }

    fn give_up(&mut self, cause: Cause, rules: &Rules, version: i64) {
        match rules.has_dead_letters {
            true => self.state = State::Archiving { cause, version },
            false => self.finish(),
        }
    }
}
