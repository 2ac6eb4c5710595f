//! Finds the times at which each selector and subquery is evaluated.

use super::PromqlError;
use super::budget::COMPUTED_MAX;
use super::function::Property;
use super::metrics::Times;
use super::tree::{At, Node, Selection, Subquery, Tree};

/// The times of `@ start()` and `@ end()`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub start_ms: i64,
    /// The end of the query's range, which may be after its last step.
    pub end_ms: i64,
}

impl Bounds {
    pub fn of(times: Times) -> Bounds {
        Bounds {
            start_ms: times.start_ms,
            end_ms: times.last_ms(),
        }
    }
}

/// The times and the form in which one selector's samples must be read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read {
    /// A position in [`Tree::selections`].
    pub selection: usize,
    /// The time for each step, after `offset` and `@`. Ranges end there.
    pub times: Times,
    pub shape: Shape,
    pub usage: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// The value of the latest sample at each step.
    Values,
    /// The timestamp of the latest sample at each step, in seconds.
    Timestamps,
    /// All samples in the ranges of this length.
    RangeMs(i64),
}

/// How the query uses a selector's samples.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    /// The property of the function that consumes the samples, directly or through subqueries and
    /// aggregations.
    pub consumer: Property,
    pub is_in_subquery: bool,
}

struct Planner<'t> {
    tree: &'t Tree,
    bounds: Bounds,
    reads: Vec<Read>,
}

/// Returns a [`Read`] for each selector in the tree.
pub(super) fn plan(tree: &Tree, times: Times, bounds: Bounds) -> Result<Vec<Read>, PromqlError> {
    let mut planner = Planner {
        tree,
        bounds,
        reads: Vec::new(),
    };
    let usage = Usage {
        consumer: Property::None,
        is_in_subquery: false,
    };
    planner.visit(&tree.root, times, usage)?;
    Ok(planner.reads)
}

impl Planner<'_> {
    fn visit(&mut self, node: &Node, times: Times, usage: Usage) -> Result<(), PromqlError> {
        let for_consumer = |consumer| Usage { consumer, ..usage };
        let computed = for_consumer(Property::None);
        match node {
            Node::Number(_) | Node::String(_) | Node::Pattern(_) => {}
            Node::Selector(selection) => self.read(*selection, Shape::Values, times, usage),
            Node::Range {
                selection,
                range_ms,
            } => self.read(*selection, Shape::RangeMs(*range_ms), times, usage),
            Node::Subquery(subquery) => {
                let ends = shifted(times, subquery.offset_ms, subquery.at, self.bounds);
                let usage = Usage {
                    is_in_subquery: true,
                    ..usage
                };
                self.visit(&subquery.of, subquery.steps(ends)?, usage)?;
            }
            Node::Negated(inner) => self.visit(inner, times, computed)?,
            Node::Binary(binary) => {
                self.visit(&binary.left, times, computed)?;
                self.visit(&binary.right, times, computed)?;
            }
            Node::Aggregate(aggregate) => {
                if let Some(parameter) = &aggregate.parameter {
                    self.visit(parameter, times, computed)?;
                }
                self.visit(&aggregate.of, times, usage)?;
            }
            Node::Call {
                function,
                arguments,
            } => match (function.property, arguments.as_slice()) {
                (Property::ReadsTimestamps, [Node::Selector(selection)]) => {
                    self.read(*selection, Shape::Timestamps, times, computed);
                }
                _ => {
                    for argument in arguments {
                        self.visit(argument, times, for_consumer(function.property))?;
                    }
                }
            },
        }
        Ok(())
    }

    fn read(&mut self, selection: usize, shape: Shape, times: Times, usage: Usage) {
        self.reads.push(Read {
            selection,
            times: self.tree.selections[selection].times(times, self.bounds),
            shape,
            usage,
        });
    }
}

impl Selection {
    pub fn times(&self, steps: Times, bounds: Bounds) -> Times {
        shifted(steps, self.selector.offset_ms, self.at, bounds)
    }
}

/// Applies `offset` and `@` to the step times. With `@`, all steps get the same time.
pub(super) fn shifted(steps: Times, offset_ms: i64, at: Option<At>, bounds: Bounds) -> Times {
    let (start_ms, step_ms) = match at {
        None => (steps.start_ms, steps.step_ms),
        Some(At::TimeMs(time_ms)) => (time_ms, 0),
        Some(At::Start) => (bounds.start_ms, 0),
        Some(At::End) => (bounds.end_ms, 0),
    };
    Times {
        start_ms: start_ms.saturating_sub(offset_ms),
        step_ms,
        count: steps.count,
    }
}

impl Subquery {
    /// Returns the subquery's evaluation times: the multiples of its step from the start of its
    /// first range to the end of its last. `ends` has the end times of the ranges.
    pub fn steps(&self, ends: Times) -> Result<Times, PromqlError> {
        let start_ms = ends.start_ms.saturating_sub(self.range_ms);
        let before = start_ms.div_euclid(self.step_ms);
        let last = ends.last_ms().div_euclid(self.step_ms);
        let count = match usize::try_from(last.saturating_sub(before)) {
            _ if ends.count == 0 => 0,
            Ok(count) if count <= COMPUTED_MAX => count,
            _ => {
                return Err(PromqlError::Failed(format!(
                    "a subquery has more than {COMPUTED_MAX} steps; give it a longer step or a \
                     shorter range"
                )));
            }
        };
        Ok(Times {
            start_ms: before.saturating_add(1).saturating_mul(self.step_ms),
            step_ms: self.step_ms,
            count,
        })
    }
}
