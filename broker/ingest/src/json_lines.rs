//! JSON lines, and what is sent in their place: indented objects, objects with nothing between them
//! (`curl -d` removes line breaks), and one array of objects.
//!
//! A line is stored byte for byte. A value of several lines is stored without its white space.

use std::borrow::Cow;

use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::batches::{Batcher, Record};
use crate::json::{compact, content, members, offset_of, parts};
use crate::{Error, text};

pub(crate) fn read(body: &str, key: Option<&str>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let line_of = |part: &str| text::line_at(body.as_bytes(), offset_of(part, body));
    let mut push = |value: &str| {
        push(value, key, batcher).map_err(|error| error.at(format_args!("line {}", line_of(value))))
    };
    let whole = body.trim_ascii();
    if whole.is_empty() {
        return Err(Error::Empty);
    }
    let mut rest = body;
    for value in Deserializer::from_str(body).into_iter::<&RawValue>() {
        let value = value.map_err(|error| malformed(line_of(rest.trim_ascii_start()), &error))?;
        let value = value.get();
        let (before, after) = rest.split_at(offset_of(value, rest));
        let is_first = rest.len() == body.len();
        rest = &after[value.len()..];

        let is_only_array = value.starts_with('[') && value.len() == whole.len();
        if is_only_array && parts(value).all(|element| element.starts_with('{')) {
            return parts(value).try_for_each(push);
        }
        // Text such as `200 404` is a sequence of JSON values too, but is not meant as one.
        let is_alone = || {
            let after = rest.trim_start_matches([' ', '\t']);
            (is_first || before.contains(['\r', '\n']))
                && (after.is_empty() || after.starts_with(['\r', '\n']))
        };
        if !value.starts_with('{') && !is_alone() {
            return Err(malformed(line_of(value), &"it has more than one value"));
        }
        push(value)?;
    }
    Ok(())
}

fn malformed(line: usize, reason: &dyn std::fmt::Display) -> Error {
    Error::Invalid(format!(
        "line {line} is not valid JSON: {reason}; to store lines as they are, set Content-Type to \
         text/plain"
    ))
}

fn push(value: &str, key: Option<&str>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let key = key.map(|path| key_of(value, path)).transpose()?;
    let value = match value.contains('\n') {
        true => {
            batcher.check_size(value.bytes().filter(u8::is_ascii_graphic).count())?;
            Cow::Owned(compact(value))
        }
        false => Cow::Borrowed(value.as_bytes()),
    };
    batcher.push(&Record {
        key: key.as_deref().map(str::as_bytes),
        ..Record::of(&value)
    })
}

fn key_of<'a>(value: &'a str, path: &str) -> Result<Cow<'a, str>, Error> {
    match field(value, path) {
        None | Some("null") => Err(Error::Invalid(format!("has no {path:?} for its key"))),
        Some(found) if found.starts_with(['{', '[']) => Err(Error::Invalid(format!(
            "has an object or an array at {path:?}; a key must be a string, number or boolean"
        ))),
        Some(found) => Ok(content(found)),
    }
}

/// The value at a path. As in jobs, a name may contain dots, and the last duplicate wins.
fn field<'a>(mut value: &'a str, mut path: &str) -> Option<&'a str> {
    loop {
        let (mut exact, mut below) = (None, None);
        for (name, member) in members(value) {
            match path.strip_prefix(&*name) {
                Some("") => exact = Some(member),
                Some(rest) => below = rest.strip_prefix('.').map(|rest| (member, rest)).or(below),
                None => {}
            }
        }
        if exact.is_some() {
            return exact;
        }
        (value, path) = below?;
    }
}
