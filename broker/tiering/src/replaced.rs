//! Delays the deletion of replaced manifests, images and save points, so that a tool that copies
//! the store still finds the objects that it has listed.

use std::collections::BTreeMap;

/// The time at which each object was first seen to be replaced.
#[derive(Default)]
pub struct Replaced(BTreeMap<String, i64>);

impl Replaced {
    /// Takes the names of all replaced objects, and returns those that may be deleted.
    pub fn due(
        &mut self,
        names: impl Iterator<Item = String>,
        delay_ms: i64,
        now_ms: i64,
    ) -> Vec<String> {
        let known = std::mem::take(&mut self.0);
        for name in names {
            let since_ms = known.get(&name).map_or(now_ms, |it| now_ms.min(*it));
            self.0.insert(name, since_ms);
        }
        let due = self
            .0
            .iter()
            .filter(|(_, since_ms)| now_ms - **since_ms >= delay_ms);
        due.map(|(name, _)| name.clone()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
