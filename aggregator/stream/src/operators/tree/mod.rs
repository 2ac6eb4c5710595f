//! The operator of a [tree](streamgauge_physical_plan::tree): passes batches of rows from the scans
//! to the root.
//!
//! Events wait in the inbox of their first node until the merger requests a report. Then each node,
//! after its inputs, processes its rows against the previous report's watermark, and emits what is
//! due at the new one. A large inbox is drained first, which bounds the rows buffered between
//! nodes.
//!
//! The order of the steps depends on the rows alone, and not on where a report pauses. So a replay
//! gives the same results in the same order.

mod bounded;
mod broadcast;
mod column_change;
mod converter;
mod expiry;
mod operator;
mod truncating;

use std::fmt::Debug;
use std::sync::Arc;

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_physical_plan::observed::Passage;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Kind, Node, Tree};

use super::bypass::Bypass;
use super::change_table::ChangeTable;
use super::context::Context;
use super::exchange::sender;
use super::executor::{Clock, Executor, FirstResults, INBOX_BYTES, STEP_ROWS};
use super::latest::{self, results};
use super::legacy::temporal_join;
use super::operator::Reporter;
use super::reorder::ReorderQueue;
use super::replay::ReplayExecutor;
use super::rows::changes::Changes;
use super::sink::{self, ordered};
use super::window::executor;
use super::{
    aggregate, asof_join, fill, first_seen, join, lookup, over, pattern, pruning, rank, revised,
    sort, stateless, temporal_filter, totals,
};
use crate::state::store::Backing;
pub(crate) use converter::{Converter, Times};
use expiry::Expiry;

#[derive(Debug)]
pub struct TreeOperator {
    tree: Arc<Tree>,
    /// The executor of each node.
    executors: Vec<Box<dyn Executor>>,
    /// The table of each scan with ordered changes. It replaces the scan's `Latest` node, or feeds
    /// the table of a lookup.
    tables: Vec<Option<ChangeTable>>,
    /// For each node whose input must be sorted first: the queue that sorts it.
    reorders: Vec<Option<ReorderQueue>>,
    /// The pending input of each node, plus an unused inbox for the root's output. All are empty
    /// between two reports.
    inboxes: Vec<Changes>,
    /// How many rows each node's condition has kept and dropped. `None` if the condition counts as
    /// the job's `having`.
    passages: Vec<Option<Passage>>,
    /// How each node handles rows that combine has already joined.
    bypasses: Vec<Bypass>,
    /// The earliest time of the rows since the last report, for totals that open without input.
    first_time: Option<i64>,
    /// The number of leading nodes that have finished the current report.
    done: usize,
    /// True if continuous aggregates emit at the interval in the job's `emit`.
    is_paced: bool,
    /// See [`Plan::keeps_closed_windows`].
    keeps_closed: bool,
    /// When the state of each node expires.
    expiries: Vec<Expiry>,
    /// The watermarks of the current report and of the last complete one.
    watermark: i64,
    reported_watermark: i64,
    /// True if combine has reported joined records since the last report. It reports them only to
    /// the first task.
    has_joined_rows: bool,
    is_first_task: bool,
    /// See [`Operator::set_backlog`]. It is not saved in snapshots, because each batch sets it.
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
    /// If a step has [paused](Context::is_paused): how many times its node had fired in that step.
    paused: Option<usize>,
    backing: Option<Backing>,
}

impl TreeOperator {
    /// Creates the executors. If the job has stages, they run only the share of `partition`.
    pub fn new(tree: &Arc<Tree>, job: &Plan, partition: i32) -> TreeOperator {
        let is_paced = matches!(job.emission, Emission::Every(_));
        let gather = job.stages.as_ref().and_then(|stages| stages.gather);
        let keeps_results = match job.stages.as_ref() {
            Some(stages) => stages.orders.keeps_results,
            None => tree.keeps_results(),
        };
        let executor = |(at, node): (usize, &Node)| -> Box<dyn Executor> {
            if let Some(stages) = job.stages.as_ref().filter(|it| !it.runs(at, partition)) {
                return Box::new(sender::Sender::new(stages, at, partition));
            }
            if let (Kind::Aggregate(it), false) = (&node.kind, tree.has_legacy_planner)
                && let Some(executor) = revised::RevisedExecutor::new(it, job)
            {
                return Box::new(executor);
            }
            if let Some(executor) = pruning::PruningExecutor::new(tree, at, job, partition) {
                return Box::new(executor);
            }
            match &node.kind {
                Kind::Calc(calc) => Box::new(stateless::CalcExecutor::new(calc)),
                Kind::Unnest(unnest) => Box::new(Arc::clone(unnest)),
                Kind::Windows(windows) => Box::new(Arc::clone(windows)),
                Kind::Latest { ends_with_window } => {
                    let is_over_panes = tree.windows_below(at).is_some();
                    match *ends_with_window && job.packs_results() {
                        true => Box::new(results::LatestResults::new(is_over_panes)),
                        false => Box::new(latest::Latest::new(*ends_with_window, is_over_panes)),
                    }
                }
                Kind::Aggregate(it) if totals::Totals::serves(it) => {
                    Box::new(totals::Totals::new(it, tree.is_lone_aggregate(), !is_paced))
                }
                Kind::Aggregate(it) => {
                    match it.windows.as_ref().filter(|_| !it.takes_retractions) {
                        Some(windows) => Box::new(executor::WindowExecutor::new(it, windows, job)),
                        None => Box::new(aggregate::AggregateExecutor::new(it)),
                    }
                }
                Kind::Rank(rank) => Box::new(rank::RankExecutor::new(rank, tree.rewrite_ms)),
                Kind::FirstSeen(it) if node.is_revised => ReplayExecutor::boxed(Arc::clone(it)),
                Kind::FirstSeen(it) => {
                    Box::new(first_seen::FirstSeenExecutor::new(it, job.has_floor()))
                }
                Kind::Sort(keys) => Box::new(sort::SortExecutor::new(keys, job.looks_up_at_once())),
                Kind::TemporalFilter { length_ms } => {
                    Box::new(temporal_filter::TemporalFilterExecutor::new(*length_ms))
                }
                Kind::Over(over) => over::executor(over, node.is_revised),
                Kind::Fill(fill) => Box::new(fill::FillExecutor::new(fill)),
                Kind::Interleave => Box::new(sort::SortExecutor::of_two_sides()),
                Kind::Join(join) => match &join.lookup {
                    Some(lookup) => {
                        let share = job
                            .stages
                            .as_ref()
                            .and_then(|it| lookup::Share::of(it, at, partition));
                        Box::new(lookup::LookupExecutor::new(node, join, lookup, share))
                    }
                    None if join.bound.is_temporal() => {
                        Box::new(temporal_join::TemporalExecutor::new(join))
                    }
                    None if !join.nearest.is_empty() => {
                        Box::new(asof_join::NearestExecutor::new(join))
                    }
                    None => Box::new(join::JoinExecutor::new(node, join, job.has_floor())),
                },
                Kind::Match(found) if node.is_revised => {
                    ReplayExecutor::boxed(pattern::Sequences::new(found))
                }
                Kind::Match(found) => Box::new(pattern::MatchExecutor::new(found)),
                Kind::Sink { .. }
                    if keeps_results || gather.is_some_and(|it| it.reorders_upserts) =>
                {
                    Box::new(ordered::OrderedSink::new(tree, keeps_results))
                }
                Kind::Sink { updates } => Box::new(sink::Sink::new(*updates, tree)),
            }
        };
        let having = tree.last_aggregation();
        let executors = Vec::from_iter(tree.nodes.iter().enumerate().map(executor));
        let expiries =
            tree.nodes
                .iter()
                .zip(&executors)
                .map(|(node, executor)| match job.has_floor() {
                    true => Expiry::of(tree, node, executor.firing()),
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
            executors,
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

    /// Runs one step: feeds a node its inbox, or fires it. Returns false if no work was left.
    fn step(&mut self, clock: Clock, reporter: &mut dyn Reporter) -> bool {
        let (tree, count) = (&*self.tree, self.executors.len());
        let crowded = self.inboxes[..count]
            .iter()
            .rposition(|inbox| inbox.bytes() >= INBOX_BYTES);
        let paused = self.paused.take();
        let at = crowded.filter(|_| paused.is_none()).unwrap_or(self.done);
        let clock = self.clock_of(at, clock);
        let consumer = tree.nodes.get(at).and_then(|node| node.parent);
        let first_results = consumer.map(|edge| self.executors[edge.node].first_results());
        let Some((node, executor)) = tree.nodes.get(at).zip(self.executors.get_mut(at)) else {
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
            if queue.released.is_empty() && queue.release(executor.table().map(|it| &*it)) {
                return true;
            }
            inbox = &mut queue.released;
        }
        out.turn_to(node.parent.map_or(0, |edge| edge.side));
        let mut context = Context::new(tree, node, clock, out, reporter);
        context.first_results = first_results.unwrap_or(FirstResults::Upserts);
        // Open a total before its first row if it would otherwise hold back the rows of other
        // inputs, or if it has read all of its only input. `passages[at]` is `None` for the job's
        // last aggregation.
        let opens_early = match &tree.scans[..] {
            [scan] => !scan.waits,
            _ => self.passages[at].is_some(),
        };
        (context.passage, context.bypass) = (self.passages[at].as_mut(), self.bypasses[at]);
        let early = self.first_time.filter(|_| opens_early || clock.has_ended());
        let of_row = inbox.iter().next().map(|(head, _)| head.time());
        if let (Some(time), false, None) = (of_row.or(early), tree.has_legacy_planner, paused) {
            executor.open_total(time, context.clock.closed_at);
        }
        // A lookup needs the current rows of its table, whatever the job's `emit` is.
        if clock.holds_back && !tree.has_legacy_planner && tree.is_in_table(node.parent) {
            context.clock.holds_back = false;
        }
        if !inbox.is_empty() {
            if context.bypass.pass_on(inbox, context.out) || executor.take_run(inbox, &mut context)
            {
                return true;
            }
            executor.prefetch(node, inbox);
            let reads_values = executor.reads_values();
            context.feed(inbox, reads_values, |head, row, context| {
                executor.take(head, row, context)
            });
            return true;
        }
        if self.deferred.contains(&at) && paused.is_none() && !clock.has_ended() {
            self.done += 1;
            return true;
        }
        for fired in paused.unwrap_or(0)..STEP_ROWS {
            if !executor.fire(&mut context) {
                self.done += 1;
                break;
            }
            if context.is_paused {
                self.paused = Some(fired);
                break;
            }
            // Only the root writes results, so only it must stop when the reporter is full.
            let is_root_full = node.parent.is_none() && context.reporter.is_full(0);
            if context.is_full() || is_root_full {
                break;
            }
        }
        true
    }
}
