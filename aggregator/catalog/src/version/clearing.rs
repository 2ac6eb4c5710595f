//! How a reset of a job that writes rows deletes the rows of its earlier versions.
//!
//! A table is recomputed into a *staging topic*, while the old version keeps writing:
//!
//! 1. [`HandoverPhase::CatchUp`](super::HandoverPhase): the new version reads to the end of its
//!    sources. The old one then ends.
//! 2. The same phase once more, so that no row is older than the last one of the old version.
//! 3. [`HandoverPhase::Wait`](super::HandoverPhase): it copies the last row of each key to the
//!    derived topic, and deletes the other keys there. From the next epoch on, it writes to the
//!    derived topic itself.
//!
//! For any other rows, the old version ends first, and the new one deletes them before it starts to
//! read.

use serde::{Deserialize, Serialize};

use super::recomputation::Recomputation;
use super::{Begin, Position, Version, Versions};
use crate::catalogue;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Flags", into = "Flags")]
pub enum Clearing {
    None,
    /// Each key gets a tombstone.
    Tombstones,
    /// The log start offset is advanced past the rows, since no tombstone can delete them.
    LogStart,
    /// The rows of the staging topic replace the earlier rows.
    Staged,
}

/// The serialized form of `Clearing`. Earlier releases have only `clears_topic`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Flags {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    clears_topic: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deletes_records: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stages_rows: bool,
}

impl From<Flags> for Clearing {
    fn from(flags: Flags) -> Clearing {
        match (flags.clears_topic, flags.deletes_records, flags.stages_rows) {
            (false, ..) => Clearing::None,
            (true, true, _) => Clearing::LogStart,
            (true, false, true) => Clearing::Staged,
            (true, false, false) => Clearing::Tombstones,
        }
    }
}

impl From<Clearing> for Flags {
    fn from(clearing: Clearing) -> Flags {
        Flags {
            clears_topic: clearing != Clearing::None,
            deletes_records: clearing == Clearing::LogStart,
            stages_rows: clearing == Clearing::Staged,
        }
    }
}

impl Version {
    pub fn clearing(&self) -> Clearing {
        self.clearing
    }

    pub fn clears_topic(&self) -> bool {
        self.clearing != Clearing::None
    }

    pub fn deletes_records(&self) -> bool {
        self.clearing == Clearing::LogStart
    }

    /// Sets how the earlier rows are deleted. Call this before the version is added.
    pub fn set_clearing(&mut self, clearing: Clearing) {
        self.clearing = clearing;
        let reports_end = matches!(clearing, Clearing::LogStart | Clearing::Staged);
        self.recomputation = reports_end.then(Recomputation::default);
    }

    /// Chooses [`Clearing::Staged`] if a table is recomputed, and tombstones otherwise.
    pub fn clear_keys(&mut self, earlier: &Versions) {
        let is_table =
            |it: &Version| catalogue::plan(&it.declaration).is_some_and(|it| it.maintains_table());
        let may_stage = self.begin != Begin::Reset(Position::Latest)
            && is_table(self)
            && earlier.all().iter().all(is_table);
        self.set_clearing(match may_stage {
            true => Clearing::Staged,
            false => Clearing::Tombstones,
        });
        let mut earlier = earlier.all().iter();
        let moves_keys = earlier.any(|it| it.partitions != self.partitions || it.moves_keys());
        if let Some(recomputation) = &mut self.recomputation {
            recomputation.moves_keys = moves_keys;
        }
    }

    /// True while the version's results go to its staging topic.
    pub fn is_staging(&self) -> bool {
        (self.recomputation)
            .is_some_and(|it| it.stages_windows || self.clearing == Clearing::Staged)
    }

    /// True until a version that [deletes records](Version::deletes_records) has caught up.
    pub fn is_rewriting_log(&self) -> bool {
        self.deletes_records() && self.is_replacing_results()
    }

    /// True if a staging version has read to the end of its sources once.
    pub fn has_caught_up(&self) -> bool {
        self.recomputation.is_some_and(|it| it.has_caught_up)
    }

    /// True if the staged row of a key may be in another partition than the row that it replaces.
    pub fn moves_keys(&self) -> bool {
        self.recomputation.is_some_and(|it| it.moves_keys)
    }

    /// Records that the version has caught up. The new epoch restarts it, so that it writes the
    /// rows that it has held back.
    pub(super) fn note_caught_up(&mut self) {
        if let Some(recomputation) = &mut self.recomputation {
            recomputation.has_caught_up = true;
        }
        self.epoch += 1;
    }
}
