//! How a job reads a source whose records replace each other.

use serde::{Deserialize, Serialize};

/// How a job takes the upserts in its source. A version of a job keeps this for its whole life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upserts {
    pub key: UpsertKey,
    /// How far the job's event times lie before the ends of the source's windows, at most. `None`
    /// if they are unrelated, so that the source's watermark says nothing about them.
    pub lag_ms: Option<i64>,
}

/// Says which earlier records a record replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpsertKey {
    /// The one with its key and its timestamp. With `key: group`, only the timestamp names the
    /// window.
    KeyAndTimestamp,
    /// The one with its key. A filter with its own event time has changed the timestamps.
    Key,
    /// A result replaces those with its key that end within its window: a session with
    /// `key: group` grows without a tombstone for its earlier bounds.
    Session,
}
