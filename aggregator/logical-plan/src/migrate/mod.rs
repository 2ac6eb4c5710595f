//! Serializes a [`StoredJob`], and reads the jobs of earlier releases. From `metadata.version` 35
//! on, a job is stored as a record:
//!
//! ```text
//! {"text":"topic: t\n…","bindings":{"tables":["totals"]},"state_format":4}
//! ```
//!
//! Below that version, a job is a string: its text, with one of these comments as the last line.
//!
//! ```text
//! # streamgauge: bindings {"tables":["totals"],"planner":4}
//! # streamgauge: legacy semantics
//! ```
//!
//! `planner` is the state format, and 1 if it is absent. The second comment marks a job of the
//! [first release](first_release). No other module reads or writes these comments.

mod fields;
mod first_release;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::declaration::bindings::Bindings;
use crate::declaration::{StateFormat, StoredJob};
pub use fields::with_fields;
pub use first_release::of_first_release;

const BINDINGS: &str = "\n# streamgauge: bindings ";
const FIRST_RELEASE: &str = "\n# streamgauge: legacy semantics\n";
const PLANNER: &str = "planner";

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "none is kept")]
pub enum Encoded {
    Commented(String),
    Record {
        text: String,
        bindings: Bindings,
        state_format: StateFormat,
    },
}

impl Encoded {
    /// Encodes a job. The trailing comment omits the state format if that equals `unmarked`.
    fn of(job: &StoredJob, unmarked: StateFormat) -> Encoded {
        match job.is_record {
            true => Encoded::Record {
                text: job.text.to_string(),
                bindings: job.bindings.clone(),
                state_format: job.state_format,
            },
            false => Encoded::Commented(with_comment(job, unmarked)),
        }
    }

    pub fn into_job(self, unmarked: StateFormat) -> StoredJob {
        match self {
            Encoded::Record {
                text,
                bindings,
                state_format,
            } => StoredJob {
                bindings,
                state_format,
                is_record: true,
                ..StoredJob::new(&text)
            },
            Encoded::Commented(text) if text.ends_with(FIRST_RELEASE) => {
                of_first_release(as_written(&text))
            }
            Encoded::Commented(text) => {
                let (_, bindings, format) = split(&text).unwrap_or_default();
                StoredJob {
                    bindings,
                    state_format: format.unwrap_or(unmarked),
                    ..StoredJob::new(as_written(&text))
                }
            }
        }
    }
}

impl Serialize for StoredJob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Encoded::of(self, StateFormat::LEGACY).serialize(to)
    }
}

impl<'d> Deserialize<'d> for StoredJob {
    fn deserialize<D: Deserializer<'d>>(from: D) -> Result<StoredJob, D::Error> {
        Ok(Encoded::deserialize(from)?.into_job(StateFormat::LEGACY))
    }
}

/// For `#[serde(with)]` on the jobs upstream of the source of alert rules. Their trailing comments
/// omit the state format if it is `LEVEL_34`, rather than `LEGACY`.
pub mod upstream_jobs {
    use super::*;

    type Jobs = BTreeMap<String, StoredJob>;

    pub fn serialize<S: Serializer>(jobs: &Jobs, to: S) -> Result<S::Ok, S::Error> {
        let encode = |job| Encoded::of(job, StateFormat::LEVEL_34);
        to.collect_map(jobs.iter().map(|(topic, job)| (topic, encode(job))))
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Jobs, D::Error> {
        let jobs = BTreeMap::<String, Encoded>::deserialize(from)?.into_iter();
        Ok(jobs
            .map(|(topic, job)| (topic, job.into_job(StateFormat::LEVEL_34)))
            .collect())
    }
}

/// Strips this module's trailing comments from a text. A submitted text must be stripped, or those
/// comments would be read back as its bindings.
pub fn as_written(mut text: &str) -> &str {
    while let Some(written) = (text.strip_suffix(FIRST_RELEASE)).or_else(|| Some(split(text)?.0)) {
        text = written;
    }
    text
}

/// The job as a string, whose hash identifies it in checkpoints.
pub fn commented(job: &StoredJob) -> String {
    with_comment(job, StateFormat::LEGACY)
}

/// The job as a string, which identifies it in the files of `results.cache`.
pub fn cache_key(job: &StoredJob) -> String {
    with_comment(job, StateFormat::LEVEL_34)
}

pub fn with_comment(job: &StoredJob, unmarked: StateFormat) -> String {
    let mut comment = json!(job.bindings);
    if job.state_format != unmarked {
        comment[PLANNER] = json!(job.state_format);
    }
    match comment == json!({}) || job.text.trim().is_empty() {
        true => job.text.to_string(),
        false => format!("{}{BINDINGS}{comment}\n", job.text),
    }
}

fn split(text: &str) -> Option<(&str, Bindings, Option<StateFormat>)> {
    let (written, comment) = text.rsplit_once(BINDINGS)?;
    let mut comment: Map<String, Value> = serde_json::from_str(comment).ok()?;
    let format = serde_json::from_value(comment.remove(PLANNER).unwrap_or_default()).ok()?;
    Some((
        written,
        serde_json::from_value(comment.into()).ok()?,
        format,
    ))
}
