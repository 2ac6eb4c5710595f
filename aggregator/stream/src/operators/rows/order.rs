//! A row with the values by which it is sorted.

use std::cmp::Ordering;
use std::hint::black_box;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::accumulator::retractable::read_value;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::function::order::array_key;
use streamgauge_physical_plan::tree::{Loaded, Node, SortKey};

/// A row with its sort keys. Rows with equal keys are ordered by position.
#[derive(Debug, PartialEq, Eq)]
pub struct Ordered {
    pub keys: SmallVec<Key, 1>,
    /// True if the later of two rows with equal keys comes first.
    prefers_later: bool,
    pub position: Position,
    pub row: Box<[u8]>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    value: Value<'static>,
    /// The nanoseconds after the millisecond of a timestamp.
    nanos: u32,
    /// True for a STRING that is not a time and sorts at or after `infinity`. It sorts after
    /// timestamps, while all other strings sort before them.
    follows_times: bool,
    is_descending: bool,
    nulls_first: bool,
}

/// The bits of the byte after an encoded key. The legacy planner's keys have no nanoseconds.
const IS_DESCENDING: u8 = 1;
const HAS_NANOS: u8 = 2;
const FOLLOWS_TIMES: u8 = 4;

impl Ordered {
    /// The overhead of a row in [`Ordered::bytes`], without its keys.
    pub const OVERHEAD_BYTES: usize = size_of::<Ordered>() + 32;

    pub fn without_keys(position: Position, row: &[u8]) -> Ordered {
        Ordered {
            keys: SmallVec::new(),
            prefers_later: false,
            position,
            row: row.into(),
        }
    }

    /// Replaces the first key with the row's event time, which was read from that key.
    pub fn go_by_time(&mut self) {
        if let Some(first) = self.keys.first_mut() {
            first.nanos = Epoch::of(&first.value).map_or(first.nanos, |it| it.nanos);
            first.value = Value::Timestamp(self.position.event_time);
            first.follows_times = false;
            self.prefers_later = first.is_descending;
        }
    }

    /// Prefetches into the CPU cache what a comparison by the first key needs.
    #[inline]
    pub fn prefetch(&self) {
        black_box(self.keys.first().map(|it| (it.value.is_null(), it.nanos)));
    }

    /// The value of the first key; `None` for NULL.
    pub fn first_value(&self) -> Option<&Value<'static>> {
        Some(&self.keys.first()?.value).filter(|value| !value.is_null())
    }

    /// The nanoseconds after the millisecond of the first key.
    pub fn first_nanos(&self) -> u32 {
        self.keys.first().map_or(0, |key| key.nanos)
    }

    pub fn set_first_nanos(&mut self, nanos: u32) {
        if let Some(first) = self.keys.first_mut() {
            first.nanos = nanos;
        }
    }

    /// True if this row's keys sort before the other's. Rows without keys are compared by position.
    #[inline]
    pub fn precedes(&self, other: &Ordered) -> bool {
        match self.keys.is_empty() {
            true => self.position < other.position,
            false => self.keys < other.keys,
        }
    }

    /// An integer that sorts like the first key, if that key is an integer or a time in both rows.
    pub fn prefix(&self, other: &Ordered) -> Option<i64> {
        let (key, other) = self.keys.first().zip(other.keys.first())?;
        match (&key.value, &other.value) {
            (Value::Int(it), Value::Int(_)) | (Value::Timestamp(it), Value::Timestamp(_)) => {
                Some(if key.is_descending { !*it } else { *it })
            }
            _ => None,
        }
    }

    /// Compares by keys, and breaks ties by partition and offset as a sort by event time does.
    pub fn cmp_by_offsets(&self, other: &Ordered) -> Ordering {
        let place = |row: &Ordered| (row.position.partition, row.position.offset);
        self.keys
            .cmp(&other.keys)
            .then_with(|| match self.prefers_later {
                true => place(other).cmp(&place(self)),
                false => place(self).cmp(&place(other)),
            })
    }

    /// Evaluates the sort keys of a row, and leaves the `row` field empty. A text that represents a
    /// time sorts as that time. If the first key is a descending time, the later row wins a tie.
    pub fn of_keys(
        keys: &[SortKey],
        prefers_later: bool,
        position: Position,
        row: &Loaded<'_>,
    ) -> Result<Ordered, String> {
        let key = |key: &SortKey| -> Result<Key, String> {
            let value = key.value.value(row, position)?;
            let value = array_key(&value).filter(|_| key.is_exact).unwrap_or(value);
            let number = key.orders_numbers.then(|| match key.is_descending {
                true => value.number_descending(),
                false => value.spelled_number(),
            });
            let value = number.flatten().unwrap_or(value);
            let is_string = || {
                let expression = key.expression.as_ref();
                expression.is_some_and(|it| it.declared_type() == DeclaredType::String)
            };
            let time = match key.is_exact {
                true => value
                    .exact_instant()
                    .or_else(|| value.last_instant().filter(|_| !is_string())),
                false => value.instant().map(|(time, _)| (time, 0)),
            };
            let is_late_word = matches!(&value, Value::String(text) if **text >= *"infinity");
            Ok(Key {
                follows_times: key.is_exact && time.is_none() && is_late_word && is_string(),
                value: time.map_or_else(|| value.into_owned(), |it| Value::Timestamp(it.0)),
                nanos: time.map_or(0, |it| it.1),
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
            })
        };
        let may_be_epoch = keys.first().is_some_and(|key| key.may_be_epoch);
        // Handle a single key separately, because collecting a `Result` copies each key several
        // times.
        let keys: SmallVec<_, _> = match keys {
            [only] => SmallVec::from([key(only)?]),
            keys => keys.iter().map(key).collect::<Result<_, String>>()?,
        };
        let is_latest_first = |key: &Key| {
            key.is_descending
                && (matches!(key.value, Value::Timestamp(_))
                    || may_be_epoch && Epoch::of(&key.value).is_some())
        };
        Ok(Ordered {
            prefers_later: prefers_later || keys.first().is_some_and(is_latest_first),
            keys,
            position,
            row: Box::default(),
        })
    }

    /// Replaces the first key by a number that is greater than that of the other rows.
    pub fn arrive_after<'o>(&mut self, others: impl Iterator<Item = &'o Ordered>) {
        let numbers = others.filter_map(|other| match other.keys.first()?.value {
            Value::Int(number) => Some(number),
            _ => None,
        });
        if let Some(key) = self.keys.first_mut() {
            key.value = Value::Int(numbers.max().map_or(0, |last| last + 1));
        }
    }

    /// The approximate memory, including the row's slot in a collection.
    pub fn bytes(&self) -> usize {
        let keys = self
            .keys
            .iter()
            .map(|key| key.value.payload_bytes() + size_of::<Key>());
        Ordered::OVERHEAD_BYTES + self.row.len() + keys.sum::<usize>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.keys.len() as u64);
        for key in &self.keys {
            key.value.encode_typed(out);
            let has_nanos = key.nanos > 0;
            out.push(
                (u8::from(key.is_descending) * IS_DESCENDING)
                    | (u8::from(has_nanos) * HAS_NANOS)
                    | (u8::from(key.follows_times) * FOLLOWS_TIMES),
            );
            if has_nanos {
                put_unsigned(out, key.nanos.into());
            }
            put_bool(out, key.nulls_first);
        }
        put_bool(out, self.prefers_later);
        self.position.encode(out);
        put_bytes(out, &self.row);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Ordered, CodecError> {
        let mut keys = SmallVec::new();
        for _ in 0..reader.count()? {
            let (value, flags) = (read_value(reader)?, reader.byte()?);
            let nanos = match flags & !(IS_DESCENDING | FOLLOWS_TIMES) {
                0 => Some(0),
                HAS_NANOS => u32::try_from(reader.unsigned()?).ok(),
                _ => None,
            };
            keys.push(Key {
                value,
                nanos: nanos.ok_or_else(|| reader.invalid("a sort key".to_owned()))?,
                follows_times: flags & FOLLOWS_TIMES != 0,
                is_descending: flags & IS_DESCENDING != 0,
                nulls_first: reader.bool()?,
            });
        }
        Ok(Ordered {
            keys,
            prefers_later: reader.bool()?,
            position: Position::decode(reader)?,
            row: reader.bytes()?.into(),
        })
    }
}

impl Ord for Ordered {
    fn cmp(&self, other: &Ordered) -> Ordering {
        self.keys.cmp(&other.keys).then_with(|| {
            let by_position = self.position.cmp(&other.position);
            let by_position = if self.prefers_later {
                by_position.reverse()
            } else {
                by_position
            };
            by_position.then_with(|| self.row.cmp(&other.row))
        })
    }
}

impl PartialOrd for Ordered {
    fn partial_cmp(&self, other: &Ordered) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        let has_null = self.value.is_null() || other.value.is_null();
        let is_reversed = if has_null {
            !self.nulls_first
        } else {
            self.is_descending
        };
        let order = self.follows_times.cmp(&other.follows_times);
        let order = order.then_with(|| self.value.total_cmp(&other.value));
        let order = order.then(self.nanos.cmp(&other.nanos));
        if is_reversed { order.reverse() } else { order }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Emits the rows of one millisecond in the order of their exact times. `pop` supplies them in the
/// order of their positions.
#[inline]
pub(in crate::operators) fn by_exact_time<T>(
    node: &Node,
    pop: impl FnOnce(&mut dyn FnMut(Position, &[u8])) -> T,
    mut emit: impl FnMut(Position, &[u8]),
) -> T {
    let mut later = Vec::new();
    let rest = pop(
        &mut |position, row| match node.nanos(0, position.event_time, row) {
            0 => emit(position, row),
            nanos => later.push((nanos, position, SmallVec::<u8, 64>::from(row))),
        },
    );
    later.sort_by_key(|it| it.0);
    later
        .iter()
        .for_each(|(_, position, row)| emit(*position, row));
    rest
}
