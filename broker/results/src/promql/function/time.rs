//! Evaluation times, timestamps, and the calendar in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use super::Parameter::{Vector, VectorOrTime};
use super::{Arguments, Body, Function, Property, seconds};
use crate::promql::PromqlError;
use crate::promql::value::{Operand, Scalar, map_values, without_names};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::whole("time", &[], time).returning_scalar(),
    Function::whole("timestamp", &[Vector], timestamp).with(Property::ReadsTimestamps),
    calendar("year", |time| field(time, DateTime::year)),
    calendar("month", |time| field(time, DateTime::month)),
    calendar("day_of_month", |time| field(time, DateTime::day)),
    calendar("day_of_year", |time| field(time, DateTime::day_of_year)),
    calendar("day_of_week", |time| {
        field(time, |date| date.weekday().to_sunday_zero_offset())
    }),
    calendar("days_in_month", |time| field(time, DateTime::days_in_month)),
    calendar("hour", |time| field(time, DateTime::hour)),
    calendar("minute", |time| field(time, DateTime::minute)),
];

const fn calendar(name: &'static str, of: fn(f64) -> f64) -> Function {
    Function::new(name, &[VectorOrTime], Body::Unary(of))
}

/// Extracts a calendar field from Unix seconds. Returns NaN outside the years -9999 to 9999.
fn field<T: Into<f64>>(seconds: f64, of: fn(DateTime) -> T) -> f64 {
    match Timestamp::from_second(seconds as i64) {
        Ok(time) if !seconds.is_nan() => of(Offset::UTC.to_datetime(time)).into(),
        _ => f64::NAN,
    }
}

fn time(arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    arguments.budget.compute(arguments.times.count)?;
    let times = arguments.times.iter().map(seconds);
    Ok(Operand::Scalar(Scalar::Varying(times.collect())))
}

/// PromQL's `timestamp`. A selector argument already has its samples' timestamps as values. For any
/// other argument, the timestamp is the time of the step.
fn timestamp(arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    let (mut vector, times) = (arguments.vector, arguments.times);
    if arguments.selector.is_none() {
        map_values(&mut vector, |step, _| Some(seconds(times.at_ms(step))));
    }
    Ok(Operand::Vector(without_names(vector)?))
}
