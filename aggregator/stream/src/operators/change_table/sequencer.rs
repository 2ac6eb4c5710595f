//! Distributes a table's changes to its tasks in a single order, for results that become final.
//!
//! Combine cannot do that: after its crash, two tasks may get the source partitions in different
//! orders. The sequencer's output depends only on its own log. It keeps no rows.
//!
//! After a delete that names a new key, it sends the task of that key an *await*; see
//! `exchange/turns.rs`. If the row is known to have left that key too, each further key gets one.

use std::collections::BTreeSet;

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_physical_plan::tree::{Action, Change, Peers};

use super::ChangeTable;
use super::entry::Stamp;
use super::moves::encode_move;
use crate::operators::exchange::format::Item;
use crate::operators::exchange::outbox::Outbox;

impl ChangeTable {
    /// Sends each change of an event to the task of its row, and a truncation to all. Returns
    /// false, and sends nothing, unless this is the table's sequencer.
    pub fn divide(&mut self, event: &Event<'_>, outbox: &mut Outbox) -> Result<bool, CodecError> {
        let Some(tasks) = self.divides_among.take() else {
            return Ok(false);
        };
        let divided = self.divide_among(&tasks, event, outbox);
        self.divides_among = Some(tasks);
        divided.map(|()| true)
    }

    fn divide_among(
        &mut self,
        tasks: &Peers,
        event: &Event<'_>,
        outbox: &mut Outbox,
    ) -> Result<(), CodecError> {
        let mut send = |task: i32, payload: &[u8]| {
            outbox.send(task, &Item::Event(Event { payload, ..*event }));
        };
        let mut reader = Reader::new("event", event.payload);
        while !reader.is_empty() {
            let start = event.payload.len() - reader.remaining();
            let change = Change::decode(&mut reader)?;
            let bytes = &event.payload[start..event.payload.len() - reader.remaining()];
            match change.action {
                Action::Truncate => tasks.all().for_each(|task| send(task, bytes)),
                _ => send(tasks.of(change.identity), bytes),
            }
            let Some(to) = change.moves_to() else {
                continue;
            };
            let way = self.way_of(&change, Stamp::new(&change, event.position), to);
            for (hops, key) in way.iter().enumerate() {
                let onward = way.get(hops + 1).map(|next| &**next);
                let action = Action::Await { onward };
                let awaited = encode_move(change.scope(), key, (hops as u64, None), action);
                send(tasks.of(key), &awaited);
            }
        }
        self.drop_markers();
        Ok(())
    }

    /// Records the departure of a deleted row, and returns the keys that its move may reach.
    fn way_of(&mut self, delete: &Change<'_>, mut stamp: Stamp, to: &[u8]) -> Vec<Box<[u8]>> {
        self.depart(delete, (stamp, to), None);
        let (mut way, mut passed) = (vec![Box::<[u8]>::from(to)], BTreeSet::new());
        // Stop at a repeated departure, because contradictory stamps can form a cycle.
        while let Some(key) = way.last()
            && let Some((later, next)) = self.departure_after(delete.scope(), key, &stamp)
            && passed.insert(later.position)
        {
            stamp = later;
            way.push(next);
        }
        way
    }
}
