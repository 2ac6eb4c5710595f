//! Flushing: decides which internal partitions get a batch, and tracks what merge has been sent.

use std::collections::BTreeSet;

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::partial::{
    FloorMark, Flush, Marks, OffsetRange, PartialBatch, PartialHeader, RuleMark, checksum_of_ranges,
};
use streamgauge_aggregates::watermark::{SourceWatermark, WATERMARK_MIN, job_watermark};
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::alert::hash::{HASH_START, hash_text};
use streamgauge_physical_plan::plan::Plan;

use super::{Combiner, Internal, SourceRange};

impl Combiner {
    /// Lets batches omit the offset ranges that have not changed.
    pub fn omit_unchanged_ranges(&mut self) {
        self.omits_ranges = true;
    }

    /// Builds the batches of one flush. In a multi-stage job, either all internal partitions get a
    /// batch, with the same requests, or none does, since a later stage waits for all senders'
    /// barriers. The same holds for a rollup, where an upsert and its removal from another
    /// partition must see the same watermark.
    pub(super) fn flush_internals(&mut self, is_backlog: bool, now_ms: i64) -> Vec<PartialBatch> {
        let is_rollup = self
            .job
            .stages
            .as_ref()
            .is_some_and(|it| it.layout.is_rollup);
        let (indexes, is_joint) = (
            0..self.internals.len(),
            is_rollup || self.has_later_stages(),
        );
        if is_joint {
            let all = || self.internals.iter();
            let awaited = all().filter_map(|it| it.awaited).min();
            let have_changed = all().any(|it| it.open_panes.have_changed);
            let early_at_ms = all().map(|it| it.early_at_ms).min().flatten();
            for internal in &mut self.internals {
                (internal.awaited, internal.early_at_ms) = (awaited, early_at_ms);
                internal.open_panes.have_changed = have_changed;
            }
        }
        self.flushes += 1;
        self.share_classified_times();
        let mut flush =
            |index, is_forced| self.flush_internal(index, is_backlog, is_forced, now_ms);
        let mut batches = Vec::from_iter(indexes.map(|index| flush(index, false)));
        if is_joint && batches.iter().any(Option::is_some) {
            for (index, batch) in batches.iter_mut().enumerate() {
                *batch = batch.take().or_else(|| flush(index, true));
            }
        }
        batches.into_iter().flatten().collect()
    }

    /// Copies each internal partition's `classified_times` to all others, so that all emit at the
    /// same watermarks. Times beyond the combiner's watermark, possible after a crash, are dropped.
    fn share_classified_times(&mut self) {
        let all = self.internals.iter().flat_map(|it| &it.classified_times);
        let times = all.flatten().copied().filter(|it| *it <= self.watermark);
        let times = BTreeSet::from_iter(times);
        for internal in &mut self.internals {
            if let Some(own) = &mut internal.classified_times {
                own.clear();
            }
            times
                .iter()
                .for_each(|time| internal.note_classified(*time));
        }
    }

    fn has_later_stages(&self) -> bool {
        (self.job.stages.as_ref()).is_some_and(|it| it.layout.stages.len() > 1)
    }

    /// Makes a batch if there are rows for the internal partition, if its offset ranges close a
    /// window, if a window is over by the clock, if a backlog ends, or if the last offset ranges
    /// were sent long enough ago.
    fn flush_internal(
        &mut self,
        index: usize,
        is_backlog: bool,
        is_forced: bool,
        now_ms: i64,
    ) -> Option<PartialBatch> {
        let (sole, has_stages) = (self.is_sole(), self.has_later_stages());
        let over_by_clock = self.over_by_clock(now_ms);
        let wanted = self.wanted_report;
        let reports_early = self.reports_early && !self.defers_reports();
        let looks_up = (self.job.looks_up_at_once()).then(|| self.is_caught_up());
        let unheld = self.unheld_watermark(self.internals.get(index)?);
        let internal = self.internals.get_mut(index)?;
        internal.needs_report |= internal.has_data && revises_later_windows(&self.job);
        let report_to = over_by_clock.filter(|time| {
            let panes = &internal.open_panes;
            let is_wanted =
                wanted <= *time && wanted > internal.watermark.max(internal.told_to_report);
            is_wanted
                || internal.needs_report && *time > internal.watermark
                || internal.awaited.is_some_and(|awaited| awaited <= *time)
                || panes.have_due(&self.assigner, internal.watermark, *time)
        });
        let reaches_awaited = internal
            .awaited
            .is_some_and(|awaited| internal.watermark < awaited && awaited <= self.watermark);
        // Mark the windows as changed when merge will release held events into them.
        internal.open_panes.have_changed |=
            reaches_awaited || report_to.is_some() && internal.awaited.is_some();
        let is_early_due = reports_early
            && internal.open_panes.have_changed
            && match self.job.emission {
                Emission::OnClose => looks_up.unwrap_or(false),
                Emission::OnChange => looks_up.unwrap_or(true),
                Emission::Every(interval_ms) => internal
                    .early_at_ms
                    .is_none_or(|early| now_ms.saturating_sub(early) >= interval_ms),
            };
        let rules = self.has_group_time.then(|| RuleMark {
            reported_to: internal.watermark.max(internal.told_to_report),
            clock_ms: now_ms,
            awaits_producers: self.awaits_producers,
        });
        let raises_floor = self.floor > internal.sent_floor.max(Some(WATERMARK_MIN));
        let ends_backlog = internal.is_holding_back && !is_backlog;
        let is_forced = is_forced || internal.awaits_producers && !self.awaits_producers;
        let mut offset_ranges = Vec::new();
        let mut has_news = false;
        for (partition, source) in &self.sources {
            let Some(sent) = internal.sent.get(partition) else {
                continue;
            };
            let state = source.covered_state(self.watermark, unheld);
            // Never send a lower watermark than was sent before.
            let watermark = state.watermark.max(sent.state.watermark);
            let news = source.next_offset > sent.to_offset
                || watermark > sent.state.watermark
                || state.idle != sent.state.idle
                || source.leader_epoch != sent.leader_epoch
                || internal.offset_counts.by_source.contains_key(partition);
            let is_behind = source.next_offset < sent.to_offset;
            let is_needed = match is_behind {
                // Merge is ahead of this combiner. Send the range only to end the source's
                // idleness, so that merge waits for its later records.
                true => sent.state.idle && !state.idle,
                false => news || report_to.is_some() || is_early_due || raises_floor,
            };
            has_news |= is_needed;
            // Include unchanged offset ranges, because an earlier batch may be lost or rejected.
            // Without them, merge would accept this batch and close windows that lack those
            // records. Multi-stage jobs need all ranges, since barriers are compared by their sum.
            let is_unknown = internal.unreported.contains(partition) && !has_stages;
            let is_repeated = !(is_unknown || is_behind && state.idle);
            if !is_needed && !is_repeated {
                continue;
            }
            offset_ranges.push(OffsetRange {
                source_partition: *partition,
                leader_epoch: source.leader_epoch,
                from_offset: sent.to_offset,
                to_offset: source.next_offset.max(sent.to_offset),
                watermark,
                idle: state.idle,
                initial: internal.unreported.contains(partition),
            });
        }
        if !has_news && !ends_backlog && !is_forced {
            assert!(
                !internal.has_data,
                "rows for internal partition {index} without a cover of their records"
            );
            return None;
        }
        let due = internal
            .sent_at_ms
            .is_none_or(|sent| now_ms.saturating_sub(sent) >= self.config.empty_range_interval_ms);
        let (told, reached) = (internal.watermark, self.watermark);
        let closes_window = internal
            .open_panes
            .close_between(&self.assigner, told, reached)
            || reaches_awaited
            || (!sole && crosses_pane_end(&self.assigner, told, reached));
        let has_results = closes_window || report_to.is_some() || is_early_due || ends_backlog;
        if !internal.has_data && !due && !has_results && !is_forced {
            return None;
        }
        // A combiner's first batch must list all offset ranges, so that merge records their sender.
        let may_omit = self.omits_ranges && sole && internal.sent_at_ms.is_some();
        let omitted_ranges = may_omit
            .then(|| internal.omit_unchanged(&mut offset_ranges, self.config.combiner_id))
            .flatten();
        for offset_range in &offset_ranges {
            let sent = as_sent(offset_range, self.config.combiner_id);
            internal.unreported.remove(&offset_range.source_partition);
            internal.sent.insert(offset_range.source_partition, sent);
        }
        (internal.sent_at_ms, internal.sent_floor) = (Some(now_ms), self.floor);
        (internal.has_data, internal.is_holding_back) = (false, is_backlog);
        internal.awaits_producers = self.awaits_producers;
        internal.flushed_offset_counts = std::mem::take(&mut internal.offset_counts);
        let watermark_limit = match sole {
            true => internal.watermark,
            // Set no limit, since other combiners' offset ranges also advance merge's watermark.
            // Records whose windows they could close are sent without pre-aggregation.
            false => i64::MAX,
        };
        let sources = &self.sources;
        let told = internal
            .sent
            .iter()
            .filter(|(partition, _)| sources.contains_key(partition))
            .map(|(_, offset_range)| offset_range.state);
        if let Some(reached) = job_watermark(told) {
            internal.watermark = internal.watermark.max(reached);
        }
        if sole {
            // Merge advances to `classified_at` before it adds these rows, even if the offset
            // ranges give less: a source that was idle then may hold the watermark back again.
            internal.watermark = internal.watermark.max(internal.classified_at);
        }
        internal.open_panes.close(internal.watermark);
        if let Some(time) = report_to {
            internal.open_panes.report(time);
            internal.needs_report = false;
            internal.told_to_report = internal.told_to_report.max(time);
        }
        if is_early_due {
            internal.early_at_ms = Some(now_ms);
            internal.open_panes.have_changed = false;
        }
        self.internal_watermark_max = self.internal_watermark_max.max(internal.watermark);
        let mut builder = std::mem::take(&mut internal.builder);
        // Hash the combiner's state, so that only flushes with the same effect share an id.
        let flush = internal.take_flush(|| {
            let states = self.sources.values().map(|it| it.state);
            let states = Vec::from_iter(states.map(|it| (it.watermark, it.idle)));
            format!("{} {now_ms} {is_backlog} {states:?}", self.flushes)
        });
        let floor = self.floor.map(|floor| FloorMark {
            floor,
            clock_ms: now_ms,
        });
        builder.marks = Marks {
            is_backlog,
            flush,
            floor,
            rules,
            losses: self.lost.mark.clone(),
            omitted_ranges,
            duplicates_to: self.deduplication.mark,
        };
        let header = PartialHeader {
            combiner_id: self.config.combiner_id,
            source_partition_count: self.config.source_partition_count,
            watermark_limit,
            report_to: report_to.unwrap_or(WATERMARK_MIN),
            reports_open: is_early_due,
            records: 0,
            offset_ranges,
        };
        Some(builder.finish(index as i32, header))
    }
}

impl Internal {
    /// Removes the offset ranges that are unchanged since the last batch, and returns their
    /// checksum. The first range is kept, since merge needs one to name if it rejects the batch.
    fn omit_unchanged(
        &self,
        offset_ranges: &mut Vec<OffsetRange>,
        combiner_id: i32,
    ) -> Option<u64> {
        if offset_ranges.len() != self.sent.len() || offset_ranges.is_empty() {
            return None;
        }
        let (mut sent, mut omitted) = (self.sent.values().enumerate(), Vec::new());
        offset_ranges.retain(|it| {
            let next = as_sent(it, combiner_id);
            let is_same = sent
                .next()
                .is_some_and(|(at, last)| at > 0 && *last == next)
                && !it.initial;
            if is_same {
                omitted.push((
                    it.source_partition,
                    it.leader_epoch,
                    it.to_offset,
                    next.state,
                ));
            }
            !is_same
        });
        (!omitted.is_empty()).then(|| checksum_of_ranges(omitted.into_iter()))
    }

    /// Records that the next batch contains a record that arrived behind `watermark`.
    pub(super) fn note_classified(&mut self, watermark: i64) {
        self.classified_at = self.classified_at.max(watermark);
        if let Some(times) = &mut self.classified_times {
            times.insert(watermark);
        }
    }

    /// Builds the batch's flush mark, if the job aligns barriers. `name` returns a text for the
    /// flush id, which must be the same for all batches of the flush.
    fn take_flush(&mut self, name: impl FnOnce() -> String) -> Option<Flush> {
        let classified_at = Vec::from_iter(std::mem::take(self.classified_times.as_mut()?));
        let ends = Vec::from_iter(self.sent.iter().map(|(at, it)| (at, it.to_offset)));
        Some(Flush {
            id: hash_text(HASH_START, &format!("{} {ends:?}", name())),
            classified_at,
        })
    }
}

/// True if a row in a closed pane can change open windows, which `open_panes` does not track. It
/// can alter a counter's next step, add zeros for a new group, or join a session.
fn revises_later_windows(job: &Plan) -> bool {
    (job.has_floor() || job.allowed_lateness_ms > 0)
        && (job.forget_after_ms.is_some()
            || job.functions.iter().any(|it| it.is_counter())
            || job.has_sessions())
}

fn as_sent(offset_range: &OffsetRange, combiner_id: i32) -> SourceRange {
    SourceRange {
        leader_epoch: offset_range.leader_epoch,
        to_offset: offset_range.to_offset,
        state: SourceWatermark {
            watermark: offset_range.watermark,
            idle: offset_range.idle,
        },
        combiner_id,
    }
}

/// True if a window ends between the two watermarks, even one to which only other combiners have
/// contributed.
pub(super) fn crosses_pane_end(assigner: &WindowAssigner, told: i64, now: i64) -> bool {
    if now <= told {
        return false;
    }
    match (
        assigner.pane_at(told.saturating_add(1)),
        assigner.pane_at(now.saturating_add(1)),
    ) {
        (Some(before), Some(after)) => before != after,
        _ => true,
    }
}
