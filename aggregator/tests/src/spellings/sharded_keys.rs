//! An operator that has a key runs in several tasks, also if the derived topic has one partition.

use std::collections::BTreeSet;

use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Kind, Local, Stages};

use super::{queries, random, seeds, sharded_views};
use crate::stored;

#[test]
fn an_operator_with_a_key_has_several_tasks() {
    let cases = queries(100).0.into_iter();
    let cases = cases.map(|it| it.declaration);
    let views = seeds(8, sharded_views::SHAPES).map(sharded_views::case);
    let random = seeds(40, 400).map(random::case).chain(views);
    let texts = BTreeSet::from_iter(cases.chain(random.map(|it| it.declaration)));
    let mut failures = Vec::new();
    for text in texts {
        let job = stored::parse_all(&text, "t.yaml").unwrap();
        let plan = Plan::compile(&job[0]).unwrap();
        for (is_declared, targets) in [(false, 1), (false, 3), (true, 1)] {
            let Some(stages) = plan.stages_for(3, is_declared, targets) else {
                continue;
            };
            let mut nodes = 0..stages.tree.nodes.len();
            let Some(node) = nodes.find(|at| needs_tasks(&stages, *at)) else {
                continue;
            };
            let reason = stages.places[node].alone.unwrap_or("no reason");
            let layout = &stages.layout;
            failures.push(format!("{reason}: node {node} in {layout:?}\n{text}"));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// True if a node has one task, although its rows come one by one and it keeps them by a key.
fn needs_tasks(stages: &Stages, at: usize) -> bool {
    let (nodes, place) = (&stages.tree.nodes, &stages.places[at]);
    let has_keyed_rows = match &nodes[at].kind {
        Kind::Aggregate(it) => {
            let takes_partials = it.takes_partials || stages.local(at) == Local::Partials;
            let is_writer = it.is_root && it.windows.is_some() && takes_partials;
            !it.aggregation.group_by.is_empty() && !is_writer
        }
        Kind::Latest { .. } => stages.tree.scans.iter().any(|it| it.parent.node == at),
        Kind::Rank(it) => !it.partition_by.is_empty(),
        Kind::FirstSeen(it) => !it.by.is_empty(),
        Kind::Over(it) => !it.partition_by.is_empty(),
        // Combine does the lookups in a replicated table.
        Kind::Join(it) => !it.keys[0].0.is_empty() && !place.is_replicated,
        Kind::Match(it) => !it.pattern.by.is_empty(),
        _ => false,
    };
    has_keyed_rows && (place.alone.is_some() || stages.range_of(at).len() == 1)
}
