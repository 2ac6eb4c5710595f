//! An aggregation of partials without a window or a TTL. Its groups are packed as those of windows
//! are, and never go. So instead of timers, it has a list of the groups that have changed.
//!
//! Its results, their order and its snapshots are those of `aggregate.rs`.

use std::cmp::Reverse;
use std::sync::Arc;

use super::aggregate::CHANGED;
use super::changes::Head;
use super::{Context, Functions, Stage, State, StateMut, instant};
use crate::compiled::tree::{Aggregate, Loaded};
use crate::engine::merge::groups::{FETCHED_MAX, Fetched, GroupId, Groups, Packable};
use crate::engine::merge::operator::{Added, Extent, Report, Reported, StateSize};
use crate::engine::merge::store::{AnyStore, Timers};
use crate::engine::merge::unsaved::{Next, Unsaved};
use crate::query::logical::Firing;
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned};
use crate::types::value::Value;
use crate::windowing::accumulator::aggregates::Aggregates;
use crate::windowing::accumulator::row::RowLayout;
use crate::windowing::accumulator::{Accumulator, encode_all};
use crate::windowing::partial::{RowBytes, RowTime};

#[derive(Debug)]
pub(super) struct Totals {
    layout: RowLayout,
    /// True if the time of a result is its last aggregate; see `Aggregation::add_latest_timestamp`.
    /// Otherwise the pane of a partial is the instant of its latest record.
    has_timestamps: bool,
    /// Without GROUP BY: the accumulators of a partial without records.
    empty: Option<Vec<u8>>,
    groups: Groups<Total>,
    /// The groups to report, each with its serial.
    changed: Vec<(u32, GroupId)>,
    /// True if the first of them to report is the last of the list.
    is_sorted: bool,
    unsaved: Unsaved,
    /// Memory that is reused from row to row.
    row: Aggregates,
    group_key: String,
    accumulators: Vec<Accumulator>,
}

#[derive(Debug, Default)]
struct Total {
    /// The number of groups before this one.
    serial: u32,
    /// The time of its result.
    latest: i64,
    reported: Reported,
    has_changed: bool,
    aggregates: Aggregates,
}

impl Totals {
    pub fn serves(aggregate: &Aggregate) -> bool {
        aggregate.takes_partials
            && aggregate.windows.is_none()
            && aggregate.time_to_live_ms.is_none()
    }

    pub fn new(aggregate: &Arc<Aggregate>, has_timestamps: bool) -> Totals {
        let aggregation = &aggregate.aggregation;
        let layout = RowLayout::new(&aggregation.functions, aggregation.arguments.places());
        let mut empty = Vec::new();
        let accumulators = aggregation.functions.iter().copied().map(Accumulator::new);
        encode_all(&Vec::from_iter(accumulators), &mut empty);
        Totals {
            empty: aggregation.group_by.is_empty().then_some(empty),
            groups: Groups::new(!layout.grows()),
            layout,
            has_timestamps,
            changed: Vec::new(),
            is_sorted: true,
            unsaved: Unsaved::default(),
            row: Aggregates::default(),
            group_key: String::new(),
            accumulators: Vec::new(),
        }
    }

    fn add(&mut self, row: &RowBytes<'_>, id: Option<GroupId>) -> Result<(), CodecError> {
        self.row.decode_from(&self.layout, row.accumulators)?;
        let latest = if self.has_timestamps {
            0
        } else {
            row.pane.start()
        };
        let Some(id) = id else {
            let serial = self.groups.len() as u32;
            let total = self.groups.load_new();
            (total.serial, total.latest, total.has_changed) = (serial, latest, true);
            std::mem::swap(&mut total.aggregates, &mut self.row);
            let id = self.groups.insert(row.group, &self.layout);
            self.unsaved.note_change(id);
            self.list(serial, id);
            return Ok(());
        };
        self.note_change(id);
        let Some((_, total)) = self.groups.load(id, &self.layout) else {
            return Ok(());
        };
        total.aggregates.merge_from(&self.layout, &mut self.row);
        total.latest = total.latest.max(latest);
        let (serial, is_listed) = (
            total.serial,
            std::mem::replace(&mut total.has_changed, true),
        );
        self.groups.store(id, &self.layout);
        if !is_listed {
            self.list(serial, id);
        }
        Ok(())
    }

    fn list(&mut self, serial: u32, id: GroupId) {
        self.changed.push((serial, id));
        self.is_sorted = false;
    }

    /// Call this before a group changes, and before it is loaded.
    fn note_change(&mut self, id: GroupId) {
        if self.unsaved.note_change(id) {
            let item = self.item(id);
            self.unsaved.write_early(&item);
        }
    }

    /// An item of a snapshot, as `Store` writes it for a group of `aggregate.rs`.
    fn item(&mut self, id: GroupId) -> Vec<u8> {
        let mut item = Vec::with_capacity(96);
        let Some((name, total)) = self.groups.load(id, &self.layout) else {
            return item;
        };
        let stamp = total
            .aggregates
            .lend(&self.layout, &mut self.accumulators, timestamp);
        let (rows, since, retractables) = (1, 0, 0);
        put_bytes(&mut item, name);
        put_unsigned(&mut item, total.serial.into());
        put_unsigned(&mut item, rows);
        put_signed(
            &mut item,
            if self.has_timestamps {
                stamp
            } else {
                total.latest
            },
        );
        put_signed(&mut item, since);
        put_unsigned(&mut item, total.reported.results.into());
        put_bool(&mut item, total.reported.is_shown);
        let timers = Timers {
            deadline: total.has_changed.then_some(CHANGED),
            expiry: None,
        };
        timers.encode(&mut item);
        put_unsigned(&mut item, self.layout.places().len() as u64);
        total.aggregates.encode(&self.layout, &mut item);
        item.push(retractables);
        item
    }
}

/// See [`Totals::has_timestamps`].
fn timestamp(accumulators: &[Accumulator]) -> i64 {
    match accumulators.last().map(Accumulator::result) {
        Some(Value::Int(latest)) => latest,
        _ => 0,
    }
}

impl Stage for Totals {
    fn take(&mut self, _: Head, _: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        Err("the aggregate takes only partials".to_owned())
    }

    fn add_partial(&mut self, row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        self.add(row, self.groups.find(row.group))?;
        Ok(Added::Counted)
    }

    fn add_partials(&mut self, rows: &[RowBytes<'_>], _late_at: i64) -> Result<u64, CodecError> {
        let hashes: Fetched<_> = rows.iter().map(|it| self.groups.hash(it.group)).collect();
        let fetched = self.groups.fetch_hashed(&hashes);
        self.unsaved.fetch(fetched.into_iter());
        for (row, hash) in rows.iter().zip(hashes) {
            self.add(row, self.groups.find_hashed(hash, row.group))?;
        }
        Ok(0)
    }

    fn open_total(&mut self, time: i64, _closed_at: i64) {
        if let (0, Some(empty), Some(pane)) = (self.groups.len(), self.empty.clone(), instant(time))
        {
            let row = RowBytes {
                time: RowTime::First,
                order: 0,
                pane,
                group: &[],
                accumulators: &empty,
            };
            let added = self.add(&row, None);
            debug_assert!(added.is_ok(), "the row has the job's own encoding");
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if context.clock.holds_back {
            return false;
        }
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.changed.sort_unstable_by_key(|it| Reverse(it.0));
        }
        if self.changed.len().is_multiple_of(FETCHED_MAX) {
            let next = self.changed.iter().rev().take(FETCHED_MAX);
            self.groups.fetch(next.map(|(_, id)| *id));
        }
        let Some((_, id)) = self.changed.pop() else {
            return false;
        };
        self.note_change(id);
        let Some((group, total)) = self.groups.load(id, &self.layout) else {
            return true;
        };
        let (results, before, latest) = (context.results(), total.reported, total.latest);
        self.group_key.clear();
        results.write_group_key(group, &mut self.group_key);
        let report = |accumulators: &[Accumulator]| {
            let time = if self.has_timestamps {
                timestamp(accumulators)
            } else {
                latest
            };
            instant(time).map_or(before, |window| {
                results.report(Report {
                    group,
                    group_key: &self.group_key,
                    window,
                    accumulators,
                    before,
                })
            })
        };
        total.reported = total
            .aggregates
            .lend(&self.layout, &mut self.accumulators, report);
        total.has_changed = false;
        self.groups.store(id, &self.layout);
        true
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    fn state(&self) -> State<'_> {
        State::Store(self)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(self)
    }
}

impl AnyStore<Functions> for Totals {
    fn deadline(&self) -> Option<i64> {
        self.changed.first().map(|_| CHANGED)
    }

    fn expiry(&self) -> Option<i64> {
        None
    }

    fn size(&self) -> StateSize {
        StateSize {
            windows: 0,
            groups: self.groups.len(),
            bytes: self.groups.bytes() + self.changed.len() * size_of::<(u32, GroupId)>(),
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.groups.reserved_bytes()
    }

    fn knows_changes(&self) -> bool {
        self.unsaved.knows_changes()
    }

    fn early_bytes(&self) -> usize {
        self.unsaved.early_bytes()
    }

    fn begin_save(&mut self, extent: Extent) {
        self.unsaved.begin(extent);
    }

    fn save(&mut self) -> Option<Vec<u8>> {
        Some(match self.unsaved.next()? {
            Next::Items(items) => items,
            Next::Group(id) => {
                self.groups.fetch(self.unsaved.upcoming(FETCHED_MAX));
                let mut items = Vec::new();
                put_bytes(&mut items, &self.item(id));
                items
            }
        })
    }

    fn restore(&mut self, _: &Functions, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a total", item);
        let (name, serial) = (reader.bytes()?, reader.unsigned32()?);
        let (_rows, latest, _since) = (reader.unsigned()?, reader.signed()?, reader.signed()?);
        let reported = Reported {
            results: reader.unsigned32()?,
            is_shown: reader.bool()?,
        };
        let (timers, _functions) = (Timers::decode(&mut reader)?, reader.unsigned()?);
        let [accumulators @ .., 0] = reader.exact(reader.remaining())? else {
            return Err(reader.invalid("the total has retractions"));
        };
        let restored = Total {
            serial,
            latest: if self.has_timestamps { 0 } else { latest },
            reported,
            has_changed: timers.deadline.is_some(),
            aggregates: Aggregates::decode(&self.layout, accumulators)?,
        };
        // A later snapshot replaces the group.
        let known = self.groups.find(name);
        self.groups.remove(known.as_slice(), |_, _| {});
        *self.groups.load_new() = restored;
        let id = self.groups.insert(name, &self.layout);
        self.unsaved.note_change(id);
        Ok(())
    }

    fn finish_restore(&mut self) {
        self.unsaved.set_saved();
        for id in self.groups.ids() {
            let total = self.groups.load(id, &self.layout).map(|(_, total)| total);
            if let Some(serial) = total.filter(|it| it.has_changed).map(|it| it.serial) {
                self.list(serial, id);
            }
        }
    }
}

impl Packable for Total {
    type Rules = RowLayout;

    fn empty() -> Total {
        Total::default()
    }

    fn reset(&mut self) {
        self.reported = Reported::default();
    }

    fn heap_bytes(&self) -> usize {
        self.aggregates.heap_bytes()
    }

    fn pack(&self, _: &RowLayout, out: &mut Vec<u8>) {
        put_unsigned(out, self.serial.into());
        put_signed(out, self.latest);
        put_unsigned(out, self.reported.results.into());
        put_bool(out, self.reported.is_shown);
        put_bool(out, self.has_changed);
        self.aggregates.pack(out);
    }

    fn unpack(&mut self, layout: &RowLayout, mut state: Reader<'_>) -> Result<(), CodecError> {
        (self.serial, self.latest) = (state.unsigned32()?, state.signed()?);
        (self.reported.results, self.reported.is_shown) = (state.unsigned32()?, state.bool()?);
        self.has_changed = state.bool()?;
        self.aggregates.unpack_from(layout, &mut state)
    }
}
