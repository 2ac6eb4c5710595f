//! When a log has expired deletions. A log without new records has no other reason for a
//! compaction.

use std::sync::{MutexGuard, PoisonError};

use crate::log::{LogReader, Shared};

/// What the last compaction has left. It is not stored.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::log) enum Deletions {
    /// There has been no compaction since the log was opened.
    #[default]
    Unknown,
    None,
    /// All may go at this time.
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
    /// Whether the compacted part of the log may have deletions that have all expired. If an
    /// earlier process has compacted it, they are taken to expire `retention_ms` after the first
    /// call, so that a restart does not rewrite every log at once.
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
