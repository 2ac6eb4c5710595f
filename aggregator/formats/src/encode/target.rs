//! Converts results to the types that the target of INSERT INTO declares, so that consumers of a
//! topic that Flink used to write keep working. Timestamps are written as by Flink's JSON format:
//!
//! | column | by default | with `ISO-8601` |
//! |---|---|---|
//! | TIMESTAMP, on the clocks of the script's zone | `2026-03-02 10:00:00` | `2026-03-02T10:00:00` |
//! | TIMESTAMP_LTZ, in UTC | `2026-03-02 09:00:00Z` | `2026-03-02T09:00:00Z` |
//!
//! This happens after the operators, so the plan and its state do not depend on it.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use streamgauge_common::declared::{Conversion, DeclaredType};
use streamgauge_common::timestamp::TimeReading;
use streamgauge_common::timestamp::clock::{is_wall_clock, local_text, offset_ms};
use streamgauge_common::value::{Value, read_number, sortable_text};

use crate::decode::children;

const BOUNDS: [&str; 2] = ["window_start", "window_end"];

/// The columns of a target.
#[derive(Clone, Debug)]
pub struct Target {
    pub columns: Vec<(String, DeclaredType)>,
    of_value: Converted,
    of_key: Converted,
    /// The script's time zone. `None` is UTC.
    zone: Option<TimeZone>,
}

/// The columns whose values may have to be converted.
#[derive(Clone, Debug)]
struct Converted {
    /// The columns and their declared types, as one ROW type.
    declared: DeclaredType,
    is_iso: bool,
}

/// A callback for the name of a column whose value becomes NULL because it has the wrong type.
type Failed<'f> = &'f mut dyn FnMut(&str);

pub fn zone_named(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok()
}

impl Target {
    /// Creates the converter. `found` returns a column's type in the query. `is_iso` selects
    /// ISO-8601 timestamps for the value and for the key, in that order.
    pub fn new(
        columns: Vec<(String, DeclaredType)>,
        found: impl Fn(&str) -> DeclaredType,
        key: &[String],
        is_iso: [bool; 2],
        zone: Option<&str>,
    ) -> Target {
        let mut of_value = columns.clone();
        // Check exact numbers even if the types match, since a sum may exceed its type's range.
        of_value.retain(|(name, declared)| {
            declared.scale().is_some() || has_time(declared) || *declared != found(name)
        });
        let mut of_key = of_value.clone();
        // Skip conversions that could make two keys equal: numbers that are out of range, and local
        // window bounds in the hour that repeats when clocks go back.
        of_key.retain(|(name, declared)| {
            declared.scale().is_none()
                && (!BOUNDS.contains(&name.as_str()) || key.contains(name) && zone.is_none())
        });
        let converted = |columns: Vec<_>, is_iso| Converted {
            declared: DeclaredType::Row(columns.into()),
            is_iso,
        };
        Target {
            columns,
            of_value: converted(of_value, is_iso[0]),
            of_key: converted(of_key, is_iso[1]),
            zone: zone.and_then(zone_named),
        }
    }

    /// True if window bounds are written as local times rather than as instants.
    pub fn has_local_bounds(&self) -> bool {
        self.zone.is_some() && (self.columns.iter()).any(|(name, _)| BOUNDS.contains(&&**name))
    }

    /// Converts a result's value to the declared types. `None` if nothing changes.
    pub fn value(&self, json: &[u8], failed: Failed<'_>) -> Option<Vec<u8>> {
        self.row(json, &self.of_value, failed)
    }

    pub fn key(&self, json: &[u8]) -> Option<Vec<u8>> {
        self.row(json, &self.of_key, &mut |_| {})
    }

    fn row(&self, json: &[u8], columns: &Converted, failed: Failed<'_>) -> Option<Vec<u8>> {
        columns.declared.fields().filter(|it| !it.is_empty())?;
        let json = str::from_utf8(json).ok().filter(|it| it.starts_with('{'))?;
        let written = self.written(("", json), &columns.declared, columns.is_iso, failed);
        written.map(String::into_bytes)
    }

    /// Converts the JSON of one column, including its nested values. `None` if nothing changes.
    fn written(
        &self,
        (column, json): (&str, &str),
        declared: &DeclaredType,
        is_iso: bool,
        failed: Failed<'_>,
    ) -> Option<String> {
        let opens = matches!(declared, DeclaredType::Array(_)).then_some('[');
        if !declared.is_nested() || !json.starts_with(opens.unwrap_or('{')) {
            return match self.converted(json, declared, is_iso) {
                Conversion::Unchanged => None,
                Conversion::Converted(value) => Some(value.to_json()),
                Conversion::Invalid => {
                    failed(column);
                    Some("null".to_owned())
                }
            };
        }
        let (mut out, mut copied) = (String::new(), 0);
        for (name, member) in children(json)? {
            let declared = match declared {
                DeclaredType::Row(fields) => fields.iter().find(|it| it.0 == name).map(|it| &it.1),
                other => Some(other.element()),
            };
            let named = (if column.is_empty() { name } else { column }, member);
            if let Some(new) = declared.and_then(|it| self.written(named, it, is_iso, failed)) {
                let start = member.as_ptr().addr() - json.as_ptr().addr();
                out.extend([json.get(copied..start)?, &new]);
                copied = start + member.len();
            }
        }
        (copied > 0).then(|| out + &json[copied..])
    }

    fn converted(&self, json: &str, declared: &DeclaredType, is_iso: bool) -> Conversion {
        let text = |text: String| Conversion::Converted(Value::String(text.into()));
        let value = scalar_of(json);
        match (declared, &value) {
            (DeclaredType::Unknown, _) | (_, Value::Null) => Conversion::Unchanged,
            (DeclaredType::String | DeclaredType::Binary, _) if json.starts_with('"') => {
                Conversion::Unchanged
            }
            (DeclaredType::String, _) => text(json.to_owned()),
            // JSON has NaN and the infinities in quotes.
            (DeclaredType::Double, Value::String(it)) if it.parse().is_ok_and(is_not_finite) => {
                Conversion::Unchanged
            }
            (&DeclaredType::Timestamp { has_zone, digits }, _) => {
                let time = self.timestamp(&value, has_zone, digits as usize);
                time.map_or(Conversion::Invalid, |time| {
                    let time = if is_iso { time.replace(' ', "T") } else { time };
                    text(time + if has_zone { "Z" } else { "" })
                })
            }
            (DeclaredType::Date, _) => {
                let time = self.timestamp(&value, false, 0);
                let date = time.and_then(|it| Some(it.split_once(' ')?.0.to_owned()));
                date.map_or(Conversion::Invalid, text)
            }
            _ if declared.is_nested() || json.starts_with(['[', '{']) => Conversion::Invalid,
            _ => declared.convert(&value),
        }
    }

    /// Formats a timestamp with a space instead of `T`: in UTC if `has_zone`, else in local time.
    fn timestamp(&self, value: &Value<'_>, has_zone: bool, digits: usize) -> Option<String> {
        let (mut time, nanos) = value.exact_time()?;
        match (&self.zone, value) {
            (Some(zone), Value::String(text)) if is_wall_clock(text) => {
                let instant = || TimeReading::default().read_text_in(text, Some(zone), None);
                time = if has_zone { instant()? } else { time };
            }
            (Some(zone), _) if !has_zone => time += offset_ms(zone, time),
            _ => {}
        }
        let mut sortable = sortable_text(time, &format!("{nanos:06}"));
        sortable.truncate(sortable.find('.')? + 1 + digits);
        Some(local_text(&sortable, 0))
    }
}

/// Parses a JSON value as a scalar. An object or an array is returned as its JSON text.
pub(super) fn scalar_of(json: &str) -> Value<'_> {
    match json.as_bytes() {
        b"null" => Value::Null,
        b"true" | b"false" => Value::Bool(json == "true"),
        [b'"', ..] => Value::String(
            serde_json::from_str::<String>(json)
                .unwrap_or_default()
                .into(),
        ),
        _ => read_number(json).unwrap_or(Value::String(json.into())),
    }
}

fn is_not_finite(number: f64) -> bool {
    !number.is_finite()
}

fn has_time(declared: &DeclaredType) -> bool {
    match declared {
        DeclaredType::Row(fields) => fields.iter().any(|it| has_time(&it.1)),
        DeclaredType::Array(element) | DeclaredType::Map(element) => has_time(element),
        other => other.is_time(),
    }
}
