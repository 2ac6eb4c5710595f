//! Parses the key of a window result, whichever job version wrote it.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_protocol::batch::RecordRef;

use super::Plan;

/// The header of the records with which a reset removes the results of earlier versions.
pub const RECOMPUTED_HEADER: &str = "streamgauge.recomputed";

#[derive(Debug)]
pub struct StoredKey {
    columns: BTreeMap<String, Box<RawValue>>,
    window_start: Option<i64>,
}

impl StoredKey {
    /// Parses a key. Returns `None` unless it is a JSON object.
    pub fn parse(key: &[u8]) -> Option<StoredKey> {
        let mut columns: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(key).ok()?;
        columns.remove("window_end");
        let start = columns.remove("window_start");
        let window_start = start.and_then(|it| read_timestamp(it.get().trim_matches('"')));
        Some(StoredKey {
            columns,
            window_start,
        })
    }

    /// True if the key has window bounds, which `key: group` omits. Much faster than
    /// [`StoredKey::parse`].
    pub fn has_window(key: &[u8]) -> bool {
        let last = key.rsplit(|byte| *byte == b',').next();
        last.is_some_and(|member| member.starts_with(b"\"window_end\":"))
    }

    pub fn window_start(&self) -> Option<i64> {
        self.window_start
    }

    /// Returns a string that identifies the group. A missing column counts as NULL, since readers
    /// cannot distinguish the two.
    pub fn group(&self) -> String {
        let known = self
            .columns
            .iter()
            .filter(|(_, value)| value.get() != "null");
        known
            .flat_map(|(name, value)| [name, "\n", value.get(), "\n"])
            .collect()
    }

    /// True if the key has a group column that the plan lacks.
    pub fn is_finer_than(&self, plan: &Plan) -> bool {
        self.columns
            .keys()
            .any(|name| plan.group_by.iter().all(|it| it.name != *name))
    }
}

impl Plan {
    /// True if the plan's rules must skip this source record: it is part of the cleanup after a
    /// reset, or a result of a job version with different groups or windows.
    #[cold]
    pub(super) fn is_of_other_version(&self, record: &RecordRef<'_>) -> bool {
        let Some(rules) = &self.rules else {
            return false;
        };
        let source = rules.source();
        let differs = |key: StoredKey| {
            let own = source
                .window
                .next_ending_after(record.timestamp)
                .map(|it| (source.shown(it).start(), it.max_timestamp()));
            key.is_finer_than(source)
                || key.columns.len() < source.group_by.len()
                || key
                    .window_start
                    .is_some_and(|start| own != Some((start, record.timestamp)))
        };
        record.headers.flatten().any(|it| it.key == RECOMPUTED_HEADER)
            // Only rules with per-group time need this check: others treat such results as late.
            || rules.has_group_time() && !source.is_series_view() && record.key.and_then(StoredKey::parse).is_some_and(differs)
    }
}
