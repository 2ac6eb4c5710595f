//! A proxy for a node of another stage, which forwards its input rows to that node. Where it can,
//! it first does a part of the node's work; see [`Local`].

use std::collections::HashMap;
use std::sync::Arc;

use streamgauge_aggregates::partial::Event;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_logical_plan::logical::{Firing, RankFunction};
use streamgauge_physical_plan::events::{Grouping, split_source};
use streamgauge_physical_plan::tree::{Edge, Join, Kind, Loaded, Local, Rank, Route, Stages, View};

use crate::operators::context::Context;
use crate::operators::exchange::format::{Item, Row};
use crate::operators::executor::{Executor, STEP_ROWS, State, StateMut};
use crate::operators::lookup::{has_substitute_time, version_time};
use crate::operators::rank::RankExecutor;
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::order::Ordered;
use crate::operators::window::fold::Fold;

/// The size of the column that a rank adds.
const RANK_BYTES: usize = 9;

#[derive(Debug)]
pub(in crate::operators) struct Sender {
    routes: Routes,
    work: Work,
}

#[derive(Debug)]
struct Routes {
    stages: Arc<Stages>,
    node: usize,
    /// The first partition of the node's stage.
    first: i32,
    /// The route for each input side; `None` if this stage has no rows for that side.
    sides: [Option<Route>; 2],
    /// True if a later operator may find an out-of-order event late, and then needs its source
    /// record.
    defers_lateness: bool,
}

#[derive(Debug)]
enum Work {
    None,
    /// Pre-aggregates into one fold per receiver. The folds are empty between reports.
    Partials(Box<Grouping>, Vec<Fold>),
    /// Ranks locally. `Changes` is a buffer for the rank's output.
    Rank(Arc<Rank>, Box<RankExecutor>, Changes),
    /// Drops rows that cannot rank. Holds this report's top sort keys, and the latest row they
    /// beat.
    Contenders(Arc<Rank>, Vec<Ordered>, Beaten),
    /// Forwards a view's rows to a lookup. Holds the earliest substitute time in this report.
    Versions(Arc<Join>, Option<i64>),
}

/// The latest row that a sender has left out since its last report, if the rank has a TTL.
#[derive(Debug, Default)]
struct Beaten {
    head: Option<Head>,
    row: Vec<u8>,
}

impl Beaten {
    fn note(&mut self, head: Head, row: &[u8]) {
        if self.head.is_none_or(|latest| latest.time() < head.time()) {
            self.head = Some(head);
            row.clone_into(&mut self.row);
        }
    }
}

impl Sender {
    pub fn new(stages: &Arc<Stages>, node: usize, partition: i32) -> Sender {
        let stage = stages.layout.stage_of(partition);
        let is_rank = matches!(stages.tree.nodes[node].kind, Kind::Rank(_));
        let sides = [0, 1].map(|side| {
            let all = stages.exchanges.iter();
            let mut own = all.filter(|it| stages.places[it.from].stage == stage);
            let exchange = own.find(|it| (it.to.node, it.to.side) == (node, side));
            let mut scans = stages.tree.scans.iter().zip(&stages.normalized);
            let of_scan = scans.find(|(it, _)| it.parent == Edge { node, side });
            let of_scan = of_scan.filter(|_| side == 1 || is_rank);
            (exchange.map(|it| it.route.clone())).or_else(|| of_scan?.1.clone())
        });
        let announces_times =
            stages.tree.has_substitute_times(node) && stages.places[node].of_versions.is_none();
        let work = match (&stages.tree.nodes[node].kind, stages.local(node), &sides[0]) {
            (Kind::Aggregate(it), Local::Partials, Some(route)) => {
                let grouping = Grouping {
                    windows: it.windows.clone().unwrap_or_else(WindowAssigner::endless),
                    group_by: it.aggregation.group_by.clone(),
                    functions: it.aggregation.functions.clone(),
                    arguments: it.aggregation.arguments.clone(),
                };
                let folds = (0..route.partitions).map(|_| Fold::default());
                Work::Partials(Box::new(grouping), folds.collect())
            }
            (Kind::Rank(it), Local::Rank, Some(_)) => {
                let local = Box::new(RankExecutor::new(it, None));
                Work::Rank(Arc::clone(it), local, Changes::default())
            }
            (Kind::Rank(it), Local::Contenders, Some(_)) => {
                Work::Contenders(Arc::clone(it), Vec::new(), Beaten::default())
            }
            (Kind::Join(it), ..) if announces_times => Work::Versions(Arc::clone(it), None),
            _ => Work::None,
        };
        let routes = Routes {
            stages: Arc::clone(stages),
            node,
            first: stages.range_of(node).start,
            sides,
            defers_lateness: stages.tree.defers_lateness(),
        };
        Sender { routes, work }
    }
}

impl Routes {
    /// The index, within its stage, of the task that receives a row.
    #[inline]
    fn receiver(&self, head: Head, row: &[u8]) -> i32 {
        let route = self.sides[head.side].as_ref();
        let route = route.expect("rows reach the node of another stage only through an exchange");
        route.partition(&self.stages.tree, head.position, row)
    }

    #[inline]
    fn send(&self, head: Head, columns: &[u8], context: &mut Context<'_>) {
        let row = Row {
            node: self.node,
            side: head.side,
            position: head.position,
            retracted_at: head.retracted_at,
            columns,
        };
        if head.side == 1 && self.stages.places[self.node].of_versions.is_some() {
            return self.send_to_all(&Item::Row(row), context);
        }
        let receiver = self.first + self.receiver(head, columns);
        let source = (self.defers_lateness).then(|| context.reporter.undecided(head.position));
        if let Some(outbox) = context.reporter.outbox() {
            if let Some(record) = source.flatten() {
                outbox.send_source(receiver, head.position, &record);
            }
            outbox.send(receiver, &Item::Row(row));
        }
    }

    /// Sends an item to each task of a lookup.
    fn send_to_all(&self, item: &Item<'_>, context: &mut Context<'_>) {
        if let (Some(route), Some(outbox)) = (&self.sides[1], context.reporter.outbox()) {
            (0..route.partitions).for_each(|task| outbox.send(self.first + task, item));
        }
    }

    fn send_partials(&self, receiver: i32, fold: &mut Fold, context: &mut Context<'_>) {
        let has_windows = matches!(&context.node.kind, Kind::Aggregate(it) if it.windows.is_some());
        if let Some(outbox) = context.reporter.outbox() {
            fold.drain(has_windows, |row| {
                let receiver = self.first + receiver;
                if !outbox.send_labelled(receiver, self.node, &row) {
                    outbox.send(receiver, &Item::Partial(Some(self.node), row));
                }
            });
        }
    }

    /// Sends the changes of a local rank, except for rows of which only the rank number has
    /// changed.
    fn send_ranked(&self, rank: &Rank, ranked: &mut Changes, context: &mut Context<'_>) {
        let rows = Vec::from_iter(ranked.iter().map(|(head, row)| {
            let (at, columns) = (head.position, &row[..row.len() - RANK_BYTES]);
            (head, (at.event_time, at.partition, at.offset, columns))
        }));
        let sign = |head: &Head| if head.is_retraction() { -1 } else { 1 };
        let mut sums: HashMap<_, i64> = HashMap::new();
        for (head, row) in &rows {
            *sums.entry(row).or_default() += sign(head);
        }
        for (head, row) in &rows {
            let sum = sums.entry(row).or_default();
            if sum.signum() != sign(head) {
                continue;
            }
            *sum -= sign(head);
            // Send retractions only if the rank takes them. Otherwise it drops beaten rows itself.
            if rank.takes_retractions || !head.is_retraction() {
                self.send(Head { side: 0, ..*head }, row.3, context);
            }
        }
        let count = rows.len();
        ranked.discard(count);
    }
}

/// Adds a row to the top sort keys so far. Returns false if it ranks beyond the limit.
fn contends(rank: &Rank, first: &mut Vec<Ordered>, row: Ordered) -> bool {
    let at = first.partition_point(|other| other.precedes(&row));
    let is_tie = first.get(at).is_some_and(|other| other.keys == row.keys);
    if at < rank.limit && !(is_tie && rank.function == RankFunction::DenseRank) {
        first.insert(at, row);
        first.truncate(rank.limit);
    }
    at < rank.limit
}

impl Executor for Sender {
    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        match &mut self.work {
            Work::None => {}
            Work::Versions(join, earliest) => {
                for (head, row) in inbox.iter().take(STEP_ROWS) {
                    let time = version_time(head);
                    if head.side == 1
                        && earliest.is_none_or(|earliest| time < earliest)
                        && has_substitute_time(join, head, row, context)
                    {
                        *earliest = Some(time);
                    }
                }
            }
            _ => return false,
        }
        let rows = inbox.iter().take(STEP_ROWS);
        let sent = rows.map(|(head, row)| self.routes.send(head, row, context));
        let count = sent.count();
        inbox.discard(count);
        true
    }

    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let is_taken = match &mut self.work {
            Work::None | Work::Versions(..) => false,
            Work::Rank(_, local, _) => return local.take(head, row, context),
            Work::Contenders(rank, first, beaten) => {
                let ordered = Ordered::of_keys(&rank.order_by, false, head.position, row);
                let has_ttl = rank.time_to_live_ms.is_some();
                // With a TTL a dropped row may be sent later, so never drop one with a failure,
                // which would be counted here too.
                let is_left_out = ordered.is_ok_and(|it| !contends(rank, first, it))
                    && !(has_ttl && row.row.take_failures().is_some());
                if is_left_out && has_ttl {
                    beaten.note(head, row.bytes);
                }
                is_left_out
            }
            Work::Partials(grouping, folds) => {
                let has_windows =
                    matches!(&context.node.kind, Kind::Aggregate(it) if it.windows.is_some());
                let receiver = self.routes.receiver(head, row.bytes);
                let fold = &mut folds[receiver as usize];
                // Send a window's late or unreadable rows unfolded, so that the window reports
                // them. A total gets only partials, since a change in place may give it other
                // columns.
                let is_folded = !(has_windows && head.time() <= context.clock.closed_at)
                    && match fold.add(grouping, head.time(), head.position, &row.row) {
                        Err(reason) if !has_windows => return Err(reason),
                        added => added.is_ok(),
                    };
                if fold.is_full() {
                    self.routes.send_partials(receiver, fold, context);
                }
                is_folded
            }
        };
        if !is_taken {
            // Discard the failures: the receiver evaluates the row again and counts them.
            _ = (row.row.take_failures(), row.row.unconverted.take());
            self.routes.send(head, row.bytes, context);
        }
        Ok(())
    }

    /// Sends a table version to the partition of its lookup key, and a `Notice` to the others.
    fn add_versions(
        &mut self,
        event: &Event<'_>,
        _view: &View,
        context: &mut Context<'_>,
    ) -> Result<(), CodecError> {
        let (Routes { stages, first, .. }, position) = (&self.routes, event.position);
        let route = stages.normalized.get(split_source(position.partition).0);
        let (Some(Some(route)), Some(outbox)) = (route, context.reporter.outbox()) else {
            return Err(Reader::new("event", &[]).invalid("the stage has no such table"));
        };
        let owner = route.partition(&stages.tree, position, event.payload);
        outbox.send(first + owner, &Item::Event(*event));
        if let Some(notice) = route.notice(event.payload) {
            let payload = &notice.event;
            for other in (0..route.partitions).filter(|it| *it != owner) {
                outbox.send(first + other, &Item::Event(Event { payload, ..*event }));
            }
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.work {
            Work::None => {}
            Work::Contenders(_, first, beaten) => {
                first.clear();
                if let Some(head) = beaten.head.take() {
                    self.routes.send(head, &beaten.row, context);
                }
            }
            Work::Versions(_, earliest) => {
                if let Some(time) = earliest.take() {
                    let node = self.routes.node;
                    (self.routes).send_to_all(&Item::SubstituteTime { node, time }, context);
                }
            }
            Work::Partials(_, folds) => {
                for (receiver, fold) in (0..).zip(folds) {
                    self.routes.send_partials(receiver, fold, context);
                }
            }
            Work::Rank(rank, local, ranked) => {
                std::mem::swap(context.out, ranked);
                let has_more = local.fire(context);
                std::mem::swap(context.out, ranked);
                self.routes.send_ranked(rank, ranked, context);
                return has_more;
            }
        }
        false
    }

    fn firing(&self) -> Firing {
        match &self.work {
            Work::Rank(rank, ..) => rank.firing,
            _ => Firing::Continuous,
        }
    }

    fn state(&self) -> State<'_> {
        match &self.work {
            Work::Rank(_, local, _) => local.state(),
            _ => State::None,
        }
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        match &mut self.work {
            Work::Rank(_, local, _) => local.state_mut(),
            _ => StateMut::None,
        }
    }
}
