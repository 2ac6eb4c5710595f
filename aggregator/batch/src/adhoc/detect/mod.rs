//! Detects how a topic is to be read, from a sample of its values.
//!
//! A topic is OTLP if a value at either end of a partition is an export request, and JSON if one
//! begins like an object. Otherwise it has the format in which the jobs' decoders can read most of
//! its lines, or else it is text.

mod csv;
pub mod table;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value};
use streamgauge_formats::decode::{DecodeError, Decoder, PathStep, Projection, Schemas, otlp};
use streamgauge_formats::format::FORMATS;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_sql::computes_with_value;

use super::{AdHoc, scalar};

/// The number of values at each end of a partition that decide whether a topic is JSON.
pub const DECISIVE_VALUES: usize = 20;
/// The maximum number of lines that are tried in each format.
const LINES_MAX: usize = 400;

/// Tests whether a line and its decoded fields are typical of a format, since decoders also accept
/// atypical lines. If two of the `LINE_FORMATS` fit, the first wins.
type IsTypical = fn(&str, &Map<String, Value>) -> bool;
const LINE_FORMATS: [(&str, IsTypical); 5] = [
    ("cri", |_, _| true),
    ("access_log", |_, _| true),
    ("syslog", |_, _| true),
    ("influx", is_point),
    ("logfmt", is_logfmt),
];

/// The detected format of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detection {
    /// The format, as it is written in a job declaration.
    pub format: String,
    /// True if each record is a list of objects, which needs `unnest: value`.
    pub is_list: bool,
    /// For change events: the `changelog` setting that turns them into the table's current rows.
    pub changelog: Option<&'static str>,
    /// True if the lines look like CSV, whose header may be in a partition that the sample lacks.
    pub lacks_header: bool,
    /// Remarks on the format, for the user.
    pub remarks: Vec<String>,
    /// True if a remark describes another interpretation of the data that would change results.
    pub is_ambiguous: bool,
    /// A simpler format that reads the same records without unpacking them, and its fields.
    whole: Option<(&'static str, &'static [&'static str])>,
    /// True if some records do not yield exactly one row, such as a CSV header.
    changes_count: bool,
    /// True if the decoded records have a numeric field named `value`.
    has_number_value: bool,
}

const TEXT: (&str, &[&str]) = ("text", &["value"]);
const OTLP_REQUEST: (&str, &[&str]) = (
    "json",
    &["resourceSpans", "resourceMetrics", "resourceLogs"],
);
const ENVELOPE: (&str, &[&str]) = ("json", &["schema", "payload"]);

impl Detection {
    /// A detection of the named format, with no further settings.
    pub fn named(format: &str) -> Detection {
        Detection {
            format: format.to_owned(),
            is_list: false,
            changelog: None,
            lacks_header: false,
            remarks: Vec::new(),
            is_ambiguous: false,
            whole: None,
            changes_count: false,
            has_number_value: false,
        }
    }

    /// Detects the format from each partition's sample: its first values, if known, then its last.
    pub fn of(partitions: &[Vec<&[u8]>]) -> Detection {
        let ends = partitions.iter().flat_map(|values| {
            let last = values
                .iter()
                .skip(DECISIVE_VALUES)
                .rev()
                .take(DECISIVE_VALUES);
            values.iter().take(DECISIVE_VALUES).chain(last)
        });
        if ends.clone().any(|value| otlp::is_request(value)) {
            return Detection {
                whole: Some(OTLP_REQUEST),
                changes_count: true,
                ..Detection::named("otlp")
            };
        }
        let ends = Vec::from_iter(ends.map(|value| trimmed(value)).filter(|it| !it.is_empty()));
        let is_list = |value: &&[u8]| {
            let mut signs = value.iter().filter(|byte| !byte.is_ascii_whitespace());
            b"[{\"".iter().all(|sign| signs.next() == Some(sign))
        };
        // Exclude Windows GUIDs, which also begin with a brace.
        let is_object = |value: &&[u8]| match value {
            [b'{', digits @ ..] => !digits
                .first_chunk::<8>()
                .is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit)),
            _ => false,
        };
        if ends.is_empty() || ends.iter().any(is_object) {
            return Detection::of_objects(&ends);
        }
        if is_most(ends.iter().copied().filter(is_list).count(), ends.len()) {
            return Detection {
                is_list: true,
                ..Detection::named("json")
            };
        }
        let found = Detection::of_lines(partitions).unwrap_or_else(|| csv::detect(partitions));
        let is_text = |value: &&[u8]| std::str::from_utf8(value).is_ok() && !value.contains(&0);
        match found.whole.is_some()
            || is_most(ends.iter().copied().filter(is_text).count(), ends.len())
        {
            true => found,
            // For binary data, use JSON, whose decoder gives the most helpful error.
            false => Detection::named("json"),
        }
    }

    fn of_objects(values: &[&[u8]]) -> Detection {
        // Split only the top-level members, to avoid parsing the schema, often the largest part.
        let objects = Vec::from_iter(values.iter().filter_map(|value| members(value)));
        let payloads = Vec::from_iter(objects.iter().filter_map(|object| {
            let schema = members(object.get("schema")?.get().as_bytes())?;
            let is_envelope = object.len() == 2 && schema.contains_key("type");
            object.get("payload").filter(|_| is_envelope)
        }));
        if !is_most(payloads.len(), objects.len()) {
            return Detection {
                changelog: changelog(&objects),
                ..Detection::named("json")
            };
        }
        let payloads = payloads
            .iter()
            .filter_map(|it| members(it.get().as_bytes()));
        Detection {
            changelog: changelog(&Vec::from_iter(payloads)),
            whole: Some(ENVELOPE),
            ..Detection::named("connect_json")
        }
    }

    fn of_lines(partitions: &[Vec<&[u8]>]) -> Option<Detection> {
        let values = || partitions.iter().flatten();
        LINE_FORMATS.iter().find_map(|(name, is_typical)| {
            let (_, format) = FORMATS.iter().find(|(known, _)| known == name)?;
            let decoder = Decoder::new(format, Projection::default(), &Schemas::default());
            let mut lines = Vec::new();
            for value in values().map(|it| trimmed(it)) {
                // Split a value only if it fails whole: line protocol strings may contain newlines.
                match value.contains(&b'\n') && decoder.to_json(value).is_err() {
                    true => lines.extend(value.split(|byte| *byte == b'\n')),
                    false => lines.push(value),
                }
            }
            let step = lines.len().div_ceil(LINES_MAX).max(1);
            let (mut tried, mut typical, mut has_number_value) = (0, 0, false);
            let mut remark = None;
            for line in lines.iter().step_by(step) {
                let json = decoder.to_json(line);
                tried += usize::from(!matches!(json, Err(DecodeError::NoData)));
                let fields = json.ok().and_then(|it| serde_json::from_str(&it).ok());
                if let Some(fields) =
                    fields.filter(|it| is_typical(&String::from_utf8_lossy(line), it))
                {
                    typical += 1;
                    remark = remark.or_else(|| on_message(fields.get("message")?.as_str()?));
                    has_number_value |= fields.get("value").is_some_and(Value::is_number);
                }
            }
            let is_no_row = |line: &&[u8]| matches!(line, [] | [b'#', ..]);
            is_most(typical, tried).then(|| Detection {
                whole: Some(TEXT),
                changes_count: lines.len() > values().count()
                    || lines
                        .iter()
                        .any(|it| is_no_row(it) || std::str::from_utf8(it).is_err()),
                has_number_value,
                remarks: Vec::from_iter(remark),
                ..Detection::named(name)
            })
        })
    }

    /// The simpler format that the query is written for, if it reads only `value` as text, or only
    /// the `payload` of an envelope. `plan` is the query's plan for the format JSON.
    pub fn simpler_format(&self, topic: &str, plan: &Plan, query: &AdHoc) -> Option<&'static str> {
        let (format, fields) = self.whole?;
        let names = names_read(plan, topic);
        let is_simpler = match names.as_slice() {
            [] => query.0.columns.is_some() && !self.changes_count,
            _ if self.has_number_value && computes_with_value(&query.0.job_sql.text) => false,
            _ => names.iter().all(|name| fields.contains(name)),
        };
        is_simpler.then_some(format)
    }

    /// True if a job that reads the topic as JSON needs the detected format, or `unnest`.
    pub fn is_needed_by(&self, topic: &str, plan: &Plan) -> bool {
        match self.whole {
            Some(("json", fields)) => names_read(plan, topic)
                .iter()
                .any(|it| !fields.contains(it)),
            _ => self.is_list || self.format != "json",
        }
    }

    /// The YAML for the `from` field of a job that reads the topic in this format.
    pub fn source(&self, topic: &str) -> String {
        source_text(topic, &self.format, self.is_list)
    }

    /// Notes for the user on the settings that a job needs to read the topic. Empty for plain JSON.
    pub fn notes(&self, topic: &str) -> Vec<String> {
        let (mut notes, source) = (Vec::new(), self.source(topic));
        match (self.is_list, self.format.as_str()) {
            (true, _) => notes.push(format!(
                "Each element of a record is a row. A job needs from: {source}"
            )),
            (false, "json") => {}
            (false, _) => notes.push(format!("A job needs from: {source}")),
        }
        notes.extend(self.changelog.map(|changelog| {
            format!(
                "The records are change events, and each counts as a row. For the current rows of \
                 the table, a job needs from: {}, changelog: {changelog} }}",
                source.strip_suffix(" }").unwrap_or_default()
            )
        }));
        notes.extend(self.remarks.iter().cloned());
        notes
    }
}

/// The YAML of a source.
pub(super) fn source_text(topic: &str, format: &str, is_list: bool) -> String {
    let unnest = if is_list { ", unnest: value" } else { "" };
    format!("{{ topic: {}, format: {format}{unnest} }}", scalar(topic))
}

/// The top-level field of each path that the plan reads from a topic.
fn names_read<'p>(plan: &'p Plan, topic: &str) -> Vec<&'p str> {
    let inputs = plan.source_topics().into_iter().zip(plan.decoders());
    let paths = inputs
        .filter(|(own, _)| *own == topic)
        .flat_map(|(_, decoder)| (0..).map_while(|slot| decoder.projection().path(slot).first()));
    let names = paths.filter_map(|step| match step {
        PathStep::Field(name) => Some(name.as_str()),
        PathStep::Element(_) => None,
    });
    names.collect()
}

fn is_most(count: usize, total: usize) -> bool {
    count * 2 > total
}

/// Strips a byte order mark and surrounding whitespace.
fn trimmed(value: &[u8]) -> &[u8] {
    value
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(value)
        .trim_ascii()
}

type Members<'v> = std::collections::BTreeMap<&'v str, &'v serde_json::value::RawValue>;

fn members(value: &[u8]) -> Option<Members<'_>> {
    serde_json::from_slice(value).ok()
}

fn changelog(objects: &[Members<'_>]) -> Option<&'static str> {
    let kinds: [(&str, &[&str]); 4] = [
        ("debezium", &["op", "before", "after"]),
        ("debezium", &["op", "source", "ts_ms"]),
        ("canal", &["isDdl", "table", "type", "data"]),
        ("maxwell", &["database", "table", "type", "data"]),
    ];
    let found = kinds.into_iter().find(|(_, names)| {
        let is_event = |object: &&Members<'_>| names.iter().all(|it| object.contains_key(it));
        is_most(objects.iter().filter(is_event).count(), objects.len())
    });
    found.map(|(changelog, _)| changelog)
}

/// A hint on how to read the JSON or `key=value` fields in a log message, if it has any.
fn on_message(message: &str) -> Option<String> {
    let is_word = |name: &&str| {
        !name.is_empty()
            && name
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || it == '_')
    };
    if let Some(members) = members(message.as_bytes()) {
        let name = members.into_keys().find(is_word)?;
        return Some(format!(
            "Messages hold JSON; read it as in json_value(message, '$.{name}')"
        ));
    }
    let (name, rest) = message.split_once('=').filter(|(name, _)| is_word(name))?;
    rest.contains('=').then(|| {
        format!(
            r"Messages hold pairs; read them as in regexp_extract(message, '\b{name}=(\S+)', 1)"
        )
    })
}

/// True for line protocol with tags or a timestamp, so not for the valid `WARN retries=3`.
fn is_point(line: &str, fields: &Map<String, Value>) -> bool {
    let (series, _) = line.split_once(' ').unwrap_or_default();
    let measurement = series.split(',').next().unwrap_or_default();
    let has_time = fields.get("time").is_some_and(Value::is_number);
    !measurement.contains('=') && (has_time || measurement.len() < series.len())
}

/// True if the line begins with `key=` and has few bare keys. Prose would parse as bare keys.
fn is_logfmt(line: &str, fields: &Map<String, Value>) -> bool {
    const KEYS_MAX: usize = 100;
    let is_of_key = |letter: char| letter.is_alphanumeric() || "_-./@#".contains(letter);
    let is_pair = |key: &&String| key.chars().all(is_of_key) && line.contains(&format!("{key}="));
    // Limit the number of keys, because each one requires a search through the line.
    let pairs = fields.keys().take(KEYS_MAX).filter(is_pair).count();
    // Reject `a=1&b=2` and `a=1,b=2`, which parse as one pair but are other formats.
    let is_one_word = fields.len() == 1 && line.matches('=').count() > 1 && !line.contains('"');
    line.trim_start_matches(is_of_key).starts_with('=')
        && pairs * 3 >= fields.len().min(KEYS_MAX) * 2
        && !is_one_word
}
