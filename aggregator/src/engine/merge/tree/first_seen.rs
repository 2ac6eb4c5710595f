//! Deduplication that lets the first row of each key through, and never revises it.

use std::sync::Arc;

use super::changes::{Changes, Head};
use super::{Context, Functions, Stage, prefetch, state_in};
use crate::compiled::tree::{FirstSeen, Loaded, Node, Output};
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{CodecError, Reader, put_signed};

#[derive(Debug)]
pub(super) struct FirstSeenStage {
    distinct: Arc<FirstSeen>,
    seen: Store<Seen>,
    key: Vec<u8>,
}

/// The last event time at which a row with the key is a duplicate.
#[derive(Debug, Default)]
struct Seen(Option<i64>);

impl FirstSeenStage {
    pub fn new(distinct: &Arc<FirstSeen>) -> FirstSeenStage {
        FirstSeenStage {
            distinct: Arc::clone(distinct),
            seen: Store::default(),
            key: Vec::new(),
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
        Output::encode_key(&self.distinct.by, row, head.position, &mut self.key)?;
        let within_ms = self.distinct.within_ms;
        let until = within_ms.map_or(i64::MAX, |it| head.time().saturating_add(it - 1));
        let is_first = |seen: Option<&Seen>| seen.is_none_or(|it| it.0 < Some(head.time()));
        if (self.seen).update_if(&self.key, is_first, |seen| seen.0 = Some(until)) {
            context.out.push(head, &[row.bytes]);
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let late_at = context.clock.late_at;
        context.is_paused = !self.seen.expire_some(late_at, |_, seen| seen.0 = None);
        context.is_paused
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        prefetch::cells(&self.seen, &self.distinct.by, node, inbox);
    }

    state_in!(Store, seen);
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
