//! Finds the windows of a topic whose results may be incomplete, including through upstream jobs.

use std::collections::BTreeMap;

use streamgauge_aggregates::incomplete::{Incomplete, Overlap};

use super::Results;

impl Results {
    /// The topic's windows whose results may be incomplete. Empty if no job writes the topic.
    pub fn incomplete(&self, topic: &str) -> Incomplete {
        self.incomplete_among(topic, &mut BTreeMap::new())
            .unwrap_or_default()
    }

    /// Computes `incomplete` recursively. `visited` ensures that each topic is handled only once.
    fn incomplete_among(
        &self,
        topic: &str,
        visited: &mut BTreeMap<String, Incomplete>,
    ) -> Option<Incomplete> {
        if let Some(known) = visited.get(topic) {
            return Some(known.clone());
        }
        let compiled = self.compiled(topic).ok()?;
        let (derived, plan) = (&compiled.derived, compiled.plan()?);
        let mut windows = self.cluster.job_gaps(derived.topic_id).incomplete();
        visited.insert(topic.to_owned(), Incomplete::default());
        for source in plan.source_topics() {
            if let Some(inherited) = self.incomplete_among(source, visited) {
                windows.overlay(&plan.affected_windows(&inherited), Overlap::Sum);
            }
        }
        windows.add_all(&plan.dependent_windows(&windows));
        visited.insert(topic.to_owned(), windows.clone());
        Some(windows)
    }
}
