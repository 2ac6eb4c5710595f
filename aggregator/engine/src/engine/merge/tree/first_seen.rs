//! Deduplication that lets the first row of each key through, and never revises it.

use std::sync::Arc;

use super::changes::{Changes, Head};
use super::{Context, Functions, Stage, prefetch, state_in};
use crate::compiled::flow::KeyColumns;
use crate::compiled::tree::{FirstSeen, Loaded, Node, Output};
use crate::engine::merge::store::{AnyStore, Cell, Lifetime, Store, Timers};
use crate::types::codec::{CodecError, Reader, put_signed};

#[derive(Debug)]
pub(super) struct FirstSeenStage {
    distinct: Arc<FirstSeen>,
    seen: Store<Seen>,
    /// Memory for keys.
    keys: Vec<u8>,
}

/// The last event time at which a row with the key is a duplicate.
#[derive(Debug, Default)]
struct Seen(Option<i64>);

impl FirstSeenStage {
    pub fn new(distinct: &Arc<FirstSeen>) -> FirstSeenStage {
        FirstSeenStage {
            distinct: Arc::clone(distinct),
            seen: Store::with_lifetime(Arc::clone(distinct)),
            keys: Vec::new(),
        }
    }

    #[inline]
    fn pass_if_first(&mut self, key: &[u8], head: Head, row: &[u8], out: &mut Changes) {
        let within_ms = self.distinct.within_ms;
        let until = within_ms.map_or(i64::MAX, |it| head.time().saturating_add(it - 1));
        let is_first = |seen: Option<&Seen>| seen.is_none_or(|it| it.0 < Some(head.time()));
        if (self.seen).update_if(key, is_first, |seen| seen.0 = Some(until)) {
            out.push(head, &[row]);
        }
    }
}

impl Stage for FirstSeenStage {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let mut key = std::mem::take(&mut self.keys);
        Output::encode_key(&self.distinct.by, row, head.position, &mut key)?;
        self.pass_if_first(&key, head, row.bytes, context.out);
        self.keys = key;
        Ok(())
    }

    /// Decodes no values of rows that have a plain key, and overlaps the cache misses of all.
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
        // NULLs and objects are cheaper the usual way, which decodes all rows into the same memory.
        if keys.first().is_some_and(|key| key.is_empty()) {
            return false;
        }
        if self.seen.size().groups >= prefetch::KEYS_MIN {
            self.seen.prefetch(&keys);
        }
        prefetch::feed_keyed(inbox, &keys, context, |key, head, row, context| {
            if key.is_empty() {
                return prefetch::take_encoded(self, head, row, context);
            }
            self.pass_if_first(key, head, row, context.out);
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

impl Lifetime<Seen> for FirstSeen {
    fn end(&self, seen: &Seen) -> Option<i64> {
        seen.0
    }

    fn expire(&self, seen: &mut Seen, _time: i64) {
        seen.0 = None;
    }
}

impl Cell for Seen {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let expiry = Some(self.0?).filter(|until| *until < i64::MAX);
        Some(Timers {
            deadline: None,
            expiry,
        })
    }

    fn bytes(&self) -> usize {
        0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.0.unwrap_or(i64::MIN));
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Seen, CodecError> {
        Ok(Seen(Some(reader.signed()?)))
    }
}
