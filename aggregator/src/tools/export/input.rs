//! A source topic of an export, and how Flink gets the event times of its records.

use std::collections::BTreeSet;

use super::expression::Type;
use super::fields::{KEY, NUMBER};
use super::layout::{Declared, Layout, Stored};
use super::{ExportOptions, PROCESSING_TIME, quoted};
use crate::formats::decode::naming::{Naming, Schema};
use crate::formats::decode::{PathStep, Projection};
use crate::formats::source::Source;
use crate::query::declaration::{Clock, Declaration, JoinTime, Text};
use crate::query::expression::Scalar;
use crate::query::logical::{ChangelogMode, Operator, Relation, Scan, ScanTime};
use crate::types::declared::DeclaredType;
use crate::types::timestamp::Unit;

pub(super) struct Input<'d> {
    /// The name in expressions.
    pub name: String,
    pub source: &'d Source,
    /// `None` unless the job has a logical plan.
    pub scan: Option<&'d Scan>,
    pub schema: Schema,
    pub layout: Layout<'d>,
    /// True on the right side of a temporal join.
    pub is_table: bool,
    pub time: EventTime<'d>,
    /// The used fields whose types the format prescribes.
    pub declared: Declared,
    /// The definitions of the used metadata columns.
    pub metadata: BTreeSet<String>,
}

pub(super) enum EventTime<'d> {
    Record,
    /// Only what does not go by this time can be exported.
    Processing,
    Field(Vec<String>, Option<Unit>),
    /// An expression, and its translation once there is one.
    Computed {
        text: &'d Text,
        sql: String,
    },
}

impl<'d> Input<'d> {
    /// The inputs of a job without a logical plan: `from`, then those of its joins.
    pub fn of_fields(
        job: &'d Declaration,
        naming: &Naming,
        options: &ExportOptions,
    ) -> Result<Vec<Input<'d>>, String> {
        if job.time.clock == Some(Clock::Processing) {
            return Err(PROCESSING_TIME.to_owned());
        }
        let own_times = job.join.iter().map(|join| join.time.as_ref());
        let sources = job.sources().zip([None].into_iter().chain(own_times));
        let inputs = sources.enumerate().map(|(at, (source, own_time))| {
            let named = naming.inputs.get(at);
            let name = named
                .map(|input| &input.name)
                .filter(|name| !name.is_empty());
            let name = name.unwrap_or(&source.topic).clone();
            let mut input = Input::new(name, source, ChangelogMode::Append, options)?;
            input.is_table = named.is_some_and(|input| input.is_table);
            input.schema = named.map(|input| input.schema.clone()).unwrap_or_default();
            input.time = input.time_in(job, own_time)?;
            Ok(input)
        });
        inputs.collect()
    }

    /// Adds an input for each scan of a relation.
    pub fn of_scans(
        job: &'d Declaration,
        relation: &'d Relation,
        is_table: bool,
        options: &ExportOptions,
        inputs: &mut Vec<Input<'d>>,
    ) -> Result<(), String> {
        let Operator::Scan(scan) = &relation.operator else {
            let is_temporal =
                matches!(&relation.operator, Operator::Join(it) if it.bound.is_temporal());
            return relation
                .inputs
                .iter()
                .enumerate()
                .try_for_each(|(side, below)| {
                    Input::of_scans(
                        job,
                        below,
                        is_table || is_temporal && side == 1,
                        options,
                        inputs,
                    )
                });
        };
        let source = scan.sources.first().ok_or("a table has no topic")?;
        let name = match inputs.iter().any(|input| input.name == relation.name) {
            true => format!("{} {}", relation.name, inputs.len()),
            false => relation.name.clone(),
        };
        let mut input = Input::new(name, source, scan.changelog, options)?;
        (input.scan, input.schema, input.is_table) = (Some(&**scan), scan.schema.clone(), is_table);
        input.time = match &scan.time {
            Some(ScanTime::Processing) => EventTime::Processing,
            Some(ScanTime::Event(own)) => input.time_in(job, Some(own))?,
            None if job.time.clock == Some(Clock::Processing) => EventTime::Processing,
            None => input.time_in(job, None)?,
        };
        inputs.push(input);
        Ok(())
    }

    fn new(
        name: String,
        source: &'d Source,
        changelog: ChangelogMode,
        options: &ExportOptions,
    ) -> Result<Input<'d>, String> {
        Ok(Input {
            name,
            source,
            scan: None,
            schema: Schema::default(),
            layout: Layout::of(source, changelog, options)?,
            is_table: false,
            time: EventTime::Record,
            declared: Declared::new(),
            metadata: BTreeSet::new(),
        })
    }

    fn time_in(
        &self,
        job: &'d Declaration,
        own: Option<&'d JoinTime>,
    ) -> Result<EventTime<'d>, String> {
        let (field, unit, of) = match own {
            Some(own) if own.format.is_some() || own.time_zone.is_some() => {
                return Err(super::TIME_FORMAT.to_owned());
            }
            Some(own) => (&own.field, own.unit.or(job.time.unit), self.source),
            None if self.is_table => return Ok(EventTime::Record),
            None => (&job.time.field, job.time.unit, &job.from),
        };
        let Some(field) = field else {
            return Ok(EventTime::Record);
        };
        // The timestamps of a script may have either spelling, which Flink's formats cannot read.
        let is_plain = |path: &Vec<String>| {
            unit.is_some()
                || path
                    .first()
                    .is_none_or(|name| !self.schema.columns.contains(name))
        };
        match (time_path(field, of, &self.layout).filter(is_plain), unit) {
            (Some(path), _) => Ok(EventTime::Field(path, unit)),
            (None, None | Some(Unit::Ms)) => Ok(EventTime::Computed {
                text: field,
                sql: String::new(),
            }),
            (None, _) => Err("time.field: an expression is exported only with unit ms".to_owned()),
        }
    }

    /// The type that the user has given a field, in the options or in a script.
    pub fn given_type(&self, path: &[String], options: &ExportOptions) -> Option<String> {
        if let Some(given) = options.types.get(&path.join(".")) {
            return Some(given.clone());
        }
        let path = Vec::from_iter(path.iter().cloned().map(PathStep::Field));
        match self.schema.type_at(&path) {
            DeclaredType::Unknown | DeclaredType::Row(_) => None,
            decimal @ DeclaredType::Decimal { .. } => Some(decimal.to_string()),
            // All integers become BIGINT, so that their sums do not overflow in Flink either.
            other => Some(Type::named(&other.to_string()).of_results().to_owned()),
        }
    }

    pub fn alias(&self) -> String {
        quoted(&self.name)
    }

    /// `None` for a field that may have any type.
    pub fn stored(
        &self,
        path: &[String],
        options: &ExportOptions,
    ) -> Result<Option<Stored>, String> {
        if path == [KEY] {
            return Ok(None);
        }
        let name = path.join(".");
        let number = self.given_type(path, options);
        let stored = self.layout.field(path, number.as_deref().unwrap_or(NUMBER));
        stored.map_err(|reason| format!("'{name}' of '{}': {reason}", self.source.topic))
    }

    pub fn has_text_times(&self, options: &ExportOptions) -> bool {
        let EventTime::Field(path, None) = &self.time else {
            return false;
        };
        (self.stored(path, options))
            .is_ok_and(|stored| stored.is_none_or(|stored| stored.found.is_some()))
    }

    /// The definition of the column `$time`. Adds the field from which it is computed.
    pub fn event_time(
        &self,
        fields: &mut Declared,
        options: &ExportOptions,
    ) -> Result<String, String> {
        let (path, unit) = match &self.time {
            EventTime::Record | EventTime::Processing => {
                return Ok("TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL".to_owned());
            }
            EventTime::Computed { sql, .. } => {
                return Ok(format!("AS CAST({sql} AS TIMESTAMP_LTZ(3))"));
            }
            EventTime::Field(path, unit) => (path, unit),
        };
        let stored = self.stored(path, options);
        let stored = stored.map_err(|reason| format!("time.field: {reason}"))?;
        let (declared, value, found) = match (stored, unit) {
            (Some(it), _) => (it.declared.clone(), it.converted(&path_sql(path)), it.found),
            (None, None) => ("TIMESTAMP_LTZ(3)".to_owned(), path_sql(path), None),
            (None, Some(Unit::S)) => (NUMBER.to_owned(), path_sql(path), Some(Type::Decimal)),
            (None, Some(_)) => ("BIGINT".to_owned(), path_sql(path), Some(Type::Whole)),
        };
        fields.insert(path.clone(), declared);
        let number = match (found, unit) {
            (None, _) => return Ok(format!("AS {value}")),
            (Some(Type::Text), None) => {
                let pattern = "'yyyy-MM-dd''T''HH:mm:ss.SSS''Z'''";
                return Ok(format!("AS TO_TIMESTAMP_LTZ({value}, {pattern}, 'UTC')"));
            }
            (Some(_), None) => {
                return Err("time.unit: is missing; Flink cannot guess it".to_owned());
            }
            (Some(Type::Text), _) => format!("TRY_CAST({value} AS DECIMAL(25, 6))"),
            _ => value,
        };
        let scaling = match unit {
            Some(Unit::S) => " * 1000",
            Some(Unit::Us) => " / 1000",
            Some(Unit::Ns) => " / 1000000",
            Some(Unit::Ms) | None => "",
        };
        Ok(format!(
            "AS TO_TIMESTAMP_LTZ(CAST({number}{scaling} AS BIGINT), 3)"
        ))
    }
}

fn time_path(field: &Text, source: &Source, layout: &Layout) -> Option<Vec<String>> {
    let mut projection = Projection::with_naming(Naming::of_one(source.alias.as_deref()));
    let slot = Scalar::of(field)
        .compile(&mut projection)
        .ok()
        .and_then(|time| time.field_slot());
    let path = slot.and_then(|slot| {
        let names = projection.path(slot).iter().map(|step| match step {
            PathStep::Field(name) => Some(&**name),
            PathStep::Element(_) => None,
        });
        names.collect::<Option<Vec<&str>>>()
    });
    Some(layout.path(&path?))
}

pub(super) fn path_sql(path: &[String]) -> String {
    Vec::from_iter(path.iter().map(|name| quoted(name))).join(".")
}
