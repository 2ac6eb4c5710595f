//! Reads the fields of a declared table as their declared types, right after decoding. Everything
//! that follows sees only the converted values.

use std::borrow::Cow;
use std::ops::Range;

use streamgauge_common::declared::{Conversion, DeclaredType};
use streamgauge_common::timestamp::clock::local_text;
use streamgauge_common::timestamp::{Epoch, INFINITIES, Unit};
use streamgauge_common::value::{Value, nearest_double, sortable_text};

use super::cell::Cell;
use super::columns::{Block, Outcome};
use super::{DecodeError, Field, Node, Projection, Row, path_text};

/// The slots whose values are converted. Empty unless a script declares the table.
#[derive(Clone, Debug, Default)]
pub(super) struct TypedSlots(Vec<(usize, DeclaredType)>);

impl TypedSlots {
    pub fn new(projection: &mut Projection) -> TypedSlots {
        let Some(input) = projection.naming.inputs.first() else {
            return TypedSlots::default();
        };
        let typed = projection.nodes.iter().filter_map(|node| {
            let slot = node.slot?;
            let declared = input.schema.type_at(projection.path(slot));
            // Do not convert the event time field, which the event time reader validates itself.
            let is_left_to_time = node.is_only_time || node.has_time_settings && declared.is_time();
            (declared.converts() && !is_left_to_time).then_some((slot, declared))
        });
        let typed = Vec::from_iter(typed);
        // As in Flink, a STRING column takes an object or an array as its JSON text.
        for (slot, _) in typed.iter().filter(|it| it.1 == DeclaredType::String) {
            projection.keep_json(*slot);
        }
        TypedSlots(typed)
    }

    pub fn type_of(&self, slot: usize) -> Option<&DeclaredType> {
        self.0.iter().find(|it| it.0 == slot).map(|it| &it.1)
    }

    pub fn integer_slots(&self) -> Vec<usize> {
        let is_integer = |it: &&(_, DeclaredType)| matches!(it.1, DeclaredType::Integer { .. });
        self.0.iter().filter(is_integer).map(|it| it.0).collect()
    }

    #[inline]
    pub fn convert_row(
        &self,
        projection: &Projection,
        row: &mut Row<'_>,
    ) -> Result<(), DecodeError> {
        for (slot, declared) in &self.0 {
            let Some(field) = row.fields.get_mut(*slot) else {
                continue;
            };
            if let Field::Value(value @ Value::Int(_)) = field
                && projection.naming.has_infinities
                && let Some(time) = debezium_time(value, declared)
            {
                *value = time;
            }
            let (conversion, found) = match &mut *field {
                Field::Value(value) => match declared.convert(value) {
                    Conversion::Unchanged => continue,
                    _ if projection.naming.has_infinities
                        && declared.is_time()
                        && INFINITIES.contains(&&*value.to_text()) =>
                    {
                        continue;
                    }
                    conversion => (conversion, value.name_as_no_number()),
                },
                Field::Nested(json) if *declared == DeclaredType::String => {
                    *field = Field::Value(Value::String(std::mem::take(json)));
                    row.layouts.note_clearing();
                    continue;
                }
                other => convert_field(declared, other),
            };
            let value = match conversion {
                Conversion::Unchanged => continue,
                Conversion::Converted(value) => value,
                Conversion::Invalid if row.tolerate_bad_value() => Value::Null,
                Conversion::Invalid => {
                    let name = path_text(projection.path(*slot));
                    let mut reason = format!("{name}: cannot read {found} as {declared}");
                    if projection.naming.has_infinities && declared.is_time() && found == "a number"
                    {
                        reason += ": its unit follows from the precision, which is 6 for \
                                   microseconds and 9 for nanoseconds";
                    }
                    let is_required = |it: &Node| it.slot == Some(*slot) && it.is_required;
                    if projection.nodes.iter().any(is_required) {
                        return Err(DecodeError::NotOfType(reason.into()));
                    }
                    row.leave_out(&reason);
                    Value::Null
                }
            };
            let Some(field) = row.fields.get_mut(*slot) else {
                continue;
            };
            // If the replaced field was not a scalar, make the layout restore it: for each record,
            // a layout sets only the scalars.
            if !matches!(
                std::mem::replace(field, Field::Value(value)),
                Field::Value(_)
            ) {
                row.layouts.note_clearing();
            }
        }
        Ok(())
    }

    /// Converts the columns of a block, copying a column only if one of its values changes. A
    /// record becomes undecided if a value is invalid or does not fit inline in a cell.
    pub fn convert_block(&self, block: &mut Block<'_>) {
        for (slot, declared) in &self.0 {
            let Some(cells) = block.fields.get_mut(*slot) else {
                continue;
            };
            let is_string = *declared == DeclaredType::String;
            let has_type = |cell: &Cell| match cell.number() {
                Some((mantissa, scale)) => declared.holds_number(mantissa.into(), scale),
                None => is_string && cell.is_text() || *cell == Cell::NULL,
            };
            if cells.iter().all(has_type) {
                continue;
            }
            for (at, outcome) in block.outcomes.iter_mut().enumerate() {
                let value = cells.get(at).and_then(|cell| block.heaps.value(cell));
                let converted = match value.map(|value| declared.convert(&value)) {
                    Some(Conversion::Unchanged) => continue,
                    Some(Conversion::Converted(value)) => block.heaps.computed.put_value(&value),
                    Some(Conversion::Invalid) | None => Cell::UNDECIDED,
                };
                match cells.to_mut().get_mut(at) {
                    Some(cell) if converted.is_whole() => *cell = converted,
                    _ => *outcome = Outcome::Undecided,
                }
            }
        }
    }
}

/// Converts a field that is not a plain value. Also returns the field's kind, for messages.
#[cold]
fn convert_field(declared: &DeclaredType, field: &Field<'_>) -> (Conversion, &'static str) {
    match field {
        _ if declared.is_time() && !declared.is_in_milliseconds() => (Conversion::Unchanged, ""),
        Field::Object => (Conversion::Invalid, "an object"),
        Field::Array => (Conversion::Invalid, "an array"),
        Field::Nested(json) => {
            let found = Value::of_nested(Cow::Borrowed(json)).type_name();
            (Conversion::Invalid, found)
        }
        Field::NumberOutOfRange(text) => {
            let conversion = match (declared, nearest_double(text)) {
                (DeclaredType::Double, _) => Conversion::Unchanged,
                (DeclaredType::String, Some(_)) => {
                    Conversion::Converted(Value::String(text.to_string().into()))
                }
                (_, Some(double)) => declared.convert(&double),
                (_, None) => Conversion::Invalid,
            };
            (conversion, "a number")
        }
        Field::Value(_) | Field::NoContainer(_) | Field::Instant(_) => (Conversion::Unchanged, ""),
    }
}

/// Converts a Debezium time whose unit cannot be inferred from its magnitude. A timestamp before
/// 1980 or after 2199 takes its unit from the declared precision. A time of day is in milliseconds
/// if that fits in a day, and otherwise in microseconds.
#[cold]
fn debezium_time(value: &Value<'_>, declared: &DeclaredType) -> Option<Value<'static>> {
    const DAY_MS: i64 = 86_400_000;
    /// The years 1 to 9999.
    const YEARS_MS: Range<i64> = -62_135_596_800_000..253_402_300_800_000;
    let number = value.as_decimal()?.to_i64()?;
    let per_ms = match *declared {
        DeclaredType::TimeOfDay if (0..DAY_MS).contains(&number) => 1,
        DeclaredType::TimeOfDay if (0..DAY_MS * 1000).contains(&number) => 1000,
        _ if Epoch::of(value).is_some_and(|it| it.unit != Unit::S) => return None,
        DeclaredType::Timestamp { digits, .. } => 1000_i64.pow(digits.saturating_sub(1) / 3),
        _ => return None,
    };
    Some(number.div_euclid(per_ms)).filter(|it| YEARS_MS.contains(it))?;
    let nanos = number.rem_euclid(per_ms) * (1_000_000 / per_ms);
    let time = sortable_text(number.div_euclid(per_ms), &format!("{nanos:06}"));
    let text = local_text(&time, 0);
    Some(Value::String(match declared {
        DeclaredType::TimeOfDay => text.split_once(' ')?.1.to_owned().into(),
        _ => text.into(),
    }))
}
