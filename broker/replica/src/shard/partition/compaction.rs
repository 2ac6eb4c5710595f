//! The shard's part in log compaction: it supplies the committed bounds, and swaps in the finished
//! segments. `cleaner` does the work.

use std::sync::Arc;

use streamgauge_process::logging;
use streamgauge_storage::StorageError;
use streamgauge_storage::log::Log;
use streamgauge_storage::log::compaction::{
    Bounds, CleanedSegment, Compaction, CompactionSettings, Swap,
};

use super::{Life, Partition};

impl Partition {
    pub fn begin_compaction(
        &self,
        settings: &CompactionSettings,
        now_ms: i64,
    ) -> Result<Option<Compaction>, StorageError> {
        let Life::Running(group) = &self.life else {
            return Ok(None);
        };
        let bounds = Bounds {
            offset_limit: self.view.last_stable_offset(),
            committed: group.committed(),
            producers: self.producers.last_batches(),
            deletions_to: group.compacted_by_all(),
            now_ms,
        };
        group.log().begin_compaction(settings, bounds)
    }

    pub fn swap_in(&mut self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        let Some(log) = self.log_mut() else {
            return Ok(Swap::Gone);
        };
        let swapped = log.swap_in(cleaned);
        if let Err(error) = &swapped
            && self.log().is_some_and(Log::has_failed)
        {
            self.fail(&error.to_string());
        }
        swapped
    }

    pub fn note_compaction(&mut self, up_to: i64) {
        let topic = Arc::clone(&self.topic);
        if let Some(log) = self.log_mut()
            && let Err(error) = log.note_compaction(up_to)
        {
            // Only log the error: at worst, the next compaction reads more than it needs.
            logging::warn!(%topic, %error, "how far the log is compacted could not be noted");
        }
    }
}
