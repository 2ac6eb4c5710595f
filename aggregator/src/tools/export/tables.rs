//! The tables of an export, and the types of their columns.

use std::collections::{BTreeMap, BTreeSet};

use super::expression::{Scope, Translator, Type, Typed};
use super::query::Query;
use super::{ExportOptions, interval, literal, quoted};
use crate::compiled::flow;
use crate::formats::decode::naming::Naming;
use crate::formats::decode::{PathStep, Projection};
use crate::formats::source::{Source, Start};
use crate::query::declaration::Declaration;
use crate::query::expression::compile;
use crate::types::timestamp::Unit;

/// The type of numbers in records. The product of two of them is still exact in Flink.
const NUMBER: &str = "DECIMAL(19, 6)";

impl Type {
    pub fn named(name: &str) -> Type {
        let name = name.to_uppercase();
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        match () {
            () if has(&["ARRAY"]) => Type::List,
            () if has(&["MAP"]) => Type::Map,
            () if has(&["BYTES", "BINARY"]) => Type::Bytes,
            () if has(&["INT"]) => Type::Whole,
            () if has(&["DEC", "NUMERIC"]) => Type::Decimal,
            () if has(&["DOUBLE", "FLOAT"]) => Type::Double,
            () if has(&["BOOL"]) => Type::Boolean,
            () => Type::Text,
        }
    }

    pub fn of_results(self) -> &'static str {
        match self {
            Type::Unknown | Type::Ordered | Type::Text => "STRING",
            Type::Boolean => "BOOLEAN",
            Type::Bytes => "BYTES",
            Type::List => "ARRAY<STRING>",
            Type::Map => "MAP<STRING, STRING>",
            Type::Whole => "BIGINT",
            Type::Decimal => "DECIMAL(38, 12)",
            Type::Double => "DOUBLE",
        }
    }

    fn of_fields(self) -> &'static str {
        if self == Type::Decimal {
            NUMBER
        } else {
            self.of_results()
        }
    }
}

impl<'d> Translator<'d> {
    pub fn new(job: &'d Declaration, options: &'d ExportOptions) -> Translator<'d> {
        let naming = flow::naming(job);
        Translator {
            job,
            options,
            naming,
            scope: Scope::Record,
            fields: BTreeMap::new(),
            guessed: BTreeSet::new(),
            viewed: Default::default(),
        }
    }

    /// Notes the use of a field, and returns its name in a query.
    pub fn field(&mut self, input: usize, path: &[&str], wanted: Type) -> Typed {
        let name = (
            input,
            path.iter()
                .map(|part| (*part).to_owned())
                .collect::<Vec<_>>(),
        );
        let parts: Vec<String> = path.iter().map(|part| quoted(part)).collect();
        let sql = format!("{}.{}", self.alias(input), parts.join("."));
        if let Ok(Some((time, unit))) = self.time_field(input)
            && time == name.1
        {
            return if unit.is_some() {
                (sql, Type::Whole)
            } else {
                self.time_text(&sql)
            };
        }
        let given = self
            .options
            .types
            .get(&path.join("."))
            .map(|given| Type::named(given));
        let known = self
            .fields
            .entry(name)
            .or_insert(given.unwrap_or(Type::Unknown));
        if *known <= Type::Ordered {
            *known = if wanted >= Type::Whole {
                Type::Decimal
            } else {
                wanted.max(*known)
            };
        }
        (sql, *known)
    }

    /// The time attribute of an input, if `sql` is what [`Translator::field`] gives for its time
    /// field.
    pub fn event_time_of(&mut self, sql: &str) -> Option<String> {
        (0..=self.job.join.len()).find_map(|input| {
            let (path, _) = self.time_field(input).ok()??;
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            let is_time_field = self.field(input, &path, Type::Unknown).0 == sql;
            is_time_field.then(|| format!("{}.`$time`", self.alias(input)))
        })
    }

    /// Gives a type to the fields that have none: first to those that are probably numbers. Returns
    /// false if there were none.
    pub fn guess_types(&mut self) -> bool {
        [(Type::Ordered, Type::Decimal), (Type::Unknown, Type::Text)]
            .into_iter()
            .any(|(open, guess)| {
                let before = self.guessed.len();
                for (name, known) in self.fields.iter_mut().filter(|(_, known)| **known == open) {
                    *known = guess;
                    self.guessed.insert(name.clone());
                }
                self.guessed.len() > before
            })
    }

    pub fn type_notes(&self) -> Vec<String> {
        let is_assumed = |(name, known): &(&(usize, Vec<String>), &Type)| {
            self.guessed.contains(name)
                || **known == Type::Decimal && !self.options.types.contains_key(&name.1.join("."))
        };
        let assumed = self.fields.iter().filter(is_assumed);
        let assumed: BTreeSet<String> = assumed
            .map(|((_, path), known)| format!("{} {}", path.join("."), known.of_fields()))
            .collect();
        let assumed = Vec::from_iter(assumed).join(", ");
        let mut notes = Vec::new();
        notes.extend(
            (!assumed.is_empty())
                .then(|| format!("Assumed types: {assumed}. To change one: --type FIELD=TYPE.")),
        );
        if self
            .fields
            .values()
            .any(|known| matches!(known, Type::List | Type::Map))
        {
            notes.push("Flink reads the elements of arrays and maps as strings.".to_owned());
        }
        if (0..=self.job.join.len())
            .any(|input| matches!(self.time_field(input), Ok(Some((_, None)))))
        {
            notes.push(
                "Flink reads event times only in the form 2026-01-01T12:00:00.000Z.".to_owned(),
            );
        }
        notes
    }

    pub fn alias(&self, input: usize) -> String {
        quoted(
            self.naming
                .inputs
                .get(input)
                .map_or(&self.job.from.topic, |input| &input.name),
        )
    }

    /// Each job has tables of its own, since jobs read different fields of the same topic.
    pub fn table(&self, input: usize) -> String {
        let name = self
            .naming
            .inputs
            .get(input)
            .map_or(&self.job.from.topic, |input| &input.name);
        quoted(&format!("{} from {name}", self.job.topic))
    }

    fn is_table(&self, input: usize) -> bool {
        self.naming
            .inputs
            .get(input)
            .is_some_and(|input| input.is_table)
    }

    /// The path of an input's event time with its unit; `None` for the record's timestamp.
    fn time_field(&self, input: usize) -> Result<Option<TimeField>, String> {
        let job = self.job;
        let join = input.checked_sub(1).map(|at| &job.join[at]);
        let (field, unit, source) =
            match join.and_then(|join| Some((join.time.as_ref()?, &join.source))) {
                Some((own, source)) => (&own.field, own.unit.or(job.time.unit), source),
                None if self.is_table(input) => return Ok(None),
                None => (&job.time.field, job.time.unit, &job.from),
            };
        let Some(field) = field else { return Ok(None) };
        let mut projection = Projection::with_naming(Naming::of_one(source.alias.as_deref()));
        let slot = compile(&field.text, &mut projection)
            .ok()
            .and_then(|time| time.field_slot());
        let name = |step: &PathStep| match step {
            PathStep::Field(name) => Some(name.clone()),
            PathStep::Element(_) => None,
        };
        let path = slot.and_then(|slot| projection.path(slot).iter().map(name).collect());
        Ok(Some((
            path.ok_or("time.field: only a plain field is exported")?,
            unit,
        )))
    }

    pub fn source_tables(&self) -> Result<Vec<String>, String> {
        self.job
            .sources()
            .enumerate()
            .map(|(input, source)| self.source_table(input, source))
            .collect()
    }

    fn source_table(&self, input: usize, source: &Source) -> Result<String, String> {
        let given = |path: &[String]| self.options.types.get(&path.join(".")).map(String::as_str);
        let own = self.fields.iter().filter(|((of, _), _)| *of == input);
        let mut fields: BTreeMap<&[String], &str> = own
            .map(|((_, path), known)| (&path[..], given(path).unwrap_or(known.of_fields())))
            .collect();
        let time_field = self.time_field(input)?;
        let mut time = "TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL".to_owned();
        if let Some((path, unit)) = &time_field {
            let field = path
                .iter()
                .map(|part| quoted(part))
                .collect::<Vec<_>>()
                .join(".");
            let of_ms =
                |scaling| format!("AS TO_TIMESTAMP_LTZ(CAST({field}{scaling} AS BIGINT), 3)");
            let (field_type, computed) = match unit {
                None => ("TIMESTAMP_LTZ(3)", format!("AS {field}")),
                Some(Unit::S) => (NUMBER, of_ms(" * 1000")),
                Some(Unit::Ms) => ("BIGINT", of_ms("")),
                Some(Unit::Us) => ("BIGINT", of_ms(" / 1000")),
                Some(Unit::Ns) => ("BIGINT", of_ms(" / 1000000")),
            };
            fields.insert(path, field_type);
            time = computed;
        }
        let has_key = fields.keys().any(|path| *path == ["$key"]);
        let mut columns = columns(&Vec::from_iter(fields));
        if columns.len() == usize::from(has_key) {
            // The format needs a column.
            columns.push("`$nothing` STRING".to_owned());
        }
        // Flink's SQL allows for a millisecond less than it says.
        let bound = interval(self.job.time.max_out_of_orderness_ms + 1);
        columns.extend([
            format!("`$time` {time}"),
            format!("WATERMARK FOR `$time` AS `$time` - {bound}"),
        ]);
        let idle_timeout = format!("{}ms", self.job.time.idle_timeout_ms);
        let mut options = vec![
            ("properties.isolation.level", "read_committed"),
            ("scan.watermark.emit.strategy", "on-event"),
            ("scan.watermark.idle-timeout", &idle_timeout),
            ("value.json.ignore-parse-errors", "true"),
            ("value.json.timestamp-format.standard", "ISO-8601"),
        ];
        if has_key {
            options.extend([
                ("key.format", "raw"),
                ("value.fields-include", "EXCEPT_KEY"),
            ]);
        }
        let connector = match (self.is_table(input), has_key) {
            (true, false) => {
                return Err("join.on: Flink SQL joins a table only on its key".to_owned());
            }
            (true, true) => {
                columns.push("PRIMARY KEY (`$key`) NOT ENFORCED".to_owned());
                "upsert-kafka"
            }
            (false, _) => {
                options.extend(has_key.then_some(("key.fields", "$key")));
                options.push((
                    "scan.startup.mode",
                    if source.start == Start::Latest {
                        "latest-offset"
                    } else {
                        "earliest-offset"
                    },
                ));
                "kafka"
            }
        };
        Ok(self.create(
            &self.table(input),
            &columns,
            connector,
            &source.topic,
            &options,
        ))
    }

    pub fn result_table(&self, query: &Query) -> String {
        let columns = query
            .columns
            .iter()
            .map(|(name, found)| format!("{} {}", quoted(name), found.of_results()));
        let key = query.key.join(";");
        let mut options = vec![("value.json.encode.decimal-as-plain-number", "true")];
        if !key.is_empty() {
            options.extend([
                ("key.format", "json"),
                ("key.fields", &key),
                ("key.json.encode.decimal-as-plain-number", "true"),
            ]);
        }
        self.create(
            &quoted(&self.job.topic),
            &columns.collect::<Vec<_>>(),
            "kafka",
            &self.job.topic,
            &options,
        )
    }

    fn create(
        &self,
        name: &str,
        columns: &[String],
        connector: &str,
        topic: &str,
        options: &[(&str, &str)],
    ) -> String {
        let servers = &*self.options.bootstrap_servers;
        let common = [
            ("connector", connector),
            ("topic", topic),
            ("properties.bootstrap.servers", servers),
            ("value.format", "json"),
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

type TimeField = (Vec<String>, Option<Unit>);

/// Declares fields, given in the order of their paths. Objects become rows.
fn columns(fields: &[(&[String], &str)]) -> Vec<String> {
    let column = |same: &[(&[String], &str)]| {
        let inner = same.iter().filter(|(path, _)| path.len() > 1);
        let inner: Vec<_> = inner
            .map(|(path, of_field)| (&path[1..], *of_field))
            .collect();
        let (path, of_field) = same[0];
        match inner.is_empty() {
            true => format!("{} {of_field}", quoted(&path[0])),
            false => format!("{} ROW<{}>", quoted(&path[0]), columns(&inner).join(", ")),
        }
    };
    fields
        .chunk_by(|one, other| one.0[0] == other.0[0])
        .map(column)
        .collect()
}
