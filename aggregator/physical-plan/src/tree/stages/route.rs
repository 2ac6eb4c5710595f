//! Finds the partition of a row. The hash is part of the storage format, because it determines
//! which partition holds a job version's state for each key.

use std::borrow::Cow;
use std::ops::Range;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::Reader;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::{Value, long_number};
use streamgauge_formats::decode::Field;
use streamgauge_logical_plan::expression::function::canonical::canonical_value;
use streamgauge_protocol::partitioner::partition_for_key;

use super::keys::{Leaf, Term, key_parts};
use crate::events::split_source;
use crate::row_id::partition_key;
use crate::tree::{Action, Calc, Change, Kind, Loaded, Node, Tree, Upsert};

/// Keyless results switch partition after this many source offsets, which keeps batches large.
const KEYLESS_RUN: i64 = 256;

const NULL_HASH: u64 = 1;

/// How rows are distributed over the first `partitions` partitions of a stage.
#[derive(Clone, Debug)]
pub struct Route {
    pub partitions: i32,
    pub by: By,
    pub(super) as_null: AsNull,
}

/// Which values are routed to the same partition as NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AsNull {
    None,
    /// Objects and arrays, which a join or an aggregation cannot read and may treat as NULL.
    ObjectsAndArrays,
    /// Objects, arrays and their JSON text, for a join that compares a computed value with a record
    /// key.
    AlsoAsText,
}

#[derive(Clone, Debug)]
pub enum By {
    /// By source partition, for rows that no operator of the stage keeps by key.
    SourcePartition,
    /// By offset, for unkeyed rows, so that the records of one source partition are spread too.
    Offset,
    /// By the hash of these terms. For partials, they refer to the columns of the group.
    Key(Vec<Term>),
    /// By the derived partition of a root aggregation's group, given the derived partition count.
    Group(Vec<Term>, i32),
    /// By the derived partition of a result with this key, given the derived partition count.
    ResultKey(Term, i32),
    /// By the key of a changelog's record.
    RecordKey,
    /// By the identity of each row that a change event affects; see [`Route::split`].
    Identity,
    /// By the key of a table's record, which is also the lookup key.
    TableKey,
    /// By the lookup key in a table's row. The row that it replaces may be in any partition.
    TableRow(Vec<Term>),
    /// Broadcast: the first partition gets a table's record, and the others get copies.
    All,
}

/// The event sent to the partitions to which a table's record is not routed.
pub struct Notice {
    pub event: Vec<u8>,
    /// False if the notice replaces no row, and affects only table-wide state: whether compaction
    /// has removed records, and the earliest substitute time.
    pub replaces_row: bool,
    pub has_substitute_time: bool,
}

impl Route {
    /// The partition of a row, of an event, or of the group of a partial.
    #[inline]
    pub fn partition(&self, tree: &Tree, position: Position, row: &[u8]) -> i32 {
        if self.partitions == 1 {
            return 0;
        }
        let hash = match &self.by {
            By::Key(terms) => self.hash_terms(terms, tree, position, row),
            By::SourcePartition => {
                let (input, partition) = split_source(position.partition);
                return (input as i32 + partition).rem_euclid(self.partitions);
            }
            By::Group(terms, targets) => {
                let key = group_key(terms, tree, position, row);
                return partition_for_key(key.as_bytes(), *targets) % self.partitions;
            }
            By::ResultKey(key, targets) => {
                let target = |key: &Value<'_>| target_of(tree, position, key, *targets);
                return key.look(tree, position, row, false, target) % self.partitions;
            }
            By::All => return 0,
            By::Offset => mix(position.partition as u64, position.offset as u64),
            By::RecordKey => hash_bytes(upsert_of(row).0),
            // The changes are routed one by one. This partition is only for a dead letter.
            By::Identity => {
                let first = Change::decode(&mut Reader::new("event", row));
                hash_bytes(first.map_or(&[][..], |it| it.identity))
            }
            By::TableKey => mix(0, hash_column(upsert_of(row).0, self.as_null)),
            By::TableRow(terms) => {
                let row = viewed(tree, position, upsert_of(row).1).unwrap_or_default();
                self.hash_terms(terms, tree, position, &row)
            }
        };
        self.partition_of_hash(hash)
    }

    #[inline]
    pub fn is_by_offset(&self) -> bool {
        matches!(self.by, By::Offset)
    }

    /// The partition of a record's key, or of a row's identity.
    #[inline]
    pub fn partition_of_key(&self, key: &[u8]) -> i32 {
        self.partition_of_hash(hash_bytes(key))
    }

    #[inline]
    fn partition_of_hash(&self, hash: u64) -> i32 {
        (((hash >> 32) * self.partitions as u64) >> 32) as i32
    }

    /// Splits an event of a sharded table of change events into its changes, each with its
    /// partitions. A truncation goes to all of them. `None` for any other event.
    pub fn split<'e>(
        &self,
        event: &'e [u8],
    ) -> Option<impl Iterator<Item = (Range<i32>, &'e [u8])>> {
        let mut reader = Reader::new("event", event);
        let changes = std::iter::from_fn(move || {
            let start = event.len() - reader.remaining();
            let change = (!reader.is_empty()).then(|| Change::decode(&mut reader))?;
            let change = change.ok()?;
            let own = self.partition_of_key(change.identity);
            let partitions = match change.action {
                Action::Truncate => 0..self.partitions,
                _ => own..own + 1,
            };
            Some((partitions, &event[start..event.len() - reader.remaining()]))
        });
        matches!(self.by, By::Identity).then_some(changes)
    }

    #[inline]
    fn hash_terms(&self, terms: &[Term], tree: &Tree, position: Position, row: &[u8]) -> u64 {
        let hashes = terms.iter().map(|term| match term {
            Term::Column(column) => hash_column(column_at(row, *column), self.as_null),
            _ => term.look(tree, position, row, false, |it| {
                hash_value(it, self.as_null)
            }),
        });
        hashes.fold(0, mix)
    }

    /// Builds the notice for the other partitions. `None` unless the event is a record of a table
    /// with several partitions.
    pub fn notice(&self, event: &[u8]) -> Option<Notice> {
        let replaces_row = match self.by {
            _ if self.partitions == 1 => return None,
            By::TableKey => false,
            By::TableRow(_) | By::All => true,
            _ => return None,
        };
        let upsert = Upsert::decode(&mut Reader::new("event", event)).ok()?;
        // If no row is replaced, send an empty key, which no lookup uses.
        let key = if replaces_row {
            upsert_of(event).0
        } else {
            &[]
        };
        Some(Notice {
            event: match self.by {
                By::All => upsert.copy(),
                _ => upsert.without_row(key),
            },
            replaces_row,
            has_substitute_time: upsert.has_substitute_time(),
        })
    }
}

/// The key and the row in the event of a changelog.
fn upsert_of(event: &[u8]) -> (&[u8], &[u8]) {
    let upsert = Upsert::decode(&mut Reader::new("event", event));
    let bytes = upsert.map_or(&[][..], |it| it.bytes);
    let mut reader = Reader::new("upsert", bytes);
    let key = reader.bytes().unwrap_or_default();
    (key, &bytes[bytes.len() - reader.remaining()..])
}

/// Applies the view's projections to a table's row. `None` if they cannot be evaluated.
fn viewed<'r>(tree: &Tree, position: Position, row: &'r [u8]) -> Option<Cow<'r, [u8]>> {
    let view = tree.scans.get(split_source(position.partition).0)?;
    let mut bytes = Cow::Borrowed(row);
    for (calc, width) in &view.view.as_ref()?.0 {
        let mut row = Loaded::new(*width, tree.nulls_bad_values);
        row.load(&Vec::from_iter(0..*width), &bytes);
        let next = project(calc, &row, position)?;
        drop(row);
        bytes = next.into();
    }
    Some(bytes)
}

fn project(calc: &Calc, row: &Loaded<'_>, position: Position) -> Option<Vec<u8>> {
    let (mut text, mut out) = (String::new(), Vec::new());
    for output in &calc.outputs {
        output.write(row, position, &mut text, &mut out).ok()?;
    }
    Some(out)
}

fn target_of(tree: &Tree, position: Position, key: &Value<'_>, targets: i32) -> i32 {
    match key {
        Value::Null if tree.updates => partition_for_key(&[], targets),
        Value::Null => {
            let run = position.offset / KEYLESS_RUN + i64::from(position.partition);
            run.rem_euclid(targets.into()) as i32
        }
        Value::Bytes(key) => partition_for_key(key, targets),
        key if tree.has_row_ids => {
            partition_for_key(&partition_key(key.to_text().as_bytes()), targets)
        }
        key => partition_for_key(key.to_text().as_bytes(), targets),
    }
}

/// The key text that determines the derived partition for a group of the root aggregation.
fn group_key(terms: &[Term], tree: &Tree, position: Position, row: &[u8]) -> String {
    let (mut group, mut key) = (Vec::new(), String::new());
    if let Some(Kind::Aggregate(root)) = tree.nodes.last().map(|node| &node.kind) {
        for (term, column) in terms.iter().zip(&root.aggregation.group_by) {
            let is_field = column.expression.field_slot().is_some();
            term.look(tree, position, row, is_field, |it| it.encode(&mut group));
        }
        root.aggregation.write_group_key(&group, &mut key);
    }
    key
}

impl Term {
    /// Evaluates the term for a row, and calls `look` with the value. A value that cannot be
    /// evaluated is NULL, since its row fails in any partition. With `is_field`, so is a column
    /// that an expression cannot read as a field.
    fn look<T>(
        &self,
        tree: &Tree,
        position: Position,
        row: &[u8],
        is_field: bool,
        mut look: impl FnMut(&Value<'_>) -> T,
    ) -> T {
        let looked = match self {
            Term::Column(column) => {
                let mut loaded = Loaded::new(1, false);
                loaded.load(&[0], column_at(row, *column));
                (!is_field || has_single_value(&loaded)).then(|| look(&loaded.value(0)))
            }
            Term::Computed { way, leaf } => compute(tree, way, *leaf, position, row, &mut look),
        };
        looked.unwrap_or_else(|| look(&Value::Null))
    }
}

fn compute<T>(
    tree: &Tree,
    way: &[usize],
    leaf: Leaf,
    position: Position,
    row: &[u8],
    look: &mut impl FnMut(&Value<'_>) -> T,
) -> Option<T> {
    let mut bytes = Cow::Borrowed(row);
    for node in way.iter().map(|at| &tree.nodes[*at]) {
        if let Kind::Calc(calc) = &node.kind {
            let next = project(calc, &loaded(tree, node, 0, &bytes), position)?;
            bytes = next.into();
        }
    }
    let node = &tree.nodes[leaf.node];
    let row = loaded(tree, node, leaf.side, &bytes);
    let value = key_parts(node, leaf.side)
        .get(leaf.part)?
        .value(&row, position)?;
    Some(look(&value))
}

/// Loads a row with the same slots and settings as the node uses to evaluate it.
fn loaded<'r>(tree: &Tree, node: &Node, side: usize, bytes: &'r [u8]) -> Loaded<'r> {
    let mut row = Loaded::new(node.names.len(), tree.nulls_bad_values);
    (row.row.errors_are_null, row.has_current_planner) = (node.is_over_results, true);
    row.load(&node.slots[side], bytes);
    row
}

/// The encoded row from `column` to its end.
#[inline]
pub fn column_at(mut row: &[u8], column: usize) -> &[u8] {
    for _ in 0..column {
        let rest = Value::encoded_length(row).and_then(|length| row.get(length..));
        row = rest.unwrap_or_default();
    }
    row
}

/// True if an expression can read the only column of a row as a field.
fn has_single_value(row: &Loaded<'_>) -> bool {
    match row.row.field(0) {
        Field::NumberOutOfRange(digits) => long_number(digits).is_some(),
        field => matches!(field, Field::Value(_)),
    }
}

/// [`hash_value`] of the first column of a row.
#[inline]
fn hash_column(row: &[u8], as_null: AsNull) -> u64 {
    if let Some(text) = Value::encoded_text(row).and_then(|it| it.get(5..)) {
        return hash_text(text, as_null);
    }
    let mut hash = NULL_HASH;
    if !Value::decode_usual(&mut &row[..], |value| hash = hash_value(&value, as_null)) {
        let mut loaded = Loaded::new(1, false);
        loaded.load(&[0], row);
        if as_null == AsNull::None || has_single_value(&loaded) {
            hash = hash_value(&loaded.value(0), as_null);
        }
    }
    hash
}

/// Hashes a value for routing. Equal values have equal hashes. So do a value and its JSON text, the
/// form in which a lookup compares it with a record key. One hash thus serves all operators of a
/// stage.
fn hash_value(value: &Value<'_>, as_null: AsNull) -> u64 {
    match value {
        Value::Null => NULL_HASH,
        Value::Int(number) => hash_number(*number as f64),
        Value::List(_) | Value::Object(_) if as_null != AsNull::None => NULL_HASH,
        Value::List(_) | Value::Object(_) => canonical_value(value)
            .map_or(NULL_HASH, |it| hash_text(it.to_text().as_bytes(), as_null)),
        Value::String(text) => hash_text(text.as_bytes(), as_null),
        Value::Bytes(bytes) => hash_text(bytes, as_null),
        Value::Timestamp(time) => hash_text(timestamp_text(*time).as_bytes(), as_null),
        other => match other.to_f64().filter(|number| number.is_finite()) {
            Some(number) => hash_number(number),
            None => hash_text(other.to_json().as_bytes(), as_null),
        },
    }
}

#[inline]
fn hash_text(text: &[u8], as_null: AsNull) -> u64 {
    let text = match text {
        [b'{' | b'[', ..] if as_null == AsNull::AlsoAsText => return NULL_HASH,
        [b'"', inner @ .., b'"'] => inner,
        text => text,
    };
    let may_be_number = matches!(text.first(), Some(b'-' | b'0'..=b'9'));
    let number = may_be_number.then(|| std::str::from_utf8(text).ok()?.parse().ok());
    (number.flatten()).map_or_else(|| hash_bytes(text), hash_number)
}

#[inline]
fn hash_number(number: f64) -> u64 {
    // Adding 0.0 turns negative zero into positive zero.
    (number + 0.0).to_bits()
}

#[inline]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = rest.iter().fold(1, |all, byte| all << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.chain([last]).fold(0, mix)
}

/// Mixes a word into a hash, so that each output bit depends on all bits of both inputs.
#[inline]
fn mix(hash: u64, word: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut mixed = hash.wrapping_add(ODD) ^ word;
    for _ in 0..2 {
        mixed = (mixed ^ mixed >> 32).wrapping_mul(ODD);
    }
    mixed ^ mixed >> 29
}

#[cfg(test)]
mod tests {
    use streamgauge_common::decimal::Decimal;

    use super::*;

    fn hash(value: &Value<'_>) -> u64 {
        let mut column = Vec::new();
        value.encode_typed(&mut column);
        let hash = hash_value(value, AsNull::AlsoAsText);
        assert_eq!(hash_column(&column, AsNull::AlsoAsText), hash, "{value:?}");
        mix(0, hash)
    }

    #[test]
    fn the_hash_is_that_of_stored_state() {
        let values = [
            Value::Null,
            Value::Int(7),
            Value::String("user-123456".into()),
        ];
        assert_eq!(values.map(|it| hash(&it) >> 48), [43846, 36310, 39077]);
    }

    #[test]
    fn equal_values_and_their_json_have_one_hash() {
        let decimal = |mantissa, scale| Value::Decimal(Decimal::new(mantissa, scale).unwrap());
        let classes = [
            vec![Value::Int(1), Value::Double(1.0), decimal(100, 2)],
            vec![Value::Int(0), Value::Double(-0.0)],
            vec![Value::Double(2.5), decimal(250, 2)],
            vec![Value::Int(i64::MAX)],
            vec![Value::Double(1e45)],
            vec![Value::Double(f64::NAN)],
            vec![Value::Bool(true)],
            vec![Value::Timestamp(5)],
            vec![Value::Object("{\"a\":1}".into())],
        ];
        for (at, class) in classes.iter().enumerate() {
            for value in class {
                assert_eq!(hash(value), hash(&class[0]), "{value:?}");
                assert_eq!(hash(value), hash(&Value::String(value.to_json().into())));
            }
            assert!(
                classes[..at]
                    .iter()
                    .all(|it| hash(&it[0]) != hash(&class[0]))
            );
        }
    }

    #[test]
    fn serial_keys_are_spread_evenly() {
        let keys: [fn(i64) -> Value<'static>; 2] =
            [Value::Int, |it| Value::String(format!("user-{it}").into())];
        for key in keys {
            let mut counts = [0; 16];
            (0..16_000).for_each(|it| counts[(hash(&key(it)) >> 60) as usize] += 1);
            assert!(
                counts.iter().all(|it| (850..1150).contains(it)),
                "{counts:?}"
            );
        }
    }
}
