//! Reads a source's settings: the field `from`, and the same settings in a join.

use streamgauge_formats::format::OTLP;
use streamgauge_formats::source::{BadValues, Source, Start};
use streamgauge_logical_plan::declaration::path::{UNNEST_STEPS_MAX, unnest_names};
use streamgauge_logical_plan::declaration::{Text, is_column_name};
use streamgauge_logical_plan::logical::Scan;

use super::{Kind, Mapping, Node, Reader};

/// The fields of `from`, which are also allowed in each join.
pub(super) const SOURCE_FIELDS: &[&str] = &[
    "topic",
    "as",
    "format",
    "key_format",
    "unnest",
    "bad_values",
    "start",
    "changelog",
];

impl Reader<'_> {
    /// Reads `from`. `read_by_sql` is the topic that the SQL statement reads, if there is one.
    pub(super) fn source(&mut self, node: &Node, read_by_sql: Option<&Text>) -> Option<Source> {
        let of_yaml: &[&str] = read_by_sql.map_or(&["topic_pattern"], |_| &[]);
        let mapping = self.mapping(node, "from", &[SOURCE_FIELDS, of_yaml].concat())?;
        self.additions.topic_pattern = self.text(&mapping, "topic_pattern", false);
        let changelog = self.changelog(&mapping);
        self.additions
            .changelogs
            .extend(changelog.map(|mode| (0, mode)));
        let pattern = self.additions.topic_pattern.as_ref();
        let placeholder = pattern.map(|pattern| Scan::placeholder(&pattern.text));
        let topic = match self.find(&mapping, "topic") {
            _ if placeholder.is_some() => {
                self.refuse_fields(
                    &mapping,
                    &["topic"],
                    "cannot be combined with 'topic_pattern'",
                );
                placeholder
            }
            Some(
                list @ Node {
                    kind: Kind::List(_),
                    ..
                },
            ) if read_by_sql.is_none() => self.topics(list),
            _ => self.topic(&mapping, "topic", read_by_sql.is_none()),
        };
        if let (Some(topic), Some(read)) = (&topic, read_by_sql)
            && *topic != read.text
        {
            let reason = format!("is '{topic}', but the statement reads '{}'", read.text);
            self.error(&node.place, "from.topic", reason, None);
        }
        self.source_of(
            &mapping,
            read_by_sql.map(|read| read.text.clone()).or(topic),
        )
    }

    /// Reads a list of topics. Returns the first, and stores the others in `additions.topics`.
    fn topics(&mut self, list: &Node) -> Option<String> {
        let mut topics = Vec::new();
        for node in if let Kind::List(nodes) = &list.kind {
            &nodes[..]
        } else {
            &[]
        } {
            let topic = self.topic_name(node.place.clone(), "from.topic")?;
            if topics.contains(&topic) {
                self.error(
                    &node.place,
                    "from.topic",
                    format!("'{topic}' is given twice"),
                    None,
                );
            }
            topics.push(topic);
        }
        if topics.is_empty() {
            self.error(&list.place, "from.topic", "names no topic", None);
            return None;
        }
        self.additions.topics = topics.split_off(1);
        topics.pop()
    }

    pub(super) fn source_of(
        &mut self,
        mapping: &Mapping<'_>,
        topic: Option<String>,
    ) -> Option<Source> {
        let format = self.source_format(mapping, "format").unwrap_or_default();
        let key_format = self.source_format(mapping, "key_format");
        let unnest = self.unnest(mapping).unwrap_or_default();
        if format == OTLP {
            let reason =
                "cannot be used with the format otlp, which has a row and a key for each item";
            self.refuse_fields(mapping, &["unnest", "key_format"], reason);
        }
        if key_format == Some(OTLP) {
            self.refuse_fields(
                mapping,
                &["key_format"],
                "cannot be otlp, which is a format of values",
            );
        }
        let bad_values = self.bad_values(mapping).unwrap_or_default();
        let starts = [("earliest", Start::Earliest), ("latest", Start::Latest)];
        let start = self.choice(mapping, "start", &starts).unwrap_or_default();
        let alias = self.text(mapping, "as", false);
        if let Some(alias) = alias.as_ref().filter(|alias| !is_column_name(&alias.text)) {
            let reason = format!(
                "'{}' is not a valid name (letters, digits and _)",
                alias.text
            );
            self.error(alias, &mapping.path("as"), reason, None);
        }
        Some(Source {
            topic: topic?,
            alias: alias.map(|alias| alias.text),
            format,
            key_format,
            unnest,
            bad_values,
            start,
        })
    }

    pub(super) fn refuse_unnest_of_table(&mut self, mapping: &Mapping<'_>) {
        let reason = "cannot be used with a table, which has one row for each key";
        self.refuse_fields(mapping, &["unnest"], reason);
    }

    fn unnest(&mut self, mapping: &Mapping<'_>) -> Option<Vec<String>> {
        let text = self.text(mapping, "unnest", false)?;
        let names = unnest_names(&text.text);
        if names.is_none() {
            let reason = format!(
                "'{}' is not a path of 1 to {UNNEST_STEPS_MAX} names",
                text.text
            );
            let advice = "write names with dots between them, such as Records or batch.events, or \
                          value for a record that is a list; backticks quote a name";
            self.error(&text, &mapping.path("unnest"), reason, Some(advice.into()));
        }
        names
    }

    fn bad_values(&mut self, mapping: &Mapping<'_>) -> Option<BadValues> {
        // Treat YAML's null as the value `null` here. Elsewhere it means an omitted field.
        let is_null = |(key, node): &(Text, Node)| {
            key.text == "bad_values" && matches!(node.kind, Kind::Null)
        };
        if mapping.entries.iter().any(is_null) {
            return Some(BadValues::Null);
        }
        let choices = [("reject", BadValues::Reject), ("null", BadValues::Null)];
        self.choice(mapping, "bad_values", &choices)
    }
}
