//! Formats numbers as Go's `fmt` and Prometheus' `humanize` functions do.

/// Go's `%e`, `%f` or `%g`.
pub(super) fn float_text(number: f64, verb: &str, precision: Option<usize>) -> String {
    let scientific = match (verb, precision) {
        ("g", None) => format!("{number:e}"),
        ("g", Some(digits)) => format!("{number:.*e}", digits.saturating_sub(1)),
        _ => format!("{number:.*e}", precision.unwrap_or(6)),
    };
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return format!("{number:+}").replace("inf", "Inf");
    };
    let exponent: i64 = exponent.parse().unwrap_or(0);
    let digits = precision.unwrap_or(6).max(1) as i64;
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    match verb {
        "f" => format!("{number:.*}", precision.unwrap_or(6)),
        "e" => format!("{mantissa}e{exponent:+03}"),
        _ if !(-4..digits).contains(&exponent) => format!("{}e{exponent:+03}", trimmed(mantissa)),
        _ if precision.is_none() => number.to_string(),
        _ => trimmed(&format!("{number:.*}", (digits - 1 - exponent) as usize)),
    }
}

/// Applies the function `humanize` with the suffix `kind`. `None` for a time outside Go's range.
pub(super) fn humanized(kind: &str, number: f64) -> Option<String> {
    let short = |number| float_text(number, "g", Some(4));
    let scaled = |prefixes: &str, is_beyond: fn(f64) -> bool, step: fn(f64) -> f64| {
        let (mut number, mut prefix) = (number, "");
        for next in prefixes.split(' ') {
            if number != 0.0 && is_beyond(number.abs()) {
                (number, prefix) = (step(number), next);
            }
        }
        short(number) + prefix
    };
    let fraction = || scaled("m u n p f a z y", |it| it < 1.0, |it| it * 1e3);
    Some(match kind {
        "Percentage" => short(number * 100.0) + "%",
        _ if !number.is_finite() => short(number),
        "" if number.abs() < 1.0 => fraction(),
        "" => scaled("k M G T P E Z Y", |it| it >= 1e3, |it| it / 1e3),
        "1024" => scaled(
            "ki Mi Gi Ti Pi Ei Zi Yi",
            |it| it >= 1024.0,
            |it| it / 1024.0,
        ),
        "Duration" if number.abs() < 60.0 => fraction() + "s",
        "Duration" => {
            let (sign, all) = (if number < 0.0 { "-" } else { "" }, number.abs() as u64);
            let (days, hours, minutes) = (all / 86_400, all / 3_600 % 24, all / 60 % 60);
            let text = format!("{days}d {hours}h {minutes}m {}s", all % 60);
            sign.to_owned() + text.trim_start_matches("0d ").trim_start_matches("0h ")
        }
        _ => {
            let nanos = i64::try_from((number * 1e9) as i128).ok()?;
            let time = jiff::Timestamp::from_millisecond(nanos / 1_000_000).ok()?;
            time.strftime("%F %T%.f +0000 UTC").to_string()
        }
    })
}
