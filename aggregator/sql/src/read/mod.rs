//! Turns YAML nodes into a [`Declaration`] and collects every error on the way.

mod adhoc;
mod dashboard;
mod duration;
mod file;
mod format;
mod join;
pub mod limits;
mod pattern;
mod plain_topic;
mod prometheus;
mod query;
mod rules;
mod script;
mod source;
mod statement;
mod time;
mod tree;
mod typing;
mod window;

use std::collections::HashSet;
use std::mem::take;

use indexmap::IndexMap;
use streamgauge_aggregates::emission::Emission;
use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::{Diagnostic, did_you_mean};
use streamgauge_common::yaml::{Kind, Node, documents};
use streamgauge_logical_plan::declaration::bindings::Bindings;
use streamgauge_logical_plan::declaration::wording::{Form, Wording};
use streamgauge_logical_plan::declaration::{
    COLUMNS_MAX, Column, Declaration, PARALLELISM_MAX, SideTopic, Text, WindowKind, is_column_name,
};
use streamgauge_logical_plan::logical::{Additions, WINDOW_COLUMNS};

use crate::sql::Meaning;
pub use adhoc::AdHocJob;
pub use dashboard::dashboard_view;
pub use file::{Draft, File};
use query::Query;
pub use script::{SCRIPT_MARGIN, declarations_of_script};
use source::SOURCE_FIELDS;
pub use statement::name_statement;

pub const FIELDS: &[&str] = &[
    "topic",
    "description",
    "partitions",
    "parallelism",
    "format",
    "from",
    "time",
    "sql",
    "join",
    "pattern",
    "select",
    "where",
    "group_by",
    "window",
    "aggregate",
    "having",
    "distinct",
    "top",
    "allowed_lateness",
    "emit",
    "empty",
    "forget_after",
    "key",
    "late",
    "dead_letter",
    "limits",
    "rules",
    "notify",
    "blind_alert",
    "configs",
];
/// The maximum number of windows per record if each record can update all of their results.
const REFINED_MAX: i64 = 1_000;
const RESULT_COLUMNS: [&str; 3] = ["window_start", "window_end", "revision"];

#[derive(Default)]
struct Reader<'f> {
    file: &'f str,
    diagnostics: Vec<Diagnostic>,
    /// Warnings for the declaration being read. The fields below also apply to that declaration.
    warnings: Vec<Diagnostic>,
    /// The line range of each SQL statement that has a hint to add to any error in those lines.
    advice_on_sql: Vec<(std::ops::RangeInclusive<usize>, String)>,
    bindings: Bindings,
    meaning: Meaning,
    regex_budget: Compilation,
    additions: Additions,
}

/// A YAML mapping whose fields are being read, with its position and path for errors.
struct Mapping<'n> {
    place: &'n Text,
    path: String,
    entries: &'n [(Text, Node)],
}

impl Mapping<'_> {
    fn path(&self, field: &str) -> String {
        if self.path.is_empty() {
            field.to_string()
        } else {
            format!("{}.{field}", self.path)
        }
    }
}

impl Reader<'_> {
    fn new(file: &str) -> Reader<'_> {
        Reader {
            file,
            ..Reader::default()
        }
    }

    fn error(
        &mut self,
        place: &Text,
        field: &str,
        reason: impl Into<String>,
        suggestion: Option<String>,
    ) {
        self.diagnostics.push(Diagnostic {
            file: self.file.to_string(),
            line: place.line,
            column: place.column,
            field: field.to_string(),
            reason: reason.into(),
            suggestion,
        });
    }

    /// Reports ambiguous text as an error. A job from an earlier release only gets a warning, and
    /// keeps its interpretation.
    fn doubt(&mut self, place: &Text, field: &str, reason: String, suggestion: Option<String>) {
        match self.meaning.state_format.has_level_35_defaults() {
            true => self.error(place, field, reason, suggestion),
            false => self.warn(place, field, reason, suggestion),
        }
    }

    fn warn_of_sql(&mut self, it: crate::sql::Refusal) {
        match it.is_ambiguous {
            true => self.doubt(&it.place(), "sql", it.reason, it.suggestion),
            false => self.warn(&it.place(), "sql", it.reason, it.suggestion),
        }
    }

    fn warn(&mut self, place: &Text, field: &str, reason: String, suggestion: Option<String>) {
        let warning = Diagnostic {
            file: self.file.to_string(),
            line: place.line,
            column: place.column,
            field: field.to_string(),
            reason,
            suggestion,
        };
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Reads a declaration. `None` if an error makes it unusable; errors go to `self.diagnostics`.
    fn declaration(&mut self, root: &Node, text: String) -> Option<Draft> {
        let mapping = self.mapping(root, "", FIELDS)?;
        (self.additions, self.regex_budget) = Default::default();
        let has_sql =
            self.find(&mapping, "sql").is_some() && self.find(&mapping, "rules").is_none();
        let topic = self.topic(&mapping, "topic", !has_sql);
        let description = self
            .text(&mapping, "description", false)
            .map(|text| text.text);
        let partitions = self.positive_number(&mapping, "partitions");
        let head = rules::Head {
            topic,
            description,
            partitions,
            text,
        };
        if self.find(&mapping, "rules").is_some() {
            let alerts = self.alerts(&mapping, head);
            if !self.additions.is_empty() {
                let reason =
                    "must be one derived topic, without 'changelog', since 'rules' is given";
                self.error(mapping.place, "from", reason, None);
            }
            return alerts;
        }
        let reason = "has an effect with 'rules' only";
        self.refuse_fields(&mapping, &["notify", "blind_alert"], reason);
        let sql = self.text(&mapping, "sql", false);
        let query = match &sql {
            None => self.query(&mapping),
            Some(sql) => self.statement(&mapping, sql, head.topic.as_deref()),
        };
        if has_sql && query.settings.topic.is_none() {
            self.required(&mapping, "topic");
        }
        let wording = Wording {
            form: if sql.is_some() {
                script::form_of(&head.text)
            } else {
                Form::Yaml
            },
            has_time_field: self.find(&mapping, "time").is_some(),
            has_bound_field: self.find(&mapping, "time").is_some_and(time::has_bound),
            ..Wording::default()
        };
        self.job(mapping, head, sql, query, wording)
    }

    /// Combines a query with its job's settings into a draft declaration.
    fn job(
        &mut self,
        mapping: Mapping<'_>,
        head: rules::Head,
        sql: Option<Text>,
        mut query: Query,
        mut wording: Wording,
    ) -> Option<Draft> {
        let rules::Head {
            mut topic,
            description,
            partitions,
            text,
        } = head;
        if let Some(target) = query.settings.topic.clone() {
            topic = self.topic_name(target, "sql");
        }
        wording.tables.extend(query.alias.take());
        if sql.is_none() {
            (self.additions.distinct, self.additions.top) =
                (self.distinct(&mapping), self.top(&mapping));
        }
        query.additions = take(&mut self.additions);
        if let Some(time) = &query.time {
            time::inherit_time(&mut query.join, time);
        }
        if query.select.is_some() {
            self.refuse_beside_records(&mapping, &query);
        }
        if let Some(window) = query.window.as_mut().filter(|_| sql.is_none()) {
            self.inherit_zone(&mapping, window);
        }
        let window = query.window.as_ref();
        let first_error = self.diagnostics.len();
        let (lateness, allowed_lateness_ms) = self.allowed_lateness(&mapping);
        let emit = self.emit(&mapping).unwrap_or_default();
        let empty = self.choice(&mapping, "empty", &[("zero", true)]);
        let reports_empty = empty.unwrap_or(query.settings.reports_empty);
        let forget_after = self.duration(&mapping, "forget_after", false);
        let is_table = query.select.is_none() && window.is_none();
        let may_forget =
            reports_empty || is_table || query.plan.is_some() || !query.additions.is_empty();
        let refines = emit != Emission::OnClose || allowed_lateness_ms > 0;
        if refines && window.is_some_and(|window| window.overlap() > REFINED_MAX) {
            let reason = "a record would be in more than 1,000 windows; with 'emit' or \
                          'allowed_lateness' each of them would get a new result";
            self.error(mapping.place, "window.every", reason, None);
        }
        let is_session =
            window.is_some_and(|window| matches!(window.kind, WindowKind::Session { .. }));
        if reports_empty && is_session {
            let reason = "sessions are never empty; help: use other windows";
            self.error(mapping.place, "empty", reason, None);
        } else if forget_after.is_some() && !may_forget {
            let reason = "has an effect with 'empty: zero' only";
            self.error(mapping.place, "forget_after", reason, None);
        }
        let of_script = self.setting_ms(query.settings.time_to_live.as_ref());
        let (key, key_columns) = self.key(&mapping, &query);
        let late = self.side_topic(&mapping, "late");
        let dead_letter = self.side_topic(&mapping, "dead_letter");
        let configs = self.configs(&mapping);
        self.column_names(&query.group_by, &query.aggregate);
        let complete = topic.is_some() && query.is_complete;
        // Use placeholders for missing parts, so that the expressions are still checked.
        let mut declaration = Declaration {
            topic: topic.unwrap_or_default(),
            format: self
                .result_format(&mapping)
                .or(query.settings.format)
                .unwrap_or_default(),
            description,
            partitions,
            parallelism: self.parallelism(&mapping).or(query.settings.parallelism),
            from: query.from.take().unwrap_or_default(),
            time: query.time.take().unwrap_or_default(),
            sql,
            join: take(&mut query.join),
            pattern: take(&mut query.pattern),
            select: take(&mut query.select),
            predicate: take(&mut query.predicate),
            group_by: take(&mut query.group_by),
            window: take(&mut query.window),
            aggregate: take(&mut query.aggregate),
            having: take(&mut query.having),
            key_columns,
            allowed_lateness_ms,
            emit,
            reports_empty,
            forget_after_ms: forget_after.or(of_script),
            key,
            late,
            dead_letter,
            limits: self.limits(&mapping),
            rules: Vec::new(),
            notify: Vec::new(),
            blind_alert: true,
            configs,
            bindings: self.bindings.clone(),
            state_format: self.meaning.state_format,
            text,
            file: self.file.to_string(),
            warnings: Vec::new(),
            misread: self.meaning.take_misread(),
            schema: Default::default(),
            has_periodic_watermarks: false,
            lateness,
            is_append_only: query.settings.is_append_only,
            declares_disorder: wording.has_bound_field,
            wording,
            session_zone: query.settings.time_zone.clone(),
            target: query.settings.target.take(),
            omitted_bounds: take(&mut query.settings.omitted_bounds),
            tree: None,
            ad_hoc: None,
            margin: None,
            open_intervals: take(&mut query.open_intervals),
            expressions: take(&mut query.expressions),
        };
        let is_whole = query.is_complete;
        if !self.adopt_plan(&mapping, &mut declaration, query) {
            return None;
        }
        if declaration.is_table() && is_whole {
            self.refuse_beside_table(&mapping, &declaration);
        }
        if declaration.sql.is_some() {
            name_statement(&mut self.diagnostics[first_error..]);
        }
        note_names(&mut declaration);
        self.warn_of_quantiles(&declaration);
        Some(self.draft(declaration, complete, mapping.place))
    }

    fn draft(&mut self, mut declaration: Declaration, is_complete: bool, place: &Text) -> Draft {
        if is_complete {
            self.topics_differ(&declaration, place);
        }
        declaration.warnings = take(&mut self.warnings);
        Draft {
            declaration,
            is_complete,
        }
    }

    fn parallelism(&mut self, mapping: &Mapping<'_>) -> Option<i32> {
        let text = self.text(mapping, "parallelism", false)?;
        let count = text.text.parse().ok();
        let count = count.filter(|count| (1..=PARALLELISM_MAX).contains(count));
        if count.is_none() {
            let reason = format!(
                "'{}' is not a whole number from 1 to {PARALLELISM_MAX}",
                text.text
            );
            self.error(&text, "parallelism", reason, None);
        }
        count
    }

    fn topics_differ(&mut self, declaration: &Declaration, place: &Text) {
        let mut seen: HashSet<&str> = declaration.sources().map(|source| &*source.topic).collect();
        let topics = [
            ("topic", Some(&declaration.topic)),
            (
                "late.topic",
                declaration.late.as_ref().map(|side| &side.topic),
            ),
            (
                "dead_letter.topic",
                declaration.dead_letter.as_ref().map(|side| &side.topic),
            ),
        ];
        for (field, topic) in topics {
            // Late and bad records may share a topic. Neither may go into the source topic, where
            // the job would read them again.
            let shared = field == "dead_letter.topic"
                && declaration.late.as_ref().map(|side| &side.topic) == topic;
            if let Some(topic) = topic
                && !seen.insert(topic)
                && !shared
            {
                self.error(
                    place,
                    field,
                    format!("'{topic}' is already the source or the derived topic"),
Some("each topic that the job writes needs a name of its own; only `from` and `join` name \
 its input".to_owned()),
                );
            }
        }
    }

    fn column_names(&mut self, group_by: &[Column], aggregate: &[Column]) {
        let mut seen = HashSet::new();
        for (field, column) in group_by
            .iter()
            .map(|column| ("group_by", column))
            .chain(aggregate.iter().map(|column| ("aggregate", column)))
        {
            let path = format!("{field}.{}", column.name);
            // Jobs from the first release may have a column named `revision`.
            let is_free = self.meaning.state_format.is_legacy() && column.name == "revision";
            if RESULT_COLUMNS.contains(&column.name.as_str()) && !is_free {
                self.error(
                    &column.expression,
                    &path,
                    "is reserved for a column of the results; help: choose another name",
                    None,
                );
            } else if !seen.insert(column.name.as_str()) {
                self.error(
                    &column.expression,
                    &path,
                    format!("the column '{}' is named twice", column.name),
                    Some(column.advice_on_clash()),
                );
            }
        }
    }

    fn emit(&mut self, mapping: &Mapping<'_>) -> Option<Emission> {
        let node = self.find(mapping, "emit")?;
        if let Kind::Map(_) = node.kind {
            let inner = self.mapping(node, "emit", &["every"])?;
            return self.positive_duration(&inner, "every").map(Emission::Every);
        }
        let choices = [
            ("on_close", Emission::OnClose),
            ("on_change", Emission::OnChange),
        ];
        self.choice(mapping, "emit", &choices)
    }

    fn side_topic(&mut self, mapping: &Mapping<'_>, field: &str) -> Option<SideTopic> {
        let node = self.find(mapping, field)?;
        let inner = self.mapping(node, field, &["topic"])?;
        Some(SideTopic {
            topic: self.topic(&inner, "topic", true)?,
        })
    }

    fn configs(&mut self, mapping: &Mapping<'_>) -> IndexMap<String, String> {
        let mut configs = IndexMap::new();
        let Some(node) = self.find(mapping, "configs") else {
            return configs;
        };
        let Kind::Map(entries) = &node.kind else {
            self.error(
                &node.place,
                "configs",
                "must be a mapping of topic configs",
                None,
            );
            return configs;
        };
        for (key, value) in entries {
            let path = format!("configs.{}", key.text);
            if key.text == "aggregation" {
                self.error(
                    key,
                    &path,
                    "is the declaration itself and cannot be set here",
                    None,
                );
            } else if key.text == "aggregation.reset" {
                self.error(
                    key,
                    &path,
                    "would reset the job at every apply; help: use apply --from",
                    None,
                );
            } else if key.text == "aggregation.detach" {
                let reason = "would delete the job at every apply; help: use job detach";
                self.error(key, &path, reason, None);
            } else if !matches!(value.kind, Kind::Scalar) {
                self.error(&value.place, &path, "must be a single value", None);
            } else if configs
                .insert(key.text.clone(), value.place.text.clone())
                .is_some()
            {
                self.error(key, &path, "is given twice", None);
            }
        }
        configs
    }

    /// Reads a set of columns. With `bare`, it may be a list in which paths need no name.
    fn columns(&mut self, node: &Node, path: &str, bare: bool) -> Option<Vec<Column>> {
        let mut columns = Vec::new();
        let hint = if bare {
            "must be a list such as [shop, country: customer.country]"
        } else {
            "must be a mapping of name: aggregate"
        };
        let entries: Vec<&(Text, Node)> = match &node.kind {
            Kind::Map(entries) => entries.iter().collect(),
            Kind::List(items) if bare => {
                for item in items {
                    match &item.kind {
                        Kind::Scalar => columns.push(self.unnamed_column(&item.place)),
                        Kind::Map(entries) => columns
                            .extend(entries.iter().filter_map(|entry| self.column(entry, path))),
                        _ => self.error(&item.place, path, hint, None),
                    }
                }
                Vec::new()
            }
            _ => {
                self.error(&node.place, path, hint, None);
                return None;
            }
        };
        columns.extend(
            entries
                .into_iter()
                .filter_map(|entry| self.column(entry, path)),
        );
        if columns.len() > COLUMNS_MAX {
            self.error(
                &node.place,
                path,
                format!("has more than {COLUMNS_MAX} columns"),
                None,
            );
            return None;
        }
        for column in &columns {
            if !is_column_name(&column.name) {
                let suggestion = bare.then(|| advice_on_naming(&column.expression.text));
                self.error(
                    &column.expression,
                    path,
                    format!(
                        "'{}' is not a valid column name (letters, digits and _)",
                        column.name
                    ),
                    suggestion,
                );
            }
        }
        Some(columns)
    }

    /// Reads a list of columns, or a single column.
    fn one_or_more_columns(&mut self, node: &Node, path: &str) -> Option<Vec<Column>> {
        let list = Node {
            place: node.place.clone(),
            kind: Kind::List(vec![node.clone()]),
        };
        self.columns(
            if let Kind::Scalar = node.kind {
                &list
            } else {
                node
            },
            path,
            true,
        )
    }

    /// Creates a column for an expression without a name, named after the last step of its path.
    fn unnamed_column(&mut self, expression: &Text) -> Column {
        let text = &expression.text;
        let of_path = crate::sql::column_name(text).filter(|_| !is_column_name(text));
        Column {
            name: of_path.unwrap_or_else(|| text.clone()),
            expression: expression.clone(),
        }
    }

    fn column(&mut self, (name, node): &(Text, Node), path: &str) -> Option<Column> {
        if let Kind::Scalar = node.kind {
            return Some(Column {
                name: name.text.clone(),
                expression: node.place.clone(),
            });
        }
        self.error(
            &node.place,
            &format!("{path}.{}", name.text),
            "must be an SQL expression",
            None,
        );
        None
    }

    fn mapping<'n>(&mut self, node: &'n Node, path: &str, known: &[&str]) -> Option<Mapping<'n>> {
        let Kind::Map(entries) = &node.kind else {
            let reason = format!("must be a mapping with the fields {}", known.join(", "));
            let is_topic = known.first() == Some(&"topic")
                && !path.is_empty()
                && matches!(node.kind, Kind::Scalar);
            let help = is_topic.then(|| format!("write {{ topic: {} }}", node.place.text));
            self.error(&node.place, path, reason, help);
            return None;
        };
        let mapping = Mapping {
            place: &node.place,
            path: path.to_string(),
            entries,
        };
        let mut seen = HashSet::new();
        for (key, _) in entries {
            let field = mapping.path(&key.text);
            if !known.contains(&key.text.as_str()) {
                let similar = || {
                    did_you_mean(&key.text, known.iter().copied()).filter(|_| key.text.len() > 1)
                };
                let suggestion = typing::advice_on_field(&key.text, known)
                    .or_else(similar)
                    .or_else(|| Some(format!("use one of {}", known.join(", "))));
                self.error(key, &field, "unknown field", suggestion);
            } else if !seen.insert(key.text.as_str()) {
                self.error(key, &field, "is given twice", None);
            }
        }
        Some(mapping)
    }

    fn find<'n>(&mut self, mapping: &Mapping<'n>, field: &str) -> Option<&'n Node> {
        mapping
            .entries
            .iter()
            .find(|(key, node)| key.text == field && !matches!(node.kind, Kind::Null))
            .map(|(_, node)| node)
    }

    fn required<'n>(&mut self, mapping: &Mapping<'n>, field: &str) -> Option<&'n Node> {
        let found = self.find(mapping, field);
        if found.is_none() {
            let path = mapping.path(field);
            let advice = match path.as_str() {
                "topic" => "name the topic of the results, as in `topic: revenue`",
                "from" => "name the source, as in `from: { topic: orders }`",
                "time" => "add `time: { field: NAME }`, or `time: record` for Kafka's timestamp",
                "window" => "add one, such as `window: { tumbling: 1m }`",
                _ => "",
            };
            let advice = (!advice.is_empty()).then(|| advice.to_owned());
            self.error(mapping.place, &path, "is missing", advice);
        }
        found
    }

    fn text(&mut self, mapping: &Mapping<'_>, field: &str, required: bool) -> Option<Text> {
        let node = if required {
            self.required(mapping, field)?
        } else {
            self.find(mapping, field)?
        };
        if let Kind::Scalar = node.kind {
            return Some(node.place.clone());
        }
        self.error(
            &node.place,
            &mapping.path(field),
            "must be a single text",
            None,
        );
        None
    }

    /// Reads a topic name by Kafka's rules (`org.apache.kafka.common.internals.Topic`).
    fn topic(&mut self, mapping: &Mapping<'_>, field: &str, required: bool) -> Option<String> {
        let text = self.text(mapping, field, required)?;
        self.topic_name(text, &mapping.path(field))
    }

    fn topic_name(&mut self, text: Text, path: &str) -> Option<String> {
        let legal = text
            .text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        if !legal
            || text.text.is_empty()
            || text.text.len() > 249
            || text.text == "."
            || text.text == ".."
        {
            let reason = format!(
                "'{}' is not a valid topic name (1 to 249 of a-z, A-Z, 0-9, '.', '_' and '-')",
                text.text
            );
            self.error(&text, path, reason, None);
            return None;
        }
        Some(text.text)
    }

    fn choice<T: Copy>(
        &mut self,
        mapping: &Mapping<'_>,
        field: &str,
        choices: &[(&str, T)],
    ) -> Option<T> {
        let text = self.text(mapping, field, false)?;
        self.choice_in(text, &mapping.path(field), choices)
    }

    fn choice_in<T: Copy>(&mut self, text: Text, path: &str, choices: &[(&str, T)]) -> Option<T> {
        let chosen = choices
            .iter()
            .find(|(name, _)| text.text.eq_ignore_ascii_case(name))
            .map(|(_, choice)| *choice);
        if chosen.is_none() {
            let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
            let reason = format!("'{}' is not one of {}", text.text, names.join(", "));
            self.error(&text, path, reason, did_you_mean(&text.text, names));
        }
        chosen
    }
}

/// The hint for an expression from which no valid column name can be derived.
fn advice_on_naming(expression: &str) -> String {
    let (parent, key) = expression.rsplit_once('.').unwrap_or(("", expression));
    let is_key = key.contains('-') && key.split('-').all(is_column_name);
    let advice = format!("name it: 'some_name: {expression}'");
    match parent {
        _ if !is_key => advice,
        "" => format!("for a key with a hyphen write \"`{key}`\"; for a difference, {advice}"),
        _ => format!(
            "for a key with a hyphen write \"{parent}['{key}']\"; for a difference, {advice}"
        ),
    }
}

/// Adds the tables and the quoted window bounds to the [`Wording`] of a job.
fn note_names(job: &mut Declaration) {
    let names = job
        .sources()
        .flat_map(|it| it.alias.iter().chain(job.sql.as_ref().and(Some(&it.topic))));
    let names = Vec::from_iter(names.cloned());
    job.wording.tables.extend(names);
    let texts = job.sql.iter().chain(
        job.expressions
            .iter()
            .map(|it| &**it)
            .filter(|_| job.sql.is_none()),
    );
    job.wording.underscored = texts.clone().flat_map(crate::sql::underscored).collect();
    let texts = texts.filter(|it| it.text.contains("window_"));
    let quoted = Vec::from_iter(texts.flat_map(crate::sql::quoted_names));
    job.wording.quoted_bounds = WINDOW_COLUMNS
        .into_iter()
        .filter(|name| quoted.iter().any(|it| it == name))
        .collect();
}
