//! JSON as rows: one value a line, an array, or indented values one after the other.

use std::borrow::Cow;
use std::fmt;
use std::io::BufRead;

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess};
use serde_json::value::RawValue;

use super::row::{Cell, Item, Visitor};
use crate::error::{Error, Place, quoted};
use crate::limits::Limits;

pub(super) enum Framing {
    /// JSON Lines. A malformed line does not affect the next one.
    Lines,
    Values,
}

impl Framing {
    /// `None` unless the beginning of a text is JSON.
    pub fn of(head: &[u8]) -> Option<Framing> {
        let lines = head.split(|it| matches!(it, b'\n' | b'\r'));
        let lines = Vec::from_iter(lines.filter(|it| !it.trim_ascii().is_empty()));
        let objects = lines
            .iter()
            .filter(|it| serde_json::from_slice::<Members>(it).is_ok());
        let mut signs = head.iter().filter(|it| !it.is_ascii_whitespace());
        let first = serde_json::Deserializer::from_slice(head)
            .into_iter::<IgnoredAny>()
            .next();
        match (signs.next()?, signs.next()?) {
            (b'[', b'{' | b'[' | b']') => Some(Framing::Values),
            _ if objects.count() * 2 >= lines.len() => Some(Framing::Lines),
            (b'{', b'"' | b'}') => Some(Framing::Values),
            (b'[', _) if first?.is_ok() && head.trim_ascii().ends_with(b"]") => {
                Some(Framing::Values)
            }
            _ => None,
        }
    }
}

/// Passes JSON values to a visitor of rows.
pub(super) struct Objects<'o, 'v> {
    pub unnest: Option<&'o str>,
    pub nested: Option<&'o str>,
    pub visit: &'o mut Visitor<'v>,
}

impl Objects<'_, '_> {
    pub fn add(&mut self, place: Place, json: &str) -> Result<(), Error> {
        let Some(path) = self.unnest else {
            return self.add_row(place, json);
        };
        match member_at(json, path).and_then(|it| serde_json::from_str::<Vec<&RawValue>>(it).ok()) {
            Some(list) => list.iter().try_for_each(|it| self.add_row(place, it.get())),
            None => (self.visit)(place, Item::Bad(format!("has no list {}", quoted(path)))),
        }
    }

    fn add_row(&mut self, place: Place, json: &str) -> Result<(), Error> {
        let members = match json.trim_start().starts_with('{') {
            true => serde_json::from_str::<Members>(json),
            false => serde_json::from_str(json).map(|it| Members(vec![(Name("value".into()), it)])),
        };
        let members = match members {
            Ok(members) => members,
            Err(error) => {
                let error = error.to_string();
                let cause = error.split(" at line ").next().unwrap_or_default();
                return (self.visit)(
                    place,
                    Item::Bad(format!("is not JSON ({cause}): {}", quoted(json))),
                );
            }
        };
        let mut cells = members.cells();
        cells.extend(
            self.nested
                .and_then(|path| Some((path, Cell::Json(member_at(json, path)?)))),
        );
        (self.visit)(place, Item::Row(&cells))
    }
}

/// The value at a path such as `a.b`. A name may have dots too.
fn member_at<'j>(json: &'j str, path: &str) -> Option<&'j str> {
    let Members(members) = serde_json::from_str(json).ok()?;
    members
        .iter()
        .find_map(|(name, value)| match path.strip_prefix(&*name.0)? {
            "" => Some(value.get()),
            rest => member_at(value.get(), rest.strip_prefix('.')?),
        })
}

/// Splits a text at the ends of its values, and of the elements of its arrays. Only one is in
/// memory, also if the text is one line.
pub(super) fn read_values(
    mut text: impl BufRead,
    limits: Limits,
    objects: &mut Objects<'_, '_>,
) -> Result<(), Error> {
    let (mut value, mut line, mut first_line) = (Vec::new(), 1, 1);
    let (mut depth, mut is_in_array, mut is_in_string, mut is_escaped) =
        (0_usize, false, false, false);
    while let chunk @ [_, ..] = text.fill_buf()? {
        for &byte in chunk {
            line += u64::from(byte == b'\n');
            if value.is_empty() {
                first_line = line;
            }
            let (mut is_kept, mut is_end) = (true, false);
            match byte {
                _ if is_in_string => {
                    is_in_string = is_escaped || byte != b'"';
                    is_escaped = !is_escaped && byte == b'\\';
                }
                b'"' => is_in_string = true,
                // One blank keeps `1 2` from becoming a number.
                b' ' | b'\t' | b'\r' | b'\n' => {
                    value.extend(value.last().is_some_and(u8::is_ascii_digit).then_some(b' '));
                    continue;
                }
                b'[' if depth == 0 && !is_in_array => (is_in_array, is_kept) = (true, false),
                b',' | b']' if depth == 0 => {
                    (is_in_array, is_kept, is_end) = (is_in_array && byte == b',', false, true)
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => (is_end, depth) = (depth <= 1, depth.saturating_sub(1)),
                _ => {}
            }
            value.extend(is_kept.then_some(byte));
            if is_end && !value.is_empty() {
                let place = Place::Line(first_line);
                match str::from_utf8(&value) {
                    Ok(json) => objects.add(place, json)?,
                    Err(_) => (objects.visit)(place, super::row::invalid_text())?,
                }
                value.clear();
            }
        }
        limits.check_row(first_line, value.len())?;
        let length = chunk.len();
        text.consume(length);
    }
    if is_in_array || !value.is_empty() {
        let reason =
            format!("begins JSON that is still open at the end of the file, in line {line}");
        (objects.visit)(Place::Line(first_line), Item::Bad(reason))?;
    }
    Ok(())
}

/// The members of an object, with their values as they are written.
pub(super) struct Members<'j>(Vec<(Name<'j>, &'j RawValue)>);

#[derive(Deserialize)]
struct Name<'j>(#[serde(borrow)] Cow<'j, str>);

impl Members<'_> {
    pub fn cells(&self) -> Vec<(&str, Cell<'_>)> {
        Vec::from_iter(
            self.0
                .iter()
                .map(|(name, value)| (&*name.0, Cell::Json(value.get()))),
        )
    }
}

impl<'j> Deserialize<'j> for Members<'j> {
    fn deserialize<D: Deserializer<'j>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_map(Members(Vec::new()))
    }
}

impl<'j> serde::de::Visitor<'j> for Members<'j> {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
