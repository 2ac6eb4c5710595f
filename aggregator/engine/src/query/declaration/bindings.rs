//! What the cluster has resolved for a version of a job: the topics that its patterns match, the
//! derived topics whose records replace each other, and the layout of its stages.
//!
//! The metadata stores this as a comment at the end of the declaration, as it does for
//! [`super::legacy`]. So every broker compiles the same plan from the text alone, also for a replay
//! and whatever has become of those topics. `validation/binding.rs` chooses the bindings.
//!
//! ```text
//! # streamgauge: bindings {"patterns":{"orders-.*":["orders-eu"]},"tables":["totals"]}
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Stored in metadata and checkpoints, so it must not change.
const MARK: &str = "\n# streamgauge: bindings ";

/// See the top of this file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Bindings {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub patterns: BTreeMap<String, Vec<String>>,
    /// Patterns with the topics that they matched later, in that order. These topics come last
    /// among the job's inputs, so the state of the others stays valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discovered: Vec<(String, String)>,
    /// A record of these topics replaces the row of its key, however old that is.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<String>,
    /// These topics have the results of windows, which are final once the watermark passes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub results: BTreeSet<String>,
    /// A version without a layout has one internal partition for each derived one, or a single one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<BoundLayout>,
    /// The version has been changed in place; see `validation/in_place.rs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// Retention may delete the rows that the TTL has ended, so the job writes valid ones again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retention: bool,
    /// The version has `allowed_lateness: auto` by default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_lateness: bool,
    /// The version sorts by time, and waits 5 s unless it declares a bound. This needs level 34.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_bound: bool,
    /// See [`super::planner`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub planner: Option<u8>,
}

/// The stored form of a [`crate::layout::Layout`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BoundLayout {
    pub parallelism: i32,
    pub is_declared: bool,
    pub targets: i32,
    pub stages: Vec<i32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rollup: bool,
    /// The cluster's cores when a default parallelism was chosen, from `metadata.version` 33 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cores: Option<i32>,
}

impl Bindings {
    /// Empty for a text without any.
    pub fn of(text: &str) -> Bindings {
        split(text)
            .map(|(_, bindings)| bindings)
            .unwrap_or_default()
    }

    pub fn has_topic(&self, pattern: &str, topic: &str) -> bool {
        let mut first = self.patterns.get(pattern).into_iter().flatten();
        let mut later = self.discovered.iter();
        first.any(|it| it == topic) || later.any(|it| it.0 == pattern && it.1 == topic)
    }

    /// The declaration with these bindings in place of its own.
    pub fn apply_to(&self, text: &str) -> String {
        let written = unbound(text);
        match *self == Bindings::default() {
            true => written.to_owned(),
            false => format!("{written}{MARK}{}\n", serde_json::json!(self)),
        }
    }
}

/// The declaration as its author wrote it.
pub fn unbound(mut text: &str) -> &str {
    while let Some((written, _)) = split(text) {
        text = written;
    }
    text
}

fn split(text: &str) -> Option<(&str, Bindings)> {
    let (written, json) = text.rsplit_once(MARK)?;
    Some((written, serde_json::from_str(json).ok()?))
}
