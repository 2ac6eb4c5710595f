//! Collects the rows of a report in front of a node, and passes them on in an order that depends
//! neither on their senders nor on their arrival; see [`Reorder`].
//!
//! The rows wait in a queue, which spills to disk like other state. The queue orders them by time,
//! but uses the offset instead for rows that are ordered by offset, and the hash of the key for
//! changes of a lookup's view.
//!
//! ```text
//! row      side u8 | position | time of its retraction, optional | columns until the end
//! moment   count, each: position in the queue | row bytes
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Reorder, Sorting, Tree, column_at, hash_bytes};

use super::executor::{INBOX_BYTES, STEP_ROWS};
use super::rows::changes::{Changes, Head};
use crate::state::queue::{Moment, Queue};
use crate::state::store::{AnyStore, Cell, Functions, Timers, put_time, read_time};
use crate::state::table::Table;

type Change<'r> = (Head, &'r [u8]);

#[derive(Debug)]
pub(super) struct ReorderQueue {
    order: Reorder,
    rows: Queue<Tied>,
    /// The rows that the node takes next. This is empty between two reports.
    pub released: Changes,
    /// True if other tasks feed the node's stage, so that a report may lack the rows of some of
    /// them.
    has_senders: bool,
    /// True during a report for which all senders have sent their rows.
    pub has_whole_round: bool,
    /// A reusable buffer for an encoded row.
    encoded: Vec<u8>,
}

/// The rows that share one queue key: a millisecond, an offset or a hash.
#[derive(Debug, Default)]
struct Tied {
    rows: Vec<(Position, Box<[u8]>)>,
    bytes: usize,
}

impl ReorderQueue {
    /// `None` unless the node reorders its rows, and runs in this internal partition.
    pub fn new(tree: &Tree, job: &Plan, node: usize, partition: i32) -> Option<ReorderQueue> {
        let order = match job.stages.as_ref() {
            Some(stages) if !stages.runs(node, partition) => return None,
            Some(stages) => stages.orders.reorder(node)?.clone(),
            None => tree.reorder_without_layout(node)?,
        };
        Some(ReorderQueue {
            order,
            rows: Queue::default(),
            released: Changes::default(),
            has_senders: job
                .stages
                .as_ref()
                .is_some_and(|it| it.places[node].stage > 0),
            has_whole_round: false,
            encoded: Vec::new(),
        })
    }

    /// Moves the first rows of the node's inbox into the queue.
    pub fn collect(&mut self, inbox: &mut Changes) {
        let mut count = 0;
        for (head, columns) in inbox.iter().take(STEP_ROWS) {
            count += 1;
            let Some(event_time) = self.moment_of(head, columns) else {
                put((head, columns), &mut self.released);
                continue;
            };
            self.encoded.clear();
            put_bool(&mut self.encoded, head.side == 1);
            head.position.encode(&mut self.encoded);
            put_time(&mut self.encoded, head.retracted_at);
            self.encoded.extend_from_slice(columns);
            let place = Position {
                event_time,
                ..head.position
            };
            self.rows.push_plain(place, &self.encoded);
        }
        inbox.discard(count);
    }

    /// The row's key in the queue; `None` if the row need not wait.
    fn moment_of(&self, head: Head, columns: &[u8]) -> Option<i64> {
        if let (Some(column), 1) = (self.order.view_key, head.side) {
            return Some((hash_bytes(key_in(columns, column)) >> 2) as i64);
        }
        let position = head.position;
        let input = (position.partition >= 0).then(|| split_source(position.partition).0);
        let is_by_offset = input.and_then(|it| self.order.is_by_offset.get(it));
        Some(match (self.order.sorting?, is_by_offset) {
            (Sorting::Changes, _) => head.time().max(head.retracted_at.unwrap_or(i64::MIN)),
            (_, Some(true)) => position.offset,
            _ => head.time(),
        })
    }

    /// Releases the next rows, unless a sender may still have earlier ones. Call this only when the
    /// nodes below are done with the report. `table` is the node's table, if it is a lookup.
    /// Returns false if it does nothing.
    pub fn release(&mut self, table: Option<&Table<Functions>>) -> bool {
        let is_waiting = self.has_senders && !self.has_whole_round;
        if is_waiting || self.rows.deadline().is_none() {
            return false;
        }
        for _ in 0..STEP_ROWS {
            if self.rows.deadline().is_none() || self.released.bytes() >= INBOX_BYTES {
                break;
            }
            self.release_moment(table);
        }
        true
    }

    fn release_moment(&mut self, table: Option<&Table<Functions>>) {
        let (out, mut tied) = (&mut self.released, Tied::default());
        let (sorting, view_key) = (self.order.sorting, self.order.view_key);
        let keeps_ties = sorting == Some(Sorting::Positions) && view_key.is_none();
        let stored = self.rows.pop(|place, row| match keeps_ties {
            true => decode(row).into_iter().for_each(|row| put(row, out)),
            false => tied.add_plain(place, row),
        });
        let mut stored = stored.unwrap_or(tied).rows;
        stored.sort_by_key(|(place, _)| *place);
        let mut rows = Vec::from_iter(stored.iter().filter_map(|(_, row)| decode(row)));
        if let Some((column, table)) = view_key.zip(table) {
            let mut changes = Vec::from_iter(rows.extract_if(.., |(head, _)| head.side == 1));
            changes.sort_by_key(|it| key_in(it.1, column));
            for own in changes.chunk_by_mut(|a, b| key_in(a.1, column) == key_in(b.1, column)) {
                let has_row = table.has_row(key_in(own[0].1, column));
                put_versions(own, has_row, out);
            }
        }
        match sorting {
            Some(Sorting::Changes) => {
                let mut left = net_changes(&mut rows, |_| {});
                left.sort_by_key(|(head, _)| !head.is_retraction());
                rows = left;
            }
            Some(Sorting::Columns) => {
                let source =
                    |(head, _): &Change<'_>| (head.position.partition, head.position.offset);
                let equal = rows.chunk_by_mut(|one, next| source(one) == source(next));
                rows = equal.flat_map(|it| net_changes(it, |_| {})).collect();
            }
            Some(Sorting::Positions) | None => {}
        }
        rows.into_iter().for_each(|row| put(row, out));
    }

    pub fn store(&self) -> &dyn AnyStore<Functions> {
        &self.rows
    }

    pub fn store_mut(&mut self) -> &mut dyn AnyStore<Functions> {
        &mut self.rows
    }
}

/// Sorts the rows, and returns those that do not cancel out, because the number of revisions within
/// a report depends on the senders. `cancelled` gets each insert and retraction that cancel out.
fn net_changes<'r>(
    rows: &mut [Change<'r>],
    mut cancelled: impl FnMut([Change<'r>; 2]),
) -> Vec<Change<'r>> {
    rows.sort_by_key(|(head, columns)| (head.position, head.side, *columns, head.retracted_at));
    let is_same = |(one, columns): &Change<'_>, (next, others): &Change<'_>| {
        (one.position, one.side) == (next.position, next.side) && columns == others
    };
    let mut left = Vec::new();
    for same in rows.chunk_by(is_same) {
        let (inserts, retractions) =
            same.split_at(same.partition_point(|it| !it.0.is_retraction()));
        let pairs = inserts.len().min(retractions.len());
        (inserts.iter().zip(retractions)).for_each(|(one, other)| cancelled([*one, *other]));
        left.extend(inserts[pairs..].iter().chain(&retractions[pairs..]));
    }
    left
}

/// Emits the changes of one key of a view: the retraction of its old row, then each row that the
/// report both inserts and retracts, and last its new row. `has_row` is true if it has an old row.
fn put_versions(changes: &mut [Change<'_>], has_row: bool, out: &mut Changes) {
    let mut between = Vec::new();
    let left = net_changes(changes, |pair| between.extend(pair));
    // Emit nothing if all changes cancel out: the old row may have been retracted and inserted
    // again, and a final retraction would delete it.
    if has_row && left.is_empty() {
        return;
    }
    let (old, new): (Vec<_>, Vec<_>) = left.into_iter().partition(|it| it.0.is_retraction());
    (old.into_iter().chain(between).chain(new)).for_each(|row| put(row, out));
}

/// Returns the encoded value of a row's column.
fn key_in(row: &[u8], column: usize) -> &[u8] {
    let rest = column_at(row, column);
    let key = Value::encoded_length(rest).and_then(|length| rest.get(..length));
    key.unwrap_or_default()
}

fn put((head, columns): Change<'_>, out: &mut Changes) {
    out.turn_to(head.side);
    out.push(head, &[columns]);
}

/// Decodes a queued row. Never `None`, because [`Tied::decode`] has validated the stored rows.
fn decode(row: &[u8]) -> Option<Change<'_>> {
    read_row(row).ok()
}

fn read_row(row: &[u8]) -> Result<Change<'_>, CodecError> {
    let mut reader = Reader::new("reordered row", row);
    let head = Head {
        side: reader.bool()?.into(),
        position: Position::decode(&mut reader)?,
        retracted_at: read_time(&mut reader)?,
    };
    Ok((head, reader.exact(reader.remaining())?))
}

impl Moment for Tied {
    const ROW_BYTES: usize = 2 * size_of::<(Position, Box<[u8]>)>();

    fn add_plain(&mut self, place: Position, row: &[u8]) {
        self.bytes += Self::ROW_BYTES + row.len();
        self.rows.push((place, row.into()));
    }
}

impl Cell for Tied {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let (place, _) = self.rows.first()?;
        Some(Timers {
            deadline: Some(place.event_time),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.rows.len() as u64);
        for (place, row) in &self.rows {
            place.encode(out);
            put_bytes(out, row);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Tied, CodecError> {
        let mut tied = Tied::default();
        for _ in 0..reader.count()? {
            let (place, row) = (Position::decode(reader)?, reader.bytes()?);
            read_row(row)?;
            tied.add_plain(place, row);
        }
        Ok(tied)
    }
}
