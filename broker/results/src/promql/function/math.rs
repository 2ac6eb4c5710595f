//! Mathematical functions that apply to each sample.

use super::Parameter::{Scalar, ScalarOrOne, Vector};
use super::{Body, Function};
use crate::promql::value::{self, Operand};

pub(super) const FUNCTIONS: &[Function] = &[
    unary("abs", f64::abs),
    unary("ceil", f64::ceil),
    unary("floor", f64::floor),
    unary("sgn", sign),
    unary("sqrt", f64::sqrt),
    unary("exp", f64::exp),
    unary("ln", f64::ln),
    unary("log2", f64::log2),
    unary("log10", f64::log10),
    unary("sin", f64::sin),
    unary("cos", f64::cos),
    unary("tan", f64::tan),
    unary("asin", f64::asin),
    unary("acos", f64::acos),
    unary("atan", f64::atan),
    unary("sinh", f64::sinh),
    unary("cosh", f64::cosh),
    unary("tanh", f64::tanh),
    unary("asinh", f64::asinh),
    unary("acosh", f64::acosh),
    unary("atanh", f64::atanh),
    unary("deg", f64::to_degrees),
    unary("rad", f64::to_radians),
    Function::new("round", &[Vector, ScalarOrOne], Body::Sample(round)),
    Function::new("clamp", &[Vector, Scalar, Scalar], Body::Sample(clamp)),
    Function::new(
        "clamp_min",
        &[Vector, Scalar],
        Body::Sample(|value, [min, _]| clamp(value, [min, f64::INFINITY])),
    ),
    Function::new(
        "clamp_max",
        &[Vector, Scalar],
        Body::Sample(|value, [max, _]| clamp(value, [f64::NEG_INFINITY, max])),
    ),
    Function::whole("pi", &[], |_| {
        let pi = value::Scalar::Constant(std::f64::consts::PI);
        Ok(Operand::Scalar(pi))
    })
    .returning_scalar(),
];

const fn unary(name: &'static str, of: fn(f64) -> f64) -> Function {
    Function::new(name, &[Vector], Body::Unary(of))
}

fn sign(value: f64) -> f64 {
    if value == 0.0 { value } else { value.signum() }
}

/// Rounds to the nearest multiple; ties round up. Dividing by the inverse makes multiples of 0.1
/// come out as the expected decimals.
fn round(value: f64, [multiple, _]: [f64; 2]) -> Option<f64> {
    let inverse = 1.0 / multiple;
    Some((value * inverse + 0.5).floor() / inverse)
}

fn clamp(value: f64, [min, max]: [f64; 2]) -> Option<f64> {
    match min.is_nan() || max.is_nan() {
        true => Some(f64::NAN),
        false => (min <= max).then(|| value.clamp(min, max)),
    }
}
