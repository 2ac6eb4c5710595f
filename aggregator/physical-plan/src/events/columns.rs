//! Builds events from a decoded block: the columnar counterpart of `input.rs`, for typical records.

use std::borrow::Cow;

use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{put_bytes, put_optional_bytes};
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::{Block, Outcome, Wanted};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::expression::{Column, Expression};
use streamgauge_protocol::batch::RecordRef;

use super::input::{InputColumn, put_result};
use super::{Input, Selection};

/// All that combine needs to send the records of a block as events.
pub struct Events<'c> {
    pub block: Block<'c>,
    times: Vec<i64>,
    follows_clock: bool,
    /// The key that selects the internal partition.
    key: Option<Object<'c>>,
    payload: Payload<'c>,
    /// True if a result without its own key is partitioned by the source record's key.
    pub is_by_record_key: bool,
}

enum Payload<'c> {
    Columns(Vec<Column<'c>>),
    /// The result of a stateless job; `None` if the record's value is passed on unchanged.
    Result(Option<Object<'c>>),
}

/// A writer of one JSON object for each record of a block.
struct Object<'c> {
    /// Each member's JSON prefix (separator and name) and its column of values.
    members: Vec<(String, Column<'c>)>,
    text: Vec<u8>,
}

impl Input {
    /// The columns that the input and `filter` read; `None` if whole records must be decoded.
    #[inline]
    pub fn wanted(&self, filter: Option<&Expression>) -> Option<Wanted> {
        let is_whole = |(_, column): &(usize, _)| matches!(column, InputColumn::WholeValue);
        (self.wanted_fields(filter)).filter(|_| !self.columns.iter().any(is_whole))
    }

    /// Like [`Input::wanted`], but ignores a whole-value column, as [`Input::evaluate`] does.
    pub fn wanted_fields(&self, filter: Option<&Expression>) -> Option<Wanted> {
        let projection = self.decoder.projection();
        let has_steps = self.rows.may_split() || self.rows.key.is_some();
        if self.is_table || has_steps || projection.reads_headers() {
            return None;
        }
        let mut has_key = filter.is_some_and(Expression::reads_key);
        if let EventTime::Field { expression, .. } = &self.event_time {
            has_key |= expression.reads_key();
        }
        for (_, column) in &self.columns {
            has_key |= match column {
                InputColumn::KeyField(_) | InputColumn::Element => return None,
                // A clock-based event time depends on earlier records, so a block cannot supply it.
                InputColumn::EventTime if self.event_time.follows_clock() => return None,
                InputColumn::Field { .. } | InputColumn::EventTime | InputColumn::WholeValue => {
                    false
                }
                InputColumn::Own(own) => own.reads_key(),
                InputColumn::RawKey => true,
            };
        }
        Some(Wanted::new(projection, has_key))
    }

    /// Converts a block to events with the input's columns. `filter` reads the records' fields.
    #[inline]
    pub fn read_block<'c>(&self, mut block: Block<'c>, filter: Option<&Expression>) -> Events<'c> {
        let times = self.read_times(&mut block);
        if let Some(filter) = filter {
            filter.filter(&mut block);
        }
        let columns = self.read_columns(&mut block, &times);
        self.events(block, times, None, Payload::Columns(columns))
    }

    /// Converts a block to a stateless job's result events. `filter` reads the records' fields.
    pub(crate) fn select_block<'c>(
        &self,
        mut block: Block<'c>,
        filter: Option<&Expression>,
        selection: &Selection,
    ) -> Events<'c> {
        let times = self.read_times(&mut block);
        if let Some(filter) = filter {
            filter.filter(&mut block);
        }
        let columns = self.read_columns(&mut block, &times);
        let [key, value] = self.over_columns(&columns, &mut block, |block| {
            [&selection.key, &selection.value]
                .map(|members| (!members.is_empty()).then(|| Object::new(members, block)))
        });
        self.events(block, times, key, Payload::Result(value))
    }

    /// Applies the filters to a block, and then `evaluate` to the columns that its events would
    /// have. An expression that reads the whole value is undecided.
    pub fn evaluate<'c, T>(
        &self,
        block: &mut Block<'c>,
        filter: Option<&Expression>,
        evaluate: impl FnOnce(&mut Block<'c>) -> T,
    ) -> T {
        let times = self.read_times(block);
        if let Some(filter) = filter {
            filter.filter(block);
        }
        let columns = self.read_columns(block, &times);
        self.over_columns(&columns, block, |block| {
            for cells in block.fields.iter_mut().filter(|cells| cells.is_empty()) {
                *cells = vec![Cell::UNDECIDED; times.len()].into();
            }
            evaluate(block)
        })
    }

    /// Substitutes `columns` for the block's fields, applies the input's filter, and calls
    /// `evaluate`.
    fn over_columns<'c, T>(
        &self,
        columns: &[Column<'c>],
        block: &mut Block<'c>,
        evaluate: impl FnOnce(&mut Block<'c>) -> T,
    ) -> T {
        let mut by_slot = vec![Column::default(); self.slots().max().map_or(0, |last| last + 1)];
        for (slot, cells) in self.slots().zip(columns) {
            by_slot[slot] = as_in_events(cells, block);
        }
        let of_records = std::mem::replace(&mut block.fields, by_slot);
        for condition in &self.filter.0 {
            condition.filter(block);
        }
        let evaluated = evaluate(block);
        block.fields = of_records;
        evaluated
    }

    fn read_times(&self, block: &mut Block<'_>) -> Vec<i64> {
        self.decoder.convert_block(block);
        self.event_time.read_block(block)
    }

    fn read_columns<'c>(&self, block: &mut Block<'c>, times: &[i64]) -> Vec<Column<'c>> {
        let columns = self.columns.iter().map(|(_, column)| match column {
            InputColumn::Field { slot, .. } => block.fields[*slot].clone(),
            InputColumn::Own(own) => {
                let cells = own.values(block);
                // Leave records with computed text undecided: a field's text must be in the decoded
                // heap.
                block.require(&cells, |cell, _| !cell.is_computed());
                cells
            }
            InputColumn::EventTime => times.iter().map(|it| Cell::of_number(*it, 0)).collect(),
            InputColumn::RawKey => Cow::Borrowed(block.keys),
            InputColumn::WholeValue => Column::default(),
            InputColumn::KeyField(_) | InputColumn::Element => {
                unreachable!("an input with such a column wants none")
            }
        });
        columns.collect()
    }

    fn events<'c>(
        &self,
        mut block: Block<'c>,
        times: Vec<i64>,
        key: Option<Object<'c>>,
        payload: Payload<'c>,
    ) -> Events<'c> {
        if let Payload::Columns(columns) = &payload {
            for cells in columns {
                block.require(cells, |cell, _| cell.is_exact());
            }
        }
        Events {
            block,
            times,
            follows_clock: self.event_time.follows_clock(),
            key,
            payload,
            is_by_record_key: false,
        }
    }
}

/// Returns a column as it would be after encoding in an event. Encoding drops trailing zeros, which
/// affect the scale of a quotient, and may fail before a filter excludes the record.
fn as_in_events<'c>(cells: &Column<'c>, block: &mut Block<'_>) -> Column<'c> {
    block.require(cells, |cell, heaps| {
        let is_long_decimal = || matches!(heaps.value(cell), Some(Value::Decimal(_)));
        cell.is_whole() || cell.is_text() || *cell != Cell::UNDECIDED && !is_long_decimal()
    });
    let has_fraction = |cell: &Cell| matches!(cell.number(), Some((_, 1..)));
    match cells.iter().any(has_fraction) {
        true => cells.iter().map(Cell::normalized).collect(),
        false => cells.clone(),
    }
}

impl<'c> Events<'c> {
    /// The columns of the events; none if the events are results.
    #[inline]
    pub fn columns(&self) -> &[Column<'c>] {
        match &self.payload {
            Payload::Columns(columns) => columns,
            Payload::Result(_) => &[],
        }
    }

    /// The event times. Clock-based ones are raised to `earliest_ms` and never decrease.
    pub fn times(&self, mut earliest_ms: i64) -> Vec<i64> {
        let mut times = self.times.clone();
        for time in times.iter_mut().filter(|_| self.follows_clock) {
            earliest_ms = earliest_ms.max(*time);
            *time = earliest_ms;
        }
        times
    }

    /// The event times; `None` if they are clock-based.
    #[inline]
    pub fn own_times(&self) -> Option<&[i64]> {
        (!self.follows_clock).then_some(&self.times[..])
    }

    /// Like `Plan::read`, for the record at `at`. Returns `None` if the record must be decoded
    /// individually; the contents of `out` are then unspecified.
    #[inline]
    pub fn read<'r>(
        &mut self,
        at: usize,
        record: impl FnOnce() -> RecordRef<'r>,
        record_key: impl FnOnce() -> Option<&'r [u8]>,
        earliest_ms: i64,
        out: &mut Vec<u8>,
    ) -> Option<Reading> {
        let event_time = match self.follows_clock {
            true => self.times[at].max(earliest_ms),
            false => self.times[at],
        };
        match self.block.outcomes[at] {
            Outcome::Counts => {}
            Outcome::Filtered => return Some(Reading::Filtered { event_time }),
            Outcome::Undecided => return None,
        }
        let heaps = &self.block.heaps;
        let key = self.key.as_mut().map(|key| key.write(at, heaps));
        out.extend_from_slice(key.unwrap_or_default());
        let mut key_bytes = out.len();
        match &mut self.payload {
            Payload::Columns(columns) => {
                for cells in columns {
                    heaps.encode_typed(&cells[at], out);
                }
            }
            // A value with invalid JSON needs repair, so the record is decoded individually.
            Payload::Result(None) if self.block.heads[at].has_faults => return None,
            Payload::Result(value) => {
                let value = value.as_mut().map(|value| value.write(at, heaps));
                let has_own_key = key.is_some();
                let key = match key {
                    None => record_key(),
                    own => own,
                };
                if !has_own_key && self.is_by_record_key {
                    out.extend_from_slice(key.unwrap_or_default());
                    key_bytes = out.len();
                }
                match value.filter(|_| !self.block.heads[at].has_headers) {
                    Some(value) => {
                        put_optional_bytes(out, key);
                        put_bytes(out, value);
                    }
                    None => put_result(&record(), key, value, out).ok()?,
                }
            }
        }
        check_row(out.len()).ok()?;
        Some(Reading::Event {
            event_time,
            key_bytes,
        })
    }
}

impl<'c> Object<'c> {
    fn new(members: &[(String, Expression)], block: &mut Block<'c>) -> Object<'c> {
        let members = members.iter().enumerate().map(|(at, (name, expression))| {
            let mut before = String::from(if at == 0 { "" } else { "," });
            write_json_string(name, &mut before);
            before.push(':');
            let cells = expression.values(block);
            block.require(&cells, |cell, _| cell.is_exact());
            (before, cells)
        });
        Object {
            members: members.collect(),
            text: Vec::new(),
        }
    }

    #[inline]
    fn write(&mut self, at: usize, heaps: &Heaps<'_>) -> &[u8] {
        self.text.clear();
        self.text.push(b'{');
        for (before, cells) in &self.members {
            self.text.extend_from_slice(before.as_bytes());
            heaps.write_json(&cells[at], &mut self.text);
        }
        self.text.push(b'}');
        &self.text
    }
}
