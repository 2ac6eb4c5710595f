//! Holds back the changes of a key until the row that moves to that key arrives from a peer task.
//!
//! The sequencer of a table of change events (`change_table/sequencer.rs`) sends an *await* where a
//! single task would receive the move. The await, the later changes of its key, any later
//! truncation and the barrier of their round wait for the move. All other items pass, so the moves
//! of a round travel together.
//!
//! The tasks cannot wait for each other in a cycle. They all take the sequencer's items in its
//! order, and the item that causes a move precedes the await in that order.
//!
//! ```text
//! snapshot   waits u8, and then: has a barrier u8, barrier | items bytes
//!            | moves: count, each: id bytes | move bytes
//! ```

use std::collections::{BTreeMap, HashSet};

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_unsigned, put_written,
};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::tree::{Action, Change, Stages};

use super::inbox::{Inbox, Round};
use crate::operators::exchange::format::{Barrier, Item, items};

#[derive(Debug)]
pub(super) struct Turns {
    /// For each scan: true if this task has a share of its table, and awaits its moves.
    awaits: Vec<bool>,
    /// The held-back items of a round, and its barrier. No other round starts while this is set.
    held: Option<(Vec<u8>, Option<Barrier>)>,
    /// Moves that arrived before their await. They count towards backpressure, which limits how far
    /// ahead a peer can get.
    moves: BTreeMap<Vec<u8>, Vec<u8>>,
    move_bytes: usize,
}

impl Turns {
    /// Returns `None` unless the partition awaits moves.
    pub fn new(stages: &Stages, partition: i32) -> Option<Turns> {
        let awaits = |scan| (stages.peers_of(scan, partition)).is_some_and(|it| it.is_sequenced);
        let awaits = Vec::from_iter((0..stages.tree.scans.len()).map(awaits));
        awaits.contains(&true).then(|| Turns {
            awaits,
            held: None,
            moves: BTreeMap::new(),
            move_bytes: 0,
        })
    }

    /// True if the last round is incomplete, so that its barrier must not pass yet.
    pub fn is_waiting(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the next items that are ready, with each await's move attached to it.
    pub fn next_round(&mut self, inbox: &mut Inbox) -> Result<Option<Round>, CodecError> {
        let of_peers = inbox.round_of_peers(Barrier::START);
        for segment in of_peers.iter().flat_map(|round| &round.segments) {
            self.add_moves(segment)?;
        }
        if self.is_waiting() && of_peers.is_none() {
            return Ok(None);
        }
        let resumed = self.held.take().map(|(items, barrier)| Round {
            segments: vec![items],
            barrier,
        });
        let Some(mut round) = resumed.or_else(|| inbox.next_round()) else {
            return Ok(None);
        };
        let mut held = Vec::new();
        for segment in &mut round.segments {
            *segment = self.take_ready(segment, &mut held)?;
        }
        self.held = (!held.is_empty()).then_some((held, round.barrier));
        Ok(Some(round))
    }

    fn add_moves(&mut self, segment: &[u8]) -> Result<(), CodecError> {
        for item in items(segment) {
            let Some((event, change)) = self.change_in(item?)? else {
                return Err(Reader::new("exchanged item", &[]).invalid("not a move"));
            };
            self.keep_move(id_of(&event, &change)?, change.row);
        }
        Ok(())
    }

    fn keep_move(&mut self, id: Vec<u8>, moved: &[u8]) {
        self.move_bytes += id.len() + moved.len();
        self.moves.insert(id, moved.to_vec());
    }

    /// Returns the ready items of a segment, and appends the others to `held`. Only the sequencer's
    /// segment has items that must wait.
    fn take_ready(&mut self, segment: &[u8], held: &mut Vec<u8>) -> Result<Vec<u8>, CodecError> {
        let mut ready = Vec::with_capacity(segment.len());
        let (mut waiting_keys, mut holds_all) = (HashSet::<&[u8]>::new(), false);
        for item in items(segment) {
            let item = item?;
            let Some((event, change)) = self.change_in(item)? else {
                put_bytes(&mut ready, item);
                continue;
            };
            holds_all |= matches!(change.action, Action::Truncate) && !waiting_keys.is_empty();
            let is_behind = holds_all || waiting_keys.contains(change.identity);
            if !is_behind && !matches!(change.action, Action::Await { .. }) {
                put_bytes(&mut ready, item);
            } else if is_behind || !self.release(&event, &change, &mut ready)? {
                waiting_keys.insert(change.identity);
                put_bytes(held, item);
            }
        }
        Ok(ready)
    }

    /// Appends an await with its move to `ready`. Returns false if the move has not arrived.
    fn release(
        &mut self,
        event: &Event<'_>,
        awaited: &Change<'_>,
        ready: &mut Vec<u8>,
    ) -> Result<bool, CodecError> {
        let Some((id, moved)) = self.moves.remove_entry(&id_of(event, awaited)?) else {
            return Ok(false);
        };
        self.move_bytes -= id.len() + moved.len();
        let (row, mut payload) = (&moved[..], Vec::new());
        Change {
            row,
            ..awaited.clone()
        }
        .encode(&mut payload);
        let payload = &payload[..];
        put_written(ready, |out| {
            Item::Event(Event { payload, ..*event }).encode(out);
        });
        Ok(true)
    }

    /// Decodes an item's single change. `None` unless the item is for a table that awaits moves.
    fn change_in<'i>(&self, item: &'i [u8]) -> Result<Option<(Event<'i>, Change<'i>)>, CodecError> {
        let Item::Event(event) = Item::decode(item)? else {
            return Ok(None);
        };
        let source = event.position.partition;
        if source < 0 || self.awaits.get(split_source(source).0) != Some(&true) {
            return Ok(None);
        }
        let change = Change::decode(&mut Reader::new("event", event.payload))?;
        Ok(Some((event, change)))
    }

    pub fn bytes(&self) -> usize {
        self.move_bytes + self.held.as_ref().map_or(0, |(items, _)| items.len())
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.is_waiting());
        if let Some((items, barrier)) = &self.held {
            put_bool(out, barrier.is_some());
            barrier.iter().for_each(|barrier| barrier.encode(out));
            put_bytes(out, items);
        }
        put_unsigned(out, self.moves.len() as u64);
        for (id, moved) in &self.moves {
            put_bytes(out, id);
            put_bytes(out, moved);
        }
    }

    pub fn restore(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        (self.held, self.moves, self.move_bytes) = (None, BTreeMap::new(), 0);
        if reader.bool()? {
            let barrier = reader.bool()?.then(|| Barrier::decode(reader));
            let barrier = barrier.transpose()?;
            self.held = Some((reader.bytes()?.to_vec(), barrier));
        }
        for _ in 0..reader.count()? {
            self.keep_move(reader.bytes()?.to_vec(), reader.bytes()?);
        }
        Ok(())
    }
}

/// The id that matches a move to its await: the position of their delete record and the number of
/// hops. It is unique because a Debezium record deletes only one row.
fn id_of(event: &Event<'_>, change: &Change<'_>) -> Result<Vec<u8>, CodecError> {
    let mut id = Vec::new();
    event.position.encode(&mut id);
    put_unsigned(&mut id, Reader::new("move", change.row).unsigned()?);
    Ok(id)
}
