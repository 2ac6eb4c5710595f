//! Reads JSON lines, and the variants that clients send instead: pretty-printed objects,
//! concatenated objects (`curl -d` removes line breaks), and one array of objects.
//!
//! A single-line value is stored byte for byte. A multi-line one is stored without its whitespace.

use std::borrow::Cow;

use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::batches::{Batcher, Record};
use crate::json::{compact, content, members, offset_of, parts};
use crate::one_line::object_length;
use crate::{Error, text};

pub(crate) fn read(
    body: &str,
    key: Option<&str>,
    splits_array: bool,
    batcher: &mut Batcher<'_>,
) -> Result<(), Error> {
    let line_of = |part: &str| text::line_at(body.as_bytes(), offset_of(part, body));
    let mut push = |value: &str, is_one_line: bool| {
        let pushed = push(value, is_one_line, key, batcher);
        pushed.map_err(|error| error.at(format_args!("line {}", line_of(value))))
    };
    let whole = body.trim_ascii();
    if whole.is_empty() {
        return Err(Error::Empty);
    }
    let mut rest = body;
    loop {
        // Also skip byte order marks, which remain in mid-body when files are joined with `cat`.
        let next = rest.trim_start_matches([' ', '\t', '\r', '\n', '\u{feff}']);
        if let Some(length) = object_length(next) {
            let object;
            (object, rest) = next.split_at(length);
            push(object, true)?;
            continue;
        }
        let Some(value) = Deserializer::from_str(next).into_iter::<&RawValue>().next() else {
            return Ok(());
        };
        let value = value
            .map_err(|error| malformed(body, next, Some(&error)))?
            .get();
        let is_first = rest.len() == body.len();
        let before = &rest[..rest.len() - next.len()];
        rest = &next[value.len()..];

        let is_only_array = value.starts_with('[') && value.len() == whole.len();
        if splits_array && is_only_array && parts(value).all(|element| element.starts_with('{')) {
            return parts(value).try_for_each(|element| push(element, !element.contains('\n')));
        }
        // Require a non-object to be alone on its line, or text such as `200 404` would pass as
        // JSON.
        let is_alone = || {
            let after = rest.trim_start_matches([' ', '\t']);
            (is_first || before.contains(['\r', '\n']))
                && (after.is_empty() || after.starts_with(['\r', '\n']))
        };
        if !value.starts_with('{') && !is_alone() {
            return Err(malformed(body, value, None));
        }
        push(value, !value.contains('\n'))?;
    }
}

/// Builds the error for the value at the start of `rest`. If `error` is `None`, the problem is that
/// the value shares its line with another.
fn malformed(body: &str, rest: &str, error: Option<&serde_json::Error>) -> Error {
    let start = offset_of(rest, body);
    let line = text::line_at(body.as_bytes(), start);
    let reason = error.map_or("it has more than one value".to_owned(), |error| {
        // The parser's position is relative to the value, so convert it to one in the body.
        let indent = start - body[..start].rfind('\n').map_or(0, |end| end + 1);
        let column = error.column() + if error.line() == 1 { indent } else { 0 };
        let message = error.to_string();
        let cause = message.split(" at line ").next().unwrap_or_default();
        format!(
            "{cause} at line {} column {column}",
            line + error.line() - 1
        )
    });
    let remedy = match rest.starts_with(['{', '[']) {
        true => "",
        false => {
            "; curl sends a file with --data-binary @FILE, and lines of other formats need \
             Content-Type: text/plain"
        }
    };
    Error::Invalid(format!("line {line} is not valid JSON: {reason}{remedy}"))
}

fn push(
    value: &str,
    is_one_line: bool,
    key: Option<&str>,
    batcher: &mut Batcher<'_>,
) -> Result<(), Error> {
    let compacted;
    let value = match is_one_line {
        true => value,
        false => {
            batcher.check_size(value.bytes().filter(u8::is_ascii_graphic).count())?;
            compacted = compact(value);
            &compacted
        }
    };
    batcher.check_size(value.len())?;
    let key = key.map(|path| key_of(value, path)).transpose()?;
    batcher.push(&Record {
        key: key.as_deref().map(str::as_bytes),
        ..Record::of(value.as_bytes())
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

/// The value at a dotted path. As in jobs, a name may contain dots, and the last duplicate wins.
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
