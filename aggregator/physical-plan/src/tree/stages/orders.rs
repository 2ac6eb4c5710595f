//! Decides where rows are sorted, so that their order does not depend on the partition count.
//!
//! An exchange preserves order only per sender. That suffices for an operator that sorts its rows
//! by position, if rows with equal positions come from one sender. Any other order-sensitive
//! operator that shares no key with those below it gets a [`Reorder`] on its input.
//!
//! These decisions depend on the tree alone. They thus also hold for a job with one partition.

use streamgauge_aggregates::accumulator::AggregateFunction;

use super::keys::key_parts;
use super::planner::{Order, Planner};
use crate::tree::{Aggregate, Edge, Kind, Tree};

#[derive(Debug, Default)]
pub struct Orders {
    /// The order to restore in front of each node, if any.
    reorders: Vec<Option<Reorder>>,
    /// True if the results have a declared key that the operators do not share. The sink then
    /// keeps the rows of each key, and writes the latest by position.
    pub keeps_results: bool,
}

/// The order in which a node processes the rows of a report.
#[derive(Clone, Debug)]
pub struct Reorder {
    /// For each input: true if its rows are sorted by offset, false if by position.
    pub is_by_offset: Vec<bool>,
    /// `None` if the left rows of a lookup keep their order.
    pub sorting: Option<Sorting>,
    /// Set for a lookup that applies its view's changes key by key: the column with that key.
    pub view_key: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sorting {
    /// By position. Rows with equal positions come from one sender, and keep its order.
    Positions,
    /// By position, then by column values. An insert and its retraction cancel out.
    Columns,
    /// By the time of each change, retractions first. A row that is retracted at a later time is
    /// kept, because it may create a version.
    Changes,
}

impl Orders {
    pub fn of(tree: &Tree) -> Orders {
        let mut planner = Planner::new(tree, 2, 1);
        planner.orders.reorders = vec![None; tree.nodes.len()];
        for at in 0..tree.nodes.len() {
            if planner.has_ties_in_view(at) {
                planner.orders.reorders[at] = Some(planner.reorder_for(at));
            } else if planner.may_overtake_in_view(at) {
                planner.orders.reorders[at] = Some(Reorder {
                    sorting: None,
                    ..planner.reorder_for(at)
                });
            }
            if planner.needs(at, Order::Any)[0] == Order::Exact {
                planner.place_reorders(at);
            }
        }
        planner.orders.keeps_results =
            tree.has_revised_rows() && tree.updates_declared_key() || planner.lacks_declared_key();
        planner.orders
    }

    pub fn reorder(&self, at: usize) -> Option<&Reorder> {
        self.reorders.get(at)?.as_ref()
    }

    /// The nodes that have a [`Reorder`].
    pub fn reordered(&self) -> impl Iterator<Item = usize> {
        (0..self.reorders.len()).filter(|at| self.reorder(*at).is_some())
    }
}

impl Planner<'_> {
    /// Adds a [`Reorder`] to a node, or to the sorts that feed it, if more operators can then be
    /// sharded.
    fn place_reorders(&mut self, at: usize) {
        let (tree, mut least) = (self.tree, self.count_unsharded(at));
        let is_sort_below = |sort: &usize| {
            matches!(tree.nodes[*sort].kind, Kind::Sort(_))
                && self.consumer_of(*sort).is_some_and(|it| it.node == at)
        };
        let sorts = Vec::from_iter((0..at).filter(is_sort_below));
        for nodes in [sorts, vec![at]] {
            if least == 0 {
                return;
            }
            let before = self.orders.reorders.clone();
            for node in nodes {
                self.orders.reorders[node] = Some(self.reorder_for(node));
            }
            match self.count_unsharded(at) {
                count if count < least => least = count,
                _ => self.orders.reorders = before,
            }
        }
    }

    /// The input edge of the next stateful node that a node's rows reach.
    pub(super) fn consumer_of(&self, at: usize) -> Option<Edge> {
        let mut way = self.tree.edges_from(self.tree.nodes[at].parent);
        way.find(|it| !self.is_stateless(it.node))
    }

    fn reorder_for(&self, at: usize) -> Reorder {
        let tree = self.tree;
        let keeps_offsets = |edge: Edge| match &tree.nodes[edge.node].kind {
            Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_) | Kind::Latest { .. } => true,
            Kind::Over(over) => over.firing.is_none() && over.successors() == 0,
            other => matches!(other, Kind::FirstSeen(_) | Kind::Join(_)),
        };
        let is_by_offset = tree.scans.iter().map(|scan| {
            let way = tree.edges_from(Some(scan.parent));
            way.take_while(|it| it.node < at).all(keeps_offsets)
        });
        // Exclude aggregates, which emit one version per report whatever the row order.
        let follows_changes = self.makes_versions(at)
            && matches!(
                tree.nodes[at].kind,
                Kind::Rank(_) | Kind::Join(_) | Kind::Over(_)
            )
            && tree.order_of_input(at, Order::Any) == Order::Any;
        let mut sides = (0..2).map(|side| Edge { node: at, side });
        let sorting = match sides.all(|edge| tree.has_ties_of_one_key(edge)) {
            _ if follows_changes => Sorting::Changes,
            true => Sorting::Positions,
            false => Sorting::Columns,
        };
        Reorder {
            is_by_offset: is_by_offset.collect(),
            sorting: Some(sorting),
            view_key: tree.view_key(at).filter(|_| self.may_overtake_in_view(at)),
        }
    }

    /// The number of keyed operators that would share one partition with node `at`; 0 if it shards.
    fn count_unsharded(&mut self, at: usize) -> usize {
        self.plan_freely(at);
        let count = match self.is_alone(at) {
            true => self.count_keyed_with(at),
            false => 0,
        };
        self.draft = Default::default();
        count
    }

    /// The number of keyed operators in the same sharding as the planned node `at`.
    pub(super) fn count_keyed_with(&self, at: usize) -> usize {
        let members = || self.draft.members.iter();
        let own = members().find(|it| it.0 == at).map(|it| it.1);
        let nodes = members().filter(|it| Some(it.1) == own);
        let keyed = nodes.map(|it| &self.tree.nodes[it.0]).filter(|node| {
            !key_parts(node, 0).is_empty() || matches!(node.kind, Kind::Latest { .. })
        });
        keyed.count()
    }

    /// The order that a stateful node requires of each input, if its consumer requires `order`.
    pub(super) fn needs(&self, at: usize, order: Order) -> [Order; 2] {
        let (tree, reorder) = (self.tree, self.orders.reorder(at));
        let first = match reorder.and_then(|it| it.sorting) {
            Some(_) => Order::Any,
            None if self.makes_versions(at) => tree.order_of_input(at, Order::Exact),
            None => tree.order_of_input(at, order),
        };
        match &tree.nodes[at].kind {
            // A keyless lookup has one task, which gets all changes of a row from one sender.
            Kind::Join(join) if join.lookup.is_some() && join.keys[0].0.is_empty() => {
                [first, Order::Any]
            }
            Kind::Join(join) if join.bound.is_temporal() && reorder.is_none() => {
                [first, Order::Exact]
            }
            Kind::Join(join) if join.bound.is_temporal() => [first, Order::Any],
            _ => [first; 2],
        }
    }
}

impl Tree {
    /// Computes [`Orders::keeps_results`], which also applies to a job without a layout.
    pub fn keeps_results(&self) -> bool {
        !self.has_legacy_planner && self.updates_declared_key() && Orders::of(self).keeps_results
    }

    /// The only [`Reorder`] that a job without a layout needs: that of a lookup in a view whose
    /// `OVER` moves rows between its partitions.
    pub fn reorder_without_layout(&self, at: usize) -> Option<Reorder> {
        let view_key = self.view_key(at).filter(|_| !self.has_legacy_planner)?;
        (Planner::new(self, 1, 1).may_overtake_in_view(at)).then(|| Reorder {
            is_by_offset: Vec::new(),
            sorting: None,
            view_key: Some(view_key),
        })
    }

    /// The input order that a node without a [`Reorder`] requires, if its consumer requires
    /// `order`. For a lookup, this applies to the left input.
    fn order_of_input(&self, at: usize, order: Order) -> Order {
        let by_position = match self.has_ties_of_one_key(Edge { node: at, side: 0 }) {
            true => Order::Any,
            false => Order::Exact,
        };
        match &self.nodes[at].kind {
            Kind::Sort(_) if order == Order::Any => order,
            Kind::Sort(_) => by_position,
            Kind::Match(_) if order == Order::Any => by_position,
            Kind::Over(over) if over.firing.is_some() => order,
            Kind::FirstSeen(_) | Kind::Over(_) => Order::Exact,
            Kind::Rank(rank) if rank.is_by_arrival => Order::Exact,
            Kind::Join(join) if join.bound.is_temporal() => order,
            // An interleaved join sorts its rows by position first, so any order will do.
            Kind::Join(join) if join.is_interleaved && self.joins_records(at) => Order::Any,
            Kind::Join(_) if self.joins_records(at) && self.has_ordered_consumer(at) => {
                Order::Exact
            }
            Kind::Aggregate(it) if order == Order::Any && goes_by_arrival(it) => Order::Exact,
            Kind::Aggregate(it) if order == Order::Any && goes_by_position(it) => by_position,
            Kind::Calc(_)
            | Kind::Unnest(_)
            | Kind::Windows(_)
            | Kind::Latest { .. }
            | Kind::Aggregate(_)
            | Kind::Rank(_)
            | Kind::TemporalFilter { .. }
            | Kind::Interleave
            | Kind::Fill(_)
            | Kind::Join(_)
            | Kind::Match(_)
            | Kind::Sink { .. } => order,
        }
    }

    /// True if no two rows of an edge have the same position.
    fn has_unique_positions(&self, edge: Edge) -> bool {
        let mut scans = self.scans_at(edge);
        scans.all(|at| !self.inputs[at].rows.unnests())
            && self.nodes_at(edge).all(|node| {
                let keeps_positions = match &self.nodes[node].kind {
                    Kind::Join(join) => join.bound.is_temporal(),
                    Kind::Calc(_) | Kind::Sort(_) => true,
                    Kind::Over(over) => over.firing.is_none(),
                    other => matches!(other, Kind::FirstSeen(_)),
                };
                keeps_positions && self.has_unique_positions(Edge { node, side: 0 })
            })
    }

    /// True if rows of an edge with equal positions always come from the same operator key, so that
    /// a stable sort by position restores their order.
    pub(super) fn has_ties_of_one_key(&self, edge: Edge) -> bool {
        self.nodes_at(edge).all(|node| {
            let input = Edge { node, side: 0 };
            match &self.nodes[node].kind {
                Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_) | Kind::Sort(_) => {
                    self.has_ties_of_one_key(input)
                }
                Kind::Join(join) if !join.bound.is_temporal() => self.joins_records(node),
                Kind::Over(over) if over.firing.is_some() => false,
                Kind::Join(_) | Kind::FirstSeen(_) | Kind::Over(_) | Kind::Match(_) => {
                    self.has_unique_positions(input)
                }
                _ => false,
            }
        })
    }

    /// True if the rows on both sides of a join have unique positions. A joined pair takes the
    /// position of one of its rows, so pairs with equal positions have the same key.
    fn joins_records(&self, join: usize) -> bool {
        let is_queue = |at: &usize| matches!(self.nodes[*at].kind, Kind::Interleave);
        let mut left = self.nodes_at(Edge {
            node: join,
            side: 0,
        });
        let node = left.find(is_queue).unwrap_or(join);
        (0..2).all(|side| self.has_unique_positions(Edge { node, side }))
    }

    /// True if an operator may rely on the order in which a node emits rows with equal positions.
    fn has_ordered_consumer(&self, at: usize) -> bool {
        for edge in self.edges_from(self.nodes[at].parent) {
            match &self.nodes[edge.node].kind {
                Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_) | Kind::Sort(_) => {}
                Kind::Join(join) if join.bound.is_temporal() && edge.side == 0 => {}
                Kind::Join(join) => return join.bound.is_temporal(),
                Kind::Aggregate(it) => return goes_by_arrival(it) || goes_by_position(it),
                Kind::Rank(rank) => return rank.is_by_arrival,
                Kind::Over(over) => return over.firing.is_none(),
                Kind::FirstSeen(_) | Kind::Match(_) => return true,
                _ => break,
            }
        }
        false
    }
}

/// True if the result depends on the order in which values and partials are added.
pub(crate) fn depends_on_order(function: &AggregateFunction) -> bool {
    matches!(function, AggregateFunction::ApproxTopK { .. })
}

/// True if the results depend on the arrival order of a group's rows. That includes sessions: a row
/// behind the watermark is late unless an earlier row has opened its session.
fn goes_by_arrival(aggregate: &Aggregate) -> bool {
    (aggregate.windows.as_ref()).is_some_and(|it| it.is_session())
        || has_order_of_rows(aggregate, depends_on_order)
}

/// True if an aggregate function orders its values by position, with ties in arrival order.
fn goes_by_position(aggregate: &Aggregate) -> bool {
    has_order_of_rows(aggregate, |function| function.needs_position())
}

/// True if any of the aggregate's functions satisfies `is_such`. Always false for a total that
/// takes retractions, because it keeps its values sorted.
fn has_order_of_rows(aggregate: &Aggregate, is_such: impl Fn(&AggregateFunction) -> bool) -> bool {
    !(aggregate.takes_retractions && aggregate.windows.is_none())
        && aggregate.aggregation.functions.iter().any(is_such)
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Orders { reorders, keeps_results } }
}
