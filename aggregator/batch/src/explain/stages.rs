//! Explains a job's stages: the key of each stateful operator, and the exchanges between stages.

use streamgauge_physical_plan::tree::{Kind, Local, Stages};

/// Describes the stages as lines of a label and a text. Stages are numbered from 1.
pub(super) fn lines(stages: &Stages) -> Vec<(String, String)> {
    let (tree, mut lines) = (&stages.tree, Vec::new());
    for stage in 0..stages.layout.stages.len() {
        let nodes = (0..tree.nodes.len()).filter(|at| stages.places[*at].stage == stage);
        let (mut exchanges, mut operators) = (Vec::new(), Vec::new());
        for scan in 0..tree.scans.len() {
            let steps = steps_of_scan(stages, scan).into_iter();
            for (_, exchange, operator) in steps.filter(|step| step.0 == stage) {
                exchanges.extend(exchange);
                operators.extend(operator.map(str::to_owned));
            }
        }
        if stage == 0 && stages.keeps_keys_by_group() {
            operators.push("changelog by group; every partition gets each record's key".to_owned());
        }
        let spread = || (0..tree.scans.len()).filter(|scan| stages.is_spread(*scan));
        if stage == 0 && spread().next().is_some() {
            operators.push("rank of a share of the records".to_owned());
        }
        if stages.gathered_windows().is_some_and(|it| it + 1 == stage) {
            exchanges.push("results, by derived partition".to_owned());
            operators.push("write by derived partition".to_owned());
        }
        for at in nodes {
            let is_fed = stages.exchanges.iter().any(|it| it.to.node == at)
                || stage > 0 && spread().any(|scan| tree.scans[scan].parent.node == at);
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

/// The steps between a scan and its parent node, each as stage, exchange text and operator text.
fn steps_of_scan(
    stages: &Stages,
    number: usize,
) -> Vec<(usize, Option<String>, Option<&'static str>)> {
    let (scan, mut steps) = (&stages.tree.scans[number], Vec::new());
    let (at, is_sequenced) = (scan.parent.node, stages.sequenced[number].is_some());
    if is_sequenced {
        let exchange = Some("changes, by their rows' key".to_owned());
        let table = scan.view.as_ref().map(|_| "changelog by its rows' key");
        steps.push((0, None, Some("passes the changes on, in one order")));
        steps.push((stages.table_stage(number), exchange, table));
    }
    if stages.normalized[number].is_some() && !stages.is_spread(number) {
        let sent = match stages.layout.is_rollup {
            true => "rows",
            false => "versions",
        };
        let changelog = (stages.layout.is_rollup).then_some("changelog by its records' key");
        steps.push((0, None, changelog));
        let exchange = format!("{sent}{}", route(stages, at));
        steps.push((stages.places[at].stage, Some(exchange), None));
    }
    steps
}

/// The display name of the node at `at`. `None` if the node is not worth showing.
fn name(stages: &Stages, at: usize) -> Option<&'static str> {
    let (tree, is_alone) = (&stages.tree, stages.places[at].alone.is_some());
    Some(match &tree.nodes[at].kind {
        Kind::Latest { .. } if tree.scans.iter().any(|it| it.parent.node == at) => "changelog",
        Kind::Aggregate(_) => "aggregate",
        Kind::Rank(rank) if rank.materializes_upserts() => "last row",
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
        Local::None if stages.orders.reorder(at).is_some() => "rows, which are put back in order",
        Local::None => "rows",
        Local::Partials => "partial aggregates",
        Local::Rank | Local::Contenders => "the first rows of each partition",
    }
}

fn route(stages: &Stages, at: usize) -> String {
    match stages.places[at].alone {
        Some(_) => ", to one partition".to_owned(),
        None if stages.places[at].of_versions.is_some() => {
            format!(
                ",{}; every partition gets each row of the view",
                place(stages, at)
            )
        }
        None => format!(",{}", place(stages, at)),
    }
}

fn place(stages: &Stages, at: usize) -> String {
    // A sort is sharded by the key of the operator that it feeds, so search upwards for a key.
    let nodes = &stages.tree.nodes;
    let mut way = std::iter::successors(Some(at), |at| Some(nodes[*at].parent?.node));
    let key = way.find_map(|at| Some(&stages.places[at].key).filter(|key| !key.is_empty()));
    let mut scans = stages.tree.scans.iter();
    let has_change_events = scans.any(|it| it.parent.node == at && it.has_change_events());
    match (stages.places[at].alone, key) {
        (Some(reason), _) => format!(" in one partition: {reason}"),
        _ if stages.places[at].is_replicated => " in the whole table".to_owned(),
        _ if stages.is_gathering(at) && stages.gather.is_some_and(|it| it.is_by_key) => {
            " by the declared key".to_owned()
        }
        _ if stages.is_gathering(at) => " by derived partition".to_owned(),
        _ if has_change_events && matches!(nodes[at].kind, Kind::Latest { .. }) => {
            " by its rows' key".to_owned()
        }
        _ if matches!(nodes[at].kind, Kind::Latest { .. }) => " by its records' key".to_owned(),
        (_, key) => {
            let key = key.map_or_else(String::new, |it| it.join(", "));
            format!(" by {key}")
        }
    }
}
