//! Applies the [`Bindings`] of a declaration to the scans of its plan.

use super::{ChangelogMode, Operator, PlanError, Relation, Scan};
use crate::formats::source::Source;
use crate::query::declaration::Text;
use crate::query::declaration::bindings::Bindings;

impl Relation {
    /// A pattern without a binding keeps its placeholder.
    pub fn bind(&mut self, bindings: &Bindings) -> Result<(), PlanError> {
        for input in &mut self.inputs {
            input.bind(bindings)?;
        }
        match (&mut self.operator, self.inputs.first_mut()) {
            (Operator::Scan(scan), _) => scan.bind(bindings, &self.place),
            // These were planned over rows that are never retracted.
            (Operator::Over(_), Some(input)) => input.require_append(&self.place, "OVER"),
            _ => Ok(()),
        }
    }
}

impl Scan {
    /// Stands for the topics of a pattern until it is bound.
    pub fn placeholder(pattern: &str) -> String {
        let legal = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
        let letters = pattern.chars().take(200);
        String::from_iter(letters.map(|letter| if legal(letter) { letter } else { '_' }))
    }

    fn bind(&mut self, bindings: &Bindings, place: &Text) -> Result<(), PlanError> {
        let pattern = self.topic_pattern.as_ref();
        let matched = pattern.and_then(|pattern| bindings.patterns.get(&pattern.text));
        if let Some(topics) = matched.filter(|topics| !topics.is_empty()) {
            let template = self.sources.first().cloned().unwrap_or_default();
            self.sources = Vec::from_iter(topics.iter().map(|topic| Source {
                topic: topic.clone(),
                ..template.clone()
            }));
        }
        if self.is_changelog_declared || self.changelog != ChangelogMode::Append {
            return Ok(());
        }
        let topics = || self.sources.iter().map(|source| &source.topic);
        let is_bound =
            |it: &&String| bindings.tables.contains(*it) || bindings.results.contains(*it);
        let Some(bound) = topics().find(is_bound) else {
            return Ok(());
        };
        if let Some(other) = topics().find(|topic| !is_bound(topic)) {
            return Err(PlanError::new(
                place,
                format!(
                    "the records of '{bound}' replace each other, but those of '{other}' do not"
                ),
                "read them in separate parts of a UNION ALL",
            ));
        }
        self.has_results = topics().all(|topic| bindings.results.contains(topic));
        self.changelog = ChangelogMode::Upsert;
        Ok(())
    }
}
