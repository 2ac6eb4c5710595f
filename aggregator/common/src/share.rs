//! The size of a loss, as a fraction of all records.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A loss is minor if it affects fewer than one in this many records. The web UI has the same
/// threshold in `losses.js`.
const RECORDS_PER_MAJOR_LOSS: u64 = 100;

/// The fraction of records that were lost. `Display` gives a percentage, such as `0.3 %`. The
/// derived `Ord` does not compare the fractions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    pub lost: u64,
    /// The total number of records, including the lost ones.
    pub records: u64,
}

impl Share {
    /// Creates a share. `None` if `lost` is 0 or exceeds `records`.
    pub fn new(lost: u64, records: u64) -> Option<Share> {
        (1..=records)
            .contains(&lost)
            .then_some(Share { lost, records })
    }

    pub fn is_minor(self) -> bool {
        self.lost.saturating_mul(RECORDS_PER_MAJOR_LOSS) < self.records
    }

    /// The number of lost records when this share is scaled to `records`, rounded up.
    fn among(self, records: u64) -> u64 {
        let lost = u128::from(self.lost) * u128::from(records);
        u64::try_from(lost.div_ceil(self.records.max(1).into())).unwrap_or(u64::MAX)
    }

    pub fn worse(self, other: Share) -> Share {
        std::cmp::max_by_key(self, other, |it| (it.among(u64::MAX), it.records))
    }

    /// Adds two shares. The counts are exact if both refer to the same records.
    #[inline]
    pub fn plus(self, other: Share) -> Share {
        let records = self.records.max(other.records);
        let lost = self
            .among(records)
            .saturating_add(other.among(records))
            .min(records);
        Share { lost, records }
    }
}

impl fmt::Display for Share {
    /// Rounding never gives 0 %, nor 1 % for a minor loss, nor 100 % unless all is lost.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = 100.0 * self.lost as f64 / self.records.max(1) as f64;
        match percent {
            ..0.095 => write!(formatter, "{:.2} %", percent.max(0.01)),
            ..1.0 => write!(formatter, "{:.1} %", percent.min(0.9)),
            ..100.0 => write!(formatter, "{:.0} %", percent.round().min(99.0)),
            _ => formatter.write_str("100 %"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_crosses_no_threshold() {
        let texts = [1, 99, 999, 1_000, 24_870, 99_999, 100_000]
            .map(|lost| Share::new(lost, 100_000).unwrap().to_string());
        assert_eq!(
            texts,
            ["0.01 %", "0.1 %", "0.9 %", "1 %", "25 %", "99 %", "100 %"]
        );
    }
}
