//! A tree may have several pre-aggregated aggregates. Each has its own pending rows, its *lane*.
//! The active lane, for the partition being read, is stored in the combiner's own fields.

use std::collections::BTreeMap;
use std::mem::swap;

use streamgauge_aggregates::partial::RowTime;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::tree::Partials;

use super::Combiner;
use super::fold::known_rows::KnownRows;
use super::pending::PendingRows;

/// The inactive lanes, keyed by their aggregates' tags.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    parked: BTreeMap<u8, Lane>,
    /// The memory used by the pending rows of the inactive lanes.
    pub bytes: usize,
}

#[derive(Debug)]
struct Lane {
    pending: PendingRows,
    known_rows: KnownRows,
    bypass_left: usize,
}

impl Combiner {
    /// Makes the lane of `partials` the active one, and parks the previous lane.
    pub(super) fn turn_to(&mut self, partials: &Partials) {
        if partials.tag == self.pending.tag() {
            return;
        }
        let parked = partials.tag.and_then(|tag| self.lanes.parked.remove(&tag));
        let mut lane = parked.unwrap_or_else(|| Lane {
            pending: PendingRows::tagged(partials),
            known_rows: KnownRows::default(),
            bypass_left: 0,
        });
        self.swap_lane(&mut lane);
        let tag = lane.pending.tag();
        self.lanes.parked.extend(tag.map(|tag| (tag, lane)));
        let parked = self.lanes.parked.values();
        self.lanes.bytes = parked.map(|lane| lane.pending.bytes()).sum();
    }

    /// Moves the pending rows of all lanes into the batches of their internal partitions.
    pub(super) fn encode_rows(&mut self) {
        self.encode_lane();
        let mut parked = std::mem::take(&mut self.lanes).parked;
        for lane in parked.values_mut() {
            self.swap_lane(lane);
            self.encode_lane();
            self.swap_lane(lane);
        }
        (self.lanes.parked, self.encoded_bytes) = (parked, 0);
    }

    /// The pending rows of each lane.
    pub(super) fn all_pending(&self) -> impl Iterator<Item = &PendingRows> {
        let parked = self.lanes.parked.values().map(|lane| &lane.pending);
        parked.chain([&self.pending])
    }

    fn swap_lane(&mut self, lane: &mut Lane) {
        swap(&mut self.pending, &mut lane.pending);
        swap(&mut self.known_rows, &mut lane.known_rows);
        swap(&mut self.bypass_left, &mut lane.bypass_left);
    }

    fn encode_lane(&mut self) {
        if self.bypass_left == 0 {
            let (rows, records) = (self.pending.len(), self.pending.records());
            self.bypass_left = records_to_bypass(rows, records);
        }
        let internals = &mut self.internals;
        let counters = &mut self.counters;
        let (assigner, is_tagged) = (&self.assigner, self.pending.tag().is_some());
        let mut last_watched = vec![None; internals.len()];
        self.pending.drain(
            |internal_partition, pane, time, order, group, accumulators| {
                let Some(internal) = internals.get_mut(internal_partition as usize) else {
                    return;
                };
                internal
                    .builder
                    .add_row(time, order, pane.span, group, accumulators);
                let watched = match assigner {
                    // Do not track a tagged aggregate's panes: merge reports when its results are
                    // due.
                    _ if is_tagged => None,
                    // Track coarser panes for sessions, since there are too many to track
                    // individually.
                    WindowAssigner::Session(sessions) => sessions.watched(pane.span),
                    _ => Some(*pane),
                };
                if let Some(pane) = watched
                    && last_watched[internal_partition as usize].replace(pane.span)
                        != Some(pane.span)
                {
                    internal.open_panes.add(pane);
                }
                if let RowTime::At(time) = time {
                    internal.note_classified(time);
                }
                internal.open_panes.have_changed |= is_tagged;
                internal.has_data = true;
                counters.rows_out += 1;
            },
        );
        self.known_rows.clear();
    }
}

/// The minimum number of rows in a flush for concluding that groups do not repeat.
const ROWS_MIN: usize = 8_000;
/// After a flush in which pre-aggregation saved little, this many records per row bypass it.
const RECORDS_PER_ROW: usize = 32;

/// How many records bypass pre-aggregation after a flush that folded `records` into `rows`.
pub(crate) fn records_to_bypass(rows: usize, records: u64) -> usize {
    let saves_little = records <= (rows + rows / 8) as u64;
    if rows >= ROWS_MIN && saves_little {
        RECORDS_PER_ROW * rows
    } else {
        0
    }
}
