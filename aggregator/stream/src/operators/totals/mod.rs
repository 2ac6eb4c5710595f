//! An aggregation of partials without a window or a TTL. Its groups are packed like those of window
//! aggregations, and are never removed.
//!
//! It produces the same results, in the same order, and the same snapshots as `aggregate.rs`.

mod cache;
mod table;
mod total;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction::CountDistinct;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::tally::Tally;
use streamgauge_aggregates::accumulator::{Accumulator, encode_all};
use streamgauge_aggregates::partial::{RowBytes, RowTime};
use streamgauge_common::codec::CodecError;
use streamgauge_common::testing::Knob;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Aggregate, Loaded};

use super::context::Context;
use super::executor::{Executor, instant, state_in};
use super::rows::changes::Head;
use crate::operators::operator::{Added, Report};
use crate::state::groups::GroupId;
use crate::state::store::AnyStore;
use table::Table;
use total::Form;

/// The maximum number of groups whose first result is deferred during a backlog. Deferring saves
/// work only if their keys recur, and groups that are evicted meanwhile must be read back.
const UNREPORTED_MAX: Knob<usize> = Knob {
    production: 1 << 17,
    test: 300,
};

#[derive(Debug)]
pub(super) struct Totals {
    groups: Table,
    /// Without GROUP BY: the accumulators of a partial without records.
    empty: Option<Vec<u8>>,
    /// True if [`UNREPORTED_MAX`] applies.
    has_bounded_hold: bool,
    /// True while a report is in progress, from its first result to its last.
    is_reporting: bool,
    /// Memory that is reused from row to row.
    row: Aggregates,
    group_key: String,
    accumulators: Vec<Accumulator>,
}

impl Totals {
    pub fn serves(aggregate: &Aggregate) -> bool {
        aggregate.takes_partials
            && aggregate.windows.is_none()
            && aggregate.time_to_live_ms.is_none()
    }

    /// For `has_timestamps`, see [`Form`].
    pub fn new(aggregate: &Arc<Aggregate>, has_timestamps: bool, has_bounded_hold: bool) -> Totals {
        let aggregation = &aggregate.aggregation;
        let layout = aggregation.layout_of_totals();
        let mut empty = Vec::new();
        let accumulators = aggregation.functions.iter().copied().map(Accumulator::new);
        encode_all(&Vec::from_iter(accumulators), &mut empty);
        Totals {
            groups: Table::new(Form {
                layout,
                has_timestamps,
            }),
            empty: aggregation.group_by.is_empty().then_some(empty),
            has_bounded_hold,
            is_reporting: false,
            row: Aggregates::default(),
            group_key: String::new(),
            accumulators: Vec::new(),
        }
    }

    /// Moves the values out of the distinct counts in memory. Calls `take` for each count, with its
    /// group and its accumulator index.
    pub fn take_distinct(&mut self, mut take: impl FnMut(&[u8], usize, Tally)) {
        if self
            .groups
            .form
            .layout
            .places()
            .iter()
            .all(|it| it.0 != CountDistinct)
        {
            return;
        }
        for id in self.groups.changed() {
            self.groups.change(id, |group, total, _| {
                for (at, accumulator) in total.aggregates.own_mut().iter_mut().enumerate() {
                    if let Accumulator::Tally(values) = accumulator
                        && values.function() == CountDistinct
                        && !values.is_empty()
                    {
                        take(
                            group,
                            at,
                            std::mem::replace(values, Tally::new(CountDistinct)),
                        );
                    }
                }
            });
        }
    }

    /// Sets the result of a count that [`Totals::take_distinct`] has emptied.
    pub fn set_distinct(&mut self, group: &[u8], at: usize, count: u64) -> Option<()> {
        let (id, mut outcome) = (self.groups.find(group)?, None);
        self.groups.change(id, |_, total, _| {
            let own = total.aggregates.own_mut().get_mut(at);
            outcome = own.map(|it| *it = Accumulator::Tally(Box::new(Tally::counted(count))));
        });
        outcome
    }

    fn add(&mut self, row: &RowBytes<'_>, id: Option<GroupId>) -> Result<(), CodecError> {
        let form = &self.groups.form;
        self.row.decode_from(&form.layout, row.accumulators)?;
        let latest = form.kept_time(row.pane.start());
        match id {
            Some(id) => self.groups.change(id, |_, total, form| {
                total.aggregates.merge_from(&form.layout, &mut self.row);
                (total.latest, total.is_due) = (total.latest.max(latest), true);
            }),
            None => self.groups.insert(row.group, |total| {
                std::mem::swap(&mut total.aggregates, &mut self.row);
                (total.latest, total.is_due) = (latest, true);
            }),
        }
        Ok(())
    }
}

impl Executor for Totals {
    fn take(&mut self, _: Head, _: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        Err("the aggregate takes only partials".to_owned())
    }

    fn add_partial(&mut self, row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        let id = self.groups.find(row.group);
        self.add(row, id).map(|()| Added::Counted)
    }

    fn add_partials(&mut self, rows: &[RowBytes<'_>], _late_at: i64) -> Result<u64, CodecError> {
        let hashes = self.groups.prefetch(rows.iter().map(|row| row.group));
        for (row, hash) in rows.iter().zip(hashes) {
            let id = self.groups.find_hashed(hash, row.group);
            self.add(row, id)?;
        }
        Ok(0)
    }

    fn open_total(&mut self, time: i64, _closed_at: i64) {
        let groups = self.groups.size().groups;
        if let (0, Some(empty), Some(pane)) = (groups, self.empty.clone(), instant(time)) {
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
        self.is_reporting |= !context.clock.holds_back
            || self.has_bounded_hold && self.groups.unreported() >= UNREPORTED_MAX.get();
        let Some(due) = self.is_reporting.then(|| self.groups.pop_due()).flatten() else {
            self.is_reporting = false;
            return false;
        };
        let results = context.results();
        self.groups.report(due, |group, total, form| {
            let (before, latest) = (total.reported, total.latest);
            self.group_key.clear();
            results.write_group_key(group, &mut self.group_key);
            let report = |accumulators: &[Accumulator]| {
                instant(form.time(latest, accumulators)).map_or(before, |window| {
                    results.report(Report {
                        group,
                        group_key: &self.group_key,
                        window,
                        accumulators,
                        before,
                    })
                })
            };
            total.reported = (total.aggregates).lend(&form.layout, &mut self.accumulators, report);
            total.is_due = false;
        });
        true
    }

    fn totals(&mut self) -> Option<&mut Totals> {
        Some(self)
    }

    fn report_once(&mut self) {
        self.groups.reports_once = true;
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    state_in!(Store, groups);
}
