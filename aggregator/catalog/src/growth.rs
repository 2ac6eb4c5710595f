//! Warns about job state that grows without bound, because no window, interval or TTL expires it.
//!
//! Each operator is checked only for the state that it keeps beyond its input. An operator over a
//! table keeps no more than that table's rows, so the warning names only the operator that produces
//! the table. Plain groups and lookup tables get no warning: most have few keys, and the alert
//! `JobNearLimit` catches the others.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{Declaration, Limits, Text};
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Aggregate, Edge, Kind, Over, OverCall, Tree};
use streamgauge_sql::Truncation;

/// State that grows for as long as new keys or values arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Growth<'p> {
    /// The values that an aggregate stores. A TTL does not expire them while their group is active.
    Values,
    SeenKeys,
    Rankings,
    /// The rows that rank below a top-N, kept because a retraction may promote them.
    RetractableRows,
    Frames,
    /// The rows of an OVER that revises its results. A TTL does not expire them while their key is
    /// active.
    OrderedRows,
    JoinedRows,
    PartialMatches,
    Changelog(&'p str),
}

/// Returns a warning for each kind of unbounded state, which names the setting that would bound it.
/// A declared limit that stops the growth counts as a bound.
pub fn state_warnings(job: &Declaration) -> Vec<Diagnostic> {
    let plan = job
        .rules
        .is_empty()
        .then(|| crate::catalogue::plan_of(job).ok());
    let Some(plan) = plan.flatten() else {
        return Vec::new();
    };
    let mut warnings = Vec::from_iter(on_time_key(job, &plan));
    for (growth, place) in growths(job, &plan) {
        let mut warning = growth.warning(job, &plan, place.unwrap_or(&Text::at_top()));
        if let Some(margin) = job.margin {
            warning.remove_margin(margin);
        }
        if !growth.is_limited_by(job.limits) && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

/// The warning for a job that groups by a truncated time instead of a window.
fn on_time_key(job: &Declaration, plan: &Plan) -> Option<Diagnostic> {
    let (node, key, truncation) = plan.tree.as_ref()?.nodes.iter().find_map(|node| {
        let Kind::Aggregate(aggregate) = &node.kind else {
            return None;
        };
        let keys = aggregate.aggregation.group_by.iter();
        let mut keys = keys
            .filter(|_| aggregate.firing == Firing::Continuous)
            .map(|it| it.expression.text());
        keys.find_map(|key| Some((node, key, Truncation::parse(key)?)))
    })?;
    let (field, help) = match job.sql {
        Some(_) => {
            let [window, start] = ["TUMBLE", "TUMBLE_START"].map(|it| truncation.call(it));
            ("sql", format!("group by {window}, and select {start}"))
        }
        None => {
            let Truncation { column, size, .. } = truncation;
            (
                "group_by",
                format!(
                    "replace it with time: {{ field: {column} }} and window: {{ tumbling: {size} }}"
                ),
            )
        }
    };
    let reason =
        format!("{key} is a key and no window, so charts and rules take each period for a group");
    let mut warning = job.diagnostic(
        node.place.as_ref().unwrap_or(&Text::at_top()),
        field,
        reason,
    );
    warning.suggestion = Some(help);
    job.margin
        .into_iter()
        .for_each(|it| warning.remove_margin(it));
    Some(warning)
}

fn growths<'p>(job: &'p Declaration, plan: &'p Plan) -> Vec<(Growth<'p>, Option<&'p Text>)> {
    let mut found = Vec::new();
    // Skip the tables that other jobs write: those jobs get the warning about their size.
    let tables = &job.bindings.tables;
    for (input, (source, time)) in plan.inputs().into_iter().enumerate() {
        let scan = plan.tree.as_ref().and_then(|tree| tree.scans.get(input));
        let growth = match (time, scan) {
            _ if tables.contains(&source.topic) => continue,
            (None, _) => continue,
            (_, Some(scan)) if scan.is_changelog() && !scan.ends_with_window => {
                Growth::Changelog(&source.topic)
            }
            _ => continue,
        };
        found.push((growth, None));
    }
    let pattern = job.pattern.as_ref();
    let endless = pattern.filter(|pattern| pattern.within_ms.is_none());
    found.extend(endless.map(|pattern| (Growth::PartialMatches, Some(&pattern.place))));
    if let Some(tree) = plan.tree.as_deref() {
        for (at, node) in tree.nodes.iter().enumerate() {
            let growths = of_operator(&node.kind, takes_table(tree, at, 0));
            found.extend(growths.into_iter().map(|it| (it, node.place.as_ref())));
        }
    }
    found
}

fn of_operator(kind: &Kind, takes_table: bool) -> Vec<Growth<'static>> {
    let candidates = match kind {
        Kind::Aggregate(aggregate) if aggregate.firing == Firing::Continuous && !takes_table => {
            vec![(aggregate_keeps_values(aggregate), Growth::Values)]
        }
        Kind::Rank(rank) if rank.firing == Firing::Continuous && !takes_table => {
            let has_keys = !rank.partition_by.is_empty();
            vec![match rank.takes_retractions {
                true => (!rank.materializes_upserts(), Growth::RetractableRows),
                false => (has_keys && rank.time_to_live_ms.is_none(), Growth::Rankings),
            }]
        }
        Kind::FirstSeen(seen) => {
            let has_keys = !seen.by.is_empty();
            vec![(has_keys && seen.within_ms.is_none(), Growth::SeenKeys)]
        }
        Kind::Over(over) if over.firing.is_some() => {
            let is_endless = over.firing == Some(Firing::Continuous) && !takes_table;
            vec![(is_endless && over.reach.is_none(), Growth::OrderedRows)]
        }
        Kind::Over(over) => {
            let has_keys = !over.partition_by.is_empty();
            vec![
                (has_keys && over.kept_ms().is_none(), Growth::Frames),
                (over_keeps_values(over), Growth::Values),
            ]
        }
        Kind::Join(join) => {
            let is_endless = join.bound == JoinBound::None && join.kept_ms.is_none();
            vec![(is_endless, Growth::JoinedRows)]
        }
        Kind::Match(found) => vec![(found.pattern.within_ms.is_none(), Growth::PartialMatches)],
        // `Latest` stores the rows of a changelog source or of the aggregation below it, and so
        // adds no warning of its own.
        Kind::Aggregate(_)
        | Kind::Rank(_)
        | Kind::Latest { .. }
        | Kind::Calc(_)
        | Kind::Unnest(_)
        | Kind::Windows(_)
        | Kind::Sort(_)
        | Kind::TemporalFilter { .. }
        | Kind::Fill(_)
        | Kind::Interleave
        | Kind::Sink { .. } => Vec::new(),
    };
    let growing = candidates.into_iter().filter(|(grows, _)| *grows);
    growing.map(|(_, growth)| growth).collect()
}

/// True if the input on `side` of `node` is a table: an operator below stores all its rows, and the
/// node drops a row when that operator does.
fn takes_table(tree: &Tree, node: usize, side: usize) -> bool {
    let leads_here = |edge: Edge| (edge.node, edge.side) == (node, side);
    let is_table = |at: usize, kind: &Kind| match kind {
        Kind::Latest { ends_with_window } => !ends_with_window,
        Kind::Rank(rank) => rank.firing == Firing::Continuous,
        Kind::Over(over) => over.firing == Some(Firing::Continuous),
        Kind::TemporalFilter { .. } => true,
        Kind::Calc(_) | Kind::Unnest(_) => takes_table(tree, at, 0),
        Kind::Join(join) => {
            join.bound == JoinBound::None && (0..2).all(|side| takes_table(tree, at, side))
        }
        _ => false,
    };
    let nodes = tree.nodes.iter().enumerate();
    let mut inputs = nodes.filter(|(_, input)| input.parent.is_some_and(leads_here));
    tree.takes_events()
        && !tree.scans.iter().any(|scan| leads_here(scan.parent))
        && inputs.all(|(at, input)| is_table(at, &input.kind))
}

fn aggregate_keeps_values(aggregate: &Aggregate) -> bool {
    use AggregateFunction::{Avg, Count, Sum};
    let mut functions = aggregate.aggregation.functions.iter();
    functions.any(|function| match aggregate.takes_retractions {
        true => !matches!(function, Count | Sum | Avg),
        false => keeps_values(*function),
    })
}

fn over_keeps_values(over: &Over) -> bool {
    over.calls.iter().any(|call| match call {
        OverCall::Aggregate {
            function, frame, ..
        } => frame.start.is_none() && keeps_values(*function),
        _ => false,
    })
}

/// True if the function's state has no size limit.
fn keeps_values(function: AggregateFunction) -> bool {
    use AggregateFunction::*;
    matches!(
        function,
        CountDistinct
            | SumDistinct
            | AvgDistinct
            | Percentile(_)
            | TopK { .. }
            | Collect
            | Increase
            | Rate
    ) || function.multiset().is_some()
        || function.is_histogram()
}

impl Growth<'_> {
    fn is_limited_by(self, limits: Limits) -> bool {
        limits.state_bytes.is_some() || limits.groups.is_some() && self.limit() == Limits::GROUPS
    }

    /// The name of the limit to suggest for an input that is known to stay small.
    fn limit(self) -> &'static str {
        match self {
            Growth::Values | Growth::RetractableRows | Growth::OrderedRows => Limits::STATE,
            _ => Limits::GROUPS,
        }
    }

    fn warning(self, job: &Declaration, plan: &Plan, place: &Text) -> Diagnostic {
        let is_sql = job.sql.is_some();
        let said = |in_yaml, in_sql| if is_sql { in_sql } else { in_yaml };
        let has_fields = plan.is_declared_in_yaml();
        let ttl = match has_fields {
            true => said(
                "set forget_after",
                "set forget_after or 'table.exec.state.ttl'",
            ),
            false => "write SET 'table.exec.state.ttl' = '1d'; before the query",
        };
        let of_join = format!("bound it by an interval, or {ttl}");
        let (field, subject, kept, bound) = match self {
            Growth::Values => (
                "aggregate",
                "an aggregate without a window, such as count(distinct),",
                "the values of each active group".to_owned(),
                said(
                    "set window, or use an approx_ function",
                    "add a window or a bounded frame, or use an APPROX_ function",
                ),
            ),
            Growth::SeenKeys => (
                "distinct",
                "the deduplication",
                "every key".to_owned(),
                said("set distinct.within", ttl),
            ),
            Growth::Rankings => (
                "top",
                said("top without a window", "ranking without a window"),
                "the first rows of every key".to_owned(),
                ttl,
            ),
            Growth::RetractableRows => (
                "top",
                "a ranking of rows that can be revised",
                "all of these rows".to_owned(),
                "rank each window by itself",
            ),
            Growth::Frames => (
                "sql",
                "OVER",
                "the last rows of every PARTITION BY key".to_owned(),
                ttl,
            ),
            Growth::OrderedRows => (
                "sql",
                "an OVER that revises its rows",
                "all rows of each active PARTITION BY key".to_owned(),
                "partition by a window, or order plain records by their event time",
            ),
            Growth::JoinedRows => (
                "join",
                "the join has no bound on time, so it",
                "all rows of both sides".to_owned(),
                match is_sql {
                    true => of_join.as_str(),
                    false => "set a duration in within, or forget_after",
                },
            ),
            Growth::PartialMatches => (
                "pattern",
                said("the pattern", "MATCH_RECOGNIZE"),
                "the partial match of every key".to_owned(),
                said("set pattern.within", "add WITHIN"),
            ),
            Growth::Changelog(topic) => (
                if job.from.topic == topic {
                    "from"
                } else {
                    "join"
                },
                "the job",
                format!("the last row of every key of topic '{topic}'"),
                "delete old keys there with tombstones",
            ),
        };
        let reason = format!("{subject} keeps {kept}, and this state grows without a bound");
        let limit = match has_fields {
            true => format!("set {}", self.limit()),
            false => format!(
                "put the SQL under `sql:` in a YAML file with {}",
                self.limit()
            ),
        };
        Diagnostic {
            suggestion: Some(format!("{bound}; if the input stays small, {limit}")),
            ..job.diagnostic(place, said(field, "sql"), reason)
        }
    }
}
