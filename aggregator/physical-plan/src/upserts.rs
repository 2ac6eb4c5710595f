//! How a job reads a source whose records replace each other.

use serde::{Deserialize, Serialize};

/// How a job interprets the upserts in its source. This is fixed for the life of a job version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upserts {
    pub key: UpsertKey,
    /// The maximum by which the job's event times precede the ends of the source's windows. `None`
    /// if they are unrelated, so that the source's watermark does not bound them.
    pub lag_ms: Option<i64>,
}

/// Determines which earlier records a record replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpsertKey {
    /// Replaces the record with the same key and timestamp. With `key: group`, only the timestamp
    /// identifies the window.
    KeyAndTimestamp,
    /// Replaces the record with the same key. Used when a filter with its own event time has
    /// changed the timestamps.
    Key,
    /// Replaces the results with the same key that end within the new result's window, because a
    /// session with `key: group` grows without a tombstone for its earlier bounds.
    Session,
}
