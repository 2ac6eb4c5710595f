//! The aggregate functions with their parameters.

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::decimal::Decimal;

use super::combined::Combination;
use super::list::Order;
use super::multiset::MultisetFunction;

/// The most values that `top_k`, `min_by` and `max_by` return.
pub const TOP_MAX: u32 = 1_000;
/// The most values that `array_agg` collects.
pub const LIST_MAX: u32 = 10_000;

/// The maximum JSON size of a list in a result. The list is truncated before the value that would
/// exceed it. So 100 lists, the most that a result can have, fit in the 64 MiB of a frame between
/// brokers. So do the partials of `array_agg`, which also store each value's position.
pub const LIST_BYTES_MAX: usize = 256 * 1024;

/// The function to compute over a group's values. `count(*)` is `Count` over an input that is never
/// NULL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AggregateFunction {
    Count,
    Sum,
    Min,
    Max,
    Avg,
    /// `count(DISTINCT x)`
    CountDistinct,
    VarPop,
    VarSamp,
    StddevPop,
    StddevSamp,
    FirstValue,
    LastValue,
    MinBy,
    MaxBy,
    ArrayAgg {
        limit: u32,
    },
    /// `min_by(x, y, limit)` and `max_by(x, y, limit)`
    ListBy {
        limit: u32,
        order: Order,
    },
    Percentile(Share),
    ApproxPercentile(Share),
    TopK {
        k: u32,
    },
    ApproxCountDistinct,
    ApproxTopK {
        k: u32,
    },
    Collect,
    /// `listagg`, `array_agg` without a limit, and others that combine all values of a group
    Combined(Combination),
    Increase,
    Rate,
    SumDistinct,
    AvgDistinct,
    TimeWeightedAvg,
    Locf,
}

impl AggregateFunction {
    /// True if every value must be a number or NULL.
    #[inline]
    pub fn needs_numbers(self) -> bool {
        use AggregateFunction::*;
        matches!(
            self,
            Sum | Avg
                | VarPop
                | VarSamp
                | StddevPop
                | StddevSamp
                | Percentile(_)
                | ApproxPercentile(_)
                | Combined(Combination::Bivariate(_))
                | Increase
                | Rate
                | SumDistinct
                | AvgDistinct
                | TimeWeightedAvg
        )
    }

    /// True if the result depends on the positions of the records, or on a second value.
    #[inline]
    pub fn needs_position(self) -> bool {
        use AggregateFunction::*;
        matches!(
            self,
            FirstValue
                | LastValue
                | MinBy
                | MaxBy
                | ArrayAgg { .. }
                | ListBy { .. }
                | Combined(_)
                | Increase
                | Rate
                | TimeWeightedAvg
                | Locf
        ) && self.multiset().is_none()
            && self != Combined(Combination::HistogramMerge)
    }

    /// True if the result is one of the values.
    pub fn picks(self) -> bool {
        use AggregateFunction::*;
        matches!(
            self,
            Min | Max | FirstValue | LastValue | MinBy | MaxBy | Locf
        ) || self.multiset().is_some_and(MultisetFunction::picks)
    }

    /// True if the state can grow with the number of records, even if they are small.
    #[inline]
    pub fn grows(self) -> bool {
        use AggregateFunction::*;
        matches!(
            self,
            CountDistinct
                | ArrayAgg { .. }
                | ListBy { .. }
                | Percentile(_)
                | ApproxPercentile(_)
                | TopK { .. }
                | ApproxTopK { .. }
                | ApproxCountDistinct
                | Collect
                | Combined(_)
                | Increase
                | Rate
                | SumDistinct
                | AvgDistinct
                | TimeWeightedAvg
        ) && !matches!(self, Combined(Combination::Bivariate(_)))
    }

    pub fn multiset(self) -> Option<MultisetFunction> {
        match self {
            AggregateFunction::Combined(Combination::Multiset(function)) => Some(function),
            _ => None,
        }
    }

    /// True if a reading is carried forward until the next one, even into later windows.
    pub fn holds_readings(self) -> bool {
        matches!(
            self,
            AggregateFunction::TimeWeightedAvg | AggregateFunction::Locf
        )
    }

    /// True if a window's result depends on the last reading before it, as that of `increase` does.
    #[inline]
    pub fn is_counter(self) -> bool {
        use AggregateFunction::{Combined, Increase, Rate};
        matches!(
            self,
            Increase | Rate | Combined(Combination::HistogramIncrease)
        ) || self.holds_readings()
    }

    /// True if the result is a histogram.
    pub fn is_histogram(self) -> bool {
        use Combination::{HistogramIncrease, HistogramMerge};
        matches!(
            self,
            AggregateFunction::Combined(HistogramIncrease | HistogramMerge)
        )
    }

    /// True if the result is a list and not a single value.
    pub fn is_list(self) -> bool {
        use AggregateFunction::*;
        matches!(
            self,
            ArrayAgg { .. } | ListBy { .. } | TopK { .. } | ApproxTopK { .. }
        )
    }

    /// True if the result is never a number, whatever the values are.
    pub fn is_never_number(self) -> bool {
        match self {
            AggregateFunction::Combined(Combination::Multiset(function)) => {
                function.is_sorted_list()
            }
            AggregateFunction::Combined(how) => how.is_list() || self.is_histogram(),
            other => other.is_list() || other == AggregateFunction::Collect,
        }
    }

    /// The number of distinct values that `approx_top_k` counts exactly; `None` for other
    /// functions.
    #[inline]
    pub fn counters(self) -> Option<usize> {
        const COUNTERS_MIN: u32 = 256;
        match self {
            AggregateFunction::ApproxTopK { k } => Some((16 * k).max(COUNTERS_MIN) as usize),
            _ => None,
        }
    }

    /// Reads the function code at the start of an encoded accumulator. Returns an error if it is
    /// the code of another function.
    pub(super) fn read_code(self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        match reader.byte()? {
            code if code == self.code() => Ok(()),
            code => Err(reader.invalid(format!("function {code} where {self:?} was due"))),
        }
    }

    /// The code that identifies the function in encoded accumulators. Codes are never reused.
    pub fn code(self) -> u8 {
        match self {
            AggregateFunction::Count => 1,
            AggregateFunction::Sum => 2,
            AggregateFunction::Min => 3,
            AggregateFunction::Max => 4,
            AggregateFunction::Avg => 5,
            AggregateFunction::CountDistinct => 6,
            AggregateFunction::VarPop => 7,
            AggregateFunction::VarSamp => 8,
            AggregateFunction::StddevPop => 9,
            AggregateFunction::StddevSamp => 10,
            AggregateFunction::FirstValue => 11,
            AggregateFunction::LastValue => 12,
            AggregateFunction::MinBy => 13,
            AggregateFunction::MaxBy => 14,
            AggregateFunction::ArrayAgg { .. } => 15,
            AggregateFunction::Percentile(_) => 16,
            AggregateFunction::ApproxPercentile(_) => 17,
            AggregateFunction::TopK { .. } => 18,
            AggregateFunction::ApproxCountDistinct => 19,
            AggregateFunction::ApproxTopK { .. } => 20,
            AggregateFunction::ListBy { .. } => 21,
            AggregateFunction::Collect => 22,
            AggregateFunction::Combined(Combination::Text { .. }) => 23,
            AggregateFunction::Combined(Combination::JsonArray) => 24,
            AggregateFunction::Combined(Combination::JsonObject) => 25,
            AggregateFunction::Combined(Combination::Array) => 26,
            AggregateFunction::Increase => 27,
            AggregateFunction::Rate => 28,
            AggregateFunction::SumDistinct => 29,
            AggregateFunction::AvgDistinct => 30,
            AggregateFunction::Combined(Combination::Bivariate(_)) => 31,
            AggregateFunction::Combined(Combination::Multiset(_)) => 32,
            AggregateFunction::Combined(Combination::HistogramIncrease) => 33,
            AggregateFunction::Combined(Combination::HistogramMerge) => 34,
            AggregateFunction::TimeWeightedAvg => 35,
            AggregateFunction::Locf => 36,
        }
    }
}

/// A fraction from 0 to 1, such as the 0.99 of a percentile. Exact to nine digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Share {
    billionths: u32,
}

impl Share {
    const ONE: u32 = 1_000_000_000;
    pub const HALF: Share = Share {
        billionths: Share::ONE / 2,
    };

    /// `None` if the number is not between 0 and 1, or has more than nine digits.
    pub fn new(share: Decimal) -> Option<Share> {
        let billionths = share.checked_mul(Decimal::from(i64::from(Share::ONE)))?;
        let billionths = u32::try_from(billionths.normalized().to_i64()?).ok()?;
        (billionths <= Share::ONE).then_some(Share { billionths })
    }

    /// `count` times this fraction, rounded down and rounded up.
    #[inline]
    pub fn of(self, count: u64) -> (u64, u64) {
        let (product, one) = (
            u128::from(count) * u128::from(self.billionths),
            u128::from(Share::ONE),
        );
        ((product / one) as u64, product.div_ceil(one) as u64)
    }

    /// The zero-based rank of this percentile among `count` sorted values, as its integer part and
    /// its fractional part.
    #[inline]
    pub fn rank(self, count: u64) -> (u64, Decimal) {
        let one = u128::from(Share::ONE);
        let rank = u128::from(count.saturating_sub(1)) * u128::from(self.billionths);
        let rest = Decimal::new((rank % one) as i128, 9).unwrap_or(Decimal::ZERO);
        ((rank / one) as u64, rest)
    }
}
