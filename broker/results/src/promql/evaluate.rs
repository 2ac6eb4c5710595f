//! Evaluates a tree over the series that its selectors have returned. Each node is evaluated once,
//! for all steps together, and each series of an instant vector has an entry for every step.

use super::PromqlError;
use super::budget::Budget;
use super::function::Arguments;
use super::metrics::Times;
use super::plan::{Bounds, shifted};
use super::select::Selected;
use super::tree::{Aggregate, Binary, Node, Subquery, Tree};
use super::value::{
    Data, Labels, LazySeries, Operand, RangeSeries, RangeVector, Scalar, Series, Value, map_values,
    without_names,
};

/// Evaluates the tree. `selected` has each selector's series, in the order of `tree.selections`.
pub(super) fn evaluate(
    tree: &Tree,
    times: Times,
    bounds: Bounds,
    mut selected: Vec<Selected>,
    budget: &Budget,
) -> Result<Data, PromqlError> {
    // Sort, so that sums and ties do not depend on the order in which series were found.
    selected.iter_mut().for_each(Selected::sort);
    let mut evaluator = Evaluator {
        tree,
        bounds,
        selected,
        budget,
    };
    Ok(match evaluator.evaluate(&tree.root, times)? {
        Operand::Scalar(Scalar::Varying(numbers)) if times.count != 1 => {
            Data::Instant(Value::Vector(vec![Series {
                labels: Labels::new(),
                values: numbers.into_iter().map(Some).collect(),
            }]))
        }
        Operand::Scalar(scalar) => Data::Instant(Value::Scalar(scalar.at(0))),
        Operand::Vector(mut vector) => {
            if !tree.is_ordered || times.count != 1 {
                vector.sort_by(|left, right| left.labels.cmp(&right.labels));
            }
            Data::Instant(Value::Vector(vector))
        }
        Operand::Range(RangeVector { series, .. }) => {
            budget.select(series.iter().map(LazySeries::packed_rows).sum())?;
            let mut series = Vec::from_iter(series.into_iter().map(LazySeries::decode));
            series.retain(|it| !it.values.is_empty());
            series.sort_by(|left, right| left.labels.cmp(&right.labels));
            Data::Range(series)
        }
        Operand::String(text) => Data::String(text),
    })
}

struct Evaluator<'q> {
    tree: &'q Tree,
    bounds: Bounds,
    selected: Vec<Selected>,
    budget: &'q Budget,
}

impl<'q> Evaluator<'q> {
    /// Evaluates a node. Delegating to a function per node kind keeps recursive stack frames small.
    fn evaluate(&mut self, node: &'q Node, times: Times) -> Result<Operand, PromqlError> {
        self.budget.check_cancelled()?;
        match node {
            Node::Number(number) => Ok(Operand::Scalar(Scalar::Constant(*number))),
            Node::String(text) => Ok(Operand::String(text.clone())),
            Node::Pattern(regex) => Ok(Operand::String(regex.as_str().to_owned())),
            Node::Selector(selection) => Ok(Operand::Vector(std::mem::take(
                &mut self.selected[*selection].instant,
            ))),
            Node::Range {
                selection,
                range_ms,
            } => Ok(Operand::Range(RangeVector {
                series: std::mem::take(&mut self.selected[*selection].range),
                ends: self.tree.selections[*selection].times(times, self.bounds),
                range_ms: *range_ms,
            })),
            Node::Subquery(subquery) => self.subquery(subquery, times),
            Node::Negated(inner) => self.evaluate(inner, times).and_then(negated),
            Node::Binary(binary) => self.binary(binary, times),
            Node::Aggregate(aggregate) => self.aggregate(aggregate, times),
            Node::Call {
                function,
                arguments,
            } => (self.arguments(arguments.iter(), times)).and_then(|given| function.call(given)),
        }
    }

    fn binary(&mut self, binary: &'q Binary, times: Times) -> Result<Operand, PromqlError> {
        let left = self.evaluate(&binary.left, times)?;
        let right = self.evaluate(&binary.right, times)?;
        binary.apply(left, right, times.count, self.budget)
    }

    fn aggregate(&mut self, node: &'q Aggregate, times: Times) -> Result<Operand, PromqlError> {
        let arguments = self.arguments(node.parameter.iter().chain([&node.of]), times)?;
        let vector = node.aggregation.apply(&node.grouping, arguments);
        vector.map(Operand::Vector)
    }

    fn subquery(&mut self, query: &'q Subquery, times: Times) -> Result<Operand, PromqlError> {
        let ends = shifted(times, query.offset_ms, query.at, self.bounds);
        let steps = query.steps(ends)?;
        let vector = self.arguments([&query.of].into_iter(), steps)?.vector;
        let series = vector.into_iter().map(|Series { labels, values }| {
            let samples = steps.iter().zip(values);
            let samples = samples.filter_map(|(time_ms, value)| Some((time_ms, value?)));
            LazySeries::Decoded(RangeSeries::new(labels, samples))
        });
        Ok(Operand::Range(RangeVector {
            series: series.collect(),
            ends,
            range_ms: query.range_ms,
        }))
    }

    fn arguments(
        &mut self,
        nodes: impl Iterator<Item = &'q Node>,
        times: Times,
    ) -> Result<Arguments<'q>, PromqlError> {
        let mut arguments = Arguments {
            vector: Vec::new(),
            range: None,
            scalars: Vec::new(),
            strings: Vec::new(),
            pattern: None,
            selector: None,
            times,
            budget: self.budget,
        };
        for node in nodes {
            match node {
                Node::Pattern(regex) => arguments.pattern = Some(regex),
                Node::Selector(selection) | Node::Range { selection, .. } => {
                    arguments.selector = Some(&self.tree.selections[*selection].selector);
                }
                _ => {}
            }
            match self.evaluate(node, times)? {
                Operand::Scalar(scalar) => arguments.scalars.push(scalar),
                Operand::Vector(vector) => arguments.vector = vector,
                Operand::Range(range) => arguments.range = Some(range),
                Operand::String(text) => arguments.strings.push(text),
            }
        }
        Ok(arguments)
    }
}

fn negated(mut operand: Operand) -> Result<Operand, PromqlError> {
    match &mut operand {
        Operand::Scalar(Scalar::Constant(number)) => *number = -*number,
        Operand::Scalar(Scalar::Varying(numbers)) => {
            numbers.iter_mut().for_each(|number| *number = -*number);
        }
        Operand::Vector(vector) => {
            map_values(vector, |_, value| Some(-value));
            *vector = without_names(std::mem::take(vector))?;
        }
        Operand::Range(_) | Operand::String(_) => {}
    }
    Ok(operand)
}
