//! `unnest`: makes a row of each element of a list.
//!
//! A row is a JSON object with the members of the element, and those of the objects around it that
//! the element lacks. So everything that works on a record works on a row.
//!
//! ```text
//! unnest: a.b   {"x":1,"a":[{"y":2,"b":[{"z":3},{"x":4}]}]}  ->  {"x":1,"y":2,"z":3} {"y":2,"x":4}
//! ```
//!
//! The name of a list means its current element, so `a.y` and `b.z` work too. A row has such a
//! member only if the job reads it, or if the element is no object. A single value in the place of
//! a list counts as its only element.

use std::borrow::Cow;
use std::collections::HashSet;

use super::{BYTES_MAX, ROWS_MAX, TOO_MANY_ROWS, Unread, json_of};
use crate::formats::decode::{
    Decoder, PLAIN_FIELD, PathStep, Projection, Schemas, check_listable, children,
};
use crate::formats::source::Source;
use crate::types::value::write_json_string;

/// See the top of this file.
#[derive(Clone, Debug)]
pub(super) struct Unnest {
    decoder: Decoder,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    name: String,
    /// The name as it stands between the quotes in JSON.
    escaped: String,
    /// True if the job reads a path that begins with the name.
    is_read: bool,
}

/// The names and texts of an object's members.
type Members<'t> = Vec<(&'t str, &'t str)>;

/// An element on the way to a row.
struct Level<'t> {
    text: &'t str,
    /// Without the next list. `None` if the element is no object.
    members: Option<Members<'t>>,
}

/// The walk through the lists of one record.
struct Walk<'w, 't> {
    steps: &'w [Step],
    /// The record, and then the current element of each list.
    levels: Vec<Level<'t>>,
    rows: Vec<Vec<u8>>,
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
        // Some formats have a second name for a field, but only if it is read.
        let mut of_list = projection.of_same_planner();
        of_list.slot(&Vec::from_iter(
            source.unnest.iter().cloned().map(PathStep::Field),
        ));
        Unnest {
            decoder: Decoder::new(&source.format, of_list, schemas),
            steps: source.unnest.iter().map(step).collect(),
        }
    }

    pub fn rows(&self, value: &[u8]) -> Result<Vec<Vec<u8>>, Unread> {
        let json = json_of(&self.decoder, value)?;
        let json = json.trim();
        check_listable(json.as_bytes()).map_err(|error| error.kind())?;
        let is_whole = self
            .steps
            .first()
            .is_some_and(|step| step.name == PLAIN_FIELD);
        let has_member = || {
            let members = children(json).filter(|_| json.starts_with('{'));
            members
                .iter()
                .flatten()
                .any(|(name, _)| *name == PLAIN_FIELD)
        };
        let json = match (is_whole, json.starts_with('{')) {
            (true, _) if !has_member() => Cow::Owned(format!("{{\"{PLAIN_FIELD}\":{json}}}")),
            (false, false) => return Err("unnest: the record itself is no object".into()),
            _ => Cow::Borrowed(json),
        };
        let mut walk = Walk {
            steps: &self.steps,
            levels: Vec::new(),
            rows: Vec::new(),
            bytes: 0,
        };
        walk.enter(&json)?;
        Ok(walk.rows)
    }
}

impl<'t> Walk<'_, 't> {
    /// Makes the rows of an element.
    fn enter(&mut self, text: &'t str) -> Result<(), Unread> {
        let depth = self.levels.len();
        let mut members = text.starts_with('{').then(|| children(text)).flatten();
        let Some(step) = self.steps.get(depth) else {
            self.levels.push(Level { text, members });
            self.write_row()?;
            self.levels.truncate(depth);
            return Ok(());
        };
        let Some((list, skipped)) = self.take_list(members.as_mut(), step) else {
            // Senders leave out the inner lists that are empty, or that are of another kind.
            return match depth {
                0 => Err(format!("unnest: the record has no field '{}'", step.name).into()),
                _ => Ok(()),
            };
        };
        self.levels.push(Level { text, members });
        self.levels.extend((0..skipped).map(|_| Level {
            text: "{}",
            members: Some(Vec::new()),
        }));
        match list {
            "null" => {}
            list if list.starts_with('[') => {
                for (_, element) in children(list).unwrap_or_default() {
                    self.enter(element)?;
                }
            }
            single => self.enter(single)?,
        }
        self.levels.truncate(depth);
        Ok(())
    }

    /// Removes the member that a step names, and returns its text. If there is none, a key with dots
    /// may stand for this step and some more; their number is returned too.
    fn take_list(
        &self,
        members: Option<&mut Members<'t>>,
        step: &Step,
    ) -> Option<(&'t str, usize)> {
        let (members, mut key) = (members?, step.escaped.clone());
        let mut later = self.steps.iter().skip(self.levels.len() + 1);
        for skipped in 0.. {
            if let Some((_, list)) = members.iter().rfind(|(name, _)| *name == key).copied() {
                members.retain(|(name, _)| *name != key);
                return Some((list, skipped));
            }
            key.extend([".", &later.next()?.escaped]);
        }
        None
    }

    fn write_row(&mut self) -> Result<(), Unread> {
        // From the inside out, so that the first member of a name is the one that counts.
        let mut members: Vec<(&str, Cow<'_, str>)> = Vec::new();
        for (depth, level) in self.levels.iter().enumerate().rev() {
            let own = level.members.iter().flatten().rev();
            members.extend(own.map(|(name, text)| (*name, Cow::Borrowed(*text))));
            let list = depth.checked_sub(1).map(|at| &self.steps[at]);
            if let Some(list) = list.filter(|list| list.is_read || level.members.is_none()) {
                members.push((&list.escaped, self.element(depth)));
            }
        }
        // Members that others hide count too, since they take time.
        self.bytes += members
            .iter()
            .map(|(name, text)| name.len() + text.len() + 4)
            .sum::<usize>();
        if self.rows.len() >= ROWS_MAX || self.bytes > BYTES_MAX {
            return Err(TOO_MANY_ROWS.into());
        }
        let mut names = HashSet::with_capacity_and_hasher(
            members.len(),
            foldhash::fast::RandomState::default(),
        );
        members.retain(|(name, _)| names.insert(*name));
        let row = object(members.iter().rev().map(|(name, text)| (*name, &**text)));
        self.rows.push(row.into_bytes());
        Ok(())
    }

    /// The current element of a list, in which the next list is its current element too.
    fn element(&self, depth: usize) -> Cow<'t, str> {
        let level = &self.levels[depth];
        let Some((members, next)) = level.members.as_ref().zip(self.steps.get(depth)) else {
            return Cow::Borrowed(level.text);
        };
        let inner = self.element(depth + 1);
        Cow::Owned(object(
            members.iter().copied().chain([(&*next.escaped, &*inner)]),
        ))
    }
}

/// A JSON object of members whose names are escaped already.
fn object<'m>(members: impl Iterator<Item = (&'m str, &'m str)>) -> String {
    let mut json = String::from("{");
    for (name, text) in members {
        json.extend([if json.len() > 1 { ",\"" } else { "\"" }, name, "\":", text]);
    }
    json + "}"
}
