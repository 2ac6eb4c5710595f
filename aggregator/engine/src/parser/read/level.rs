//! Finds the metadata.version that a declaration [requires](crate::types::required).

use super::{Mapping, Reader};
use crate::query::declaration::{Declaration, Format, Limits, ResultFormat, Text};
use crate::types::required::Required;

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
        job.required = of_fields.into_iter().fold(job.required, Ord::max);
    }
}
