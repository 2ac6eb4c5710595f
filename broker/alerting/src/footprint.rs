//! Estimates and reduces the size of alerts, so that many large ones cannot exhaust the broker's
//! memory.

use serde_json::Value;

use super::alert::Change;
use super::alert::bounds::truncated;

/// The overhead of a map or list entry, excluding its text.
const ENTRY_BYTES: usize = 64;
/// The length of the texts that [`shorten`] keeps.
const SHORT_BYTES_MAX: usize = 256;

/// An estimate of the memory that the change takes.
pub fn bytes(change: &Change) -> usize {
    let entries = change.labels.iter().chain(&change.group);
    let entries = entries.chain(&change.annotations);
    let entries = entries.map(|(name, text)| ENTRY_BYTES + name.len() + text.len());
    let texts = [&change.alert, &change.expr, &change.source].into_iter();
    let texts = texts.chain(&change.reason).chain(&change.notify);
    let texts = texts.map(|text| ENTRY_BYTES + text.len());
    let values = change.values.iter().map(member_bytes);
    entries.chain(texts).chain(values).sum::<usize>() + json_bytes(&change.value)
}

fn json_bytes(value: &Value) -> usize {
    ENTRY_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(json_bytes).sum(),
            Value::Object(members) => members.iter().map(member_bytes).sum(),
            _ => 0,
        }
}

fn member_bytes((name, value): (&String, &Value)) -> usize {
    name.len() + json_bytes(value)
}

/// Shrinks a change: keeps what identifies and routes the alert, and truncates its descriptions.
pub fn shorten(change: &mut Change) {
    let summary = truncated(&change.summary(), SHORT_BYTES_MAX);
    change.annotations = [("summary".to_owned(), summary)].into();
    change.values = serde_json::Map::new();
    if json_bytes(&change.value) > SHORT_BYTES_MAX {
        change.value = Value::Null;
    }
    let texts = [&mut change.expr, &mut change.source].into_iter();
    for text in texts.chain(&mut change.reason) {
        *text = truncated(text, SHORT_BYTES_MAX);
    }
}
