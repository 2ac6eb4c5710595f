//! Turns upserts into inserts and retractions, by keeping the last row of each key.
//!
//! Each of its input rows begins with the length-prefixed key. A retraction deletes the key.

pub(crate) mod results;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes};
use streamgauge_physical_plan::tree::{Loaded, Node};

use super::context::Context;
use super::executor::{Executor, FIRST, FirstResults, STEP_ROWS, state_in};
use super::rows::changes::{Changes, Head};
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers};

#[derive(Debug)]
pub(super) struct Latest {
    rows: Store<LastRow>,
    /// True if a row can expire once the watermark has passed its time, as no revision can follow.
    ends_with_window: bool,
    /// See [`streamgauge_physical_plan::tree::Tree::windows_below`].
    is_over_panes: bool,
}

#[derive(Debug, Default)]
struct LastRow {
    row: Option<(Position, Vec<u8>)>,
    expires: bool,
}

impl Latest {
    pub fn new(ends_with_window: bool, is_over_panes: bool) -> Latest {
        Latest {
            rows: Store::default(),
            ends_with_window,
            is_over_panes,
        }
    }

    /// Splits an input row into its key and its columns.
    pub fn split(upsert: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
        let mut reader = Reader::new("upsert", upsert);
        Ok((reader.bytes()?, reader.exact(reader.remaining())?))
    }

    pub fn upsert(&mut self, head: Head, key: &[u8], columns: &[u8], context: &mut Context<'_>) {
        if self.is_over_panes && head.side == FIRST && context.is_final(head) {
            return context.out.push(head, &[columns]);
        }
        self.rows.update(key, |last| {
            let mut memory = Vec::new();
            if let Some((position, old)) = last.row.take() {
                context
                    .out
                    .push(Head::retraction(position, head.time()), &[&old]);
                memory = old;
            } else {
                context.note_unknown_row(head);
            }
            if !head.is_retraction() {
                context.out.push(head, &[columns]);
                columns.clone_into(&mut memory);
                (last.row, last.expires) = (Some((head.position, memory)), self.ends_with_window);
            }
        });
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        Some(&self.rows.get(key)?.row.as_ref()?.1)
    }

    /// Sets or deletes a row without emitting a change. Returns the old row, or an empty vector.
    pub fn replace(&mut self, key: &[u8], position: Position, row: Option<&[u8]>) -> Vec<u8> {
        self.rows.update(key, |last| {
            last.expires = self.ends_with_window;
            let old = std::mem::replace(&mut last.row, row.map(|it| (position, it.to_vec())));
            old.map(|(_, row)| row).unwrap_or_default()
        })
    }
}

impl Context<'_> {
    /// Reports a retraction as dropped if its row has expired. Call this for an upsert whose key
    /// has no row. A session is retracted once a longer one ends, which can be after it has expired
    /// here.
    pub(super) fn note_unknown_row(&mut self, head: Head) {
        if head.is_retraction() && head.position.offset < 0 && head.time() <= self.clock.closed_at {
            self.reporter.dropped(head.time(), 1);
        }
    }

    /// True if no later report can revise the window of this row.
    pub(super) fn is_final(&self, head: Head) -> bool {
        head.time() <= self.clock.late_at
    }
}

impl Executor for Latest {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (key, columns) = Latest::split(row.bytes).map_err(|error| error.to_string())?;
        self.upsert(head, key, columns, context);
        Ok(())
    }

    fn first_results(&self) -> FirstResults {
        match self.is_over_panes {
            true => FirstResults::Marked,
            false => FirstResults::Upserts,
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let late_at = context.clock.late_at;
        context.is_paused = !self.rows.expire_some(late_at, |_, last| last.row = None);
        context.is_paused
    }

    fn prefetch(&self, _: &Node, inbox: &Changes) {
        if self.rows.size().groups == 0 {
            return;
        }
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
