//! Finds the windows of a topic that may differ from its query, through all jobs that lead to it.

use std::collections::BTreeMap;

use streamgauge_aggregates::incomplete::{Incomplete, Overlap};

use super::Results;

impl Results {
    /// Empty for a topic that no job makes.
    pub fn incomplete(&self, topic: &str) -> Incomplete {
        self.incomplete_among(topic, &mut BTreeMap::new())
            .unwrap_or_default()
    }

    /// Each topic is visited once, however many jobs read it.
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
