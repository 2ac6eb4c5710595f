//! What the cluster has resolved for a version of a job: the topics that its patterns match, the
//! derived topics whose records replace each other, and the layout of its stages.
//!
//! `catalog/binding` chooses them. A version keeps them whatever becomes of those topics.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bindings {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub patterns: BTreeMap<String, Vec<String>>,
    /// Patterns with the topics that they matched later, in that order. These topics come last
    /// among the job's inputs, so the state of the others stays valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discovered: Vec<(String, String)>,
    /// A record of these topics replaces the row of its key, however old that is.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<String>,
    /// The topics of `tables` that no job writes, and that are compacted. This needs
    /// `metadata.version` 35.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub compacted: BTreeSet<String>,
    /// These topics have the results of windows, which are final once the watermark passes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub results: BTreeSet<String>,
    /// The topics of `results` that have single rows, which no record revises once
    /// the floor has passed their event time.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub rows: BTreeSet<String>,
    /// The topics of `results` that have or may get `key: group`, where only the timestamp names
    /// the window. This needs `metadata.version` 35.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub windows: BTreeSet<String>,
    /// A version without a layout has one internal partition for each derived one, or a single one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<BoundLayout>,
    /// The version has been changed in place; see `catalog/in_place.rs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// Retention may delete the rows that the TTL has ended, so the job writes valid ones again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retention: bool,
    /// Late records revise the version's results, although it does not declare that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_lateness: bool,
    /// The operators of `logical/lateness.rs` revise their rows. This needs `metadata.version` 35.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub revises_rows: bool,
    /// The version keeps the results that it reads in blocks. This needs `metadata.version` 35.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub packs_results: bool,
    /// The version sorts by time, and waits 5 s unless it declares a bound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_bound: bool,
}

/// The stored form of a `Layout`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BoundLayout {
    pub parallelism: i32,
    pub is_declared: bool,
    pub targets: i32,
    pub stages: Vec<i32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rollup: bool,
    /// The cluster's cores when a default parallelism was chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cores: Option<i32>,
}

impl Bindings {
    pub fn has_topic(&self, pattern: &str, topic: &str) -> bool {
        let mut first = self.patterns.get(pattern).into_iter().flatten();
        let mut later = self.discovered.iter();
        first.any(|it| it == topic) || later.any(|it| it.0 == pattern && it.1 == topic)
    }
}
