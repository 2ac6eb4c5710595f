//! Functions over histograms, which are JSON objects. Flink has no equivalents.

use streamgauge_aggregates::accumulator::histogram::{Histogram, count_value, rounded};

use super::prelude::*;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "histogram_quantile(p, h)",
        &[Number, Json],
        Returns::Double,
        quantile,
    )
    .flink(Flink::Unsupported)
    .doc("The value below which the share `p` of the observations lies; `p` is from 0 to 1")
    .example(
        r#"histogram_quantile(0.75, '{"bounds":[1,2],"bucket_counts":[5,5,0]}')"#,
        "1.5",
    ),
    Function::new(
        "histogram_fraction(lower, upper, h)",
        &[Number, Number, Json],
        Returns::Double,
        fraction,
    )
    .flink(Flink::Unsupported)
    .doc("The share of the observations from `lower` to `upper`")
    .example(
        r#"histogram_fraction(0, 1, '{"bounds":[1],"bucket_counts":[9,1]}')"#,
        "0.9",
    ),
    Function::new("histogram_count(h)", &[Json], Returns::Number, |call| {
        Ok(count_value(rounded(call.histogram(0)?.count())))
    })
    .flink(Flink::Unsupported)
    .doc("The number of observations")
    .example(
        r#"histogram_count('{"bounds":[1],"bucket_counts":[9,1]}')"#,
        "10",
    ),
    Function::new("histogram_sum(h)", &[Json], Returns::Double, |call| {
        let sum = call.histogram(0)?.sum.map(Value::Double);
        sum.ok_or_else(|| call.error("the histogram has no sum: for le series, use their _sum"))
    })
    .flink(Flink::Unsupported)
    .doc("The sum of the observations")
    .example(
        r#"histogram_sum('{"sum":2.5,"bounds":[1],"bucket_counts":[9,1]}')"#,
        "2.5",
    ),
];

fn quantile<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let share = call.double(0)?;
    if !(0.0..=1.0).contains(&share) {
        return Err(call.error("needs a p from 0 to 1, such as 0.99"));
    }
    let histogram = with_bounds(call, 1)?;
    let known = (histogram.unknown_above()).and_then(|it| histogram.fraction(f64::MIN, it));
    if known.is_some_and(|known| share > known + 1e-12) {
        call.estimates.add(1);
    }
    let value = histogram.quantile(share);
    Ok(value.map_or(Value::Null, Value::Double))
}

fn fraction<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (lower, upper) = (call.double(0)?, call.double(1)?);
    if lower.partial_cmp(&upper).is_none_or(|it| it.is_gt()) {
        return Err(call.error("needs a lower limit that is at most the upper one"));
    }
    let histogram = with_bounds(call, 2)?;
    let limit = if upper.is_finite() { upper } else { lower };
    if histogram.unknown_above().is_some_and(|bound| limit > bound) {
        call.estimates.add(1);
    }
    let share = histogram.fraction(lower, upper);
    Ok(share.map_or(Value::Null, Value::Double))
}

fn with_bounds(call: &Arguments<'_, '_>, at: usize) -> Fallible<Histogram> {
    let histogram = call.histogram(at)?;
    match histogram.has_bounds() || histogram.count() == 0.0 {
        true => Ok(histogram),
        false => Err(call.error(
            "the histogram has no bounds: if le series were late, raise max_out_of_orderness",
        )),
    }
}
