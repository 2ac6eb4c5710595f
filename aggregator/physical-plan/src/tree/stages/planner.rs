//! Chooses the keys by which operators are sharded, from the root down.
//!
//! An operator starts a *sharding* with all parts of its key. The operators below it share that
//! sharding while their keys contain at least one of its parts, and the other parts are dropped.
//! Where no part remains, the rows cross an exchange.
//!
//! An exchange preserves order only per sender. So no exchange is placed below an operator that
//! depends on row order, unless that order is restored; see `orders.rs`.

use super::keys::{Leaf, Term, key_parts};
use super::orders::Orders;
use super::route::{AsNull, By, Route};
use super::{Exchange, Place};
use crate::tree::{Edge, Kind, Tree};

pub(super) struct Planner<'t> {
    pub tree: &'t Tree,
    pub parallelism: i32,
    pub targets: i32,
    /// True if lookup tables may be replicated to every partition; see `replicas.rs`.
    pub replicates_tables: bool,
    pub orders: Orders,
    pub draft: Draft,
}

/// The planner's decisions so far. A saved copy is restored when an attempt fails.
#[derive(Clone, Default)]
pub struct Draft {
    shardings: Vec<Sharding>,
    /// For each stateful node: its index, its sharding, and which part of its key corresponds to
    /// each part of that sharding.
    pub members: Vec<(usize, usize, Vec<Option<usize>>)>,
    pub scans: Vec<(usize, Key)>,
    /// The table scans that are replicated in full to every partition of their sharding.
    pub replicas: Vec<usize>,
    /// See [`Place::of_versions`].
    pub views: Vec<(usize, Key)>,
    /// The scans whose rows cross an exchange on their way to a rank; see `ranks.rs`.
    pub onward: Vec<(usize, Key)>,
    /// The nodes whose rows cross an exchange.
    pub cuts: Vec<(usize, Key)>,
}

#[derive(Clone)]
struct Sharding {
    method: Method,
    /// For each key part: false once it has been dropped.
    kept: Vec<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// A single partition, with the reason why.
    Alone(&'static str),
    Hash,
    /// See [`By::SourcePartition`].
    Spread,
    /// See [`By::Offset`].
    Offset,
    /// See [`By::RecordKey`].
    RecordKey,
    /// See [`By::Group`].
    Group,
    /// See [`By::ResultKey`].
    ResultKey,
}

/// A sharding, with the term for each of its parts in the rows of an edge.
#[derive(Clone)]
pub struct Key {
    pub sharding: usize,
    pub terms: Vec<Option<Term>>,
}

/// The row order required on an edge. Only `Any` allows the rows to cross an exchange.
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
            replicates_tables: false,
            orders: Orders::default(),
            draft: Draft::default(),
        }
    }

    /// Runs `plan` and returns whether it succeeded. On failure, its decisions are rolled back.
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

    /// Plans a node whose consumer places no constraint on how its rows are partitioned.
    pub fn plan_freely(&mut self, at: usize) {
        let (tree, edge) = (self.tree, Edge { node: at, side: 0 });
        let node = &tree.nodes[at];
        if self.is_stateless(at) {
            return tree.nodes_at(edge).for_each(|it| self.plan_freely(it));
        }
        if self.may_replicate(at) {
            return self.plan_lookup(at);
        }
        let reason = match &node.kind {
            Kind::Latest { .. } if self.shard(at, Method::RecordKey) => return,
            Kind::Sort(_) => "it orders all rows",
            _ if key_parts(node, 0).is_empty() => "it has no key",
            _ if self.shard(at, Method::Hash) || self.shard_over_view(at) => return,
            _ => "its input cannot be divided by its key",
        };
        self.keep_alone(at, reason, Order::Any);
    }

    /// Starts a sharding by a node's key. Returns false if the node's inputs do not allow it.
    pub fn shard(&mut self, at: usize, method: Method) -> bool {
        let parts = Vec::from_iter((0..key_parts(&self.tree.nodes[at], 0).len()).map(Some));
        self.attempt(|planner| {
            let key = planner.begin(method, vec![None; parts.len()]);
            planner.plan_member(at, key.sharding, parts, Order::Any)
        })
    }

    /// Plans a node to run in a single partition.
    pub fn keep_alone(&mut self, at: usize, reason: &'static str, order: Order) {
        let key = self.begin(Method::Alone(reason), Vec::new());
        let planned = self.plan_member(at, key.sharding, Vec::new(), order);
        debug_assert!(planned.is_some(), "one partition can run any tree");
    }

    /// Adds a stateful node to a sharding, and plans its inputs. `order` is what its consumer
    /// requires. `parts` maps each part of the sharding to a part of the node's key.
    pub fn plan_member(
        &mut self,
        at: usize,
        sharding: usize,
        parts: Vec<Option<usize>>,
        order: Order,
    ) -> Option<()> {
        let (tree, orders) = (self.tree, self.needs(at, order));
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
        (0..sides)
            .try_for_each(|side| self.feed(Edge { node, side }, &keys[side], orders[side]))?;
        self.cut_view(at, &keys[1]);
        Some(())
    }

    /// The terms for these parts of a node's key, on each side.
    fn sides(&self, node: usize, parts: &[usize]) -> [Vec<Option<Term>>; 2] {
        let count = key_parts(&self.tree.nodes[node], 0).len();
        // A view that is applied key by key gets no terms: the rows of one view key may have any
        // values, and must meet in each task.
        let is_by_view_key = (self.orders.reorder(node)).is_some_and(|it| it.view_key.is_some());
        [0, 1].map(|side| {
            let count = if side == 1 && is_by_view_key {
                0
            } else {
                count
            };
            let leaves = parts.iter().map(|&part| Leaf { node, side, part });
            let term = |leaf: Leaf| (leaf.part < count).then(|| self.tree.term_of(leaf))?;
            leaves.map(term).collect()
        })
    }

    /// Drops the sharding's parts for which `key` has no term. `None` if it cannot do without them.
    pub fn narrow(&mut self, key: &Key) -> Option<()> {
        let Sharding { method, kept } = &mut self.draft.shardings[key.sharding];
        (kept.iter_mut().zip(&key.terms)).for_each(|(kept, term)| *kept &= term.is_some());
        match method {
            Method::Hash => kept.contains(&true).then_some(()),
            _ => (!kept.contains(&false)).then_some(()),
        }
    }

    /// Plans the inputs of a stateful node. An input that cannot share `key` gets an exchange.
    pub fn feed(&mut self, edge: Edge, key: &Key, order: Order) -> Option<()> {
        if self.may_spread(edge, order) {
            return self.spread(edge, key);
        }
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

    /// Shards all inputs of an edge by `key`, with no exchange down to their first stateful node.
    pub fn share_all(&mut self, edge: Edge, key: &Key, order: Order) -> Option<()> {
        let tree = self.tree;
        self.narrow(key)?;
        (self.draft.scans).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        (tree.nodes_at(edge)).try_for_each(|node| self.share(node, key, order))
    }

    /// Shards a node by a key that is expressed over its output rows.
    fn share(&mut self, at: usize, key: &Key, order: Order) -> Option<()> {
        let (tree, edge) = (self.tree, Edge { node: at, side: 0 });
        let (node, terms) = (&tree.nodes[at], key.terms.iter().map(Option::as_ref));
        let is_queue = matches!(node.kind, Kind::Sort(_) | Kind::TemporalFilter { .. });
        if is_queue || self.is_stateless(at) {
            let below = Key {
                sharding: key.sharding,
                terms: terms.map(|term| tree.term_below(at, term?)).collect(),
            };
            if !is_queue {
                return self.share_all(edge, &below, order);
            }
            self.draft.members.push((at, key.sharding, Vec::new()));
            let [order, _] = self.needs(at, order);
            return self.feed(edge, &below, order);
        }
        if self.may_replicate(at) && !matches!(self.method(key), Method::Alone(_)) {
            return self.share_lookup(at, key, order);
        }
        let has_key = !key_parts(node, 0).is_empty() || matches!(node.kind, Kind::Latest { .. });
        let may_share = match self.method(key) {
            Method::Alone(_) => !has_key || order == Order::Exact || self.parallelism == 1,
            method => method == Method::Hash,
        };
        let parts = terms.map(|term| tree.part_of(at, term?)).collect();
        may_share.then(|| self.plan_member(at, key.sharding, parts, order))?
    }

    pub fn method(&self, key: &Key) -> Method {
        self.draft.shardings[key.sharding].method
    }

    /// True if a node keeps no state. A `Latest` above an aggregation counts as part of it.
    pub fn is_stateless(&self, at: usize) -> bool {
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

    /// Returns the nodes' places (without stage numbers), the scans' routes, and the exchanges.
    pub fn finish(&self) -> (Vec<Place>, Vec<Route>, Vec<Exchange>) {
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
        for (at, key) in &draft.views {
            places[*at].of_versions = Some(self.route(key));
        }
        let spread = Route {
            partitions: self.parallelism,
            by: By::SourcePartition,
            as_null: AsNull::None,
        };
        let mut scans = vec![spread; tree.scans.len()];
        for (at, key) in &draft.scans {
            let mut route = self.route(key);
            if draft.replicas.contains(at) {
                route.by = By::All;
                places[tree.scans[*at].parent.node].is_replicated = true;
            }
            if let (By::Key(terms), Some(_)) = (&mut route.by, &tree.scans[*at].view) {
                route.by = match tree.scans[*at].has_join_key {
                    true => By::TableKey,
                    false => By::TableRow(std::mem::take(terms)),
                };
            }
            if matches!(route.by, By::RecordKey) && tree.scans[*at].has_change_events() {
                route.by = By::Identity;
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

    /// The route of a scan's rows from stage 0 to their rank, if they cross an exchange.
    pub fn onward(&self, scan: usize) -> Option<Route> {
        let (_, key) = self.draft.onward.iter().find(|it| it.0 == scan)?;
        Some(self.route(key))
    }

    fn route(&self, key: &Key) -> Route {
        let Sharding { method, kept } = &self.draft.shardings[key.sharding];
        let terms = key.terms.iter().zip(kept).filter(|(_, kept)| **kept);
        let mut terms = Vec::from_iter(terms.filter_map(|(term, _)| term.clone()));
        let (partitions, by) = match method {
            Method::Alone(_) => (1, By::Key(terms)),
            Method::Hash => (self.parallelism, By::Key(terms)),
            Method::Spread => (self.parallelism, By::SourcePartition),
            Method::Offset => (self.parallelism, By::Offset),
            Method::RecordKey => (self.parallelism, By::RecordKey),
            Method::Group => (self.writers(), By::Group(terms, self.targets)),
            Method::ResultKey => {
                // The rows of the sink have their key in the second column.
                let key = terms.pop().unwrap_or(Term::Column(1));
                (self.writers(), By::ResultKey(key, self.targets))
            }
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
