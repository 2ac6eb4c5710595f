//! Derives a job's offset statistics and gaps from the ledgers of its merge tasks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use streamgauge_aggregates::incomplete::{Incomplete, Overlap};
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps, MissedInput};
use streamgauge_diagnostics::{Warning, WarningKind};
use streamgauge_physical_plan::events::split_source;
use streamgauge_stream::combine::offset_counts::{Cause, Disorder, Missed};
use uuid::Uuid;

use super::ledger::{Entry, Ledger, distance};
use super::{Account, Filtered, LateShare, Losses, Reasons, RecentCounts, count_reason};

/// The maximum number of partitions listed in a warning.
const NAMED_MAX: usize = 3;

/// The job leader's view of the source offsets of one job version.
#[derive(Debug, Default)]
pub struct OffsetTracker {
    /// The id and the name of each input's topic.
    inputs: Vec<(Uuid, String)>,
    /// The version's first offset in each source partition.
    start_offsets: BTreeMap<i32, i64>,
    /// The latest ledger of each internal partition.
    ledgers: BTreeMap<i32, Ledger>,
    losses: BTreeMap<i32, Losses>,
    /// The internal partitions after the first stage.
    later: Range<i32>,
    /// Ledgers whose records are still passing through later stages, by first-stage partition.
    passing: BTreeMap<i32, Passing>,
    /// Combine's progress in each source partition.
    pub sent: BTreeMap<i32, Sent>,
    /// The job's gaps, as stored in the metadata.
    pub gaps: Arc<JobGaps>,
}

/// Earlier ledgers of a first-stage task. Its records count as waiting until they pass all stages.
#[derive(Debug, Default)]
struct Passing {
    passed: Ledger,
    /// The next ledger to pass all stages. The latest ledger cannot be used, since in a busy job it
    /// is always ahead of the last stage.
    next: Option<Ledger>,
}

/// The offsets of a source partition that combine's last flush has sent.
#[derive(Debug)]
pub struct Sent {
    pub flushed_to: i64,
    /// The end of the last offset range for each internal partition. These differ, since a flush
    /// may skip a partition without rows.
    pub covered_to: Vec<i64>,
}

impl OffsetTracker {
    /// Resets the tracker, because the merge tasks are about to restore their ledgers.
    pub fn open(
        &mut self,
        inputs: Vec<(Uuid, String)>,
        start_offsets: BTreeMap<i32, i64>,
        later: Range<i32>,
    ) {
        *self = OffsetTracker {
            inputs,
            start_offsets,
            later,
            gaps: Arc::clone(&self.gaps),
            ..OffsetTracker::default()
        };
    }

    pub fn ledger(&self, internal_partition: i32) -> Option<&Ledger> {
        self.ledgers.get(&internal_partition)
    }

    /// Stores a task's ledger. Returns true if it has more missed offsets than the previous one.
    pub fn set_ledger(&mut self, internal_partition: i32, ledger: Ledger) -> bool {
        let missed = ledger.missed();
        let before = self.ledgers.insert(internal_partition, ledger);
        missed > before.map_or(0, |before| before.missed())
    }

    pub fn losses(&self, internal_partition: i32) -> Option<&Losses> {
        self.losses.get(&internal_partition)
    }

    /// Stores a task's losses. Returns true if the incomplete windows may have changed.
    pub fn set_losses(&mut self, internal_partition: i32, losses: Losses) -> bool {
        let is_same = self
            .losses(internal_partition)
            .is_some_and(|it| (&it.windows, it.session_ms) == (&losses.windows, losses.session_ms));
        self.losses.insert(internal_partition, losses);
        !is_same
    }

    /// The windows of this version that lack records.
    pub fn incomplete(&self) -> Incomplete {
        let mut all = Incomplete::default();
        self.losses
            .values()
            .for_each(|it| all.overlay(&it.windows, Overlap::Sum));
        // Until all tasks have reported, as after a failover, drop minor losses, so that a partial
        // sum cannot replace a stored major loss.
        if (0..self.later.end).any(|it| !self.losses.contains_key(&it)) {
            all.drop_minor();
        }
        all
    }

    /// The maximum [`streamgauge_stream::merge::Dropped::session_ms`] of all tasks.
    pub(crate) fn session_ms(&self) -> i64 {
        self.losses
            .values()
            .map(|it| it.session_ms)
            .max()
            .unwrap_or(0)
    }

    /// The total count of [`streamgauge_stream::merge::Dropped`] over all tasks.
    pub fn dropped(&self) -> u64 {
        self.losses.values().map(|it| it.dropped).sum()
    }

    pub(crate) fn filtered(&self) -> Filtered {
        let all = || self.losses.values().map(|it| it.filtered);
        Filtered {
            skipped: all().map(|it| it.skipped).sum(),
            results: all().map(|it| it.results).sum(),
        }
    }

    /// This version's unreadable records by reason. A merge task can be ahead of the offset
    /// statistics, so the counts are capped at their `total`. Dropped results have no offset, and
    /// are exempt.
    pub(crate) fn reasons(&self, mut total: u64) -> Reasons {
        let mut all = Vec::from_iter(self.losses.values().flat_map(|it| &it.reasons));
        all.sort_by_key(|(_, it)| it.latest.timestamp_ms);
        let mut reasons = Reasons::new();
        for (reason, records) in all {
            let mut count = records.count;
            if records.latest.offset >= 0 {
                count = count.min(total);
                total -= count;
            }
            if count > 0 {
                count_reason(&mut reasons, reason, count, records.latest.clone());
            }
        }
        reasons
    }

    /// The record counts for the hour before the job's last record.
    pub(crate) fn latest(&self) -> RecentCounts {
        Losses::latest_of(&self.losses)
    }

    /// The late records of the last hour.
    pub fn recently_late(&self, now_ms: i64) -> LateShare {
        Losses::recent_of(&self.losses, now_ms).late_share()
    }

    /// Advances each first-stage task to the latest ledger whose records have passed all stages.
    /// `position_of` returns an internal partition's source position, if it has reported one.
    pub fn settle(&mut self, position_of: impl Fn(i32) -> Option<u64>) {
        let Some(Some(reached)) = self.later.clone().map(position_of).min() else {
            return;
        };
        for (partition, latest) in self.ledgers.range(..self.later.start) {
            let passing = self.passing.entry(*partition).or_default();
            if let Some(next) = passing.next.take_if(|next| next.position() <= reached) {
                passing.passed = next;
            }
            if latest.position() > reached {
                passing.next.get_or_insert_with(|| latest.clone());
            } else if passing.passed != *latest {
                passing.passed.clone_from(latest);
            }
        }
    }

    /// The ledgers of the first stage, as far as their records have passed all stages.
    fn passed(&self) -> Vec<(i32, &Ledger)> {
        match self.later.is_empty() {
            true => Vec::from_iter(self.ledgers.iter().map(|(at, ledger)| (*at, ledger))),
            false => Vec::from_iter(self.passing.iter().map(|(at, it)| (*at, &it.passed))),
        }
    }

    /// The disorder of all records that the version has read.
    pub fn disorder(&self) -> Disorder {
        let mut disorder = Disorder::default();
        for entry in self.ledgers.values().flat_map(|ledger| ledger.0.values()) {
            disorder.add(&entry.source_counts.disorder);
        }
        disorder
    }

    /// The offset statistics of a source partition up to `end_offset`; `None` without a ledger.
    pub fn account(&self, source: i32, end_offset: i64) -> Option<Account> {
        let start_offset = *self.start_offsets.get(&source)?;
        let entries = Vec::from_iter(self.passed().into_iter().map(|(partition, ledger)| {
            let unread = Entry {
                to_offset: start_offset,
                ..Entry::default()
            };
            (partition, ledger.0.get(&source).copied().unwrap_or(unread))
        }));
        let Entry {
            to_offset,
            source_counts,
            ..
        } = self.applied(source, &entries)?;
        let entries = || entries.iter().map(|(_, entry)| entry);
        // Take the maximum: after a crash, one internal partition may miss records that another
        // applied.
        let behind = entries().filter(|entry| entry.source_counts.missed_to <= to_offset);
        let missed = behind.map(|entry| entry.source_counts.missed.total()).max();
        // Cap each count at the remaining offsets, so that no offset is counted twice.
        let mut left = distance(start_offset, to_offset);
        let mut take = |count: u64| {
            let taken = count.min(left);
            left -= taken;
            taken
        };
        let [missed, uncounted, unreadable, filtered, sent] = [
            missed.unwrap_or(0),
            source_counts.uncounted,
            source_counts.unreadable,
            source_counts.filtered,
            source_counts.sent,
        ]
        .map(&mut take);
        let later = self
            .later
            .clone()
            .filter_map(|it| self.ledger(it)?.0.get(&source));
        let entries = || entries().chain(later.clone());
        let late = entries().map(|entry| entry.late).sum::<u64>().min(sent);
        let failed = entries().map(|entry| entry.failed).sum::<u64>();
        let failed = failed.min(sent - late);
        let applied_to = to_offset.max(start_offset);
        Some(Account {
            before_start: distance(0, start_offset),
            processed: sent - late - failed,
            filtered,
            late,
            unreadable: unreadable + failed,
            waiting: distance(applied_to, end_offset),
            missed,
            no_record: left,
            uncounted,
            end_offset: distance(0, end_offset.max(applied_to)),
        })
    }

    /// The entry with the highest offset below which every internal partition has applied all
    /// records.
    fn applied(&self, source: i32, entries: &[(i32, Entry)]) -> Option<Entry> {
        let sent = self.sent.get(&source);
        let complete_to = entries.iter().map(|(partition, entry)| {
            let covered_to = |sent: &&Sent| {
                let covered_to = sent.covered_to.get(partition.unsigned_abs() as usize);
                covered_to.is_some_and(|covered_to| *covered_to <= entry.to_offset)
            };
            let flushed_to = sent.filter(covered_to).map_or(0, |sent| sent.flushed_to);
            flushed_to.max(entry.to_offset)
        });
        let complete_to = complete_to.min()?;
        let complete = entries.iter().filter(|(_, it)| it.to_offset <= complete_to);
        complete.map(|(_, it)| *it).max_by_key(|it| it.to_offset)
    }

    /// The missed offsets of this version, as a change of the job's gaps; `None` if there are none.
    pub fn report(&self, version: u32) -> Option<JobGapChange> {
        let mut most: BTreeMap<i32, (Missed, i64)> = BTreeMap::new();
        let entries = self.ledgers.values().flat_map(|ledger| &ledger.0);
        for (source, entry) in entries.filter(|(_, it)| it.source_counts.missed.total() > 0) {
            let (missed, to_offset) = most.entry(*source).or_default();
            *missed = missed.plus(entry.source_counts.missed.minus(*missed));
            *to_offset = entry.source_counts.missed_to.max(*to_offset);
        }
        let totals = most.into_iter().filter_map(|(source, (missed, to))| {
            let (input, partition) = split_source(source);
            let (topic_id, topic) = self.inputs.get(input)?;
            Some(MissedInput::new(*topic_id, topic, partition, missed, to))
        });
        let totals = Vec::from_iter(totals);
        (!totals.is_empty()).then_some(JobGapChange::Report { version, totals })
    }

    /// The job's gaps, including those that this version has not stored in the metadata yet.
    pub fn gaps(&self, version: u32) -> Arc<JobGaps> {
        match self.report(version) {
            Some(report) => Arc::new(self.gaps.changed(&report)),
            None => Arc::clone(&self.gaps),
        }
    }
}

/// The warning for a job with open gaps. `may_reset` is false for alert rules.
pub fn missed_warning(job: &str, gaps: &JobGaps, may_reset: bool) -> Option<Warning> {
    let summary = match gaps.records() {
        0 => return None,
        1 => "the job has missed 1 source record".to_owned(),
        records => format!("the job has missed {records} source records"),
    };
    let mut places = Vec::from_iter(gaps.open().take(NAMED_MAX).map(|gap| {
        let (topic, partition, to_offset) = (&gap.topic, gap.partition, gap.to_offset);
        let causes = gap.missed.text();
        format!("in {topic}-{partition} before offset {to_offset}, {causes}")
    }));
    let more = gaps.open().count().saturating_sub(NAMED_MAX);
    places.extend((more > 0).then(|| format!("and others in {more} more partitions")));
    // A reset reads only what the source still has, so it can repair only a changelog's rows.
    let is_of_tombstones = |gap: &MissedInput| gap.missed.of(Cause::Tombstones) > 0;
    let repair = match may_reset && gaps.open().any(is_of_tombstones) {
        true => format!("To repair the rows: streamgauge job reset {job} --from earliest"),
        false => "The results stay incomplete".to_owned(),
    };
    let text = format!(
        "{summary}: {}. {repair}. To end this warning: streamgauge job accept-gap {job}",
        places.join("; ")
    );
    Some(Warning {
        kind: WarningKind::MissedInput,
        summary,
        text,
        ..Warning::default()
    })
}
