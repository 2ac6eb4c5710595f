//! Converts Parquet values to JSON. Decimals and times keep all their digits.

use core::fmt::NumBuffer;

use base64::prelude::{BASE64_STANDARD, Engine};
use num_bigint::{BigInt, Sign};
use parquet::basic::{LogicalType, TimeUnit};
use parquet::record::{Field, Row};
use parquet::schema::types::ColumnDescPtr;
use streamgauge_common::value::write_json_string;
use streamgauge_physical_plan::plan::timestamp_text;

use crate::time::DAY_MS;

/// The leaf columns of a value, and the length of the path prefix that they share.
#[derive(Clone, Copy)]
pub(super) struct Leaves<'s>(pub &'s [ColumnDescPtr], pub usize);

impl<'s> Leaves<'s> {
    /// Splits the leaves among the `count` members of a group or map entry, skipping the path
    /// levels that only wrap a list.
    fn members(self, count: usize) -> impl Iterator<Item = Leaves<'s>> {
        let name = |leaf: &'s ColumnDescPtr, depth: usize| leaf.path().parts().get(depth);
        let (first, last, mut depth) = (self.0.first(), self.0.last(), self.1);
        while count > 1
            && let Some(shared) = first.and_then(|it| name(it, depth))
            && last.and_then(|it| name(it, depth)) == Some(shared)
        {
            depth += 1;
        }
        let members = self
            .0
            .chunk_by(move |a, b| a.path().parts().get(depth) == b.path().parts().get(depth));
        members
            .map(move |it| Leaves(it, depth + 1))
            .chain(std::iter::repeat(Leaves(&[], 0)))
    }
}

fn write_row(row: &Row, leaves: Leaves<'_>, json: &mut String) {
    let members = row.get_column_iter().zip(leaves.members(row.len()));
    write_all(
        ['{', '}'],
        members,
        json,
        |((name, field), leaves), json| {
            write_json_string(name, json);
            json.push(':');
            write(field, leaves, json);
        },
    );
}

fn write_all<T>(
    brackets: [char; 2],
    items: impl IntoIterator<Item = T>,
    json: &mut String,
    write: impl Fn(T, &mut String),
) {
    json.push(brackets[0]);
    for (at, item) in items.into_iter().enumerate() {
        json.extend((at > 0).then_some(','));
        write(item, json);
    }
    json.push(brackets[1]);
}

pub(super) fn write(field: &Field, leaves: Leaves<'_>, json: &mut String) {
    let logical = leaves.0.first().and_then(|it| it.logical_type_ref());
    if let Some(text) = text_of(field, logical) {
        return write_json_string(&text, json);
    }
    match field {
        Field::Str(text) if logical == Some(&LogicalType::Json) => json.extend(text.lines()),
        Field::Str(text) => write_json_string(text, json),
        Field::Bool(truth) => json.push_str(if *truth { "true" } else { "false" }),
        Field::Int(number) => json.push_str(number.format_into(&mut NumBuffer::new())),
        Field::Long(number) => json.push_str(number.format_into(&mut NumBuffer::new())),
        Field::Group(row) => write_row(row, leaves, json),
        Field::ListInternal(list) => write_all(['[', ']'], list.elements(), json, |it, json| {
            write(it, leaves, json)
        }),
        Field::MapInternal(map) => {
            write_all(['{', '}'], map.entries(), json, |(key, value), json| {
                match key {
                    Field::Str(name) => write_json_string(name, json),
                    other => write_json_string(
                        &text_of(other, logical).unwrap_or_else(|| other.to_string()),
                        json,
                    ),
                }
                json.push(':');
                write(value, leaves.members(2).nth(1).unwrap_or(leaves), json);
            })
        }
        // NaN and the infinities become NULL.
        Field::Float16(number) => json.extend(serde_json::to_string(&number.to_f32())),
        Field::Float(number) => json.extend(serde_json::to_string(number)),
        Field::Double(number) => json.extend(serde_json::to_string(number)),
        Field::Decimal(number) => {
            let (unscaled, scale) = (
                BigInt::from_signed_bytes_be(number.data()),
                number.scale().clamp(0, 1000) as usize,
            );
            let mut digits = format!(
                "{:0>width$}",
                unscaled.magnitude().to_string(),
                width = scale + 1
            );
            if scale > 0 {
                digits.insert(digits.len() - scale, '.');
            }
            json.extend([
                if unscaled.sign() == Sign::Minus {
                    "-"
                } else {
                    ""
                },
                &digits,
            ]);
        }
        other => json.push_str(&other.to_string()),
    }
}

/// Formats a date, time or byte array as a string. `None` for any other type.
fn text_of(field: &Field, logical: Option<&LogicalType>) -> Option<String> {
    let digits_of = |unit: &TimeUnit| match unit {
        TimeUnit::MILLIS => 0,
        TimeUnit::MICROS => 3,
        TimeUnit::NANOS => 6,
    };
    // Formats a time without a zone. `digits` is the number of sub-millisecond digits in `count`.
    let local = |count: i64, digits: u32| {
        let per_ms = 10_i64.pow(digits);
        let mut text = timestamp_text(count.div_euclid(per_ms));
        text.truncate(text.trim_end_matches('Z').len());
        if let rest @ 1.. = count.rem_euclid(per_ms) {
            text += (per_ms + rest).format_into(&mut NumBuffer::new())[1..].trim_end_matches('0');
        }
        text
    };
    let part = |text: String, at| text.split('T').nth(at).unwrap_or(&text).to_owned();
    Some(match (field, logical) {
        (
            Field::Long(count) | Field::TimestampMillis(count) | Field::TimestampMicros(count),
            Some(LogicalType::Timestamp(it)),
        ) => local(*count, digits_of(&it.unit)) + if it.is_adjusted_to_u_t_c { "Z" } else { "" },
        (Field::TimestampMillis(count), _) => local(*count, 0) + "Z",
        (Field::TimestampMicros(count), _) => local(*count, 3) + "Z",
        (Field::Date(days), _) => part(local(i64::from(*days) * DAY_MS, 0), 0),
        (Field::TimeMillis(count), _) | (Field::Int(count), Some(LogicalType::Time(_))) => {
            part(local((*count).into(), 0), 1)
        }
        (Field::TimeMicros(count), _) => part(local(*count, 3), 1),
        (Field::Long(count), Some(LogicalType::Time(it))) => {
            part(local(*count, digits_of(&it.unit)), 1)
        }
        (Field::Bytes(bytes), _) => match (uuid::Uuid::from_slice(bytes.data()), bytes.as_utf8()) {
            (Ok(uuid), _) if logical == Some(&LogicalType::Uuid) => uuid.to_string(),
            // Treat valid UTF-8 as text: Impala and old Spark do not annotate strings.
            (_, Ok(text)) => text.to_owned(),
            _ => BASE64_STANDARD.encode(bytes.data()),
        },
        _ => return None,
    })
}
