//! Applies the [`Bindings`] of a declaration to the scans of its plan.

use streamgauge_formats::source::Source;

use super::{ChangelogMode, Elements, Operator, PlanError, Relation, Scan};
use crate::declaration::Text;
use crate::declaration::bindings::Bindings;

impl Relation {
    /// Applies `bindings` to all scans, and adapts the operators above them. An unbound topic
    /// pattern keeps its placeholder.
    pub fn bind(&mut self, bindings: &Bindings) -> Result<(), PlanError> {
        for input in &mut self.inputs {
            input.bind(bindings)?;
        }
        let internal = self.internal_names();
        match (&mut self.operator, self.inputs.first_mut()) {
            (Operator::Scan(scan), _) => scan.bind(bindings, &self.place),
            // OVER and CURRENT_WATERMARK were planned for append-only input, but binding may have
            // turned it into a changelog.
            (Operator::Over(over), _) if over.order_by.is_none() => self.take_retractions(),
            (Operator::Unnest(it), Some(input)) if matches!(it.elements, Elements::Watermark) => {
                input.require_append(&self.place, "CURRENT_WATERMARK")
            }
            // A subquery's deduplication was planned before its topic was known to be a table, so
            // it may have to become an aggregation that accepts retractions.
            (Operator::FirstSeen(it), _) if it.by.iter().all(|it| internal.contains(&it.name)) => {
                self.count_duplicates();
                Ok(())
            }
            // Likewise for a DISTINCT or a UNION over another job's results.
            (Operator::FirstSeen(_), Some(input)) if input.scans().any(|it| it.has_results) => {
                self.count_duplicates();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Scan {
    /// The placeholder topic name that a scan uses until its topic pattern is bound.
    pub fn placeholder(pattern: &str) -> String {
        let legal = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
        let letters = pattern.chars().take(200);
        String::from_iter(letters.map(|letter| if legal(letter) { letter } else { '_' }))
    }

    /// True if the scan reads several topics, or has a topic pattern that may match more.
    pub fn has_several_topics(&self) -> bool {
        self.sources.len() > 1 || self.topic_pattern.is_some()
    }

    pub fn bind(&mut self, bindings: &Bindings, place: &Text) -> Result<(), PlanError> {
        if let Some(pattern) = &self.topic_pattern
            && let Some(topics @ [_, ..]) = bindings.patterns.get(&pattern.text).map(Vec::as_slice)
        {
            let template = self.sources.first().cloned().unwrap_or_default();
            let source = |topic: &String| Source {
                topic: topic.clone(),
                ..template.clone()
            };
            self.sources = Vec::from_iter(topics.iter().map(source));
            let discovered = bindings.discovered.iter().enumerate();
            let own = discovered.filter(|(_, (of, _))| *of == pattern.text);
            self.discovered = Vec::from_iter(own.map(|(at, (_, topic))| (at, source(topic))));
        }
        if self.is_changelog_declared || self.changelog != ChangelogMode::Append {
            return Ok(());
        }
        let discovered = || self.discovered.iter().map(|(_, source)| source);
        let topics = || self.sources.iter().chain(discovered()).map(|it| &it.topic);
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
        self.has_rows = topics().all(|topic| bindings.rows.contains(topic));
        self.changelog = ChangelogMode::Upsert;
        Ok(())
    }
}
