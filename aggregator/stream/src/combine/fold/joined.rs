//! Folds the records of a block that combine has [joined](crate::combine::broadcast).

use streamgauge_aggregates::partial::RowTime;
use streamgauge_aggregates::window::{Pane, WindowAssigner};
use streamgauge_formats::decode::cell::{Cell, TEXT_BYTES_MAX};
use streamgauge_formats::decode::columns::Outcome;
use streamgauge_physical_plan::events::Events;
use streamgauge_physical_plan::tree::Broadcast;

use super::Fold;
use super::known_rows::ROOT;
use crate::combine::Combiner;
use crate::combine::broadcast::Joined;
use crate::combine::pending::RowIndex;

impl Combiner {
    /// Folds the leading decided, on-time records from index `from`, and returns their number.
    pub(super) fn add_joined(
        &mut self,
        fold: &mut Fold,
        way: &Broadcast,
        (events, joined): (&Events<'_>, &mut Joined<'_>),
        from: usize,
    ) -> usize {
        let (readings, heads) = (&joined.readings, events.block.heads);
        if readings.block.outcomes[from] == Outcome::Undecided
            || fold.always_whole
            || heads[from].offset < fold.covered_max
        {
            return 0;
        }
        let Some(partials) = &way.partials else {
            return 0;
        };
        self.turn_to(partials);
        // Limit the run to the remaining memory: the row, each group column and each argument may
        // retain one cell per record.
        let keepers = 1 + readings.groups.len() + readings.arguments.count();
        let room =
            (self.config.pending_bytes_max - self.pending_bytes()) / (keepers * TEXT_BYTES_MAX);
        let mut records = Vec::with_capacity(heads.len() - from);
        let last = heads.len().min(from + room.max(1));
        let (end, earliest_ms) = self.pass_joined(fold, (events, joined), from..last, &mut records);
        if end == from {
            return 0;
        }
        self.counters.records_in += (end - from) as u64;
        fold.next_offset = heads[end - 1].offset + 1;
        if let Some(earliest_ms) = earliest_ms {
            self.count_joined(joined, from..end, earliest_ms);
        }
        self.route_joined(fold, way, (events, joined), &records);
        let windows = partials.windows.clone();
        let windows = windows.unwrap_or_else(WindowAssigner::endless);
        self.find_joined_rows(&windows, joined, &mut records);
        self.add_values(fold.source_partition, &joined.readings, &records);
        end - from
    }

    /// Advances the watermarks over `range`, up to the first record that needs the slow path.
    /// Returns that record's index and the earliest event time before it. The records that reach
    /// the aggregate are appended to `records`.
    #[inline(never)]
    fn pass_joined(
        &mut self,
        fold: &mut Fold,
        (events, joined): (&Events<'_>, &Joined<'_>),
        range: std::ops::Range<usize>,
        records: &mut Vec<(u32, u32)>,
    ) -> (usize, Option<i64>) {
        let (readings, usual, waits) = (&joined.readings, fold.usual_times(), fold.waits());
        let follows_clock = self.job.event_time.follows_clock();
        let (mut end, mut earliest_ms) = (range.end, i64::MAX);
        for at in range {
            let (time, outcome) = (readings.times[at], readings.block.outcomes[at]);
            if outcome == Outcome::Undecided
                || !usual.contains(&time)
                || waits && time <= self.watermark.max(self.internal_watermark_max)
                || follows_clock && time <= fold.state.watermark
            {
                end = at;
                break;
            }
            self.observe(fold, time);
            fold.meter.advance(time, || events.block.heads[at].offset);
            let is_filtered = events.block.outcomes[at] == Outcome::Filtered;
            self.counting.panes.count_one(time, !is_filtered);
            fold.note_skew(time, events.block.heads[at].timestamp);
            if is_filtered {
                self.counters.filtered += 1;
                continue;
            }
            earliest_ms = earliest_ms.min(time);
            if waits {
                fold.meter.count(time);
                fold.earliest_ms = fold.earliest_ms.min(time);
            }
            if outcome == Outcome::Counts {
                records.push((at as u32, ROOT));
            }
        }
        (end, Some(earliest_ms).filter(|time| *time < i64::MAX))
    }

    /// Computes the internal partition of each record that has none cached, and caches it in the
    /// table.
    fn route_joined(
        &mut self,
        fold: &mut Fold,
        way: &Broadcast,
        (events, joined): (&Events<'_>, &mut Joined<'_>),
        records: &[(u32, u32)],
    ) {
        if self.config.internal_partition_count == 1 {
            return;
        }
        let mut payload = Vec::new();
        for at in records.iter().map(|(at, _)| *at as usize) {
            if joined.routes[at].is_some() && !cfg!(debug_assertions) {
                continue;
            }
            payload.clear();
            for cells in events.columns() {
                events.block.heaps.encode_typed(&cells[at], &mut payload);
            }
            let partition = self.partition_of_event(fold, None, &[], &payload) as u16;
            let known = joined.routes[at].replace(partition);
            debug_assert!(
                known.is_none_or(|known| known == partition),
                "the events of one key of a lookup go to several partitions"
            );
            if let (Some(value), Some(table)) = (joined.values[at], way.tables.first()) {
                self.note_route(*table, value, partition);
            }
        }
    }

    /// Sets each record's pending row, and removes the records that lie between two windows.
    #[inline(never)]
    fn find_joined_rows(
        &mut self,
        windows: &WindowAssigner,
        joined: &Joined<'_>,
        records: &mut Vec<(u32, u32)>,
    ) {
        let (readings, heaps) = (&joined.readings, &joined.readings.block.heaps);
        let partition_of = |at: usize| joined.routes[at].unwrap_or(0);
        self.known_rows.keep_bounds();
        // Cache the last pane, and each internal partition's `KnownRows` node within it.
        let (mut pane, mut nodes) = (None::<Pane>, vec![ROOT; self.internals.len()]);
        records.retain_mut(|(at, node)| {
            let (time, partition) = (readings.times[*at as usize], partition_of(*at as usize));
            if !pane.as_ref().is_some_and(|pane| pane.span.contains(time)) {
                pane = windows.pane_at(time);
                nodes.fill(ROOT);
            }
            let (Some(pane), known) = (&pane, &mut nodes[usize::from(partition)]) else {
                return false;
            };
            if *known == ROOT {
                let start = Cell::of_number(pane.span.start(), partition.into());
                *known = self.known_rows.node(ROOT, &start, heaps);
            }
            *node = *known;
            true
        });
        let (mut group, pending) = (Vec::new(), &mut self.pending);
        let mut row_by_bytes = |at: usize| {
            let time = readings.times[at];
            let pane = pane.filter(|pane| pane.span.contains(time));
            let Some(pane) = pane.or_else(|| windows.pane_at(time)) else {
                unreachable!("records without a pane were taken out");
            };
            readings.encode_group(at, &mut group);
            let partition = i32::from(partition_of(at));
            let hash = pending.hash(&pane, &group).wrapping_add(partition as u64);
            let found = pending.find_in(hash, &pane, &group, partition);
            let insert = || pending.insert(hash, &pane, RowTime::First, &group, partition);
            let RowIndex(row) = found.unwrap_or_else(insert);
            row
        };
        if !self.known_rows.is_of_use(records.len()) {
            for (at, node) in records {
                *node = row_by_bytes(*at as usize);
            }
            return;
        }
        let without_groups = [vec![Cell::NULL; readings.times.len()].into()];
        let groups = Some(&readings.groups[..]).filter(|groups| !groups.is_empty());
        let Some((last, leading)) = groups.unwrap_or(&without_groups).split_last() else {
            return;
        };
        for cells in leading {
            for (at, node) in records.iter_mut() {
                *node = self.known_rows.node(*node, &cells[*at as usize], heaps);
            }
        }
        let mut rest = &mut records[..];
        while let [(at, node), others @ ..] = self.known_rows.follow(rest, last, heaps) {
            let row = row_by_bytes(*at as usize);
            self.known_rows
                .insert(*node, &last[*at as usize], heaps, row);
            (*node, rest) = (row, others);
        }
    }
}
