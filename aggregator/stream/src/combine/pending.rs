//! The partial rows pending since the last flush: a hash table keyed by (pane, group), whose keys
//! and aggregates are stored in flat vectors.
//!
//! A record of a known group costs one hash and one comparison, and allocates nothing. The
//! aggregates are kept in the short form that accumulator/row.rs describes.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use streamgauge_aggregates::accumulator::row::{Place, RowLayout, RowState};
use streamgauge_aggregates::accumulator::summary::Summary;
use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction};
use streamgauge_aggregates::partial::RowTime;
use streamgauge_aggregates::window::{Pane, SessionWindows, Window};
use streamgauge_physical_plan::tree::Partials;

/// Partial rows, in the order in which their groups first appeared.
#[derive(Debug)]
pub struct PendingRows {
    layout: RowLayout,
    /// The aggregate's tag, if the tree has several. See [`Partials::tag`].
    tag: Option<u8>,
    /// For a tagged aggregate without windows: the latest event time in each row, which is sent as
    /// its pane.
    latest: Option<Vec<i64>>,
    /// The memory of an empty row, excluding its group's bytes.
    row_bytes: usize,
    /// True if some accumulator can grow with any record, however small. Heap usage is then
    /// measured for every record, and otherwise only for large ones.
    grows: bool,
    // The random seed affects only the table's memory layout, never the output.
    hasher: RandomState,
    table: HashTable<u32>,
    rows: Vec<PendingRow>,
    /// The number of records in each row, stored separately so that counting touches little memory.
    records: Vec<u64>,
    /// The groups' bytes, one after another.
    groups: Vec<u8>,
    /// The summaries of all rows, one after another; all rows have the same number.
    summaries: Vec<Summary>,
    /// The accumulators of all rows, one after another; all rows have the same number.
    accumulators: Vec<Accumulator>,
    /// The measured heap memory that records have added to the accumulators.
    heap_bytes: usize,
    /// The memory that the rows which bypassed the table would have used in it.
    bypassed_bytes: usize,
    /// The earliest end of any pending row's window.
    first_end: Option<i64>,
}

#[derive(Debug)]
struct PendingRow {
    hash: u64,
    pane: Pane,
    time: RowTime,
    group: Range<usize>,
    internal_partition: i32,
    /// Fallback accumulators for values that do not fit a summary. See [`RowState::beside`].
    beside: Option<Box<[Accumulator]>>,
}

/// The position of a (pane, group) among the pending rows.
#[derive(Debug, Clone, Copy)]
pub struct RowIndex(pub(super) u32);

impl PendingRows {
    pub fn new(functions: &[AggregateFunction], places: &[Place]) -> PendingRows {
        let layout = RowLayout::new(functions, places);
        let accumulator_bytes = |function: &AggregateFunction| {
            size_of::<Accumulator>() + Accumulator::new(*function).heap_bytes()
        };
        let accumulators_bytes: usize = layout.own.iter().map(accumulator_bytes).sum();
        let summaries_bytes = layout.summaries * size_of::<Summary>();
        PendingRows {
            row_bytes: size_of::<(PendingRow, u64)>() + summaries_bytes + accumulators_bytes,
            grows: layout.grows(),
            layout,
            tag: None,
            latest: None,
            hasher: RandomState::default(),
            table: HashTable::new(),
            rows: Vec::new(),
            records: Vec::new(),
            groups: Vec::new(),
            summaries: Vec::new(),
            accumulators: Vec::new(),
            heap_bytes: 0,
            bypassed_bytes: 0,
            first_end: None,
        }
    }

    pub(super) fn tagged(partials: &Partials) -> PendingRows {
        let aggregation = &partials.aggregation;
        PendingRows {
            tag: partials.tag,
            latest: partials.windows.is_none().then(Vec::new),
            ..PendingRows::new(&aggregation.functions, aggregation.arguments.places())
        }
    }

    pub(super) fn tag(&self) -> Option<u8> {
        self.tag
    }

    pub(super) fn keeps_latest(&self) -> bool {
        self.latest.is_some()
    }

    /// Updates each row's latest event time, if this aggregate tracks it.
    #[inline]
    pub(super) fn note_times(&mut self, records: impl IntoIterator<Item = (RowIndex, i64)>) {
        let Some(latest) = &mut self.latest else {
            return;
        };
        latest.resize(self.rows.len(), i64::MIN);
        for (RowIndex(row), time) in records {
            latest[row as usize] = latest[row as usize].max(time);
        }
    }

    /// The span to send for a row: its pane, or for an aggregate without windows, the instant
    /// `time`.
    #[inline]
    pub(super) fn sent_span(&self, pane: &Pane, time: i64) -> Window {
        let instant = self
            .latest
            .as_ref()
            .and_then(|_| Window::new(time, time + 1));
        instant.unwrap_or(pane.span)
    }

    pub fn is_empty(&self) -> bool {
        self.first_end.is_none()
    }

    pub fn layout(&self) -> &RowLayout {
        &self.layout
    }

    /// The number of records in all rows.
    pub fn records(&self) -> u64 {
        self.records.iter().sum()
    }

    /// Accounts for a row that bypassed the table, so that flushes happen as if it were stored
    /// here.
    #[inline]
    pub fn note_bypassed(&mut self, pane: &Pane, group: &[u8]) {
        self.note_pane(pane);
        self.bypassed_bytes += self.row_bytes + group.len();
    }

    #[inline]
    fn note_pane(&mut self, pane: &Pane) {
        let end = pane.first.end();
        self.first_end = Some(self.first_end.map_or(end, |first| first.min(end)));
    }

    /// The earliest end of any pending row's window; `None` if there are no rows.
    pub fn first_end(&self) -> Option<i64> {
        self.first_end
    }

    /// Approximate size of the rows in memory. Their encoded size is of the same order.
    pub fn bytes(&self) -> usize {
        self.groups.len() + self.heap_bytes + self.bypassed_bytes + self.rows.len() * self.row_bytes
    }

    #[inline]
    pub fn hash(&self, pane: &Pane, group: &[u8]) -> u64 {
        self.hasher.hash_one((pane.span.start(), group))
    }

    pub fn hash_group(&self, group: &[u8]) -> u64 {
        self.hasher.hash_one(group)
    }

    #[inline]
    pub fn find(&self, hash: u64, pane: &Pane, time: RowTime, group: &[u8]) -> Option<RowIndex> {
        self.table
            .find(hash, |index| {
                let row = &self.rows[*index as usize];
                row.pane.span == pane.span
                    && row.time == time
                    && &self.groups[row.group.clone()] == group
            })
            .map(|index| RowIndex(*index))
    }

    /// Like [`PendingRows::find`], for groups that may have a separate row per internal partition.
    pub(super) fn find_in(
        &self,
        hash: u64,
        pane: &Pane,
        group: &[u8],
        internal_partition: i32,
    ) -> Option<RowIndex> {
        let found = self.table.find(hash, |index| {
            let row = &self.rows[*index as usize];
            (row.pane.span, row.internal_partition) == (pane.span, internal_partition)
                && &self.groups[row.group.clone()] == group
        });
        found.map(|index| RowIndex(*index))
    }

    /// Adds a row that [`PendingRows::find`] has not found.
    #[inline]
    pub fn insert(
        &mut self,
        hash: u64,
        pane: &Pane,
        time: RowTime,
        group: &[u8],
        internal_partition: i32,
    ) -> RowIndex {
        let row = self.push(hash, pane, time, group, internal_partition);
        self.table
            .insert_unique(hash, row.0, |index| self.rows[*index as usize].hash);
        row
    }

    #[inline]
    fn push(
        &mut self,
        hash: u64,
        pane: &Pane,
        time: RowTime,
        group: &[u8],
        internal_partition: i32,
    ) -> RowIndex {
        let index = self.rows.len() as u32;
        self.note_pane(pane);
        let start = self.groups.len();
        self.groups.extend_from_slice(group);
        self.records.push(0);
        self.rows.push(PendingRow {
            hash,
            pane: *pane,
            time,
            group: start..self.groups.len(),
            internal_partition,
            beside: None,
        });
        self.summaries
            .resize(self.summaries.len() + self.layout.summaries, Summary::EMPTY);
        let own = self.layout.own.iter();
        self.accumulators
            .extend(own.map(|function| Accumulator::new(*function)));
        RowIndex(index)
    }

    /// Finds the pending session that a record is certain to join, whatever merge's state for its
    /// group. `record` is the session that the record would form alone.
    ///
    /// With `may_meet_closed`, the record may touch a session that is closed at `late_at`, so it
    /// must lie within the pending session. Merge joins the pending session with all that it
    /// touches before it closes that other one.
    pub fn session(
        &self,
        sessions: &SessionWindows,
        record: Window,
        group: &[u8],
        late_at: i64,
        may_meet_closed: bool,
    ) -> Option<RowIndex> {
        let hash = self.hash_group(group);
        let is_of_group =
            |index: &u32| &self.groups[self.rows[*index as usize].group.clone()] == group;
        let index = *self.table.find(hash, is_of_group)?;
        let span = self.rows[index as usize].pane.span;
        let time = record.start();
        let touches = time <= span.end()
            && (span.start() <= time || !may_meet_closed && span.start() <= record.end());
        // Sessions are cut at fixed cell boundaries, so the record must be in the session's cell.
        let cell = sessions.cell(span.start());
        let window = Window::new(span.start(), span.end().min(cell.end()));
        let is_open = window.is_some_and(|window| !window.is_closed_at(late_at));
        let fits = touches && is_open && cell.contains(time);
        fits.then_some(RowIndex(index))
    }

    /// Extends a session's span to include another record.
    pub fn extend_session(&mut self, row: RowIndex, record: Window) {
        let pane = &mut self.rows[row.0 as usize].pane;
        pane.span = pane.span.hull(record);
    }

    /// Adds a session after [`PendingRows::session`] has found none. Lookups of the group then find
    /// this session instead of its previous one.
    pub fn insert_session(
        &mut self,
        hash: u64,
        pane: &Pane,
        time: RowTime,
        group: &[u8],
        internal_partition: i32,
    ) -> RowIndex {
        let row = self.push(hash, pane, time, group, internal_partition);
        let (rows, groups) = (&self.rows, &self.groups);
        let is_of_group = |index: &u32| &groups[rows[*index as usize].group.clone()] == group;
        match self.table.find_mut(hash, is_of_group) {
            Some(index) => *index = row.0,
            None => {
                self.table
                    .insert_unique(hash, row.0, |index| rows[*index as usize].hash);
            }
        }
        row
    }

    pub fn internal_partition(&self, row: RowIndex) -> i32 {
        self.rows[row.0 as usize].internal_partition
    }

    /// Counts a record in a row, and calls `add` to add its values.
    #[inline]
    pub fn update(&mut self, row: RowIndex, is_large: bool, add: impl FnOnce(&mut RowState<'_>)) {
        self.records[row.0 as usize] += 1;
        self.change(row, is_large, add);
    }

    /// Increments the record count of each of these rows. The values are added separately.
    #[inline]
    pub fn count(&mut self, rows: impl Iterator<Item = RowIndex>) {
        let records = &mut self.records[..];
        rows.for_each(|row| records[row.0 as usize] += 1);
    }

    /// Adds each record to its row's summary number `summary`. Stops at, and returns, the first
    /// record for which `add` returns false.
    #[inline]
    pub fn summarise(
        &mut self,
        summary: usize,
        records: &mut impl Iterator<Item = (usize, RowIndex)>,
        add: impl Fn(usize, &mut Summary) -> bool,
    ) -> Option<(usize, RowIndex)> {
        let (summaries, width) = (&mut self.summaries[..], self.layout.summaries);
        records.find(|(at, row)| !add(*at, &mut summaries[row.0 as usize * width + summary]))
    }

    /// Calls `add` to add the values of a record that has already been counted.
    #[inline]
    pub fn change(&mut self, row: RowIndex, is_large: bool, add: impl FnOnce(&mut RowState<'_>)) {
        let index = row.0 as usize;
        let (summaries, own) = (self.layout.summaries, self.layout.own.len());
        let accumulators = &mut self.accumulators[index * own..(index + 1) * own];
        let is_weighed = is_large || self.grows;
        let before = if is_weighed { weigh(accumulators) } else { 0 };
        let row = &mut self.rows[index];
        add(&mut RowState {
            layout: &self.layout,
            summaries: &mut self.summaries[index * summaries..(index + 1) * summaries],
            own: accumulators,
            beside: &mut row.beside,
            beside_bytes: &mut self.heap_bytes,
        });
        if is_weighed {
            self.heap_bytes = (self.heap_bytes + weigh(accumulators)).saturating_sub(before);
        }
    }

    /// Like [`PendingRows::change`], for one of the accumulators of a row.
    #[inline]
    pub(super) fn change_own(
        &mut self,
        (row, own): (RowIndex, usize),
        is_large: bool,
        add: impl FnOnce(&mut Accumulator),
    ) {
        let accumulator = &mut self.accumulators[row.0 as usize * self.layout.own.len() + own];
        let is_weighed = is_large || self.grows;
        let weigh = |accumulator: &Accumulator| match accumulator {
            Accumulator::Tally(tally) => tally.heap_bytes(),
            _ if is_weighed => accumulator.heap_bytes(),
            _ => 0,
        };
        let before = weigh(accumulator);
        add(accumulator);
        if is_weighed {
            self.heap_bytes = (self.heap_bytes + weigh(accumulator)).saturating_sub(before);
        }
    }

    /// The number of rows, which is also the arrival order of the next row or late candidate.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Passes every row (internal partition, pane, time, arrival order, group, and a function that
    /// writes its accumulators) to `each`, in insertion order. Then removes all rows, but keeps the
    /// allocations.
    pub fn drain(
        &mut self,
        mut each: impl FnMut(i32, &Pane, RowTime, usize, &[u8], &dyn Fn(&mut Vec<u8>)),
    ) {
        let (summaries, own) = (self.layout.summaries, self.layout.own.len());
        for (index, row) in self.rows.iter().enumerate() {
            let latest = self.latest.as_ref().and_then(|latest| latest.get(index));
            let pane = Pane {
                span: latest.map_or(row.pane.span, |time| self.sent_span(&row.pane, *time)),
                ..row.pane
            };
            let encode = |out: &mut Vec<u8>| {
                out.extend(self.tag);
                self.layout.encode(
                    self.records[index],
                    &self.summaries[index * summaries..(index + 1) * summaries],
                    &self.accumulators[index * own..(index + 1) * own],
                    row.beside.as_deref().unwrap_or_default(),
                    out,
                )
            };
            each(
                row.internal_partition,
                &pane,
                row.time,
                index,
                &self.groups[row.group.clone()],
                &encode,
            );
        }
        self.latest.iter_mut().for_each(Vec::clear);
        self.accumulators.clear();
        self.table.clear();
        self.rows.clear();
        self.records.clear();
        self.groups.clear();
        self.summaries.clear();
        self.heap_bytes = 0;
        self.bypassed_bytes = 0;
        self.first_end = None;
    }
}

fn weigh(accumulators: &[Accumulator]) -> usize {
    accumulators.iter().map(Accumulator::heap_bytes).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use streamgauge_aggregates::accumulator::encode_all;
    use streamgauge_aggregates::window::WindowAssigner;
    use streamgauge_common::value::Value;

    use super::*;
    use crate::tests::values::any_value;

    proptest! {
        #![proptest_config(test_scale::cases(2000))]

        #[test]
        fn a_row_with_summaries_leaves_like_one_with_accumulators(
            records in prop::collection::vec((any_value(), any_value()), 0..20),
        ) {
            use AggregateFunction::*;
            // count(*), five functions of the first argument and two of the second one.
            let functions = [Count, Sum, CountDistinct, Count, Min, Max, Avg, Max, Sum];
            let mut places = [Place::Summary(0); 9];
            places[0] = Place::Records;
            places[2] = Place::Accumulator;
            places[7..].fill(Place::Summary(1));
            let mut rows = PendingRows::new(&functions, &places);
            let pane = WindowAssigner::tumbling(10, 0).unwrap().pane_at(0).unwrap();
            let row = rows.insert(rows.hash(&pane, b"a"), &pane, RowTime::First, b"a", 0);
            let mut expected = functions.map(Accumulator::new);
            for (first, second) in &records {
                expected[0].add(&Value::Int(1));
                expected[1..7].iter_mut().for_each(|accumulator| accumulator.add(first));
                expected[7..].iter_mut().for_each(|accumulator| accumulator.add(second));
                rows.update(row, false, |row| {
                    row.summarise(0, first);
                    row.summarise(1, second);
                    row.own[0].add(first);
                });
            }
            let encoded = |accumulators: &[Accumulator]| {
                let mut bytes = Vec::new();
                encode_all(accumulators, &mut bytes);
                bytes
            };
            let mut left = Vec::new();
            rows.drain(|_, _, _, _, _, accumulators| accumulators(&mut left));
            prop_assert_eq!(left, encoded(&expected));
            prop_assert_eq!(rows.bytes(), 0);
        }
    }
}
