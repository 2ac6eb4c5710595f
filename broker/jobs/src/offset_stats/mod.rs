//! Accounts for every offset of a job's source partitions.
//!
//! Each merge task keeps a [`Ledger`] of the offsets that it has applied. [`OffsetTracker`] joins
//! the ledgers with the ends of the sources, and with the job's gaps in the metadata.

mod ledger;
mod losses;
mod reasons;
mod tracker;

use serde::{Deserialize, Serialize};

pub(crate) use ledger::{Ledger, LedgerWriter};
pub use losses::{Filtered, LateShare};
pub(crate) use losses::{Losses, RecentCounts};
pub(crate) use reasons::{Reasons, count_reason};
pub use reasons::{RecordExample, UnreadableRecords};
pub(crate) use tracker::{OffsetTracker, Sent, missed_warning};

/// The offsets of one or all source partitions, counted by outcome. The other fields add up to
/// `end_offset`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    /// Offsets before the start of this version of the job.
    pub before_start: u64,
    /// Records that the job's operators have applied, whether or not their windows have closed.
    pub processed: u64,
    pub filtered: u64,
    pub late: u64,
    pub unreadable: u64,
    /// Offsets that are unread, or read and not yet applied.
    pub waiting: u64,
    /// Offsets whose records were gone before the job read them, including accepted gaps.
    pub missed: u64,
    /// Transaction markers, aborted records, and compacted records that the job does not need.
    pub no_record: u64,
    /// Offsets read by an earlier release, which kept no counts.
    pub uncounted: u64,
    pub end_offset: u64,
}

impl Account {
    /// The fields that add up to `end_offset`, with their labels for `job describe`.
    pub fn lines(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("before the job's start", self.before_start),
            ("processed", self.processed),
            ("filtered", self.filtered),
            ("late", self.late),
            ("unreadable", self.unreadable),
            ("waiting", self.waiting),
            ("missed", self.missed),
            ("without a record", self.no_record),
            ("read by an earlier release", self.uncounted),
        ]
    }

    fn plus(self, other: Account) -> Account {
        let sum = |field: fn(&Account) -> u64| field(&self).saturating_add(field(&other));
        Account {
            before_start: sum(|it| it.before_start),
            processed: sum(|it| it.processed),
            filtered: sum(|it| it.filtered),
            late: sum(|it| it.late),
            unreadable: sum(|it| it.unreadable),
            waiting: sum(|it| it.waiting),
            missed: sum(|it| it.missed),
            no_record: sum(|it| it.no_record),
            uncounted: sum(|it| it.uncounted),
            end_offset: sum(|it| it.end_offset),
        }
    }

    pub(crate) fn total<'a>(all: impl Iterator<Item = &'a Account>) -> Option<Account> {
        all.copied().reduce(Account::plus)
    }
}
