//! JSON path lookups in a JSON string, an object or a list.

use std::borrow::Cow;

use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Locator, PathStep, compact};

use super::nested::value_of;

/// A path in the syntax of SQL/JSON: `$.a.b[0]` or `$['a.b']`. Elements count from 0.
#[derive(Clone, Debug)]
pub struct JsonPath {
    steps: Vec<PathStep>,
    locator: Locator,
}

impl PartialEq for JsonPath {
    fn eq(&self, other: &JsonPath) -> bool {
        self.steps == other.steps
    }
}

impl JsonPath {
    /// Parses a path. The modes `lax` and `strict` are equivalent here: by default, Flink also
    /// returns NULL both for a missing value and for an error.
    pub fn parse(text: &str) -> Result<JsonPath, String> {
        let (mode, mut rest) = text.trim().split_once('$').unwrap_or(("none", ""));
        if !["", "lax", "strict"].contains(&&*mode.trim().to_ascii_lowercase()) {
            return Err("a JSON path begins with $, as in '$.user.id'".to_owned());
        }
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let step;
            (step, rest) = next_step(rest).ok_or_else(|| {
                format!(
                    "the JSON path cannot be read at '{rest}'; its steps are .name, ['name'] and \
                     [0], without wildcards or filters"
                )
            })?;
            steps.push(step);
        }
        let locator = Locator::new(&steps);
        Ok(JsonPath { steps, locator })
    }

    /// The scalar at the path, as text.
    pub fn scalar(&self, document: &Value<'_>) -> Value<'static> {
        let text = self.find(document).and_then(|json| match json.as_bytes() {
            [b'{' | b'[', ..] | b"null" => None,
            [b'"', ..] => serde_json::from_str(&json).ok(),
            _ => Some(json),
        });
        text.map_or(Value::Null, |text| Value::String(Cow::Owned(text)))
    }

    /// The value at the path.
    pub fn value(&self, document: &Value<'_>) -> Value<'static> {
        self.find(document)
            .map_or(Value::Null, |json| value_of(&json).into_owned())
    }

    /// The value at the path as text: a string without quotes, or other JSON. `null` gives NULL.
    pub fn text(&self, document: &Value<'_>) -> Value<'static> {
        match self.find(document).filter(|json| json != "null") {
            Some(json) if json.starts_with('"') => value_of(&json).into_owned(),
            other => other.map_or(Value::Null, |json| Value::String(json.into())),
        }
    }

    /// The object or the list at the path.
    pub fn nested(&self, document: &Value<'_>) -> Value<'static> {
        match self.find(document) {
            Some(json) if json.starts_with(['[', '{']) => Value::of_nested(json.into()),
            _ => Value::Null,
        }
    }

    /// True if the path leads to a value other than `null`.
    pub fn exists(&self, document: &Value<'_>) -> bool {
        self.find(document).is_some_and(|json| json != "null")
    }

    fn find(&self, document: &Value<'_>) -> Option<String> {
        let (Value::String(json) | Value::List(json) | Value::Object(json)) = document else {
            return None;
        };
        Some(compact(self.locator.find(json, &self.steps)?.as_bytes()))
    }
}

/// Parses the first step of a path, and returns it with the rest of the path.
fn next_step(path: &str) -> Option<(PathStep, &str)> {
    if let Some(inside) = path.strip_prefix(".[").or(path.strip_prefix('[')) {
        let inside = inside.trim_start();
        if let Some((name, rest)) = quoted(inside) {
            return Some((name, rest.trim_start().strip_prefix(']')?));
        }
        let (index, rest) = inside.split_once(']')?;
        let index: u32 = index.trim().parse().ok()?;
        return Some((PathStep::Element(index.checked_add(1)?), rest));
    }
    let rest = path.strip_prefix('.')?;
    quoted(rest).or_else(|| {
        let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
        let is_name = !name.is_empty() && !name.contains(['*', '(', '?', ' ']);
        is_name.then(|| (PathStep::Field(name.to_owned()), rest))
    })
}

pub fn quoted(text: &str) -> Option<(PathStep, &str)> {
    let quote = text.chars().next().filter(|first| "'\"".contains(*first))?;
    let (name, rest) = text.strip_prefix(quote)?.split_once(quote)?;
    Some((PathStep::Field(name.to_owned()), rest))
}
