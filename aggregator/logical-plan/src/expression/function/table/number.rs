//! Functions over numbers.
//!
//! Sines and logarithms come from `libm`, which gives the same bits on every broker. The standard
//! library's results depend on the platform.

use std::f64::consts::{E, PI};

use streamgauge_common::decimal::Decimal;

use super::prelude::*;
use crate::expression::Arithmetic;
use crate::expression::compute::arithmetic;

/// The radius of the earth in kilometres, as ksqlDB has it.
const EARTH_RADIUS_KM: f64 = 6371.0;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("abs(x)", &[Number], Returns::Number, |call| {
        exactly(call, Decimal::abs, f64::abs)
    })
    .doc("The absolute value")
    .example("abs(-2.5)", "2.5"),
    Function::new("sign(x)", &[Number], Returns::Number, |call| {
        let of_double = |x: f64| {
            if x == 0.0 || x.is_nan() {
                x
            } else {
                x.signum()
            }
        };
        exactly(
            call,
            |x| Decimal::from(x.mantissa().signum() as i64),
            of_double,
        )
    })
    .doc("-1, 0 or 1")
    .example("sign(-2.5)", "-1"),
    Function::new("floor(x)", &[Number], Returns::Number, |call| {
        exactly(call, Decimal::floor, f64::floor)
    })
    .doc("`x` rounded down to a whole number")
    .example("floor(-1.5)", "-2"),
    Function::new("ceil(x)", &[Number], Returns::Number, |call| {
        exactly(call, Decimal::ceil, f64::ceil)
    })
    .aliases(&["ceiling"])
    .doc("`x` rounded up to a whole number")
    .example("ceil(1.2)", "2"),
    Function::new(
        "round(x[, digits])",
        &[Number, Integer],
        Returns::Number,
        |call| to_places(call, Decimal::round, f64::round),
    )
    .optional(1)
    .doc("`x` rounded half away from zero to `digits` decimal places (default 0)")
    .example("round(12.345, 2)", "12.35"),
    Function::new(
        "truncate(x[, digits])",
        &[Number, Integer],
        Returns::Number,
        |call| to_places(call, Decimal::truncate, f64::trunc),
    )
    .optional(1)
    .doc("`x` rounded towards zero to `digits` decimal places (default 0)")
    .example("truncate(12.349, 2)", "12.34"),
    Function::new("div(x, y)", &[Number, Divisor], Returns::Number, |call| {
        arithmetic(Arithmetic::DivideIntegers, call.value(0), call.value(1))
    })
    .flink(Flink::Template("(({0} - MOD({0}, {1})) / {1})"))
    .doc("The quotient, rounded towards zero; also `x // y`")
    .example("div(-7, 2)", "-3"),
    Function::new(
        "width_bucket(x, low, high, n)",
        &[Number, Number, Number, Integer],
        Returns::Integer,
        width_bucket,
    )
    .flink(Flink::Template(
        "CAST(LEAST(GREATEST(FLOOR(CAST(({0} - {1}) * {3} AS DOUBLE) / ({2} - {1})) + 1, 0), \
         {3} + 1) AS BIGINT)",
    ))
    .doc("The number of the bucket of `x`, among `n` of equal width; 0 before them, `n + 1` after")
    .example("width_bucket(35, 0, 100, 10)", "4"),
    MOD,
    Function::new("sqrt(x)", &[Number], Returns::Double, |call| {
        of_double(call, f64::sqrt)
    })
    .doc("The square root")
    .example("sqrt(6.25)", "2.5"),
    Function::new("cbrt(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::cbrt)
    })
    .flink(Flink::Unsupported)
    .doc("The cube root")
    .example("cbrt(-27)", "-3"),
    Function::new("power(x, y)", &[Number, Number], Returns::Double, |call| {
        Ok(double(libm::pow(call.double(0)?, call.double(1)?)))
    })
    .doc("`x` raised to the power of `y`")
    .example("power(2, 10)", "1024"),
    Function::new("exp(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::exp)
    })
    .doc("e raised to the power of `x`")
    .example("exp(0)", "1"),
    Function::new("ln(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::log)
    })
    .doc("The natural logarithm")
    .example("ln(2)", "0.6931471805599453"),
    Function::new(
        "log([base, ]x)",
        &[Number, Number],
        Returns::Double,
        |call| {
            let first = libm::log(call.double(0)?);
            let second = call.optional(1, Arguments::double)?;
            Ok(double(second.map_or(first, |x| libm::log(x) / first)))
        },
    )
    .optional(1)
    .doc("The logarithm to the base; without a base, the natural logarithm")
    .example("log(2, 8)", "3"),
    Function::new("log2(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::log2)
    })
    .doc("The logarithm to base 2")
    .example("log2(1024)", "10"),
    Function::new("log10(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::log10)
    })
    .doc("The logarithm to base 10")
    .example("log10(1000)", "3"),
    Function::new("sin(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::sin)
    })
    .doc("The sine")
    .example("round(sin(1), 4)", "0.8415"),
    Function::new("cos(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::cos)
    })
    .doc("The cosine")
    .example("cos(0)", "1"),
    Function::new("tan(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::tan)
    })
    .doc("The tangent")
    .example("round(tan(1), 4)", "1.5574"),
    Function::new("cot(x)", &[Number], Returns::Double, |call| {
        of_double(call, |x| 1.0 / libm::tan(x))
    })
    .doc("The cotangent")
    .example("round(cot(1), 4)", "0.6421"),
    Function::new("asin(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::asin)
    })
    .doc("The arc sine")
    .example("round(asin(1), 4)", "1.5708"),
    Function::new("acos(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::acos)
    })
    .doc("The arc cosine")
    .example("acos(1)", "0"),
    Function::new("atan(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::atan)
    })
    .doc("The arc tangent")
    .example("round(atan(1), 4)", "0.7854"),
    Function::new("atan2(y, x)", &[Number, Number], Returns::Double, |call| {
        Ok(double(libm::atan2(call.double(0)?, call.double(1)?)))
    })
    .doc("The angle of the point (`x`, `y`)")
    .example("round(atan2(1, -1), 4)", "2.3562"),
    Function::new("sinh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::sinh)
    })
    .doc("The hyperbolic sine")
    .example("round(sinh(1), 4)", "1.1752"),
    Function::new("cosh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::cosh)
    })
    .doc("The hyperbolic cosine")
    .example("round(cosh(1), 4)", "1.5431"),
    Function::new("tanh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::tanh)
    })
    .doc("The hyperbolic tangent")
    .example("round(tanh(1), 4)", "0.7616"),
    Function::new("asinh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::asinh)
    })
    .flink(Flink::Unsupported)
    .doc("The inverse hyperbolic sine")
    .example("round(asinh(1), 4)", "0.8814"),
    Function::new("acosh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::acosh)
    })
    .flink(Flink::Unsupported)
    .doc("The inverse hyperbolic cosine")
    .example("acosh(1)", "0"),
    Function::new("atanh(x)", &[Number], Returns::Double, |call| {
        of_double(call, libm::atanh)
    })
    .flink(Flink::Unsupported)
    .doc("The inverse hyperbolic tangent")
    .example("round(atanh(0.5), 4)", "0.5493"),
    Function::new("radians(x)", &[Number], Returns::Double, |call| {
        of_double(call, radians)
    })
    .doc("The angle `x` converted from degrees to radians")
    .example("round(radians(90), 4)", "1.5708"),
    Function::new("degrees(x)", &[Number], Returns::Double, |call| {
        of_double(call, |x| x * (180.0 / PI))
    })
    .doc("The angle `x` converted from radians to degrees")
    .example("degrees(pi())", "180"),
    Function::new("pi()", &[], Returns::Double, |_| Ok(double(PI)))
        .doc("The double nearest to π")
        .example("pi()", "3.141592653589793"),
    Function::new("e()", &[], Returns::Double, |_| Ok(double(E)))
        .doc("The double nearest to e")
        .example("e()", "2.718281828459045"),
    Function::new(
        "geo_distance(lat1, lon1, lat2, lon2)",
        &[Number; 4],
        Returns::Double,
        geo_distance,
    )
    .flink(Flink::Unsupported)
    .doc("The great-circle distance in kilometres between two points given in degrees")
    .example("round(geo_distance(0, 0, 0, 1))", "111"),
];

pub const MOD: Function = Function::new("mod(x, y)", &[Number, Divisor], Returns::Number, |call| {
    arithmetic(Arithmetic::Modulo, call.value(0), call.value(1))
})
.doc("The remainder, which has the sign of `x`")
.example("mod(-7, 3)", "-1");

/// Wraps a double as a value. Normalises NaN, since its sign differs between processors.
fn double(result: f64) -> Value<'static> {
    Value::Double(if result.is_nan() { f64::NAN } else { result })
}

fn of_double(call: &Arguments<'_, '_>, function: fn(f64) -> f64) -> Outcome<'static> {
    Ok(double(function(call.double(0)?)))
}

/// Applies `of_decimal` if the first argument is an exact number, and otherwise `of_double`.
fn exactly(
    call: &Arguments<'_, '_>,
    of_decimal: impl Fn(Decimal) -> Decimal,
    of_double: impl Fn(f64) -> f64,
) -> Outcome<'static> {
    Ok(match call.number(0)?.as_decimal() {
        Some(decimal) => Value::from_decimal(of_decimal(decimal)),
        None => Value::Double(of_double(call.double(0)?)),
    })
}

fn to_places(
    call: &Arguments<'_, '_>,
    of_decimal: fn(Decimal, u32) -> Decimal,
    of_double: fn(f64) -> f64,
) -> Outcome<'static> {
    let digits = u32::try_from(call.optional(1, Arguments::whole)?.unwrap_or(0))
        .map_err(|_| call.error("the number of digits is negative"))?;
    let power = 10f64.powi(digits.min(300) as i32);
    exactly(
        call,
        |x| of_decimal(x, digits),
        |x| of_double(x * power) / power,
    )
}

fn width_bucket<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (x, low, high, count) = (
        call.number(0)?,
        call.number(1)?,
        call.number(2)?,
        call.whole(3)?,
    );
    let direction = call.compare(&high, &low)?;
    if direction.is_eq() || count < 1 {
        return Err(call.error("needs two different bounds, and at least one bucket"));
    }
    if call.compare(&low, &x)? == direction {
        return Ok(Value::Int(0));
    }
    if call.compare(&high, &x)? != direction {
        return Ok(Value::Int(count.saturating_add(1)));
    }
    let from_low = |number: &Value<'_>| arithmetic(Arithmetic::Subtract, number, &low);
    let scaled = arithmetic(Arithmetic::Multiply, &from_low(&x)?, &Value::Int(count))?;
    let before = arithmetic(Arithmetic::DivideIntegers, &scaled, &from_low(&high)?)?;
    let before = before.to_f64().unwrap_or_default() as i64;
    Ok(Value::Int(before.min(count - 1) + 1))
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

/// The distance along a great circle, by the haversine formula.
fn geo_distance<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (lat1, lon1) = (call.double(0)?, call.double(1)?);
    let (lat2, lon2) = (call.double(2)?, call.double(3)?);
    let is_place = |lat: f64, lon: f64| lat.abs() <= 90.0 && lon.abs() <= 180.0;
    if !is_place(lat1, lon1) || !is_place(lat2, lon2) {
        return Err(call.error("needs latitudes from -90 to 90 and longitudes from -180 to 180"));
    }
    let haversine = |degrees: f64| {
        let sine = libm::sin(radians(degrees) / 2.0);
        sine * sine
    };
    let narrowing = libm::cos(radians(lat1)) * libm::cos(radians(lat2));
    let sum = haversine(lat2 - lat1) + narrowing * haversine(lon2 - lon1);
    Ok(double(
        2.0 * EARTH_RADIUS_KM * libm::asin(sum.min(1.0).sqrt()),
    ))
}
