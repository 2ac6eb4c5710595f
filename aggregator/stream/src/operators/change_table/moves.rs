//! Carries the large values of a row through a change of its primary key, which Debezium sends as
//! a delete that names the new key and an insert with placeholders.
//!
//! The deleted row is sent to the new key as a *move*, in this task or in a
//! [peer](streamgauge_physical_plan::tree::Peers). It may arrive before the insert, or after the
//! new row has changed its key again. So a key stores *arrivals*, the moves that wait for their
//! insert, and *departures*, the rows that have left it, with their values if a late move can still
//! complete them.
//!
//! With a sequencer, a task applies a move at its [`Action::Await`]. Each await must receive a
//! move, so a move without an image means that there is nothing to inherit.
//!
//! ```text
//! move    hops unsigned | image, if any
//! entry   arrivals: count, each an image | departures: count, each: stamp | new key bytes | image
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_physical_plan::events::Input;
use streamgauge_physical_plan::tree::{Action, Change};

use super::entry::{Entry, Image, Stamp};
use super::{ChangeTable, MOVED, Output, ROW, key_of};
use crate::operators::exchange::format::Item;
use crate::operators::exchange::outbox::Outbox;

/// The most arrivals, and the most departures, kept for one key. The oldest is evicted first.
const MOVES_MAX: usize = 256;
/// The most keys through which a move follows its row. Contradictory stamps can form a cycle.
const HOPS_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Moves {
    /// Moved rows that wait for their insert, each with the stamp of its delete.
    arrivals: Vec<Image>,
    departures: Vec<Departure>,
}

#[derive(Debug)]
struct Departure {
    /// The stamp of the delete.
    stamp: Stamp,
    to: Box<[u8]>,
    image: Image,
}

pub(super) struct Move {
    to: Box<[u8]>,
    image: Image,
    hops: u64,
}

impl ChangeTable {
    /// Records that a row has moved to the identity `to`, and returns its move if `row` is known.
    /// The departure is recorded even without a row, so that the sequencer and the tasks agree on
    /// it.
    pub(super) fn depart(
        &mut self,
        delete: &Change<'_>,
        (stamp, to): (Stamp, &[u8]),
        row: Option<Image>,
    ) -> Option<Move> {
        let (has_row, image, to) = (row.is_some(), row.unwrap_or_default(), to.into());
        let mut departure = Departure { stamp, to, image };
        let first = has_row.then(|| departure.to_move(0));
        if departure.image.kept.is_empty() {
            departure.image = Image::default();
        }
        let key = key_of(MOVED, delete.scope(), delete.identity);
        self.change_moves(&key, |moves| push(&mut moves.departures, departure));
        first
    }

    /// The stamp and the new identity of the first row that left `identity` after `stamp`.
    pub(super) fn departure_after(
        &self,
        scope: &[u8],
        identity: &[u8],
        stamp: &Stamp,
    ) -> Option<(Stamp, Box<[u8]>)> {
        let Entry::Moves(moves) = self.entries.get(&key_of(MOVED, scope, identity))? else {
            return None;
        };
        let mut departures = moves.departures.iter();
        let departure = departures.find(|it| stamp.precedes(&it.stamp))?;
        Some((departure.stamp, departure.to.clone()))
    }

    /// Sends a move to the identity `to`. With a sequencer, a move is always sent, even an empty
    /// one and even to this task, which may be holding back the changes of that key.
    pub(super) fn pass_on(
        &mut self,
        scope: &[u8],
        (to, hops): (&[u8], u64),
        moving: Option<Move>,
        out: &mut Output<'_>,
    ) {
        let Some(peers) = self.peers.as_ref().filter(|it| it.is_sequenced) else {
            return self.follow(scope, moving, out);
        };
        let image = moving.filter(|it| *it.to == *to).map(|it| it.image);
        let event = encode_move(scope, to, (hops, image.as_ref()), Action::Inherit);
        self.outgoing.push((peers.of(to), event));
    }

    /// Applies a change with [`Action::Inherit`], or an [`Action::Await`] with its move.
    pub fn take_move(
        &mut self,
        change: &Change<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), CodecError> {
        let mut reader = Reader::new("move", change.row);
        let (scope, to, hops) = (change.scope(), change.identity.into(), reader.unsigned()?);
        let image = (!reader.is_empty()).then(|| Image::decode(&mut reader));
        let moving = image.transpose()?.map(|image| Move { to, image, hops });
        if let Action::Await { onward } = change.action {
            let next = moving.and_then(|moving| self.arrive(scope, moving, out));
            if let Some(onward) = onward {
                self.pass_on(scope, (onward, hops + 1), next, out);
            }
        } else {
            self.follow(scope, moving, out);
        }
        self.drop_markers();
        Ok(())
    }

    /// Sends the moves for other tasks. `position` is that of the event that has caused them.
    pub fn send_moves(&mut self, position: Position, outbox: &mut Outbox) {
        for (peer, payload) in self.outgoing.drain(..) {
            let event = Event {
                position,
                follows_gap: false,
                payload: &payload,
            };
            outbox.send(peer, &Item::Event(event));
        }
    }

    /// Gives a new version of a row the values of the moves that have arrived before it.
    pub(super) fn inherit(&mut self, change: &Change<'_>, image: &mut Image, input: &Input) {
        let (key, stamp) = (key_of(MOVED, change.scope(), change.identity), image.stamp);
        let is_earlier = |it: &Image| !stamp.precedes(&it.stamp);
        if let Some(Entry::Moves(moves)) = self.entries.get(&key)
            && moves.arrivals.iter().any(is_earlier)
        {
            self.change_moves(&key, |moves| {
                for earlier in moves.arrivals.extract_if(.., |it| is_earlier(it)) {
                    image.absorb(&earlier, input);
                }
            });
        }
    }

    /// Follows a moved row from key to key, and forwards the move once a key belongs to a peer.
    fn follow(&mut self, scope: &[u8], mut next: Option<Move>, out: &mut Output<'_>) {
        while let Some(moving) = next.filter(|it| it.hops < HOPS_MAX) {
            if let Some(peer) = self.peers.as_ref().and_then(|it| it.other(&moving.to)) {
                let content = (moving.hops, Some(&moving.image));
                let event = encode_move(scope, &moving.to, content, Action::Inherit);
                return self.outgoing.push((peer, event));
            }
            next = self.arrive(scope, moving, out);
        }
    }

    /// Applies a move at its destination key. Returns the next move, if the row has already left
    /// that key and this move has given it a value.
    fn arrive(&mut self, scope: &[u8], moving: Move, out: &mut Output<'_>) -> Option<Move> {
        let Move { to, image, hops } = moving;
        let (moved_key, key) = (key_of(MOVED, scope, &to), key_of(ROW, scope, &to));
        let departed = self.change_moves(&moved_key, |moves| {
            let mut departures = moves.departures.iter_mut();
            let departure = departures.find(|it| image.stamp.precedes(&it.stamp))?;
            let has_changed = departure.image.absorb(&image, out.input).is_some();
            Some(has_changed.then(|| departure.to_move(hops + 1)))
        });
        if let Some(next) = departed {
            return next;
        }
        let is_read = self.update(&key, |entry| match entry {
            Entry::Row(new) if !new.stamp.precedes(&image.stamp) => {
                out.complete(&key, new, &image);
                true
            }
            _ => false,
        });
        if !is_read {
            self.change_moves(&moved_key, |moves| push(&mut moves.arrivals, image));
        }
        None
    }

    fn change_moves<T>(&mut self, key: &[u8], change: impl FnOnce(&mut Moves) -> T) -> T {
        self.update(key, |entry| {
            let mut moves = match std::mem::take(entry) {
                Entry::Moves(moves) => moves,
                _ => Moves::default(),
            };
            let outcome = change(&mut moves);
            if !moves.arrivals.is_empty() || !moves.departures.is_empty() {
                *entry = Entry::Moves(moves);
            }
            outcome
        })
    }
}

fn push<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= MOVES_MAX {
        list.remove(0);
    }
    list.push(item);
}

impl Departure {
    fn to_move(&self, hops: u64) -> Move {
        let (to, mut image) = (self.to.clone(), self.image.clone());
        image.restamp(self.stamp);
        Move { to, image, hops }
    }
}

/// Encodes the event for a move to the identity `to`, or for the await of that move.
pub(super) fn encode_move(
    scope: &[u8],
    to: &[u8],
    (hops, image): (u64, Option<&Image>),
    action: Action<'_>,
) -> Vec<u8> {
    let (mut row, mut event) = (Vec::new(), Vec::new());
    put_unsigned(&mut row, hops);
    if let Some(image) = image {
        image.encode(&mut row);
    }
    let change = Change {
        table: scope,
        is_per_table: true,
        identity: to,
        row: &row,
        action,
        ..Change::default()
    };
    change.encode(&mut event);
    event
}

impl Moves {
    /// The stamp of the latest delete.
    pub fn latest(&self) -> Option<&Stamp> {
        let arrivals = self.arrivals.iter().map(|it| &it.stamp);
        let all = arrivals.chain(self.departures.iter().map(|it| &it.stamp));
        all.reduce(|latest, it| if it.precedes(latest) { latest } else { it })
    }

    pub fn bytes(&self) -> usize {
        let keys = self.departures.iter().map(|it| it.to.len());
        let images = (self.arrivals.iter()).chain(self.departures.iter().map(|it| &it.image));
        let images = images.map(|it| size_of::<Departure>() + it.bytes());
        keys.chain(images).sum()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.arrivals.len() as u64);
        self.arrivals.iter().for_each(|image| image.encode(out));
        put_unsigned(out, self.departures.len() as u64);
        for departure in &self.departures {
            departure.stamp.encode(out);
            put_bytes(out, &departure.to);
            departure.image.encode(out);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Moves, CodecError> {
        let mut moves = Moves::default();
        for _ in 0..reader.count()? {
            moves.arrivals.push(Image::decode(reader)?);
        }
        for _ in 0..reader.count()? {
            moves.departures.push(Departure {
                stamp: Stamp::decode(reader)?,
                to: reader.bytes()?.into(),
                image: Image::decode(reader)?,
            });
        }
        Ok(moves)
    }
}
