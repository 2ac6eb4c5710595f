//! The PromQL functions. Each family has a file with a table, which gives the parser names and
//! signatures, and the evaluator implementations. A test compares the tables with
//! docs/reference/promql.md.

mod histogram;
mod label;
mod math;
mod range;
mod time;
mod vector;

use streamgauge_common::regexp::Regex;

use super::PromqlError;
use super::budget::Budget;
use super::metrics::Times;
use super::selector::Selector;
use super::tree::{Node, Type};
use super::value::{Operand, RangeVector, Scalar, Series, map_values, without_names};

const FAMILIES: [&[Function]; 6] = [
    histogram::FUNCTIONS,
    label::FUNCTIONS,
    math::FUNCTIONS,
    range::FUNCTIONS,
    time::FUNCTIONS,
    vector::FUNCTIONS,
];

#[derive(Debug)]
pub(super) struct Function {
    pub name: &'static str,
    pub parameters: &'static [Parameter],
    pub returns: Type,
    pub property: Property,
    body: Body,
}

/// The type of a function parameter. A function has at most one vector parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Parameter {
    Vector,
    /// An optional instant vector, which defaults to `vector(time())`.
    VectorOrTime,
    Range,
    Scalar,
    /// An optional scalar, which defaults to 1.
    ScalarOrOne,
    /// A scalar that lies strictly between 0 and 1.
    Factor,
    String,
    /// A label name: a non-empty string.
    Label,
    /// Any number of label names.
    Labels,
    /// A string with a regular expression.
    Pattern,
}

/// A property of a function that needs special handling in the parser, planner or evaluator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Property {
    None,
    /// The function sorts its result.
    Sorts,
    /// The function reads the timestamps of a selector's samples instead of their values.
    ReadsTimestamps,
    /// The function treats each decrease as a counter reset.
    ExpectsCounter,
    /// The function sums the samples in a range.
    AddsSamples,
    /// The function returns one sample of its range, and keeps the metric name.
    KeepsName,
    /// The result depends on the evaluation time, even if `@` fixes the range.
    ReadsEvaluationTime,
}

#[derive(Debug)]
enum Body {
    /// Maps each sample's value.
    Unary(fn(f64) -> f64),
    /// Maps each sample's value, given the first two scalar arguments.
    Sample(fn(f64, [f64; 2]) -> Option<f64>),
    /// Reduces the samples that a series has in a range to one value.
    Range(range::Reduce),
    Whole(Evaluate),
}

type Evaluate = fn(Arguments<'_>) -> Result<Operand, PromqlError>;

/// The evaluated arguments of a function or an aggregation, by their types.
pub(super) struct Arguments<'q> {
    pub vector: Vec<Series>,
    pub range: Option<RangeVector>,
    pub scalars: Vec<Scalar>,
    pub strings: Vec<String>,
    pub pattern: Option<&'q Regex>,
    /// The selector, if the vector argument is just a selector.
    pub selector: Option<&'q Selector>,
    pub times: Times,
    pub budget: &'q Budget,
}

impl Function {
    pub fn all() -> impl Iterator<Item = &'static Function> {
        FAMILIES.into_iter().flatten()
    }

    /// Looks up a function by name. The error is a message for the user.
    pub fn named(name: &str) -> Result<&'static Function, String> {
        let mut all = Function::all();
        match all.find(|known| known.name.eq_ignore_ascii_case(name)) {
            Some(function) if function.name == name => Ok(function),
            Some(function) => Err(format!("unknown function {name}; write {}", function.name)),
            None if histogram::NATIVE.contains(&name) => Err(format!(
                "{name} is not supported, because results have no native histograms; \
                 histogram_quantile and histogram_fraction take series with the label le"
            )),
            None => Err(format!("unknown function {name}")),
        }
    }

    pub fn call(&self, arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
        self.check_factors(&arguments)?;
        let vector = match self.body {
            Body::Whole(evaluate) => return evaluate(arguments),
            Body::Range(reduce) => range::apply(reduce, self.property, arguments)?,
            Body::Unary(of) => arguments.map(|value, _| Some(of(value))),
            Body::Sample(of) => arguments.map(of),
        };
        Ok(Operand::Vector(match self.property {
            Property::KeepsName => vector,
            _ => without_names(vector)?,
        }))
    }

    fn check_factors(&self, arguments: &Arguments<'_>) -> Result<(), PromqlError> {
        if !self.parameters.contains(&Parameter::Factor) {
            return Ok(());
        }
        let mut factors = (0..arguments.times.count).flat_map(|step| arguments.pair(step));
        match factors.find(|factor| !(*factor > 0.0 && *factor < 1.0)) {
            None => Ok(()),
            Some(factor) => Err(PromqlError::Failed(format!(
                "{} needs factors between 0 and 1, but got {factor}",
                self.name
            ))),
        }
    }

    const fn new(name: &'static str, parameters: &'static [Parameter], body: Body) -> Function {
        Function {
            name,
            parameters,
            returns: Type::Vector,
            property: Property::None,
            body,
        }
    }

    const fn whole(name: &'static str, parameters: &'static [Parameter], of: Evaluate) -> Function {
        Function::new(name, parameters, Body::Whole(of))
    }

    const fn with(self, property: Property) -> Function {
        Function { property, ..self }
    }

    const fn returning_scalar(self) -> Function {
        Function {
            returns: Type::Scalar,
            ..self
        }
    }
}

impl Parameter {
    pub fn value_type(self) -> Type {
        match self {
            Self::Vector | Self::VectorOrTime => Type::Vector,
            Self::Range => Type::Range,
            Self::Scalar | Self::ScalarOrOne | Self::Factor => Type::Scalar,
            Self::String | Self::Label | Self::Labels | Self::Pattern => Type::String,
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::Vector => "instant vector",
            Self::VectorOrTime => "[instant vector]",
            Self::Range => "range vector",
            Self::Scalar | Self::Factor => "scalar",
            Self::ScalarOrOne => "[scalar]",
            Self::String => "string",
            Self::Label => "label",
            Self::Labels => "label...",
            Self::Pattern => "regular expression",
        }
    }

    pub fn default_argument(self) -> Option<Node> {
        let call = |name, arguments| {
            Some(Node::Call {
                function: Function::named(name).ok()?,
                arguments,
            })
        };
        match self {
            Self::ScalarOrOne => Some(Node::Number(1.0)),
            Self::VectorOrTime => call("vector", vec![call("time", Vec::new())?]),
            _ => None,
        }
    }
}

impl Arguments<'_> {
    /// A scalar argument at a step, by its position among the scalars.
    pub fn scalar(&self, position: usize, step: usize) -> f64 {
        let scalar = self.scalars.get(position);
        scalar.map_or(f64::NAN, |scalar| scalar.at(step))
    }

    /// A string argument, by its position among the strings.
    pub fn string(&self, position: usize) -> &str {
        self.strings.get(position).map_or("", String::as_str)
    }

    fn map(mut self, compute: impl Fn(f64, [f64; 2]) -> Option<f64>) -> Vec<Series> {
        let mut vector = std::mem::take(&mut self.vector);
        map_values(&mut vector, |step, value| compute(value, self.pair(step)));
        vector
    }

    fn pair(&self, step: usize) -> [f64; 2] {
        [self.scalar(0, step), self.scalar(1, step)]
    }
}

fn seconds(milliseconds: i64) -> f64 {
    milliseconds as f64 / 1000.0
}
