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

use super::with_fields;
use crate::declaration::{StateFormat, StoredJob};

const NEVER: &str = "1000y";
const DAY_MS: u128 = 86_400_000;

/// Converts a declaration stored by the first release into a job. Text that is not valid YAML has
/// never run, and is left unchanged.
pub fn of_first_release(text: &str) -> StoredJob {
    let explicit = with_fields(text, explicit_fields);
    StateFormat::LEGACY.apply_to(StoredJob::new(explicit.as_deref().unwrap_or(text)))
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
