//! Replicated lookup tables. If every partition has the whole table, the stream need not be
//! shuffled by the lookup key, and goes directly to the partitions of the next operator.
//!
//! A table is replicated only where that saves an exchange, and not in front of an aggregate, whose
//! exchange carries few rows. A job that declares its parallelism shards all its tables.

use super::keys::Term;
use super::planner::{Key, Method, Order, Planner};
use crate::tree::scan::Changes;
use crate::tree::{Edge, Kind, Output, TableOrigin, Tree};

impl Planner<'_> {
    /// True for a lookup whose table, and those of the lookups below it, may be replicated.
    pub fn may_replicate(&self, at: usize) -> bool {
        let (tree, node) = (self.tree, &self.tree.nodes[at]);
        self.replicates_tables
            && matches!(node.kind, Kind::Join(_))
            && tree.only_looks_up(at)
            && !tree.is_in_table(node.parent)
            && !tree.feeds_panes(at)
    }

    /// Plans a replicable lookup whose consumer places no constraint on the partitioning.
    pub fn plan_lookup(&mut self, at: usize) {
        if !self.attempt_in_one_stage(|planner| planner.shard(at, Method::Hash).then_some(())) {
            let key = self.begin(Method::Spread, Vec::new());
            let planned = self.replicate(at, &key);
            debug_assert!(planned.is_some(), "the sharding needs no key");
        }
    }

    /// Shards a replicable lookup by a key that is expressed over its output rows.
    pub fn share_lookup(&mut self, at: usize, key: &Key, order: Order) -> Option<()> {
        let (tree, terms) = (self.tree, key.terms.iter());
        let parts = Vec::from_iter(terms.map(|term| tree.part_of(at, term.as_ref()?)));
        let divide = |it: &mut Self| {
            let may_divide = it.method(key) == Method::Hash;
            may_divide.then(|| it.plan_member(at, key.sharding, parts.clone(), order))?
        };
        if self.attempt_in_one_stage(divide) || self.attempt(|it| it.replicate(at, key)) {
            return Some(());
        }
        // If the consumer needs row order, no exchange may follow, so shard the table anyway.
        (order == Order::Exact).then(|| divide(self))?
    }

    /// Places the lookups of a job that has no other state in the partitions that write its
    /// results.
    pub fn share_writers(&mut self, sink: usize) -> Option<()> {
        let (tree, mut node, mut key_column) = (self.tree, sink, Some(1_usize));
        while !self.may_replicate(node) {
            match &tree.nodes[node].kind {
                Kind::Sink { .. } => {}
                Kind::Calc(calc) => {
                    let slots = &tree.nodes[node].slots[0];
                    let output = key_column.and_then(|column| calc.outputs.get(column));
                    let slot = output.and_then(copied_slot);
                    key_column = slots.iter().position(|it| Some(*it) == slot);
                }
                _ => return None,
            }
            let edge = Edge { node, side: 0 };
            let mut inputs = tree.nodes_at(edge);
            node = inputs.next()?;
            if inputs.next().is_some() || tree.scans_at(edge).next().is_some() {
                return None;
            }
        }
        let terms = match self.writers() {
            1 => Vec::new(),
            _ => vec![Some(Term::Column(key_column?))],
        };
        let key = self.begin(Method::ResultKey, terms);
        self.replicate(node, &key)
    }

    /// Like [`Planner::attempt`], but an exchange counts as a failure.
    fn attempt_in_one_stage(&mut self, plan: impl FnOnce(&mut Self) -> Option<()>) -> bool {
        let cuts = self.draft.cuts.len();
        self.attempt(|planner| plan(planner).filter(|()| planner.draft.cuts.len() == cuts))
    }

    /// Replicates the tables at and below a node, and shards the streams by their parts of `key`.
    fn replicate(&mut self, at: usize, key: &Key) -> Option<()> {
        let (tree, edge) = (self.tree, Edge { node: at, side: 0 });
        let node = &tree.nodes[at];
        let terms = key.terms.iter().map(|term| match (&node.kind, term) {
            (Kind::Join(_), Some(Term::Column(column))) if *column < node.slots[0].len() => {
                term.clone()
            }
            _ => tree.term_below(at, term.as_ref()?),
        });
        let below = Key {
            sharding: key.sharding,
            terms: terms.collect(),
        };
        self.narrow(&below)?;
        if !matches!(node.kind, Kind::Calc(_)) {
            self.draft.members.push((at, key.sharding, Vec::new()));
        }
        let tables = Vec::from_iter(tree.scans_at(Edge { node: at, side: 1 }));
        self.draft.replicas.extend(&tables);
        let scans = tree.scans_at(edge).chain(tables);
        (self.draft.scans).extend(scans.map(|scan| (scan, below.clone())));
        (tree.nodes_at(edge)).try_for_each(|node| self.replicate(node, &below))
    }
}

/// The slot that an output copies unchanged, where the output is a record key.
fn copied_slot(output: &Output) -> Option<usize> {
    match output {
        Output::Column(slot) => Some(*slot),
        Output::FirstKey(slots) if slots.len() == 1 => slots.first().copied(),
        _ => None,
    }
}

impl Tree {
    /// True if a node and all below it only project, wait for the watermark, or look up upserts.
    fn only_looks_up(&self, at: usize) -> bool {
        let is_step = match &self.nodes[at].kind {
            Kind::Calc(calc) => calc.time.is_empty(),
            Kind::Sort(keys) => keys.is_empty(),
            Kind::Join(join) => {
                let origin = join.lookup.as_ref().map(|lookup| &lookup.origin);
                let mut tables = self.scans_at(Edge { node: at, side: 1 });
                matches!(origin, Some(TableOrigin::Records))
                    && tables.all(|table| matches!(self.scans[table].changes, Changes::Upserts))
            }
            _ => false,
        };
        let mut inputs = self.nodes_at(Edge { node: at, side: 0 });
        is_step && inputs.all(|input| self.only_looks_up(input))
    }

    /// True if a node's rows reach an aggregate that can take partials, with only lookups between.
    fn feeds_panes(&self, at: usize) -> bool {
        for edge in self.edges_from(self.nodes[at].parent) {
            match &self.nodes[edge.node].kind {
                Kind::Calc(_) | Kind::Sort(_) => {}
                Kind::Join(join) if join.bound.is_temporal() => {}
                Kind::Aggregate(it) => return it.has_panes(),
                _ => break,
            }
        }
        false
    }
}
