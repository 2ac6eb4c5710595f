//! A source topic of an export, and how Flink gets the event times of its records.

use std::collections::BTreeSet;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::Unit;
use streamgauge_formats::decode::naming::Naming;
use streamgauge_formats::decode::{PathStep, Projection};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{Clock, Declaration};
use streamgauge_logical_plan::event_time::TimeSource;
use streamgauge_logical_plan::expression::Scalar;
use streamgauge_logical_plan::logical::{
    Operator, RankFunction, Relation, Scan, ScanTime, SortKey, TimeUse,
};

use crate::expression::{Type, Typed};
use crate::fields::{KEY, NUMBER};
use crate::layout::{Declared, Layout, Stored};
use crate::tree::inputs_of;
use crate::{ExportOptions, quoted};

pub(crate) struct Input<'d> {
    /// The name by which expressions refer to this input.
    pub name: String,
    pub source: &'d Source,
    pub scan: &'d Scan,
    pub layout: Layout<'d>,
    /// True on the right side of a temporal join.
    pub is_table: bool,
    pub time: EventTime,
    /// The zone in which an event time without an offset is parsed.
    pub time_zone: Option<&'d str>,
    /// The used fields whose types the format prescribes.
    pub declared: Declared,
    /// The definitions of the used metadata columns.
    pub metadata: BTreeSet<String>,
}

pub(crate) enum EventTime {
    Record,
    /// Processing time. The export fails if the query depends on it.
    Processing,
    Field(Vec<String>, Option<Unit>),
    /// An expression, and its translation to a TIMESTAMP_LTZ, which is empty until translated.
    Computed {
        text: Scalar,
        sql: String,
    },
}

impl<'d> Input<'d> {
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
            let is_table = is_table && !is_versioned_view(relation);
            return inputs_of(relation)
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
        let mut name = match relation.name.is_empty() {
            true => source.topic.clone(),
            false => relation.name.clone(),
        };
        if inputs.iter().any(|input| input.name == name) {
            name += &format!(" {}", inputs.len());
        }
        let mut input = Input {
            name,
            source,
            scan,
            layout: Layout::of(source, scan.changelog, options)?,
            is_table,
            time: EventTime::Record,
            time_zone: match &scan.time {
                Some(ScanTime::Event(own)) if own.time_zone.is_some() => own.time_zone.as_deref(),
                _ => job.time.time_zone.as_deref(),
            },
            declared: Declared::new(),
            metadata: BTreeSet::new(),
        };
        input.time = match &scan.time {
            Some(ScanTime::Processing) => EventTime::Processing,
            Some(ScanTime::Event(own)) => input.time_in(job, Some(own))?,
            None if job.time.clock == Some(Clock::Processing) => EventTime::Processing,
            None => input.time_in(job, None)?,
        };
        inputs.push(input);
        Ok(())
    }

    fn time_in(&self, job: &'d Declaration, own: Option<&TimeSource>) -> Result<EventTime, String> {
        let (field, unit, of) = match own {
            Some(own) if own.format.is_some() => {
                return Err(crate::TIME_FORMAT.to_owned());
            }
            Some(own) => (own.field.clone(), own.unit.or(job.time.unit), self.source),
            None if self.is_table => return Ok(EventTime::Record),
            None => (job.time_source().field, job.time.unit, &job.from),
        };
        let Some(field) = field else {
            return Ok(EventTime::Record);
        };
        // A time field that a script declares, or that has a zone, becomes a computed column: it
        // may have either of two spellings, which Flink's formats cannot parse.
        let is_plain = |path: &Vec<String>| {
            unit.is_some()
                || self.time_zone.is_none()
                    && path
                        .first()
                        .is_none_or(|name| !self.scan.schema.columns.contains(name))
        };
        match (time_path(&field, of, &self.layout).filter(is_plain), unit) {
            (Some(path), _) => Ok(EventTime::Field(path, unit)),
            (None, None | Some(Unit::Ms)) => Ok(EventTime::Computed {
                text: field,
                sql: String::new(),
            }),
            (None, _) => Err("time.field: an expression is exported only with unit ms".to_owned()),
        }
    }

    /// The zone of the field at `path`, if that field is the event time and is parsed from a
    /// string.
    pub fn zone_of_field(&self, path: &str) -> Option<&'d str> {
        let EventTime::Computed { text, .. } = &self.time else {
            return None;
        };
        let own = time_path(text, self.source, &self.layout)?;
        (own.join(".") == path).then(|| self.time_zone.unwrap_or("UTC"))
    }

    /// The type that the user has given a field, in the options or in a script.
    pub fn given_type(&self, path: &[String], options: &ExportOptions) -> Option<String> {
        if let Some(given) = options.types.get(&path.join(".")) {
            return Some(given.clone());
        }
        let path = Vec::from_iter(path.iter().cloned().map(PathStep::Field));
        match self.scan.schema.type_at(&path) {
            DeclaredType::Unknown | DeclaredType::Row(_) => None,
            decimal @ DeclaredType::Decimal { .. } => Some(decimal.to_string()),
            // All integers become BIGINT, so that their sums do not overflow in Flink either.
            other => Some(Type::named(&other.to_string()).of_results().to_owned()),
        }
    }

    pub fn alias(&self) -> String {
        quoted(&self.name)
    }

    /// The type that the source's format prescribes for a field; `None` if it allows any type.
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

    /// The definition of the column `$time`. Adds its source field to `fields`.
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
                return Ok(format!("AS {sql}"));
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
        let time = match (found, unit) {
            (None, _) => value,
            (Some(Type::Text), None) => {
                format!("TO_TIMESTAMP_LTZ({value}, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''', 'UTC')")
            }
            (Some(_), None) => {
                return Err("time.unit: is missing; Flink cannot guess it".to_owned());
            }
            (Some(found), Some(unit)) => time_of_number((value, found), *unit),
        };
        Ok(format!("AS {time}"))
    }
}

/// Converts a number of `unit`s since the epoch to a TIMESTAMP_LTZ.
pub(crate) fn time_of_number((value, found): Typed, unit: Unit) -> String {
    let number = match found {
        Type::Text => format!("TRY_CAST({value} AS DECIMAL(25, 6))"),
        _ => value,
    };
    let scaling = match unit {
        Unit::S => " * 1000",
        Unit::Us => " / 1000",
        Unit::Ns => " / 1000000",
        Unit::Ms => "",
    };
    format!("TO_TIMESTAMP_LTZ(CAST({number}{scaling} AS BIGINT), 3)")
}

fn time_path(field: &Scalar, source: &Source, layout: &Layout) -> Option<Vec<String>> {
    let mut projection = Projection::with_naming(Naming::of_one(source.alias.as_deref()));
    let slot = field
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

pub(crate) fn path_sql(path: &[String]) -> String {
    Vec::from_iter(path.iter().map(|name| quoted(name))).join(".")
}

/// True if the relation keeps the latest row of each key by event time. Flink treats that as a
/// versioned table, so the topics below it are read as streams.
pub(crate) fn is_versioned_view(relation: &Relation) -> bool {
    let (Operator::Rank(rank), [input]) = (&relation.operator, &relation.inputs[..]) else {
        return false;
    };
    let has_time = |it: &Scan| matches!(it.time, Some(ScanTime::Event(_))) && !it.has_optional_time;
    let is_latest = |key: &SortKey| {
        key.is_descending && input.clone().go_by(&key.expression, TimeUse::Exact).is_ok()
    };
    (rank.limit, rank.function) == (Some(1), RankFunction::RowNumber)
        && !input.updates()
        && input.scans().all(has_time)
        && matches!(&rank.order_by[..], [key] if is_latest(key))
}
