//! Lists the places where a job evaluates expressions, and computes their values in the samples.
//!
//! Each sample record goes through the tree on its own: it passes every condition, and the other
//! side of a join is NULL. So an expression at any node has sample values, unless it needs the
//! columns of two records, or an aggregate whose result is not one record's value.

use streamgauge_aggregates::accumulator::{AggregateFunction, Position};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;
use streamgauge_logical_plan::declaration::JoinKind;
use streamgauge_logical_plan::expression::{Expression, Node, RegisterKind};
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::observed::{Observed, Place, Sample};
use streamgauge_physical_plan::plan::{
    Aggregate, Aggregation, GroupColumn, Plan, ResultColumns, ResultSource,
};
use streamgauge_physical_plan::tree::{
    self, Calc, Kind, Loaded, Output, OverCall, Partials, SortKey, TableOrigin, Tree,
};

/// Returns the non-NULL values that a subexpression has in the samples.
pub type Sampler<'s> = &'s dyn Fn(&Node) -> Vec<Value<'static>>;

/// The expressions evaluated at one input or node, each with the name of its column or clause.
pub(crate) struct Site<'p> {
    pub place: Place,
    /// The conjuncts of `where`.
    pub conditions: Vec<&'p Expression>,
    /// The `having` condition, which is evaluated on the results rather than the input rows.
    pub having: Option<&'p Expression>,
    /// The sort keys, and the arguments whose least or greatest value an aggregate takes.
    pub ordered: Vec<(&'p str, &'p Expression)>,
    /// The names in `ordered` of `min` and `max` calls, which prefer any value to a placeholder
    /// such as `-`.
    pub extremes: Vec<&'p str>,
    /// The keys that are compared by their bytes: one expression each, or two for a join key.
    pub keys: Vec<(&'p str, Vec<&'p Expression>)>,
    /// All expressions over the rows, including the conditions.
    pub expressions: Vec<(&'p str, &'p Expression)>,
    /// The expressions over the results of an aggregation, or over the events of a match.
    pub derived: Vec<(&'p str, &'p Expression)>,
    /// For each slot that `derived` reads: the row expression whose value it holds, if any.
    sources: Vec<Option<&'p Expression>>,
}

pub(crate) fn sites(plan: &Plan) -> Vec<Site<'_>> {
    if let Some(tree) = &plan.tree {
        let scans = tree.scans.iter().zip(&tree.inputs).enumerate();
        let scans = scans.map(|(at, (scan, input))| {
            let place = match scan.is_changelog() {
                true => Place::Changelog(at),
                false => Place::Input(at),
            };
            let mut site = Site::new(place, scan.filter.iter().chain(&input.filter.0));
            if let Some(Partials {
                aggregation: it, ..
            }) = &scan.partials
            {
                site.add_aggregation(&it.group_by, &it.aggregates, &it.results);
            }
            site
        });
        let nodes = tree.nodes.iter().enumerate();
        let nodes = nodes.map(|(at, node)| Site::of_node(at, &node.kind));
        let mut sites = Vec::from_iter(scans.chain(nodes));
        if let Some((root, selection)) = sites.last_mut().zip(tree.selection.as_ref()) {
            root.add_members(&selection.value);
        }
        return sites;
    }
    let Some(flow) = &plan.flow else {
        return Vec::new();
    };
    let inputs = flow.inputs.iter().enumerate();
    let inputs = inputs.map(|(at, input)| Site::new(Place::Input(at), &input.filter.0));
    let (mut sites, mut last) = (
        Vec::from_iter(inputs),
        Site::new(Place::Node(0), &flow.filter.0),
    );
    last.add("on", flow.joins.iter().flat_map(|join| &join.residual.0));
    last.add_aggregation(&plan.group_by, &plan.aggregates, &plan.results);
    last.having = plan.results.having.as_ref();
    sites.push(last);
    sites
}

/// True if the job has a value that is NULL for some rows by design, as with FILTER or CASE. The
/// final aggregation of a flat query is considered only if `with_results` is set.
pub fn has_conditional_values(plan: &Plan, with_results: bool) -> bool {
    let is_conditional = |site: &Site<'_>| {
        let mut all = site.expressions.iter().chain(&site.derived);
        all.any(|(name, it)| {
            *name != "where" && (it.is_conditional() || !it.divisor_slots().is_empty())
        })
    };
    let mut nodes = plan.tree.iter().flat_map(|tree| &tree.nodes);
    let fills_gaps =
        plan.forget_after_ms.is_some() || nodes.any(|it| matches!(it.kind, Kind::Fill(_)));
    (with_results || plan.is_nested()) && (fills_gaps || sites(plan).iter().any(is_conditional))
}

/// The text of the job's expressions, in lines that begin with `where` or with `name = `.
pub(crate) fn sql_of(plan: &Plan) -> String {
    let mut text = plan.state_text().to_owned();
    for (name, expression) in sites(plan).iter().flat_map(|site| &site.expressions) {
        let sign = if *name == "where" { "" } else { " =" };
        text.push_str(&format!("\n{name}{sign} {}", expression.text()));
    }
    text
}

impl<'p> Site<'p> {
    fn new(place: Place, conditions: impl IntoIterator<Item = &'p Expression>) -> Site<'p> {
        let conditions = Vec::from_iter(conditions);
        Site {
            place,
            expressions: conditions.iter().map(|part| ("where", *part)).collect(),
            conditions,
            having: None,
            ordered: Vec::new(),
            extremes: Vec::new(),
            keys: Vec::new(),
            derived: Vec::new(),
            sources: Vec::new(),
        }
    }

    /// For a field of a derived expression: the row expression from which it takes its value.
    pub fn source_of(&self, node: &Node) -> Option<&'p Node> {
        match node {
            Node::Field { slot, .. } => Some(&self.sources.get(*slot).copied()??.node),
            _ => None,
        }
    }

    fn of_node(at: usize, kind: &'p Kind) -> Site<'p> {
        let mut site = Site::new(Place::Node(at), None);
        match kind {
            Kind::Calc(calc) => {
                site = Site::new(site.place, &calc.filter.0);
                calc.outputs.iter().for_each(|it| site.add_output(it));
            }
            Kind::Aggregate(aggregate) => {
                let it = &aggregate.aggregation;
                if !aggregate.takes_partials {
                    site.add_aggregation(&it.group_by, &it.aggregates, &it.results);
                }
                site.having = it.results.having.as_ref();
            }
            Kind::Rank(rank) => site.add_order(&rank.order_by),
            Kind::Sort(keys) => site.add_order(keys),
            Kind::Match(found) => {
                site.derived.extend(found.pattern.expressions());
                for it in found.pattern.registers() {
                    let (argument, by) = (it.argument.as_ref(), it.by.as_ref());
                    let RegisterKind::Aggregate(function) = it.kind else {
                        site.sources.push(argument);
                        continue;
                    };
                    site.sources.push(argument.filter(|_| function.picks()));
                    let ordered = ordered_by(function, argument, by);
                    site.ordered.extend(ordered.map(|it| ("pattern", it)));
                }
            }
            Kind::Over(over) => {
                if let Some((keys, _)) = &over.order_by {
                    site.add_order(keys);
                }
                for call in &over.calls {
                    if let OverCall::Aggregate {
                        function,
                        argument,
                        by,
                        ..
                    } = call
                    {
                        site.add_call("over", *function, argument.as_ref(), by.as_ref());
                    }
                }
            }
            Kind::Join(join) => {
                site.add("on", &join.residual.0);
                // Treat an inner join's residual as a filter: the optimizer pushes conditions into
                // it.
                let is_filter = join.kind == JoinKind::Inner;
                site.conditions
                    .extend(join.residual.0.iter().filter(|_| is_filter));
                let pairs = join.keys[0].0.iter().zip(&join.keys[1].0);
                (site.keys).extend(pairs.map(|(left, right)| ("on", vec![&left.0, &right.0])));
            }
            _ => {}
        }
        site
    }

    fn add(&mut self, name: &'p str, expressions: impl IntoIterator<Item = &'p Expression>) {
        let named = expressions.into_iter().map(|it| (name, it));
        self.expressions.extend(named);
    }

    fn add_members(&mut self, members: &'p [(String, Expression)]) {
        let named = members.iter().map(|(name, it)| (name.as_str(), it));
        self.expressions.extend(named);
    }

    fn add_output(&mut self, output: &'p Output) {
        match output {
            Output::Expression(name, expression) => self.add(name, [expression]),
            Output::Record(members) => self.add_members(members),
            Output::Object { members, .. } => members.iter().for_each(|it| self.add_output(&it.1)),
            _ => {}
        }
    }

    fn add_order(&mut self, keys: &'p [SortKey]) {
        for key in keys.iter().flat_map(|key| &key.expression) {
            self.add("ORDER BY", [key]);
            self.ordered.push(("ORDER BY", key));
        }
    }

    fn add_aggregation(
        &mut self,
        group_by: &'p [GroupColumn],
        aggregates: &'p [Aggregate],
        results: &'p ResultColumns,
    ) {
        self.sources = sources_of(group_by, aggregates, results);
        self.derived
            .extend(results.having.iter().map(|it| ("having", it)));
        for column in &results.columns {
            if let ResultSource::Expression(expression) = &column.source {
                self.derived.push((&column.name, expression));
            }
        }
        for column in group_by {
            self.add(&column.name, [&column.expression]);
            self.keys.push((&column.name, vec![&column.expression]));
        }
        for it in aggregates {
            self.add_call(&it.name, it.function, it.argument.as_ref(), it.by.as_ref());
        }
    }

    fn add_call(
        &mut self,
        name: &'p str,
        function: AggregateFunction,
        argument: Option<&'p Expression>,
        by: Option<&'p Expression>,
    ) {
        use AggregateFunction::{Max, MaxBy, Min, MinBy};
        let ordered = ordered_by(function, argument, by);
        let counted = argument.filter(|_| function == AggregateFunction::CountDistinct);
        self.keys.extend(counted.map(|it| (name, vec![it])));
        self.ordered.extend(ordered.map(|it| (name, it)));
        let is_extreme = matches!(function, Min | Max | MinBy | MaxBy);
        self.extremes.extend(is_extreme.then_some(name));
        self.add(name, argument.into_iter().chain(by));
    }
}

/// The argument by which an aggregate orders its rows.
fn ordered_by<'p>(
    function: AggregateFunction,
    argument: Option<&'p Expression>,
    by: Option<&'p Expression>,
) -> Option<&'p Expression> {
    use AggregateFunction::{ListBy, Max, MaxBy, Min, MinBy};
    match function {
        Min | Max => argument,
        MinBy | MaxBy | ListBy { .. } => by,
        _ => None,
    }
}

/// Builds [`Site::sources`]: the window columns, groups, result columns and inner aggregates.
fn sources_of<'p>(
    group_by: &'p [GroupColumn],
    aggregates: &'p [Aggregate],
    results: &ResultColumns,
) -> Vec<Option<&'p Expression>> {
    let picked = |it: &'p Aggregate| it.argument.as_ref().filter(|_| it.function.picks());
    let (mut sources, mut shown) = (vec![None; WINDOW_COLUMNS.len()], 0);
    sources.extend(group_by.iter().map(|column| Some(&column.expression)));
    for column in &results.columns {
        sources.push(match column.source {
            ResultSource::Aggregate(at) => {
                shown += 1;
                aggregates.get(at).and_then(picked)
            }
            ResultSource::Expression(_) => None,
        });
    }
    sources.extend(aggregates.iter().skip(shown).map(picked));
    sources
}

/// The non-NULL values that the subexpression `node` at `place` has in the samples.
pub(crate) fn sample_values(
    plan: &Plan,
    observed: &Observed,
    place: Place,
    node: &Node,
) -> Vec<Value<'static>> {
    let odd = observed
        .exemplars
        .iter()
        .filter(|it| !observed.samples.contains(it));
    values_in(plan, odd.chain(&observed.samples), place, node)
}

pub(crate) fn values_in<'s>(
    plan: &Plan,
    samples: impl Iterator<Item = &'s Sample>,
    place: Place,
    node: &Node,
) -> Vec<Value<'static>> {
    let (expression, mut values) = (Expression::of_node(node.clone()), Vec::new());
    let mut visit = |row: &Row<'_>| values.extend(expression.evaluate(row).map(Value::into_owned));
    for sample in samples {
        plan.visit_rows(sample, |input, record| {
            match (place, &plan.flow, &plan.tree) {
                (Place::Input(own) | Place::Changelog(own), ..) if own != input => {}
                (_, Some(flow), _) => flow.visit_sample(input, record, &mut visit),
                (Place::Node(at), _, Some(tree)) => {
                    visit_in_tree(tree, at, input, record, &mut visit);
                }
                // A filter on an input refers to the columns of the tree's only node.
                (_, _, Some(tree)) if tree.inputs.iter().any(|it| !it.filter.is_empty()) => {
                    visit_in_tree(tree, 0, input, record, &mut visit);
                }
                _ => visit(record),
            }
        });
    }
    values.retain(|value| !value.is_null());
    values
}

/// Passes a record up the tree, and visits it at node `target`. `None` if it does not get there.
fn visit_in_tree(
    tree: &Tree,
    target: usize,
    input: usize,
    record: &Row<'_>,
    visit: &mut dyn FnMut(&Row<'_>),
) -> Option<()> {
    let (scan, input) = (tree.scans.get(input)?, tree.inputs.get(input)?);
    let (mut edge, mut bytes) = (scan.parent, Vec::new());
    input.put_columns(record, 0, &mut bytes).ok()?;
    while edge.node <= target {
        let node = tree.nodes.get(edge.node)?;
        if let (Kind::Join(join), 1) = (&node.kind, edge.side) {
            let view = match join.lookup.as_ref().map(|lookup| &lookup.origin) {
                Some(TableOrigin::Latest(.., view)) => Some(view),
                _ => scan.view.as_ref().filter(|_| edge.node == scan.parent.node),
            };
            for (calc, width) in view.iter().flat_map(|view| &view.0) {
                let mut row = Loaded::new(*width, tree.nulls_bad_values);
                row.load(&Vec::from_iter(0..*width), &bytes);
                let next = projected(calc, &row);
                drop(row);
                bytes = next;
            }
        }
        if let Some(partials) = scan
            .partials
            .as_ref()
            .filter(|_| edge.node == scan.parent.node)
        {
            (bytes, edge) = (result_of(&partials.aggregation, record), node.parent?);
            continue;
        }
        let mut row = Loaded::new(node.names.len(), tree.nulls_bad_values);
        row.load(&node.slots[edge.side], &bytes);
        if edge.node == target {
            visit(&row.row);
            return Some(());
        }
        let next = passed_on(node, &row)?;
        drop(row);
        (bytes, edge) = (next, node.parent?);
    }
    None
}

/// The leading columns that a node emits for one row. Its other columns need several rows.
fn passed_on(node: &tree::Node, row: &Loaded<'_>) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match &node.kind {
        Kind::Calc(calc) => return Some(projected(calc, row)),
        Kind::Aggregate(aggregate) => return Some(result_of(&aggregate.aggregation, &row.row)),
        Kind::Join(_) => {
            let slots = node.slots.iter().flatten();
            out.extend(slots.flat_map(|slot| row.encoded(*slot)));
        }
        Kind::Unnest(unnest) => out.extend(row.first_columns(unnest.kept)),
        Kind::Match(_) => return None,
        _ => out.extend(row.bytes),
    }
    Some(out)
}

fn projected(calc: &Calc, row: &Loaded<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for output in &calc.outputs {
        let written = output.write(row, Position::default(), &mut String::new(), &mut out);
        written.unwrap_or_else(|_| Value::Null.encode(&mut out));
    }
    out
}

/// An aggregation's result for one row. Columns that do not just pick a value are NULL.
fn result_of(of: &Aggregation, row: &Row<'_>) -> Vec<u8> {
    let width = WINDOW_COLUMNS.len() + of.group_by.len() + of.results.columns.len();
    let sources = sources_of(&of.group_by, &of.aggregates, &of.results);
    let mut out = Vec::new();
    for source in sources.into_iter().take(width) {
        let value = source.and_then(|it| it.evaluate(row).ok());
        value.unwrap_or(Value::Null).encode(&mut out);
    }
    out
}
