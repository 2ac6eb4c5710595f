//! Decides for which stream records a table lookup is final, and holds the others back.
//!
//! In merge, a row is joined with the table versions that arrive before the watermark passes it. So
//! the runtime first reads the end offsets of the streams. Once the tables have been read after
//! that, the records before those offsets are *admitted*, and the watermark that those offsets will
//! produce is the *horizon*. An admitted record up to the horizon gets the row that merge would
//! give it if it were read immediately.
//!
//! The latest records of a live stream are beyond the horizon. They stay unread until it has passed
//! them, unless that would delay a result: when the horizon passes the end of a window or stalls,
//! they are read and sent to merge.

use std::collections::VecDeque;

use streamgauge_aggregates::watermark::{SourceWatermark, WATERMARK_MIN};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_physical_plan::events::split_source;
use streamgauge_protocol::batch::{BatchRecords, RecordRef};

use crate::combine::Combiner;

/// The longest time for which records are held back after the horizon stops advancing.
const STALL_MS: i64 = 200;
/// The most end offsets queued per partition. Beyond this, the oldest records stop waiting.
const ENDS_MAX: usize = 1_024;
/// A batch's event time is sampled from this many final records, skipping oversized ones.
const SAMPLED_RECORDS: usize = 16;
const SAMPLED_BYTES_MAX: usize = 64 << 10;

/// Look-ahead state for the unread records of one stream partition.
#[derive(Debug)]
pub(super) struct Ahead {
    /// Observed end offsets that are not yet readable, each with the latest event time seen by
    /// then.
    ends: VecDeque<(i64, i64)>,
    end: i64,
    newest_ms: i64,
}

impl Combiner {
    /// The latest event time among a batch's last records, ignoring times too far in the future.
    pub fn last_time(&self, source: i32, records: &BatchRecords, now_ms: i64) -> Option<i64> {
        let skipped =
            (records.header().records_count.max(0) as usize).saturating_sub(SAMPLED_RECORDS);
        let is_small = |record: &RecordRef<'_>| {
            let parts = record.key.iter().chain(&record.value);
            parts.map(|part| part.len()).sum::<usize>() <= SAMPLED_BYTES_MAX
        };
        let latest_ms = now_ms.saturating_add(self.job.max_ahead_ms);
        let (mut scratch, mut out) = (Default::default(), Vec::new());
        let sampled = records.iter().map_while(Result::ok).skip(skipped);
        let times = sampled.filter(is_small).filter_map(|record| {
            out.clear();
            match self
                .job
                .read(source, &record, i64::MIN, &mut scratch, &mut out)
            {
                Reading::Row { event_time }
                | Reading::Filtered { event_time }
                | Reading::Event { event_time, .. } => Some(event_time),
                _ => None,
            }
        });
        times
            .filter(|time| *time <= latest_ms.min(i64::MAX / 4))
            .max()
    }

    /// Records that a stream partition extends to offset `end`, and has a record at `time_ms`.
    /// Until [`Combiner::stop_looking_ahead`], it is read only as far as [`Combiner::admit`]
    /// allows.
    pub fn look_ahead(&mut self, source: i32, end: i64, time_ms: Option<i64>) {
        let (Some(broadcasting), Some(state)) =
            (&mut self.broadcasting, self.sources.get_mut(&source))
        else {
            return;
        };
        let is_joined = (self.job.tree.as_ref())
            .is_some_and(|tree| tree.broadcast(split_source(source).0).is_some());
        let ahead = broadcasting.ahead.entry(source).or_insert_with(|| {
            if is_joined {
                state.readable_to = state.next_offset;
            }
            Ahead {
                ends: VecDeque::new(),
                end: state.next_offset,
                newest_ms: i64::MIN,
            }
        });
        ahead.newest_ms = ahead.newest_ms.max(time_ms.unwrap_or(i64::MIN));
        if end > ahead.end {
            (ahead.end, state.state.idle, state.is_quiet) = (end, false, false);
            if ahead.ends.len() > ENDS_MAX {
                ahead.ends.pop_back();
            }
            ahead.ends.push_back((end, ahead.newest_ms));
        }
    }

    /// Removes the read limits that `look_ahead` has set on the stream partitions.
    pub fn stop_looking_ahead(&mut self) {
        if let Some(broadcasting) = &mut self.broadcasting {
            for source in std::mem::take(&mut broadcasting.ahead).into_keys() {
                self.set_readable_to(source, i64::MAX);
            }
        }
    }

    /// Advances the horizon and admits stream records. Call this when no table has readable
    /// records. If records are held back, which needs `may_wait`, returns the time at which to call
    /// it again.
    pub fn admit(&mut self, may_wait: bool, now_ms: i64) -> Option<i64> {
        let (broadcasting, tree) = (self.broadcasting.as_mut()?, self.job.tree.as_ref()?);
        let is_table = |source: &i32| self.job.is_table(*source);
        let mut tables = self.sources.iter().filter(|(source, _)| is_table(source));
        // Require idle tables, since an open transaction can leave a table incomplete.
        let are_read = tables.all(|(_, table)| table.state.idle);
        let bounds = self.sources.iter().filter_map(|(number, source)| {
            if is_table(number) {
                return Some(source.watermark_max());
            }
            let mut state = SourceWatermark::NEW;
            if let Some(ahead) = broadcasting.ahead.get(number) {
                let bound_ms = self.job.max_out_of_orderness_ms.max(source.disorder_ms);
                state.observe(ahead.newest_ms, bound_ms);
            }
            (!source.state.idle).then_some(state.watermark.max(source.own_watermark()))
        });
        let before = broadcasting.horizon;
        let mut active = self.sources.iter().filter(|(_, it)| !it.state.idle);
        let reached = bounds.min().filter(|_| are_read && active.next().is_some());
        let horizon = before.max(reached.unwrap_or(before));
        if horizon > before {
            (broadcasting.horizon, broadcasting.advanced_at_ms) = (horizon, now_ms);
        }
        let partials = tree.broadcasts.iter().flat_map(|it| &it.partials);
        let mut windows = partials.flat_map(|it| &it.windows);
        let is_due = before == WATERMARK_MIN
            || windows.any(|windows| {
                let next = windows.next_ending_after(before.saturating_add(1));
                next.is_some_and(|window| window.is_closed_at(horizon))
            });
        let stalls_at_ms = broadcasting.advanced_at_ms.saturating_add(STALL_MS);
        // Hold records back only if all streams await table versions: any other stream would be
        // delayed by their watermark.
        let mut streams = tree.inputs.iter().enumerate().filter(|it| !it.1.is_table);
        let waits = may_wait
            && !is_due
            && (broadcasting.advanced_at_ms..stalls_at_ms).contains(&now_ms)
            && streams.all(|(at, _)| tree.broadcast(at).is_some_and(|it| it.awaits_versions));
        let mut are_waiting = false;
        for (number, ahead) in &mut broadcasting.ahead {
            let Some(source) = self.sources.get_mut(number) else {
                continue;
            };
            if are_read {
                source.admitted_to = ahead.end;
            }
            while let Some(&(end, time)) = ahead.ends.front()
                && (!waits || time <= horizon || ahead.ends.len() > ENDS_MAX)
            {
                source.readable_to = source.readable_to.max(end);
                ahead.ends.pop_front();
            }
            are_waiting |= !ahead.ends.is_empty();
        }
        are_waiting.then_some(stalls_at_ms)
    }
}
