//! Alerts that an earlier release stored under labels other than those that their records yield in
//! this release: with `""` for NULL, or with a label that is not truncated.
//!
//! Receivers identify such an alert by its old labels, so it keeps them and its id until it is
//! removed.

use std::collections::BTreeMap;

use super::alert::{AlertId, Change, NULL_COLUMNS};
use super::records::Alert;

/// Maps the id that a legacy alert would have in this release to the id under which it is stored.
#[derive(Debug, Default)]
pub struct LegacyIds(BTreeMap<AlertId, AlertId>);

impl LegacyIds {
    /// Registers an alert that is stored under `id`, if this release would give it another id.
    pub fn insert(&mut self, id: AlertId, alert: &Alert) {
        let mut change = Change::clone(&alert.change);
        change.truncate();
        let today = AlertId::new(&alert.topic, &change);
        if today != id {
            self.0.insert(today, id);
        }
    }

    pub fn remove(&mut self, id: AlertId) {
        self.0.retain(|_, stored| *stored != id);
    }

    /// The id of the stored alert that the change may continue.
    pub fn find(&self, topic: &str, change: &Change) -> Option<AlertId> {
        if self.0.is_empty() {
            return None;
        }
        let mut old = change.clone();
        for (name, text) in old.labels.iter_mut().chain(&mut old.group) {
            if change.is_null(name) {
                text.clear();
            }
        }
        old.labels.remove(NULL_COLUMNS);
        self.0.get(&AlertId::new(topic, &old)).copied()
    }
}
