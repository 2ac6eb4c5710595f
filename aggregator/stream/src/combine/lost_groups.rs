//! Tracks the groups whose records arrive but give no row: late, unreadable or ahead of the clock.
//!
//! The runtime publishes them before each flush, and the jobs downstream inherit them with this
//! job's time. So rules know of a loss before they evaluate the window that it has left empty. They
//! store what they know in their batches; nothing here needs to survive a restart.
//!
//! The sender of an unparsable record is told by its key, or else by its first words without
//! numbers, so records with ever new keys or words can fill the places for senders. A rise in the
//! rate of losses is no sign of a further sender: noise and backlogs would then keep the alerts of
//! groups that have stopped.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::{LossMark, Partial, PartialBatch, decode_partial};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::blindness::{Cause, SLACK_MS, Streak};
use streamgauge_protocol::batch::RecordRef;

use super::Combiner;

/// The losses of further or larger groups count as unattributed.
const GROUPS_MAX: usize = 1_000;
const GROUP_BYTES_MAX: usize = 512;
const UNATTRIBUTED_MAX: usize = 16;
const SENDERS_MAX: usize = 64;
const SENDER_WORDS_MAX: usize = 32;
/// For how long a group must lose every record, and so how long a gap in its losses may be.
const BLIND_MS: i64 = Cause::LostGroup.threshold().over_ms;
/// A streak ends after this time and two windows without a loss.
const STREAK_GAP_MS: i64 = 300_000;
/// Rows that wait longer than this for the clock count as lost.
const AHEAD_MS_MAX: i64 = 300_000;

/// A group as the jobs downstream get it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostGroup {
    /// A JSON object. `None` for the records whose group is unknown.
    columns: Option<String>,
    /// True for those of one sender among them; see [`sender_of`].
    #[serde(default)]
    is_sender: bool,
    /// The job's event time at the first loss and at the last.
    from_ms: i64,
    to_ms: i64,
}

/// A group that has lost every record for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlindGroup {
    /// A JSON object.
    pub columns: String,
    pub late: u64,
    /// These include the records that are too far ahead.
    pub unreadable: u64,
}

#[derive(Debug)]
struct Losses {
    group: LostGroup,
    /// Since the group's last row, by the broker's clock.
    streak: Streak,
    /// The late records among them.
    late: u64,
}

#[derive(Debug, Default)]
pub(super) struct LostGroups {
    /// The clock when tracking began. `None` turns it off.
    since_ms: Option<i64>,
    by_group: BTreeMap<Vec<u8>, Losses>,
    unattributed: Option<Losses>,
    /// The unattributed losses again, so that those of one sender do not hide the next.
    by_sender: BTreeMap<u64, Losses>,
    /// The event time at which the job has resumed.
    resumed_at_ms: Option<i64>,
    /// See [`Combiner::assume_earlier_losses`].
    assumed: Option<LostGroup>,
    /// By input.
    inherited: BTreeMap<usize, Vec<LostGroup>>,
    /// For rules.
    pub mark: Option<LossMark>,
}

/// A record that gives no row.
#[derive(Clone, Copy)]
pub(super) struct Lost<'g> {
    /// `None` for a row that waits for the clock, but not for long.
    pub cause: Option<Loss>,
    /// With the source partition.
    pub group: Option<(i32, &'g [u8])>,
    pub sender: Option<u64>,
    /// The newest event time of the job.
    pub time_ms: i64,
    pub now_ms: i64,
}

/// Tells the senders of unparsable records apart: by the key, or else by the words of the value.
/// Numbers and times are left out, since they change from record to record.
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
        // If all records are lost, event time stands still, and the clock ends the windows.
        let is_live = self.streak.duration_ms() >= SLACK_MS
            || lost.now_ms.saturating_sub(lost.time_ms) <= step_ms.saturating_mul(2) + SLACK_MS;
        let clock_ms = if is_live { lost.now_ms } else { i64::MIN };
        self.group.to_ms = self.group.to_ms.max(lost.time_ms).max(clock_ms);
    }
}

impl Combiner {
    /// Begins to track lost groups.
    pub fn track_losses(&mut self, now_ms: i64) {
        match self.job.rules.as_ref() {
            Some(_) => _ = self.lost.mark.get_or_insert_default(),
            None => _ = self.lost.since_ms.get_or_insert(now_ms),
        }
    }

    /// Notes that merge has just lost records.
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

    /// While this is set, the groups that were blind before the job's restart stay blind.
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

    /// The job's own lost groups, and then the inherited ones.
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

    /// `None` while none is known, but a group from before the job's start may still be blind.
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
        // A loss that was there when tracking began has no known beginning.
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
            // No row ends this streak, and an earlier stray record must not hide its beginning.
            let gap_ms = BLIND_MS.saturating_add(step_ms);
            unattributed.take_if(|it| lost.now_ms - it.streak.last_ms > gap_ms);
            let all = unattributed.get_or_insert_with(|| new(None, false));
            all.add(lost, step_ms);
            // By now, rules are past the restart, and cannot take it for the beginning of a fault.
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

    /// Ends the streaks of the groups that have rows in a flush.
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
                    // Losses within the row's own pane have left no window empty.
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
    /// Takes the [`Combiner::lost_groups`] of the job that writes an input.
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

    /// For rules: takes a bit for each rule whose columns are expected to have values.
    pub fn expect_values(&mut self, rules: u64) {
        if let Some(mark) = &mut self.lost.mark {
            mark.expecting_rules = rules;
        }
    }
}
