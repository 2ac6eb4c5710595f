//! Reads the field `sql`, and the YAML fields that accompany a flat statement.

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{Join, Pattern, TIMES, Text, Time, Within};
use streamgauge_logical_plan::logical::flat::{Flat, Joined};
use streamgauge_logical_plan::logical::{NamedScalar, Scalar};

use super::{Kind, Mapping, Node, Query, Reader, SOURCE_FIELDS};
use crate::sql::{self, Read};

/// The YAML fields that an SQL statement replaces, and that are rejected together with `sql`.
const REPLACED: [&str; 8] = [
    "select",
    "where",
    "group_by",
    "window",
    "aggregate",
    "having",
    "distinct",
    "top",
];

impl Reader<'_> {
    /// Reads a job's query from an SQL statement.
    pub(super) fn statement(
        &mut self,
        mapping: &Mapping<'_>,
        sql: &Text,
        topic: Option<&str>,
    ) -> Query {
        for field in REPLACED {
            if let Some(node) = self.find(mapping, field) {
                let reason = "belongs in the statement, since 'sql' is given";
                self.error(&node.place, field, reason, None);
            }
        }
        self.meaning.window_zone = self.zone_of_job(mapping);
        self.lowered(mapping, sql, sql::read(sql, topic, &self.meaning))
    }

    /// Builds the query from a lowered statement and the YAML fields that accompany it.
    pub(super) fn lowered(
        &mut self,
        mapping: &Mapping<'_>,
        sql: &Text,
        read: Result<Read, sql::Refusal>,
    ) -> Query {
        self.check_comments(sql);
        match read {
            Ok(Read::Flat { flat, warnings }) => {
                for warning in warnings {
                    self.warn_of_sql(warning);
                }
                self.flat(mapping, *flat)
            }
            Ok(Read::Nested(planned)) => self.planned(mapping, planned.0, planned.1),
            Err(refusal) => {
                self.error(&refusal.place(), "sql", refusal.reason, refusal.suggestion);
                Query::default()
            }
        }
    }

    fn check_comments(&mut self, sql: &Text) {
        for warning in sql::comment_warnings(sql) {
            self.warn_of_sql(warning);
        }
        let (last_line, _) = sql.place_at(sql.text.chars().count());
        let advice = sql::advice_on_slashes(sql).map(|it| (sql.line..=last_line, it));
        self.advice_on_sql.extend(advice);
    }

    /// Builds the query from a flat statement and the YAML fields that accompany it.
    fn flat(&mut self, mapping: &Mapping<'_>, flat: Flat) -> Query {
        let alias = (!flat.joins.is_empty()).then(|| flat.from.alias.clone());
        let from = self.source_of_statement(mapping, flat.from.topic, alias);
        let time = match (flat.from.time, self.find(mapping, "time")) {
            (Some(time), _) => self.time_of_statement(mapping, time.field),
            (None, Some(node)) => self.time(node, None),
            (None, None) => Some(Time::default()),
        };
        let field = time.as_ref().and_then(|time| time.field.as_ref());
        let open_intervals = flat.joins.iter().map(|it| it.is_open).collect();
        let mut join: Vec<Join> = flat
            .joins
            .into_iter()
            .map(|joined| self.joined(joined, field))
            .collect();
        if let Some(node) = self.find(mapping, "join") {
            self.settings_of_joins(node, &mut join, field);
        }
        let mut pattern = flat.pattern;
        if let Some(node) = self.find(mapping, "pattern") {
            self.settings_of_pattern(node, pattern.as_mut());
        }
        Query {
            is_complete: from.is_some() && time.is_some(),
            from,
            time,
            join,
            alias: Some(flat.from.alias),
            open_intervals,
            predicate: flat.predicate,
            expressions: flat.expressions,
            pattern,
            select: flat.select,
            group_by: NamedScalar::to_columns(&flat.aggregate.group_by),
            window: flat.window,
            aggregate: NamedScalar::to_columns(&flat.aggregate.columns),
            having: flat.aggregate.having.as_ref().map(Scalar::to_text),
            ..Query::default()
        }
    }

    fn source_of_statement(
        &mut self,
        mapping: &Mapping<'_>,
        topic: Text,
        alias: Option<String>,
    ) -> Option<Source> {
        let name = self.topic_name(topic.clone(), "sql");
        let Some(node) = self.find(mapping, "from") else {
            return Some(Source {
                topic: name?,
                alias,
                ..Source::default()
            });
        };
        let mut source = self.source(node, Some(&topic))?;
        if let (Some(written), Some(alias)) = (&source.alias, &alias)
            && written != alias
        {
            let reason = format!("is '{written}', but the statement calls the topic '{alias}'");
            self.error(&node.place, "from.as", reason, None);
        }
        source.alias = alias.or(source.alias);
        name.and(Some(source))
    }

    /// Converts a statement's join. Its time is kept only if it differs from the job's, `of_job`.
    fn joined(&mut self, joined: Joined, of_job: Option<&Text>) -> Join {
        let input = joined.input;
        let time = input
            .time
            .filter(|own| time_name(own.field.as_ref()) != time_name(of_job));
        Join {
            source: Source {
                topic: self.topic_name(input.topic, "sql").unwrap_or_default(),
                alias: Some(input.alias),
                ..Source::default()
            },
            time,
            on: joined.on,
            kind: joined.kind,
            within: joined.within,
        }
    }

    /// Reads the `join` field that accompanies a statement: the joined topics' source settings.
    fn settings_of_joins(&mut self, node: &Node, joins: &mut [Join], of_job: Option<&Text>) {
        let nodes = match &node.kind {
            Kind::List(nodes) => nodes.as_slice(),
            _ => std::slice::from_ref(node),
        };
        let mut unset: Vec<(usize, &mut Join)> = (1..).zip(joins).collect();
        for node in nodes {
            let Some(mapping) = self.mapping(node, "join", &[SOURCE_FIELDS, &["time"]].concat())
            else {
                continue;
            };
            let topic = self.topic(&mapping, "topic", false);
            let Some(source) = self.source_of(&mapping, Some(String::new())) else {
                continue;
            };
            let is_meant = |(_, join): &mut (usize, &mut Join)| {
                (topic.is_some() || source.alias.is_some())
                    && topic
                        .as_ref()
                        .is_none_or(|topic| *topic == join.source.topic)
                    && (source.alias.is_none() || source.alias == join.source.alias)
            };
            let meant: Vec<_> = unset.extract_if(.., is_meant).collect();
            if meant.is_empty() {
                let reason =
                    "must name a join of the statement by 'topic' or 'as', and each only once";
                self.error(&node.place, "join", reason, None);
            }
            let changelog = self.changelog(&mapping);
            for (input, join) in meant {
                self.additions
                    .changelogs
                    .extend(changelog.map(|mode| (input, mode)));
                let Source { topic, alias, .. } = std::mem::take(&mut join.source);
                join.source = Source {
                    topic,
                    alias,
                    ..source.clone()
                };
                self.time_of_join(&mapping, join, of_job);
            }
        }
    }

    fn time_of_join(&mut self, mapping: &Mapping<'_>, join: &mut Join, of_job: Option<&Text>) {
        let is_table = join.within == Within::Table;
        if is_table {
            let reason = "has no effect on a table, which is always read from its beginning";
            self.refuse_fields(mapping, &["start"], reason);
            self.refuse_unnest_of_table(mapping);
        }
        let Some(time) = self.join_time(mapping) else {
            return;
        };
        let written = time_name(time.field.as_ref());
        let of_statement = time_name(join.time.as_ref().map_or(of_job, |own| own.field.as_ref()));
        if !is_table && written != of_statement {
            let reason = format!("is '{written}', but the statement's join uses '{of_statement}'");
            self.error(mapping.place, "join.time", reason, None);
        }
        join.time = Some(time);
    }

    /// Reads the `pattern` field that accompanies a statement. It may only set
    /// `max_partial_matches`.
    pub(super) fn settings_of_pattern(&mut self, node: &Node, pattern: Option<&mut Pattern>) {
        let Some(pattern) = pattern else {
            let reason = "belongs in the statement as MATCH_RECOGNIZE, since 'sql' is given";
            return self.error(&node.place, "pattern", reason, None);
        };
        if let Some(mapping) = self.mapping(node, "pattern", &["max_partial_matches"])
            && let Some(bound) = self.partial_matches_max(&mapping)
        {
            pattern.partial_matches_max = bound;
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
        let of_statement = time_name(field.as_ref());
        // A statement that uses `$rowtime` has no time field, and so agrees with any of `TIMES`.
        let agrees = |written: &&str| {
            *written == of_statement
                || field.is_none() && TIMES.iter().any(|time| time.eq_ignore_ascii_case(written))
        };
        if let Some(written) = written.filter(|written| !agrees(written)) {
            let reason =
                format!("is '{written}', but the statement's windows use '{of_statement}'");
            self.error(&node.place, "time", reason, None);
        }
        Some(time)
    }
}

fn time_name(field: Option<&Text>) -> &str {
    field.map_or("record", |field| &field.text)
}

/// Attributes errors in the parts of a statement, such as `where`, to the field `sql`.
pub fn name_statement(diagnostics: &mut [Diagnostic]) {
    let is_part = |error: &Diagnostic| {
        let field = error.field.split('.').next().unwrap_or_default();
        REPLACED.contains(&field)
            || ["join", "pattern"].contains(&field)
            || error.field == "time.field"
    };
    let diagnostics = diagnostics.iter_mut();
    for error in diagnostics.filter(|error| is_part(error)) {
        error.field = "sql".to_string();
    }
}
