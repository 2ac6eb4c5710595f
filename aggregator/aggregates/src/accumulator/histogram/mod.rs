//! Histograms with explicit or exponential buckets: their sums, differences and quantiles.
//!
//! `histogram_merge` keeps its input in [`Histograms`]. `histogram_increase` is a counter whose
//! readings are histograms: see `counter/histograms.rs`. Both get each record as a [`Point`].
//!
//! ```text
//! histogram  unit bytes | 0, or 1 | sum | 0 | count, each: bound | count + 1 counts
//!                                       | 1 | exponential buckets (see exponential.rs)
//!            | nothing, or the bound `estimated_above`
//! ```
//!
//! A bound or a sum is encoded as its bits, u64 LE. An integer count `n` is encoded as `2n`
//! unsigned, and any other count as 1 followed by its bits.

mod bucket;
mod explicit;
mod exponential;
mod merged;
mod point;

use std::fmt::Write;

use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_common::testing::Knob;
use streamgauge_common::value::{Value, write_json_string};

use bucket::Bucket;
pub use explicit::Explicit;
pub use exponential::Exponential;
pub use merged::Histograms;
pub use point::{Kind, Point, Sample};

/// The maximum number of explicit bounds, and of exponential buckets on each side of zero.
pub const BUCKETS_MAX: usize = 4_096;
/// The maximum bytes of encoded histograms in one group and window.
pub(super) const STATE_BYTES_MAX: Knob<usize> = Knob {
    production: 1 << 26,
    test: 1 << 18,
};
/// Doubles represent all integers below this exactly.
const WHOLE_MAX: f64 = (1u64 << 53) as f64;

pub(super) const TOO_MANY: &str =
    "the group has too many histograms: use smaller groups or windows";
const MIXED_UNITS: &str = "the histograms have different units: group by unit, or select one name";

#[derive(Debug, Clone, PartialEq)]
pub struct Histogram {
    /// The unit of the observations, or empty if it is unknown.
    pub unit: String,
    /// The sum of the observations, if that is known.
    pub sum: Option<f64>,
    pub buckets: Buckets,
    /// In a sum of histograms: the lowest bound above which bucket counts are partly estimated.
    pub estimated_above: Option<f64>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Buckets {
    Explicit(Explicit),
    Exponential(Exponential),
}

impl Histogram {
    /// A histogram without bounds.
    pub fn of_count(unit: String, sum: Option<f64>, count: f64) -> Histogram {
        let buckets = Buckets::Explicit(Explicit::of_cumulative(&[], count));
        Histogram {
            unit,
            sum,
            buckets,
            estimated_above: None,
        }
    }

    pub fn count(&self) -> f64 {
        match &self.buckets {
            Buckets::Explicit(it) => it.count(),
            Buckets::Exponential(it) => it.count(),
        }
    }

    /// False if the histogram has only a count and a sum, and no bucket bounds.
    pub fn has_bounds(&self) -> bool {
        !matches!(&self.buckets, Buckets::Explicit(it) if it.bounds().is_empty())
    }

    /// The lowest bound above which some observations have an unknown or estimated bucket.
    pub fn unknown_above(&self) -> Option<f64> {
        let open = match &self.buckets {
            Buckets::Explicit(it) => it.exceeded_bound(),
            Buckets::Exponential(_) => None,
        };
        self.estimated_above.or(open)
    }

    /// The buckets that have observations, in ascending order.
    fn filled(&self) -> Vec<Bucket> {
        match &self.buckets {
            Buckets::Explicit(it) => it.filled(),
            Buckets::Exponential(it) => it.filled(),
        }
    }

    /// The interpolated quantile at `share`. `None` if there are no observations.
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let (buckets, mut rank) = (self.filled(), share * self.count());
        // For a rank exactly between two buckets, choose the upper bucket in the cases in which
        // Prometheus searches from the top.
        let is_upward = share >= 0.5 && matches!(self.buckets, Buckets::Exponential(_));
        let (last, others) = buckets.split_last()?;
        for bucket in others {
            if rank < bucket.count || rank == bucket.count && !is_upward {
                return Some(bucket.value_at(rank / bucket.count));
            }
            rank -= bucket.count;
        }
        Some(last.value_at(rank / last.count))
    }

    /// The fraction of the observations from `lower` to `upper`. `None` if there are none at all.
    pub fn fraction(&self, lower: f64, upper: f64) -> Option<f64> {
        let buckets = self.filled();
        let within = buckets
            .iter()
            .map(|it| it.count * it.share_in(lower, upper));
        (!buckets.is_empty()).then(|| (within.sum::<f64>() / self.count()).clamp(0.0, 1.0))
    }

    /// The observations since an earlier reading. `None` if there was a reset in between.
    pub fn since(&self, earlier: &Histogram) -> Option<Histogram> {
        let buckets = match (&self.buckets, &earlier.buckets) {
            (Buckets::Explicit(own), Buckets::Explicit(other)) => {
                Buckets::Explicit(own.since(other)?)
            }
            (Buckets::Exponential(own), Buckets::Exponential(other)) => {
                Buckets::Exponential(own.since(other)?)
            }
            _ => return None,
        };
        Some(Histogram {
            unit: self.unit.clone(),
            sum: self.sum.zip(earlier.sum).map(|(own, other)| own - other),
            buckets,
            estimated_above: None,
        })
    }

    /// Multiplies the sum and all counts by `factor`.
    fn times(mut self, factor: f64) -> Histogram {
        self.sum = self.sum.map(|sum| sum * factor);
        match &mut self.buckets {
            Buckets::Explicit(it) => it.counts_mut().for_each(|count| *count *= factor),
            Buckets::Exponential(it) => it.counts_mut().for_each(|count| *count *= factor),
        }
        self
    }

    /// The histogram as an object with the fields of an OTLP point.
    fn to_value(&self) -> Value<'static> {
        let mut out = String::from(match self.buckets {
            Buckets::Explicit(_) => r#"{"type":"histogram""#,
            Buckets::Exponential(_) => r#"{"type":"exponential_histogram""#,
        });
        out.push_str(r#","temporality":"delta""#);
        if !self.unit.is_empty() {
            out.push_str(r#","unit":"#);
            write_json_string(&self.unit, &mut out);
        }
        write_member("count", rounded(self.count()), &mut out);
        if let Some(sum) = self.sum.filter(|sum| sum.is_finite()) {
            write_member("sum", sum, &mut out);
        }
        match &self.buckets {
            Buckets::Explicit(it) => it.write_members(&mut out),
            Buckets::Exponential(it) => it.write_members(&mut out),
        }
        if let Some(bound) = self.estimated_above {
            write_member("estimated_above", bound, &mut out);
        }
        out.push('}');
        Value::Object(out.into())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.unit.as_bytes());
        put_bool(out, self.sum.is_some());
        self.sum.into_iter().for_each(|sum| put_double(out, sum));
        put_bool(out, matches!(self.buckets, Buckets::Exponential(_)));
        match &self.buckets {
            Buckets::Explicit(it) => it.encode(out),
            Buckets::Exponential(it) => it.encode(out),
        }
        if let Some(bound) = self.estimated_above {
            put_double(out, bound);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Histogram, CodecError> {
        Ok(Histogram {
            unit: reader.text()?.to_owned(),
            sum: reader.bool()?.then(|| read_double(reader)).transpose()?,
            buckets: match reader.bool()? {
                true => Buckets::Exponential(Exponential::decode(reader)?),
                false => Buckets::Explicit(Explicit::decode(reader)?),
            },
            estimated_above: (!reader.is_empty())
                .then(|| read_double(reader))
                .transpose()?,
        })
    }
}

/// A running sum of histograms. It keeps a subtotal for each set of bounds, so that each set is
/// interpolated only once.
#[derive(Debug, Default)]
pub struct Total {
    explicit: explicit::Layouts,
    exponential: Option<Exponential>,
    /// The buckets of the first empty histogram, used for the result if all histograms are empty.
    empty: Option<Buckets>,
    unit: String,
    sum: f64,
    lacks_sum: bool,
    /// The lowest [`Histogram::unknown_above`].
    unknown_above: Option<f64>,
}

impl Total {
    /// Adds a histogram. Fails with a reason and a hint if its unit differs.
    pub fn add(&mut self, histogram: Histogram) -> Result<(), &'static str> {
        let is_empty = histogram.count() == 0.0;
        let bounds = [self.unknown_above, histogram.unknown_above()];
        self.unknown_above = bounds.into_iter().flatten().reduce(f64::min);
        if self.unit.is_empty() {
            self.unit = histogram.unit;
        } else if !histogram.unit.is_empty() && histogram.unit != self.unit {
            return Err(MIXED_UNITS);
        }
        self.sum += histogram.sum.unwrap_or(0.0);
        self.lacks_sum |= histogram.sum.is_none() && !is_empty;
        match (histogram.buckets, &mut self.exponential) {
            (buckets, _) if is_empty => _ = self.empty.get_or_insert(buckets),
            (Buckets::Explicit(it), _) => self.explicit.add(it),
            (Buckets::Exponential(it), Some(total)) => total.add(it),
            (Buckets::Exponential(it), total) => *total = Some(it),
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.explicit.is_empty() && self.exponential.is_none() && self.empty.is_none()
    }

    /// The sum as a histogram object, or NULL if nothing was added.
    pub fn into_value(self) -> Value<'static> {
        let buckets = match (self.explicit.is_empty(), self.exponential) {
            (true, None) => self.empty,
            (true, Some(exponential)) => Some(Buckets::Exponential(exponential.narrowed())),
            (false, exponential) => {
                let others = exponential.map(|it| it.narrowed().filled());
                let total = self.explicit.total(&others.unwrap_or_default());
                Some(Buckets::Explicit(total))
            }
        };
        let histogram = buckets.map(|buckets| Histogram {
            unit: self.unit,
            sum: (!self.lacks_sum).then_some(self.sum),
            estimated_above: self.unknown_above.filter(|bound| match &buckets {
                Buckets::Explicit(it) => it.bounds().last() > Some(bound),
                Buckets::Exponential(_) => false,
            }),
            buckets,
        });
        histogram.map_or(Value::Null, |it| it.to_value())
    }
}

/// True if the number is a valid bucket count. The upper limit keeps all sums finite.
pub fn is_count(count: f64) -> bool {
    (0.0..=u64::MAX as f64).contains(&count)
}

/// Rounds a count that is almost an integer, to undo errors from splitting counts among buckets.
pub fn rounded(count: f64) -> f64 {
    match (count - count.round()).abs() <= count * 1e-12 {
        true => count.round(),
        false => count,
    }
}

/// A count as an integer value if it is a whole number, and otherwise as a double.
pub fn count_value(count: f64) -> Value<'static> {
    match count.fract() == 0.0 && count.abs() < WHOLE_MAX {
        true => Value::Int(count as i64),
        false => Value::Double(count),
    }
}

fn put_double(out: &mut Vec<u8>, number: f64) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn read_double(reader: &mut Reader<'_>) -> Result<f64, CodecError> {
    reader.unsigned64_le().map(f64::from_bits)
}

fn put_count(out: &mut Vec<u8>, count: f64) {
    match count_value(count) {
        Value::Int(whole) => put_unsigned(out, 2 * whole.unsigned_abs()),
        _ => {
            out.push(1);
            put_double(out, count);
        }
    }
}

fn read_count(reader: &mut Reader<'_>) -> Result<f64, CodecError> {
    match reader.unsigned()? {
        1 => read_double(reader),
        twice => Ok((twice / 2) as f64),
    }
}

fn write_member(name: &str, number: f64, out: &mut String) {
    _ = write!(out, ",\"{name}\":");
    write_number(number, out);
}

fn write_array(name: &str, numbers: impl Iterator<Item = f64>, out: &mut String) {
    _ = write!(out, ",\"{name}\":[");
    for (at, number) in numbers.enumerate() {
        out.extend((at > 0).then_some(','));
        write_number(number, out);
    }
    out.push(']');
}

/// Writes a JSON number. `Debug`, unlike `Display`, uses an exponent for very small or large ones.
fn write_number(number: f64, out: &mut String) {
    match count_value(number) {
        Value::Int(whole) => _ = write!(out, "{whole}"),
        _ => _ = write!(out, "{number:?}"),
    }
}
