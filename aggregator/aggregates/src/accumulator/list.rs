//! `array_agg(x, limit)`, `min_by(x, y, limit)` and `max_by(x, y, limit)`: the first values of a
//! group, at most `limit` of them and [`LIST_BYTES_MAX`] bytes of JSON.
//!
//! `array_agg` orders by [`Position`], and skips records where `x` is NULL. The other two order by
//! `y` and then by position, and skip records where `y` is NULL.
//!
//! Encoding: 0, or 1 and the rank at which the list was cut; count, then each: rank, kept value
//! (see kept.rs). A rank is the position, and after it `y` as a kept value if the function has one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bool, put_unsigned};
use streamgauge_common::value::Value;

use super::function::LIST_BYTES_MAX;
use super::{AggregateFunction, Position, kept};

#[derive(Debug, Clone)]
pub struct List {
    limit: u32,
    order: Option<Order>,
    /// The values, keyed by rank and a tie-breaker in arrival order. Ranks can be equal because the
    /// rows that a join produces from one record share a position.
    values: BTreeMap<(Rank, u32), Value<'static>>,
    /// The first rank whose value did not fit. No value at or after it is accepted, not even a
    /// shorter one, or the list would depend on the order of arrival.
    cut: Option<Rank>,
    /// The heap bytes of the values and their ranks.
    text_bytes: usize,
    /// The length of the list as JSON, plus that of the strings in `y`, so that partials stay
    /// bounded.
    json_bytes: usize,
}

/// Whether the least or the greatest `y` comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Order {
    Least,
    Greatest,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    by: Option<Box<By>>,
    position: Position,
}

#[derive(Debug, Clone)]
struct By(Order, Value<'static>);

impl List {
    /// `order` is `None` for `array_agg`.
    pub fn new(limit: u32, order: Option<Order>) -> List {
        List {
            limit,
            order,
            values: BTreeMap::new(),
            cut: None,
            text_bytes: 0,
            json_bytes: "]".len(),
        }
    }

    pub fn function(&self) -> AggregateFunction {
        let limit = self.limit;
        match self.order {
            None => AggregateFunction::ArrayAgg { limit },
            Some(order) => AggregateFunction::ListBy { limit, order },
        }
    }

    pub fn add(&mut self, value: &Value<'_>, by: &Value<'_>, position: Position) {
        let is_skipped = self.order.map_or(value, |_| by).is_null();
        let by = self
            .order
            .map(|order| Box::new(By(order, by.reborrow().into_owned())));
        let rank = Rank { by, position };
        if !is_skipped && !self.is_cut_at(&rank) {
            self.insert(rank, value.reborrow().into_owned());
        }
    }

    pub fn merge(&mut self, other: List) {
        for ((rank, _), value) in other.values {
            if self.is_cut_at(&rank) {
                break;
            }
            self.insert(rank, value);
        }
        if let Some(cut) = other.cut.filter(|cut| !self.is_cut_at(cut)) {
            while self.has_values_after(&cut) {
                self.cut_last();
            }
            self.cut = Some(cut);
        }
    }

    fn is_cut_at(&self, rank: &Rank) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut <= rank)
    }

    fn has_values_after(&self, rank: &Rank) -> bool {
        self.values
            .last_key_value()
            .is_some_and(|((last, _), _)| last > rank)
    }

    fn insert(&mut self, rank: Rank, value: Value<'static>) {
        self.text_bytes += value.payload_bytes() + rank.heap_bytes();
        self.json_bytes += json_bytes(&value) + rank.text_bytes();
        let mut key = (rank, u32::MAX);
        key.1 = match self.values.range(..&key).next_back() {
            Some(((before, number), _)) if *before == key.0 => number + 1,
            _ => 0,
        };
        self.values.insert(key, value);
        while self.values.len() > self.limit as usize || self.json_bytes > LIST_BYTES_MAX {
            self.cut_last();
        }
    }

    /// Drops the last value, and sets `cut` so that values at or after its rank are rejected.
    fn cut_last(&mut self) {
        if let Some(((rank, _), value)) = self.values.pop_last() {
            self.text_bytes -= value.payload_bytes() + rank.heap_bytes();
            self.json_bytes -= json_bytes(&value) + rank.text_bytes();
            self.cut = Some(rank);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub fn is_truncated(&self) -> bool {
        self.cut.is_some() && self.values.len() < self.limit as usize
    }

    /// Iterates over each `y` and its value. `None` if the list has been truncated.
    pub fn complete(
        &self,
    ) -> Option<impl Iterator<Item = (Option<&Value<'static>>, &Value<'static>)>> {
        let entries = self.values.iter();
        let entries = entries.map(|((rank, _), value)| (rank.by.as_ref().map(|by| &by.1), value));
        self.cut.is_none().then_some(entries)
    }

    /// Each value with the event time of its record.
    pub fn timed(&self) -> impl Iterator<Item = (i64, &Value<'static>)> {
        let values = self.values.iter();
        values.map(|((rank, _), value)| (rank.position.event_time, value))
    }

    pub fn write_json(&self, out: &mut String) {
        out.push('[');
        for (at, value) in self.values.values().enumerate() {
            if at > 0 {
                out.push(',');
            }
            value.write_json(out);
        }
        out.push(']');
    }

    pub fn heap_bytes(&self) -> usize {
        // The nodes of the tree are on average about two thirds full.
        const ENTRY_BYTES: usize = (size_of::<(Rank, u32)>() + size_of::<Value<'_>>()) * 3 / 2;
        size_of::<List>() + self.values.len() * ENTRY_BYTES + self.text_bytes
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.cut.is_some());
        if let Some(cut) = &self.cut {
            cut.encode(out);
        }
        put_unsigned(out, self.values.len() as u64);
        for ((rank, _), value) in &self.values {
            rank.encode(out);
            kept::encode(Some(value), out);
        }
    }

    pub fn decode(
        limit: u32,
        order: Option<Order>,
        reader: &mut Reader<'_>,
    ) -> Result<List, CodecError> {
        let mut list = List::new(limit, order);
        if reader.bool()? {
            list.cut = Some(Rank::decode(order, reader)?);
        }
        for _ in 0..reader.count()? {
            let rank = Rank::decode(order, reader)?;
            let value = kept::decode(reader)?.unwrap_or(Value::Null);
            if list.cut.as_ref().is_some_and(|cut| *cut < rank) {
                return Err(reader.invalid("a value behind the end of its list"));
            }
            list.insert(rank, value);
        }
        Ok(list)
    }
}

impl Rank {
    fn text_bytes(&self) -> usize {
        self.by.as_ref().map_or(0, |by| by.1.payload_bytes())
    }

    fn heap_bytes(&self) -> usize {
        self.by
            .as_ref()
            .map_or(0, |_| size_of::<By>() + self.text_bytes())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.position.encode(out);
        if let Some(by) = &self.by {
            kept::encode(Some(&by.1), out);
        }
    }

    fn decode(order: Option<Order>, reader: &mut Reader<'_>) -> Result<Rank, CodecError> {
        let position = Position::decode(reader)?;
        let by = match order {
            Some(order) => Some(Box::new(By(
                order,
                kept::decode(reader)?.unwrap_or(Value::Null),
            ))),
            None => None,
        };
        Ok(Rank { by, position })
    }
}

impl Ord for By {
    fn cmp(&self, other: &By) -> Ordering {
        match self.0 {
            Order::Least => self.1.total_cmp(&other.1),
            Order::Greatest => other.1.total_cmp(&self.1),
        }
    }
}

impl PartialOrd for By {
    fn partial_cmp(&self, other: &By) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for By {
    fn eq(&self, other: &By) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for By {}

/// The length of a value in the list's JSON, with the bracket or comma before it.
fn json_bytes(value: &Value<'_>) -> usize {
    1 + kept::json_bytes(value)
}
