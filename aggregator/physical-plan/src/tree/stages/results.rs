//! Plans the last stage. The results of each key have one writer. Results that are ordered by time
//! have one writer per derived partition, unless the job declares its parallelism. Where the
//! operators' own key does not ensure this, an extra stage *gathers* the results by derived
//! partition or, for a table, by its declared key.

use super::Gather;
use super::keys::{Term, key_parts};
use super::planner::{Method, Order, Planner};
use crate::layout::Layout;
use crate::tree::{Aggregate, Edge, Kind, Node, Output, Tree};

/// The maximum number of partitions that write ordered results, unless the parallelism is higher.
const WRITERS_MAX: i32 = 16;

const ONE_WRITER: &str = "it writes its results in order";

impl Planner<'_> {
    pub fn plan_root(&mut self, wanted: &Layout) -> Option<Gather> {
        let (root, is_declared) = (self.tree.nodes.len().checked_sub(1)?, wanted.is_declared);
        let has_sessions = self.tree.has_root_sessions();
        self.replicates_tables = !is_declared;
        match &self.tree.nodes[root].kind {
            _ if self.parallelism == 1 => {
                self.keep_alone(root, "the parallelism is 1", Order::Exact)
            }
            Kind::Aggregate(it) if it.windows.is_some() && !is_declared => {
                let has_key = !it.aggregation.group_by.is_empty();
                // Without pre-aggregation, a few writers would get all rows, so shard and then
                // gather.
                let takes_rows = wanted.is_rollup
                    || it.takes_retractions
                    || has_sessions && !it.takes_partials
                    || self.orders.reorder(root).is_some();
                let has_few_writers = self.targets < self.parallelism;
                let gather = Some(Gather {
                    is_by_offset: false,
                    reorders_upserts: false,
                    is_by_key: false,
                });
                if has_key && takes_rows && has_few_writers && self.shard(root, Method::Hash) {
                    return gather;
                }
                if has_key && self.targets > 1 && self.shard(root, Method::Group) {
                    return None;
                }
                // Give the root a single task only if no other keyed operator would have to share
                // it.
                let is_alone = self.attempt(|planner| {
                    planner.keep_alone(root, ONE_WRITER, Order::Any);
                    (planner.count_keyed_with(root) <= 1).then_some(())
                });
                if !is_alone && has_key && self.shard(root, Method::Hash) {
                    return gather;
                }
                if !is_alone {
                    self.keep_alone(root, ONE_WRITER, Order::Any);
                }
            }
            Kind::Aggregate(_) => self.plan_freely(root),
            _ => return self.plan_sink(root, is_declared),
        }
        None
    }

    /// The number of writer partitions, to which rows are routed by derived partition.
    pub fn writers(&self) -> i32 {
        self.targets.min(self.parallelism.max(WRITERS_MAX))
    }

    fn plan_sink(&mut self, sink: usize, is_declared: bool) -> Option<Gather> {
        if !self.tree.has_row_ids && self.attempt(|planner| planner.share_writers(sink)) {
            return None;
        }
        let tree = self.tree;
        let materializer = tree.materializer(sink);
        let node = materializer.unwrap_or(sink);
        let edge = Edge { node, side: 0 };
        let inputs = Vec::from_iter(tree.nodes_at(edge));
        let has_one_path = self.attempt(|planner| planner.share_result_key(edge));
        // A row with an id moves to another sender only if a revision below changes its key.
        let is_keyed = |it: &&Node| !key_parts(it, 0).is_empty();
        let may_move = !tree.has_row_ids || tree.nodes.iter().filter(is_keyed).count() > 1;
        let may_overtake = tree.updates && may_move && !has_one_path && materializer.is_none();
        if !has_one_path {
            inputs.iter().for_each(|input| self.plan_freely(*input));
        }
        let waits = tree.scans.iter().any(|scan| scan.waits);
        let is_table = tree.updates && tree.has_unbounded_state() && !tree.has_row_ids;
        let has_scans = tree.scans_at(edge).next().is_some();
        if has_one_path && (is_table || is_declared || !waits || has_scans)
            || !has_scans && inputs.iter().all(|input| self.is_alone(*input))
        {
            return None;
        }
        // Shard by a declared key, since its rows are state that should not be confined to a few
        // derived partitions.
        let is_by_key = tree.updates_declared_key() && (is_table || is_declared);
        let key = match is_by_key {
            true => self.begin(Method::Hash, vec![Some(Term::Column(1))]),
            false => self.begin(Method::ResultKey, Vec::new()),
        };
        (inputs.iter()).for_each(|input| self.cut(*input, key.clone()));
        (self.draft.scans).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        Some(Gather {
            is_by_offset: !waits && !tree.updates,
            reorders_upserts: may_overtake,
            is_by_key,
        })
    }

    /// True if the operators cannot share the declared key; see [`super::Orders::keeps_results`].
    pub(super) fn lacks_declared_key(&mut self) -> bool {
        let (tree, node) = (self.tree, self.tree.nodes.len().saturating_sub(1));
        let is_lacking = |replicates_tables| {
            self.replicates_tables = replicates_tables;
            let shared = self.share_result_key(Edge { node, side: 0 });
            self.draft = Default::default();
            shared.is_none()
        };
        tree.updates_declared_key()
            && tree.materializer(node).is_none()
            && [false, true].into_iter().any(is_lacking)
    }

    /// Shards the operators below the sink by columns of the result key. `edge` carries the sink's
    /// rows, each a value and a key.
    fn share_result_key(&mut self, mut edge: Edge) -> Option<()> {
        let (tree, mut columns, mut width) = (self.tree, vec![1], 2);
        while tree.scans_at(edge).next().is_none() {
            let nodes = Vec::from_iter(tree.nodes_at(edge));
            let has_whole_key = |at: &usize| {
                let column = tree.key_column(*at, width);
                column.is_some_and(|it| columns.contains(&it))
            };
            // Each topic of a changelog has its own node, but equal keys meet in one partition.
            let is_changelog = |at: &usize| {
                let mut scans = tree.scans.iter();
                scans.any(|it| it.parent.node == *at && it.is_changelog())
            };
            if nodes.iter().all(has_whole_key)
                && (nodes.len() == 1 || nodes.iter().all(is_changelog))
            {
                nodes.iter().for_each(|at| self.plan_freely(*at));
                return Some(());
            }
            let [at] = nodes[..] else { break };
            let node = &tree.nodes[at];
            match &node.kind {
                Kind::Calc(calc) => {
                    let outputs = columns.iter().filter_map(|it| calc.outputs.get(*it));
                    columns = outputs.flat_map(|it| columns_in(it, node)).collect();
                    (edge, width) = (Edge { node: at, side: 0 }, node.slots[0].len());
                }
                Kind::Sort(_) => return None,
                _ => break,
            }
        }
        let terms = columns.into_iter().map(|it| Some(Term::Column(it)));
        let key = self.begin(Method::Hash, terms.collect());
        self.share_all(edge, &key, Order::Any)
    }
}

/// The input columns of a node that an output copies unchanged.
fn columns_in(output: &Output, node: &Node) -> Vec<usize> {
    let column = |slot: usize| node.slots[0].iter().position(|it| *it == slot);
    match output {
        Output::Column(slot) => Vec::from_iter(column(*slot)),
        Output::Object { members, .. } => {
            Vec::from_iter(members.iter().flat_map(|it| columns_in(&it.1, node)))
        }
        Output::Record(members) => {
            Vec::from_iter(members.iter().filter_map(|it| column(it.1.field_slot()?)))
        }
        _ => Vec::new(),
    }
}

impl Tree {
    pub(super) fn root_aggregate(&self) -> Option<&Aggregate> {
        match &self.nodes.last()?.kind {
            Kind::Aggregate(root) => Some(root),
            _ => None,
        }
    }

    pub(super) fn has_root_sessions(&self) -> bool {
        let windows = self.root_aggregate().and_then(|it| it.windows.as_ref());
        windows.is_some_and(|it| it.is_session())
    }

    /// True if the sink writes upserts under a key that the job declares.
    pub fn updates_declared_key(&self) -> bool {
        let root = self.nodes.last().map(|it| &it.kind);
        matches!(root, Some(Kind::Sink { updates: true }))
            && !self.has_row_ids
            && self.logical.as_ref().is_some_and(|it| !it.key.is_empty())
    }

    /// The column in which a node emits its whole key, given that its rows have `width` columns.
    fn key_column(&self, at: usize, width: usize) -> Option<usize> {
        let scan = self.scans.iter().find(|it| it.parent.node == at);
        match &self.nodes[at].kind {
            Kind::Latest { .. } if scan.is_some_and(|it| !it.adds_key) => None,
            Kind::Latest { .. } | Kind::Aggregate(_) => width.checked_sub(1),
            Kind::Match(found) if !found.pattern.has_own_key() => Some(0),
            _ => None,
        }
    }

    /// Finds the rank that `Compiler::materialize_upserts` adds, two nodes below the sink.
    fn materializer(&self, sink: usize) -> Option<usize> {
        let at = sink.checked_sub(2)?;
        let Kind::Rank(rank) = &self.nodes[at].kind else {
            return None;
        };
        let has_no_names = self.nodes[at].names.iter().all(String::is_empty);
        let is_by_key = matches!(rank.partition_by[..], [Output::Column(1)]);
        (has_no_names && is_by_key && rank.materializes_upserts()).then_some(at)
    }
}
