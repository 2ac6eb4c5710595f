//! The sum, minimum, maximum and last value of a column over consecutive windows.

use serde::{Deserialize, Serialize};

/// A column's totals over some windows. Each `f64` is NaN if the windows have no number.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Totals {
    /// The number of windows, including those whose value is not a number.
    pub rows: usize,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// The value of the last window.
    pub last: f64,
}

impl Totals {
    pub const EMPTY: Totals = Totals {
        rows: 0,
        sum: f64::NAN,
        min: f64::NAN,
        max: f64::NAN,
        last: f64::NAN,
    };

    pub fn of(values: impl IntoIterator<Item = f64>) -> Totals {
        let each = values.into_iter().map(|value| Totals {
            rows: 1,
            sum: value,
            min: value,
            max: value,
            last: value,
        });
        each.fold(Totals::EMPTY, Totals::then)
    }

    /// Adds the totals of the windows that follow.
    pub fn then(self, later: Totals) -> Totals {
        Totals {
            rows: self.rows + later.rows,
            sum: match (self.sum, later.sum) {
                (sum, other) | (other, sum) if other.is_nan() => sum,
                (left, right) => left + right,
            },
            min: self.min.min(later.min),
            max: self.max.max(later.max),
            last: if later.rows > 0 {
                later.last
            } else {
                self.last
            },
        }
    }
}
