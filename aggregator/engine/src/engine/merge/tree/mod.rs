//! The operator of a [tree](crate::compiled::tree): passes batches of rows from the scans to the
//! root.
//!
//! Events wait in the inbox of their first node until the merger asks for a report. Then each node,
//! after its inputs, takes its rows by the watermark of the last report, and emits what is due at
//! the new one. A large inbox is emptied first, which bounds the rows between the nodes.
//!
//! The order of the steps depends on the rows alone, and not on where a report pauses. So a replay
//! gives the same results in the same order.

mod aggregate;
mod bounded;
mod broadcast;
mod buffer;
mod change_table;
mod changes;
mod column_change;
mod converter;
mod expiry;
mod fill;
mod first_seen;
mod join;
mod latest;
mod latest_results;
mod legacy;
mod lookup;
mod matches;
mod nearest;
mod operator;
mod order;
mod over;
mod packed_rows;
mod prefetch;
mod pruning;
mod rank;
mod reorder;
mod replay;
mod revised;
mod rows;
mod sender;
mod sink;
mod sort;
mod spool;
mod stale;
mod stateless;
mod temporal_filter;
mod totals;
mod upsert_order;
mod windows;

use std::fmt::Debug;
use std::sync::Arc;

use super::operator::{Added, Due, Operator, Reporter};
use super::store::{AnyStore, Backing};
use super::table::Table;
use crate::compiled::failures::Inaccuracy;
use crate::compiled::observed::Passage;
use crate::compiled::plan::Plan;
use crate::compiled::tree::{Kind, Loaded, Node, Tree, View};
use crate::query::logical::Firing;
use crate::types::codec::{CodecError, Reader};
use crate::windowing::accumulator::AggregateFunction;
use crate::windowing::emission::Emission;
use crate::windowing::incomplete::Loss;
use crate::windowing::partial::{Event, RowBytes, SourceRecord};
use crate::windowing::watermark::{END_OF_TIME, WATERMARK_MIN};
use crate::windowing::window::Window;
use broadcast::Bypass;
use change_table::ChangeTable;
use changes::{Changes, Head};
pub(super) use converter::{Converter, Times};
use expiry::Expiry;
use latest::FirstResults;
use reorder::ReorderQueue;
use replay::ReplayStage;
pub(super) use revised::LatestOperator;

/// The most rows that a node takes in one step, and the most times that it fires.
const STEP_ROWS: usize = 512;
/// The most pairs that a join tries in a step. Pairs that fail its condition fill no inbox.
const STEP_PAIRS: usize = 2_048;
/// A step ends when the next inbox has grown to this size.
const INBOX_BYTES: usize = 1 << 20;

/// What a node needs to decode its state.
pub(super) type Functions = Vec<AggregateFunction>;

#[derive(Debug)]
pub(super) struct TreeOperator {
    tree: Arc<Tree>,
    /// One for each node.
    stages: Vec<Box<dyn Stage>>,
    /// One for each scan with ordered changes. It does the work of the scan's node `Latest`, or
    /// feeds the table of a lookup.
    tables: Vec<Option<ChangeTable>>,
    /// The queue in front of each node whose rows are put in order first.
    reorders: Vec<Option<ReorderQueue>>,
    /// One for each node, and an unused one for the root. All are empty between two reports.
    inboxes: Vec<Changes>,
    /// One for each node. `None` if its condition counts as the job's `having`.
    passages: Vec<Option<Passage>>,
    /// One for each node.
    bypasses: Vec<Bypass>,
    /// The earliest time of the rows since the last report, for totals that open without input.
    first_time: Option<i64>,
    /// The nodes before this one are done with the report that is being made.
    done: usize,
    /// True if the job's `emit` says when continuous aggregates emit.
    is_paced: bool,
    /// See [`Plan::keeps_closed_windows`].
    keeps_closed: bool,
    /// One for each node.
    expiries: Vec<Expiry>,
    /// The watermark of the report that is being made, and that of the last complete one.
    watermark: i64,
    reported_watermark: i64,
    /// True if combine may have joined records since the last report. It tells only the first task.
    has_joined_rows: bool,
    is_first_task: bool,
    /// See [`Operator::set_backlog`]. Each batch sets it, so it is in no snapshot.
    is_backlog: bool,
    /// The nodes that emit only at the end; see [`Operator::defer_to_end`].
    deferred: Vec<usize>,
    /// The `late_at` of the last complete report.
    late_at: i64,
    /// Set once a TTL has been lengthened: the shorter one may have dropped rows up to this time.
    expired_to: Option<i64>,
    /// See [`Operator::duplicates_to`].
    duplicates_to: i64,
    /// The first item of the snapshot that is being written.
    head: Option<Vec<u8>>,
    /// If a step has [paused](Context::is_paused): how often its node had fired.
    paused: Option<usize>,
    backing: Option<Backing>,
}

/// The state of a node.
trait Stage: Debug + Send {
    /// An error says why the row is unreadable. The state must then be as it was.
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String>;

    /// Takes an insert straight from a scan, if all that the node does with it is to queue it.
    fn enqueue(&mut self, _head: Head, _row: &[u8]) -> bool {
        false
    }

    /// The memory of rows that the node holds during a report, beside its state.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Takes the first rows of an inbox together. Returns false if it needs them one by one.
    fn take_run(&mut self, _inbox: &mut Changes, _context: &mut Context<'_>) -> bool {
        false
    }

    /// Adds the event of a scan that has a view.
    fn add_versions(
        &mut self,
        _event: &Event<'_>,
        _view: &View,
        _context: &mut Context<'_>,
    ) -> Result<(), CodecError> {
        Err(Reader::new("event", &[]).invalid("the node has no table"))
    }

    /// The table of a lookup. Snapshots need more of it than its store.
    fn table(&mut self) -> Option<&mut Table<Functions>> {
        None
    }

    /// The rows that a lookup keeps beside its table, to revise their results.
    fn log(&self) -> Option<&dyn AnyStore<Functions>> {
        None
    }

    /// [`Stage::state_mut`] and [`Stage::log`].
    fn states_mut(&mut self) -> [StateMut<'_>; 2] {
        [self.state_mut(), StateMut::None]
    }

    /// The stage itself if it is a total, of which a query that ends needs more.
    fn totals(&mut self) -> Option<&mut totals::Totals> {
        None
    }

    /// Declares that the stage belongs to a query, and gets no row after its first report. It may
    /// then spill its groups in the order of that report.
    fn report_once(&mut self) {}

    /// Adds a row that combine has pre-aggregated. See [`Operator::add`].
    fn add_partial(&mut self, _row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        Err(Reader::new("partial row", &[]).invalid("the job takes events"))
    }

    /// See [`Operator::add_all`].
    fn add_partials(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        rows.iter()
            .map(|row| Ok(u64::from(self.add_partial(row, late_at)? != Added::Counted)))
            .sum()
    }

    /// Gives an aggregation without groups its row, unless it has one. SQL has that row even if the
    /// aggregation has no input.
    fn open_total(&mut self, _time: i64, _closed_at: i64) {}

    /// See [`super::ClosedState::bytes_max`].
    fn closed_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Says that rows up to this time may have passed the node without its knowledge: before a
    /// restart, or joined by combine.
    fn note_unseen_rows(&mut self, _time: i64) {}

    /// See [`TreeOperator::expired_to`].
    fn set_expired_to(&mut self, _time: i64) {}

    /// Emits a little of what is due. Returns false, after it has dropped what has expired, if
    /// nothing is left.
    fn fire(&mut self, _context: &mut Context<'_>) -> bool {
        false
    }

    /// Reads into the processor's cache what the first rows of the inbox will need.
    fn prefetch(&self, _node: &Node, _inbox: &Changes) {}

    /// The form in which the node takes the first results of the windows below it.
    fn first_results(&self) -> FirstResults {
        FirstResults::Upserts
    }

    /// False if the node only copies columns, so that they need not be decoded.
    fn reads_values(&self) -> bool {
        true
    }

    fn firing(&self) -> Firing {
        Firing::PerWindow
    }

    fn state(&self) -> State<'_> {
        State::None
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::None
    }
}

enum State<'s> {
    None,
    Store(&'s dyn AnyStore<Functions>),
    Operator(&'s dyn Operator),
}

enum StateMut<'s> {
    None,
    Store(&'s mut dyn AnyStore<Functions>),
    Operator(&'s mut dyn Operator),
}

/// The times of a report, held back by the delay of a node.
#[derive(Clone, Copy, Debug)]
struct Clock {
    /// Rows of windows that are closed at this time are late.
    closed_at: i64,
    /// Windows that are over at this time emit their rows. The broker's clock can move it.
    over_at: i64,
    /// No more rows come for windows that are closed at this time.
    late_at: i64,
    /// True if open windows emit their rows too.
    and_open: bool,
    /// True if continuous aggregates keep their changed rows for a later report.
    holds_back: bool,
}

/// What a node works with during a step.
struct Context<'c> {
    node: &'c Node,
    clock: Clock,
    out: &'c mut Changes,
    reporter: &'c mut dyn Reporter,
    /// See [`TreeOperator::passages`].
    passage: Option<&'c mut Passage>,
    bypass: Bypass,
    /// See [`Stage::first_results`], of the node's parent.
    first_results: FirstResults,
    keys: rows::RowKeys,
    /// True for the copy of a table's row, whose faults another partition reports.
    is_copy: bool,
    nulls_bad_values: bool,
    has_legacy_planner: bool,
    /// Set by a node whose next inbox has filled up in the middle of a row. It gets the row again.
    is_row_unfinished: bool,
    pairs_tried: usize,
    /// True if the step cannot end before the row is done.
    is_unlimited: bool,
    /// Set by [`Stage::fire`] to let a flush in. The step then goes on with another such call, so
    /// the order of the steps is the same as without the pause.
    is_paused: bool,
}

impl TreeOperator {
    /// If the job has a layout, this runs the share of one internal partition.
    pub fn new(tree: &Arc<Tree>, job: &Plan, partition: i32) -> TreeOperator {
        let is_paced = matches!(job.emission, Emission::Every(_));
        let gather = job.stages.as_ref().and_then(|stages| stages.gather);
        let keeps_results = match job.stages.as_ref() {
            Some(stages) => stages.orders.keeps_results,
            None => tree.keeps_results(),
        };
        let stage = |(at, node): (usize, &Node)| -> Box<dyn Stage> {
            if let Some(stages) = job.stages.as_ref().filter(|it| !it.runs(at, partition)) {
                return Box::new(sender::Sender::new(stages, at, partition));
            }
            if let (Kind::Aggregate(it), false) = (&node.kind, tree.has_legacy_planner)
                && let Some(stage) = revised::RevisedStage::new(it, job)
            {
                return Box::new(stage);
            }
            if let Some(stage) = pruning::PruningStage::new(tree, at, job, partition) {
                return Box::new(stage);
            }
            match &node.kind {
                Kind::Calc(calc) => Box::new(stateless::CalcStage::new(calc)),
                Kind::Unnest(unnest) => Box::new(Arc::clone(unnest)),
                Kind::Windows(windows) => Box::new(Arc::clone(windows)),
                Kind::Latest { ends_with_window } => {
                    let is_over_panes = tree.windows_below(at).is_some();
                    match *ends_with_window && job.packs_results() {
                        true => Box::new(latest_results::LatestResults::new(is_over_panes)),
                        false => Box::new(latest::Latest::new(*ends_with_window, is_over_panes)),
                    }
                }
                Kind::Aggregate(it) if totals::Totals::serves(it) => {
                    Box::new(totals::Totals::new(it, tree.is_lone_aggregate(), !is_paced))
                }
                Kind::Aggregate(it) => {
                    match it.windows.as_ref().filter(|_| !it.takes_retractions) {
                        Some(windows) => Box::new(windows::WindowStage::new(it, windows, job)),
                        None => Box::new(aggregate::AggregateStage::new(it)),
                    }
                }
                Kind::Rank(rank) => Box::new(rank::RankStage::new(rank, tree.rewrite_ms)),
                Kind::FirstSeen(it) if node.is_revised => ReplayStage::boxed(Arc::clone(it)),
                Kind::FirstSeen(it) => {
                    Box::new(first_seen::FirstSeenStage::new(it, job.has_floor()))
                }
                Kind::Sort(keys) => Box::new(sort::SortStage::new(keys, job.looks_up_at_once())),
                Kind::TemporalFilter { length_ms } => {
                    Box::new(temporal_filter::TemporalFilterStage::new(*length_ms))
                }
                Kind::Over(over) => over::stage(over, node.is_revised),
                Kind::Fill(fill) => Box::new(fill::FillStage::new(fill)),
                Kind::Interleave => Box::new(sort::SortStage::of_two_sides()),
                Kind::Join(join) => match &join.lookup {
                    Some(lookup) => {
                        let share = job
                            .stages
                            .as_ref()
                            .and_then(|it| lookup::Share::of(it, at, partition));
                        Box::new(lookup::LookupStage::new(node, join, lookup, share))
                    }
                    None if join.bound.is_temporal() => Box::new(legacy::TemporalStage::new(join)),
                    None if !join.nearest.is_empty() => Box::new(nearest::NearestStage::new(join)),
                    None => Box::new(join::JoinStage::new(node, join, job.has_floor())),
                },
                Kind::Match(found) if node.is_revised => {
                    ReplayStage::boxed(matches::Sequences::new(found))
                }
                Kind::Match(found) => Box::new(matches::MatchStage::new(found)),
                Kind::Sink { .. }
                    if keeps_results || gather.is_some_and(|it| it.reorders_upserts) =>
                {
                    Box::new(upsert_order::OrderedSink::new(tree, keeps_results))
                }
                Kind::Sink { updates } => Box::new(sink::Sink::new(*updates, tree)),
            }
        };
        let having = tree.last_aggregation();
        let stages = Vec::from_iter(tree.nodes.iter().enumerate().map(stage));
        let expiries = tree
            .nodes
            .iter()
            .zip(&stages)
            .map(|(node, stage)| match job.has_floor() {
                true => Expiry::of(tree, node, stage.firing()),
                false => Expiry::None,
            });
        let passage = |at| (!having.contains(&at)).then(Passage::default);
        TreeOperator {
            passages: (0..tree.nodes.len()).map(passage).collect(),
            bypasses: Bypass::of_nodes(tree, job.stages.as_ref().map(Arc::as_ref)),
            first_time: None,
            tree: Arc::clone(tree),
            expiries: expiries.collect(),
            watermark: WATERMARK_MIN,
            reported_watermark: WATERMARK_MIN,
            stages,
            tables: (0..tree.scans.len())
                .map(|scan| ChangeTable::new(tree, job.stages.as_ref(), scan, partition))
                .collect(),
            reorders: (0..tree.nodes.len())
                .map(|node| ReorderQueue::new(tree, job, node, partition))
                .collect(),
            inboxes: (0..=tree.nodes.len()).map(|_| Changes::default()).collect(),
            done: 0,
            is_paced,
            keeps_closed: job.keeps_closed_windows(),
            has_joined_rows: false,
            is_first_task: partition == 0,
            is_backlog: false,
            deferred: Vec::new(),
            late_at: WATERMARK_MIN,
            expired_to: None,
            duplicates_to: i64::MIN,
            head: None,
            paused: None,
            backing: None,
        }
    }

    /// Returns false if nothing was left to do.
    fn step(&mut self, clock: Clock, reporter: &mut dyn Reporter) -> bool {
        let (tree, count) = (&*self.tree, self.stages.len());
        let crowded = self.inboxes[..count]
            .iter()
            .rposition(|inbox| inbox.bytes() >= INBOX_BYTES);
        let paused = self.paused.take();
        let at = crowded.filter(|_| paused.is_none()).unwrap_or(self.done);
        let clock = self.clock_of(at, clock);
        let consumer = tree.nodes.get(at).and_then(|node| node.parent);
        let first_results = consumer.map(|edge| self.stages[edge.node].first_results());
        let Some((node, stage)) = tree.nodes.get(at).zip(self.stages.get_mut(at)) else {
            return false;
        };
        let parent = node.parent.map_or(count, |edge| edge.node);
        let (below, above) = self.inboxes.split_at_mut(parent);
        let (mut inbox, out) = (&mut below[at], &mut above[0]);
        if let Some(queue) = &mut self.reorders[at] {
            if queue.released.is_empty() && !inbox.is_empty() {
                queue.collect(inbox);
                return true;
            }
            if queue.released.is_empty() && queue.release(stage.table().map(|it| &*it)) {
                return true;
            }
            inbox = &mut queue.released;
        }
        out.turn_to(node.parent.map_or(0, |edge| edge.side));
        let mut context = Context::new(tree, node, clock, out, reporter);
        context.first_results = first_results.unwrap_or(FirstResults::Upserts);
        // A total opens before its first row where it would hold back the rows of other inputs, or
        // where it has seen all of its only input. The job's last aggregation has no passage.
        let opens_early = match &tree.scans[..] {
            [scan] => !scan.waits,
            _ => self.passages[at].is_some(),
        };
        (context.passage, context.bypass) = (self.passages[at].as_mut(), self.bypasses[at]);
        let early = self.first_time.filter(|_| opens_early || clock.has_ended());
        let of_row = inbox.iter().next().map(|(head, _)| head.time());
        if let (Some(time), false, None) = (of_row.or(early), tree.has_legacy_planner, paused) {
            stage.open_total(time, context.clock.closed_at);
        }
        // A lookup needs the current rows of its table, whatever the job's `emit` is.
        if clock.holds_back && !tree.has_legacy_planner && tree.is_in_table(node.parent) {
            context.clock.holds_back = false;
        }
        if !inbox.is_empty() {
            if context.bypass.pass_on(inbox, context.out) || stage.take_run(inbox, &mut context) {
                return true;
            }
            stage.prefetch(node, inbox);
            let reads_values = stage.reads_values();
            context.feed(inbox, reads_values, |head, row, context| {
                stage.take(head, row, context)
            });
            return true;
        }
        if self.deferred.contains(&at) && paused.is_none() && !clock.has_ended() {
            self.done += 1;
            return true;
        }
        for fired in paused.unwrap_or(0)..STEP_ROWS {
            if !stage.fire(&mut context) {
                self.done += 1;
                break;
            }
            if context.is_paused {
                self.paused = Some(fired);
                break;
            }
            // Only the root writes results, and no node follows it.
            let is_root_full = node.parent.is_none() && context.reporter.is_full(0);
            if context.is_full() || is_root_full {
                break;
            }
        }
        true
    }
}

impl Clock {
    fn delayed(self, delay_ms: i64) -> Clock {
        Clock {
            closed_at: self.closed_at.saturating_sub(delay_ms),
            over_at: self.over_at.saturating_sub(delay_ms),
            late_at: self.late_at.saturating_sub(delay_ms),
            ..self
        }
    }

    /// True at the end of a bounded input. The rows are then the result, and no TTL deletes them.
    fn has_ended(self) -> bool {
        has_ended(self.late_at)
    }

    /// The windows that are due.
    fn due(self, firing: Firing) -> Due {
        let is_final = firing == Firing::Final;
        Due {
            over_at: if is_final { self.late_at } else { self.over_at },
            and_open: self.and_open && !is_final,
        }
    }

    /// The deadlines up to this time are due.
    fn due_at(self, firing: Firing) -> i64 {
        match firing {
            Firing::Final => self.late_at,
            Firing::PerWindow if !self.and_open => self.over_at,
            Firing::PerWindow | Firing::Continuous => i64::MAX,
        }
    }
}

impl<'c> Context<'c> {
    fn new(
        tree: &Tree,
        node: &'c Node,
        clock: Clock,
        out: &'c mut Changes,
        reporter: &'c mut dyn Reporter,
    ) -> Context<'c> {
        Context {
            node,
            clock: clock.delayed(node.delay_ms),
            out,
            reporter,
            passage: None,
            bypass: Bypass::None,
            first_results: FirstResults::Upserts,
            keys: rows::RowKeys::default(),
            is_copy: false,
            nulls_bad_values: tree.nulls_bad_values,
            has_legacy_planner: tree.has_legacy_planner,
            is_row_unfinished: false,
            pairs_tried: 0,
            is_unlimited: false,
            is_paused: false,
        }
    }

    /// Takes the first rows of an inbox, and passes each on. See [`Stage::reads_values`].
    fn feed(
        &mut self,
        inbox: &mut Changes,
        reads_values: bool,
        mut take: impl FnMut(Head, &Loaded<'_>, &mut Self) -> Result<(), String>,
    ) {
        let (mut row, mut taken) = (self.loaded(), 0);
        for (head, bytes) in inbox.iter().take(STEP_ROWS) {
            if self.bypass.takes(bytes) {
                break;
            }
            match reads_values {
                true => row.load(&self.node.slots[head.side], bytes),
                false => row.split(&self.node.slots[head.side], bytes),
            }
            // A retraction fails as its insert did, which has been reported.
            if let (Err(reason), false) = (take(head, &row, self), head.is_retraction()) {
                row.load(&self.node.slots[head.side], bytes);
                self.reporter.unreadable(reason, self.record(head, &row));
            }
            if row.row.left_out.take() > 0 && !head.is_retraction() && !self.is_copy {
                let time = head.time();
                (self.reporter).mark(Loss::Unreadable, time..time.saturating_add(1), 0);
            }
            match head.is_retraction() {
                true => _ = (row.row.take_failures(), row.row.unconverted.take()),
                false => self.count_failures(&row, &self.node.slots[head.side..=head.side]),
            }
            taken += usize::from(!std::mem::take(&mut self.is_row_unfinished));
            if self.is_full() {
                break;
            }
        }
        self.count_bad_values(&row);
        inbox.discard(taken);
    }

    /// Reports the values that have become NULL because they could not be computed.
    fn count_bad_values(&mut self, row: &Loaded<'_>) {
        self.count_failures(row, &self.node.slots);
        if let Some(observed) = self.reporter.observed().filter(|_| !self.is_copy) {
            observed.bad_values += row.row.bad_values.take();
        }
    }

    fn is_full(&self) -> bool {
        !self.is_unlimited && (self.out.bytes() >= INBOX_BYTES || self.pairs_tried >= STEP_PAIRS)
    }

    /// Counts a row that the node's condition keeps or leaves out.
    fn count(&mut self, is_kept: bool) {
        match &mut self.passage {
            Some(passage) => passage.count(is_kept),
            None if is_kept => {}
            None => {
                if let Some(observed) = self.reporter.observed() {
                    observed.left_out_by_having += 1;
                }
            }
        }
    }

    /// An empty row with the slots of the node.
    fn loaded<'a>(&self) -> Loaded<'a> {
        let mut row = Loaded::new(self.node.names.len(), self.nulls_bad_values);
        row.row.errors_are_null = self.node.is_over_results && !self.has_legacy_planner;
        row.has_current_planner = !self.has_legacy_planner;
        row
    }

    /// The example shows the columns of these sides.
    #[inline(always)]
    fn count_failures(&mut self, row: &Loaded<'_>, sides: &[Vec<usize>]) {
        if let Some((count, reason)) = row.row.unconverted.take().filter(|_| !self.is_copy) {
            self.reporter.failed(count, &reason);
        }
        if row.row.estimates.take() > 0 && !self.is_copy {
            self.reporter.inaccurate(Inaccuracy::Estimate);
        }
        if let Some((count, reason)) = row.row.take_failures() {
            self.report_failures(count, &reason, row, sides);
        }
    }

    #[cold]
    fn report_failures(
        &mut self,
        count: u64,
        reason: &str,
        row: &Loaded<'_>,
        sides: &[Vec<usize>],
    ) {
        let json = row.to_json(&self.node.names, &sides.concat());
        let json = String::from_utf8_lossy(&json);
        self.reporter.failed(count, &format!("{reason}, in {json}"));
    }

    /// Reports a row, or the retraction of one, whose window is closed.
    fn late(&mut self, head: Head, row: &Loaded<'_>, window: Window) {
        match head.is_retraction() {
            true => self.reporter.dropped(head.time(), 1),
            false => self.reporter.late(self.record(head, row), window),
        }
    }

    /// Reports the row if its own time is closed, as that of a row of a closed window is.
    fn is_late(&mut self, head: Head, row: &Loaded<'_>) -> bool {
        let closed = instant(head.time()).filter(|it| it.is_closed_at(self.clock.closed_at));
        closed
            .inspect(|window| self.late(head, row, *window))
            .is_some()
    }

    /// Merge does not have the source record, so the value is an object of the row's columns.
    fn record(&self, head: Head, row: &Loaded<'_>) -> SourceRecord {
        let json = row.to_json(&self.node.names, &self.node.slots[head.side]);
        SourceRecord::at(head.position, json)
    }
}

/// See [`Clock::has_ended`].
fn has_ended(late_at: i64) -> bool {
    late_at > END_OF_TIME / 2
}

/// True if `later` is in a later period than `time`; see [`Tree::rewrite_ms`].
fn is_rewrite_due(rewrite_ms: Option<i64>, time: i64, later: i64) -> bool {
    rewrite_ms.is_some_and(|ms| time.checked_div_euclid(ms) < later.checked_div_euclid(ms))
}

/// The window of a single millisecond.
fn instant(time: i64) -> Option<Window> {
    Window::new(time, time.saturating_add(1))
}

/// Implements [`Stage::state`] and [`Stage::state_mut`] for a field.
macro_rules! state_in {
    ($kind:ident, $field:ident) => {
        fn state(&self) -> super::State<'_> {
            super::State::$kind(&self.$field)
        }

        fn state_mut(&mut self) -> super::StateMut<'_> {
            super::StateMut::$kind(&mut self.$field)
        }
    };
}
use state_in;
