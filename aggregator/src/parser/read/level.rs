//! Finds the metadata.version that a declaration [requires](crate::types::required).

use super::{Mapping, Reader};
use crate::query::declaration::{
    Declaration, Format, Limits, ResultFormat, Text, planner::Semantics,
};
use crate::query::expression::{SharedRegexBudget, required_over_results};
use crate::types::required::Required;

impl Declaration {
    /// The lowest metadata.version at which a cluster takes this text.
    pub fn required_level(&self) -> i16 {
        if self.has_legacy_planner() {
            return self.required as i16;
        }
        let required_by = |semantics: Semantics| {
            let jobs = Declaration::parse_all(&semantics.apply_to(&self.text), &self.file);
            Some(jobs.ok()?.first()?.required)
        };
        let of_level_32 = || required_by(Semantics::LEVEL_32).and(Some(Required::Level32));
        let required = required_by(Semantics::LEGACY).or_else(of_level_32);
        required.unwrap_or(Required::Level33).max(self.required) as i16
    }

    /// True if the text has a field, format, function or spelling that brokers below
    /// metadata.version 31 refuse.
    #[deprecated(note = "use required_level")]
    pub fn needs_level_31(&self) -> bool {
        self.required_level() >= 31
    }
}

impl Reader<'_> {
    /// Call this for a field or spelling that brokers below level 31 refuse.
    pub(super) fn note_newer(&mut self, is_newer: bool) {
        self.required.raise(Required::Level31.when(is_newer));
    }

    /// Older brokers refuse these fields even if they are null.
    pub(super) fn note_newer_fields(&mut self, mapping: &Mapping<'_>, fields: &[&str]) {
        let mut entries = mapping.entries.iter();
        self.note_newer(entries.any(|(key, _)| fields.contains(&key.text.as_str())));
    }

    /// True for `word` in any letter case. Older brokers take lower case only.
    pub(super) fn is_word(&mut self, text: &Text, word: &str) -> bool {
        let is_word = text.text.eq_ignore_ascii_case(word);
        self.note_newer(is_word && text.text != word);
        is_word
    }

    /// Adds what was noted while the declaration was read, and what its fields show.
    pub(super) fn settle_level(&self, job: &mut Declaration) {
        let is_plain = job.select.is_none()
            && job.join.is_empty()
            && job.limits == Limits::default()
            && (job.format, &job.from.format) == (ResultFormat::Json, &Format::Json);
        let of_fields = [
            self.required,
            Required::Level30.when(!is_plain),
            Required::Level31.when(job.rules.is_empty() && job.is_table()),
        ];
        let _budget = SharedRegexBudget::begin();
        let of_rules = job.rules.iter().flat_map(|rule| {
            let measured = rule.anomaly.as_ref().map(|anomaly| &anomaly.of);
            [rule.expr.as_ref(), rule.recover.as_ref(), measured]
        });
        let of_rules = of_rules.flatten().map(|it| required_over_results(&it.text));
        job.required = of_rules.chain(of_fields).fold(job.required, Ord::max);
    }
}
