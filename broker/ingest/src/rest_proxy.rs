//! The produce request of Confluent's REST Proxy, version 2:
//!
//! ```text
//! {"records": [{"key": …, "value": …, "partition": 1}, …]}
//! ```
//!
//! Each member of a record is optional, and a missing or null value is a tombstone.

use base64::Engine;
use serde_json::value::RawValue;

use crate::batches::{Batcher, Record};
use crate::json::{BASE64, compact, content, members, offset_of, parts, with_least_escapes};
use crate::{Error, text};

/// The limit on records per request, since the response has an entry for each.
const RECORDS_MAX: usize = 100_000;

/// REST Proxy's embedded format: how keys and values are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Embedded {
    /// Any JSON value, which is stored as JSON text. A string keeps its quotes.
    Json,
    /// A string in base64.
    Binary,
}

pub(crate) fn read(body: &str, embedded: Embedded, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let request: &RawValue = serde_json::from_str(body)
        .map_err(|error| Error::Invalid(format!("the body is not valid JSON: {error}")))?;
    let mut lists = members(request.get()).filter(|(name, _)| name == "records");
    let records = match (lists.next(), lists.next()) {
        (Some((_, records)), None) if records.starts_with('[') => records,
        _ => {
            let shape = r#"the body must have the form {"records":[{"value":…},…]}"#;
            return Err(Error::Invalid(shape.to_owned()));
        }
    };
    batcher.keep_order();
    for (index, record) in parts(records).enumerate() {
        if index == RECORDS_MAX {
            return Err(Error::TooLarge(format!(
                "the body has more than {RECORDS_MAX} records; send fewer per request"
            )));
        }
        push(record, embedded, batcher).map_err(|error| {
            let line = text::line_at(body.as_bytes(), offset_of(record, body));
            error.at(format_args!("record {} on line {line}", index + 1))
        })?;
    }
    Ok(())
}

/// True if the start of the body identifies it as a REST Proxy request.
pub(crate) fn resembles(body: &str) -> bool {
    let opens = |text: &'_ str, token: &str| -> Option<usize> {
        let rest = text.trim_ascii_start().strip_prefix(token)?;
        Some(text.len() - rest.len())
    };
    let tokens = ["{", r#""records""#, ":", "[", "{"];
    let record = tokens
        .iter()
        .try_fold(body, |rest, token| rest.get(opens(rest, token)?..));
    let names = [r#""key""#, r#""value""#, r#""partition""#];
    record.is_some_and(|record| names.iter().any(|name| opens(record, name).is_some()))
}

fn push(record: &str, embedded: Embedded, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let invalid = |reason: &str| Error::Invalid(reason.to_owned());
    if !record.starts_with('{') {
        return Err(invalid("is not an object"));
    }
    let (mut key, mut value, mut partition) = (None, None, None);
    for (name, member) in members(record).filter(|(_, member)| *member != "null") {
        let bytes = || match embedded {
            // Normalise the escapes in keys, so that equal keys have equal bytes.
            Embedded::Json if name == "key" => {
                Ok(with_least_escapes(&compact(member)).into_bytes())
            }
            Embedded::Json => Ok(compact(member).into_bytes()),
            Embedded::Binary => Some(member)
                .filter(|member| member.starts_with('"'))
                .and_then(|member| BASE64.decode(&*content(member)).ok())
                .ok_or_else(|| invalid(&format!("has a {name} that is not a base64 string"))),
        };
        match &*name {
            "key" => key = Some(bytes()?),
            "value" => value = Some(bytes()?),
            "partition" => {
                let number = member.parse();
                partition = Some(number.map_err(|_| invalid("has an invalid partition"))?);
            }
            name => {
                let name = &name[..name.floor_char_boundary(100)];
                return Err(invalid(&format!(
                    "has the unknown member {name:?}; expected key, value and partition"
                )));
            }
        }
    }
    batcher.push(&Record {
        key: key.as_deref(),
        value: value.as_deref(),
        partition,
        timestamp: None,
    })
}
