//! Plans the last stage. The results of one key have one writer, and results that come in the order
//! of their times have one writer for each derived partition, unless the job declares its
//! parallelism. Where the operators' own key does not give that, a further stage *gathers* the
//! results by their derived partition.

use super::Gather;
use super::keys::Term;
use super::planner::{Method, Order, Planner};
use crate::compiled::tree::{Edge, Kind, Node, Output, Tree};

/// The most partitions that write results in order, unless the parallelism is higher.
const WRITERS_MAX: i32 = 16;

const ONE_WRITER: &str = "it writes its results in order";

impl Planner<'_> {
    pub fn plan_root(&mut self, is_declared: bool) -> Option<Gather> {
        let root = self.tree.nodes.len().checked_sub(1)?;
        match &self.tree.nodes[root].kind {
            _ if self.parallelism == 1 => {
                self.keep_alone(root, "the parallelism is 1", Order::Exact)
            }
            Kind::Aggregate(it) if it.windows.is_some() && !is_declared => {
                let has_writers = self.targets > 1 && !it.aggregation.group_by.is_empty();
                if !(has_writers && self.shard(root, Method::Group)) {
                    self.keep_alone(root, ONE_WRITER, Order::Any);
                }
            }
            Kind::Aggregate(_) => self.plan_freely(root),
            _ => return self.plan_sink(root, is_declared),
        }
        None
    }

    /// The number of partitions that are routed to by their derived partitions.
    pub fn writers(&self) -> i32 {
        self.targets.min(self.parallelism.max(WRITERS_MAX))
    }

    fn plan_sink(&mut self, sink: usize, is_declared: bool) -> Option<Gather> {
        let tree = self.tree;
        let materializer = tree.materializer(sink);
        let node = materializer.unwrap_or(sink);
        let edge = Edge { node, side: 0 };
        let inputs = Vec::from_iter(tree.nodes_at(edge));
        let has_one_path = self.attempt(|planner| planner.share_result_key(edge));
        let may_overtake = tree.updates && !has_one_path && materializer.is_none();
        let has_own_key = tree.logical.as_ref().is_some_and(|it| !it.key.is_empty());
        if may_overtake && has_own_key || tree.scans_at(edge).next().is_some() && !has_one_path {
            // Of the rows that share a declared key, the last to arrive is the result.
            self.keep_alone(sink, ONE_WRITER, Order::Exact);
            return None;
        }
        if !has_one_path {
            inputs.iter().for_each(|input| self.plan_freely(*input));
        }
        let waits = tree.scans.iter().any(|scan| scan.waits);
        let is_table = tree.updates && tree.has_unbounded_state();
        let has_scans = tree.scans_at(edge).next().is_some();
        if has_one_path && (is_table || is_declared || !waits || has_scans)
            || inputs.iter().all(|input| self.is_alone(*input))
        {
            return None;
        }
        let key = self.begin(Method::ResultKey, Vec::new());
        (inputs.iter()).for_each(|input| self.cut(*input, key.clone()));
        Some(Gather {
            is_by_offset: !waits && !tree.updates,
            reorders_upserts: may_overtake,
        })
    }

    /// Shards the operators below the sink by columns of the results' key. `edge` has the rows of
    /// the sink: their values and keys.
    fn share_result_key(&mut self, mut edge: Edge) -> Option<()> {
        let (tree, mut columns, mut width) = (self.tree, vec![1], 2);
        while tree.scans_at(edge).next().is_none() {
            let nodes = Vec::from_iter(tree.nodes_at(edge));
            let has_whole_key = |at: &usize| {
                let column = tree.key_column(*at, width);
                column.is_some_and(|it| columns.contains(&it))
            };
            // The topics of one changelog have a node each, and equal keys meet in one partition.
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

/// The columns of a node's input that an output has as they are.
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
    /// The column, among so many, in which a node emits its whole key.
    fn key_column(&self, at: usize, width: usize) -> Option<usize> {
        let scan = self.scans.iter().find(|it| it.parent.node == at);
        match &self.nodes[at].kind {
            Kind::Latest { .. } if scan.is_some_and(|it| !it.adds_key) => None,
            Kind::Latest { .. } | Kind::Aggregate(_) => width.checked_sub(1),
            Kind::Match(found) if !found.pattern.has_own_key() => Some(0),
            _ => None,
        }
    }

    /// The rank of `Compiler::materialize_upserts`, which is two nodes below the sink.
    fn materializer(&self, sink: usize) -> Option<usize> {
        let at = sink.checked_sub(2)?;
        let Kind::Rank(rank) = &self.nodes[at].kind else {
            return None;
        };
        let has_no_names = self.nodes[at].names.iter().all(String::is_empty);
        let is_by_key = matches!(rank.partition_by[..], [Output::Column(1)]);
        (has_no_names && is_by_key && rank.order_by.is_empty()).then_some(at)
    }
}
