//! The state of one group, and its encodings.
//!
//! ```text
//! head             serial unsigned | latest signed | results unsigned | is shown u8 | is due u8
//! in memory        head | packed aggregates
//! in a run         counted memory unsigned | head | accumulators
//! in a snapshot    as `Store` writes a group of aggregate.rs
//! ```

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};
use streamgauge_common::value::Value;

use crate::operators::aggregate::CHANGED;
use crate::operators::operator::Reported;
use crate::state::groups::Packable;
use crate::state::store::Timers;

#[derive(Debug, Default)]
pub struct Total {
    /// The group's sequence number, in order of first rows. Groups are emitted in this order.
    pub serial: u64,
    /// The time of the group's result. 0 if the last aggregate holds that time instead.
    pub latest: i64,
    pub reported: Reported,
    /// True if the group has changed since it was last emitted.
    pub is_due: bool,
    pub aggregates: Aggregates,
}

/// The state layout that all groups share.
#[derive(Debug)]
pub struct Form {
    pub layout: RowLayout,
    /// True if the time of a result is its last aggregate; see `Aggregation::add_latest_timestamp`.
    /// Otherwise the pane of a partial is the instant of its latest record.
    pub has_timestamps: bool,
}

impl Form {
    /// The value to store in [`Total::latest`] for `time`: 0 if an aggregate holds the time.
    pub fn kept_time(&self, time: i64) -> i64 {
        if self.has_timestamps { 0 } else { time }
    }

    /// The time of a group's result.
    pub fn time(&self, latest: i64, accumulators: &[Accumulator]) -> i64 {
        let stamp = accumulators.last().filter(|_| self.has_timestamps);
        match stamp.map(Accumulator::result) {
            Some(Value::Int(time)) => time,
            _ => latest,
        }
    }
}

/// The timers that `aggregate.rs` would set for a group.
pub(super) fn timers(is_due: bool) -> Timers {
    Timers {
        deadline: is_due.then_some(CHANGED),
        expiry: None,
    }
}

impl Total {
    /// Encodes the group as a value in a run. `bytes` is what it contributes to the state size.
    pub fn encode(&self, form: &Form, bytes: usize, out: &mut Vec<u8>) {
        put_unsigned(out, bytes as u64);
        self.put_head(out);
        self.aggregates.encode(&form.layout, out);
    }

    /// Overwrites `self` with what [`Total::encode`] wrote, and returns the stored `bytes`.
    pub fn decode_from(&mut self, form: &Form, value: &[u8]) -> Result<usize, CodecError> {
        let mut reader = Reader::new("stored total", value);
        let bytes = reader.unsigned()? as usize;
        self.read_head(&mut reader)?;
        let accumulators = reader.exact(reader.remaining())?;
        self.aggregates.decode_from(&form.layout, accumulators)?;
        Ok(bytes)
    }

    /// Encodes the group as a snapshot item. `memory` is scratch space for the accumulators.
    pub fn item(&mut self, name: &[u8], form: &Form, memory: &mut Vec<Accumulator>) -> Vec<u8> {
        let (mut item, latest) = (Vec::with_capacity(96), self.latest);
        let time = (self.aggregates).lend(&form.layout, memory, |it| form.time(latest, it));
        let (rows, since, retractables) = (1, 0, 0);
        put_bytes(&mut item, name);
        put_unsigned(&mut item, self.serial);
        put_unsigned(&mut item, rows);
        put_signed(&mut item, time);
        put_signed(&mut item, since);
        put_unsigned(&mut item, self.reported.results.into());
        put_bool(&mut item, self.reported.is_shown);
        timers(self.is_due).encode(&mut item);
        put_unsigned(&mut item, form.layout.places().len() as u64);
        self.aggregates.encode(&form.layout, &mut item);
        item.push(retractables);
        item
    }

    /// Reads what [`Total::item`] wrote. Returns the group's name too.
    pub fn of_item<'i>(item: &'i [u8], form: &Form) -> Result<(&'i [u8], Total), CodecError> {
        let mut reader = Reader::new("snapshot of a total", item);
        let (name, serial) = (reader.bytes()?, reader.unsigned()?);
        let (_rows, latest, _since) = (reader.unsigned()?, reader.signed()?, reader.signed()?);
        let reported = Reported {
            results: reader.unsigned32()?,
            is_shown: reader.bool()?,
        };
        let (timers, _functions) = (Timers::decode(&mut reader)?, reader.unsigned()?);
        let [accumulators @ .., 0] = reader.exact(reader.remaining())? else {
            return Err(reader.invalid("the total has retractions"));
        };
        let total = Total {
            serial,
            latest: form.kept_time(latest),
            reported,
            is_due: timers.deadline.is_some(),
            aggregates: Aggregates::decode(&form.layout, accumulators)?,
        };
        Ok((name, total))
    }

    #[inline]
    fn put_head(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.serial);
        put_signed(out, self.latest);
        put_unsigned(out, self.reported.results.into());
        put_bool(out, self.reported.is_shown);
        put_bool(out, self.is_due);
    }

    #[inline]
    fn read_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        (self.serial, self.latest) = (reader.unsigned()?, reader.signed()?);
        (self.reported.results, self.reported.is_shown) = (reader.unsigned32()?, reader.bool()?);
        self.is_due = reader.bool()?;
        Ok(())
    }
}

impl Packable for Total {
    type Rules = RowLayout;

    fn empty() -> Total {
        Total::default()
    }

    fn reset(&mut self) {
        self.reported = Reported::default();
    }

    fn heap_bytes(&self) -> usize {
        self.aggregates.heap_bytes()
    }

    fn pack(&self, _: &RowLayout, out: &mut Vec<u8>) {
        self.put_head(out);
        self.aggregates.pack(out);
    }

    fn unpack(&mut self, layout: &RowLayout, mut state: Reader<'_>) -> Result<(), CodecError> {
        self.read_head(&mut state)?;
        self.aggregates.unpack_from(layout, &mut state)
    }
}
