//! Job versions: how a new declaration takes over when it cannot reuse the running job's state.
//!
//! Each version runs as a separate job, with its own internal topic and producer ids, and all write
//! to the same derived topic. The cluster's metadata holds the [`Versions`], a state machine that
//! assigns each version a [`HandoverPhase`], and advances when a version reports a [`Step`].
//!
//! **A change.** The old version pauses briefly and chooses the [`Cut`]: its offsets, and the first
//! window start after everything that it has read. Both versions continue from there. Each writes
//! its own windows, the new one only once the old one has *passed* the cut. When the old version's
//! windows are closed, both pause again and agree on the offsets up to which the old one reads. So
//! exactly one of them is responsible for each late record ([`Scope`]).
//!
//! **A reset.** The new version reads from an earlier [`Position`], while the old one keeps
//! running. It stays behind the old one, so its result is the last for each key. Once it has caught
//! up, the old version ends, and its stale results are deleted (`recomputation.rs`).
//!
//! **A reset of rows.** Both versions would write the same keys, in no defined order. So only one
//! of them writes to the derived topic at a time (`clearing.rs`).
//!
//! **Epochs.** A version's epoch increases whenever its phase or scope changes. Its internal log
//! records where each epoch begins, and merge skips the partials of earlier epochs. This fences a
//! broker that has not yet learned of a step.

mod clearing;
pub mod cut;
pub mod migration;
mod position;
mod recomputation;
#[cfg(test)]
mod tests;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::Upserts;

use crate::parallelism::{shares_partitions, with_layout_of};
pub use clearing::Clearing;
pub use cut::{Cut, Offsets, Standing, cut, flow_reach_ms, is_cut_by_time};
pub use migration::Migration;
pub use position::{Position, Reset};

pub use streamgauge_physical_plan::scope::{Bounds, Scope};

/// The most versions of a job that run side by side.
pub const VERSIONS_MAX: usize = 8;

/// The most past resets that are stored. Beyond that, the oldest is merged into the next one.
const RESETS_MAX: usize = 8;

/// The active versions of a job, and the state machine of the handovers between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The versions, oldest first. Never empty.
    list: Vec<Version>,
    /// The highest version number so far. Numbers are never reused, since they name internal
    /// topics.
    last_number: u32,
    /// True if the job has been reset, so that results may have been replaced long after their
    /// time.
    pub has_recomputed: bool,
    /// True if versions have had different groups or windows. In that case, resets from before
    /// `metadata.version` 33 left the earlier versions' results beside their own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_changed_keys: bool,
    /// Past resets, as the version number and the time from which it recomputed. Both ascend.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    resets: Vec<(u32, i64)>,
    /// See [`Versions::had_several_writers`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_several_writers: bool,
    /// See [`Versions::spreads_keys`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_grown: bool,
    /// See [`Versions::knows_sources`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    knows_sources: bool,
}

/// One version of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub number: u32,
    pub declaration: StoredJob,
    /// The number of partitions of the derived topic to which the version writes.
    pub partitions: i32,
    /// The first of the version's producer ids. `None` for a first version that uses the topic's.
    pub producer_id: Option<i64>,
    pub epoch: u64,
    pub begin: Begin,
    /// The offsets that `latest` resolved to when the version was declared. Topics and partitions
    /// that are missing here were created later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<Offsets>,
    /// When the version was declared. Set only for alert rules and for resets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<Declared>,
    /// The end offsets of the job's upstream topics when it was declared, if it has history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_ends: Option<Offsets>,
    /// For a reset: the event time up to which the earlier versions wrote results. Later incidents
    /// do not count as history, since no notification has been sent for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_to_ms: Option<i64>,
    /// The cut at which the next version takes over.
    pub end: Option<Cut>,
    /// Set if the version reads its source as upserts, to apply revised results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revisions: Option<Revisions>,
    #[serde(flatten)]
    clearing: Clearing,
    /// True for a reset of windows whose source has replaced all its rows. Every window is then
    /// complete, although the source's log does not begin at offset 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_all_windows: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recomputation: Option<recomputation::Recomputation>,
    /// The version has no windows that begin before this time.
    from_ms: Option<i64>,
    stage: Stage,
    earlier: Vec<Earlier>,
}

/// When a version was declared, which separates incidents in stored records from new incidents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared {
    pub at_ms: i64,
    /// False if all upstream topics of the job were empty at that time.
    pub has_history: bool,
}

/// How a version reads a source with upserts. This is stored instead of derived, because the
/// meaning of the version's state depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revisions {
    pub upserts: Upserts,
    /// The version number of the upstream aggregation when this version was added. An upstream
    /// reset with a higher number makes this version's results outdated.
    pub origin_version: u32,
}

/// Where in its sources a version starts to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Begin {
    /// At the position that the declaration specifies.
    Declared,
    /// At a cut that the previous version has not chosen yet.
    Pending,
    Cut(Cut),
    Reset(Position),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Stage {
    Running,
    /// The version has passed its cut, and only revises its existing results.
    Passed,
    /// The version's windows accept no more records.
    Closed,
    /// The version is paused at these offsets, and waits for the offsets of its successor (the
    /// heir).
    Standing(Offsets),
    /// The version reads up to these offsets.
    Finishing(Offsets),
    Ending,
}

/// An earlier version that is still responsible for the late records in its time range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    number: u32,
    times: Range<i64>,
    /// The offsets up to which that version reads. `None` until the two versions have agreed on
    /// them.
    reads_to: Option<Offsets>,
}

/// What a version must do next in a handover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "a job has few versions")]
pub enum HandoverPhase {
    /// Run normally, with nothing to report.
    Run,
    /// Run behind the earlier versions, and report on catching up with them.
    CatchUp,
    /// Pause, and report the cut for the handover to this declaration.
    NameCut(StoredJob),
    /// Run, and report when the next version's first result is due.
    Pass,
    /// Run, and report when all windows are closed.
    Close,
    /// Pause, and report the current source offsets.
    NameOffsets,
    /// Pause until the phase changes.
    Wait,
    /// Read up to [`Scope::reads_to`], and report when done.
    Finish,
    /// Stop reading, and report when all outputs are written.
    End,
}

impl HandoverPhase {
    pub fn reads(&self) -> bool {
        !matches!(
            self,
            HandoverPhase::NameCut(_)
                | HandoverPhase::NameOffsets
                | HandoverPhase::Wait
                | HandoverPhase::End
        )
    }
}

/// A restriction that keeps a version's results from overtaking those of earlier versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gate {
    Open,
    /// The version reads nothing.
    Shut,
    /// The version's watermark must stay before this time.
    Before(i64),
    /// The version may write only what the versions with these numbers will not write again.
    Behind(Vec<u32>),
}

/// What a version reports to the controller, usually on completing its phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Done,
    Cut(Cut),
    Offsets(Offsets),
    /// The version cannot run, so later versions must not wait for it.
    GiveUp,
    /// The source has changed, so the controller must add a new version of the same declaration. It
    /// starts at `from`, or at a cut if that is `None`.
    Replan {
        revisions: Revisions,
        from: Option<Position>,
    },
    /// Asks the controller to rebind the job. A job that has not started is bound to a source that
    /// was created after it. Any other moves to the current planner, by its [`Migration`].
    Rebind,
    /// Asks the controller to add these topics, which the job's patterns match but it does not
    /// read.
    Discover(Vec<String>),
}

impl Version {
    pub fn new(
        declaration: impl Into<StoredJob>,
        partitions: i32,
        producer_id: Option<i64>,
        begin: Begin,
    ) -> Version {
        Version {
            number: 1,
            declaration: declaration.into(),
            partitions,
            producer_id,
            epoch: 0,
            begin,
            latest: None,
            declared: None,
            history_ends: None,
            written_to_ms: None,
            end: None,
            revisions: None,
            clearing: Clearing::None,
            replaces_all_windows: false,
            recomputation: None,
            from_ms: None,
            stage: Stage::Running,
            earlier: Vec::new(),
        }
    }

    /// The time at which the version was declared, if its sources already had records then.
    pub fn history_to_ms(&self) -> Option<i64> {
        self.declared.filter(|it| it.has_history).map(|it| it.at_ms)
    }

    /// The event time up to which this version treats incidents as history, if it has any history.
    pub fn past_to_ms(&self) -> Option<i64> {
        let to_ms = self.history_to_ms()?;
        Some(self.written_to_ms.map_or(to_ms, |it| it.min(to_ms)))
    }

    /// True if the topic may have results of declarations or sources that are no longer known.
    pub fn keeps_earlier_results(&self) -> bool {
        self.number > 1 && !self.clears_topic() && !self.replaces_all_windows
    }

    pub fn upserts(&self) -> Option<Upserts> {
        self.revisions.map(|revisions| revisions.upserts)
    }

    /// The event-time range that belongs to this version, between its two cuts.
    pub fn times(&self) -> Range<i64> {
        let until = self.end.as_ref().and_then(|cut| cut.time_ms);
        self.from_ms.unwrap_or(i64::MIN)..until.unwrap_or(i64::MAX)
    }

    /// True if later versions need not hold back their results for this one.
    fn has_passed(&self) -> bool {
        let is_cut_by_time = self.end.as_ref().is_some_and(|cut| cut.time_ms.is_some());
        is_cut_by_time && !matches!(self.stage, Stage::Running | Stage::Ending)
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.epoch += 1;
    }

    /// The version's share of the job's work. `topic_ids` are the ids of the plan's inputs. For
    /// `history_to`, see [`Scope::history_to`].
    pub fn scope(&self, plan: &Plan, topic_ids: &[String], history_to: Bounds) -> Scope {
        let times = self.times();
        let ends = |offsets: &Offsets| offsets.of_inputs(topic_ids, Some(&Vec::new()));
        let earlier = self.earlier.iter().map(|earlier| {
            let reads_to = earlier.reads_to.as_ref().map(ends);
            (earlier.times.clone(), reads_to.unwrap_or_default())
        });
        let read_again = match &self.begin {
            Begin::Cut(cut) if cut.time_ms.is_some() && plan.look_back_ms() > 0 => {
                Some((0..0, cut.offsets.of_inputs(topic_ids, None)))
            }
            _ => None,
        };
        Scope {
            last_end_ms: match times.end {
                i64::MAX => i64::MAX,
                until if times.is_empty() => until,
                until => cut::last_end_before(&plan.window, until),
            },
            times,
            reads_to: match &self.stage {
                Stage::Finishing(offsets) => ends(offsets),
                _ => Bounds::default(),
            },
            // A record that only the next version can decode is in no result before the cut.
            answers_to: self
                .end
                .as_ref()
                .filter(|cut| !cut.is_new_stream || self.stage != Stage::Running)
                .map(|cut| cut.offsets.of_inputs(topic_ids, None))
                .unwrap_or_default(),
            history_to,
            earlier: earlier.chain(read_again).collect(),
        }
    }
}

impl Versions {
    /// The `Versions` of a job that is still at its first version.
    pub fn first(declaration: impl Into<StoredJob>, partitions: i32) -> Versions {
        Versions::of(Version::new(declaration, partitions, None, Begin::Declared))
    }

    /// The `Versions` of a job whose first version is `first`.
    pub fn of(first: Version) -> Versions {
        Versions {
            list: vec![first],
            last_number: 1,
            has_recomputed: false,
            has_changed_keys: false,
            resets: Vec::new(),
            had_several_writers: false,
            has_grown: false,
            knows_sources: false,
        }
    }

    pub fn all(&self) -> &[Version] {
        &self.list
    }

    pub fn get(&self, number: u32) -> Option<&Version> {
        self.list.iter().find(|version| version.number == number)
    }

    /// True if version `number` is the only active one, and did not take over at a cut.
    pub fn is_only(&self, number: u32) -> bool {
        matches!(&self.list[..], [only] if only.number == number && !matches!(only.begin, Begin::Cut(_)))
    }

    /// True if several tasks of an earlier version wrote to the same derived partition. Their
    /// results remain there, and are not ordered by time.
    pub fn had_several_writers(&self) -> bool {
        self.had_several_writers
    }

    /// True if a key may lie in another partition than a version with `partitions` partitions would
    /// use.
    pub fn spreads_keys(&self, partitions: i32) -> bool {
        self.has_grown || self.list.iter().any(|it| it.partitions != partitions)
    }

    /// False if results may stem from records that the sources no longer have, and the metadata
    /// does not record which. Earlier releases did not record a change of sources.
    pub fn knows_sources(&self) -> bool {
        self.knows_sources || self.last_number == 1
    }

    /// Records that a source was recomputed from fewer records than this job's results reflect.
    pub fn forget_sources(&mut self) {
        self.knows_sources = false;
    }

    pub fn newest_mut(&mut self) -> Option<&mut Version> {
        self.list.last_mut()
    }

    /// The version that writes the newest results.
    pub fn front(&self) -> &Version {
        let mut list = self.list.iter();
        let front = list.find(|version| !version.has_passed() && version.stage != Stage::Ending);
        front.unwrap_or(&self.list[0])
    }

    /// Makes the declarations serialize as structured records, instead of texts with comments.
    pub fn store_as_records(&mut self) {
        for version in &mut self.list {
            version.declaration.is_record = true;
        }
    }

    /// Replaces the newest version's declaration with one that is compatible with its state.
    pub fn amend(&mut self, declaration: StoredJob) {
        if let Some(newest) = self.list.last_mut() {
            newest.declaration = declaration;
        }
    }

    /// Replaces the newest version's declaration with one for which it [converts](crate::in_place)
    /// its state.
    pub fn change_in_place(&mut self, declaration: StoredJob) {
        if let Some(newest) = self.list.last_mut() {
            newest.declaration = declaration;
            newest.epoch += 1;
        }
    }

    /// If the newest version is a reset, records it for the downstream jobs that read its results.
    pub fn note_reset(&mut self) {
        let Some(newest) = self.list.last() else {
            return;
        };
        let from_ms = match newest.begin {
            Begin::Reset(Position::Latest) | Begin::Declared | Begin::Pending | Begin::Cut(_) => {
                return;
            }
            Begin::Reset(Position::Time(time_ms)) => time_ms,
            Begin::Reset(_) => i64::MIN,
        };
        // Drop the earlier resets that this one covers: a job that missed them has missed this one
        // too.
        self.resets.retain(|(_, earlier_ms)| *earlier_ms < from_ms);
        self.resets.push((newest.number, from_ms));
        if self.resets.len() > RESETS_MAX {
            self.resets[1].1 = self.resets[0].1;
            self.resets.remove(0);
        }
    }

    /// The earliest time from which a completed reset after version `number` has recomputed
    /// results.
    pub fn recomputed_since(&self, number: u32) -> Option<i64> {
        let done = number + 1..=self.settled_number();
        let mut resets = self.resets.iter();
        resets
            .find(|(reset, _)| done.contains(reset))
            .map(|(_, from_ms)| *from_ms)
    }

    /// Drops all versions but the newest. The dropped versions must never have run.
    pub fn forget_earlier(&mut self) {
        self.list.drain(..self.list.len() - 1);
        (self.has_recomputed, self.has_changed_keys) = (false, false);
        self.resets.clear();
        self.list[0].set_clearing(Clearing::None);
        self.knows_sources = true;
        (self.had_several_writers, self.has_grown) = (false, false);
        if self.list[0].begin == Begin::Pending {
            self.list[0].begin = Begin::Declared;
        }
    }

    /// Describes for users what a version is doing. `None` if it is running normally.
    pub fn describe(&self, number: u32) -> Option<String> {
        let version = self.get(number)?;
        let until = timestamp_text(version.times().end);
        let is_moved = |old: &Version| {
            old.number + 1 == number
                && old.declaration.state_format.is_legacy()
                && with_layout_of(
                    &version.declaration,
                    &version.declaration.state_format.apply_to(&old.declaration),
                ) == version.declaration
        };
        let cause = match self.list.iter().any(is_moved) {
            true => ", to move the job to the current planner",
            false => "",
        };
        Some(match (self.phase(number), &version.begin, self.gate(number)) {
            (HandoverPhase::NameCut(_), ..) => {
                "determines the point at which the next version takes over".to_owned()
            }
            (HandoverPhase::Pass, ..) => format!("writes the results that begin before {until}"),
            (HandoverPhase::Close, ..) => {
                format!("reads the last records for the results that begin before {until}")
            }
            (phase, ..) if phase == HandoverPhase::End || version.end.is_some() => {
                "ends".to_owned()
            }
            (_, Begin::Reset(from), _) if version.is_staging() => format!("recomputes from {from}, and replaces the earlier results once it has caught up"),
            (_, Begin::Reset(from), Gate::Open) if version.is_rewriting_log() => format!("recomputes all rows from {from}"),
            (_, _, Gate::Open) if version.is_replacing_results() => "deletes the results of earlier versions that it has not replaced".to_owned(),
            (_, _, Gate::Open) => return None,
            (_, Begin::Reset(from), _) if version.clears_topic() => format!("deletes all rows once the previous version has ended, and recomputes them from {from}"),
            (_, Begin::Reset(from), _) => format!("recomputes from {from}, and takes over once it has caught up"),
            (_, _, Gate::Before(_)) => format!("takes over with the results that begin at {}{cause}", timestamp_text(version.times().start)),
            _ => "waits until the previous version hands over; if that one cannot, replace it with job reset".to_owned(),
        })
    }

    /// Adds a new version. `plan` is `None` for alert rules.
    pub fn add(&mut self, mut new: Version, plan: Option<&Plan>) -> Result<(), String> {
        let is_reset = matches!(new.begin, Begin::Reset(_));
        // Resets get twice the limit, since a reset is how a user replaces versions that are stuck.
        if self.list.len() >= VERSIONS_MAX * if is_reset { 2 } else { 1 } {
            return Err(format!(
                "{} earlier versions of the job have not ended; help: wait for that, or replace them with apply --from",
                self.list.len()
            ));
        }
        self.list.retain(|old| old.begin != Begin::Pending);
        let has_earlier = self.list.len() > 1;
        if let Some(newest) = self.list.last_mut() {
            newest.epoch += 1;
            if has_earlier && matches!(newest.begin, Begin::Reset(_)) {
                // End the reset in progress. It starts again with the new declaration.
                newest.enter(Stage::Ending);
                if !is_reset {
                    new.begin = newest.begin.clone();
                }
            }
        }
        if new.clears_topic() && !new.is_staging() {
            self.end_before(self.list.len());
        }
        if let Begin::Reset(Position::Time(time_ms)) = new.begin
            && let Some(plan) = plan.filter(|plan| cut::resets_at_windows(plan))
        {
            new.from_ms = Some(
                cut::windows_of(plan)
                    .pane_at(time_ms)
                    .map_or(time_ms, |pane| pane.first.start()),
            );
        }
        self.has_recomputed |= is_reset;
        self.has_grown = self.spreads_keys(new.partitions) && !new.deletes_records();
        self.knows_sources = self.knows_sources() || new.clears_topic();
        let mut earlier = self.list.iter();
        self.had_several_writers |= earlier.any(|old| shares_partitions(&old.declaration));
        self.last_number += 1;
        new.number = self.last_number;
        new.epoch = 1;
        self.list.push(new);
        Ok(())
    }

    /// Ends all versions but the newest at once.
    pub fn end_earlier(&mut self) {
        self.end_before(self.list.len().saturating_sub(1));
    }

    fn end_before(&mut self, at: usize) {
        let earlier = self.list.iter_mut().take(at);
        for old in earlier.filter(|old| old.stage != Stage::Ending) {
            old.enter(Stage::Ending);
        }
    }

    pub fn phase(&self, number: u32) -> HandoverPhase {
        let Some(at) = self.index(number) else {
            return HandoverPhase::Wait;
        };
        let version = &self.list[at];
        let pending = self
            .list
            .get(at + 1)
            .filter(|next| next.begin == Begin::Pending);
        if let (Stage::Running, Some(it)) = (&version.stage, version.recomputation)
            && (at == 0 || version.is_staging() && !version.has_caught_up())
        {
            return it.phase();
        }
        match &version.stage {
            Stage::Running if version.begin == Begin::Pending => HandoverPhase::Wait,
            Stage::Running if version.end.is_some() => HandoverPhase::Pass,
            Stage::Running
                if self.heir() == Some(at)
                    && self
                        .list
                        .iter()
                        .any(|old| matches!(old.stage, Stage::Standing(_))) =>
            {
                HandoverPhase::NameOffsets
            }
            Stage::Running => match (pending, self.gate(number)) {
                (Some(next), _) => HandoverPhase::NameCut(next.declaration.clone()),
                (None, Gate::Behind(_)) => HandoverPhase::CatchUp,
                (None, _) => HandoverPhase::Run,
            },
            Stage::Passed => HandoverPhase::Close,
            Stage::Closed => HandoverPhase::NameOffsets,
            Stage::Standing(_) => HandoverPhase::Wait,
            Stage::Finishing(_) => HandoverPhase::Finish,
            Stage::Ending => HandoverPhase::End,
        }
    }

    pub fn gate(&self, number: u32) -> Gate {
        let Some(at) = self.index(number) else {
            return Gate::Shut;
        };
        let earlier = &self.list[..at];
        match &self.list[at].begin {
            _ if earlier.is_empty() || self.list[at].is_staging() => Gate::Open,
            Begin::Reset(_) if earlier.iter().any(|old| old.stage == Stage::Ending) => Gate::Shut,
            Begin::Reset(_) => Gate::Behind(earlier.iter().map(|old| old.number).collect()),
            _ if earlier.iter().all(Version::has_passed) => Gate::Open,
            // A version without windows of its own has no results to hold back.
            _ if self.list[at].times().is_empty() => Gate::Open,
            Begin::Cut(cut) if cut.time_ms.is_some() => Gate::Before(cut.first_result_ms),
            _ => Gate::Shut,
        }
    }

    /// Applies a version's report to the state machine. Returns false if the report is outdated.
    pub fn step(&mut self, number: u32, epoch: u64, step: Step) -> bool {
        let Some(at) = self
            .index(number)
            .filter(|at| self.list[*at].epoch == epoch)
        else {
            return false;
        };
        let before = self.clone();
        match (self.phase(number), step) {
            (HandoverPhase::CatchUp, Step::Done) if self.list[at].is_staging() => {
                self.list[at].note_caught_up();
                self.end_before(at);
            }
            (
                HandoverPhase::CatchUp | HandoverPhase::Wait,
                step @ (Step::Done | Step::Offsets(_)),
            ) if at == 0 && self.list[at].is_replacing_results() => {
                let left = &mut self.list[at].recomputation;
                left.take_if(|_| step == Step::Done);
                left.iter_mut().for_each(|it| it.is_sweeping = true);
            }
            (HandoverPhase::NameCut(_), Step::Cut(cut)) => self.cut(at, cut),
            (HandoverPhase::Pass, Step::Done) => self.list[at].enter(Stage::Passed),
            (HandoverPhase::Close, Step::Done) => self.list[at].enter(Stage::Closed),
            (HandoverPhase::NameOffsets, Step::Offsets(offsets)) => match self.list[at].stage {
                Stage::Closed => self.list[at].enter(Stage::Standing(offsets)),
                _ => self.inherit(at, &offsets),
            },
            (HandoverPhase::Finish, Step::Done) if !self.list[at].has_passed() => {
                self.list[at].enter(Stage::Ending)
            }
            (HandoverPhase::Finish | HandoverPhase::End, Step::Done) => drop(self.list.remove(at)),
            (HandoverPhase::CatchUp, Step::Done) => self.end_before(at),
            (_, Step::GiveUp) if at + 1 < self.list.len() => self.give_up(at),
            _ => return false,
        }
        for at in 0..self.list.len() {
            let number = self.list[at].number;
            self.list[at].epoch += u64::from(self.phase(number) != before.phase(number));
        }
        true
    }

    fn index(&self, number: u32) -> Option<usize> {
        self.list
            .iter()
            .position(|version| version.number == number)
    }

    /// The index of the version that takes over the late records once an earlier version has ended.
    fn heir(&self) -> Option<usize> {
        self.list
            .iter()
            .position(|version| version.end.is_none() && version.stage == Stage::Running)
    }

    fn cut(&mut self, at: usize, cut: Cut) {
        let old = &mut self.list[at];
        old.end = Some(cut.clone());
        let mut earlier = old.earlier.clone();
        earlier.retain(|earlier| {
            earlier
                .reads_to
                .clone()
                .is_none_or(|reads_to| reads_to.max(&cut.offsets) != cut.offsets)
        });
        if cut.time_ms.is_none() || old.times().is_empty() {
            old.enter(Stage::Finishing(cut.offsets.clone()));
        } else {
            earlier.push(Earlier {
                number: old.number,
                times: old.times(),
                reads_to: None,
            });
        }
        let new = &mut self.list[at + 1];
        new.from_ms = cut.time_ms;
        new.begin = Begin::Cut(cut);
        new.earlier = earlier;
    }

    /// Lets each paused version finish, at its own offsets or the heir's, whichever are higher.
    fn inherit(&mut self, heir: usize, of_heir: &Offsets) {
        for at in 0..heir {
            if let Stage::Standing(offsets) = &self.list[at].stage {
                let reads_to = offsets.clone().max(of_heir);
                self.list[at].enter(Stage::Finishing(reads_to.clone()));
                self.tell_heir(self.list[at].number, &reads_to);
            }
        }
    }

    fn tell_heir(&mut self, number: u32, reads_to: &Offsets) {
        if let Some(heir) = self.heir().map(|at| &mut self.list[at]) {
            for earlier in heir
                .earlier
                .iter_mut()
                .filter(|earlier| earlier.number == number)
            {
                earlier.reads_to = Some(reads_to.clone());
                heir.epoch += 1;
            }
        }
    }

    fn give_up(&mut self, at: usize) {
        let old = self.list.remove(at);
        let next = &mut self.list[at];
        if next.begin == Begin::Pending {
            next.begin = match old.begin {
                Begin::Cut(cut) => Begin::Cut(cut),
                _ => Begin::Declared,
            };
            next.from_ms = old.from_ms;
            next.earlier = old.earlier;
        }
        self.tell_heir(old.number, &Offsets::default());
    }
}
