//! Detects legacy plans whose state keys use expressions that have been corrected since 0.1.6.
//!
//! A correction applies to running jobs too. If the expression is part of a key, the state may hold
//! one group under both its old and its new value, and the job must report that.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_logical_plan::expression::Expression;

use super::{Aggregate, GroupColumn, Plan, ResultSource};
use crate::events::JoinKey;
use crate::tree::{Elements, Kind, Node, Output, Tree};

impl Plan {
    /// True if state from before the upgrade may not match the rows that come after it.
    pub fn has_corrected_keys(&self) -> bool {
        let mut joins = self.flow.iter().flat_map(|flow| &flow.joins);
        let in_tree = |tree: &Tree| tree.nodes.iter().any(|node| in_node(tree, node));
        self.rules.is_none()
            && (in_aggregation(&self.group_by, &self.aggregates, false)
                || joins.any(|join| in_join(&join.left_key) || in_join(&join.right_key))
                || self.tree.as_deref().is_some_and(in_tree))
    }
}

fn in_node(tree: &Tree, node: &Node) -> bool {
    // True if a stateful operator is downstream, where any column may become a key.
    let reaches_state = || {
        let mut above = tree
            .edges_from(node.parent)
            .map(|it| &tree.nodes[it.node].kind);
        above.any(|kind| !kind.is_stateless())
    };
    match &node.kind {
        Kind::Calc(it) => {
            // A corrected filter may drop the retraction of a row that it passed earlier.
            let in_filter =
                node.is_over_results && it.filter.0.iter().any(Expression::is_corrected);
            (in_filter || it.outputs.iter().any(in_output)) && reaches_state()
        }
        Kind::Unnest(it) => {
            matches!(&it.elements, Elements::List(list) if in_output(list)) && reaches_state()
        }
        Kind::Aggregate(it) => {
            let (aggregation, results) = (&it.aggregation, &it.aggregation.results);
            let columns = results.columns.iter().filter_map(|it| match &it.source {
                ResultSource::Expression(expression) => Some(expression),
                ResultSource::Aggregate(_) => None,
            });
            let mut of_results = columns.chain(&results.having);
            in_aggregation(
                &aggregation.group_by,
                &aggregation.aggregates,
                it.takes_retractions,
            ) || of_results.any(Expression::is_corrected) && reaches_state()
        }
        Kind::Rank(it) => {
            let order = it.order_by.iter().map(|key| &key.value);
            it.partition_by.iter().chain(order).any(in_output)
        }
        Kind::FirstSeen(it) => it.by.iter().any(in_output),
        Kind::Over(it) => it.partition_by.iter().any(in_output),
        Kind::Join(it) => it.keys.iter().any(in_join),
        _ => false,
    }
}

fn in_aggregation(groups: &[GroupColumn], aggregates: &[Aggregate], retracts: bool) -> bool {
    use AggregateFunction::{
        ApproxCountDistinct, ApproxTopK, AvgDistinct, Collect, Combined, CountDistinct,
        SumDistinct, TopK,
    };
    let keeps_values = |it: &&Aggregate| {
        retracts
            || matches!(
                it.function,
                CountDistinct
                    | ApproxCountDistinct
                    | SumDistinct
                    | AvgDistinct
                    | Collect
                    | Combined(_)
                    | TopK { .. }
                    | ApproxTopK { .. }
            )
    };
    let arguments = aggregates
        .iter()
        .filter(keeps_values)
        .flat_map(|it| &it.argument);
    let mut keys = groups.iter().map(|it| &it.expression).chain(arguments);
    keys.any(Expression::is_corrected)
}

fn in_join(key: &JoinKey) -> bool {
    key.0.iter().any(|(part, _)| part.is_corrected())
}

fn in_output(output: &Output) -> bool {
    match output {
        Output::Expression(_, expression) => expression.is_corrected(),
        Output::Record(members) => members.iter().any(|it| it.1.is_corrected()),
        Output::Object { rest, members } => {
            (rest.iter().chain(members.iter().map(|it| &it.1))).any(in_output)
        }
        Output::Part(inner, _) | Output::Instant(inner) => in_output(inner),
        _ => false,
    }
}
