//! The last part of a reset, which deletes earlier versions' results from the recomputed windows.
//!
//! Once the earlier versions have ended, the new one enters [`HandoverPhase::CatchUp`] again: it
//! reads to the end of its sources, and searches for the earlier versions' stale results. If it
//! finds any, it reports its offsets and enters [`HandoverPhase::Wait`], so that it writes nothing
//! while it deletes them.
//!
//! Results that would not simply replace the earlier ones go through a staging topic, as the rows
//! of a table do (`clearing.rs`). They are copied while the stale ones are deleted.

use serde::{Deserialize, Serialize};
use streamgauge_physical_plan::plan::Plan;

use super::cut::{common_start, resets_at_windows, windows_of};
use super::{Begin, HandoverPhase, Position, Version, Versions};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recomputation {
    /// True if windows are recomputed even if some of their records are missing.
    is_forced: bool,
    pub is_sweeping: bool,
    /// See [`Version::has_caught_up`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_caught_up: bool,
    /// See [`Version::moves_keys`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_keys: bool,
    /// See [`Version::stage_windows`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stages_windows: bool,
}

impl Recomputation {
    pub fn phase(self) -> HandoverPhase {
        if self.is_sweeping {
            HandoverPhase::Wait
        } else {
            HandoverPhase::CatchUp
        }
    }
}

impl Version {
    /// Makes a reset of windows start at a complete window, and delete the results that it does not
    /// replace. Does nothing for any other kind of version.
    pub fn replace_results(&mut self, plan: &Plan, is_forced: bool) {
        let recomputes = matches!(&self.begin, Begin::Reset(from) if *from != Position::Latest);
        if recomputes && !self.clears_topic() && !plan.writes_records() {
            self.recomputation = Some(Recomputation {
                is_forced,
                ..Recomputation::default()
            });
        }
    }

    /// Stages a reset's windows outside the derived topic until it has caught up, if readers would
    /// otherwise add them to the earlier ones, or mistake past windows for current ones. Returns
    /// true if staging is needed but `may_stage` is false.
    pub fn stage_windows(&mut self, plan: &Plan, has_changed_keys: bool, may_stage: bool) -> bool {
        let is_needed = !self.clears_topic() && (has_changed_keys || plan.keeps_latest_only());
        self.recomputation.as_mut().is_some_and(|it| {
            it.stages_windows = is_needed && may_stage;
            is_needed && !may_stage
        })
    }

    /// True until a reset has caught up, and has deleted the results that it does not replace.
    pub fn is_replacing_results(&self) -> bool {
        self.recomputation.is_some()
    }

    /// True if the reset also replaces the results of windows whose records are partly missing.
    pub fn replaces_by_parts(&self) -> bool {
        self.recomputation.is_some_and(|it| it.is_forced)
    }

    /// True while the version is paused to delete the stale results of earlier versions.
    pub fn is_sweeping(&self) -> bool {
        self.recomputation.is_some_and(|it| it.is_sweeping)
    }

    /// The start of the first window that begins after `missing_to_ms`, and so lacks no records. If
    /// possible, a window of the `earlier` plan starts at the same time. `None` for sessions.
    pub fn first_whole_window(earlier: &Plan, plan: &Plan, missing_to_ms: i64) -> Option<i64> {
        let earlier = if resets_at_windows(earlier) {
            earlier
        } else {
            plan
        };
        resets_at_windows(plan).then(|| {
            common_start(
                windows_of(earlier),
                windows_of(plan),
                missing_to_ms.saturating_add(1),
            )
        })
    }

    /// Leaves the windows that begin before this time to the earlier versions.
    pub fn skip_windows_before(&mut self, time_ms: i64) {
        self.from_ms = self.from_ms.max(Some(time_ms));
    }
}

impl Versions {
    /// The highest version number up to which all resets are complete.
    pub fn settled_number(&self) -> u32 {
        let front = self.front();
        front
            .number
            .saturating_sub(front.is_replacing_results().into())
    }
}
