//! Tracks groups whose records arrive but are lost: late, unreadable or ahead of the clock.
//!
//! The runtime publishes these groups before each flush, and downstream jobs inherit them together
//! with this job's time. So alert rules learn of a loss before they evaluate the window that it
//! left empty. The rules store the losses in their own batches; nothing here needs to survive a
//! restart.
//!
//! The sender of an unparsable record is identified by its key, or else by the first words of its
//! value, ignoring numbers. Records with ever-changing keys or words can therefore fill the sender
//! table. A higher loss rate is not taken as evidence of another sender, since noise and backlogs
//! would then keep the alerts of stopped groups active.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::{LossMark, Partial, PartialBatch, decode_partial};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::blindness::{Cause, SLACK_MS, Streak};
use streamgauge_protocol::batch::RecordRef;

use super::Combiner;

/// The most groups tracked. Losses of additional or oversized groups count as unattributed.
const GROUPS_MAX: usize = 1_000;
const GROUP_BYTES_MAX: usize = 512;
const UNATTRIBUTED_MAX: usize = 16;
const SENDERS_MAX: usize = 64;
const SENDER_WORDS_MAX: usize = 32;
/// How long a group must lose every record to be blind. Also the longest gap between its losses.
const BLIND_MS: i64 = Cause::LostGroup.threshold().over_ms;
/// A streak of losses expires after this time plus two window steps without a loss.
const STREAK_GAP_MS: i64 = 300_000;
/// Rows whose pane is further ahead of the clock than this count as lost.
const AHEAD_MS_MAX: i64 = 300_000;

/// A group with lost records, as published to downstream jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostGroup {
    /// The group's columns as a JSON object. `None` for records whose group is unknown.
    columns: Option<String>,
    /// True if this entry covers one sender's records of unknown group; see [`sender_of`].
    #[serde(default)]
    is_sender: bool,
    /// The job's event time at the first loss. `to_ms` is the time of the last loss.
    from_ms: i64,
    to_ms: i64,
}

/// A group that has lost every record for at least `BLIND_MS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlindGroup {
    /// The group's columns as a JSON object.
    pub columns: String,
    pub late: u64,
    /// The number of unreadable records, including those too far ahead of the clock.
    pub unreadable: u64,
}

#[derive(Debug)]
struct Losses {
    group: LostGroup,
    /// The consecutive losses since the group's last row, timed by the broker's clock.
    streak: Streak,
    /// The number of late records in `streak`.
    late: u64,
}

#[derive(Debug, Default)]
pub(super) struct LostGroups {
    /// The wall-clock time at which tracking began. `None` if tracking is off.
    since_ms: Option<i64>,
    by_group: BTreeMap<Vec<u8>, Losses>,
    unattributed: Option<Losses>,
    /// The unattributed losses split by sender, so that one sender's losses do not hide another's.
    by_sender: BTreeMap<u64, Losses>,
    /// The event time at which the job resumed after its restart.
    resumed_at_ms: Option<i64>,
    /// An open-ended loss that is assumed after a restart. See [`Combiner::assume_earlier_losses`].
    assumed: Option<LostGroup>,
    /// The lost groups inherited from upstream jobs, keyed by input.
    inherited: BTreeMap<usize, Vec<LostGroup>>,
    /// In a job with alert rules: the losses to attach to its batches.
    pub mark: Option<LossMark>,
}

/// A record that was lost instead of contributing to a result row.
#[derive(Clone, Copy)]
pub(super) struct Lost<'g> {
    /// `None` for a row that is only slightly ahead of the clock, and does not count as a failure.
    pub cause: Option<Loss>,
    /// The record's source partition and encoded group, if the group is known.
    pub group: Option<(i32, &'g [u8])>,
    pub sender: Option<u64>,
    /// The newest event time of the job.
    pub time_ms: i64,
    pub now_ms: i64,
}

/// Identifies the sender of an unparsable record by a hash of its key, or else of the words in its
/// value. Numbers and times are ignored, since they change from record to record.
pub(super) fn sender_of(record: &RecordRef<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    match record.key.filter(|it| !it.is_empty()) {
        Some(key) => key.hash(&mut hasher),
        None => {
            let value = record.value.unwrap_or_default();
            let words = value.split(|it| !it.is_ascii_alphanumeric() && !b"-_.".contains(it));
            words
                .filter(|it| it.first().is_some_and(u8::is_ascii_alphabetic))
                .take(SENDER_WORDS_MAX)
                .for_each(|it| it.hash(&mut hasher));
        }
    }
    hasher.finish()
}

impl Losses {
    fn add(&mut self, lost: Lost<'_>, step_ms: i64) {
        self.streak.fail(lost.cause.is_some().into(), lost.now_ms);
        self.late += u64::from(matches!(lost.cause, Some(Loss::Late)));
        // For a live stream, extend the loss to the clock time: if all records are lost, event time
        // stalls and windows end by the clock.
        let is_live = self.streak.duration_ms() >= SLACK_MS
            || lost.now_ms.saturating_sub(lost.time_ms) <= step_ms.saturating_mul(2) + SLACK_MS;
        let clock_ms = if is_live { lost.now_ms } else { i64::MIN };
        self.group.to_ms = self.group.to_ms.max(lost.time_ms).max(clock_ms);
    }
}

impl Combiner {
    /// Enables the tracking of lost groups, or in a job with alert rules, the loss mark.
    pub fn track_losses(&mut self, now_ms: i64) {
        match self.job.rules.as_ref() {
            Some(_) => _ = self.lost.mark.get_or_insert_default(),
            None => _ = self.lost.since_ms.get_or_insert(now_ms),
        }
    }

    /// Records that merge has just lost records, as a loss without a known group.
    pub fn note_lost_in_merge(&mut self, now_ms: i64) {
        let (cause, time_ms) = (Some(Loss::Unreadable), self.newest_of_all_ms());
        self.note_lost(Lost {
            cause,
            group: None,
            sender: None,
            time_ms,
            now_ms,
        });
    }

    /// While `is_assumed`, publishes an open-ended loss, so that groups that were blind before the
    /// job's restart stay blind.
    pub fn assume_earlier_losses(&mut self, is_assumed: bool, now_ms: i64) {
        let time_ms = self.internal_watermark_max.min(now_ms);
        let from_ms = *self.lost.resumed_at_ms.get_or_insert(time_ms);
        self.lost.assumed = (is_assumed && from_ms > WATERMARK_MIN).then_some(LostGroup {
            columns: None,
            is_sender: false,
            from_ms,
            to_ms: LossMark::END_UNKNOWN,
        });
    }

    /// The job's own lost groups, followed by those inherited from upstream jobs.
    pub fn lost_groups(&self) -> Vec<&LostGroup> {
        let own = self
            .lost
            .unattributed
            .iter()
            .chain(self.lost.by_sender.values())
            .chain(self.lost.by_group.values());
        let all = own
            .map(|it| &it.group)
            .chain(&self.lost.assumed)
            .chain(self.lost.inherited.values().flatten());
        all.take(2 * GROUPS_MAX).collect()
    }

    /// The groups that are currently blind. `None` if there are none so far, but tracking began too
    /// recently to rule out a group that was already blind.
    pub fn blind_groups(&self, now_ms: i64) -> Option<Vec<BlindGroup>> {
        let streaks = || (self.lost.by_group.values()).filter(|it| it.streak.failures > 0);
        let is_blind = |it: &&Losses| it.streak.is_blind(Cause::LostGroup);
        let blind = Vec::from_iter(streaks().filter(is_blind).map(|it| BlindGroup {
            columns: it.group.columns.clone().unwrap_or_default(),
            late: it.late,
            unreadable: it.streak.failures - it.late,
        }));
        let needed_ms = streaks().next().map_or(BLIND_MS, |_| STREAK_GAP_MS);
        let is_known = self.lost.since_ms.is_none_or(|it| now_ms - it >= needed_ms);
        (is_known || !blind.is_empty()).then_some(blind)
    }

    fn newest_of_all_ms(&self) -> i64 {
        self.sources
            .values()
            .map(|it| it.newest_ms)
            .fold(self.watermark, i64::max)
    }

    fn step_ms(&self) -> i64 {
        let windows = self.job.tree.as_ref().and_then(|it| it.outermost_windows());
        windows.and_then(|it| it.step_ms(0)).unwrap_or(0)
    }

    pub(super) fn note_lost(&mut self, lost: Lost<'_>) {
        let Some(since_ms) = self.lost.since_ms else {
            return;
        };
        let step_ms = self.step_ms();
        let LostGroups {
            by_group,
            unattributed,
            by_sender,
            ..
        } = &mut self.lost;
        // A loss seen right after tracking began may be older, so its start is unknown.
        let from_ms = if lost.now_ms - since_ms > SLACK_MS {
            self.watermark
        } else {
            i64::MIN
        };
        let new = |columns, is_sender| Losses {
            group: LostGroup {
                columns,
                is_sender,
                from_ms,
                to_ms: i64::MIN,
            },
            streak: Streak::default(),
            late: 0,
        };
        if let Some((source, group)) = lost.group
            && by_group.len() < GROUPS_MAX
            && group.len() <= GROUP_BYTES_MAX
            && !by_group.contains_key(group)
            && let Some(columns) = self.job.group_columns(source, group)
        {
            by_group.insert(group.to_vec(), new(Some(columns), false));
        }
        if let Some(losses) = lost.group.and_then(|(_, group)| by_group.get_mut(group)) {
            losses.add(lost, step_ms);
        } else if lost.cause.is_some() {
            // Restart the unattributed streak after a gap: no row ever ends it, and an earlier
            // stray record must not mask the start of a new fault.
            let gap_ms = BLIND_MS.saturating_add(step_ms);
            unattributed.take_if(|it| lost.now_ms - it.streak.last_ms > gap_ms);
            let all = unattributed.get_or_insert_with(|| new(None, false));
            all.add(lost, step_ms);
            // Set the unknown start only this late, when rules can no longer mistake the restart
            // for the start of a fault.
            if all.group.from_ms == i64::MIN && all.streak.duration_ms() > gap_ms.saturating_mul(2)
            {
                all.group.from_ms = all.streak.first_ms;
            }
            let Some(sender) = lost.sender else {
                return;
            };
            if by_sender.len() >= SENDERS_MAX && !by_sender.contains_key(&sender) {
                by_sender.retain(|_, it| it.streak.duration_ms() > 0);
                if by_sender.len() >= SENDERS_MAX {
                    return;
                }
            }
            let losses = by_sender.entry(sender).or_insert_with(|| new(None, true));
            losses.add(lost, step_ms);
        }
    }

    /// Ends the loss streaks of the groups that have rows in a flush, and expires old streaks.
    pub(super) fn note_flushed_rows(&mut self, batches: &[PartialBatch], now_ms: i64) {
        if self.lost.since_ms.is_none() {
            return;
        }
        let expired_ms = now_ms.saturating_sub(self.step_ms().saturating_mul(2)) - STREAK_GAP_MS;
        let ended_ms = now_ms.saturating_sub(self.step_ms()) - BLIND_MS;
        let lost = &mut self.lost;
        lost.by_group.retain(|_, it| it.streak.last_ms > expired_ms);
        (lost.unattributed).take_if(|it| it.streak.last_ms <= expired_ms);
        lost.by_sender.retain(|_, it| it.streak.last_ms >= ended_ms);
        let is_ahead = self.floor.is_some() && self.newest_of_all_ms() > now_ms;
        if self.lost.by_group.is_empty() && !is_ahead {
            return;
        }
        for record in batches.iter().flat_map(|it| it.records.iter().skip(1)) {
            let Ok(Partial::Rows(rows)) = decode_partial(record) else {
                continue;
            };
            for row in rows.iter().map_while(Result::ok) {
                let ahead_ms = row.pane.start().saturating_sub(now_ms);
                if is_ahead && ahead_ms > 0 {
                    let waits = ahead_ms > AHEAD_MS_MAX;
                    let (cause, group) = (waits.then_some(Loss::Unreadable), Some((0, row.group)));
                    self.note_lost(Lost {
                        cause,
                        group,
                        sender: None,
                        time_ms: now_ms,
                        now_ms,
                    });
                    if waits {
                        continue;
                    }
                }
                if let Some(losses) = self.lost.by_group.get_mut(row.group) {
                    (losses.streak.failures, losses.late) = (0, 0);
                    // Forget the group if all its losses lie in this row's pane, as no window is
                    // empty.
                    let LostGroup { from_ms, to_ms, .. } = losses.group;
                    let from_ms = from_ms.saturating_add(self.job.max_out_of_orderness_ms + 1);
                    if ahead_ms <= 0 && row.pane.start() <= from_ms && to_ms < row.pane.end() {
                        self.lost.by_group.remove(row.group);
                    }
                }
            }
        }
    }
}

impl Combiner {
    /// Stores the [`Combiner::lost_groups`] of the upstream job that writes `input`.
    pub fn inherit_lost_groups(&mut self, input: usize, groups: Vec<LostGroup>) {
        let Some(mark) = &mut self.lost.mark else {
            self.lost.inherited.insert(input, groups);
            return;
        };
        mark.groups.clear();
        mark.unattributed.clear();
        mark.senders.clear();
        let has_all = |columns: &&str| {
            let object = serde_json::from_str::<serde_json::Map<_, _>>(columns);
            object.is_ok_and(|it| {
                self.job
                    .group_by
                    .iter()
                    .all(|own| it.contains_key(&own.name))
            })
        };
        for lost in groups {
            let columns = lost.columns.as_deref().filter(has_all);
            if let Some(group) = columns.and_then(|it| self.job.group_of_columns(it)) {
                let to_ms = mark.groups.entry(group).or_insert(lost.to_ms);
                *to_ms = lost.to_ms.max(*to_ms);
            } else if lost.is_sender {
                mark.senders.push((lost.from_ms, lost.to_ms));
            } else if mark.unattributed.len() < UNATTRIBUTED_MAX {
                mark.unattributed.push((lost.from_ms, lost.to_ms));
            }
        }
    }

    /// Sets the bit mask of the alert rules whose columns are expected to have values.
    pub fn expect_values(&mut self, rules: u64) {
        if let Some(mark) = &mut self.lost.mark {
            mark.expecting_rules = rules;
        }
    }
}
