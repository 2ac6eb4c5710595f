//! Reads JSON as rows: JSON Lines, an array, or a sequence of pretty-printed values.

use std::borrow::Cow;
use std::fmt;
use std::io::BufRead;

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess};
use serde_json::value::RawValue;
use streamgauge_formats::decode::Outline;

use super::row::{Cell, Item, Visitor};
use crate::error::{Error, Place, quoted};
use crate::limits::Limits;

pub(super) enum Framing {
    /// JSON Lines. A malformed line does not affect the next one.
    Lines,
    Values,
}

impl Framing {
    /// Detects the framing from the start of a file. `None` if it does not look like JSON.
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

/// Converts JSON values to rows and passes them to a visitor.
pub(super) struct Objects<'o, 'v> {
    pub unnest: Option<&'o str>,
    pub nested: Option<&'o str>,
    pub visit: &'o mut Visitor<'v>,
}

impl<'o> Objects<'o, '_> {
    pub fn add(&mut self, place: Place, json: &str) -> Result<(), Error> {
        match self.unnest {
            Some(path) => self.add_list(place, path, member_at(json, path)),
            None => self.add_row(place, json),
        }
    }

    /// Like [`Objects::add`], for an object that is already split into its members.
    pub fn add_cells<'c>(&mut self, place: Place, cells: &mut Cells<'c>) -> Result<(), Error>
    where
        'o: 'c,
    {
        match self.unnest {
            Some(path) => self.add_list(place, path, member_in(cells, path)),
            None => self.visit_row(place, cells),
        }
    }

    fn add_list(&mut self, place: Place, path: &str, list: Option<&str>) -> Result<(), Error> {
        match list.and_then(|it| serde_json::from_str::<Vec<&RawValue>>(it).ok()) {
            Some(list) => list.iter().try_for_each(|it| self.add_row(place, it.get())),
            None => (self.visit)(place, Item::Bad(format!("has no list {}", quoted(path)))),
        }
    }

    fn add_row(&mut self, place: Place, json: &str) -> Result<(), Error> {
        // Try the engine's faster scanner first. Serde handles the rest, and describes errors.
        let outline = Outline::of(json, 1).filter(|it| it.is_valid && json.starts_with('{'));
        if let Some(outline) = outline {
            let mut names = Vec::with_capacity(16);
            names.extend(
                outline
                    .root()
                    .children()
                    .map(|it| (it.unescaped_name(), it.text())),
            );
            let cells = names.iter().map(|(name, json)| (&**name, Cell::Json(json)));
            return self.visit_row(place, &mut Vec::from_iter(cells));
        }
        let members = match json.trim_start().starts_with('{') {
            true => serde_json::from_str::<Members>(json),
            false => serde_json::from_str(json).map(|it| Members(vec![(Name("value".into()), it)])),
        };
        match members {
            Ok(members) => self.visit_row(place, &mut members.cells()),
            Err(error) => self.add_invalid(place, json, &error),
        }
    }

    pub fn add_invalid(
        &mut self,
        place: Place,
        json: &str,
        error: &serde_json::Error,
    ) -> Result<(), Error> {
        let error = error.to_string();
        let cause = error.split(" at line ").next().unwrap_or_default();
        let reason = format!("is not JSON ({cause}): {}", quoted(json));
        (self.visit)(place, Item::Bad(reason))
    }

    fn visit_row<'c>(&mut self, place: Place, cells: &mut Cells<'c>) -> Result<(), Error>
    where
        'o: 'c,
    {
        let nested = (self.nested).and_then(|it| Some((it, Cell::Json(member_in(cells, it)?))));
        cells.extend(nested);
        (self.visit)(place, Item::Row(cells))
    }
}

type Cells<'c> = Vec<(&'c str, Cell<'c>)>;

/// The value at a dotted path such as `a.b`. Member names may themselves contain dots.
fn member_in<'j>(cells: &[(&str, Cell<'j>)], path: &str) -> Option<&'j str> {
    cells.iter().find_map(|(name, cell)| {
        let (Cell::Json(json) | Cell::Text(json)) = *cell;
        match path.strip_prefix(name)? {
            "" => Some(json),
            rest => member_at(json, rest.strip_prefix('.')?),
        }
    })
}

fn member_at<'j>(json: &'j str, path: &str) -> Option<&'j str> {
    let Members(members) = serde_json::from_str(json).ok()?;
    let cells = members
        .iter()
        .map(|(name, it)| (&*name.0, Cell::Json(it.get())));
    member_in(&Vec::from_iter(cells), path)
}

/// Reads each top-level value, or each element of a top-level array, as a row. Only one value is in
/// memory at a time, even if the whole text is one line.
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
                // Drop whitespace, but keep a space after a digit so that `1 2` does not become
                // `12`.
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

/// The members of a JSON object, with their values as unparsed JSON text.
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
        json.deserialize_map(Members(Vec::with_capacity(16)))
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
