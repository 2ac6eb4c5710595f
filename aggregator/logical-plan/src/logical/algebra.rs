//! Properties derived from a formula: how several of its results can be combined, and their unit.

use streamgauge_aggregates::accumulator::AggregateFunction::{
    Count, CountDistinct, Increase, Max, Min, Rate, Sum,
};
use streamgauge_common::value::Value;

use crate::expression::Node;
use crate::logical::formula::{Aggregated, Formula, Operation, is_number};

const ROUNDED: &str = "computed from rounded values";
const SKIPS_NULLS: &str = "inexact if a result is NULL";

/// An exact way to combine several values into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fold {
    Sum,
    Min,
    Max,
}

/// Which quantities are additive across the results being combined.
#[derive(Clone, Copy)]
pub struct Across {
    pub adds_records: bool,
    /// True if each step of a counter belongs to one of the results, so that increases add up.
    pub adds_steps: bool,
    pub adds_rates: bool,
}

impl Across {
    pub const GROUPS: Across = Across {
        adds_records: true,
        adds_steps: true,
        adds_rates: true,
    };
}

/// How to combine several results of a formula into its value over all their records.
#[derive(Clone, Copy)]
pub struct Folding<'f> {
    pub way: Way<'f>,
    pub caveat: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Way<'f> {
    Fold(Fold),
    Mean {
        weight: &'f Formula,
        /// True if a result can be NULL although its weight is not zero.
        has_gaps: bool,
    },
}

impl Way<'_> {
    pub fn fold(self) -> Option<Fold> {
        match self {
            Way::Fold(fold) => Some(fold),
            Way::Mean { .. } => None,
        }
    }
}

impl Folding<'_> {
    fn inexact_if(mut self, is_inexact: bool, caveat: &'static str) -> Self {
        self.caveat = self.caveat.or(is_inexact.then_some(caveat));
        self
    }
}

impl Formula {
    pub fn folding(&self, across: Across) -> Option<Folding<'_>> {
        let Formula::Apply(operation, operands) = self else {
            let way = Way::Fold(match self.aggregate()?.function {
                Count | Sum if across.adds_records => Fold::Sum,
                Increase if across.adds_records && across.adds_steps => Fold::Sum,
                Rate if across.adds_rates => Fold::Sum,
                Min => Fold::Min,
                Max => Fold::Max,
                _ => return None,
            });
            return Some(Folding { way, caveat: None });
        };
        if let Some((inner, factor, offset)) = self.linear() {
            let mut folding = inner.folding(across)?;
            match folding.way {
                Way::Fold(Fold::Sum) if offset != 0.0 => return None,
                Way::Fold(Fold::Min) if factor < 0.0 => folding.way = Way::Fold(Fold::Max),
                Way::Fold(Fold::Max) if factor < 0.0 => folding.way = Way::Fold(Fold::Min),
                Way::Mean { has_gaps: true, .. } if offset != 0.0 => return None,
                _ => {}
            }
            return Some(folding);
        }
        let first = operands.first()?.folding(across)?;
        let is_extreme = matches!(first.way.fold(), Some(Fold::Min | Fold::Max));
        let [left, right] = &operands[..] else {
            return match operation {
                // Rounding preserves order, so a minimum or maximum stays exact.
                Operation::Round(_) => Some(first.inexact_if(!is_extreme, ROUNDED)),
                Operation::ZeroIfNull if first.way == Way::Fold(Fold::Sum) => Some(first),
                _ => None,
            };
        };
        let second = right.folding(across)?;
        if [first.way, second.way] != [Way::Fold(Fold::Sum); 2] {
            return None;
        }
        // A NULL operand makes the result NULL and hides the other one, so combining may be
        // inexact.
        let (way, is_exact) = match operation {
            Operation::Add | Operation::Subtract => {
                (first.way, left.is_never_null() && right.is_never_null())
            }
            Operation::Divide => {
                let (dividend, divisor) = (left.unscaled().0, right.unscaled().0);
                let calls = dividend.aggregate().zip(divisor.aggregate());
                let is_average = calls.is_some_and(|(sum, count)| count.counts_values_of(sum));
                let is_exact = is_average
                    || divisor.aggregate().is_some_and(|whole| {
                        whole.counts_rows() && !dividend.has(&|it| it.rows != whole.rows)
                            || whole.function != Sum && dividend.is_part_of(divisor)
                    });
                let (weight, has_gaps) = (right, !is_average && !left.is_never_null());
                (Way::Mean { weight, has_gaps }, is_exact)
            }
            _ => return None,
        };
        let caveat = first.caveat.or(second.caveat);
        Some(Folding { way, caveat }.inexact_if(!is_exact, SKIPS_NULLS))
    }

    /// Decomposes the outermost operation into `operand * factor + offset`, if it has that form.
    fn linear(&self) -> Option<(&Formula, f64, f64)> {
        use Formula::Number;
        let Formula::Apply(operation, operands) = self else {
            return None;
        };
        let linear = match (operation, &operands[..]) {
            (Operation::Multiply, [it, Number(by)] | [Number(by), it]) => (it, *by, 0.0),
            (Operation::Divide, [it, Number(by)]) => (it, by.recip(), 0.0),
            (Operation::Add, [it, Number(by)] | [Number(by), it]) => (it, 1.0, *by),
            (Operation::Subtract, [it, Number(by)]) => (it, 1.0, -by),
            (Operation::Subtract, [Number(from), it]) => (it, -1.0, *from),
            _ => return None,
        };
        linear.1.is_normal().then_some(linear)
    }

    /// The formula without its constant factors, and their product.
    pub fn unscaled(&self) -> (&Formula, f64) {
        let Some((inner, factor, 0.0)) = self.linear() else {
            return (self, 1.0);
        };
        let (core, inner_factor) = inner.unscaled();
        (core, factor * inner_factor)
    }

    fn is_never_null(&self) -> bool {
        match self.unscaled().0 {
            Formula::Apply(Operation::ZeroIfNull, _) => true,
            Formula::Apply(Operation::Add | Operation::Subtract, operands) => {
                operands.iter().all(Formula::is_never_null)
            }
            other => other.aggregate().is_some_and(Aggregated::is_count),
        }
    }

    pub fn unit(&self) -> Option<&'static str> {
        match self.whole() {
            Some(1.0) => Some("ratio"),
            Some(100.0) => Some("percent"),
            _ => (self.bare().aggregate()?.function == Rate).then_some("/s"),
        }
    }

    /// The formula without rounding, and without a zero in place of NULL.
    fn bare(&self) -> &Formula {
        match self {
            Formula::Apply(Operation::Round(_) | Operation::ZeroIfNull, operands) => {
                operands.first().map_or(self, Formula::bare)
            }
            _ => self,
        }
    }

    /// The value that represents 100%, such as 1 or 100, if the formula is a share of a whole.
    fn whole(&self) -> Option<f64> {
        if let Some((inner, factor, offset)) = self.bare().linear() {
            // A share divided by a budget of 0.01 is a burn rate, not a percentage.
            if factor > 1.0 && matches!(self.bare(), Formula::Apply(Operation::Divide, _)) {
                return None;
            }
            let whole = inner.whole()? * factor;
            return (offset == 0.0)
                .then_some(whole)
                .or((offset == -whole).then_some(offset));
        }
        let Formula::Apply(operation, operands) = self.bare() else {
            return None;
        };
        match (operation, &operands[..]) {
            (Operation::Divide, [part, whole]) => {
                let ((part, factor), (whole, divisor)) = (part.unscaled(), whole.unscaled());
                (divisor == 1.0 && part.is_part_of(whole)).then_some(factor)
            }
            (Operation::Scalar(node, _), _) => {
                matches!(&**node, Node::Call(call) if call.function.name() == "histogram_fraction")
                    .then_some(1.0)
            }
            _ => None,
        }
    }

    fn is_part_of(&self, whole: &Formula) -> bool {
        match (self.bare(), whole.bare()) {
            (Formula::Aggregate(part), Formula::Aggregate(whole)) => part.is_part_of(whole),
            (Formula::Apply(Operation::Subtract, operands), _) => {
                matches!(&operands[..], [all, rest] if all == whole && rest.is_part_of(whole))
            }
            (_, Formula::Apply(Operation::Add, parts)) => {
                parts.contains(self) && parts.iter().all(|it| it.bare().aggregate().is_some())
            }
            _ => false,
        }
    }
}

impl Aggregated {
    fn counts_rows(&self) -> bool {
        self.function == Count && self.argument.is_none()
    }

    /// True for a count, and for a sum of ones and zeros.
    fn is_count(&self) -> bool {
        let is_bit = |node: &Node| is_number(node, 0.0) || is_number(node, 1.0);
        let has_bits = matches!(&self.argument, Some(Node::Case { branches, otherwise, .. })
            if is_bit(otherwise) && branches.iter().all(|it| is_bit(&it.1)));
        self.function == Count || self.function == Sum && has_bits
    }

    fn counts_values_of(&self, sum: &Aggregated) -> bool {
        let is_pair = (self.function, sum.function) == (Count, Sum)
            || self.function == sum.function && self.of_histogram == Some("histogram_count");
        is_pair && (&self.rows, &self.argument) == (&sum.rows, &sum.argument)
    }

    fn is_part_of(&self, whole: &Aggregated) -> bool {
        let is_alike = (self.function, self.of_histogram) == (whole.function, whole.of_histogram)
            && matches!(self.function, Count | CountDistinct | Sum | Increase | Rate);
        let ((own, value), (conditions, of_whole)) = (self.filter(), whole.filter());
        let is_narrower = own.len() > conditions.len()
            && conditions.iter().all(|it| own.contains(it))
            && value == of_whole;
        self.rows == whole.rows
            && (is_alike && is_narrower || self.is_count() && whole.counts_rows())
    }

    /// The conditions of FILTER, and the argument without them.
    fn filter(&self) -> (&[Node], Option<&Node>) {
        if let Some(Node::Case {
            operand: None,
            branches,
            otherwise,
        }) = &self.argument
            && let ([(condition, value)], Node::Literal(Value::Null)) =
                (&branches[..], &**otherwise)
        {
            return match condition {
                Node::And(conditions) => (conditions, Some(value)),
                only => (std::slice::from_ref(only), Some(value)),
            };
        }
        (&[], self.argument.as_ref())
    }
}

impl Fold {
    /// Combines two values. NaN represents a missing value, and is ignored.
    #[inline]
    pub fn of(self, left: f64, right: f64) -> f64 {
        match self {
            _ if left.is_nan() => right,
            _ if right.is_nan() => left,
            Fold::Sum => left + right,
            Fold::Min => left.min(right),
            Fold::Max => left.max(right),
        }
    }
}
