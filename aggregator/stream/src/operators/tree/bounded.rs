//! Runs a tree for a bounded query; see [`crate::operators::operator::Operator::defer_to_end`].
//!
//! ```text
//! name of a distinct count   node unsigned | accumulator unsigned | group
//! ```

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction::{
    Avg, Count, CountDistinct, Max, Min, Sum,
};
use streamgauge_aggregates::accumulator::tally::Tally;
use streamgauge_common::codec::{Reader, put_unsigned};
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::tree::{Aggregate, Kind, Loaded, Node, Rank};

use super::TreeOperator;
use crate::operators::aggregate::AggregateExecutor;
use crate::operators::context::Context;
use crate::operators::executor::Executor;
use crate::operators::rank::RankExecutor;
use crate::operators::rows::changes::Head;

impl TreeOperator {
    pub(super) fn defer_nodes(&mut self) {
        let tree = &*self.tree;
        let is_join = |kind: &Kind| matches!(kind, Kind::Join(it) if it.bound == JoinBound::None);
        for (at, (node, executor)) in tree.nodes.iter().zip(&mut self.executors).enumerate() {
            let revises = (is_join(&node.kind) || matches!(node.kind, Kind::Rank(_)))
                && executor.firing() == Firing::Continuous
                && !tree.is_in_table(node.parent);
            if tree.is_deferred(at) || revises {
                self.deferred.push(at);
            }
            if tree.follows_deferred(at)
                && let Some(lean) = without_retractions(node)
            {
                *executor = lean;
            }
            if tree.is_deferred(at) {
                executor.report_once();
            }
        }
    }

    pub(super) fn take_distinct_values(&mut self, take: &mut dyn FnMut(&[u8], Tally)) {
        let mut name = Vec::new();
        for &node in &self.deferred {
            let Some(totals) = self.executors[node].totals() else {
                continue;
            };
            totals.take_distinct(|group, accumulator, values| {
                name.clear();
                put_unsigned(&mut name, node as u64);
                put_unsigned(&mut name, accumulator as u64);
                name.extend_from_slice(group);
                take(&name, values);
            });
        }
    }

    pub(super) fn set_distinct_count(&mut self, name: &[u8], count: u64) -> Option<()> {
        let mut reader = Reader::new("name of a distinct count", name);
        let (node, accumulator) = (reader.unsigned().ok()?, reader.unsigned().ok()?);
        let group = reader.exact(reader.remaining()).ok()?;
        let totals = self.executors.get_mut(node as usize)?.totals()?;
        totals.set_distinct(group, accumulator as usize, count)
    }
}

/// An executor with less state than the node's usual one, for input without retractions. `None` if
/// the node has no such variant.
fn without_retractions(node: &Node) -> Option<Box<dyn Executor>> {
    // Only replace these functions. Others may order rows of equal position differently.
    let is_plain = |it: &_| matches!(it, Count | CountDistinct | Sum | Avg | Min | Max);
    let takes_retractions = false;
    Some(match &node.kind {
        kind if kind.time_to_live_ms().is_some() => return None,
        Kind::Latest { .. } => Box::new(WithoutKey),
        Kind::Rank(it) if it.firing == Firing::Continuous && !it.order_by.is_empty() => {
            let rank = Rank {
                takes_retractions,
                ..Rank::clone(it)
            };
            Box::new(RankExecutor::new(&Arc::new(rank), None))
        }
        Kind::Aggregate(it) if it.windows.is_none() && node.functions.iter().all(is_plain) => {
            let total = Aggregate {
                takes_retractions,
                ..Aggregate::clone(it)
            };
            Box::new(AggregateExecutor::new(&Arc::new(total)))
        }
        _ => return None,
    })
}

/// A stateless replacement for `Latest` where each key occurs once. It only strips the key.
#[derive(Debug)]
struct WithoutKey;

impl Executor for WithoutKey {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        debug_assert!(
            !head.is_retraction(),
            "a deferred aggregate revises nothing"
        );
        let mut reader = Reader::new("upsert", row.bytes);
        let columns = reader
            .bytes()
            .and_then(|_| reader.exact(reader.remaining()));
        (context.out).push(head, &[columns.map_err(|error| error.to_string())?]);
        Ok(())
    }
}
