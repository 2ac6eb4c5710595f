//! The field `pattern`.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;

use super::{Column, Text};

/// The most steps of a pattern.
pub const STEPS_MAX: usize = 32;
/// The default of `pattern.max_partial_matches`.
pub const PARTIAL_MATCHES_MAX: usize = 1_000;

/// A sequence of events to look for among the records of each key.
#[derive(Clone, Debug)]
pub struct Pattern {
    /// The position of the pattern in its file.
    pub place: Text,
    pub by: Vec<Column>,
    pub sequence: Vec<Step>,
    /// The time limit of a match, measured from its first event (exclusive).
    pub within_ms: Option<i64>,
    /// True if no other events of the key may lie between those of a match.
    pub is_strict: bool,
    pub after_match: AfterMatch<String>,
    pub partial_matches_max: usize,
}

/// A step of a sequence.
#[derive(Clone, Debug)]
pub struct Step {
    pub name: String,
    pub condition: Text,
    /// `None` for a negated step, whose event must not occur.
    pub quantifier: Option<Quantifier>,
}

/// How many events a step matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quantifier {
    pub min: u32,
    /// `u32::MAX` if there is no bound.
    pub max: u32,
    /// True if the step matches as few events as possible.
    pub is_reluctant: bool,
}

impl Quantifier {
    /// Reads what follows a step's name: nothing, `?`, `*`, `+`, `{n}`, `{n,}`, `{,m}` or `{n,m}`.
    /// A further `?` makes it reluctant.
    pub fn parse(text: &str) -> Option<Quantifier> {
        let text: String = text.split_whitespace().collect();
        let reluctant = text.strip_suffix('?').filter(|rest| !rest.is_empty());
        let bound = |text: &str, default| match text {
            "" => Some(default),
            _ => text.parse().ok(),
        };
        let (min, max) = match reluctant.unwrap_or(&text) {
            "" => (1, 1),
            "?" => (0, 1),
            "*" => (0, u32::MAX),
            "+" => (1, u32::MAX),
            braces => {
                let inner = braces.strip_prefix('{')?.strip_suffix('}')?;
                match inner.split_once(',') {
                    Some((min, max)) => (bound(min, 0)?, bound(max, u32::MAX)?),
                    None => (inner.parse().ok()?, inner.parse().ok()?),
                }
            }
        };
        (min <= max && max > 0).then_some(Quantifier {
            min,
            max,
            is_reluctant: reluctant.is_some(),
        })
    }
}

/// The first event with which the next match may begin. `S` names a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterMatch<S> {
    /// The event after the match's last one.
    PastLast,
    /// The event after the match's first one.
    ToNext,
    ToFirst(S),
    ToLast(S),
}

pub fn schema(generator: &mut SchemaGenerator) -> Schema {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let step = json!({
        "type": "object",
        "description": "A step, as `name: condition`.",
        "minProperties": 1,
        "maxProperties": 1,
        "additionalProperties": { "type": ["string", "boolean"] },
    });
    let mut by = super::schema::group_by(generator);
    let description = "The key columns. Default: all records form a single sequence.";
    by.insert("description".into(), description.into());
    json_schema!({
        "type": "object",
        // With `sql`, the query defines the pattern, and only `max_partial_matches` may be set.
        "anyOf": [
            { "required": ["sequence"] },
            { "propertyNames": { "const": "max_partial_matches" } },
        ],
        "additionalProperties": false,
        "properties": {
            "by": by,
            "sequence": {
                "type": "array",
                "minItems": 1,
                "maxItems": STEPS_MAX,
                "items": step,
                "description": "The steps, each as `name: condition`. A name can have a \
                                quantifier (`b+`, `b{3,}`) or the prefix `not`.",
            },
            "within": text("The time limit of a match, measured from its first event (exclusive)."),
            "strict": {
                "type": "boolean",
                "description": "Whether strict contiguity is required: no other event with the \
                                same key may occur within a match. Default: false.",
            },
            "after_match": text(
                "Where the next match can start: `past last` (default), `to next`, \
                 `to first STEP` or `to last STEP`."
            ),
            "max_partial_matches": {
                "type": "integer",
                "minimum": 1,
                "description": "The maximum number of partial matches per key. Default: 1000.",
            },
        },
    })
}
