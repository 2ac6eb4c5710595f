//! The options of a table: its topic, its formats and its key.
//!
//! A table is always a topic of this cluster, so addresses and other client properties are ignored.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::{Metadata, Origin, Schema};
use streamgauge_formats::encode::Target;
use streamgauge_formats::format::{Csv, CsvType, FORMATS, Format, Plain, ResultFormat};
use streamgauge_formats::regex_format::regex_format;
use streamgauge_formats::source::{BadValues, Source, Start};

use super::{Content, Refusal, TableDefinition};
use crate::declaration::Text;
use crate::logical::{ChangelogMode, ColumnRef, Relation, Scalar, Scan};

const CONNECTORS: [&str; 2] = ["kafka", "upsert-kafka"];

/// The options that have an effect.
const OPTIONS: [&str; 12] = [
    "connector",
    "topic",
    "topic-pattern",
    "format",
    "value.format",
    "key.format",
    "key.fields",
    "key.fields-prefix",
    "value.fields-include",
    "scan.startup.mode",
    "scan.watermark.emit.strategy",
    "changelog.mode",
];

/// The prefixes of the options that tune a client or a format.
const TUNING: [&str; 13] = [
    "properties.",
    "scan.",
    "sink.",
    "key.",
    "value.",
    "json.",
    "csv.",
    "raw.",
    "avro",
    "debezium-",
    "kafka.",
    "lookup.",
    "error-handling.",
];

/// The options of formats that would change data, each with the only value that is implemented.
const FIXED: [(&str, &str); 9] = [
    ("csv.null-literal", ""),
    ("csv.quote-character", "\""),
    ("csv.disable-quote-character", "false"),
    ("csv.escape-character", ""),
    ("csv.array-element-delimiter", ""),
    ("raw.endianness", "big-endian"),
    ("raw.charset", "UTF-8"),
    ("json.fail-on-missing-field", "false"),
    ("json.encode.ignore-null-fields", "false"),
];

/// A table as the target of INSERT INTO.
pub struct Sink {
    pub format: ResultFormat,
    pub key: Vec<String>,
    pub has_raw_key: bool,
    /// True if a record replaces the previous record with the same key.
    pub takes_upserts: bool,
    /// True if Flink would refuse to write updates to this table.
    pub is_append_only: bool,
}

impl TableDefinition {
    fn option(&self, name: &str) -> Option<&Text> {
        let found = self.options.iter().rfind(|(known, _)| known.text == name);
        found.map(|(_, value)| value)
    }

    fn option_is(&self, name: &str, value: &str) -> bool {
        self.option(name)
            .is_some_and(|found| found.text.eq_ignore_ascii_case(value))
    }

    /// An option of the value's format, such as `csv.field-delimiter`.
    fn value_option(&self, name: &str) -> Option<&Text> {
        self.option(&format!("value.{name}")).or(self.option(name))
    }

    pub fn check_options(&self) -> Result<(), Refusal> {
        if let Some(connector) = self.option("connector")
            && !CONNECTORS.contains(&connector.text.as_str())
        {
            let refusal = Refusal::at(
                connector,
                format!("the connector '{}' is not supported", connector.text),
            );
            return Err(
                refusal.suggest("jobs read and write topics: use 'kafka' or 'upsert-kafka'")
            );
        }
        let format = self.value_option("format").map(|format| &*format.text);
        let of_events = format.filter(|it| matches!(*it, "maxwell-json" | "canal-json"));
        let is_known = |name: &str| {
            OPTIONS.contains(&name)
                || TUNING.iter().any(|it| name.starts_with(it))
                || is_option_of_lines(name)
                || of_events.is_some_and(|format| name.split('.').next() == Some(format))
        };
        if let Some((name, _)) = self.options.iter().find(|(name, _)| !is_known(&name.text)) {
            let advice = did_you_mean(&name.text, OPTIONS)
                .unwrap_or(format!("use one of {}", OPTIONS.join(", ")));
            return Err(
                Refusal::at(name, format!("the option '{}' is not known", name.text))
                    .suggest(advice),
            );
        }
        if self.option_is("connector", "upsert-kafka") && self.primary_key.is_empty() {
            let refusal = Refusal::at(
                &self.name,
                "a table with the connector 'upsert-kafka' needs a key",
            );
            return Err(refusal.suggest("add PRIMARY KEY (id) NOT ENFORCED"));
        }
        self.option("key.fields").map_or(Ok(()), |place| {
            self.check_columns(&self.key_columns(), place)
        })
    }

    /// Rejects a format option that would change data and is not implemented.
    pub fn check_format_options(&self) -> Result<(), Refusal> {
        for (name, value) in self.options.iter().filter(|_| self.has_strict_options) {
            let own = name
                .text
                .trim_start_matches("key.")
                .trim_start_matches("value.");
            let is_other =
                |it: &&(&str, &str)| it.0 == own && !value.text.eq_ignore_ascii_case(it.1);
            if FIXED.iter().any(|it| is_other(&it)) {
                let reason = format!("'{}' = '{}' is not supported", name.text, value.text);
                return Err(Refusal::at(name, reason).suggest(match own {
                    "csv.null-literal" => "declare the column as STRING, and read it with NULLIF",
                    _ => "leave it out if the records do not depend on it",
                }));
            }
        }
        Ok(())
    }

    /// Warnings about options that have no effect, each with its source position.
    pub fn warnings(&self) -> Vec<Refusal> {
        let warning = |(name, value): &(Text, Text)| {
            let reason = match name.text.as_str() {
                "scan.bounded.mode" if value.text != "unbounded" => {
                    "has no effect: a job does not end"
                }
                known if OPTIONS.contains(&known) => return None,
                other => &format!("has no effect; {}", did_you_mean(other, OPTIONS)?),
            };
            Some(Refusal::at(name, format!("'{}' {reason}", name.text)))
        };
        self.options.iter().filter_map(warning).collect()
    }

    /// The topics in the option `topic`, which defaults to the table's name.
    pub fn topics(&self) -> Vec<String> {
        let topics = self.option("topic").unwrap_or(&self.name).text.split(';');
        topics.map(|topic| topic.trim().to_owned()).collect()
    }

    fn key_columns(&self) -> Vec<String> {
        match self.option("key.fields") {
            Some(fields) => fields
                .text
                .split(';')
                .map(|name| name.trim().to_owned())
                .collect(),
            None => self.primary_key.clone(),
        }
    }

    /// True for an upsert table. Without a connector, a primary key makes it one by default.
    fn has_upserts(&self) -> bool {
        match self.option("connector") {
            Some(connector) => connector.text == "upsert-kafka",
            None => !self.primary_key.is_empty() && !self.option_is("changelog.mode", "append"),
        }
    }

    /// Builds the scan that reads this table as a source.
    pub fn scan(&self) -> Result<Scan, Refusal> {
        let topic_pattern = self.option("topic-pattern").cloned();
        let topics = match (&topic_pattern, self.option("topic")) {
            (None, _) => self.topics(),
            (Some(pattern), None) => vec![Scan::placeholder(&pattern.text)],
            (Some(pattern), Some(_)) => {
                return Err(Refusal::at(
                    pattern,
                    "give either 'topic' or 'topic-pattern'",
                ));
            }
        };
        let mut scan = Scan {
            schema: Schema {
                is_closed: !self.columns.is_empty(),
                ..Schema::default()
            },
            primary_key: self.primary_key.clone(),
            key_format: self.option("key.format").map(|format| format.text.clone()),
            topic_pattern,
            is_changelog_declared: self.option_is("changelog.mode", "append"),
            ..Scan::default()
        };
        for column in &self.columns {
            let name = column.name.clone();
            match &column.content {
                Content::ProcessingTime => {
                    scan.processing_columns.push(name.clone());
                    let time = Scalar::record_time(&self.name).to_computed();
                    scan.schema.computed.push((name.clone(), time));
                }
                Content::Computed(it) => scan.schema.computed.push((name.clone(), it.clone())),
                Content::Physical(kind) => scan.schema.types.push((name.clone(), kind.clone())),
            }
            scan.schema.columns.push(name);
        }
        let source = Source {
            format: self.value_format(&mut scan)?,
            key_format: self.key_format(&mut scan)?,
            start: self.start()?,
            bad_values: self.bad_values(),
            ..Source::default()
        };
        scan.sources = Vec::from_iter(topics.into_iter().map(|topic| Source {
            topic,
            ..source.clone()
        }));
        if let Some((column, delay_ms)) = &self.watermark {
            let origin = match self.watermark_on_timestamp() {
                Some(_) => Origin::Own(Metadata::Timestamp),
                None => Origin::Path(vec![PathStep::Field(column.text.clone())]),
            };
            scan.time = scan.time_of(&ColumnRef::Of(0, origin), column);
            (scan.watermark_column, scan.out_of_orderness_ms) =
                (Some(column.text.clone()), *delay_ms);
            scan.has_periodic_watermarks =
                !self.option_is("scan.watermark.emit.strategy", "on-event");
        }
        Ok(scan)
    }

    /// The columns that are stored only in the record key, not in the value.
    fn only_in_key(&self) -> Vec<String> {
        let are_left_out = self.option_is("value.fields-include", "EXCEPT_KEY");
        if are_left_out {
            self.key_columns()
        } else {
            Vec::new()
        }
    }

    fn value_format(&self, scan: &mut Scan) -> Result<Format, Refusal> {
        let name = self.value_option("format");
        let (name, place) = (
            name.map_or("json", |name| &name.text),
            name.unwrap_or(&self.name),
        );
        scan.changelog = match name {
            "maxwell-json" => ChangelogMode::Maxwell,
            "canal-json" => ChangelogMode::Canal,
            _ if name.contains("debezium") => ChangelogMode::Debezium,
            _ if self.has_upserts() => ChangelogMode::Upsert,
            _ => ChangelogMode::Append,
        };
        if scan.changelog == ChangelogMode::Canal {
            let only = |kind| self.value_option(&format!("canal-json.{kind}.include"));
            scan.included = ["database", "table"].map(|kind| only(kind).cloned());
        }
        let in_key = self.only_in_key();
        let fields = Vec::from_iter(self.physical().filter(|(name, _)| !in_key.contains(name)));
        let typed = |(name, kind): &(&String, &DeclaredType)| ((*name).clone(), csv_type(kind));
        let columns = Vec::from_iter(fields.iter().map(typed));
        Ok(match (name, fields.as_slice()) {
            // `ConnectJson` also reads events without the Kafka Connect envelope.
            ("debezium-json", _) => Format::ConnectJson,
            ("maxwell-json" | "canal-json", _) => Format::Json,
            ("debezium-avro-confluent" | "avro-debezium-registry", _) => Format::Avro,
            ("csv", _) => {
                let skips_rest = self.value_option("csv.skip-rest");
                Format::Csv(Csv {
                    columns: columns.into_iter().map(Some).collect(),
                    skips_rest: skips_rest.is_some_and(|it| it.text.eq_ignore_ascii_case("true")),
                    delimiter: self.delimiter()?,
                })
            }
            ("regex", _) => {
                let missing = || Refusal::at(place, "the format 'regex' needs 'regex.pattern'");
                let pattern = self.value_option("regex.pattern").ok_or_else(missing)?;
                regex_format(&pattern.text, &columns, &mut self.regex_budget.clone())
                    .map_err(|it| Refusal::at(pattern, it))?
            }
            ("raw", [(column, kind)]) => {
                let value = Scalar::column(place, &["value"]).to_computed();
                scan.schema.computed.push(((*column).clone(), value));
                Format::Plain(plain(kind))
            }
            ("raw", _) => {
                return Err(Refusal::at(
                    place,
                    "the format 'raw' takes exactly one column",
                ));
            }
            _ => structured(name).or_else(|| lines(name)).ok_or_else(|| {
                let others = "csv, raw, regex, syslog, cri, access_log, logfmt, influx, \
                              maxwell-json, canal-json, debezium-json and debezium-avro-confluent";
                unknown_format(place, others)
            })?,
        })
    }

    fn delimiter(&self) -> Result<u8, Refusal> {
        match self
            .value_option("csv.field-delimiter")
            .map(|text| (text, text.text.as_bytes()))
        {
            None => Ok(b','),
            Some((_, b"\\t")) => Ok(b'\t'),
            Some((_, [delimiter])) if !b"\"\r\n".contains(delimiter) => Ok(*delimiter),
            Some((text, _)) => Err(Refusal::at(
                text,
                "the delimiter must be one ASCII character other than a quote",
            )),
        }
    }

    /// Adds computed columns that read the key-only columns from the record key. Returns the key's
    /// format, or `None` if none is needed.
    fn key_format(&self, scan: &mut Scan) -> Result<Option<Format>, Refusal> {
        let in_key = self.only_in_key();
        let Some(place) = self.option("key.format").filter(|_| !in_key.is_empty()) else {
            return Ok(None);
        };
        let prefix = self
            .option("key.fields-prefix")
            .map_or("", |prefix| &prefix.text);
        let has_fields = !self.value_option("format").is_some_and(|it| {
            ["csv", "raw", "regex", "syslog", "cri", "access_log"].contains(&&*it.text)
        });
        for name in &in_key {
            let of_key = match in_key.len() {
                1 => Scalar::word(place, None, "_key"),
                _ => Scalar::of_key(place, name.strip_prefix(prefix).unwrap_or(name)),
            };
            // Fall back to the value: many producers repeat the key there, and some omit the key.
            let value = if has_fields {
                Scalar::call(place, "coalesce", &[of_key, Scalar::column(place, &[name])])
            } else {
                of_key
            };
            scan.schema
                .computed
                .push((name.clone(), value.to_computed()));
        }
        let mut kinds = self.physical().filter(|(name, _)| in_key.contains(name));
        match (
            place.text.as_str(),
            kinds.next().map(|(_, kind)| plain(kind)),
            in_key.len(),
        ) {
            ("raw", Some(Plain::Text) | None, 1) => Ok(None),
            ("raw", Some(number), 1) => Ok(Some(Format::Plain(number))),
            ("raw", ..) => Err(Refusal::at(
                place,
                "the format 'raw' takes exactly one column",
            )),
            (name, ..) => structured(name)
                .map(Some)
                .ok_or_else(|| unknown_format(place, "raw")),
        }
    }

    /// Reads the option `ignore-parse-errors` of the value's format.
    fn bad_values(&self) -> BadValues {
        let format = self.value_option("format").map_or("json", |it| &it.text);
        match self.value_option(&format!("{format}.ignore-parse-errors")) {
            Some(value) if value.text.eq_ignore_ascii_case("true") => BadValues::Null,
            _ => BadValues::LeaveOut,
        }
    }

    fn start(&self) -> Result<Start, Refusal> {
        match self
            .option("scan.startup.mode")
            .map(|mode| (mode, mode.text.as_str()))
        {
            // A job has no committed offsets, like a new consumer group, so the reset policy
            // applies.
            None | Some((_, "group-offsets"))
                if self.has_strict_options
                    && self.option_is("properties.auto.offset.reset", "latest") =>
            {
                Ok(Start::Latest)
            }
            None | Some((_, "earliest-offset" | "group-offsets")) => Ok(Start::Earliest),
            Some((_, "latest-offset")) => Ok(Start::Latest),
            Some((place, mode)) => Err(Refusal::at(
                place,
                format!("the startup mode '{mode}' is not supported"),
            )
            .suggest("write 'earliest-offset' or 'latest-offset'; apply --from starts at a time")),
        }
    }

    /// The table's columns as the target of `query`. `zone` is the script's time zone.
    pub fn target(&self, query: &Relation, zone: Option<&str>) -> Result<Option<Target>, Refusal> {
        const FORMAT: &str = "json.timestamp-format.standard";
        if !self.has_strict_options || self.physical().next().is_none() {
            return Ok(None);
        }
        let is_iso = |option: Option<&Text>| match option.map(|it| (it, it.text.as_str())) {
            None | Some((_, "SQL")) => Ok(false),
            Some((_, "ISO-8601")) => Ok(true),
            Some((place, _)) => Err(Refusal::at(place, "the time format is 'SQL' or 'ISO-8601'")),
        };
        let options = [
            self.value_option(FORMAT),
            self.option(&format!("key.{FORMAT}")),
        ];
        let mut is_iso = [is_iso(options[0])?, is_iso(options[1])?];
        if self.option("key.format").is_none() {
            is_iso[1] = is_iso[0];
        }
        let columns = self
            .physical()
            .map(|(name, kind)| (name.clone(), kind.clone()));
        let scope = query.typed_scope(false);
        let found = |name: &str| {
            scope
                .first()
                .map(|it| it.schema.type_of(name))
                .unwrap_or_default()
        };
        Ok(Some(Target::new(
            columns.collect(),
            found,
            &self.key_columns(),
            is_iso,
            zone,
        )))
    }

    /// The table as the target of INSERT INTO.
    pub fn sink(&self) -> Result<Sink, Refusal> {
        let format = match self
            .value_option("format")
            .map(|place| (place, place.text.as_str()))
        {
            None | Some((_, "json")) => ResultFormat::Json,
            Some((_, "avro-confluent" | "avro-registry")) => ResultFormat::Avro,
            Some((place, other)) => {
                let refusal = Refusal::at(
                    place,
                    format!("results cannot be written in the format '{other}'"),
                );
                return Err(refusal.suggest("write 'json' or 'avro-confluent'"));
            }
        };
        let key = self.key_columns();
        Ok(Sink {
            format,
            has_raw_key: self.option_is("key.format", "raw") && key.len() == 1,
            key,
            takes_upserts: self.has_upserts(),
            is_append_only: self.option("connector").is_some() && !self.has_upserts(),
        })
    }
}

/// Looks up a format whose records have named fields, such as JSON or Avro.
fn structured(name: &str) -> Option<Format> {
    Some(match name {
        "json" => Format::Json,
        "json-registry" => Format::JsonSchema,
        "avro-confluent" | "avro-registry" => Format::Avro,
        "protobuf-confluent" | "proto-registry" => Format::Protobuf,
        _ => return None,
    })
}

/// Looks up a line-based text format by its YAML name.
fn lines(name: &str) -> Option<Format> {
    let (_, format) = FORMATS.iter().find(|(known, _)| *known == name)?;
    matches!(format, Format::Lines(_)).then(|| (*format).clone())
}

fn is_line_format(name: &str) -> bool {
    name == "regex" || lines(name).is_some()
}

fn is_option_of_lines(name: &str) -> bool {
    (name.split_once('.')).is_some_and(|(format, _)| is_line_format(format))
}

fn unknown_format(place: &Text, others: &str) -> Refusal {
    let refusal = Refusal::at(
        place,
        format!("the format '{}' is not supported", place.text),
    );
    refusal.suggest(format!(
        "use one of json, json-registry, avro-confluent, protobuf-confluent, {others}"
    ))
}

/// The plain serializer for a column of this type.
fn plain(kind: &DeclaredType) -> Plain {
    match kind {
        DeclaredType::Integer { bits: 32 } => Plain::Integer,
        DeclaredType::Integer { bits: 64 } => Plain::Long,
        DeclaredType::Double => Plain::Double,
        _ => Plain::Text,
    }
}

fn csv_type(kind: &DeclaredType) -> CsvType {
    match kind {
        DeclaredType::Integer { .. } | DeclaredType::Decimal { .. } | DeclaredType::Double => {
            CsvType::Number
        }
        DeclaredType::Boolean => CsvType::Boolean,
        _ => CsvType::Text,
    }
}
