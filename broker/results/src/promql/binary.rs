//! Binary operators, and the matching of the series on their two sides.

use std::collections::HashMap;

use indexmap::IndexMap;

use super::PromqlError;
use super::budget::Budget;
use super::token::Token;
use super::tree::{Binary, Cardinality, Grouping};
use super::value::{
    Labels, METRIC_NAME, Operand, Scalar, Series, drop_empty, label, map_values, merged, set_label,
    text_of, without_names,
};

#[derive(Debug, Clone, Copy)]
pub(super) struct Operator {
    pub name: &'static str,
    pub precedence: Precedence,
    kind: Kind,
}

/// Operator precedence, from lowest to highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Or,
    And,
    Comparison,
    Sum,
    Product,
    Power,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Arithmetic(fn(f64, f64) -> f64),
    Comparison(fn(&f64, &f64) -> bool),
    And,
    Or,
    Unless,
}

const OPERATORS: &[Operator] = &[
    operator("or", Precedence::Or, Kind::Or),
    operator("and", Precedence::And, Kind::And),
    operator("unless", Precedence::And, Kind::Unless),
    comparison("==", f64::eq),
    comparison("!=", f64::ne),
    comparison("<", f64::lt),
    comparison("<=", f64::le),
    comparison(">", f64::gt),
    comparison(">=", f64::ge),
    arithmetic("+", Precedence::Sum, |left, right| left + right),
    arithmetic("-", Precedence::Sum, |left, right| left - right),
    arithmetic("*", Precedence::Product, |left, right| left * right),
    arithmetic("/", Precedence::Product, |left, right| left / right),
    arithmetic("%", Precedence::Product, |left, right| left % right),
    arithmetic("atan2", Precedence::Product, f64::atan2),
    arithmetic("^", Precedence::Power, f64::powf),
];

const fn operator(name: &'static str, precedence: Precedence, kind: Kind) -> Operator {
    Operator {
        name,
        precedence,
        kind,
    }
}

const fn comparison(name: &'static str, holds: fn(&f64, &f64) -> bool) -> Operator {
    operator(name, Precedence::Comparison, Kind::Comparison(holds))
}

const fn arithmetic(name: &'static str, level: Precedence, of: fn(f64, f64) -> f64) -> Operator {
    operator(name, level, Kind::Arithmetic(of))
}

impl Operator {
    pub fn of(token: &Token) -> Option<Operator> {
        let name = match token {
            Token::Sign(sign) => *sign,
            Token::Word(word) => word.as_str(),
            _ => return None,
        };
        let mut all = OPERATORS.iter().copied();
        all.find(|known| known.name.eq_ignore_ascii_case(name))
    }

    pub fn is_comparison(self) -> bool {
        matches!(self.kind, Kind::Comparison(_))
    }

    pub fn is_set(self) -> bool {
        matches!(self.kind, Kind::And | Kind::Or | Kind::Unless)
    }
}

/// The series of the "one" side that have the same matching labels.
struct Partners<'s> {
    /// For each step, the series that has a value at it.
    by_step: Vec<Option<&'s Series>>,
    /// For each step, whether a series of the "many" side has matched.
    is_matched: Vec<bool>,
}

/// An output series of a vector match.
struct Output {
    values: Vec<Option<f64>>,
    /// For each step, whether there was a match, even if a comparison filtered out its value.
    is_matched: Vec<bool>,
}

impl Binary {
    pub fn apply(
        &self,
        left: Operand,
        right: Operand,
        steps: usize,
        budget: &Budget,
    ) -> Result<Operand, PromqlError> {
        let vector = match (left, right) {
            (Operand::Scalar(left), Operand::Scalar(right)) => {
                return Ok(Operand::Scalar(self.of_scalars(&left, &right, steps)));
            }
            (Operand::Vector(left), Operand::Scalar(right)) => {
                self.map(left, |step, left| self.compute(left, right.at(step)))?
            }
            (Operand::Scalar(left), Operand::Vector(right)) => self.map(right, |step, right| {
                // A filter keeps the vector's value, even if the vector is the right operand.
                let result = self.compute(left.at(step), right)?;
                Some(if self.is_filter() { right } else { result })
            })?,
            (Operand::Vector(left), Operand::Vector(right)) => match self.operator.kind {
                Kind::And => self.filter(left, &right, true),
                Kind::Unless => self.filter(left, &right, false),
                Kind::Or => {
                    let others = self.filter(right, &left, false);
                    merged(left.into_iter().chain(others).collect())?
                }
                _ if matches!(self.cardinality, Cardinality::OneToMany(_)) => {
                    self.join(right, &left, steps, budget)?
                }
                _ => self.join(left, &right, steps, budget)?,
            },
            _ => {
                let reason = "an operator needs scalars or instant vectors";
                return Err(PromqlError::Bad(reason.to_owned()));
            }
        };
        Ok(Operand::Vector(vector))
    }

    /// True for a comparison without `bool`, which keeps samples and their metric name unchanged.
    fn is_filter(&self) -> bool {
        self.operator.is_comparison() && !self.is_bool
    }

    /// Applies the operator to two values. Returns `None` if a filter removes the sample.
    fn compute(&self, left: f64, right: f64) -> Option<f64> {
        match self.operator.kind {
            Kind::Arithmetic(compute) => Some(compute(left, right)),
            Kind::Comparison(holds) if self.is_bool => Some(u8::from(holds(&left, &right)).into()),
            Kind::Comparison(holds) => holds(&left, &right).then_some(left),
            Kind::And | Kind::Or | Kind::Unless => None,
        }
    }

    fn of_scalars(&self, left: &Scalar, right: &Scalar, steps: usize) -> Scalar {
        let at = |step| {
            let result = self.compute(left.at(step), right.at(step));
            result.unwrap_or(f64::NAN)
        };
        match (left, right) {
            (Scalar::Constant(_), Scalar::Constant(_)) => Scalar::Constant(at(0)),
            _ => Scalar::Varying((0..steps).map(at).collect()),
        }
    }

    fn map(
        &self,
        mut vector: Vec<Series>,
        compute: impl Fn(usize, f64) -> Option<f64>,
    ) -> Result<Vec<Series>, PromqlError> {
        map_values(&mut vector, compute);
        match self.is_filter() {
            true => Ok(vector),
            false => without_names(vector),
        }
    }

    /// Keeps the samples that have a match in `other` at their step. If `has_match` is false, keeps
    /// the unmatched samples instead.
    fn filter(&self, mut vector: Vec<Series>, other: &[Series], has_match: bool) -> Vec<Series> {
        let mut present: HashMap<Labels, Vec<bool>> = HashMap::new();
        for series in other {
            let steps = present.entry(self.matching.key(&series.labels));
            let steps = steps.or_insert_with(|| vec![false; series.values.len()]);
            for (is_present, value) in steps.iter_mut().zip(&series.values) {
                *is_present |= value.is_some();
            }
        }
        for series in &mut vector {
            let steps = present.get(&self.matching.key(&series.labels));
            for (step, value) in series.values.iter_mut().enumerate() {
                *value = value.filter(|_| steps.is_some_and(|steps| steps[step]) == has_match);
            }
        }
        drop_empty(&mut vector);
        vector
    }

    /// Pairs each sample of `many` with its match in `one`. Matches must be unique at each step,
    /// but a series may have different partners over time.
    fn join(
        &self,
        many: Vec<Series>,
        one: &[Series],
        steps: usize,
        budget: &Budget,
    ) -> Result<Vec<Series>, PromqlError> {
        let mut partners = self.partners(one, &many, steps)?;
        let mut outputs: IndexMap<Labels, Output> = IndexMap::new();
        for series in many {
            let key = self.matching.key(&series.labels);
            let Some(partners) = partners.get_mut(&key) else {
                continue;
            };
            // The partner of the previous sample, and that pair's index in `outputs`.
            let mut last: Option<(&Series, usize)> = None;
            for (step, value) in series.values.iter().enumerate() {
                let (Some(value), Some(partner)) = (*value, partners.by_step[step]) else {
                    continue;
                };
                let at = match last {
                    Some((known, at)) if std::ptr::eq(known, partner) => at,
                    _ => {
                        budget.check_cancelled()?;
                        let labels = self.result_labels(&series.labels, &partner.labels, budget)?;
                        // The first output replaces the input series, so only further ones are
                        // charged.
                        if last.is_some() && !outputs.contains_key(&labels) {
                            budget.add_series(&labels, steps)?;
                        }
                        let entry = outputs.entry(labels);
                        let at = entry.index();
                        entry.or_insert_with(|| Output {
                            values: vec![None; steps],
                            is_matched: vec![false; steps],
                        });
                        at
                    }
                };
                last = Some((partner, at));
                let output = &mut outputs[at];
                if std::mem::replace(&mut partners.is_matched[step], true)
                    && self.cardinality == Cardinality::OneToOne
                {
                    return Err(ambiguous("left", &key, "add group_left, or aggregate them"));
                }
                if std::mem::replace(&mut output.is_matched[step], true) {
                    return Err(PromqlError::Failed(format!(
                        "several matches of {} give the same labels; aggregate them first",
                        text_of(&key)
                    )));
                }
                output.values[step] =
                    partner.values[step].and_then(|other| match self.cardinality {
                        Cardinality::OneToMany(_) => self.compute(other, value),
                        _ => self.compute(value, other),
                    });
            }
        }
        let outputs = outputs.into_iter();
        let mut vector = Vec::from_iter(
            outputs.map(|(labels, Output { values, .. })| Series { labels, values }),
        );
        drop_empty(&mut vector);
        Ok(vector)
    }

    /// Indexes the "one" side by its matching labels. As in Prometheus, duplicates are allowed at
    /// the steps at which the "many" side is empty.
    fn partners<'s>(
        &self,
        one: &'s [Series],
        many: &[Series],
        steps: usize,
    ) -> Result<HashMap<Labels, Partners<'s>>, PromqlError> {
        let has_many = |step: usize| many.iter().any(|series| series.values[step].is_some());
        let has_many = Vec::from_iter((0..steps).map(has_many));
        let mut found: HashMap<Labels, Partners<'s>> = HashMap::new();
        for series in one {
            let partners = found.entry(self.matching.key(&series.labels));
            let partners = partners.or_insert_with(|| Partners {
                by_step: vec![None; steps],
                is_matched: vec![false; steps],
            });
            for step in (0..steps).filter(|step| has_many[*step] && series.values[*step].is_some())
            {
                if partners.by_step[step].replace(series).is_some() {
                    let (side, remedy) = match self.cardinality {
                        Cardinality::OneToOne => ("right", "add group_right, or aggregate them"),
                        Cardinality::ManyToOne(_) => ("right", "aggregate them"),
                        Cardinality::OneToMany(_) => ("left", "aggregate them"),
                    };
                    return Err(ambiguous(side, &self.matching.key(&series.labels), remedy));
                }
            }
        }
        Ok(found)
    }

    fn result_labels(
        &self,
        many: &Labels,
        one: &Labels,
        budget: &Budget,
    ) -> Result<Labels, PromqlError> {
        let mut labels = many.clone();
        if !self.is_filter() {
            labels.remove(METRIC_NAME);
        }
        match (&self.cardinality, &self.matching) {
            (Cardinality::OneToOne, Grouping::By(on)) => labels.retain(|name, _| on.contains(name)),
            (Cardinality::OneToOne, Grouping::Without(ignored)) => {
                labels.retain(|name, _| !ignored.contains(name));
            }
            (Cardinality::ManyToOne(copied) | Cardinality::OneToMany(copied), _) => {
                for name in copied {
                    budget.add_label(name, label(one, name))?;
                    set_label(&mut labels, name, label(one, name).to_owned());
                }
            }
        }
        Ok(labels)
    }
}

fn ambiguous(side: &str, key: &Labels, remedy: &str) -> PromqlError {
    PromqlError::Failed(format!(
        "several series on the {side} side match {}; {remedy}",
        text_of(key)
    ))
}
