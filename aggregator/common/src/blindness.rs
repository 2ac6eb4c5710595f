//! The detector of blindness: a signal has failed so many times in a row, over so long.
//!
//! Each [`Cause`] has one signal and one row of thresholds. The code that sees a signal counts it,
//! mostly in a [`Streak`], and takes the verdict from here.

use serde::{Deserialize, Serialize};

/// A report names so many of the blind groups.
pub const NAMED_GROUPS_MAX: usize = 10;
/// The time by which flushes and status reports lag behind the records.
pub const SLACK_MS: i64 = 2_000;

/// Why a job or a rule is blind. Each comment says what counts as a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A job makes no progress, or is later than its windows explain.
    Behind,
    /// A source record was gone before the job read it.
    MissedInput,
    /// A rule or a job reads a column that its source lacks.
    Misfit,
    /// A rule cannot be evaluated on a sampled result.
    FailingRule,
    /// A group's window gives a rule no value. The records of alert topics depend on this row.
    NoValue,
    /// A record of a group gives no row. Alert topics depend on this row too.
    LostGroup,
    /// A record is unreadable or late, like most recent ones.
    UnusableRecords,
    /// A result is too large, like most recent ones.
    DroppedResults,
    /// Either of these two on a slow source, which takes minutes to outweigh its earlier records.
    NothingUsable,
    /// A current result is late, behind a watermark in the future.
    FutureWatermark,
    /// A sampled record lacks a field.
    MissingField,
    /// A lookup finds no row.
    MissedLookups,
    /// `where` leaves out a record. It may have good reason to, so this only warns.
    LeftOut,
}

/// When a signal is blind.
pub struct Threshold {
    pub failures: u64,
    pub over_ms: i64,
    /// Failures are a fault only after so many successes,
    pub successes: u64,
    /// and after at most so many earlier failures for 100 successes.
    tolerated: u64,
}

impl Cause {
    pub const fn threshold(self) -> Threshold {
        const ANY: u64 = u64::MAX;
        let (failures, over_ms, successes, tolerated) = match self {
            Self::MissedInput | Self::Misfit => (1, 0, 0, ANY),
            Self::UnusableRecords | Self::DroppedResults | Self::FailingRule => (3, 0, 0, ANY),
            Self::FutureWatermark => (2, 20_000, 0, ANY),
            // Longer than a failover with its election and the restart of the job.
            Self::Behind => (1, 30_000, 0, ANY),
            Self::NothingUsable | Self::LostGroup => (5, 30_000, 0, ANY),
            Self::NoValue => (3, 30_000, 3, 5),
            Self::MissingField => (10, 30_000, 10, 5),
            Self::MissedLookups => (10, 30_000, 10, 100),
            Self::LeftOut => (10, 30_000, 10, 1_000),
        };
        Threshold {
            failures,
            over_ms,
            successes,
            tolerated,
        }
    }

    pub fn is_reached(self, failures: u64, over_ms: i64) -> bool {
        failures >= self.threshold().failures && over_ms >= self.threshold().over_ms
    }

    /// False if the signal fails so often that a failure is no fault.
    pub fn tolerates(self, successes: u64, failures: u64) -> bool {
        failures.saturating_mul(100) <= successes.saturating_mul(self.threshold().tolerated)
    }
}

/// Whether a job can use its recent records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputHealth {
    Sees,
    Blind,
    /// The job has read too few records since it started on its broker.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The history of one signal.
#[derive(Debug, Clone, Copy, Default)]
pub struct Streak {
    successes: u64,
    earlier_failures: u64,
    /// Since the last success.
    pub failures: u64,
    /// The times of the first and the last of these failures.
    pub first_ms: i64,
    pub last_ms: i64,
}

impl Streak {
    pub fn fail(&mut self, count: u64, now_ms: i64) {
        if self.failures == 0 {
            self.first_ms = now_ms;
        }
        (self.failures, self.last_ms) = (self.failures + count, now_ms);
    }

    pub fn succeed(&mut self, count: u64) {
        self.successes += count;
        self.earlier_failures += std::mem::take(&mut self.failures);
    }

    pub fn duration_ms(&self) -> i64 {
        self.last_ms.saturating_sub(self.first_ms)
    }

    /// True if the signal has succeeded regularly enough for its failure to be a fault.
    pub fn used_to_succeed(&self, cause: Cause) -> bool {
        self.successes >= cause.threshold().successes
            && cause.tolerates(self.successes, self.earlier_failures)
    }

    pub fn is_blind(&self, cause: Cause) -> bool {
        self.used_to_succeed(cause) && cause.is_reached(self.failures, self.duration_ms())
    }

    pub fn input_health(&self, cause: Cause) -> InputHealth {
        match self.failures {
            0 if self.successes > 0 => InputHealth::Sees,
            _ if self.is_blind(cause) => InputHealth::Blind,
            _ => InputHealth::Unknown,
        }
    }
}
