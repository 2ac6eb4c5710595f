//! Deduplication that lets the first row of each key through, and never revises it.
//!
//! With a TTL and a floor, a key also keeps the times of its earlier first rows, so that a late row
//! is compared with those around its own time.
//!
//! ```text
//! cell   the end of the last period signed | with a floor, each earlier one: its distance unsigned
//! ```

use std::sync::Arc;

use streamgauge_aggregates::incomplete::Loss;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_physical_plan::events::KeyColumns;
use streamgauge_physical_plan::tree::{FirstSeen, Loaded, Node, Output};

use super::context::Context;
use super::executor::{Executor, state_in};
use super::replay::{KeyedSequence, Sequence};
use super::rows::changes::{Changes, Head};
use super::rows::packed_rows::Row;
use super::rows::prefetch;
use crate::state::store::{AnyStore, Cell, Functions, Lifetime, Store, Timers};

/// The most periods that a key keeps before its last one.
const EARLIER_MAX: usize = 255;

#[derive(Debug)]
pub(super) struct FirstSeenExecutor {
    distinct: Arc<FirstSeen>,
    seen: Store<Seen>,
    has_floor: bool,
    /// A reusable buffer for keys.
    keys: Vec<u8>,
}

/// The periods in which a row with the key is a duplicate, each stored as its last event time.
#[derive(Debug)]
pub(super) struct Seen {
    /// The end of the last period; `i64::MIN` if there is none.
    last: i64,
    /// The ends of the earlier periods, in ascending order. Few keys have any.
    earlier: Option<Box<Earlier>>,
}

#[derive(Debug, Default)]
struct Earlier(Vec<i64>);

impl Default for Seen {
    fn default() -> Seen {
        Seen {
            last: i64::MIN,
            earlier: None,
        }
    }
}

impl FirstSeenExecutor {
    pub fn new(distinct: &Arc<FirstSeen>, has_floor: bool) -> FirstSeenExecutor {
        FirstSeenExecutor {
            distinct: Arc::clone(distinct),
            seen: Store::with_lifetime(Arc::clone(distinct)),
            has_floor,
            keys: Vec::new(),
        }
    }

    #[inline]
    fn pass_if_first(&mut self, key: &[u8], head: Head, row: &[u8], context: &mut Context<'_>) {
        if self.distinct.lacks_key(key) {
            return context.out.push(head, &[row]);
        }
        let (within_ms, time) = (self.distinct.within_ms, head.time());
        let until = within_ms.map_or(i64::MAX, |it| time.saturating_add(it - 1));
        // The row may be an undetected duplicate if the first row of its period may have expired.
        let mut is_doubtful = time <= context.clock.closed_at;
        let has_passed = match within_ms.filter(|_| self.has_floor) {
            None => {
                let is_first = |seen: Option<&Seen>| seen.is_none_or(|it| it.last < time);
                is_doubtful = until <= context.clock.closed_at;
                (self.seen).update_if(key, is_first, |seen| seen.last = until)
            }
            Some(within_ms) => {
                let is_first = |seen: Option<&Seen>| seen.is_none_or(|it| !it.has(time, within_ms));
                (self.seen).update_if(key, is_first, |seen| is_doubtful |= !seen.add(until))
            }
        };
        if has_passed {
            context.out.push(head, &[row]);
            if is_doubtful && until <= context.clock.over_at && within_ms.is_some() {
                (context.reporter).mark(Loss::Indirect, time..time + 1, 0);
            }
        }
    }
}

impl Seen {
    fn earlier(&self) -> &[i64] {
        self.earlier.as_ref().map_or(&[], |it| &it.0)
    }

    /// True if a row that was let through is less than `within_ms` from `time`.
    #[inline]
    fn has(&self, time: i64, within_ms: i64) -> bool {
        let is_near = |until: &i64| {
            until.saturating_sub(within_ms - 1).abs_diff(time) < within_ms.unsigned_abs()
        };
        self.last >= time && self.earlier().iter().chain([&self.last]).any(is_near)
    }

    /// Adds the period that ends at `until`. Returns false if the list is full and it is the
    /// oldest.
    #[inline]
    fn add(&mut self, until: i64) -> bool {
        let other = self.last.min(until);
        self.last = self.last.max(until);
        if other == i64::MIN {
            return true;
        }
        let earlier = &mut self.earlier.get_or_insert_default().0;
        let at = earlier.partition_point(|it| *it < other);
        earlier.insert(at, other);
        earlier.len() <= EARLIER_MAX || earlier.remove(0) != until
    }
}

impl Executor for FirstSeenExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let mut key = std::mem::take(&mut self.keys);
        Output::encode_key(&self.distinct.by, row, head.position, &mut key)?;
        self.pass_if_first(&key, head, row.bytes, context);
        self.keys = key;
        Ok(())
    }

    /// Processes rows with plain keys without decoding their values, and prefetches their cells.
    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        let columns = self.distinct.by.iter().map(|output| match output {
            Output::Column(slot) => context.node.slots[0].iter().position(|it| it == slot),
            _ => None,
        });
        let Some(columns) = Option::from_iter(columns).map(KeyColumns::at) else {
            return false;
        };
        let mut bytes = std::mem::take(&mut self.keys);
        let keys = prefetch::plain_keys(&[columns], inbox, &mut bytes);
        // For NULL and object keys, `take` is cheaper: it decodes all rows into the same buffer.
        if keys.first().is_some_and(|key| key.is_empty()) {
            return false;
        }
        if self.seen.size().groups >= prefetch::KEYS_MIN.get() {
            self.seen.prefetch(&keys);
        }
        prefetch::feed_keyed(inbox, &keys, context, |key, head, row, context| {
            if key.is_empty() {
                return prefetch::take_encoded(self, head, row, context);
            }
            self.pass_if_first(key, head, row, context);
            Ok(())
        });
        self.keys = bytes;
        true
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        context.is_paused = !self.seen.drop_expired(context.clock.late_at);
        context.is_paused
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        prefetch::cells(&self.seen, &self.distinct.by, node, inbox);
    }

    state_in!(Store, seen);
}

/// Deduplication by event time, for [`super::replay`].
impl Sequence for Arc<FirstSeen> {
    type State = Seen;

    fn decoding<'s>(&'s self, node: &'s Node) -> &'s Functions {
        &node.functions
    }

    fn kept_ms(&self) -> Option<i64> {
        self.within_ms
    }

    fn add(&self, seen: &mut Seen, key: &[u8], rows: &[Row<'_>], context: &mut Context<'_>) {
        if self.lacks_key(key) {
            for (position, row) in rows {
                context.out.push(Head::insert(*position), &[row]);
            }
        } else if let Some((position, row)) = rows.first().filter(|it| seen.last < it.0.event_time)
        {
            let time = position.event_time;
            seen.last = (self.within_ms).map_or(i64::MAX, |it| time.saturating_add(it - 1));
            context.out.push(Head::insert(*position), &[row]);
        }
    }
}

impl KeyedSequence for Arc<FirstSeen> {
    fn key(&self, head: Head, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<(), String> {
        Output::encode_key(&self.by, row, head.position, key)
    }
}

impl Lifetime<Seen> for FirstSeen {
    fn end(&self, seen: &Seen) -> Option<i64> {
        Some(seen.last).filter(|it| *it > i64::MIN)
    }

    fn expire(&self, seen: &mut Seen, time: i64) {
        seen.earlier.take_if(|earlier| {
            earlier.0.retain(|until| *until > time);
            earlier.0.is_empty()
        });
        if seen.last <= time {
            *seen = Seen::default();
        }
    }
}

impl Cell for Seen {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (self.last > i64::MIN).then(|| Timers {
            deadline: None,
            expiry: Some(*self.earlier().first().unwrap_or(&self.last)).filter(|it| *it < i64::MAX),
        })
    }

    fn bytes(&self) -> usize {
        size_of_val(self.earlier())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.last);
        for until in self.earlier() {
            put_unsigned(out, self.last.abs_diff(*until));
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Seen, CodecError> {
        let (last, mut earlier) = (reader.signed()?, Vec::new());
        while !reader.is_empty() {
            earlier.push(last.saturating_sub_unsigned(reader.unsigned()?));
        }
        let earlier = (!earlier.is_empty()).then(|| Box::new(Earlier(earlier)));
        Ok(Seen { last, earlier })
    }
}
