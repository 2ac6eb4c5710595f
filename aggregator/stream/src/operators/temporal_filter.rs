//! A temporal filter: passes the rows of the last `length_ms`, and retracts each when it ages out.
//!
//! ```text
//! key    position | columns
//! cell   deadline signed | number of equal rows unsigned
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_physical_plan::tree::Loaded;

use super::context::Context;
use super::executor::{Executor, state_in};
use super::rows::changes::Head;
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers};

#[derive(Debug)]
pub(super) struct TemporalFilterExecutor {
    length_ms: i64,
    rows: Store<Passed>,
    /// Once a bounded input has ended: the time of its last row, at which `now()` stops.
    last_time: Option<i64>,
    /// A reusable buffer for a state key.
    key: Vec<u8>,
}

/// Equal rows that have passed the filter.
#[derive(Debug, Default)]
struct Passed {
    /// The last millisecond in which the rows pass the filter.
    deadline: i64,
    count: u64,
}

impl TemporalFilterExecutor {
    pub fn new(length_ms: i64) -> TemporalFilterExecutor {
        TemporalFilterExecutor {
            length_ms,
            rows: Store::default(),
            last_time: None,
            key: Vec::new(),
        }
    }

    /// The time up to which deadlines are due. It stops advancing when a bounded input ends.
    fn over_at(&mut self, context: &Context<'_>) -> i64 {
        if !context.clock.has_ended() {
            return context.clock.over_at;
        }
        let last_time = *self.last_time.get_or_insert_with(|| {
            let mut deadline = i64::MIN;
            (self.rows).for_each(|_, passed| deadline = deadline.max(passed.deadline));
            deadline.saturating_sub(self.length_ms - 1)
        });
        last_time.saturating_sub(1)
    }
}

impl Executor for TemporalFilterExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let deadline = head.time().saturating_add(self.length_ms - 1);
        let has_expired = deadline <= context.clock.over_at && !context.clock.has_ended();
        self.key.clear();
        head.position.encode(&mut self.key);
        self.key.extend_from_slice(row.bytes);
        let passes = |known: Option<&Passed>| match head.is_retraction() {
            true => known.is_some(),
            false => !has_expired,
        };
        self.rows.update_if(&self.key, passes, |passed| {
            passed.deadline = deadline;
            match head.is_retraction() {
                true => passed.count -= 1,
                false => passed.count += 1,
            }
            context.out.push(head, &[row.bytes]);
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let over_at = self.over_at(context);
        if self.rows.deadline().is_none_or(|time| time > over_at) {
            return false;
        }
        self.rows.fire(|key, passed| {
            let (mut reader, count) = (Reader::new("row", key), std::mem::take(&mut passed.count));
            if let Ok(position) = Position::decode(&mut reader) {
                let head = Head::retraction(position, passed.deadline + 1);
                let row = &key[key.len() - reader.remaining()..];
                (0..count).for_each(|_| context.out.push(head, &[row]));
            }
        });
        true
    }

    fn reads_values(&self) -> bool {
        false
    }

    state_in!(Store, rows);
}

impl Cell for Passed {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (self.count > 0).then_some(Timers {
            deadline: Some(self.deadline),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.deadline);
        put_unsigned(out, self.count);
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Passed, CodecError> {
        Ok(Passed {
            deadline: reader.signed()?,
            count: reader.unsigned()?,
        })
    }
}
