//! Converts a native histogram to the fields of an OTLP point.
//!
//! Prometheus sends spans of buckets with gaps between them, and each integer count as a delta from
//! the previous one. OTLP has one array of absolute counts. Prometheus' bucket `i` ends at
//! `base^i`, whereas OTLP's bucket `i` begins there. Custom buckets become explicit bounds.

use serde::Serialize;

use super::writer::{close, put_field, put_number};
use crate::error::Fault;
use crate::otlp::wire::{FIXED_64, Message, VARINT, unzigzag};

/// The maximum number of buckets on one side of zero, including empty ones in gaps. An exponential
/// histogram with more is reduced to a lower scale. At scale 0, all doubles fit.
pub(super) const BUCKETS_MAX: i64 = 4096;
/// An upper bound on the absolute binary exponent of any double.
const EXPONENT_MAX: i64 = 1100;
/// The highest scale. As in Prometheus, higher schemas, which are reserved, are reduced to it.
const SCALE_MAX: i64 = 8;
const CUSTOM_BUCKETS: i64 = -53;
const GAUGE_HINT: u64 = 3;

/// The field numbers of `Histogram`. The float variant of each count has the next number.
const COUNT: u32 = 1;
pub(super) const SUM: u32 = 3;
const SCHEMA: u32 = 4;
const ZERO_THRESHOLD: u32 = 5;
const ZERO_COUNT: u32 = 6;
/// The two field numbers after a spans field hold its integer deltas and its float counts.
const NEGATIVE_SPANS: u32 = 8;
const POSITIVE_SPANS: u32 = 11;
const RESET_HINT: u32 = 14;
const CUSTOM_VALUES: u32 = 16;

/// A count of an integer histogram, or of a float histogram such as a recording rule's result.
trait Count: Copy + Default + Serialize {
    /// Reads a count: an integer from `field`, or a float from `field + 1`.
    fn of(histogram: &Message<'_>, field: u32) -> Result<Self, Fault>;
    fn of_buckets(histogram: &Message<'_>, spans: u32)
    -> impl Iterator<Item = Result<Self, Fault>>;
    fn plus(self, other: Self) -> Result<Self, Fault>;
    /// Whether `self`, the sum of all buckets, agrees with the histogram's count.
    fn agrees_with(self, count: Self, has_nan: bool) -> bool;
}

impl Count for u64 {
    fn of(histogram: &Message<'_>, field: u32) -> Result<u64, Fault> {
        Ok(histogram.number(field)?)
    }

    fn of_buckets(histogram: &Message<'_>, spans: u32) -> impl Iterator<Item = Result<u64, Fault>> {
        let mut count = 0u64;
        histogram.numbers(spans + 1, VARINT).map(move |delta| {
            let next = count.checked_add_signed(unzigzag(delta?));
            count = next.ok_or_else(invalid_count)?;
            Ok(count)
        })
    }

    fn plus(self, other: u64) -> Result<u64, Fault> {
        self.checked_add(other).ok_or_else(invalid_count)
    }

    /// The sum may be lower if NaN was observed, because NaN is counted in no bucket.
    fn agrees_with(self, count: u64, has_nan: bool) -> bool {
        self == count || has_nan && self < count
    }
}

impl Count for f64 {
    fn of(histogram: &Message<'_>, field: u32) -> Result<f64, Fault> {
        float_count(f64::from_bits(histogram.number(field + 1)?))
    }

    fn of_buckets(histogram: &Message<'_>, spans: u32) -> impl Iterator<Item = Result<f64, Fault>> {
        let counts = histogram.numbers(spans + 2, FIXED_64);
        counts.map(|bits| float_count(f64::from_bits(bits?)))
    }

    fn plus(self, other: f64) -> Result<f64, Fault> {
        float_count(self + other)
    }

    /// Always true, because rounding errors prevent an exact comparison of float counts.
    fn agrees_with(self, _: f64, _: bool) -> bool {
        true
    }
}

fn float_count(count: f64) -> Result<f64, Fault> {
    match count.is_finite() && count >= 0.0 {
        true => Ok(count),
        false => Err(invalid_count()),
    }
}

fn invalid_count() -> Fault {
    invalid("with a count that is negative or out of range")
}

fn invalid(reason: &str) -> Fault {
    Fault::invalid_item(format!("has a histogram {reason}"))
}

pub(super) fn put_type(histogram: &Message<'_>, out: &mut Vec<u8>) -> Result<(), Fault> {
    out.extend_from_slice(match histogram.signed(SCHEMA)? {
        CUSTOM_BUCKETS => br#""type":"histogram","#,
        _ => br#""type":"exponential_histogram","#,
    });
    out.extend_from_slice(match histogram.number(RESET_HINT)? {
        GAUGE_HINT => br#""temporality":"unspecified","#,
        _ => br#""temporality":"cumulative","#,
    });
    Ok(())
}

pub(super) fn put_values(histogram: &Message<'_>, out: &mut Vec<u8>) -> Result<(), Fault> {
    match histogram.get(COUNT + 1) {
        Some(_) => put_counts::<f64>(histogram, out),
        None => put_counts::<u64>(histogram, out),
    }
}

fn put_counts<C: Count>(histogram: &Message<'_>, out: &mut Vec<u8>) -> Result<(), Fault> {
    let (count, sum) = (
        C::of(histogram, COUNT)?,
        f64::from_bits(histogram.number(SUM)?),
    );
    put_field(out, "count", count);
    put_field(out, "sum", sum);
    let total: C = match histogram.signed(SCHEMA)? {
        CUSTOM_BUCKETS => put_custom(histogram, out)?,
        schema @ -4..=52 => put_exponential(histogram, schema, out)?,
        other => {
            return Err(invalid(&format!(
                "of schema {other}; send -4 to 52, or -53"
            )));
        }
    };
    match total.agrees_with(count, sum.is_nan()) {
        true => Ok(()),
        false => Err(invalid("whose buckets do not add up to its count")),
    }
}

/// Writes the bounds and counts of custom buckets. Returns the sum of the counts.
fn put_custom<C: Count>(histogram: &Message<'_>, out: &mut Vec<u8>) -> Result<C, Fault> {
    out.extend_from_slice(b"\"bounds\":[");
    let (mut previous, mut last) = (f64::NEG_INFINITY, 0);
    for bits in histogram.numbers(CUSTOM_VALUES, FIXED_64) {
        let bound = f64::from_bits(bits?);
        if !bound.is_finite() || bound <= previous {
            return Err(invalid("whose bounds are not finite and increasing"));
        }
        (previous, last) = (bound, last + 1);
        if last == BUCKETS_MAX {
            return Err(invalid(&format!(
                "with more than {BUCKETS_MAX} custom buckets"
            )));
        }
        put_number(out, bound);
    }
    close(out, b"],");
    put_buckets(histogram, POSITIVE_SPANS, last + 1, |index| index, out)
}

/// Writes exponential buckets. Returns the sum of their counts, including the zero bucket.
fn put_exponential<C: Count>(
    histogram: &Message<'_>,
    schema: i64,
    out: &mut Vec<u8>,
) -> Result<C, Fault> {
    let positive = extent(histogram, POSITIVE_SPANS, schema)?;
    let negative = extent(histogram, NEGATIVE_SPANS, schema)?;
    // The bucket count after lowering the scale by `steps`. Each step merges pairs of buckets.
    let length = |extent: Option<(i64, i64)>, steps: i64| {
        extent.map_or(0, |(first, last)| (last >> steps) - (first >> steps) + 1)
    };
    let mut steps = (schema - SCALE_MAX).max(0);
    while length(positive, steps).max(length(negative, steps)) > BUCKETS_MAX {
        steps += 1;
    }
    let mut total = C::of(histogram, ZERO_COUNT)?;
    put_field(out, "scale", schema - steps);
    put_field(out, "zero_count", total);
    let threshold = f64::from_bits(histogram.number(ZERO_THRESHOLD)?);
    put_field(out, "zero_threshold", threshold);
    for (beginning, spans, extent) in [
        (b"\"positive\":{", POSITIVE_SPANS, positive),
        (b"\"negative\":{", NEGATIVE_SPANS, negative),
    ] {
        let offset = extent.map_or(0, |(first, _)| first >> steps);
        out.extend_from_slice(beginning);
        put_field(out, "offset", offset);
        let place = |index: i64| ((index - 1) >> steps) - offset;
        total = total.plus(put_buckets(
            histogram,
            spans,
            length(extent, steps),
            place,
            out,
        )?)?;
        close(out, b"},");
    }
    Ok(total)
}

/// The OTLP indexes of the first and the last bucket in the spans. `None` without buckets.
fn extent(histogram: &Message<'_>, spans: u32, schema: i64) -> Result<Option<(i64, i64)>, Fault> {
    let (index_max, mut extent) = (EXPONENT_MAX << schema.max(0), None);
    for_each_span(histogram, spans, |start, end| {
        if start < -index_max || end > index_max {
            return Err(invalid("with a bucket beyond the range of doubles"));
        }
        extent = Some((extent.map_or(start - 1, |(first, _)| first), end - 2));
        Ok(())
    })?;
    Ok(extent)
}

/// Visits the start and the exclusive end of each span that has buckets, in ascending order.
fn for_each_span(
    histogram: &Message<'_>,
    spans: u32,
    mut visit: impl FnMut(i64, i64) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut end = 0i64;
    for (at, span) in histogram.messages(spans).enumerate() {
        let span = span?;
        let offset = span.signed(1)?;
        if at > 0 && offset < 0 {
            return Err(invalid("whose spans overlap"));
        }
        let start = end.saturating_add(offset);
        end = start.saturating_add_unsigned(span.number(2)?);
        if start < end {
            visit(start, end)?;
        }
    }
    Ok(())
}

/// Writes an array of `length` bucket counts and returns their sum. `place` maps a Prometheus
/// bucket index to a position in the array.
fn put_buckets<C: Count>(
    histogram: &Message<'_>,
    spans: u32,
    length: i64,
    place: impl Fn(i64) -> i64,
    out: &mut Vec<u8>,
) -> Result<C, Fault> {
    let mismatch = || invalid("whose spans do not match its buckets");
    let mut buckets = vec![C::default(); length as usize];
    let mut counts = C::of_buckets(histogram, spans);
    for_each_span(histogram, spans, |start, end| {
        for index in start..end {
            let count = counts.next().ok_or_else(mismatch)??;
            let at = usize::try_from(place(index)).ok();
            let bucket = at.and_then(|at| buckets.get_mut(at)).ok_or_else(mismatch)?;
            *bucket = bucket.plus(count)?;
        }
        Ok(())
    })?;
    if counts.next().is_some() {
        return Err(mismatch());
    }
    out.extend_from_slice(b"\"bucket_counts\":[");
    let mut total = C::default();
    for count in buckets {
        put_number(out, count);
        total = total.plus(count)?;
    }
    close(out, b"],");
    Ok(total)
}
