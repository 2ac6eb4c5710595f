//! Tracks when a log's tombstones expire, which triggers compaction even without new records.

use std::sync::{MutexGuard, PoisonError};

use crate::log::{LogReader, Shared};

/// The tombstones that the last compaction retained. Kept only in memory.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::log) enum Deletions {
    /// There has been no compaction since the log was opened.
    #[default]
    Unknown,
    None,
    /// All retained tombstones have expired at this time.
    ExpireAt(i64),
}

impl Shared {
    pub(super) fn deletions(&self) -> MutexGuard<'_, Deletions> {
        self.deletions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogReader {
    /// Whether the compacted part of the log may contain tombstones, all of them expired. If it was
    /// compacted before a restart, they are assumed to expire `retention_ms` after the first call,
    /// so that a restart does not rewrite every log at once.
    pub fn has_expired_deletions(&self, retention_ms: i64, now_ms: i64) -> bool {
        let mut deletions = self.shared.deletions();
        if matches!(*deletions, Deletions::Unknown) && self.compacted_to() > self.log_start_offset()
        {
            *deletions = Deletions::ExpireAt(now_ms.saturating_add(retention_ms));
        }
        matches!(*deletions, Deletions::ExpireAt(at_ms) if at_ms <= now_ms)
            && self.compacted_to() > self.log_start_offset()
    }
}
