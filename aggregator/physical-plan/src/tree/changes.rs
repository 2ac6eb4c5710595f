//! Converts CDC events to row changes, which `stream/operators/change_table` applies.
//!
//! ```text
//! event    until the end, each a change
//! change   has time u8, time signed | order: 5 signed | table bytes | is keyless u8
//!          | is per table u8 | identity bytes | row bytes | action u8, and
//!            0 set       has substitute time u8 | is expendable u8 | document optional bytes
//!                        | names: count, texts
//!            1 patch     text
//!            2 delete    the new identity, optional bytes
//!            3 truncate
//!            4 inherit
//!            5 await     the next identity, optional bytes
//! ```

use std::borrow::Cow;

use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{
    self, CodecError, put_bool, put_bytes, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_common::regexp::Regex;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::change::{
    Dialect, Event, Object, RowChange, document_id, is_placeholder, new_key_of,
};
use streamgauge_formats::decode::rows::Unread;
use streamgauge_formats::decode::{DecodeError, Decoder, Field, Row, compact, text_or_bytes};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_protocol::batch::RecordRef;

use super::Upsert;
use super::scan::{NO_BEFORE, Reader};
use crate::events::tuple::JsonObject;

/// PostgreSQL stores values out of line (TOAST) only in rows above about 2 KB, largest first. So
/// Debezium uses no placeholder for rows and values whose JSON is within these sizes.
const SMALL_ROW_BYTES: usize = 1_024;
const SMALL_VALUE_BYTES: usize = 128;

/// A scan's settings for reading change events. The input's own decoder reads the rows in them.
#[derive(Debug)]
pub struct ChangeEvents {
    pub dialect: Dialect,
    pub envelope: Decoder,
    pub primary_key: Vec<String>,
    /// The columns with a declared type.
    pub typed: Vec<String>,
    /// Patterns for the databases and the tables whose events are included.
    pub included: [Option<Regex>; 2],
    /// The filter that is applied after the changes have been applied to the table.
    pub later_filter: Option<Expression>,
}

/// The change of one row.
#[derive(Clone, Debug, Default)]
pub struct Change<'a> {
    /// The event time; `None` to use that of the event that contains this change.
    pub time: Option<i64>,
    /// The sort key: [`Event::order`], followed by the record's timestamp.
    pub order: [i64; 5],
    pub table: &'a [u8],
    /// True if the identity is the whole row, which the table may hold several times.
    pub is_keyless: bool,
    /// True if rows of different tables may share an identity. False for Debezium: its keys are
    /// unique in their topic, and a row may move from a partitioned table to one of its partitions.
    pub is_per_table: bool,
    pub identity: &'a [u8],
    pub row: &'a [u8],
    pub action: Action<'a>,
}

#[derive(Clone, Debug, Default)]
pub enum Action<'a> {
    Set {
        /// See [`crate::events::Input::version_time`].
        has_substitute_time: bool,
        /// True if the row fails the filter, and has no large value that a later change could omit.
        is_expendable: bool,
        /// The members that the job reads, as JSON. Set if a later change may patch this row.
        document: Option<&'a str>,
        /// The members that keep their previous values. They are NULL in this change's row.
        unchanged: Vec<&'a str>,
    },
    /// A partial update. The change's row has only the columns from the record's key and metadata.
    Patch(&'a str),
    Delete {
        /// Set if an update has changed the primary key.
        new_identity: Option<&'a [u8]>,
    },
    /// A row that another merge task has moved here; see `stream/operators/change_table/moves.rs`.
    Inherit,
    /// Sent by a sequencer to announce a move that a peer will send. `onward` is the identity whose
    /// task awaits this row next.
    Await { onward: Option<&'a [u8]> },
    /// An upsert's deletion, which need not match a row.
    Tombstone,
    #[default]
    Truncate,
}

impl<'a> Change<'a> {
    /// The table within which the identity is unique; empty if it is unique across tables.
    #[inline]
    pub fn scope(&self) -> &'a [u8] {
        if self.is_per_table { self.table } else { &[] }
    }

    /// For a Debezium delete caused by a key change: the identity that inherits its large values.
    pub fn moves_to(&self) -> Option<&'a [u8]> {
        match self.action {
            Action::Delete { new_identity } if !self.is_per_table => new_identity,
            _ => None,
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.time.is_some());
        let numbers = self.time.iter().chain(&self.order);
        numbers.for_each(|number| put_signed(out, *number));
        put_bytes(out, self.table);
        put_bool(out, self.is_keyless);
        put_bool(out, self.is_per_table);
        put_bytes(out, self.identity);
        put_bytes(out, self.row);
        match &self.action {
            Action::Set {
                has_substitute_time,
                is_expendable,
                document,
                unchanged,
            } => {
                out.push(0);
                put_bool(out, *has_substitute_time);
                put_bool(out, *is_expendable);
                put_optional_bytes(out, document.map(str::as_bytes));
                put_unsigned(out, unchanged.len() as u64);
                (unchanged.iter()).for_each(|name| put_bytes(out, name.as_bytes()));
            }
            Action::Patch(description) => {
                out.push(1);
                put_bytes(out, description.as_bytes());
            }
            Action::Delete { new_identity } => {
                out.push(2);
                put_optional_bytes(out, *new_identity);
            }
            Action::Tombstone => unreachable!("upserts have their own encoding"),
            Action::Truncate => out.push(3),
            Action::Inherit => out.push(4),
            Action::Await { onward } => {
                out.push(5);
                put_optional_bytes(out, *onward);
            }
        }
    }

    pub fn decode(reader: &mut codec::Reader<'a>) -> Result<Change<'a>, CodecError> {
        let time = reader.bool()?.then(|| reader.signed()).transpose()?;
        let mut order = [0; 5];
        for number in &mut order {
            *number = reader.signed()?;
        }
        Ok(Change {
            time,
            order,
            table: reader.bytes()?,
            is_keyless: reader.bool()?,
            is_per_table: reader.bool()?,
            identity: reader.bytes()?,
            row: reader.bytes()?,
            action: match reader.byte()? {
                0 => Action::Set {
                    has_substitute_time: reader.bool()?,
                    is_expendable: reader.bool()?,
                    document: (reader.optional_bytes()?).and_then(|it| str::from_utf8(it).ok()),
                    unchanged: Result::from_iter((0..reader.count()?).map(|_| reader.text()))?,
                },
                1 => Action::Patch(reader.text()?),
                2 => Action::Delete {
                    new_identity: reader.optional_bytes()?,
                },
                3 => Action::Truncate,
                4 => Action::Inherit,
                5 => Action::Await {
                    onward: reader.optional_bytes()?,
                },
                other => return Err(reader.unknown(other.into())),
            },
        })
    }

    /// Reads an [`Upsert`] and the record's timestamp after it.
    pub fn of_upsert(reader: &mut codec::Reader<'a>) -> Result<Change<'a>, CodecError> {
        let upsert = Upsert::decode(reader)?;
        let mut parts = codec::Reader::new("upsert", upsert.bytes);
        Ok(Change {
            order: [0, 0, 0, 0, reader.signed()?],
            identity: parts.bytes()?,
            row: parts.exact(parts.remaining())?,
            action: match upsert.has_row() {
                true => Action::Set {
                    has_substitute_time: false,
                    is_expendable: false,
                    document: None,
                    unchanged: Vec::new(),
                },
                false => Action::Tombstone,
            },
            ..Change::default()
        })
    }
}

impl ChangeEvents {
    /// The JSON of the first new row in a record's value.
    pub fn first_row(&self, value: &[u8]) -> Option<String> {
        let json = self.envelope.to_json(value).ok()?;
        let has_type = |name: &str| self.typed.iter().any(|typed| typed == name);
        let event = Event::read(self.dialect, &json, None, has_type).ok()?;
        match event.changes.first().filter(|_| self.includes(&event))? {
            RowChange::Insert(row) | RowChange::Update { after: row, .. } => Some(row.to_string()),
            _ => None,
        }
    }

    fn includes(&self, event: &Event<'_>) -> bool {
        let mut names = self.included.iter().zip(&event.table);
        names.all(|(only, name)| only.iter().all(|it| it.is_match(name)))
    }

    /// Appends the changes of a record, and returns their latest event time. Fills `seen` with a
    /// field for each slot, which is NULL unless one of the new rows has a value there.
    pub fn read(
        &self,
        reader: &Reader<'_>,
        record: &RecordRef<'_>,
        seen: &mut Vec<Field<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<i64, Unread> {
        // Skip tombstones: one follows each delete event, only for log compaction.
        let value = record.value.filter(|it| !it.trim_ascii().is_empty());
        let json = self.envelope.to_json(value.ok_or(DecodeError::NoData)?)?;
        let has_type = |name: &str| self.typed.iter().any(|typed| typed == name);
        let event = Event::read(self.dialect, &json, record.key, has_type)?;
        if !self.includes(&event) || event.changes.is_empty() {
            return Err(DecodeError::NoData.into());
        }
        let ([sent, time, log, in_log], [schema, table]) = (event.order, &event.table);
        let table = match table.is_empty() {
            true => String::new(),
            false => format!("{schema}.{table}"),
        };
        let writer = Writer {
            events: self,
            reader,
            record,
            event: &event,
            common: Change {
                order: [sent, time, log, in_log, record.timestamp],
                table: table.as_bytes(),
                ..Change::default()
            },
        };
        let mut latest = None;
        for change in &event.changes {
            latest = latest.max(writer.put(change, seen, out)?);
            check_row(out.len())?;
        }
        Ok(latest.unwrap_or_else(|| reader.deletion_time(record)))
    }
}

/// Writes the changes of one record.
struct Writer<'w> {
    events: &'w ChangeEvents,
    reader: &'w Reader<'w>,
    record: &'w RecordRef<'w>,
    event: &'w Event<'w>,
    common: Change<'w>,
}

struct Key {
    identity: Vec<u8>,
    is_keyless: bool,
    /// The key as it appears in the row's results.
    shown: Vec<u8>,
}

impl Writer<'_> {
    /// Appends one change. Returns the event time of its new row, if it has one.
    fn put(
        &self,
        change: &RowChange<'_>,
        seen: &mut Vec<Field<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<Option<i64>, Unread> {
        match change {
            RowChange::Insert(row) => return self.put_row(row, None, seen, out).map(Some),
            RowChange::Update { before, after } => {
                let before = Some(before.as_deref());
                return self.put_row(after, before, seen, out).map(Some);
            }
            RowChange::Patch(description) => {
                let (key, mut columns) = (self.key(None)?, Vec::new());
                let mut row = Row::new();
                self.reader.decode_row("{}", self.record, &mut row)?;
                self.reader.input.put_columns(&row, 0, &mut columns)?;
                self.put_change(&key, None, &columns, Action::Patch(description), out);
            }
            RowChange::Delete(row) => {
                let new_key = new_key_of(self.record).map(|key| self.identity_of(key));
                let new_identity = new_key.transpose()?;
                let new_identity = new_identity.as_deref();
                let key = self.key(row.as_deref())?;
                self.put_change(&key, None, &[], Action::Delete { new_identity }, out);
            }
            RowChange::Truncate => self.common.encode(out),
        }
        Ok(None)
    }

    /// Appends an insert or update, and returns its event time. `before` is `Some` for an update,
    /// and `Some(None)` if the update lacks the old row.
    fn put_row(
        &self,
        after: &str,
        before: Option<Option<&str>>,
        seen: &mut Vec<Field<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<i64, Unread> {
        let (Reader { input, scan, .. }, mut json) = (self.reader, Cow::Borrowed(after));
        let (mut key, mut unchanged) = (self.key(Some(after))?, Vec::new());
        if key.is_keyless && before == Some(None) {
            return Err(NO_BEFORE.into());
        }
        let (mut object, before) = (Object::of(after), before.flatten());
        if self.events.dialect == Dialect::Debezium && !self.event.is_document {
            if let Some(before) = before.filter(|_| key.is_keyless) {
                // Fill placeholders from the old row, which is complete for a keyless table.
                let lacking = object.0.iter().filter(|(_, value)| is_placeholder(value));
                let lacking = Vec::from_iter(lacking.map(|(name, _)| name.clone()));
                if !lacking.is_empty() {
                    object.take_from(Object::of(before), |name| {
                        lacking.iter().any(|it| it == name)
                    });
                    json = object.to_json().into();
                    key = self.key(Some(&json))?;
                }
            }
            for (name, value) in &mut object.0 {
                if input.reads_member(name) && is_placeholder(value) {
                    unchanged.push(name.clone());
                    *value = "null".into();
                }
            }
            if !unchanged.is_empty() {
                json = object.to_json().into();
            }
        }
        let (mut row, mut columns) = (Row::new(), Vec::new());
        self.reader.decode_row(&json, self.record, &mut row)?;
        seen.resize_with(row.fields.len(), || Field::Value(Value::Null));
        for (seen, field) in seen.iter_mut().zip(&row.fields) {
            if !matches!(field, Field::Value(Value::Null) | Field::NoContainer(_)) {
                *seen = Field::Object;
            }
        }
        let (time, has_substitute_time) = self.reader.row_time(&row)?;
        input.put_columns(&row, time, &mut columns)?;
        if scan.adds_key {
            text_or_bytes(Some(&key.shown)).encode(&mut columns);
        }
        let old = before.map(|before| self.key(Some(before))).transpose()?;
        if let Some(old) = old.filter(|old| old.is_keyless || old.identity != key.identity) {
            let new_identity = (!unchanged.is_empty()).then_some(&key.identity[..]);
            self.put_change(&old, Some(time), &[], Action::Delete { new_identity }, out);
        }
        let has_large_value = || {
            let mut large = (object.0.iter()).filter(|it| it.1.len() > SMALL_VALUE_BYTES);
            self.events.dialect == Dialect::Debezium
                && after.len() > SMALL_ROW_BYTES
                && large.any(|it| input.reads_member(&it.0))
        };
        let fails = |filter: &Expression| matches!(filter.passes(&row, true), Ok(false));
        let is_expendable = !key.is_keyless
            && !self.event.is_document
            && unchanged.is_empty()
            && self.events.later_filter.as_ref().is_some_and(fails)
            && !has_large_value();
        let document = self.event.is_document.then(|| {
            object.0.retain(|(name, _)| input.reads_member(name));
            object.to_json()
        });
        let action = Action::Set {
            has_substitute_time,
            is_expendable,
            document: document.as_deref(),
            unchanged: unchanged.iter().map(|name| &**name).collect(),
        };
        self.put_change(&key, Some(time), &columns, action, out);
        Ok(time)
    }

    fn put_change(
        &self,
        key: &Key,
        time: Option<i64>,
        row: &[u8],
        action: Action<'_>,
        out: &mut Vec<u8>,
    ) {
        let change = Change {
            time,
            order: self.common.order,
            table: self.common.table,
            is_keyless: key.is_keyless,
            is_per_table: self.events.dialect != Dialect::Debezium,
            identity: &key.identity,
            row,
            action,
        };
        change.encode(out);
    }

    /// Returns a row's key: the first available of a declared primary key, the primary key that the
    /// event names, the record's key, a document's `_id`, and all the row's values.
    fn key(&self, row: Option<&str>) -> Result<Key, Unread> {
        let of_record = self.record.key.filter(|_| self.event.has_row_key);
        let declared = &self.events.primary_key;
        let needs_row =
            of_record.is_none() || !declared.is_empty() || !self.event.key_columns.is_empty();
        let Some(json) = row.filter(|_| needs_row) else {
            let key = of_record.ok_or(NO_BEFORE)?;
            let mut identity = self.identity_of(key)?;
            if self.event.is_document && !declared.is_empty() {
                identity = document_id(&identity).map_or(identity, String::into_bytes);
            }
            return Ok(Key::new(identity, key.to_vec()));
        };
        let mut row = Object::of(json);
        // Ignore case, because Maxwell lower-cases the column names in its keys.
        let in_row = |name: &str| {
            let mut names = row.0.iter().map(|(name, _)| &**name);
            names.find(|own| own.eq_ignore_ascii_case(name))
        };
        let (columns, shown) = match (&declared[..], &self.event.key_columns[..]) {
            ([], []) if self.event.is_document => (in_row("_id").map(|id| vec![id]), None),
            ([], []) => (None, None),
            ([], named) => (named.iter().map(|it| in_row(it)).collect(), of_record),
            (declared, _) => (Some(declared.iter().map(|it| &**it).collect()), None),
        };
        let Some(columns) = columns else {
            // Ignore NULLs: a column that was added later is NULL in the old row of a change.
            row.0.retain(|(_, value)| value != "null");
            return Ok(Key {
                identity: row.into_canonical().into(),
                is_keyless: true,
                shown: compact(json.as_bytes()).into(),
            });
        };
        let mut key = JsonObject::new();
        for name in columns {
            key.member(name).push_str(row.get(name).unwrap_or("null"));
        }
        let key = key.finish();
        let identity = only_field(Object::of(&String::from_utf8_lossy(&key)).into_canonical());
        Ok(Key::new(identity, shown.map_or(key, <[u8]>::to_vec)))
    }

    fn identity_of(&self, key: &[u8]) -> Result<Vec<u8>, Unread> {
        let identity = self.reader.identity(key)?.into_owned();
        Ok(String::from_utf8(identity).map_or_else(|raw| raw.into_bytes(), only_field))
    }
}

impl Key {
    fn new(identity: Vec<u8>, shown: Vec<u8>) -> Key {
        Key {
            identity,
            is_keyless: false,
            shown,
        }
    }
}

/// Reduces a single-field key to that field's value, so that it survives a column rename.
fn only_field(key: String) -> Vec<u8> {
    if let [(_, only)] = &Object::of(&key).0[..] {
        return only.as_bytes().to_vec();
    }
    key.into_bytes()
}
