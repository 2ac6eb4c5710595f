//! A source topic of an export, and how Flink gets the event times of its records.

use super::expression::Type;
use super::fields::{KEY, NUMBER};
use super::layout::{Declared, Layout, Stored};
use super::{ExportOptions, quoted};
use crate::formats::decode::naming::Naming;
use crate::formats::decode::{PathStep, Projection};
use crate::formats::source::Source;
use crate::query::declaration::{Declaration, Text};
use crate::query::expression::compile;
use crate::types::timestamp::Unit;

pub(super) struct Input<'d> {
    /// The name in expressions.
    pub name: String,
    pub source: &'d Source,
    pub layout: Layout<'d>,
    pub is_table: bool,
    /// The path of the event time with its unit; `None` for the record's timestamp.
    pub time_field: Option<TimeField>,
    /// The used fields whose types the format prescribes.
    pub declared: Declared,
}

type TimeField = (Vec<String>, Option<Unit>);

impl<'d> Input<'d> {
    /// The inputs of a job: `from`, then those of its joins.
    pub fn all(
        job: &'d Declaration,
        naming: &Naming,
        options: &ExportOptions,
    ) -> Result<Vec<Input<'d>>, String> {
        let own_times = job.join.iter().map(|join| join.time.as_ref());
        let sources = job.sources().zip([None].into_iter().chain(own_times));
        let inputs = sources.enumerate().map(|(at, (source, own_time))| {
            let named = naming.inputs.get(at);
            let is_table = named.is_some_and(|input| input.is_table);
            let layout = Layout::of(source, options)?;
            let (field, unit, of) = match own_time {
                Some(own) => (&own.field, own.unit.or(job.time.unit), source),
                None if is_table => (&None, None, source),
                None => (&job.time.field, job.time.unit, &job.from),
            };
            let path = field.as_ref().map(|field| time_path(field, of, &layout));
            Ok(Input {
                name: named.map_or(&source.topic, |input| &input.name).clone(),
                source,
                is_table,
                time_field: path.transpose()?.map(|path| (path, unit)),
                layout,
                declared: Declared::new(),
            })
        });
        inputs.collect()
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
        let number = options.types.get(&name).map_or(NUMBER, String::as_str);
        let stored = self.layout.field(path, number);
        stored.map_err(|reason| format!("'{name}' of '{}': {reason}", self.source.topic))
    }

    pub fn has_text_times(&self, options: &ExportOptions) -> bool {
        let Some((path, None)) = &self.time_field else {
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
        let Some((path, unit)) = &self.time_field else {
            return Ok("TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL".to_owned());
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

fn time_path(field: &Text, source: &Source, layout: &Layout) -> Result<Vec<String>, String> {
    let mut projection = Projection::with_naming(Naming::of_one(source.alias.as_deref()));
    let slot = compile(&field.text, &mut projection)
        .ok()
        .and_then(|time| time.field_slot());
    let path = slot.and_then(|slot| {
        let names = projection.path(slot).iter().map(|step| match step {
            PathStep::Field(name) => Some(&**name),
            PathStep::Element(_) => None,
        });
        names.collect::<Option<Vec<&str>>>()
    });
    Ok(layout.path(&path.ok_or("time.field: only a plain field is exported")?))
}

pub(super) fn path_sql(path: &[String]) -> String {
    Vec::from_iter(path.iter().map(|name| quoted(name))).join(".")
}
