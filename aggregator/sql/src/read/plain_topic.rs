//! Reads the declaration of a topic without a job.

use std::str::FromStr;

use streamgauge_common::yaml::{Kind, Node};
use streamgauge_logical_plan::declaration::PlainTopic;

use super::{Mapping, Reader};

const FIELDS: &[&str] = &[
    "topic",
    "description",
    "partitions",
    "replication_factor",
    "configs",
];

/// True if the document has a topic setting and no job field. A document with only a name is more
/// likely an unfinished job.
pub(super) fn is_plain_topic(root: &Node) -> bool {
    let Kind::Map(entries) = &root.kind else {
        return false;
    };
    let mut keys = entries.iter().map(|(key, _)| key.text.as_str());
    let is_setting = |key| matches!(key, "partitions" | "replication_factor" | "configs");
    let is_of_job = |key| super::FIELDS.contains(&key) && !FIELDS.contains(&key);
    keys.clone().any(is_setting) && !keys.any(is_of_job)
}

impl Reader<'_> {
    pub(super) fn plain_topic(&mut self, root: &Node) -> Option<PlainTopic> {
        let mapping = self.mapping(root, "", FIELDS)?;
        Some(PlainTopic {
            description: self.text(&mapping, "description", false).map(|it| it.text),
            partitions: self.positive_number(&mapping, "partitions"),
            replication_factor: self.positive_number(&mapping, "replication_factor"),
            configs: self.configs(&mapping),
            topic: self.topic(&mapping, "topic", true)?,
        })
    }

    pub(super) fn positive_number<T>(&mut self, mapping: &Mapping<'_>, field: &str) -> Option<T>
    where
        T: FromStr + PartialOrd + Default,
    {
        let text = self.text(mapping, field, false)?;
        let number = text.text.parse().ok().filter(|it| *it > T::default());
        if number.is_none() {
            let reason = format!("'{}' is not a whole number of at least 1", text.text);
            self.error(&text, field, reason, None);
        }
        number
    }
}
