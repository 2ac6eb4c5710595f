//! Writes fields into the text of a stored declaration, and leaves its other lines as they are.

use serde_json::{Value, json};
use streamgauge_common::yaml::{Kind, documents};

/// Returns `text` after `edit`, which receives the declaration as JSON, has changed or added
/// fields.
pub fn with_fields(text: &str, edit: impl FnOnce(Value) -> Option<Value>) -> Option<String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let text = text.replace('\r', "\n");
    let documents = documents(&text).ok()?;
    let (root, entries) = documents.iter().find_map(|it| match &it.root.kind {
        Kind::Map(entries) => Some((&it.root, entries)),
        _ => None,
    })?;
    let written = root.to_json();
    let explicit = edit(written.clone())?;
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
    // Insert new fields before the last one, which may be a block scalar that runs to the end.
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
        // JSON is valid YAML.
        other => other.to_string(),
    }
}
