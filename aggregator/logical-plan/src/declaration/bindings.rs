//! What the cluster has resolved for a version of a job: the topics that its patterns match, the
//! derived topics whose records replace each other, and the layout of its stages.
//!
//! `catalog/binding` chooses these bindings. A version keeps them even if the topics change.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bindings {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub patterns: BTreeMap<String, Vec<String>>,
    /// The pattern and topic of each later match, in order of discovery. These topics come last
    /// among the job's inputs, so the state of the others stays valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discovered: Vec<(String, String)>,
    /// The topics in which a record replaces the row with its key, however old that row is.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<String>,
    /// The topics of `tables` that no job writes, and that are compacted. This needs
    /// `metadata.version` 35.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub compacted: BTreeSet<String>,
    /// The topics that hold window results, which are final once the watermark passes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub results: BTreeSet<String>,
    /// The topics of `results` that hold individual rows with row ids. A row is no longer revised
    /// once the floor has passed its event time.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub rows: BTreeSet<String>,
    /// The topics of `results` that have or may get `key: group`, so that only a record's timestamp
    /// identifies its window. This needs `metadata.version` 35.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub windows: BTreeSet<String>,
    /// The layout of the stages. If `None`, the version has one internal partition for each derived
    /// partition, or a single one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<BoundLayout>,
    /// The version has been changed in place; see `catalog/in_place.rs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// True if retention may delete result rows whose TTL has expired, so the job periodically
    /// rewrites the rows that are still valid.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retention: bool,
    /// True if late records revise the results by default, without a declared `allowed_lateness`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_lateness: bool,
    /// True if late records revise the rows of the operators in `logical/lateness.rs`. This needs
    /// `metadata.version` 35.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub revises_rows: bool,
    /// True if the version stores its input results in blocks by time rather than by key. This
    /// needs `metadata.version` 35.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub packs_results: bool,
    /// True if the version sorts by time, and so its out-of-orderness bound defaults to 5 s.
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
