//! The properties of a plan that follow from its use of `increase` and `rate`.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::accumulator::counter::{horizon_ms, look_back_ms};
use streamgauge_formats::decode::PathStep;
use streamgauge_logical_plan::expression::{
    COMMON_POINT_FIELDS, Expression, Node, POINT_FIELDS, Parameter,
};
use streamgauge_logical_plan::logical::{Firing, Operator, Relation, Scalar, WINDOW_COLUMNS};

use super::{EventTime, Form, GroupColumn, Plan};
use crate::tree::{Aggregate, Kind, Tree};

impl Plan {
    /// How long before its first window a new job version starts reading, to find the previous
    /// readings of its counters. 0 if it needs none.
    pub fn look_back_ms(&self) -> i64 {
        self.tree.as_ref().map_or(0, |tree| tree.look_back_ms())
    }

    pub fn has_counters(&self) -> bool {
        self.functions.iter().any(|it| it.is_counter())
            || self.tree.as_ref().is_some_and(|tree| tree.has_counters())
    }

    pub fn holds_readings(&self) -> bool {
        let nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        let functions = nodes.flat_map(|node| &node.functions);
        functions
            .chain(&self.functions)
            .any(|it| it.holds_readings())
    }

    /// True if the job weights readings by time, but declares no time field.
    pub(super) fn lacks_time_of_readings(&self) -> bool {
        let is_untimed = match self.wording.form {
            Form::Yaml => true,
            Form::SqlInYaml => self.has_untimed_counters(),
            _ => false,
        };
        is_untimed && !self.wording.has_time_field && self.holds_readings()
    }

    pub fn has_histogram_counters(&self) -> bool {
        let nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        let mut functions = nodes
            .flat_map(|node| &node.functions)
            .chain(&self.functions);
        functions.any(|it| it.is_counter() && it.is_histogram())
    }

    /// True for a field that `histogram_increase(*)` reads, but that only some kinds of points
    /// have.
    pub fn is_optional_for_histograms(&self, path: &[PathStep]) -> bool {
        let mut optional = POINT_FIELDS.iter().skip(COMMON_POINT_FIELDS);
        matches!(path, [PathStep::Field(name)] if optional.any(|it| it == name))
            && self.reads_point_fields()
    }

    /// True if `histogram_increase` is called with `*` rather than with a histogram field.
    fn reads_point_fields(&self) -> bool {
        let inner = self.tree.iter().flat_map(|tree| tree.counters());
        let all = inner.flat_map(|it| &it.aggregation.aggregates);
        let all = all.chain(&self.aggregates);
        let histograms = all.filter(|it| it.function.is_histogram());
        let mut has_star = false;
        for argument in histograms.filter_map(|it| it.argument.as_ref()) {
            argument.node.visit(&mut |node| {
                has_star |= matches!(node, Node::Call(call)
                    if call.function.name() == "histogram_increase"
                        && call.arguments.len() >= POINT_FIELDS.len());
            });
        }
        has_star
    }

    /// True if the job uses the legacy planner and has windowed counters.
    pub fn has_legacy_counter_windows(&self) -> bool {
        let mut inner = self.tree.iter().flat_map(|tree| tree.counters());
        let is_root = !self.is_table && self.functions.iter().any(|it| it.is_counter());
        self.has_legacy_planner && (is_root || inner.any(|it| it.windows.is_some()))
    }

    /// True if a counter is split into time periods, and the increase between periods is lost.
    pub fn divides_counters(&self) -> bool {
        let mut all = self.tree.iter().flat_map(|tree| tree.counters());
        all.any(|aggregate| match &aggregate.windows {
            Some(windows) => horizon_ms(windows).is_none(),
            None if aggregate.firing != Firing::Continuous => true,
            None => aggregate.aggregation.group_by.iter().any(is_period),
        })
    }

    /// True if an unwindowed counter is grouped by a computed period like `date_trunc('hour', t)`.
    pub(super) fn divides_counters_by_period(&self) -> bool {
        let mut all = self.tree.iter().flat_map(|tree| tree.counters());
        all.any(|it| {
            let mut keys = it.aggregation.group_by.iter();
            it.windows.is_none()
                && keys.any(|key| key.expression.field_slot().is_none() && is_period(key))
        })
    }

    /// True if `first_value` or `last_value` is grouped by a period, but no field is the event
    /// time.
    pub fn has_untimed_ends(&self) -> bool {
        use AggregateFunction::{FirstValue, LastValue};
        let mut nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        let has_such = nodes.any(|node| {
            let Kind::Aggregate(aggregate) = &node.kind else {
                return false;
            };
            let mut keys = aggregate.aggregation.group_by.iter();
            aggregate.windows.is_none()
                && node
                    .functions
                    .iter()
                    .any(|it| matches!(it, FirstValue | LastValue))
                && keys.any(|it| is_period(it) && !it.expression.slots().is_empty())
        });
        has_such && !matches!(self.event_time, EventTime::Field { .. })
    }

    /// True if a counter has no window, and no field gives the order of its readings.
    pub fn has_untimed_counters(&self) -> bool {
        let mut all = self.tree.iter().flat_map(|tree| tree.counters());
        !matches!(self.event_time, EventTime::Field { .. })
            && all.any(|it| it.windows.is_none() && it.firing == Firing::Continuous)
    }
}

/// True for the bound of a window, a computed time, and a part of a time such as `hour(t)`.
fn is_period(column: &GroupColumn) -> bool {
    let expression = &column.expression;
    let is_bound = |name: &&str| column.name == *name || expression.text().contains(*name);
    match expression.field_slot() {
        Some(_) => WINDOW_COLUMNS.iter().any(is_bound),
        None => computes_period(expression),
    }
}

/// If groups are periods of one column, such as `t` in `date_trunc('day', t)`, orders `first_value`
/// and `last_value` by that column.
pub(super) fn order_ends_by_period(relation: &mut Relation) {
    relation.inputs.iter_mut().for_each(order_ends_by_period);
    let (Operator::Aggregate(aggregate), [input]) = (&mut relation.operator, &relation.inputs[..])
    else {
        return;
    };
    let keys = aggregate.group_by.iter().map(|it| &it.expression);
    let periods = keys.filter(|key| {
        let compiled = key.compile(&mut input.naming().for_types());
        compiled.is_ok_and(|it| it.field_slot().is_none() && computes_period(&it))
    });
    let mut times = Vec::from_iter(periods.flat_map(Scalar::columns));
    times.dedup_by(|one, other| one.text == other.text);
    let ([time], None) = (&times[..], &aggregate.window) else {
        return;
    };
    let columns = aggregate.columns.iter_mut().map(|it| &mut it.expression);
    for column in columns.chain(&mut aggregate.having) {
        let ordered = column
            .with_aggregates(&mut |call| Some(call.end_ordered_by(time).unwrap_or(call.clone())));
        *column = ordered.unwrap_or(column.clone());
    }
}

fn computes_period(expression: &Expression) -> bool {
    let mut reads_time = false;
    expression.node.visit(&mut |node| {
        if let Node::Call(call) = node {
            let parameters = call.function.parameters().filter(|it| !it.is_constant());
            let mut given = parameters.take(call.arguments.len());
            reads_time |= given.any(|it| it == Parameter::Time);
        }
    });
    reads_time || expression.declared_type().is_time()
}

impl Tree {
    /// See [`Plan::look_back_ms`]. The look-back is shorter than the longest allowed gap between
    /// readings, because a new version emits no results until it has read that far.
    pub fn look_back_ms(&self) -> i64 {
        let windows = self.counters().filter_map(|it| it.windows.as_ref());
        let reach_ms = windows.map(|windows| windows.reach_ms()).max();
        let reach_ms = reach_ms.filter(|_| !self.has_legacy_planner);
        reach_ms.map_or(0, look_back_ms)
    }

    pub fn has_counters(&self) -> bool {
        let mut functions = self.nodes.iter().flat_map(|node| &node.functions);
        functions.any(|it| it.is_counter())
    }

    /// The aggregations that have counters.
    fn counters(&self) -> impl Iterator<Item = &Aggregate> {
        self.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Aggregate(it) if node.functions.iter().any(|it| it.is_counter()) => Some(&**it),
            _ => None,
        })
    }
}
