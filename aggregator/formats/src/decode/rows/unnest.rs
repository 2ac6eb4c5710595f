//! `unnest`: makes a row of each element of a list.
//!
//! A row is a JSON object with the members of the element, plus those members of the enclosing
//! objects that the element lacks. So a row can be processed like any record.
//!
//! ```text
//! unnest: a.b   {"x":1,"a":[{"y":2,"b":[{"z":3},{"x":4}]}]}  ->  {"x":1,"y":2,"z":3} {"y":2,"x":4}
//! ```
//!
//! The name of a list refers to its current element, so `a.y` and `b.z` work too. A row has such a
//! member only if the job reads it, or if the element is not an object. A single value in place of
//! a list is treated as its only element.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;

use streamgauge_common::fault::Fault;
use streamgauge_common::value::write_json_string;

use super::{BYTES_MAX, ROWS_MAX, TOO_MANY_ROWS, Unread, json_of};
use crate::decode::layouts::LOOKAHEAD_BYTES;
use crate::decode::reading::Values;
use crate::decode::{
    Decoder, Outline, PLAIN_FIELD, Part, PathStep, Projection, Schemas, check_listable,
};
use crate::source::Source;

/// Up to this many names are checked for duplicates pairwise, instead of with a hash set.
const COMPARED_NAMES_MAX: usize = 24;

#[derive(Clone, Debug)]
pub struct Unnest {
    decoder: Decoder,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    name: String,
    /// The name with JSON escapes, without quotes.
    escaped: String,
    /// True if the job reads a path that begins with the name.
    is_read: bool,
}

/// One level of the walk: the record, or the current element of a list.
struct Level<'t> {
    text: &'t str,
    /// Its members' range in [`Walk::members`], without the next list. `None` if it is not an
    /// object.
    members: Option<Range<usize>>,
}

/// The walk through the lists of one record.
struct Walk<'t> {
    steps: &'t [Step],
    /// The record, and then the current element of each list.
    levels: Vec<Level<'t>>,
    /// The name and the JSON text of each member of all `levels`.
    members: Vec<(&'t str, &'t str)>,
    /// A reused buffer for the members of a row.
    row: Vec<(&'t str, Cow<'t, str>)>,
    rows: Values<'static>,
    bytes: usize,
}

impl Unnest {
    pub fn new(source: &Source, projection: &Projection, schemas: &Schemas) -> Unnest {
        let step = |name: &String| {
            let mut quoted = String::new();
            write_json_string(name, &mut quoted);
            let first = PathStep::Field(name.clone());
            Step {
                name: name.clone(),
                escaped: quoted[1..quoted.len() - 1].to_owned(),
                is_read: projection
                    .paths
                    .iter()
                    .any(|path| path.first() == Some(&first)),
            }
        };
        // Project the list's path, since some formats output a field's alias only if it is read.
        let mut of_list = projection.of_same_planner();
        of_list.slot(&Vec::from_iter(
            source.unnest.iter().cloned().map(PathStep::Field),
        ));
        Unnest {
            decoder: Decoder::new(&source.format, of_list, schemas),
            steps: source.unnest.iter().map(step).collect(),
        }
    }

    pub fn rows(&self, value: &[u8]) -> Result<Values<'static>, Unread> {
        let check = |json: &'_ str| check_listable(json.as_bytes()).map_err(|it| it.kind());
        let levels = 2 * self.steps.len() + 1;
        let text = simdutf8::basic::from_utf8(value)
            .ok()
            .filter(|_| self.decoder.is_json());
        text.map_or(Ok(()), check)?;
        let converted;
        let record = match text.and_then(|it| Outline::of(it, levels)) {
            Some(record) if record.is_valid => record,
            _ => {
                converted = json_of(&self.decoder, value)?;
                check(&converted)?;
                Outline::of(&converted, levels).ok_or(Fault::NotJson.text())?
            }
        };
        let (root, first) = (record.root(), self.steps.first());
        let is_whole = first.is_some_and(|step| step.name == PLAIN_FIELD);
        if is_whole && root.children().all(|it| it.name() != PLAIN_FIELD) {
            let json = format!("{{\"{PLAIN_FIELD}\":{}}}", root.text());
            return self.walk(
                Outline::of(&json, levels)
                    .ok_or(Fault::NotJson.text())?
                    .root(),
            );
        }
        match root.text().starts_with('{') {
            true => self.walk(root),
            false => Err("unnest: the record itself is no object".into()),
        }
    }

    fn walk<'t>(&'t self, record: Part<'_, 't>) -> Result<Values<'static>, Unread> {
        let mut walk = Walk {
            steps: &self.steps,
            levels: Vec::with_capacity(self.steps.len() + 1),
            members: Vec::with_capacity(16),
            row: Vec::with_capacity(16),
            rows: Values {
                bytes: Vec::with_capacity(3 * record.text().len().min(4096)).into(),
                places: Vec::with_capacity(8),
            },
            bytes: 0,
        };
        walk.enter(record)?;
        // Pad the buffer for the decoder's lookahead, so that the last row takes the fast path too.
        walk.rows.bytes.to_mut().extend([0; LOOKAHEAD_BYTES]);
        Ok(walk.rows)
    }
}

impl<'t> Walk<'t> {
    /// Writes the rows for `element`, recursing into its nested lists.
    fn enter(&mut self, element: Part<'_, 't>) -> Result<(), Unread> {
        let (depth, first, text) = (self.levels.len(), self.members.len(), element.text());
        let list = self.list_in(element);
        // Exclude the list from the members of the rows, even if its name occurs twice.
        let list_name = list.map(|(list, _)| list.name());
        let members = text.starts_with('{').then(|| {
            let all = element.children().map(|it| (it.name(), it.text()));
            self.members
                .extend(all.filter(|it| Some(it.0) != list_name));
            first..self.members.len()
        });
        self.levels.push(Level { text, members });
        match (self.steps.get(depth), list) {
            (None, _) => self.write_row()?,
            (Some(step), None) if depth == 0 => {
                return Err(format!("unnest: the record has no field '{}'", step.name).into());
            }
            // A missing inner list yields no rows: senders omit lists that are empty or of another
            // kind.
            (Some(_), None) => {}
            (Some(_), Some((list, skipped))) => {
                self.levels.extend((0..skipped).map(|_| Level {
                    text: "{}",
                    members: Some(0..0),
                }));
                match list.text().as_bytes() {
                    b"null" => {}
                    [b'[', ..] => list.children().try_for_each(|it| self.enter(it))?,
                    _ => self.enter(list)?,
                }
            }
        }
        self.levels.truncate(depth);
        self.members.truncate(first);
        Ok(())
    }

    /// Finds the list that the next step names in `element`. Falls back to a dotted key that spans
    /// several steps. Also returns the number of extra steps that the key spans.
    fn list_in<'o>(&self, element: Part<'o, 't>) -> Option<(Part<'o, 't>, usize)> {
        let mut steps = self.steps.iter().skip(self.levels.len());
        let mut key = Cow::from(&steps.next()?.escaped);
        element.text().starts_with('{').then_some(())?;
        for skipped in 0.. {
            if let Some(list) = element.children().filter(|it| it.name() == key).last() {
                return Some((list, skipped));
            }
            key.to_mut().extend([".", &steps.next()?.escaped]);
        }
        None
    }

    fn members_of(&self, level: &Level<'t>) -> impl Iterator<Item = (&'t str, &'t str)> {
        let members = &self.members[level.members.clone().unwrap_or_default()];
        members.iter().copied()
    }

    fn write_row(&mut self) -> Result<(), Unread> {
        let mut members = std::mem::take(&mut self.row);
        for (depth, level) in self.levels.iter().enumerate() {
            let list = depth.checked_sub(1).map(|at| &self.steps[at]);
            if let Some(list) = list.filter(|list| list.is_read || level.members.is_none()) {
                members.push((&list.escaped, self.element(depth)));
            }
            members.extend(self.members_of(level).map(|(name, it)| (name, it.into())));
        }
        // Count shadowed members towards the limit too, since they cost time to process.
        let sizes = members.iter().map(|(name, it)| name.len() + it.len() + 4);
        self.bytes += sizes.sum::<usize>();
        if self.rows.places.len() >= ROWS_MAX || self.bytes > BYTES_MAX {
            return Err(TOO_MANY_ROWS.into());
        }
        keep_last_of_each_name(&mut members);
        let row = members.iter().map(|(name, it)| (*name, &**it));
        (self.rows).push(|out| write_object(row, |part| out.extend_from_slice(part.as_bytes())));
        members.clear();
        self.row = members;
        Ok(())
    }

    /// The JSON of the current element at `depth`, with its next list replaced by that list's
    /// current element.
    fn element(&self, depth: usize) -> Cow<'t, str> {
        let level = &self.levels[depth];
        let Some(next) = self.steps.get(depth).filter(|_| level.members.is_some()) else {
            return Cow::Borrowed(level.text);
        };
        let inner = self.element(depth + 1);
        let members = Vec::from_iter(self.members_of(level));
        let members = members.into_iter().chain([(&*next.escaped, &*inner)]);
        let mut json = String::new();
        write_object(members, |part| json.push_str(part));
        Cow::Owned(json)
    }
}

fn keep_last_of_each_name(members: &mut Vec<(&str, Cow<'_, str>)>) {
    let is_same =
        |one: &str, other: &str| one.bytes().next() == other.bytes().next() && one == other;
    let is_repeated = |at: usize| members[..at].iter().any(|it| is_same(it.0, members[at].0));
    if members.len() <= COMPARED_NAMES_MAX && !(1..members.len()).any(is_repeated) {
        return;
    }
    let hasher = foldhash::fast::RandomState::default();
    let mut names = HashSet::with_capacity_and_hasher(members.len(), hasher);
    members.reverse();
    members.retain(|(name, _)| names.insert(*name));
    members.reverse();
}

/// Writes a JSON object of members whose names are escaped already.
#[inline]
fn write_object<'m>(
    members: impl Iterator<Item = (&'m str, &'m str)>,
    mut write: impl FnMut(&str),
) {
    write("{");
    for (at, (name, text)) in members.enumerate() {
        match at {
            0 => write("\""),
            _ => write(",\""),
        }
        write(name);
        write("\":");
        write(text);
    }
    write("}");
}
