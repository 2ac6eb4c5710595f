//! Turns the records of a tree's topics into events, which combine sends to merge.
//!
//! ```text
//! of a stream      its row
//! with a selection its result; see `events/input.rs`
//! of a changelog   until the end, each: flags u8 | bytes: key bytes, then the row if any
//! of ordered ones  one such upsert | the record's timestamp signed
//! of change events see `changes.rs`
//! flags            1 has a row; for a lookup: 2 its time is a substitute, 4 it fails the filter,
//!                  8 another partition has the original, 16 its change follows a gap
//! ```

use std::borrow::Cow;

use streamgauge_common::codec::{self, CodecError, put_bytes, put_signed, put_written};
use streamgauge_common::fault::Fault;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::change::{Dialect, KeyDecoder};
use streamgauge_formats::decode::columns::{Block, Wanted};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_formats::decode::{DecodeError, Decoder, Field, Row, repaired, text_or_bytes};
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::OuterNames;
use streamgauge_protocol::batch::RecordRef;

use super::changes::{Change, ChangeEvents};
use super::{Edge, Lateness, Loaded, Partials, Tree, View};
use crate::events::{
    Events, Input, Scratch, Selection, failed_in, put_result, split_source, write_object,
};
use crate::plan::StoredKey;

const HAS_ROW: u8 = 1;
const HAS_SUBSTITUTE_TIME: u8 = 2;
const IS_EXCLUDED: u8 = 4;
const IS_COPY: u8 = 8;
const FOLLOWS_GAP: u8 = 16;

/// The field with which Debezium marks a deletion when it flattens its events.
pub(super) const DELETED: &str = "__deleted";

const NO_KEY: &str = Fault::NoUpsertKey.text();
pub(super) const NO_BEFORE: &str = "the Debezium event names no row: declare a PRIMARY KEY, give \
                                    the record a key, or send 'before' (REPLICA IDENTITY FULL)";

/// How the records of an input become rows.
#[derive(Debug)]
pub struct Scan {
    pub filter: Option<Expression>,
    /// See [`Expression::passes`]. The filter may combine several, each guarding those after it.
    pub ends_at_null: bool,
    /// If set, combine sends partial aggregates instead of events.
    pub partials: Option<Partials>,
    pub changes: Changes,
    /// Set if a row is identified by its decoded key instead of the key's bytes.
    pub keys: Option<KeyDecoder>,
    /// True if a changelog's rows have their key appended as the last column.
    pub adds_key: bool,
    /// True for a lookup's table whose record keys are never read. A record without a key is then a
    /// separate row.
    pub has_optional_keys: bool,
    /// True for window results whose keys may omit the window (`key: group`), so that the record
    /// timestamp is added to the key.
    pub has_timestamp_in_key: bool,
    /// True for upserts that become final, and are dropped from state, once the watermark passes.
    pub ends_with_window: bool,
    /// See [`Tree::waits`].
    pub waits: bool,
    pub lateness: Option<Lateness>,
    /// Set if a lookup takes the records as the versions of its table.
    pub view: Option<View>,
    /// True if the keys in the scan's events use the key encoding of the join that looks them up.
    pub has_join_key: bool,
    /// True for a table whose declared watermark a temporal join waits for.
    pub has_table_watermark: bool,
    /// If an ORDER BY chose the time field: the explanation that prefixes errors in reading it.
    pub order_error: Option<String>,
    /// True if a record falls back to its Kafka timestamp when its time field holds no time.
    pub has_optional_time: bool,
    /// The event column that holds the time, if the time may be NULL; see [`Tree::lacks_time`].
    pub nullable_time: Option<usize>,
    pub outer_names: Option<OuterNames>,
    /// See [`streamgauge_logical_plan::logical::Scan::absent_fields`].
    pub absent_fields: Vec<String>,
    /// The slot of [`DELETED`], if the scan interprets that field and the query does not read it.
    pub deleted_slot: Option<usize>,
    pub parent: Edge,
    /// The topic's index among the topics discovered by topic patterns.
    pub discovered: Option<usize>,
}

#[derive(Debug)]
pub enum Changes {
    None,
    Upserts,
    /// Upserts whose keys have a schema. A schema change moves a key to another partition.
    OrderedUpserts,
    Events(Box<ChangeEvents>),
    /// Debezium events with the legacy planner. The input's decoder reads `before` and `after`.
    LegacyDebezium {
        envelope: Box<Decoder>,
        primary_key: Vec<String>,
    },
}

/// One upsert or deletion in a changelog's event.
pub struct Upsert<'a> {
    flags: u8,
    /// The length-prefixed key, and then the row if there is one.
    pub bytes: &'a [u8],
}

impl<'a> Upsert<'a> {
    #[inline]
    pub fn decode(reader: &mut codec::Reader<'a>) -> Result<Upsert<'a>, CodecError> {
        let (flags, bytes) = (reader.byte()?, reader.bytes()?);
        Ok(Upsert { flags, bytes })
    }

    /// Encodes an event with a single upsert. The row's flag is [`Upsert::has_substitute_time`].
    pub fn encode(key: &[u8], row: Option<(&[u8], bool)>) -> Vec<u8> {
        let flags = |(_, is_substitute)| HAS_ROW | (u8::from(is_substitute) * HAS_SUBSTITUTE_TIME);
        let mut event = vec![row.map_or(0, flags)];
        put_written(&mut event, |out| {
            put_bytes(out, key);
            out.extend_from_slice(row.unwrap_or_default().0);
        });
        event
    }

    /// Sets the [`Upsert::follows_gap`] flag on an event from [`Upsert::encode`].
    #[inline]
    pub fn mark_gap(event: &mut [u8]) {
        if let Some(flags) = event.first_mut() {
            *flags |= FOLLOWS_GAP;
        }
    }

    /// True if this version comes from a change event that was read after a gap in its topic.
    pub fn follows_gap(&self) -> bool {
        self.flags & FOLLOWS_GAP != 0
    }

    /// Encodes this upsert without its row. It changes the key's versions in the same way, but no
    /// lookup matches it.
    pub fn without_row(&self, key: &[u8]) -> Vec<u8> {
        let mut event = Upsert::encode(key, None);
        event[0] = self.flags & !HAS_ROW | (u8::from(self.has_row()) * IS_EXCLUDED);
        event
    }

    /// Encodes this upsert as a copy for another partition of a replicated table.
    pub fn copy(&self) -> Vec<u8> {
        let mut event = vec![self.flags | IS_COPY];
        put_bytes(&mut event, self.bytes);
        event
    }

    /// True if another partition has the original, and reports any errors in the row.
    pub fn is_copy(&self) -> bool {
        self.flags & IS_COPY != 0
    }

    pub fn has_row(&self) -> bool {
        self.flags & HAS_ROW != 0
    }

    pub fn is_deletion(&self) -> bool {
        self.flags & (HAS_ROW | IS_EXCLUDED) == 0
    }

    /// True if the Kafka timestamp substitutes for a time field; see [`Input::version_time`].
    pub fn has_substitute_time(&self) -> bool {
        self.flags & HAS_SUBSTITUTE_TIME != 0
    }
}

impl Tree {
    /// True if the event advances its table's watermark. A deletion has no time, so it does not.
    #[inline]
    pub fn moves_table_watermark(&self, source: i32, event: &[u8]) -> bool {
        let scan = self.scans.get(split_source(source).0);
        scan.is_some_and(|scan| {
            scan.has_table_watermark && !(scan.is_changelog() && event.first() == Some(&0))
        })
    }

    /// Decodes and filters a record, and appends its event to `out`; see [`Reading::Event`].
    pub fn read<'a>(
        &self,
        source: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Scratch<'a>,
        out: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        let (number, partition) = split_source(source);
        (scratch.decoded, scratch.is_kept) = (None, None);
        scratch.rows.resize_with(self.inputs.len(), Row::new);
        let (input, scan) = (self.inputs.get(number).zip(self.scans.get(number)))
            .ok_or("the job has no such input")?;
        let reader = Reader {
            input,
            scan,
            partition,
            earliest_ms,
            uses_time: self.selection.is_none(),
        };
        let row = &mut scratch.rows[number];
        row.element = scratch.element;
        let event_time = match &scan.changes {
            Changes::None => {
                input.decode(partition, record, row)?;
                scratch.decoded = Some(number);
                let (event_time, passes) = (reader.event_time(row), reader.passes(row));
                if matches!(passes, Ok(false)) {
                    return Ok(Reading::left_out(
                        event_time.ok().filter(|_| !reader.lacks_time(row)),
                    ));
                }
                let event_time = event_time?;
                passes?;
                if let Some(selection) = &self.selection {
                    scratch.part.clear();
                    input.put_columns(row, event_time, &mut scratch.part)?;
                    let slots = &self.nodes[scan.parent.node].slots[0];
                    let mut columns = Loaded::new(slots.len(), row.bad_values_are_null);
                    columns.load(slots, &scratch.part);
                    // Repair faulty JSON, since the value may be written out as is and must parse.
                    let repaired = record.value.filter(|_| row.has_faults).and_then(repaired);
                    let value = repaired.as_deref().map(str::as_bytes).or(record.value);
                    let record = RecordRef { value, ..*record };
                    let reading = self.select(selection, input, &record, &columns, event_time, out);
                    row.add_counts(&columns.row);
                    return reading;
                }
                input.put_columns(row, event_time, out)?;
                event_time
            }
            Changes::Upserts | Changes::OrderedUpserts => {
                let place = (record.key.is_none() && scan.has_optional_keys)
                    .then(|| format!("\u{1}{partition}:{}", record.offset));
                let raw_key = record.key.or(place.as_ref().map(String::as_bytes));
                let raw_key = raw_key.ok_or(NO_KEY)?;
                let timed = (scan.has_timestamp_in_key && !StoredKey::has_window(raw_key))
                    .then(|| timed_key(raw_key, record.timestamp));
                let raw_key = timed.as_deref().unwrap_or(raw_key);
                let mut key = Cow::<[u8]>::Owned(Vec::new());
                match scan.has_join_key {
                    true => input.put_key(raw_key, key.to_mut())?,
                    false => key = reader.identity(raw_key)?,
                }
                let key: &[u8] = &key;
                let event_time = match input.decode(partition, record, row) {
                    Ok(()) if scan.is_deleted(row) => reader.put_deletion(key, record, out),
                    Ok(()) => {
                        scratch.decoded = Some(number);
                        let (event_time, passes) = reader.put_row([key, raw_key], row, out)?;
                        scratch.is_kept = scan.filter.is_some().then_some(passes);
                        event_time
                    }
                    // Treat an empty value as a deletion: compaction would leave no row for the key
                    // either.
                    Err(_) if matches!(record.value, None | Some(b"" | b"null")) => {
                        reader.put_deletion(key, record, out)
                    }
                    // Connect's older tombstones are envelopes with a null payload.
                    Err(Unread(Reading::Skipped)) if input.source.format == Format::ConnectJson => {
                        reader.put_deletion(key, record, out)
                    }
                    Err(unread) => return Err(unread),
                };
                if matches!(scan.changes, Changes::OrderedUpserts) {
                    put_signed(out, record.timestamp);
                }
                event_time
            }
            Changes::Events(events) => {
                row.fields.clear();
                let event_time = events.read(&reader, record, &mut row.fields, out);
                scratch.decoded = (!row.fields.is_empty()).then_some(number);
                event_time?
            }
            Changes::LegacyDebezium {
                envelope,
                primary_key,
            } => reader.put_change_event(envelope, primary_key, record, out)?,
        };
        Ok(Reading::Event {
            event_time,
            key_bytes: 0,
        })
    }

    /// Appends the key that chooses the partition of a record's result, and then that result.
    fn select(
        &self,
        selection: &Selection,
        input: &Input,
        record: &RecordRef<'_>,
        columns: &Loaded<'_>,
        event_time: i64,
        out: &mut Vec<u8>,
    ) -> Result<Reading, Unread> {
        if !input.filter.hold(&columns.row, "where")? {
            return Ok(Reading::Filtered { event_time });
        }
        let object = |members: &[_]| -> Result<_, String> {
            if members.is_empty() {
                return Ok(None);
            }
            let mut json = String::with_capacity(128);
            write_object(members, &columns.row, |slot| columns.text(slot), &mut json)?;
            Ok(Some(json.into_bytes()))
        };
        let (key, value) = (object(&selection.key)?, object(&selection.value)?);
        let of_record = record.key.filter(|_| !self.is_flat);
        out.extend_from_slice(key.as_deref().or(of_record).unwrap_or_default());
        let key_bytes = out.len();
        put_result(record, key.as_deref(), value.as_deref(), out)?;
        Ok(Reading::Event {
            event_time,
            key_bytes,
        })
    }

    /// Reads a block of records of the input with index `number` into events.
    #[inline]
    pub fn read_block<'c>(&self, number: usize, block: Block<'c>) -> Events<'c> {
        let (input, filter) = (&self.inputs[number], self.scans[number].filter.as_ref());
        let Some(selection) = &self.selection else {
            return input.read_block(block, filter);
        };
        let mut events = input.select_block(block, filter, selection);
        events.is_by_record_key = !self.is_flat;
        events
    }
}

impl Scan {
    pub fn is_changelog(&self) -> bool {
        !matches!(self.changes, Changes::None)
    }

    fn is_deleted(&self, row: &Row<'_>) -> bool {
        match self.deleted_slot.map(|slot| row.field(slot)) {
            Some(Field::Value(Value::Bool(is_deleted))) => *is_deleted,
            Some(Field::Value(Value::String(text))) => text == "true",
            _ => false,
        }
    }

    /// The part of a record's value that the input's decoder reads. A delete event has none.
    pub fn row_in<'v>(&self, value: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        match &self.changes {
            Changes::Events(events) => Some(Cow::Owned(events.first_row(value)?.into_bytes())),
            _ => Some(Cow::Borrowed(value)),
        }
    }

    /// True if one event may change the rows of several keys.
    pub fn has_change_events(&self) -> bool {
        matches!(self.changes, Changes::Events(_))
    }

    /// True if a change may have placeholders instead of large values that are unchanged.
    pub(super) fn has_placeholders(&self) -> bool {
        matches!(&self.changes, Changes::Events(it) if it.dialect == Dialect::Debezium)
    }

    /// True if the scan's events are encoded as [`Change`]s.
    #[inline]
    pub fn has_ordered_changes(&self) -> bool {
        matches!(self.changes, Changes::OrderedUpserts | Changes::Events(_))
    }

    pub fn next_change<'a>(&self, event: &mut codec::Reader<'a>) -> Result<Change<'a>, CodecError> {
        match self.changes {
            Changes::OrderedUpserts => Change::of_upsert(event),
            _ => Change::decode(event),
        }
    }

    /// True if records with different key bytes can change one row, unlike with the legacy planner.
    pub fn decodes_keys(&self) -> bool {
        self.keys.is_some() && !self.has_join_key || self.has_ordered_changes()
    }

    /// True if the scan is eligible for [`Scan::has_join_key`].
    pub(super) fn may_have_join_key(&self) -> bool {
        self.view.is_some() && matches!(self.changes, Changes::Upserts) && !self.adds_key
    }

    /// The columns to read, or `None` if whole records are needed; see [`Input::wanted`].
    pub fn wanted(&self, input: &Input) -> Option<Wanted> {
        input
            .wanted(self.filter.as_ref())
            .filter(|_| !self.is_changelog())
    }
}

/// Wraps a result's JSON key in an object with its timestamp; see [`Scan::has_timestamp_in_key`].
fn timed_key(key: &[u8], timestamp: i64) -> Vec<u8> {
    let mut timed = format!("{{\"timestamp\":{timestamp},\"key\":").into_bytes();
    timed.extend(key.iter().chain(b"}"));
    timed
}

/// Reads one record. Its methods return the event time.
pub struct Reader<'s> {
    pub input: &'s Input,
    pub scan: &'s Scan,
    partition: i32,
    earliest_ms: i64,
    /// False if the job only selects and filters, so that a record needs no timestamp.
    uses_time: bool,
}

impl Reader<'_> {
    fn passes(&self, row: &Row<'_>) -> Result<bool, Unread> {
        let filter = self.scan.filter.as_ref();
        let passes = filter.map(|filter| filter.passes(row, self.scan.ends_at_null));
        Ok(passes.transpose().map_err(failed_in("where"))? != Some(false))
    }

    /// True if the row's time field is NULL and [`Scan::nullable_time`] allows that.
    fn lacks_time(&self, row: &Row<'_>) -> bool {
        match (&self.input.event_time, self.scan.nullable_time) {
            (EventTime::Field { expression, .. }, Some(_)) => {
                expression.is_present(row).is_ok_and(|it| !it)
            }
            _ => false,
        }
    }

    fn event_time(&self, row: &Row<'_>) -> Result<i64, Unread> {
        let read = |time: &EventTime| time.read_if(self.uses_time, row, self.earliest_ms);
        match (read(&self.input.event_time), &self.scan.order_error) {
            (Err(_), _) if self.scan.has_optional_time || self.lacks_time(row) => {
                Ok(read(&EventTime::Record)?)
            }
            (Err(reason), Some(cause)) if self.passes(row).unwrap_or(true) => {
                Err(format!("{cause} ({reason})").into())
            }
            (time, _) => Ok(time?),
        }
    }

    /// The row's event time, and whether it is a substitute; see [`Input::version_time`].
    pub fn row_time(&self, row: &Row<'_>) -> Result<(i64, bool), Unread> {
        match self.scan.view {
            Some(_) => self.input.version_time(row),
            None => Ok((self.event_time(row)?, false)),
        }
    }

    /// Appends a row's upsert to `out`. Returns its event time and whether it passes the filter. A
    /// row that fails the filter deletes the row that it replaces.
    pub fn put_row(
        &self,
        [key, shown_key]: [&[u8]; 2],
        row: &Row<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(i64, bool), Unread> {
        let is_version = self.scan.view.is_some();
        let (event_time, is_substitute) = self.row_time(row)?;
        let (passes, mut outcome) = (self.passes(row)?, Ok(()));
        let flags = match passes {
            true => HAS_ROW,
            false => u8::from(is_version) * IS_EXCLUDED,
        };
        out.push(flags | (u8::from(is_substitute) * HAS_SUBSTITUTE_TIME));
        put_written(out, |out| {
            put_bytes(out, key);
            if passes {
                outcome = self.input.put_columns(row, event_time, out);
            }
            if passes && self.scan.adds_key {
                text_or_bytes(Some(shown_key)).encode(out);
            }
        });
        outcome.map(|()| (event_time, passes))
    }

    pub fn put_deletion(&self, key: &[u8], record: &RecordRef<'_>, out: &mut Vec<u8>) -> i64 {
        out.push(0);
        put_written(out, |out| put_bytes(out, key));
        self.deletion_time(record)
    }

    /// The event time of a deletion, which has no time field. It must not advance a watermark that
    /// is based on the time field of other records.
    pub fn deletion_time(&self, record: &RecordRef<'_>) -> i64 {
        let has_own_time = self.input.is_table || self.scan.ends_with_window;
        match has_own_time || matches!(self.input.event_time, EventTime::Record) {
            true => record.timestamp,
            false => self.earliest_ms.saturating_sub(1).max(0),
        }
    }

    /// Decodes the JSON of a row in place of the record's value.
    pub fn decode_row<'a>(
        &self,
        json: &'a str,
        record: &RecordRef<'a>,
        row: &mut Row<'a>,
    ) -> Result<(), Unread> {
        let value = Some(json.as_bytes());
        (self.input).decode(self.partition, &RecordRef { value, ..*record }, row)
    }

    /// The bytes that identify the row with this record key; see [`Scan::keys`].
    #[inline]
    pub fn identity<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, DecodeError> {
        (self.scan.keys.as_ref()).map_or(Ok(key.into()), |keys| keys.identity(key))
    }
}
