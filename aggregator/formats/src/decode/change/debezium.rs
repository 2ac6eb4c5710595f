//! Debezium's events: `op`, the rows `before` and `after`, and `source`.

use std::borrow::Cow;

use streamgauge_common::fault::Fault;
use streamgauge_protocol::batch::RecordRef;

use super::{Event, Object, RowChange, elements, log_number, mongodb, text_of};
use crate::decode::rows::Unread;

pub const NO_EVENT: &str = Fault::NoDebeziumEvent.text();

/// The default of the connector's `unavailable.value.placeholder`.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder in other encodings: Base64, hexadecimal, a UUID, and an `hstore` in JSON.
const OTHER_PLACEHOLDERS: [&str; 4] = [
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];
/// An upper bound on the length of the placeholder in any encoding.
const PLACEHOLDER_BYTES_MAX: usize = 2_048;

pub fn read<'j>(event: &Object<'j>) -> Result<Event<'j>, Unread> {
    let source = event.object("source");
    let is_document = source.get("connector") == Some("\"mongodb\"")
        || event.has("updateDescription")
        || ["before", "after"]
            .iter()
            .any(|it| event.text(it).is_some());
    let row = |name| match event.text(name) {
        Some(extended) => mongodb::plain(&extended).map(|json| Some(Cow::Owned(json))),
        None => Ok(event.get(name).map(Cow::Borrowed)),
    };
    let operation = event.text("op").unwrap_or_default();
    let change = match (&*operation, row("after")?) {
        ("c" | "r", Some(after)) => RowChange::Insert(after),
        ("u", Some(after)) => RowChange::Update {
            before: row("before")?,
            after,
        },
        ("u", None) if is_document => {
            let description = event.get("updateDescription");
            RowChange::Patch(description.ok_or(mongodb::NO_CHANGE)?)
        }
        ("d", _) => RowChange::Delete(row("before")?),
        ("t", _) => RowChange::Truncate,
        _ => return Err(NO_EVENT.into()),
    };
    let first_of = |names: [&str; 2]| {
        let found = names.into_iter().find_map(|name| source.text(name));
        found.unwrap_or_default()
    };
    let file = || log_number(&source.text("file")?);
    let log = ["lsn", "ord", "scn"]
        .iter()
        .find_map(|it| source.number(it));
    let in_file = source.number("pos").map(|position| {
        let row = source.number("row").unwrap_or(0);
        position.saturating_mul(1 << 24).saturating_add(row)
    });
    Ok(Event {
        table: [["schema", "db"], ["table", "collection"]].map(first_of),
        order: [time_us(event), time_us(&source), log.or_else(file), in_file]
            .map(Option::unwrap_or_default),
        key_columns: Vec::new(),
        has_row_key: true,
        is_document,
        changes: vec![change],
    })
}

fn time_us(object: &Object<'_>) -> Option<i64> {
    let of_milliseconds = || object.number("ts_ms")?.checked_mul(1000);
    object.number("ts_us").or_else(of_milliseconds)
}

/// True if a column's JSON is Debezium's placeholder for a large value that an update left
/// unchanged.
pub fn is_placeholder(json: &str) -> bool {
    let is_text = |json: &str| {
        text_of(json).is_some_and(|text| {
            let mut others = OTHER_PLACEHOLDERS.iter();
            text == PLACEHOLDER || others.any(|other| other.eq_ignore_ascii_case(&text))
        })
    };
    if !(PLACEHOLDER.len()..=PLACEHOLDER_BYTES_MAX).contains(&json.len()) {
        return false;
    }
    match &elements(json)[..] {
        [] => is_text(json) || Object::of(json).has(PLACEHOLDER),
        [only] => is_text(only),
        // In an array of numbers, the placeholder has one element for each of its bytes.
        numbers => {
            let numbers = numbers
                .iter()
                .map(|it| it.trim_matches('"').parse::<f64>().ok());
            numbers.eq(PLACEHOLDER.bytes().map(|byte| Some(f64::from(byte))))
        }
    }
}

/// The new key in the header of a delete. Debezium sends a primary key change as delete and insert.
pub fn new_key_of<'a>(record: &RecordRef<'a>) -> Option<&'a [u8]> {
    let mut headers = record.headers.map_while(Result::ok);
    headers.find(|it| it.key == "__debezium.newkey")?.value
}
