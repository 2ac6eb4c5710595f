//! The CREATE TABLE statements of an export.

use streamgauge_formats::source::Start;
use streamgauge_logical_plan::logical::ChangelogMode;
use streamgauge_physical_plan::plan::{DEFAULT_BOUND_MS, Plan};

use crate::expression::Translator;
use crate::fields::KEY;
use crate::input::{EventTime, Input};
use crate::layout::{Declared, Layout};
use crate::query::{Query, RecordKey};
use crate::{interval, literal, quoted};

/// How a source's table reads the keys of records.
#[derive(Default)]
struct SourceKey {
    primary: Vec<String>,
    /// True if the table has the column [`KEY`].
    is_raw: bool,
    format: Option<&'static str>,
}

impl Translator<'_> {
    pub fn alias(&self, input: usize) -> String {
        self.inputs[input].alias()
    }

    /// The name of an input's table. It is per job, since jobs read different fields of a topic.
    pub fn table(&self, input: usize) -> String {
        quoted(&format!(
            "{} from {}",
            self.job.topic, self.inputs[input].name
        ))
    }

    pub fn source_tables(&self) -> Result<Vec<String>, String> {
        let inputs = self.inputs.iter().enumerate();
        inputs
            .map(|(at, input)| self.source_table(at, input))
            .collect()
    }

    /// The SQL after FROM for an input. It drops records without an event time, as unreadable.
    pub fn scanned(&self, at: usize) -> String {
        let input = &self.inputs[at];
        let is_stream = !input.is_table && changelog(input) == ChangelogMode::Append;
        let has_own_time = matches!(
            input.time,
            EventTime::Field(..) | EventTime::Computed { .. }
        );
        let filter = if is_stream && has_own_time {
            "\nWHERE `$time` IS NOT NULL"
        } else {
            ""
        };
        format!("{} AS {}{filter}", self.table(at), input.alias())
    }

    fn source_table(&self, at: usize, input: &Input) -> Result<String, String> {
        let mut fields = input.declared.clone();
        for ((_, path), known) in self.fields.iter().filter(|((of, _), _)| *of == at) {
            let declared = input
                .given_type(path, self.options)
                .unwrap_or_else(|| known.of_fields().to_owned());
            fields.entry(path.clone()).or_insert(declared);
        }
        let time = input.event_time(&mut fields, self.options)?;
        let uses_key = fields.remove(&[KEY.to_owned()][..]).is_some();
        let key = self.source_key(input, uses_key, &mut fields)?;
        let mut columns = Vec::from_iter(key.is_raw.then(|| format!("{} STRING", quoted(KEY))));
        columns.extend(input.layout.columns(&fields)?);
        columns.extend(input.metadata.iter().cloned());
        // Add 1 ms to the bound, since Flink SQL tolerates a millisecond less than is declared.
        let plan = Plan::compile(self.job).ok().filter(Plan::defaults_to_bound);
        let bound_ms = plan.map_or(self.job.time.max_out_of_orderness_ms, |_| DEFAULT_BOUND_MS);
        let bound = interval(bound_ms + 1);
        columns.extend([
            format!("`$time` {time}"),
            format!("WATERMARK FOR `$time` AS `$time` - {bound}"),
        ]);
        columns.extend(primary_key(&key.primary));
        let idle_timeout = format!("{}ms", self.job.time.idle_timeout_ms);
        let mut options = vec![
            ("properties.isolation.level", "read_committed"),
            ("scan.watermark.emit.strategy", "on-event"),
            ("scan.watermark.idle-timeout", &idle_timeout),
        ];
        let mut of_format = input.layout.options(&fields, self.options);
        for (kind, pattern) in ["database", "table"].iter().zip(&input.scan.included) {
            let name = || format!("value.canal-json.{kind}.include");
            of_format.extend(pattern.iter().map(|it| (name(), it.text.clone())));
        }
        options.extend(of_format.iter().map(|(name, value)| (&**name, &**value)));
        options.extend(key.format.map(|format| ("key.format", format)));
        options.extend(key.is_raw.then_some(("value.fields-include", "EXCEPT_KEY")));
        let has_upserts = changelog(input) == ChangelogMode::Upsert;
        if !has_upserts {
            options.extend(key.is_raw.then_some(("key.fields", KEY)));
            options.push(match input.source.start {
                Start::Latest => ("scan.startup.mode", "latest-offset"),
                Start::Earliest => ("scan.startup.mode", "earliest-offset"),
            });
        }
        let sources = &input.scan.sources;
        let topics = Vec::from_iter(sources.iter().map(|source| &*source.topic)).join(";");
        let topics = match &input.scan.topic_pattern {
            Some(pattern) => ("topic-pattern", &*pattern.text),
            None => ("topic", &*topics),
        };
        Ok(self.create(&self.table(at), &columns, has_upserts, topics, &options))
    }

    /// Chooses how a table reads record keys. A changelog uses its script's PRIMARY KEY if Flink
    /// can read that, and otherwise the raw key bytes. Adds the key's fields to `fields`.
    fn source_key(
        &self,
        input: &Input,
        uses_key: bool,
        fields: &mut Declared,
    ) -> Result<SourceKey, String> {
        let raw = |primary: Vec<String>| SourceKey {
            primary,
            is_raw: true,
            format: Some("raw"),
        };
        let names = input.scan.primary_key.clone();
        let typed = names.iter().map(|name| {
            let path = vec![name.clone()];
            let is_field = input
                .scan
                .schema
                .computed
                .iter()
                .all(|(own, _)| own != name);
            Some((
                path.clone(),
                input.given_type(&path, self.options).filter(|_| is_field)?,
            ))
        });
        let typed = typed
            .collect::<Option<Declared>>()
            .filter(|typed| !typed.is_empty());
        let is_text = |typed: &Declared| Vec::from_iter(typed.values()) == ["STRING"];
        let is_json = matches!(input.layout, Layout::Json) && !uses_key;
        let of_script = input.scan.key_format.as_deref();
        let (typed, format) = match (changelog(input), typed, of_script) {
            (mode, Some(typed), _) if mode.dialect().is_some() && !uses_key => (typed, None),
            (ChangelogMode::Upsert, Some(typed), Some("json")) if is_json => (typed, Some("json")),
            (ChangelogMode::Upsert, Some(typed), Some("raw")) if is_json && is_text(&typed) => {
                (typed, Some("raw"))
            }
            _ if input.is_table && !uses_key => {
                return Err("join.on: Flink SQL joins a table only on its key".to_owned());
            }
            (ChangelogMode::Upsert, ..) => return Ok(raw(vec![KEY.to_owned()])),
            _ if uses_key => {
                return Ok(raw(Vec::from_iter(input.is_table.then(|| KEY.to_owned()))));
            }
            _ => return Ok(SourceKey::default()),
        };
        fields.extend(typed);
        Ok(SourceKey {
            primary: names,
            is_raw: false,
            format,
        })
    }

    pub fn result_table(&self, query: &Query) -> String {
        let columns = query.columns.iter();
        let columns =
            columns.map(|(name, found)| format!("{} {}", quoted(name), found.of_results()));
        let mut columns = Vec::from_iter(columns);
        let mut options = vec![
            ("value.format", "json"),
            ("value.json.encode.decimal-as-plain-number", "true"),
        ];
        let of_raw_key = [
            ("key.format", "raw"),
            ("value.fields-include", "EXCEPT_KEY"),
        ];
        let fields;
        match &query.key {
            RecordKey::Columns(names) if names.is_empty() => {}
            RecordKey::Columns(names) => {
                fields = names.join(";");
                options.extend([
                    ("key.format", "json"),
                    ("key.fields", &fields),
                    ("key.json.encode.decimal-as-plain-number", "true"),
                ]);
            }
            RecordKey::Computed => {
                options.extend(of_raw_key.into_iter().chain([("key.fields", KEY)]))
            }
            RecordKey::Upsert => {
                columns.extend(primary_key(&[KEY.to_owned()]));
                options.extend(of_raw_key);
                // The buffer turns a deletion and the insertion after it into one record.
                options.push(("sink.buffer-flush.max-rows", "1000"));
                options.push(("sink.buffer-flush.interval", "1s"));
            }
        }
        let (topic, has_upserts) = (&self.job.topic, query.key == RecordKey::Upsert);
        self.create(
            &quoted(topic),
            &columns,
            has_upserts,
            ("topic", topic),
            &options,
        )
    }

    fn create(
        &self,
        name: &str,
        columns: &[String],
        has_upserts: bool,
        topics: (&str, &str),
        options: &[(&str, &str)],
    ) -> String {
        let servers = &*self.options.bootstrap_servers;
        let common = [
            (
                "connector",
                if has_upserts { "upsert-kafka" } else { "kafka" },
            ),
            topics,
            ("properties.bootstrap.servers", servers),
        ];
        let options: Vec<String> = common
            .iter()
            .chain(options)
            .map(|(name, value)| format!("'{name}' = {}", literal(value)))
            .collect();
        format!(
            "CREATE TABLE {name} (\n  {}\n) WITH (\n  {}\n)",
            columns.join(",\n  "),
            options.join(",\n  ")
        )
    }
}

fn changelog(input: &Input) -> ChangelogMode {
    let mode = input.scan.changelog;
    if input.is_table {
        mode.as_table()
    } else {
        mode
    }
}

fn primary_key(names: &[String]) -> Option<String> {
    let columns = Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
    (!names.is_empty()).then(|| format!("PRIMARY KEY ({columns}) NOT ENFORCED"))
}
