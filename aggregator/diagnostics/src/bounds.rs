//! Finds window bounds, such as `window_start`, in aggregate arguments, where they refer to record
//! fields instead.

use streamgauge_logical_plan::expression::{Expression, Node};
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_physical_plan::tree::Kind;

pub(crate) const NO_BOUNDS: &str = "an aggregate's argument cannot use window bounds, since it \
    reads single records; in SQL, FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) \
    with GROUP BY window_start, window_end gives each row its bounds";

/// True if an aggregate over windows reads a field with the name of a window's bound.
pub fn aggregates_window_bounds(plan: &Plan) -> bool {
    !arguments_with_bounds(plan).is_empty()
}

/// The error for an aggregate that uses such a name to mean its window's bound, as shown by no
/// record having that field. Without records, this is assumed only if the argument also reads the
/// event time.
pub fn misused(plan: &Plan, observed: &Observed) -> Option<String> {
    let arguments = arguments_with_bounds(plan);
    if arguments.is_empty() {
        return None;
    }
    let has_records = observed.decoded.iter().any(|rows| *rows > 0);
    let reads_time = |argument: &Expression| match &plan.event_time {
        EventTime::Field { expression, .. } => {
            !WINDOW_COLUMNS.contains(&expression.text()) && reads(argument, expression.text())
        }
        _ => argument.text().contains("_timestamp"),
    };
    let is_missing = |name| crate::fields::is_missing(plan, observed, name);
    let mut arguments = arguments.into_iter();
    let (name, _) = arguments.find(|(name, argument)| match has_records {
        true => is_missing(name),
        false => reads_time(argument),
    })?;
    Some(format!(
        "`{name}`: {NO_BOUNDS}; for a field that later records will have, write \"{name}\" in \
         double quotes"
    ))
}

pub(crate) fn reads_in_aggregate(plan: &Plan, bound: &str) -> bool {
    arguments_with_bounds(plan).iter().any(|it| it.0 == bound)
}

fn arguments_with_bounds(plan: &Plan) -> Vec<(&'static str, &Expression)> {
    let nodes = plan.tree.iter().flat_map(|tree| &tree.nodes);
    let aggregations = nodes.filter_map(|node| match &node.kind {
        Kind::Aggregate(it) if it.windows.is_some() => Some(&it.aggregation),
        _ => None,
    });
    let mut found = Vec::new();
    for aggregate in aggregations.flat_map(|it| &it.aggregates) {
        let names = WINDOW_COLUMNS.into_iter();
        for name in names.filter(|name| !plan.wording.quoted_bounds.contains(name)) {
            let arguments = aggregate.argument.iter().chain(&aggregate.by);
            found.extend(arguments.filter(|it| reads(it, name)).map(|it| (name, it)));
        }
    }
    found
}

fn reads(expression: &Expression, field: &str) -> bool {
    let mut is_read = false;
    expression.node.visit(&mut |node| {
        is_read |= matches!(node, Node::Field { name, .. } if **name == *field);
    });
    is_read
}
