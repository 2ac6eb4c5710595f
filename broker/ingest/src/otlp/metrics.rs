//! Converts each data point of a `Metric` to a flat record. The key identifies the series, so that
//! its points stay in order.

use super::wire::{FIXED_64, Message, VARINT};
use super::writer::{Origin, Writer, hash_of, hex_id};
use crate::Error;
use crate::error::Fault;

type Result<E = Fault> = std::result::Result<(), E>;

pub(super) const TEMPORALITIES: [&str; 3] = ["unspecified", "delta", "cumulative"];

struct Type {
    name: &'static str,
    /// The number of the `Metric` field that holds this type's data points.
    field: u32,
    /// The number of a data point's attributes field.
    attributes: u32,
    /// The number of a data point's flags field.
    flags: u32,
    has_temporality: bool,
    write_values: fn(&Message<'_>, &mut Writer<'_>) -> Result,
}

const SUM: u32 = 7;
/// The flag of a point that marks the end of its series. The point's zeros are not measurements.
const NO_RECORDED_VALUE: u64 = 1;

#[rustfmt::skip]
const TYPES: [Type; 5] = [
    Type { name: "gauge", field: 5, attributes: 7, flags: 8, has_temporality: false,
        write_values: number },
    Type { name: "sum", field: SUM, attributes: 7, flags: 8, has_temporality: true,
        write_values: number },
    Type { name: "histogram", field: 9, attributes: 9, flags: 10, has_temporality: true,
        write_values: histogram },
    Type { name: "exponential_histogram", field: 10, attributes: 1, flags: 10,
        has_temporality: true, write_values: exponential_histogram },
    Type { name: "summary", field: 11, attributes: 7, flags: 8, has_temporality: false,
        write_values: summary },
];

pub(super) fn read(
    metric: &Message<'_>,
    origin: &Origin<'_>,
    out: &mut Writer<'_>,
) -> Result<Error> {
    let name = metric.bytes(1)?;
    let Some(kind) = TYPES.iter().find(|kind| metric.get(kind.field).is_some()) else {
        return Ok(());
    };
    let data = metric.message(kind.field)?;
    for point in data.messages(1) {
        let point = point?;
        out.item(origin, |out| {
            let timestamp = out.begin(point.number(3)?, origin)?;
            out.text("name", name)?;
            out.field("type", kind.name);
            if point.number(kind.flags)? & NO_RECORDED_VALUE == 0 {
                (kind.write_values)(&point, out)?;
            }
            out.text("unit", metric.bytes(3)?)?;
            if kind.has_temporality {
                out.field("temporality", TEMPORALITIES.get(data.number(2)? as usize));
            }
            if kind.field == SUM {
                out.field("monotonic", data.number(3)? != 0);
            }
            out.time("start_time", point.number(2)?);
            let attributes = out.attributes(&point, kind.attributes)?;
            let series = [attributes, origin.resource_hash, origin.scope_hash];
            let series = hash_of(series.map(u64::to_be_bytes).as_flattened());
            let key = format!("{}/{series:016x}", String::from_utf8_lossy(name));
            out.finish(origin, timestamp, Some(key.as_bytes()))
        })?;
    }
    Ok(())
}

fn number(point: &Message<'_>, out: &mut Writer<'_>) -> Result {
    match point.optional(6)? {
        Some(integer) => out.field("value", integer.cast_signed()),
        None => out.field("value", point.optional(4)?.map(f64::from_bits)),
    }
    Ok(())
}

/// Writes the point's count, and each field in `doubles` (name and number) that is present.
fn totals(point: &Message<'_>, doubles: &[(&'static str, u32)], out: &mut Writer<'_>) -> Result {
    out.field("count", point.number(4)?);
    for (name, field) in doubles {
        if let Some(bits) = point.optional(*field)? {
            out.field(name, f64::from_bits(bits));
        }
    }
    Ok(())
}

fn bucket_counts(buckets: &Message<'_>, field: u32, wire: u8, out: &mut Writer<'_>) -> Result {
    out.name("bucket_counts");
    out.array(buckets.numbers(field, wire), |out, count| {
        out.scalar(count);
        Ok(())
    })
}

fn histogram(point: &Message<'_>, out: &mut Writer<'_>) -> Result {
    totals(point, &[("sum", 5), ("min", 11), ("max", 12)], out)?;
    out.name("bounds");
    out.array(point.numbers(7, FIXED_64), |out, bits| {
        out.scalar(f64::from_bits(bits));
        Ok(())
    })?;
    bucket_counts(point, 6, FIXED_64, out)?;
    exemplars(point, 8, out)
}

/// Writes the point's exemplars, omitting those that are invalid or have no trace id.
fn exemplars(point: &Message<'_>, field: u32, out: &mut Writer<'_>) -> Result {
    let read = |it: Message<'_>| {
        let id = |field| hex_id(it.bytes(field).ok()?).ok().flatten();
        let value = match it.optional(6).ok()? {
            Some(integer) => integer.cast_signed() as f64,
            None => f64::from_bits(it.number(3).ok()?),
        };
        Some(Ok::<_, Fault>((it.number(2).ok()?, value, id(5)?, id(4))))
    };
    let mut all = point.messages(field).flatten().filter_map(read).peekable();
    if all.peek().is_none() {
        return Ok(());
    }
    out.name("exemplars");
    out.array(all, |out, (time_ns, value, trace_id, span_id)| {
        out.object(|out| {
            out.time("time", time_ns);
            out.field("value", value);
            out.hex("trace_id", &trace_id);
            span_id.iter().for_each(|id| out.hex("span_id", id));
            Ok(())
        })
    })
}

fn exponential_histogram(point: &Message<'_>, out: &mut Writer<'_>) -> Result {
    totals(point, &[("sum", 5), ("min", 12), ("max", 13)], out)?;
    out.field("scale", point.signed(6)?);
    out.field("zero_count", point.number(7)?);
    out.field("zero_threshold", f64::from_bits(point.number(14)?));
    for (name, field) in [("positive", 8), ("negative", 9)] {
        let buckets = point.message(field)?;
        out.name(name);
        out.object(|out| {
            out.field("offset", buckets.signed(1)?);
            bucket_counts(&buckets, 2, VARINT, out)
        })?;
    }
    exemplars(point, 11, out)
}

fn summary(point: &Message<'_>, out: &mut Writer<'_>) -> Result {
    out.field("count", point.number(4)?);
    out.field("sum", f64::from_bits(point.number(5)?));
    out.name("quantiles");
    out.array(point.messages(6), |out, quantile| {
        out.object(|out| {
            out.field("quantile", f64::from_bits(quantile.number(1)?));
            out.field("value", f64::from_bits(quantile.number(2)?));
            Ok(())
        })
    })
}
