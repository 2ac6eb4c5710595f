//! Broadcast joins: combine looks a stream's records up in its own copy of a small table. It folds
//! them into partials if an aggregate follows, and otherwise sends the joined rows.
//!
//! Merge still receives all records of the table, and still has the lookup operator. Combine joins
//! a record only if it is certain of merge's result, and sends any other as an event. So the
//! results equal merge's, and combine can drop its copy at any time.
//!
//! - `admission.rs` says when an answer is final.
//! - `rows.rs` has the versions. `join.rs` looks up a block for an aggregate, and `events.rs` the
//!   events for any other operator.
//! - `loader.rs` reads the tables again, and checks them against the `summary.rs` of merge's.
//!
//! A partial or a joined row goes to the same internal partition as its records' events would. So
//! after a crash, offset ranges show whether a record was sent, whether joined or not.

mod admission;
mod dictionary;
mod events;
mod join;
mod loader;
mod row_list;
mod rows;
mod summary;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Event;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::put_unsigned;
use streamgauge_formats::decode::columns::Outcome;
use streamgauge_physical_plan::events::{Events, source_id, split_source};
use streamgauge_physical_plan::observed::Passage;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{BROADCAST_COUNTS, Broadcast, Tree};

use super::Combiner;
use admission::Ahead;
use events::Deferred;
pub(super) use join::Joined;
pub use loader::{TableExtent, TableLoader};
pub use summary::TableSummary;
use tables::Table;
pub use tables::{Fallback, Tables};

/// Per-record results of each step: `Some(node)` for that node's conditions, `None` for a lookup.
type Verdicts = Vec<(Option<usize>, Vec<Option<bool>>)>;

/// A combiner's state for broadcast joins.
#[derive(Debug)]
pub(super) struct Broadcasting {
    tables: Tables,
    /// The extents of the tables at the last flush.
    extents: Vec<TableExtent>,
    /// True if this combiner belongs to a [`TableLoader`].
    is_loading: bool,
    ahead: BTreeMap<i32, Ahead>,
    horizon: i64,
    advanced_at_ms: i64,
    /// Rows kept and dropped since the last flush, to report to merge: by node, or `None` for
    /// lookups.
    counts: BTreeMap<Option<usize>, Passage>,
    earliest_ms: Option<i64>,
    deferred: Deferred,
}

/// The broadcast join state from which a pre-aggregator starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LookupStart {
    pub extents: Vec<TableExtent>,
    horizon: i64,
    /// The `admitted_to` and `readable_to` offsets of each source partition.
    offsets: BTreeMap<i32, (i64, i64)>,
    #[serde(skip)]
    pub tables: Option<Tables>,
}

impl Broadcasting {
    fn new(tables: Tables) -> Broadcasting {
        Broadcasting {
            tables,
            extents: Vec::new(),
            is_loading: false,
            ahead: BTreeMap::new(),
            horizon: WATERMARK_MIN,
            advanced_at_ms: i64::MIN,
            counts: BTreeMap::new(),
            earliest_ms: None,
            deferred: Deferred::default(),
        }
    }

    /// The latest event time for which the lookups of `way` are final.
    fn horizon_of(&self, way: &Broadcast) -> i64 {
        match way.awaits_versions {
            true => self.horizon,
            false => i64::MAX,
        }
    }

    /// Adds the verdicts of joined records to the counts. `earliest_ms` is the earliest event time
    /// that merge would have received for them.
    fn count(&mut self, verdicts: &Verdicts, records: Range<usize>, earliest_ms: i64) {
        self.earliest_ms = Some(self.earliest_ms.unwrap_or(earliest_ms).min(earliest_ms));
        for (node, verdicts) in verdicts {
            let count = |verdict| {
                let all = verdicts[records.clone()].iter();
                all.filter(|it| **it == Some(verdict)).count() as u64
            };
            self.counts.entry(*node).or_default().add(Passage {
                kept: count(true),
                left_out: count(false),
            });
        }
    }
}

/// The inputs that are the tables of broadcast joins.
fn table_inputs(plan: &Plan) -> BTreeSet<usize> {
    let broadcasts = plan.tree.iter().flat_map(|tree| &tree.broadcasts);
    broadcasts.flat_map(|it| it.tables.clone()).collect()
}

impl Combiner {
    /// The extents that a [`TableLoader`] must read after the sources have been assigned. `stored`
    /// has the summaries in merge's ledgers, by source partition. A non-empty table without a
    /// matching summary is omitted.
    pub fn stored_tables(
        &self,
        start_offset: impl Fn(i32) -> i64,
        stored: &[(i32, TableSummary)],
    ) -> Vec<TableExtent> {
        let extents = table_inputs(&self.job).into_iter().filter_map(|input| {
            let sources = self
                .sources
                .range(source_id(input, 0)..source_id(input + 1, 0));
            let offsets = sources.map(|(at, it)| (*at, start_offset(*at)..it.covered_max));
            let offsets = Vec::from_iter(offsets);
            let position: i64 = offsets.iter().map(|(_, offsets)| offsets.end).sum();
            let mut stored = stored.iter();
            let stored =
                stored.find(|it| split_source(it.0).0 == input && it.1.position == position);
            let is_new = offsets.iter().all(|(_, offsets)| offsets.is_empty());
            let new = is_new.then(TableSummary::default);
            Some(TableExtent {
                input,
                summary: stored.map(|(_, summary)| *summary).or(new)?,
                offsets,
            })
        });
        extents.collect()
    }

    /// Enables broadcast joins with the loader's tables. Call this before reading any record, once
    /// the loader has read the [stored tables](Combiner::stored_tables).
    pub fn use_tables(&mut self, mut loader: TableLoader) -> Tables {
        loader.verify();
        for input in table_inputs(&self.job) {
            loader.tables.write().entry(input).or_insert(Table {
                summary: TableSummary::default(),
                rows: Err(Fallback::Incomplete),
            });
        }
        self.broadcasting = Some(Box::new(Broadcasting {
            extents: loader.extents,
            ..Broadcasting::new(loader.tables.clone())
        }));
        loader.tables
    }

    /// True if at least one stream has usable copies of all its tables in this combiner.
    pub fn does_lookups(&self) -> bool {
        let (Some(broadcasting), Some(tree)) = (&self.broadcasting, &self.job.tree) else {
            return false;
        };
        let tables = broadcasting.tables.read();
        let has_rows = |input| tables.get(input).is_some_and(|it| it.rows.is_ok());
        let mut broadcasts = tree.broadcasts.iter();
        broadcasts.any(|it| it.tables.iter().all(has_rows))
    }

    /// Joins the admitted records of a block. `None` if there are none, or if a table is missing.
    pub(super) fn join_block<'c>(
        &self,
        source: i32,
        (tree, way): (&Tree, &Broadcast),
        events: &Events<'c>,
        earliest_ms: i64,
    ) -> Option<Joined<'c>> {
        let broadcasting = self.broadcasting.as_ref()?;
        let admitted_to = self.sources.get(&source)?.admitted_to;
        let horizon = broadcasting.horizon_of(way);
        let (times, mut outcomes) = (events.times(earliest_ms), events.block.outcomes.clone());
        for ((outcome, head), time) in outcomes.iter_mut().zip(events.block.heads).zip(&times) {
            if head.offset >= admitted_to || *time > horizon {
                *outcome = Outcome::Undecided;
            }
        }
        if !outcomes.contains(&Outcome::Counts) {
            return None;
        }
        let tables = broadcasting.tables.read();
        join::join((tree, way), &tables, events, times, outcomes)
    }

    /// Caches the internal partition for events whose join key has number `value` in this table.
    pub(super) fn note_route(&self, input: usize, value: u32, partition: u16) {
        let tables = self.broadcasting.as_ref().map(|it| it.tables.read());
        let table = tables.as_ref().and_then(|tables| tables.get(&input));
        if let Some(Ok(rows)) = table.map(|table| &table.rows) {
            rows.set_route(value, partition);
        }
    }

    /// Counts joined records for reporting to merge. See [`Broadcasting::count`].
    pub(super) fn count_joined(&mut self, joined: &Joined<'_>, records: Range<usize>, time: i64) {
        if let Some(broadcasting) = &mut self.broadcasting {
            broadcasting.count(&joined.verdicts, records, time);
        }
    }
}

impl Combiner {
    pub(super) fn set_readable_to(&mut self, source: i32, offset: i64) {
        if let Some(source) = self.sources.get_mut(&source) {
            source.readable_to = offset;
        }
    }

    /// Applies a table record's event to the local copy. Returns true if it must also go to merge.
    pub(super) fn note_version(&mut self, event: &Event<'_>, covered_max: i64) -> bool {
        let (Some(broadcasting), Some(tree)) = (&self.broadcasting, self.job.tree.as_ref()) else {
            return true;
        };
        // Skip offsets below `covered_max`, which the loader has already applied.
        if event.position.offset >= covered_max {
            let mut tables = broadcasting.tables.write();
            if let Some(table) = tables.get_mut(&split_source(event.position.partition).0) {
                table.put(tree, event, self.watermark);
            }
        }
        !broadcasting.is_loading
    }

    /// The current read positions and summaries of the tables.
    fn table_extents(&self) -> Vec<TableExtent> {
        let Some(broadcasting) = &self.broadcasting else {
            return Vec::new();
        };
        let (tables, mut extents) = (broadcasting.tables.read(), broadcasting.extents.clone());
        for extent in &mut extents {
            for (source, offsets) in &mut extent.offsets {
                offsets.end = offsets.end.max(self.next_offset(*source).unwrap_or(0));
            }
            if let Some(table) = tables.get(&extent.input) {
                let position = extent.offsets.iter().map(|(_, it)| it.end).sum();
                extent.summary = table.summary_at(position);
            }
        }
        extents
    }

    /// Puts the summaries that have changed into the offset counts of the next flush.
    pub(super) fn send_summaries(&mut self) {
        let extents = self.table_extents();
        let Some(broadcasting) = &mut self.broadcasting else {
            return;
        };
        for (now, before) in extents.iter().zip(&broadcasting.extents) {
            if now.summary != before.summary
                && let Some((first, _)) = now.offsets.first()
                && let Some(source) = self.sources.get_mut(first)
            {
                source.source_counts.table = Some(now.summary);
            }
        }
        broadcasting.extents = extents;
    }

    /// Sends merge an event with the lookup and filter counts of the records joined here.
    pub(super) fn send_counts(&mut self) {
        let (Some(broadcasting), Some(internal)) =
            (&mut self.broadcasting, self.internals.first_mut())
        else {
            return;
        };
        let Some(event_time) = broadcasting.earliest_ms.take() else {
            return;
        };
        let (mut counts, mut payload) = (std::mem::take(&mut broadcasting.counts), Vec::new());
        let lookups = counts.remove(&None).unwrap_or_default();
        put_unsigned(&mut payload, lookups.kept + lookups.left_out);
        put_unsigned(&mut payload, lookups.left_out);
        for (node, passage) in counts {
            for number in [node.unwrap_or(0) as u64, passage.kept, passage.left_out] {
                put_unsigned(&mut payload, number);
            }
        }
        internal.has_data = true;
        internal.builder.add_event(&Event {
            position: Position {
                event_time,
                partition: BROADCAST_COUNTS,
                offset: 0,
            },
            follows_gap: false,
            payload: &payload,
        });
    }

    /// The broadcast state for a pre-aggregator of `partitions`. `None` if there are no tables.
    pub(super) fn lookup_start(&self, partitions: &[i32]) -> Option<LookupStart> {
        let (broadcasting, mut extents) = (self.broadcasting.as_ref()?, self.table_extents());
        let dropped = broadcasting.tables.fallbacks();
        extents.retain(|extent| dropped.iter().all(|(input, _)| *input != extent.input));
        let offsets = partitions.iter().filter_map(|partition| {
            let source = self.sources.get(partition)?;
            Some((*partition, (source.admitted_to, source.readable_to)))
        });
        Some(LookupStart {
            extents,
            horizon: broadcasting.horizon,
            offsets: offsets.collect(),
            tables: Some(broadcasting.tables.clone()),
        })
    }

    /// Applies the broadcast state to a pre-aggregator's combiner, after its sources are assigned.
    pub(super) fn begin_lookups(&mut self, start: LookupStart) {
        for (partition, offsets) in start.offsets {
            if let Some(source) = self.sources.get_mut(&partition) {
                (source.admitted_to, source.readable_to) = offsets;
            }
        }
        self.broadcasting = start.tables.map(|tables| {
            Box::new(Broadcasting {
                horizon: start.horizon,
                ..Broadcasting::new(tables)
            })
        });
    }
}
