//! The value of an SQL interval, such as the `'1:30'` of `INTERVAL '1:30' MINUTE TO SECOND`.

/// The units from the largest to the smallest, with the milliseconds of each.
const UNITS: [(&str, i64); 6] = [
    ("WEEK", 604_800_000),
    ("DAY", 86_400_000),
    ("HOUR", 3_600_000),
    ("MINUTE", 60_000),
    ("SECOND", 1000),
    ("MILLISECOND", 1),
];

/// Reads a value in the units `from` to `to`, which have fixed lengths.
pub(crate) fn milliseconds(value: &str, from: &str, to: &str) -> Option<i64> {
    total(value, UNITS.get(position(from)?..=position(to)?)?)
}

/// Reads a value in YEAR, QUARTER or MONTH, or `1-6` in YEAR TO MONTH.
pub(crate) fn months(value: &str, from: &str, to: &str) -> Option<i64> {
    let (year, month) = (("YEAR", 12), ("MONTH", 1));
    match (&*singular(from), &*singular(to)) {
        ("YEAR", "YEAR") => total(value, &[year]),
        ("QUARTER", "QUARTER") => total(value, &[("QUARTER", 3)]),
        ("MONTH", "MONTH") => total(value, &[month]),
        ("YEAR", "MONTH") => {
            let (years, months) = value.rsplit_once('-')?;
            total(&format!("{years} {months}"), &[year, month])
        }
        _ => None,
    }
}

/// True for the units that [`milliseconds`] knows.
pub(crate) fn has_fixed_length(unit: &str) -> bool {
    position(unit).is_some()
}

/// The name of a unit in upper case and without a plural ending.
pub(crate) fn singular(unit: &str) -> String {
    let name = unit.to_ascii_uppercase();
    name.strip_suffix('S').unwrap_or(&name).to_owned()
}

fn position(unit: &str) -> Option<usize> {
    let name = singular(unit);
    UNITS.iter().position(|(known, _)| *known == name)
}

/// Reads a value such as `1 10:30:00.5`, which has a number for each unit, the last one perhaps
/// with a fraction.
fn total(value: &str, units: &[(&str, i64)]) -> Option<i64> {
    let (negative, value) = match value.trim().strip_prefix('-') {
        Some(value) => (true, value),
        None => (false, value.trim()),
    };
    let mut numbers = value.split([' ', ':']);
    let mut total: i64 = 0;
    for (at, (_, unit)) in units.iter().enumerate() {
        let number = numbers.next()?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let has_fraction = !fraction.is_empty();
        if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > 9 {
            return None;
        }
        total = total.checked_add(whole.parse::<i64>().ok()?.checked_mul(*unit)?)?;
        if has_fraction {
            let scale = 10_i64.pow(fraction.len() as u32);
            let parts = fraction.parse::<i64>().ok()?.checked_mul(*unit)?;
            if at + 1 < units.len() || parts % scale != 0 {
                return None;
            }
            total = total.checked_add(parts / scale)?;
        }
    }
    if numbers.next().is_some() {
        return None;
    }
    Some(if negative { -total } else { total })
}
