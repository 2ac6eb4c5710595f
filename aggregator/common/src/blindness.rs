//! Detects that a job or a rule is blind: a signal has failed often enough in a row, for long
//! enough.
//!
//! Each [`Cause`] has one signal and one row of thresholds. The code that observes a signal counts
//! its outcomes, usually in a [`Streak`], and checks them against the thresholds here.

use serde::{Deserialize, Serialize};

/// The most blind groups that a report lists by name.
pub const NAMED_GROUPS_MAX: usize = 10;
/// The time by which flushes and status reports lag behind the records.
pub const SLACK_MS: i64 = 2_000;

/// Why a job or a rule is blind. Each variant's comment describes one failure of its signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A job makes no progress, or lags further than its windows account for.
    Behind,
    /// A source record was deleted before the job read it.
    MissedInput,
    /// A rule or a job reads a column that its source lacks.
    Misfit,
    /// A rule cannot be evaluated on a sampled result.
    FailingRule,
    /// A rule gets no value from a group's window. The records of alert topics depend on this
    /// cause's thresholds.
    NoValue,
    /// A record of a group produces no row. Alert topics depend on this cause's thresholds too.
    LostGroup,
    /// A record is unreadable or late, and so is the majority of recent records.
    UnusableRecords,
    /// A result is dropped as too large, and so is the majority of recent results.
    DroppedResults,
    /// `UnusableRecords` or `DroppedResults` on a slow source, where failures take minutes to
    /// outnumber the earlier records.
    NothingUsable,
    /// A current result counts as late, because the watermark is in the future.
    FutureWatermark,
    /// A sampled record lacks a field.
    MissingField,
    /// A lookup finds no row.
    MissedLookups,
    /// `where` filters out a record. That may be intended, so this cause only gives a warning.
    LeftOut,
}

/// How many consecutive failures of a signal, over how long, make a job or a rule blind.
pub struct Threshold {
    pub failures: u64,
    pub over_ms: i64,
    /// The successes that the signal must have had before its failures count as a fault.
    pub successes: u64,
    /// The most earlier failures per 100 successes at which new failures still count as a fault.
    tolerated: u64,
}

impl Cause {
    pub const fn threshold(self) -> Threshold {
        const ANY: u64 = u64::MAX;
        let (failures, over_ms, successes, tolerated) = match self {
            Self::MissedInput | Self::Misfit => (1, 0, 0, ANY),
            Self::UnusableRecords | Self::DroppedResults | Self::FailingRule => (3, 0, 0, ANY),
            Self::FutureWatermark => (2, 20_000, 0, ANY),
            // 30 s is longer than a failover, including the election and the restart of the job.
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

    /// True if the earlier failure rate is low enough for new failures to count as a fault.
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
    /// The job has read too few records since it started on its broker to decide.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The success and failure counts of one signal.
#[derive(Debug, Clone, Copy, Default)]
pub struct Streak {
    successes: u64,
    earlier_failures: u64,
    /// The number of consecutive failures since the last success.
    pub failures: u64,
    /// The time of the first of these consecutive failures. `last_ms` is the time of the last.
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
