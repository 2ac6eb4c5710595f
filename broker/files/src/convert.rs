//! Converts rows to JSON records, using the column types that `schema` chose.

use indexmap::IndexMap;
use streamgauge_common::value::write_json_string;

use crate::column_stats::position;
use crate::error::{Place, quoted};
use crate::number::{Number, boolean, is_placeholder};
use crate::options::{DateOrder, Options, name_of};
use crate::repeated_hour::RepeatedHours;
use crate::rows::{Cell, trimmed};
use crate::schema::{Column, Conversion};
use crate::time::{Form, Moment, TimeParser};

#[derive(Clone, Copy, Debug)]
pub struct Record<'r> {
    pub json: &'r str,
    /// The event time. A row without one inherits the previous row's.
    pub time_ms: Option<i64>,
    pub place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Converts only the cells that may fail, and notes the order of local times.
    Validate,
    Write,
}

pub(crate) struct Converter {
    pub fields: IndexMap<String, Field>,
    /// The columns that are joined into the last field, the event time. Empty if none are.
    pub joined: Vec<String>,
}

/// One field of the output records, with the state for converting its column.
pub(crate) struct Field {
    pub column: Column,
    /// The field name as a JSON string, followed by a colon.
    key: String,
    pub parser: TimeParser,
    pub is_event_time: bool,
    /// True for the copy of a nested event time, which is parsed but not written to the record.
    pub is_hidden: bool,
    pub repeated_hours: RepeatedHours,
    pub has_local_times: bool,
}

/// The row that is being converted.
#[derive(Clone, Copy)]
pub(crate) struct Context<'c> {
    pub row: u64,
    pub place: Place,
    pub pass: Pass,
    pub options: &'c Options,
}

impl Converter {
    /// Writes a row into `json` and returns its event time. An error describes why the row is bad.
    pub fn convert(
        &mut self,
        cells: &[(&str, Cell<'_>)],
        context: Context<'_>,
        json: &mut String,
    ) -> Result<Option<i64>, String> {
        let mut time_ms = None;
        json.clear();
        json.push('{');
        for (at, (name, cell)) in cells.iter().enumerate() {
            match (position(&self.fields, at, name), cell) {
                (Some(at), _)
                    if context.pass == Pass::Validate && self.fields[at].cannot_fail() => {}
                (Some(at), _) => {
                    time_ms = time_ms.or(self.fields[at].append(name, *cell, context, json)?)
                }
                (None, Cell::Json(value)) => {
                    write_json_string(name, json);
                    json.extend([":", value, ","]);
                }
                (None, Cell::Text(_)) => {
                    return Err("has changed since the file was opened".to_owned());
                }
            }
        }
        if let Some((name, field)) = self.fields.last_mut().filter(|_| !self.joined.is_empty()) {
            let parts = self.joined.iter().map_while(|part| {
                let text = cells.iter().find(|(name, _)| name == part)?.1.text();
                (!context.options.is_null(&text) && !is_placeholder(&text)).then_some(text)
            });
            time_ms = field.append(
                name,
                Cell::Text(&Vec::from_iter(parts).join(" ")),
                context,
                json,
            )?;
        }
        json.truncate(json.len() - usize::from(json.ends_with(',')));
        json.push('}');
        Ok(time_ms)
    }
}

impl Field {
    pub fn new(name: &str, column: Column, parser: TimeParser) -> Field {
        let mut key = String::new();
        write_json_string(name, &mut key);
        Field {
            column,
            key: key + ":",
            parser,
            is_event_time: false,
            is_hidden: false,
            repeated_hours: RepeatedHours::default(),
            has_local_times: false,
        }
    }

    pub fn cannot_fail(&self) -> bool {
        self.column.is_valid && !self.is_event_time
    }

    /// Appends the field's name, value and a comma. Returns the event time if this field holds it.
    fn append(
        &mut self,
        name: &str,
        cell: Cell<'_>,
        context: Context<'_>,
        json: &mut String,
    ) -> Result<Option<i64>, String> {
        let start = json.len();
        json.push_str(&self.key);
        let time_ms = self.write(cell, context, json).ok_or_else(|| {
            let (text, kind) = (
                quoted(&cell.text()),
                self.column.kind.map(name_of).unwrap_or_default(),
            );
            let more = if self.is_event_time {
                ", --time-format"
            } else {
                ""
            };
            format!(
                "has {text} in column {}, which is not a {kind} (see --null, --type{more})",
                quoted(name)
            )
        })?;
        match self.is_hidden {
            true => json.truncate(start),
            false => json.push(','),
        }
        Ok(time_ms.filter(|_| self.is_event_time))
    }

    /// Appends the cell as a JSON value and returns its time, if any. The outer `None` means that
    /// the cell does not fit the column's type.
    fn write(
        &mut self,
        cell: Cell<'_>,
        context: Context<'_>,
        json: &mut String,
    ) -> Option<Option<i64>> {
        if let (Conversion::None, Cell::Json(value)) = (self.column.conversion, cell)
            && context.options.nulls.is_empty()
            && !self.is_event_time
        {
            json.push_str(value);
            return Some(None);
        }
        let whole = cell.text();
        let (text, start) = (trimmed(&whole), json.len());
        match (self.column.conversion, cell) {
            (Conversion::None | Conversion::Text, Cell::Json(value)) if text.is_empty() => {
                json.push_str(value)
            }
            _ if context.options.is_null(text) => json.push_str("null"),
            (Conversion::None, Cell::Json(value)) => json.push_str(value),
            (Conversion::Text, Cell::Json(value)) if value.starts_with('"') => json.push_str(value),
            (Conversion::Text, _) => write_json_string(&whole, json),
            _ if !text.ends_with(|it: char| it.is_ascii_digit()) && is_placeholder(text) => {
                json.push_str("null")
            }
            (Conversion::None, _) => return None,
            (Conversion::Boolean, _) => json.push_str(boolean(text).or_else(|| answer(text))?),
            (Conversion::Number(_), _) if cell.is_json_number() => json.push_str(text),
            (Conversion::Number(decimal), _) => Number::split(text)?.write(decimal, json)?,
            (Conversion::Time { order, is_date }, _) => {
                let moment = self.parser.parse(text, order)?;
                return Some(Some(self.write_time(
                    moment,
                    is_date,
                    (cell, text),
                    context,
                    json,
                )));
            }
        }
        let epoch = self.is_event_time.then(|| {
            self.parser
                .parse(json[start..].trim_matches('"'), DateOrder::Ymd)
        });
        Some(epoch.flatten().map(|it| it.ms))
    }

    fn write_time(
        &mut self,
        moment: Moment,
        is_date: bool,
        (cell, text): (Cell<'_>, &str),
        context: Context<'_>,
        json: &mut String,
    ) -> i64 {
        let (zone, is_local) = (self.parser.zone.as_ref(), moment.form != Form::Instant);
        let ms = match is_local {
            true => self.repeated_hours.instant(context.row, moment.ms, zone),
            false => moment.ms,
        };
        if context.pass == Pass::Validate {
            if is_local && !is_date {
                self.repeated_hours
                    .add(context.row, context.place, moment.ms, zone);
            }
            self.has_local_times |= is_local;
            return ms;
        }
        let is_iso = matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', ..]);
        let Options {
            keeps_texts,
            time,
            time_format,
            types,
            ..
        } = context.options;
        let is_detected = time.is_empty() && time_format.is_none() && types.is_empty();
        match cell {
            Cell::Json(value) if *keeps_texts && is_detected => json.push_str(value),
            _ if is_date && moment.form == Form::Date => moment.write(text, json),
            Cell::Json(value) if is_iso && (!is_local || zone.is_none()) => json.push_str(value),
            _ if is_local && zone.is_none() => Moment {
                ms,
                form: Form::Local,
            }
            .write(text, json),
            _ => Moment {
                ms,
                form: Form::Instant,
            }
            .write(text, json),
        }
        ms
    }
}

/// Parses the extra spellings, such as `yes` or `0`, that a column declared boolean accepts.
fn answer(text: &str) -> Option<&'static str> {
    match &*text.to_ascii_lowercase() {
        "1" | "t" | "y" | "yes" => Some("true"),
        "0" | "f" | "n" | "no" => Some("false"),
        _ => None,
    }
}
