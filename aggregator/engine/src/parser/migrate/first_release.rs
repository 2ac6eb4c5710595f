//! Rewrites a declaration of the first release so that it states the defaults of that release.
//!
//! | in the first release | is written as |
//! |---|---|
//! | results are keyed by their group | `key: group` |
//! | weeks, months and years have fixed lengths from the epoch | `7d`, or seconds |
//! | no partition becomes idle | `time.idle_timeout: 1000y` |
//! | no time is too far ahead | `time.max_ahead: 1000y` |
//!
//! The result must be the same in every release, since checkpoints are compared by it.

use serde_json::{Value, json};

use crate::parser::yaml::{Kind, documents};
use crate::query::declaration::{StateFormat, StoredJob};

const NEVER: &str = "1000y";
const DAY_MS: u128 = 86_400_000;

/// The job that the first release has stored with this text. A text that is not YAML has never
/// run, and stays as it is.
pub fn of_first_release(text: &str) -> StoredJob {
    let explicit = with_explicit_defaults(text);
    StateFormat::LEGACY.apply_to(StoredJob::new(explicit.as_deref().unwrap_or(text)))
}

fn with_explicit_defaults(text: &str) -> Option<String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let text = text.replace('\r', "\n");
    let documents = documents(&text).ok()?;
    let (root, entries) = documents.iter().find_map(|it| match &it.root.kind {
        Kind::Map(entries) => Some((&it.root, entries)),
        _ => None,
    })?;
    let written = root.to_json();
    let explicit = explicit_fields(written.clone())?;
    let lines = Vec::from_iter(text.lines());
    let first = lines.get(root.place.line.checked_sub(1)?)?;
    if first.chars().nth(root.place.column.checked_sub(1)?) == Some('{') {
        return Some(in_flow_style(&explicit) + "\n");
    }

    // Only the lines of the changed fields are replaced, so that comments and `diff` stay useful.
    let indent = first.strip_suffix(first.trim_start())?;
    let line_of = |(name, value): (&String, _)| format!("{indent}{name}: {}", in_flow_style(value));
    let is_comment = |line: &&str| line.trim_start().starts_with('#') || line.trim().is_empty();
    let is_content = |line: &&str| !is_comment(line) && !["---", "..."].contains(&line.trim_end());
    let mut out = Vec::from_iter(lines.iter().map(ToString::to_string));
    let mut end = lines.len();
    // New fields come before the last one, which may be a block scalar that takes all lines.
    let fields = explicit.as_object()?;
    let mut added = Some(fields.iter().filter(|it| written.get(it.0).is_none()));
    for (key, _) in entries.iter().rev() {
        let (start, field) = (key.line.checked_sub(1)?, fields.get_key_value(&key.text)?);
        if written.get(&key.text) != Some(field.1) {
            let last = start + lines.get(start..end)?.iter().rposition(is_content)?;
            out.splice(start..=last, [line_of(field)]);
        }
        let start = start.min(out.len());
        out.splice(
            start..start,
            added.take().into_iter().flatten().map(line_of),
        );
        end = start;
    }
    Some(out.join("\n") + "\n")
}

fn explicit_fields(mut job: Value) -> Option<Value> {
    if let Some(size) = job.pointer_mut("/window/tumbling")
        && let Ok(length) = humantime::parse_duration(size.as_str()?.trim())
    {
        match length.as_millis() {
            ms if ms < 7 * DAY_MS => {}
            ms if ms % DAY_MS == 0 => *size = format!("{}d", ms / DAY_MS).into(),
            ms if ms % 1_000 == 0 => *size = format!("{}s", ms / 1_000).into(),
            ms => *size = format!("{ms}ms").into(),
        }
    }
    let fields = job.as_object_mut()?;
    let time = fields.entry("time").or_insert(Value::Null);
    if time.is_null() || time == "record" {
        *time = json!({});
    }
    if let Some(time) = time.as_object_mut() {
        for field in ["idle_timeout", "max_ahead"] {
            time.entry(field).or_insert(NEVER.into());
        }
    }
    fields.entry("key").or_insert("group".into());
    Some(job)
}

fn in_flow_style(value: &Value) -> String {
    let is_plain = |text: &str| {
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || "_.".contains(letter);
        !["", "null"].contains(&text) && text.chars().all(is_word)
    };
    match value {
        Value::String(text) if is_plain(text) => text.clone(),
        Value::Object(fields) => {
            let field = |(name, value): (&String, _)| {
                format!("{}: {}", in_flow_style(&json!(name)), in_flow_style(value))
            };
            format!(
                "{{ {} }}",
                Vec::from_iter(fields.iter().map(field)).join(", ")
            )
        }
        // JSON is YAML too.
        other => other.to_string(),
    }
}
