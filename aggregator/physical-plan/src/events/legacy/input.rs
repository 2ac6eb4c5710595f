//! Turns the records of a flow's topics into events.
//!
//! ```text
//! of a stream   its columns
//! of a table    flags u8 (1 has a value, 2 its time is a substitute) | key bytes | columns
//! ```

use streamgauge_common::codec::{CodecError, Reader, put_bytes};
use streamgauge_common::fault::Fault;
use streamgauge_formats::decode::reading::Reading;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_formats::decode::{Row, path_text};
use streamgauge_formats::format::Format;
use streamgauge_protocol::batch::RecordRef;

use super::{Columns, Flow, Input, Sink, split_source};
use crate::events::Scratch;
use crate::events::input::InputColumn;

const HAS_VALUE: u8 = 1;
const HAS_SUBSTITUTE_TIME: u8 = 2;

/// A decoded event of a table input: the upsert or deletion of one key.
pub struct TableChange<'a> {
    /// The record's key, encoded like a join's key.
    pub key: &'a [u8],
    /// The encoded columns; `None` for a deletion.
    pub columns: Option<&'a [u8]>,
    /// True if the record lacks the job's time field, so its Kafka timestamp is used instead.
    pub has_substitute_time: bool,
}

impl TableChange<'_> {
    pub fn decode(payload: &[u8]) -> Result<TableChange<'_>, CodecError> {
        let mut reader = Reader::new("version of a table", payload);
        let flags = reader.byte()?;
        let key = reader.bytes()?;
        let columns = reader.exact(reader.remaining())?;
        Ok(TableChange {
            key,
            columns: (flags & HAS_VALUE != 0).then_some(columns),
            has_substitute_time: flags & HAS_SUBSTITUTE_TIME != 0,
        })
    }
}

impl Flow {
    /// Decodes a record and appends its event to `out`; see [`Reading::Event`].
    pub fn read<'a>(
        &self,
        source: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Scratch<'a>,
        out: &mut Vec<u8>,
    ) -> Reading {
        self.try_read(source, record, earliest_ms, scratch, out)
            .unwrap_or_else(|unread| unread.0)
    }

    fn try_read<'a>(
        &self,
        source: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Scratch<'a>,
        out: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        let (number, partition) = split_source(source);
        let Scratch {
            rows,
            part,
            decoded,
            ..
        } = scratch;
        *decoded = None;
        rows.resize_with(self.inputs.len(), Row::new);
        let (input, row) = self
            .inputs
            .get(number)
            .zip(rows.get_mut(number))
            .ok_or("the job has no such input")?;
        part.clear();
        let is_deletion = match input.decode(partition, record, row) {
            Ok(()) => false,
            Err(_) if input.is_table && record.value.is_none() => true,
            // Connect's older tombstones are envelopes with a null payload.
            Err(Unread(Reading::Skipped))
                if input.is_table && input.source.format == Format::ConnectJson =>
            {
                true
            }
            Err(unread) => return Err(unread),
        };
        *decoded = (!is_deletion).then_some(number);
        if input.is_table {
            let row = (!is_deletion).then_some(&*row);
            return input.read_version(record, row, part, out);
        }
        let event_time = input.event_time.read(row, earliest_ms)?;
        if !self.is_partitioned() && input.filter.is_empty() {
            input.put_columns(row, event_time, out)?;
            return Ok(Reading::Event {
                event_time,
                key_bytes: 0,
            });
        }
        input.put_columns(row, event_time, part)?;
        let mut columns = Columns::new(self);
        columns.load(input.slots(), part);
        columns.row.bad_values_are_null = row.bad_values_are_null;
        let event = self.event(input, &columns, part, event_time, out);
        row.bad_values
            .set(row.bad_values.get() + columns.row.bad_values.take());
        event
    }

    /// Filters a record of a stream, and appends its event. `part` is the encoding of its columns.
    fn event(
        &self,
        input: &Input,
        columns: &Columns<'_>,
        part: &[u8],
        event_time: i64,
        out: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        if !input.filter.hold(&columns.row, "where")? {
            return Ok(Reading::Filtered { event_time });
        }
        if let (Sink::Pattern(pattern), true) = (&self.sink, self.is_partitioned()) {
            out.extend(pattern.key_of(&columns.row, |slot| columns.text(slot))?);
        }
        let key_bytes = out.len();
        out.extend_from_slice(part);
        Ok(Reading::Event {
            event_time,
            key_bytes,
        })
    }
}

impl Input {
    /// The slots of the columns that are fields, with their names.
    pub(super) fn field_names(&self) -> impl Iterator<Item = (usize, String)> {
        let input = self.source.alias.as_ref().unwrap_or(&self.source.topic);
        self.columns
            .iter()
            .filter_map(move |(slot, column)| match column {
                InputColumn::Field { path, .. } => {
                    Some((*slot, format!("{input}.{}", path_text(path))))
                }
                _ => None,
            })
    }

    /// Appends the event of a table record. `row` is `None` for a deletion.
    fn read_version(
        &self,
        record: &RecordRef<'_>,
        row: Option<&Row<'_>>,
        key: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        self.put_key(record.key.ok_or(Fault::NoTableKey.text())?, key)?;
        let (mut flags, mut event_time) = (0, record.timestamp);
        if let Some(row) = row {
            let is_substitute;
            (event_time, is_substitute) = self.version_time(row)?;
            flags = HAS_VALUE | (u8::from(is_substitute) * HAS_SUBSTITUTE_TIME);
        }
        out.push(flags);
        put_bytes(out, key);
        if let Some(row) = row {
            self.put_columns(row, event_time, out)?;
        }
        Ok(Reading::Event {
            event_time,
            key_bytes: 0,
        })
    }
}
