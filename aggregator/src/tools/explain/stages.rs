//! The stages of a job: the key of each operator with state, and the exchanges between them.

use crate::compiled::tree::{Kind, Local, Stages};

/// A label and a text for each line. Stages are counted from 1.
pub(super) fn lines(stages: &Stages) -> Vec<(String, String)> {
    let (tree, mut lines) = (&stages.tree, Vec::new());
    for stage in 0..stages.layout.stages.len() {
        let nodes = (0..tree.nodes.len()).filter(|at| stages.places[*at].stage == stage);
        let (mut exchanges, mut operators) = (Vec::new(), Vec::new());
        for at in nodes {
            let is_fed = stages.exchanges.iter().any(|it| it.to.node == at);
            exchanges.extend(is_fed.then(|| format!("{}{}", sent(stages, at), route(stages, at))));
            operators.extend(name(stages, at).map(|name| format!("{name}{}", place(stages, at))));
        }
        if operators.is_empty() {
            operators.push("passes its input on".to_owned());
        }
        lines.extend(exchanges.into_iter().map(|it| ("exchange".to_owned(), it)));
        let labels = std::iter::once(format!("stage {}", stage + 1));
        lines.extend(
            labels
                .chain(std::iter::repeat(String::new()))
                .zip(operators),
        );
    }
    lines
}

/// `None` for a node that is not worth a line.
fn name(stages: &Stages, at: usize) -> Option<&'static str> {
    let (tree, is_alone) = (&stages.tree, stages.places[at].alone.is_some());
    Some(match &tree.nodes[at].kind {
        Kind::Latest { .. } if tree.scans.iter().any(|it| it.parent.node == at) => "changelog",
        Kind::Aggregate(_) => "aggregate",
        Kind::Rank(rank) if rank.order_by.is_empty() && rank.partition_by.len() == 1 => "last row",
        Kind::Rank(_) => "rank",
        Kind::FirstSeen(_) => "deduplicate",
        Kind::Sort(_) if is_alone => "sort",
        Kind::Over(_) => "over",
        Kind::Join(join) if join.bound.is_temporal() => "lookup",
        Kind::Join(_) => "join",
        Kind::Match(_) => "pattern",
        Kind::Sink { .. } if is_alone || stages.gather.is_some() => "write",
        _ => return None,
    })
}

fn sent(stages: &Stages, at: usize) -> &'static str {
    match stages.local(at) {
        Local::None if stages.is_gathering(at) => "results",
        Local::None => "rows",
        Local::Partials => "partial aggregates",
        Local::Rank | Local::Contenders => "the first rows of each partition",
    }
}

fn route(stages: &Stages, at: usize) -> String {
    match stages.places[at].alone {
        Some(_) => ", to one partition".to_owned(),
        None => format!(",{}", place(stages, at)),
    }
}

fn place(stages: &Stages, at: usize) -> String {
    // A sort in front of an operator is sharded by the key of that.
    let nodes = &stages.tree.nodes;
    let mut way = std::iter::successors(Some(at), |at| Some(nodes[*at].parent?.node));
    let key = way.find_map(|at| Some(&stages.places[at].key).filter(|key| !key.is_empty()));
    match (stages.places[at].alone, key) {
        (Some(reason), _) => format!(" in one partition: {reason}"),
        _ if stages.is_gathering(at) => " by derived partition".to_owned(),
        _ if matches!(nodes[at].kind, Kind::Latest { .. }) => " by its records' key".to_owned(),
        (_, key) => format!(" by {}", key.map_or_else(String::new, |it| it.join(", "))),
    }
}
