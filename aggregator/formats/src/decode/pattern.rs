//! Reads a line of text by a regular expression. Its named groups are the fields.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use streamgauge_common::fault::Fault;
use streamgauge_common::regexp::{Regex, for_format};
use streamgauge_common::value::{Value, write_json_string};

use super::binary::Slots;
use super::csv::Column;
use super::lines::{BYTE_ORDER_MARK, Framing, text_of, without_line_breaks};
use super::{DecodeError, Field, Projection};
use crate::format::{CsvType, LinePattern};

const NO_MATCH: &str = Fault::NoMatch.text();

#[derive(Clone, Debug)]
pub struct Reader {
    /// `None` if the pattern is invalid. The parser refuses such a declaration.
    regex: Option<Arc<Regex>>,
    framing: Option<Framing>,
    /// The named groups, each with its capture index in the pattern.
    groups: Vec<(Column, Option<usize>)>,
}

impl Reader {
    pub fn new(LinePattern { pattern, groups }: &LinePattern, projection: &Projection) -> Reader {
        let regex = shared(pattern);
        let numbered = |group: Column| {
            let mut names = regex.iter().flat_map(|it| it.capture_names());
            let number = names.position(|it| it == Some(&group.name));
            (group, number)
        };
        let groups = Column::all(groups.iter().map(Some), projection).into_iter();
        Reader {
            framing: Framing::of_pattern(pattern),
            groups: groups.map(numbered).collect(),
            regex,
        }
    }

    pub fn names(&self) -> Vec<&str> {
        self.groups.iter().map(|(group, _)| &*group.name).collect()
    }

    /// Decodes a line into `slots`. Returns the number of bad values, and the reason for one of
    /// them. A bad value is an error unless `bad_values_are_null` is set, or only aggregates read
    /// it.
    pub fn read<'a>(
        &self,
        value: &'a [u8],
        bad_values_are_null: bool,
        mut slots: Slots<'a, '_>,
    ) -> Result<(u64, &'static str), DecodeError> {
        let (mut bad_values, mut why) = (0, "");
        let mut set = |group: &Column, field: Option<Field<'a>>| {
            for slot in &group.slots {
                match field.clone() {
                    Some(field) => slots.set(*slot, field),
                    None if bad_values_are_null || slots.is_only_aggregated(*slot) => {
                        (bad_values, why) =
                            (bad_values + 1, group.reason(Fault::RegexGroup.text()));
                    }
                    None => return Err(group.reason(Fault::RegexGroup.text())),
                }
            }
            Ok(())
        };
        let read = self.groups.iter().filter(|it| !it.0.slots.is_empty());
        match self.line(value)? {
            Cow::Borrowed(line) => {
                self.visit(line, read, |group, text| set(group, field(group, text)))
            }
            Cow::Owned(line) => self.visit(&line, read, |group, text| {
                set(group, field(group, text).map(Field::into_owned))
            }),
        }?;
        Ok((bad_values, why))
    }

    /// Converts a line to a JSON object. A value that is not of its group's type is written as
    /// text.
    pub fn to_json(&self, value: &[u8]) -> Result<String, DecodeError> {
        let mut json = String::from("{");
        self.visit(&self.line(value)?, self.groups.iter(), |group, text| {
            json.push_str(if json.len() > 1 { "," } else { "" });
            write_json_string(&group.name, &mut json);
            json.push(':');
            let written = field(group, text).and_then(|it| it.write_json(&mut json));
            written.unwrap_or_else(|| write_json_string(text.unwrap_or_default(), &mut json));
            Ok(())
        })?;
        Ok(json + "}")
    }

    fn line<'a>(&self, value: &'a [u8]) -> Result<Cow<'a, str>, DecodeError> {
        let line = without_line_breaks(value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(value));
        match self.framing.is_some_and(|it| it.has_several_rows(line)) {
            true => Err(DecodeError::Unfit(Fault::SeveralLines.text())),
            false if line.trim_ascii().is_empty() => Err(DecodeError::NoData),
            false => Ok(text_of(line)),
        }
    }

    /// Matches `line`, and calls `take` with the text of each of `groups`, or `None` if it has
    /// none.
    fn visit<'g, 't>(
        &self,
        line: &'t str,
        mut groups: impl Iterator<Item = &'g (Column, Option<usize>)>,
        mut take: impl FnMut(&Column, Option<&'t str>) -> Result<(), &'static str>,
    ) -> Result<(), DecodeError> {
        let search = |line| self.regex.as_ref()?.captures_at(line, 0);
        // Retry without trailing white space, which is invisible but keeps `$` from matching.
        let trimmed = Some(line.trim_ascii_end()).filter(|it| it.len() < line.len());
        let Some(found) = search(line).or_else(|| search(trimmed?)) else {
            return Err(match line.starts_with('#') && !line.contains('\n') {
                true => DecodeError::NoData,
                false => DecodeError::Unfit(NO_MATCH),
            });
        };
        let text = |number: Option<usize>| found.get(number?);
        groups
            .try_for_each(|(group, number)| take(group, text(*number)))
            .map_err(DecodeError::Unfit)
    }
}

/// Converts a group's text to the group's type. `None` if the text is not of that type.
fn field<'t>(group: &Column, text: Option<&'t str>) -> Option<Field<'t>> {
    match (text, group.kind) {
        (None, _) => Some(Field::Value(Value::Null)),
        (Some(text), CsvType::Text) => Some(Field::Value(Value::String(text.into()))),
        (Some(text), kind) => super::csv::number_or_boolean(text.trim(), kind),
    }
}

/// Returns the compiled pattern from a global cache. A declaration's budget is charged only once
/// per pattern, so all decoders share it, however many topics and readers a job has. Unused entries
/// are removed when the next pattern is compiled.
fn shared(pattern: &str) -> Option<Arc<Regex>> {
    static IN_USE: Mutex<BTreeMap<String, Weak<Regex>>> = Mutex::new(BTreeMap::new());
    let in_use = || IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(regex) = in_use().get(pattern).and_then(Weak::upgrade) {
        return Some(regex);
    }
    let regex = Arc::new(for_format(pattern)?);
    let mut in_use = in_use();
    in_use.retain(|_, regex| regex.strong_count() > 0);
    in_use.insert(pattern.to_owned(), Arc::downgrade(&regex));
    Some(regex)
}
