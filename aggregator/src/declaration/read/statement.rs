//! Puts an SQL statement in the place of the fields that it replaces.

use super::{Kind, Mapping, Query, Reader, TIMES};
use crate::declaration::sql::{self, Statement};
use crate::declaration::{Source, Text, Time};
use crate::diagnostic::Diagnostic;

/// The fields that a statement replaces.
const REPLACED: [&str; 8] = [
    "join",
    "pattern",
    "select",
    "where",
    "group_by",
    "window",
    "aggregate",
    "having",
];

impl Reader<'_> {
    /// Reads what is computed of what, from an SQL statement.
    pub(super) fn statement(&mut self, mapping: &Mapping<'_>, sql: &Text) -> Query {
        for field in REPLACED {
            if let Some(node) = self.find(mapping, field) {
                let reason = "belongs into the statement, since 'sql' is given";
                self.mistake(&node.place, field, reason, None);
            }
        }
        let Statement {
            topic,
            time_field,
            predicate,
            group_by,
            window,
            aggregate,
            having,
        } = match sql::read(sql) {
            Ok(statement) => statement,
            Err(refusal) => {
                let place = Text {
                    line: refusal.line,
                    column: refusal.column,
                    ..Text::default()
                };
                self.mistake(&place, "sql", refusal.reason, refusal.suggestion);
                return Query::default();
            }
        };
        let from = match self.find(mapping, "from") {
            Some(node) => self.source(node, Some(&topic)),
            None => Some(Source {
                topic: topic.text.clone(),
                ..Source::default()
            }),
        };
        let has_topic = self.topic_name(topic, "sql").is_some();
        let time = self.time_of_statement(mapping, time_field);
        Query {
            is_complete: has_topic && from.is_some() && time.is_some(),
            from,
            time,
            predicate,
            group_by,
            window: Some(window),
            aggregate,
            having,
            ..Query::default()
        }
    }

    fn time_of_statement(&mut self, mapping: &Mapping<'_>, field: Option<Text>) -> Option<Time> {
        let Some(node) = self.find(mapping, "time") else {
            return Some(Time {
                field,
                ..Time::default()
            });
        };
        let time = self.time(node, field.as_ref())?;
        let written = match &node.kind {
            Kind::Scalar => Some(node.place.text.as_str()),
            Kind::Map(entries) => {
                let mut entries = entries.iter();
                let entry = entries.find(|(name, _)| name.text == "field");
                entry.map(|(_, node)| node.place.text.as_str())
            }
            _ => None,
        };
        let of_statement = field.as_ref().map_or("record", |field| &field.text);
        // `$rowtime` stands for whatever time the record has.
        let agrees =
            |written: &&str| *written == of_statement || field.is_none() && TIMES.contains(written);
        if let Some(written) = written.filter(|written| !agrees(written)) {
            let reason =
                format!("is '{written}', but the statement's windows go by '{of_statement}'");
            self.mistake(&node.place, "time", reason, None);
        }
        Some(time)
    }

    /// Gives the mistakes since `first` that were found in parts of the statement the name of its
    /// field.
    pub(super) fn name_statement(&mut self, first: usize) {
        let is_part = |mistake: &Diagnostic| {
            let field = mistake.field.split('.').next().unwrap_or_default();
            REPLACED.contains(&field) || mistake.field == "time.field"
        };
        let mistakes = self.mistakes.iter_mut().skip(first);
        for mistake in mistakes.filter(|mistake| is_part(mistake)) {
            mistake.field = "sql".to_string();
        }
    }
}
