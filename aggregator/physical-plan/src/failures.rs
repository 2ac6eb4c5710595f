//! Counts of result values that are NULL because evaluation failed, of values that may be
//! inaccurate, and of change events that did not match their table.

use serde::{Deserialize, Serialize};

/// The example is cut to this length, so that a status can be copied without an allocation.
const EXAMPLE_BYTES_MAX: usize = 240;

/// Counts of failed or inaccurate values, with the latest failure as an example.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Written", into = "Written")]
pub struct Failures {
    count: u64,
    example: [u8; EXAMPLE_BYTES_MAX],
    example_bytes: usize,
    mixed_series: u64,
    /// The count of each [`Inaccuracy`].
    inaccuracies: [u64; 5],
    /// True if the example is an error that invalidates the result of a bounded query.
    is_fatal: bool,
}

/// A reason why an emitted result may differ from the exact result of its query.
#[derive(Debug, Clone, Copy)]
pub enum Inaccuracy {
    /// Counted only by earlier releases. This release counts out-of-order rows as losses.
    OutOfOrder,
    TruncatedArray,
    /// An insert without a key has the same values and log position as an earlier insert.
    RepeatedInsert,
    /// A series has appeared after older ones, and its first reading is not counted.
    MissedFirstReading,
    /// A quantile or a fraction depends on observations above a histogram's last bound.
    Estimate,
}

/// The change events that refer to rows which the job has not read. These counts are part of the
/// state, and go down when the rows are read after all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeFaults {
    /// The deletes and patches that match no row.
    pub unmatched: u64,
    /// The number of rows with a column marked as unchanged whose value no event has supplied.
    pub incomplete: u64,
}

impl ChangeFaults {
    pub fn add(&mut self, other: ChangeFaults) {
        self.unmatched += other.unmatched;
        self.incomplete += other.incomplete;
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Written {
    count: u64,
    example: String,
    mixed_series: u64,
    out_of_order: u64,
    truncated_arrays: u64,
    repeated_inserts: u64,
    missed_first_readings: u64,
    estimates: u64,
}

impl Failures {
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The reason for the latest failure, with the affected row. It may quote source records.
    pub fn example(&self) -> &str {
        let bytes = self.example.get(..self.example_bytes).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }

    #[inline]
    pub fn note_fatal(&mut self, reason: &str) {
        self.note(1, reason);
        self.is_fatal = true;
    }

    pub fn fatal(&self) -> Option<&str> {
        self.is_fatal.then(|| self.example())
    }

    /// Adds the failures of another partition, or of a later period.
    pub fn add(&mut self, other: &Failures) {
        if other.count > 0 {
            self.note(other.count, other.example());
        }
        self.mixed_series = self.mixed_series.saturating_add(other.mixed_series);
        for (own, other) in self.inaccuracies.iter_mut().zip(other.inaccuracies) {
            *own = own.saturating_add(other);
        }
    }

    #[inline]
    pub fn inaccuracies(&self, kind: Inaccuracy) -> u64 {
        self.inaccuracies[kind as usize]
    }

    #[inline]
    pub fn note_inaccuracy(&mut self, kind: Inaccuracy) {
        self.inaccuracies[kind as usize] += 1;
    }

    /// The number of results with a counter that seems to mix readings of several series.
    pub fn mixed_series(&self) -> u64 {
        self.mixed_series
    }

    pub fn note_mixed_series(&mut self) {
        self.mixed_series += 1;
    }

    pub fn note(&mut self, count: u64, example: &str) {
        if self.is_fatal {
            return;
        }
        let letters = example.char_indices().map(|(at, it)| at + it.len_utf8());
        let end = letters.take_while(|end| *end <= EXAMPLE_BYTES_MAX).last();
        self.example_bytes = end.unwrap_or(0);
        self.example.fill(0);
        self.example[..self.example_bytes]
            .copy_from_slice(&example.as_bytes()[..self.example_bytes]);
        self.count = self.count.saturating_add(count);
    }
}

impl Default for Failures {
    fn default() -> Failures {
        Failures {
            count: 0,
            example: [0; EXAMPLE_BYTES_MAX],
            example_bytes: 0,
            is_fatal: false,
            mixed_series: 0,
            inaccuracies: [0; 5],
        }
    }
}

impl From<Written> for Failures {
    fn from(written: Written) -> Failures {
        let mut failures = Failures {
            mixed_series: written.mixed_series,
            inaccuracies: [
                written.out_of_order,
                written.truncated_arrays,
                written.repeated_inserts,
                written.missed_first_readings,
                written.estimates,
            ],
            ..Failures::default()
        };
        failures.note(written.count, &written.example);
        failures
    }
}

impl From<Failures> for Written {
    fn from(failures: Failures) -> Written {
        let [
            out_of_order,
            truncated_arrays,
            repeated_inserts,
            missed_first_readings,
            estimates,
        ] = failures.inaccuracies;
        Written {
            count: failures.count,
            example: failures.example().to_owned(),
            mixed_series: failures.mixed_series,
            out_of_order,
            truncated_arrays,
            repeated_inserts,
            missed_first_readings,
            estimates,
        }
    }
}
