//! Writes a declaration in its other spellings. Each function returns `None` if there is none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Value, json};
use streamgauge_aggregates::window::Length;
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::declaration::{Column, Declaration, JoinKind, WindowKind, Within};

use crate::stored;
use crate::trees::Sent;

/// The fields that a statement replaces.
const QUERY_FIELDS: [&str; 6] = [
    "select",
    "where",
    "group_by",
    "window",
    "aggregate",
    "having",
];

static QUERY: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?i-u)\b(SELECT|WITH)\b").unwrap());
/// The name of a source, and what follows it if it is none after all, or a temporal table.
static SOURCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?i-u)\b(?:FROM|JOIN|TABLE) +(`[\w.-]+`|\w+)( FOR\b|\.| */\*|\()?").unwrap()
});
static ALIAS: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?-u), as: \w+").unwrap());

/// A declaration in SQL.
#[derive(Clone)]
pub struct Statement {
    pub sql: String,
    /// The YAML of the other fields.
    settings: String,
}

impl Statement {
    /// The statement of a declaration, or the translation of its fields unless `sql` has one.
    pub fn of(job: &Declaration, sql: Option<&str>) -> Option<Statement> {
        let given = job.sql.as_ref().map(|it| it.text.as_str()).or(sql);
        let (mut settings, mut flat, mut field) = (String::new(), String::new(), "");
        for line in job.text.lines() {
            if line.starts_with(char::is_alphabetic) {
                field = line.split(':').next()?;
            }
            if QUERY_FIELDS.contains(&field) || ["topic", "from", "time", "join"].contains(&field) {
                flat.extend([&line.replace(", changelog: upsert", ""), "\n"]);
            }
            match (field, &job.sql) {
                ("pattern" | "distinct" | "top", None) => _ = given?,
                ("join", None) if line.contains("changelog") => return None,
                ("sql", _) | ("join", None) => {}
                _ if QUERY_FIELDS.contains(&field) => {}
                // The statement has the alias.
                _ => settings.extend([&ALIAS.replace(line, ""), "\n"]),
            }
        }
        if let Some(sql) = given.map(str::to_owned) {
            return Some(Statement { sql, settings });
        }
        // The fields of a declaration hold its whole query only if that is a plain one.
        if job.is_table() {
            flat.push_str("window: { tumbling: 1s }\n");
        }
        let mut flat = stored::parse_all(&flat, "t.yaml").ok()?.remove(0);
        flat.window = job.window.clone();
        let sql = translated(&flat).filter(|_| flat.tree.is_none())?;
        Some(Statement { sql, settings })
    }

    pub fn declaration(&self) -> String {
        format!("sql: {}\n{}", json!(self.sql), self.settings)
    }

    fn with_sql(&self, sql: String) -> Statement {
        let settings = self.settings.clone();
        Statement { sql, settings }
    }

    /// The statements before the query, with the head of INSERT INTO, and the query.
    fn parts(&self) -> Option<(&str, &str)> {
        let sql = self.sql.trim_end_matches([';', '\n', ' ']);
        let last = sql.rfind(';').map_or(0, |at| at + 1);
        let (head, query) = sql.split_at(QUERY.find_at(sql, last)?.start());
        (!head.trim_end().ends_with('(')).then_some((head, query))
    }

    /// Reads each topic, table or view through a WITH that has its name and all its columns.
    pub fn behind_with(&self, topics: &[&str]) -> Option<Statement> {
        let (head, query) = self.parts()?;
        let (mut sources, mut others) = (BTreeSet::new(), BTreeSet::new());
        for found in SOURCE.captures_iter(query) {
            let name = found.get(1)?.as_str();
            let is_declared = |kind: &&str| head.contains(&format!("{kind} {name} "));
            let is_source = topics.contains(&name.trim_matches('`'))
                || ["TABLE", "VIEW"].iter().any(is_declared);
            match is_source && found.get(2).is_none() && !query.contains(&format!("{name} AS (")) {
                true => sources.insert(name),
                false => others.insert(name),
            };
        }
        let sources = sources.difference(&others);
        let views = Vec::from_iter(sources.map(|it| format!("{it} AS (SELECT * FROM {it})")));
        let rest = match query.strip_prefix("WITH") {
            Some(rest) => format!(",{rest}"),
            None => format!(" {query}"),
        };
        (!views.is_empty()).then(|| self.with_sql(format!("{head}WITH {}{rest}", views.join(", "))))
    }

    /// Selects all columns of the query in an outer one.
    pub fn as_subquery(&self) -> Option<Statement> {
        let (head, query) = self.parts()?;
        Some(self.with_sql(format!("{head}SELECT * FROM ({query}) whole")))
    }

    /// Puts the declarations of tables before a query that has none.
    pub fn with_tables(&self, tables: &str) -> Option<Statement> {
        (!self.sql.contains("CREATE")).then(|| self.with_sql(format!("{tables}{}", self.sql)))
    }
}

/// Declares the streams of a job by their records, if each field has values of one simple type.
pub fn tables_of(job: &Declaration, records: &[Sent]) -> Option<String> {
    let mut tables: BTreeMap<&str, BTreeMap<String, &str>> = BTreeMap::new();
    for record in records {
        let source = job.sources().find(|it| it.topic == record.topic)?;
        let is_plain = source.format == Format::Json && source.unnest.is_empty();
        let value = record.value.as_deref().filter(|_| is_plain)?;
        let columns = tables.entry(&record.topic).or_default();
        for (name, value) in serde_json::from_slice::<Value>(value).ok()?.as_object()? {
            let kind = match value {
                Value::Null => continue,
                Value::Bool(_) => "BOOLEAN",
                Value::Number(number) if number.is_i64() => "BIGINT",
                Value::String(text) if text.parse::<jiff::Timestamp>().is_ok() => {
                    "TIMESTAMP_LTZ(3)"
                }
                Value::String(_) => "STRING",
                _ => return None,
            };
            if *columns.entry(name.clone()).or_insert(kind) != kind {
                return None;
            }
        }
    }
    let tables = tables.iter().map(|(topic, columns)| {
        let columns = columns
            .iter()
            .map(|(name, kind)| format!("`{name}` {kind}"));
        format!("CREATE TABLE `{topic}` ({});\n", listed(columns))
    });
    Some(tables.collect())
}

/// The statement for the fields of a declaration.
fn translated(job: &Declaration) -> Option<String> {
    let first = job.from.alias.as_ref().unwrap_or(&job.from.topic);
    let time = job.time.field.as_ref().map_or("_timestamp", |it| &it.text);
    let has_window_joins = job.join.iter().any(|it| it.within == Within::SameWindow);
    let window = job.window.as_ref();
    let (function, lengths) = match window.map(|it| (&it.kind, it.offset_ms, &it.time_zone)) {
        None => ("", Vec::new()),
        Some((WindowKind::Tumbling { size }, 0, None)) => ("TUMBLE", vec![*size]),
        Some((WindowKind::Hopping { size, every }, 0, None)) => ("HOP", vec![*every, *size]),
        Some((WindowKind::Cumulative { size, every }, 0, None)) => {
            ("CUMULATE", vec![*every, *size])
        }
        Some((WindowKind::Session { gap_ms, .. }, ..)) => ("SESSION", vec![Length::Time(*gap_ms)]),
        Some(_) => return None,
    };
    let lengths = listed(lengths.iter().map(|length| interval(length.about_ms())));
    let has_table_functions = has_window_joins || function == "CUMULATE";
    let source = |topic: &str| match has_table_functions {
        true => format!("TABLE({function}(TABLE `{topic}`, DESCRIPTOR({time}), {lengths}))"),
        false => format!("`{topic}`"),
    };
    let mut from = source(&job.from.topic);
    let mut window_time = time.to_owned();
    if job.from.alias.is_some() || !job.join.is_empty() {
        (from, window_time) = (format!("{from} {first}"), format!("{first}.{time}"));
    }
    for join in &job.join {
        let (topic, on) = (&join.source.topic, &join.on.text);
        let name = join.source.alias.as_ref().unwrap_or(topic);
        // The window of a row without its left side is NULL in SQL.
        let lacks_windows = has_window_joins && join.kind.keeps_right() && job.select.is_none();
        if lacks_windows || join.time.is_some() || join.source.format != Format::Json {
            return None;
        }
        let kind = match join.kind {
            JoinKind::Inner => "INNER",
            JoinKind::Left => "LEFT",
            JoinKind::Right => "RIGHT",
            JoinKind::Full => "FULL",
        };
        let right = match join.within {
            // SQL cannot look a pair up at the later of its two times.
            Within::Table if window_time == "_time" => return None,
            Within::Table => {
                format!("`{topic}` FOR SYSTEM_TIME AS OF {first}.{time} AS {name} ON {on}")
            }
            Within::SameWindow => format!(
                "{} {name} ON {on} AND {first}.window_start = {name}.window_start \
                 AND {first}.window_end = {name}.window_end",
                source(topic)
            ),
            Within::Interval {
                before_ms,
                after_ms,
            } => {
                window_time = "_time".to_owned();
                let [before, after] = [before_ms, after_ms].map(interval);
                format!(
                    "`{topic}` {name} ON {on} AND {name}.{time} \
                     BETWEEN {first}.{time} - {before} AND {first}.{time} + {after}"
                )
            }
        };
        from += &format!(" {kind} JOIN {right}");
    }
    let named = |it: &Column| format!("{} AS `{}`", it.expression.text, it.name);
    let columns = job.select.iter().flatten().chain(&job.group_by);
    let columns = match listed(columns.chain(&job.aggregate).map(named)) {
        columns if !columns.is_empty() => columns,
        // Joined records are an object with a member for each topic.
        _ => job.join.is_empty().then(|| "*".to_owned())?,
    };
    let mut groups = Vec::from_iter(job.group_by.iter().map(|it| it.expression.text.clone()));
    match function {
        _ if job.select.is_some() => {}
        "" => {}
        _ if has_window_joins => groups.push(format!("{first}.window_start, {first}.window_end")),
        "CUMULATE" => groups.push("window_start, window_end".to_owned()),
        _ => groups.push(format!("{function}({window_time}, {lengths})")),
    }
    let mut sql = format!("SELECT {columns} FROM {from}");
    sql.extend(job.predicate.iter().map(|it| format!(" WHERE {}", it.text)));
    sql.extend((!groups.is_empty()).then(|| format!(" GROUP BY {}", groups.join(", "))));
    sql.extend(job.having.iter().map(|it| format!(" HAVING {}", it.text)));
    Some(sql)
}

fn interval(milliseconds: i64) -> String {
    format!("INTERVAL '{milliseconds}' MILLISECOND")
}

fn listed(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}
