//! Chooses the keys by which operators are sharded, from the root down.
//!
//! An operator begins a *sharding* with all parts of its key. The operators below it share that
//! sharding as long as some part is in their keys too, and the other parts are dropped. Where none
//! is left, the rows cross an exchange.
//!
//! An exchange keeps only the order of each sender. So there is none below an operator that depends
//! on the order of its rows, unless a sort restores it. If the operators there have no common key,
//! they run in one partition.

use super::keys::{Leaf, Term, key_parts};
use super::route::{AsNull, By, Route};
use super::{Exchange, Place, depends_on_order};
use crate::compiled::tree::{Edge, Kind, Tree};
use crate::query::logical::JoinBound;
use crate::windowing::accumulator::AggregateFunction;

const NO_KEY: &str = "it has no key";
const NEEDS_ORDER: &str = "it needs the order of rows that have other keys";
const WHOLE_TABLE: &str = "it needs its whole table";

pub(super) struct Planner<'t> {
    pub tree: &'t Tree,
    pub parallelism: i32,
    pub targets: i32,
    pub draft: Draft,
}

/// The choices so far. A copy is restored when an attempt fails.
#[derive(Clone, Default)]
pub(super) struct Draft {
    shardings: Vec<Sharding>,
    /// The nodes with state: each with its sharding, and the part of its key for each part of that.
    members: Vec<(usize, usize, Vec<Option<usize>>)>,
    scans: Vec<(usize, Key)>,
    /// The nodes whose rows cross an exchange.
    cuts: Vec<(usize, Key)>,
}

#[derive(Clone)]
struct Sharding {
    method: Method,
    /// For each part: false once it is dropped.
    kept: Vec<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// One partition, for this reason.
    Alone(&'static str),
    Hash,
    /// See [`By::RecordKey`].
    RecordKey,
    /// See [`By::Group`].
    Group,
    /// See [`By::ResultKey`].
    ResultKey,
}

/// A sharding, with the term for each of its parts in the rows of an edge.
#[derive(Clone)]
pub(super) struct Key {
    sharding: usize,
    terms: Vec<Option<Term>>,
}

/// Whether the rows of an edge may come through an exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Any,
    Exact,
}

impl<'t> Planner<'t> {
    pub fn new(tree: &'t Tree, parallelism: i32, targets: i32) -> Planner<'t> {
        Planner {
            tree,
            parallelism,
            targets,
            draft: Draft::default(),
        }
    }

    /// Undoes the choices of `plan` if that fails.
    pub fn attempt(&mut self, plan: impl FnOnce(&mut Self) -> Option<()>) -> bool {
        let saved = self.draft.clone();
        let has_worked = plan(self).is_some();
        if !has_worked {
            self.draft = saved;
        }
        has_worked
    }

    pub fn begin(&mut self, method: Method, terms: Vec<Option<Term>>) -> Key {
        let (sharding, kept) = (self.draft.shardings.len(), vec![true; terms.len()]);
        self.draft.shardings.push(Sharding { method, kept });
        Key { sharding, terms }
    }

    /// Plans a node whose consumer takes its rows from any partition.
    pub fn plan_freely(&mut self, at: usize) {
        let (tree, edge) = (self.tree, Edge { node: at, side: 0 });
        let node = &tree.nodes[at];
        if self.is_stateless(at) {
            return tree.nodes_at(edge).for_each(|it| self.plan_freely(it));
        }
        let scan = tree.scans_at(edge).next().map(|it| &tree.scans[it]);
        let reason = match &node.kind {
            Kind::Latest { .. } if scan.is_some_and(|it| it.has_change_events()) => {
                "a change event may concern several keys"
            }
            Kind::Latest { .. } if self.shard(at, Method::RecordKey) => return,
            Kind::Sort(_) => "it orders all rows",
            _ if key_parts(node, 0).is_empty() => NO_KEY,
            _ if self.shard(at, Method::Hash) => return,
            Kind::Join(_) if self.sides(at, &[0])[1][0].is_none() => WHOLE_TABLE,
            _ => NEEDS_ORDER,
        };
        self.keep_alone(at, reason, Order::Any);
    }

    /// Begins a sharding by the key of a node. Returns false if its inputs do not allow that.
    pub fn shard(&mut self, at: usize, method: Method) -> bool {
        let parts = Vec::from_iter((0..key_parts(&self.tree.nodes[at], 0).len()).map(Some));
        self.attempt(|planner| {
            let key = planner.begin(method, vec![None; parts.len()]);
            planner.plan_member(at, key.sharding, parts, Order::Any)
        })
    }

    /// Plans a node in one partition.
    pub fn keep_alone(&mut self, at: usize, reason: &'static str, order: Order) {
        let key = self.begin(Method::Alone(reason), Vec::new());
        let planned = self.plan_member(at, key.sharding, Vec::new(), order);
        debug_assert!(planned.is_some(), "one partition can run any tree");
    }

    /// Adds a node with state to a sharding, and plans its inputs. `order` is what its consumer
    /// needs, and `parts` has the part of the node's key for each part of the sharding.
    fn plan_member(
        &mut self,
        at: usize,
        sharding: usize,
        parts: Vec<Option<usize>>,
        order: Order,
    ) -> Option<()> {
        let (tree, orders) = (self.tree, self.orders(at, order));
        let known = Vec::from_iter(parts.iter().map(|part| part.unwrap_or(usize::MAX)));
        let keys = self.sides(at, &known).map(|terms| Key { sharding, terms });
        self.draft.members.push((at, sharding, parts));
        let (node, sides) = match &tree.nodes[at].kind {
            Kind::Join(it) if it.is_interleaved => {
                (tree.nodes_at(Edge { node: at, side: 0 }).next()?, 2)
            }
            Kind::Join(_) => (at, 2),
            _ => (at, 1),
        };
        keys[..sides].iter().try_for_each(|key| self.narrow(key))?;
        (0..sides).try_for_each(|side| self.feed(Edge { node, side }, &keys[side], orders[side]))
    }

    /// The terms for these parts of a node's key, on each side.
    fn sides(&self, node: usize, parts: &[usize]) -> [Vec<Option<Term>>; 2] {
        let count = key_parts(&self.tree.nodes[node], 0).len();
        [0, 1].map(|side| {
            let leaves = parts.iter().map(|&part| Leaf { node, side, part });
            let term = |leaf: Leaf| (leaf.part < count).then(|| self.tree.term_of(leaf))?;
            leaves.map(term).collect()
        })
    }

    /// Drops the parts that have no term. Fails if the sharding needs them.
    fn narrow(&mut self, key: &Key) -> Option<()> {
        let Sharding { method, kept } = &mut self.draft.shardings[key.sharding];
        (kept.iter_mut().zip(&key.terms)).for_each(|(kept, term)| *kept &= term.is_some());
        match method {
            Method::Hash => kept.contains(&true).then_some(()),
            _ => (!kept.contains(&false)).then_some(()),
        }
    }

    /// Plans the inputs of a node with state. Those that cannot share its key get an exchange.
    fn feed(&mut self, edge: Edge, key: &Key, order: Order) -> Option<()> {
        let tree = self.tree;
        (self.draft.scans).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        for node in tree.nodes_at(edge) {
            if self.attempt(|planner| planner.share(node, key, order)) {
                continue;
            }
            if order == Order::Exact {
                return None;
            }
            self.plan_freely(node);
            if !(self.is_alone(node) && matches!(self.method(key), Method::Alone(_))) {
                self.cut(node, key.clone());
            }
        }
        Some(())
    }

    pub fn cut(&mut self, node: usize, key: Key) {
        self.draft.cuts.push((node, key));
    }

    /// Shards all inputs of an edge by a key, without an exchange up to their first state.
    pub fn share_all(&mut self, edge: Edge, key: &Key, order: Order) -> Option<()> {
        let tree = self.tree;
        self.narrow(key)?;
        (self.draft.scans).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        (tree.nodes_at(edge)).try_for_each(|node| self.share(node, key, order))
    }

    /// Shards a node by a key over the rows that it emits.
    fn share(&mut self, at: usize, key: &Key, order: Order) -> Option<()> {
        let (tree, edge) = (self.tree, Edge { node: at, side: 0 });
        let (node, terms) = (&tree.nodes[at], key.terms.iter().map(Option::as_ref));
        let is_sort = matches!(node.kind, Kind::Sort(_));
        if is_sort || self.is_stateless(at) {
            let below = Key {
                sharding: key.sharding,
                terms: terms.map(|term| tree.term_below(at, term?)).collect(),
            };
            if !is_sort {
                return self.share_all(edge, &below, order);
            }
            self.draft.members.push((at, key.sharding, Vec::new()));
            let [order, _] = self.orders(at, order);
            return self.feed(edge, &below, order);
        }
        let has_key = !key_parts(node, 0).is_empty() || matches!(node.kind, Kind::Latest { .. });
        let may_share = match self.method(key) {
            Method::Alone(_) => !has_key || order == Order::Exact || self.parallelism == 1,
            method => method == Method::Hash,
        };
        let parts = terms.map(|term| tree.part_of(at, term?)).collect();
        may_share.then(|| self.plan_member(at, key.sharding, parts, order))?
    }

    /// What a node with state needs of each input, if its consumer needs `order`.
    fn orders(&self, at: usize, order: Order) -> [Order; 2] {
        let by_position = match self.tree.has_unique_positions(Edge { node: at, side: 0 }) {
            true => Order::Any,
            false => Order::Exact,
        };
        let first = match &self.tree.nodes[at].kind {
            Kind::Sort(_) if order == Order::Any => order,
            Kind::Sort(_) => by_position,
            Kind::Match(_) if order == Order::Any => by_position,
            Kind::FirstSeen(_) | Kind::Over(_) => Order::Exact,
            Kind::Rank(rank) if rank.is_by_arrival => Order::Exact,
            Kind::Join(join) if join.bound == JoinBound::AsOfProcessingTime => Order::Exact,
            Kind::Join(join) if join.bound.is_temporal() => return [order, Order::Exact],
            Kind::Aggregate(it) if order == Order::Any => {
                let functions = &it.aggregation.functions;
                // A row behind the watermark is late unless an earlier one has opened its session.
                let has_sessions = it.windows.as_ref().is_some_and(|it| it.is_session());
                match has_sessions || functions.iter().any(depends_on_order) {
                    true => Order::Exact,
                    false if functions.iter().any(goes_by_position) => by_position,
                    false => order,
                }
            }
            _ => order,
        };
        [first; 2]
    }

    fn method(&self, key: &Key) -> Method {
        self.draft.shardings[key.sharding].method
    }

    /// The node `Latest` above an aggregation counts as a part of that.
    fn is_stateless(&self, at: usize) -> bool {
        match self.tree.nodes[at].kind {
            Kind::Latest { .. } => self.tree.scans.iter().all(|it| it.parent.node != at),
            ref other => matches!(other, Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_)),
        }
    }

    /// True if all rows of a planned node come from one partition.
    pub fn is_alone(&self, at: usize) -> bool {
        let (edge, draft) = (Edge { node: at, side: 0 }, &self.draft);
        match draft.members.iter().find(|member| member.0 == at) {
            Some((_, it, _)) => matches!(draft.shardings[*it].method, Method::Alone(_)),
            None => {
                self.tree.scans_at(edge).next().is_none()
                    && self.tree.nodes_at(edge).all(|node| self.is_alone(node))
            }
        }
    }

    /// The places of the nodes, still without stages, the routes of the scans, and the exchanges.
    pub fn finish(self) -> (Vec<Place>, Vec<Route>, Vec<Exchange>) {
        let (tree, draft) = (self.tree, &self.draft);
        let mut places = vec![Place::default(); tree.nodes.len()];
        for (at, number, parts) in &draft.members {
            let (node, sharding) = (&tree.nodes[*at], &draft.shardings[*number]);
            if let Kind::Aggregate(_) = node.kind {
                places[*at].of_groups = Some(self.route(&Key {
                    sharding: *number,
                    terms: parts.iter().map(|part| part.map(Term::Column)).collect(),
                }));
            }
            let own = key_parts(node, 0);
            let kept = parts.iter().zip(&sharding.kept).filter(|(_, kept)| **kept);
            let kept = kept.filter_map(|(part, _)| own.get((*part)?));
            places[*at].key = kept.map(|part| part.name(node)).collect();
            if let Method::Alone(reason) = sharding.method {
                places[*at].alone = Some(reason);
            }
        }
        let spread = Route {
            partitions: self.parallelism,
            by: By::SourcePartition,
            as_null: AsNull::None,
        };
        let mut scans = vec![spread; tree.scans.len()];
        for (at, key) in &draft.scans {
            let mut route = self.route(key);
            if let (By::Key(terms), Some(_)) = (&mut route.by, &tree.scans[*at].view) {
                route.by = match tree.scans[*at].has_join_key {
                    true => By::TableKey,
                    false => By::TableRow(std::mem::take(terms)),
                };
            }
            scans[*at] = route;
        }
        let exchanges = draft.cuts.iter().filter_map(|(from, key)| {
            Some(Exchange {
                from: *from,
                to: tree.nodes[*from].parent?,
                route: self.route(key),
            })
        });
        (places, scans, exchanges.collect())
    }

    fn route(&self, key: &Key) -> Route {
        let Sharding { method, kept } = &self.draft.shardings[key.sharding];
        let terms = key.terms.iter().zip(kept).filter(|(_, kept)| **kept);
        let terms = terms.filter_map(|(term, _)| term.clone()).collect();
        let (partitions, by) = match method {
            Method::Alone(_) => (1, By::Key(terms)),
            Method::Hash => (self.parallelism, By::Key(terms)),
            Method::RecordKey => (self.parallelism, By::RecordKey),
            Method::Group => (self.writers(), By::Group(terms, self.targets)),
            Method::ResultKey => (self.writers(), By::ResultKey(self.targets)),
        };
        let members = self.draft.members.iter().filter(|it| it.1 == key.sharding);
        let as_null = members.map(|(at, ..)| match &self.tree.nodes[*at].kind {
            Kind::Join(join) => {
                let mut parts = join.keys.iter().flat_map(|key| &key.0);
                match parts.any(|(part, is_text)| *is_text && part.field_slot().is_none()) {
                    true => AsNull::AlsoAsText,
                    false => AsNull::ObjectsAndArrays,
                }
            }
            Kind::Aggregate(_) => AsNull::ObjectsAndArrays,
            _ => AsNull::None,
        });
        Route {
            partitions,
            by,
            as_null: as_null.max().unwrap_or(AsNull::None),
        }
    }
}

/// True if the function orders its values by their positions, and equal ones as they arrive.
fn goes_by_position(function: &AggregateFunction) -> bool {
    use AggregateFunction::*;
    matches!(
        function,
        FirstValue
            | LastValue
            | MinBy
            | MaxBy
            | ArrayAgg { .. }
            | ListBy { .. }
            | Combined(_)
            | Increase
            | Rate
    )
}
