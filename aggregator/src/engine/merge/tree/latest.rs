//! Turns upserts into inserts and retractions, by keeping the last row of each key.
//!
//! Each of its input rows begins with the length-prefixed key. A retraction deletes the key.

use super::changes::{Changes, Head};
use super::{Context, Functions, STEP_ROWS, Stage, state_in};
use crate::compiled::tree::{Loaded, Node};
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes};
use crate::windowing::accumulator::Position;

#[derive(Debug)]
pub(super) struct Latest {
    rows: Store<LastRow>,
    /// True if no revision comes once the watermark has passed a row's time.
    ends_with_window: bool,
}

#[derive(Debug, Default)]
struct LastRow {
    row: Option<(Position, Vec<u8>)>,
    expires: bool,
}

impl Latest {
    pub fn new(ends_with_window: bool) -> Latest {
        Latest {
            rows: Store::default(),
            ends_with_window,
        }
    }
}

impl Stage for Latest {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let mut reader = Reader::new("upsert", row.bytes);
        let key = reader.bytes().map_err(|error| error.to_string())?;
        let columns = &row.bytes[row.bytes.len() - reader.remaining()..];
        self.rows.update(key, |last| {
            let mut memory = Vec::new();
            if let Some((position, old)) = last.row.take() {
                context
                    .out
                    .push(Head::retraction(position, head.time()), &[&old]);
                memory = old;
            }
            if !head.is_retraction() {
                context.out.push(head, &[columns]);
                columns.clone_into(&mut memory);
                (last.row, last.expires) = (Some((head.position, memory)), self.ends_with_window);
            }
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let late_at = context.clock.late_at;
        context.is_paused = !self.rows.expire_some(late_at, |_, last| last.row = None);
        context.is_paused
    }

    fn prefetch(&self, _: &Node, inbox: &Changes) {
        let rows = inbox.iter().take(STEP_ROWS);
        let keys = rows.filter_map(|(_, row)| Reader::new("upsert", row).bytes().ok());
        self.rows.prefetch(&Vec::from_iter(keys));
    }

    state_in!(Store, rows);
}

impl Cell for LastRow {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let (position, _) = self.row.as_ref()?;
        Some(Timers {
            deadline: None,
            expiry: self.expires.then_some(position.event_time),
        })
    }

    fn bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |(_, row)| row.len() + 16)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if let Some((position, row)) = &self.row {
            position.encode(out);
            put_bytes(out, row);
            put_bool(out, self.expires);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<LastRow, CodecError> {
        Ok(LastRow {
            row: Some((Position::decode(reader)?, reader.bytes()?.to_vec())),
            expires: reader.bool()?,
        })
    }
}
