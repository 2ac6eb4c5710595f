//! MongoDB's documents, which Debezium sends as strings with Extended JSON, and their patches.

use std::borrow::Cow;

use streamgauge_common::bounds::{ELEMENTS_MAX, check_row};
use streamgauge_common::timestamp::{read_timestamp, timestamp_text};

use super::{Object, elements, is_number, text_of};
use crate::decode::{JSON_DEPTH_MAX, check_listable, compact, repaired};

pub(super) const NO_CHANGE: &str = "the MongoDB event has neither 'after' nor 'updateDescription'; \
                                    set the connector's capture.mode to change_streams_update_full";
const NO_DOCUMENT: &str = "the value is no Debezium event: a row is a text that holds no JSON";
const TOO_LARGE: &str = "the MongoDB update is too large to apply; set the connector's \
                         capture.mode to change_streams_update_full";

/// Each edit of a patch copies its document. This bounds the bytes of all copies.
const COPIED_BYTES_MAX: usize = 256 << 20;

/// Converts Extended JSON to plain JSON. Wrapped numbers become numbers, and ids, times and bytes
/// become strings.
pub fn plain(extended: &str) -> Result<String, &'static str> {
    check_listable(extended.as_bytes()).map_err(|error| error.kind())?;
    let json = repaired(extended.as_bytes()).ok_or(NO_DOCUMENT)?;
    Ok(unwrapped(&compact(json.as_bytes())).into_owned())
}

/// Replaces Extended JSON wrappers recursively. The scanner has already limited the depth.
fn unwrapped(json: &str) -> Cow<'_, str> {
    if json.starts_with('"') || !json.contains("{\"$") {
        return json.into();
    }
    if json.starts_with('[') {
        return array(elements(json).into_iter().map(unwrapped)).into();
    }
    let mut object = Object::of(json);
    if let Some(scalar) = scalar_of(&object) {
        return scalar;
    }
    for (_, value) in &mut object.0 {
        if let Cow::Borrowed(json) = *value {
            *value = unwrapped(json);
        }
    }
    object.to_json().into()
}

fn scalar_of<'j>(wrapper: &Object<'j>) -> Option<Cow<'j, str>> {
    let name = &*wrapper.0.first()?.0;
    let value = wrapper.get(name)?;
    Some(match name {
        "$oid" | "$uuid" | "$symbol" => value.into(),
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => match text_of(value) {
            Some(text) if is_number(&text) => text,
            Some(text) if text.parse::<f64>().is_ok() => "null".into(),
            _ => value.into(),
        },
        "$date" => {
            let time = unwrapped(value);
            let of_text = || read_timestamp(&text_of(&time)?);
            format!(
                "\"{}\"",
                timestamp_text(time.parse().ok().or_else(of_text)?)
            )
            .into()
        }
        "$binary" => Object::of(value).get("base64").unwrap_or(value).into(),
        "$undefined" => "null".into(),
        _ => return None,
    })
}

/// Converts the only field of a record's key, a string of Extended JSON, to the plain `_id`.
pub fn id_of(field: &[u8]) -> Option<String> {
    plain(&text_of(std::str::from_utf8(field).ok()?)?).ok()
}

#[derive(Clone, Copy)]
enum Edit<'j> {
    Set(&'j str),
    Remove,
    /// Shortens an array to this length.
    Truncate(usize),
}

/// Applies an `updateDescription` to those members of a document for which `is_kept` is true.
pub fn patched(
    document: &str,
    description: &str,
    is_kept: impl Fn(&str) -> bool,
) -> Result<String, &'static str> {
    let description = Object::of(description);
    let updated = description.text("updatedFields");
    let updated = updated.or(description.get("updatedFields").map(Cow::Borrowed));
    let updated = plain(updated.as_deref().unwrap_or("{}"))?;
    let updated = Object::of(&updated);
    let truncated = description.list("truncatedArrays").into_iter();
    let truncated = truncated.map(Object::of).filter_map(|array| {
        let size = array.get("size").or(array.get("newSize"))?;
        Some((array.text("field")?, Edit::Truncate(size.parse().ok()?)))
    });
    let set = (updated.0.iter()).map(|(path, value)| (Cow::Borrowed(&**path), Edit::Set(value)));
    let removed = description.list("removedFields").into_iter();
    let removed = removed.filter_map(|path| Some((text_of(path)?, Edit::Remove)));
    let (mut document, mut copied_bytes) = (document.to_owned(), 0);
    for (path, edit) in truncated.chain(set).chain(removed) {
        let path = Vec::from_iter(path.split('.'));
        if !path.first().is_some_and(|member| is_kept(member)) {
            continue;
        }
        copied_bytes += document.len() * path.len();
        if path.len() > JSON_DEPTH_MAX || copied_bytes > COPIED_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        document = edited(&document, &path, edit);
        check_row(document.len())?;
    }
    Ok(document)
}

/// Applies `edit` at `path` in `json`. Within an array, a path step is an index from 0.
fn edited(json: &str, path: &[&str], edit: Edit<'_>) -> String {
    let Some((name, rest)) = path.split_first() else {
        return match edit {
            Edit::Set(value) => value.to_owned(),
            Edit::Remove => "null".to_owned(),
            Edit::Truncate(size) => array(elements(json).into_iter().take(size).map(Cow::from)),
        };
    };
    if let (true, Ok(at @ ..ELEMENTS_MAX)) = (json.starts_with('['), name.parse::<usize>()) {
        let mut elements = Vec::from_iter(elements(json).into_iter().map(Cow::from));
        elements.resize(elements.len().max(at + 1), "null".into());
        elements[at] = edited(&elements[at], rest, edit).into();
        return array(elements.into_iter());
    }
    let mut object = Object::of(json);
    match (object.0.iter().position(|it| it.0 == *name), edit) {
        (Some(at), Edit::Remove) if rest.is_empty() => _ = object.0.remove(at),
        (Some(at), _) => object.0[at].1 = edited(&object.0[at].1, rest, edit).into(),
        (None, Edit::Set(_)) => {
            let value = edited("", rest, edit);
            object.0.push(((*name).into(), value.into()));
        }
        (None, _) => return json.to_owned(),
    }
    object.to_json()
}

fn array<'j>(elements: impl Iterator<Item = Cow<'j, str>>) -> String {
    format!("[{}]", Vec::from_iter(elements).join(","))
}
