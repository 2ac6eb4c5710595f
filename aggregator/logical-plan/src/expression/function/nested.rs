//! Reads and builds arrays and maps, which are represented as JSON text.

use std::borrow::{Borrow, Cow};

use indexmap::IndexMap;
use streamgauge_common::bounds::ELEMENTS_MAX;
use streamgauge_common::value::{Value, read_number, write_json_string};
use streamgauge_formats::decode::{child_count, children, compact, unescape};

use super::arguments::{Arguments, Fallible, Outcome};

/// The entries of a map in order. A repeated key keeps its first position and its last value.
pub type Entries<'v> = IndexMap<Cow<'v, str>, Value<'v>>;

impl<'c> Arguments<'c, '_> {
    /// Reads the elements of an array argument, which may also be a JSON string.
    pub fn elements(&self, at: usize) -> Fallible<Vec<Value<'c>>> {
        let children = self.children(at, '[', "an array")?.into_iter();
        Ok(children.map(|(_, json)| value_of(json)).collect())
    }

    /// Reads the members of an object argument, which may also be a JSON string.
    pub fn entries(&self, at: usize) -> Fallible<Entries<'c>> {
        let children = self.children(at, '{', "an object")?.into_iter();
        let entries = children.map(|(name, json)| (unescaped(name), value_of(json)));
        Ok(entries.collect())
    }

    fn children(&self, at: usize, bracket: char, kind: &str) -> Fallible<Vec<(&'c str, &'c str)>> {
        let json = json_of(self.value(at)).filter(|json| json.starts_with(bracket));
        let json = json.ok_or_else(|| self.wrong_type(at, kind))?;
        if json.len() > ELEMENTS_MAX {
            self.check_elements(child_count(json).unwrap_or(0))?;
        }
        children(json).ok_or_else(|| self.wrong_type(at, kind))
    }

    pub(super) fn check_elements(&self, count: usize) -> Fallible<()> {
        match count <= ELEMENTS_MAX {
            true => Ok(()),
            false => Err(self.error(format!("takes at most {ELEMENTS_MAX} elements"))),
        }
    }

    /// Builds an array, within the bound of [`Arguments::check_growth`].
    pub fn array<'v>(
        &self,
        elements: impl IntoIterator<Item = impl Borrow<Value<'v>>>,
    ) -> Outcome<'static> {
        let mut json = String::from("[");
        for element in elements {
            json.extend((json.len() > 1).then_some(','));
            self.append_json(&mut json, element.borrow())?;
        }
        self.append(&mut json, "]")?;
        Ok(Value::List(json.into()))
    }

    /// Builds an object, within the bound of [`Arguments::check_growth`].
    pub fn object(&self, entries: &Entries<'_>) -> Outcome<'static> {
        let mut json = String::from("{");
        for (key, value) in entries {
            json.extend((json.len() > 1).then_some(','));
            write_json_string(key, &mut json);
            json.push(':');
            self.append_json(&mut json, value)?;
        }
        self.append(&mut json, "}")?;
        Ok(Value::Object(json.into()))
    }

    /// Appends a value without white space, so that equal results have equal texts.
    pub(super) fn append_json(&self, json: &mut String, value: &Value<'_>) -> Fallible<()> {
        compacted(value).write_json(json);
        self.check_growth(json.len())
    }
}

/// The JSON text of an array or object, or of a string that starts like one. Otherwise `None`.
pub(super) fn json_of<'v>(value: &'v Value<'_>) -> Option<&'v str> {
    let (Value::String(json) | Value::List(json) | Value::Object(json)) = value else {
        return None;
    };
    Some(json.trim_start_matches([' ', '\t', '\r', '\n']))
        .filter(|json| json.starts_with(['[', '{']))
}

/// Normalises a value to the form that it has when read back from an array.
pub(super) fn as_element<'v>(value: &'v Value<'_>) -> Value<'v> {
    match value {
        Value::Double(_) | Value::Timestamp(_) | Value::Bytes(_) => {
            value_of(&value.to_json()).into_owned()
        }
        other => compacted(other),
    }
}

/// Removes the white space from an array or object, as for elements. Other values are unchanged.
fn compacted<'v>(value: &'v Value<'_>) -> Value<'v> {
    match value {
        Value::List(json) | Value::Object(json) => value_of(json),
        other => other.reborrow(),
    }
}

/// Converts JSON that the scanner has validated to a value. NaN and numbers outside the range of a
/// double become strings.
pub fn value_of(json: &str) -> Value<'_> {
    if let Some(quoted) = json.strip_prefix('"') {
        return Value::String(unescaped(quoted.strip_suffix('"').unwrap_or(quoted)));
    }
    match json {
        "null" => Value::Null,
        "true" | "false" => Value::Bool(json == "true"),
        _ if json.starts_with(['[', '{']) => Value::of_nested(compact(json.as_bytes()).into()),
        _ => read_number(json).unwrap_or(Value::String(json.into())),
    }
}

pub fn unescaped(raw: &str) -> Cow<'_, str> {
    match raw.contains('\\') {
        true => Cow::Owned(unescape(raw)),
        false => Cow::Borrowed(raw),
    }
}
