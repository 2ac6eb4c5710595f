//! ASOF JOIN in a bounded query. It buffers both inputs, and then searches the sorted right rows
//! for the match of each left row. A regular join would try all pairs of a key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::tree::{Join, Loaded};

use super::context::Context;
use super::executor::Executor;
use super::join::pad;
use super::rows::changes::Head;
use super::rows::order::{Key, Ordered};

const TEXT: u8 = 1;
const TIME: u8 = 2;
const OTHER: u8 = 4;

#[derive(Debug)]
pub(super) struct NearestExecutor {
    join: Arc<Join>,
    /// The buffered rows of each side, each with its number of occurrences.
    sides: [BTreeMap<Held, usize>; 2],
    /// The right rows, once the input has ended.
    sorted: Vec<Held>,
    /// For each side, a bit set of the value kinds seen in its operand of the inequality.
    kinds: [u8; 2],
    bytes: usize,
}

/// A buffered row. Within a key, the rows that satisfy the inequality for a left row sort first.
/// The last of those is the nearest, and the latest among equally near rows.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    /// The join key; `None` if a part of it is NULL. Only left rows are kept with `None`.
    key: Option<Box<[u8]>>,
    order: SmallVec<Key, 1>,
    position: Position,
    row: Box<[u8]>,
}

impl NearestExecutor {
    pub fn new(join: &Arc<Join>) -> NearestExecutor {
        NearestExecutor {
            join: Arc::clone(join),
            sides: Default::default(),
            sorted: Vec::new(),
            kinds: [0; 2],
            bytes: 0,
        }
    }

    /// Records the kind of an operand's value. Fails if the inequality may convert the right
    /// values, since it might then disagree with their sort order.
    fn note_kind(&mut self, side: usize, value: Option<&Value<'_>>) -> Result<(), String> {
        self.kinds[side] |= match value {
            None => 0,
            Some(Value::String(_)) => TEXT,
            Some(Value::Timestamp(_)) => TIME,
            Some(_) => OTHER,
        };
        let [left, right] = self.kinds;
        match right.count_ones() > 1 || right == TEXT && left > TEXT {
            true => Err(
                "the inequality of an ASOF JOIN mixes texts, times and numbers; cast both sides \
                 to one type"
                    .to_owned(),
            ),
            false => Ok(()),
        }
    }

    /// Emits a left row joined with its nearest matching right row.
    fn emit(&self, left: &Held, context: &mut Context<'_>) {
        let (node, head) = (context.node, Head::insert(left.position));
        let (mut pair, mut failure) = (context.loaded(), None);
        pair.load(&node.slots[0], &left.row);
        let from = self.sorted.partition_point(|right| right.key < left.key);
        let count = self.sorted[from..].partition_point(|right| right.key == left.key);
        let (mut candidates, mut nearest) = (&self.sorted[from..from + count], None);
        while let (before, [middle, after @ ..]) = candidates.split_at(candidates.len() / 2) {
            pair.load(&node.slots[1], &middle.row);
            match self.join.residual.hold(&pair.row, "on") {
                Ok(true) => (candidates, nearest) = (after, Some(middle)),
                Ok(false) => candidates = before,
                Err(reason) => {
                    failure = Some(reason);
                    break;
                }
            }
        }
        context.count_bad_values(&pair);
        match (failure, nearest) {
            (Some(reason), _) => {
                let record = context.record(head, &pair);
                context.reporter.unreadable(reason, record);
            }
            (None, Some(right)) => context.out.push(head, &[&left.row, &right.row]),
            (None, None) if self.join.kind.keeps_left() => {
                pad(node, 0, head, &left.row, context.out)
            }
            (None, None) => {}
        }
    }
}

impl Held {
    fn bytes(&self) -> usize {
        // Count the row twice, because the sort key is at most a copy of it.
        2 * size_of::<Held>() + self.key.as_deref().map_or(0, <[u8]>::len) + 2 * self.row.len()
    }
}

impl Executor for NearestExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (mut key, is_left) = (Vec::new(), head.side == 0);
        let has_key = self.join.keys[head.side].encode(&row.row, &mut key)?;
        let by = &self.join.nearest[head.side..=head.side];
        let ordered = Ordered::of_keys(by, false, head.position, row)?;
        self.note_kind(head.side, ordered.first_value())
            .inspect_err(|reason| context.reporter.fail_query(reason))?;
        if !is_left && (!has_key || ordered.first_value().is_none()) {
            return Ok(());
        }
        let held = Held {
            key: has_key.then(|| key.into()),
            order: ordered.keys,
            position: head.position,
            row: row.bytes.into(),
        };
        let bytes = held.bytes();
        match (self.sides[head.side].entry(held), head.is_retraction()) {
            (Entry::Vacant(entry), false) => {
                entry.insert(1);
                self.bytes += bytes;
            }
            (Entry::Occupied(entry), false) => *entry.into_mut() += 1,
            (Entry::Occupied(entry), true) if *entry.get() > 1 => *entry.into_mut() -= 1,
            (Entry::Occupied(entry), true) => {
                entry.remove();
                self.bytes -= bytes;
            }
            (Entry::Vacant(_), true) => {}
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if !context.clock.has_ended() {
            return false;
        }
        let right = std::mem::take(&mut self.sides[1]);
        self.sorted.extend(right.into_keys());
        let Some((left, count)) = self.sides[0].pop_first() else {
            (self.sorted, self.bytes) = (Vec::new(), 0);
            return false;
        };
        self.emit(&left, context);
        match count {
            1 => self.bytes -= left.bytes(),
            _ => _ = self.sides[0].insert(left, count - 1),
        }
        true
    }

    fn held_bytes(&self) -> usize {
        self.bytes
    }
}
