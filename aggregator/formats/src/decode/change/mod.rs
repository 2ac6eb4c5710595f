//! The change events of Debezium, Maxwell and Canal, reduced to the changes of rows in plain JSON.

mod debezium;
mod key;
mod mongodb;
mod mysql;

use std::borrow::Cow;
use std::collections::HashMap;

use streamgauge_common::value::write_json_string;

use super::rows::Unread;
use super::{DecodeError, check_listable, children, compact, unescape};
pub use debezium::{NO_EVENT, is_placeholder, new_key_of};
pub use key::KeyDecoder;
pub use mongodb::{id_of as document_id, patched};

/// The program that wrote an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Debezium,
    Maxwell,
    Canal,
}

/// The change event in one record.
#[derive(Debug, Default)]
pub struct Event<'j> {
    /// The schema or database, and the table. Empty if the event does not name them.
    pub table: [Cow<'j, str>; 2],
    /// The event's sort key: the time it was sent, the time in the database, and two numbers for
    /// its position in the database's log. 0 means unknown.
    pub order: [i64; 4],
    /// The columns of the primary key, if the event or its record's key names them.
    pub key_columns: Vec<String>,
    /// True if the record's key identifies the row, rather than the event or its table.
    pub has_row_key: bool,
    /// True for MongoDB, whose later events may be patches.
    pub is_document: bool,
    pub changes: Vec<RowChange<'j>>,
}

/// The change of one row. Rows are JSON objects.
#[derive(Debug)]
pub enum RowChange<'j> {
    Insert(Cow<'j, str>),
    Update {
        before: Option<Cow<'j, str>>,
        after: Cow<'j, str>,
    },
    /// A MongoDB `updateDescription`, which [`patched`] applies.
    Patch(&'j str),
    Delete(Option<Cow<'j, str>>),
    Truncate,
}

impl<'j> Event<'j> {
    /// Parses an event from valid `json`. Canal's strings stay strings in columns with `has_type`.
    pub fn read(
        dialect: Dialect,
        json: &'j str,
        key: Option<&[u8]>,
        has_type: impl Fn(&str) -> bool,
    ) -> Result<Event<'j>, Unread> {
        check_listable(json.as_bytes())?;
        let mut event = Object::of(json);
        if event.has("payload") && !event.has("op") && !event.has("type") {
            event = Object::of(event.get("payload").ok_or(DecodeError::NoData)?);
        }
        match dialect {
            Dialect::Debezium => debezium::read(&event),
            Dialect::Maxwell => mysql::read_maxwell(&event, key),
            Dialect::Canal => mysql::read_canal(&event, has_type),
        }
    }
}

/// The members of a JSON object, each as its name and the JSON text of its value.
#[derive(Debug, Default)]
pub struct Object<'j>(pub Vec<(Cow<'j, str>, Cow<'j, str>)>);

impl<'j> Object<'j> {
    /// Splits a JSON object into its members. Any other value gives an empty object.
    pub fn of(json: &'j str) -> Object<'j> {
        let members = children(json).filter(|_| json.trim_start().starts_with('{'));
        let members = members.into_iter().flatten();
        Object(Vec::from_iter(
            members.map(|(name, value)| (unescaped(name), value.into())),
        ))
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// The JSON text of a member; `None` if it is missing or null, or its value was replaced.
    pub fn get(&self, name: &str) -> Option<&'j str> {
        match self.0.iter().rfind(|(known, _)| known == name)?.1 {
            Cow::Borrowed(value) if value != "null" => Some(value),
            _ => None,
        }
    }

    fn object(&self, name: &str) -> Object<'j> {
        Object::of(self.get(name).unwrap_or_default())
    }

    fn text(&self, name: &str) -> Option<Cow<'j, str>> {
        text_of(self.get(name)?)
    }

    /// A member as a positive integer, which may be quoted.
    fn number(&self, name: &str) -> Option<i64> {
        let number = self.get(name)?.trim_matches('"').parse().ok();
        number.filter(|number| *number > 0)
    }

    fn list(&self, name: &str) -> Vec<&'j str> {
        elements(self.get(name).unwrap_or_default())
    }

    /// Replaces the value of each member that `is_chosen` with the one in `other`, if it has one.
    pub fn take_from(&mut self, other: Object<'j>, is_chosen: impl Fn(&str) -> bool) {
        let mut others = HashMap::<_, _>::from_iter(other.0);
        for (name, value) in self.0.iter_mut().filter(|(name, _)| is_chosen(name)) {
            if let Some(other) = others.remove(&*name) {
                *value = other;
            }
        }
    }

    pub fn to_json(&self) -> String {
        let mut json = String::from('{');
        for (name, value) in &self.0 {
            json.extend((json.len() > 1).then_some(','));
            write_json_string(name, &mut json);
            json.extend([":", value]);
        }
        json + "}"
    }

    /// The object as compact JSON with sorted members, so that equal objects give equal text.
    pub fn into_canonical(mut self) -> String {
        self.0.sort();
        compact(self.to_json().as_bytes())
    }
}

/// The elements of a JSON array as text; empty for any other value.
fn elements(json: &str) -> Vec<&str> {
    let elements = children(json).filter(|_| json.starts_with('['));
    Vec::from_iter(elements.into_iter().flatten().map(|(_, element)| element))
}

/// The unescaped content of a JSON string; `None` for any other value.
fn text_of(json: &str) -> Option<Cow<'_, str>> {
    Some(unescaped(json.strip_prefix('"')?.strip_suffix('"')?))
}

fn unescaped(raw: &str) -> Cow<'_, str> {
    match raw.contains('\\') {
        true => unescape(raw).into(),
        false => raw.into(),
    }
}

/// The number in the name of a binary log, such as `mysql-bin.000012`.
fn log_number(file: &str) -> Option<i64> {
    file.rsplit('.').next()?.parse().ok()
}

/// True for the text of a JSON number, perhaps with leading zeros.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.starts_with(|first: char| first.is_ascii_digit())
        && digits.ends_with(|last: char| last.is_ascii_digit())
        && super::repaired(text.as_bytes()).is_some()
}
