//! Functions over the bits of whole numbers, in 64 bits of two's complement.
//!
//! Flink has no bit functions, so the export uses binary digits and wrapping arithmetic.

use super::prelude::*;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("bitand(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? & call.whole(1)?))
    })
    .aliases(&["bitwise_and"])
    .flink(Flink::Computed(and_in_flink))
    .doc("The bits that are set in both; also `a & b`")
    .example("bitand(12, 10)", "8"),
    Function::new("bitor(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? | call.whole(1)?))
    })
    .aliases(&["bitwise_or"])
    .flink(Flink::Computed(|all| sum_in_flink(all, 1)))
    .doc("The bits that are set in either")
    .example("bitor(12, 10)", "14"),
    Function::new("bitxor(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? ^ call.whole(1)?))
    })
    .aliases(&["bitwise_xor", "xor"])
    .flink(Flink::Computed(|all| sum_in_flink(all, 2)))
    .doc("The bits that are set in exactly one")
    .example("bitxor(12, 10)", "6"),
    Function::new("bitnot(a)", &[Long], Returns::Integer, |call| {
        Ok(Value::Int(!call.whole(0)?))
    })
    .aliases(&["bitwise_not"])
    .flink(Flink::Template("(-1 - CAST({0} AS BIGINT))"))
    .doc("All bits inverted; also `~a`")
    .example("bitnot(0)", "-1"),
    Function::new(
        "shiftleft(a, n)",
        &[Long, Integer],
        Returns::Integer,
        |call| {
            let shifted = call.whole(0)?.checked_shl(position(call)?);
            Ok(Value::Int(shifted.unwrap_or(0)))
        },
    )
    .aliases(&["bitshiftleft"])
    .flink(Flink::Computed(left_in_flink))
    .doc("`a` shifted left by `n` bits, without those beyond 64; also `a << n`")
    .example("shiftleft(1, 4)", "16"),
    Function::new(
        "shiftright(a, n)",
        &[Long, Integer],
        Returns::Integer,
        |call| shift_right(call).map(Value::Int),
    )
    .aliases(&["bitshiftright"])
    .flink(Flink::Computed(right_in_flink))
    .doc("`a` shifted right by `n` bits, with its sign; also `a >> n`")
    .example("shiftright(-16, 2)", "-4"),
    Function::new("bit_count(a)", &[Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)?.count_ones().into()))
    })
    .aliases(&["bitcount"])
    .flink(Flink::Template("CHAR_LENGTH(REPLACE(BIN({0}), '0', ''))"))
    .doc("The number of bits that are set")
    .example("bit_count(18)", "2"),
    Function::new(
        "bit_test(a, n)",
        &[Long, Integer],
        Returns::Boolean,
        |call| Ok(Value::Bool(shift_right(call)? & 1 == 1)),
    )
    .aliases(&["bittest"])
    .flink(Flink::Template(
        "(SUBSTRING(LPAD(BIN({0}), 64, '0'), 64 - LEAST({1}, 63), 1) = '1')",
    ))
    .doc("True if bit `n` is set; the lowest is bit 0")
    .example("bit_test(18, 1)", "true"),
];

fn shift_right(call: &Arguments<'_, '_>) -> Fallible<i64> {
    Ok(call.whole(0)? >> position(call)?.min(i64::BITS - 1))
}

/// The second argument as a number of bits.
fn position(call: &Arguments<'_, '_>) -> Fallible<u32> {
    let bits = u32::try_from(call.whole(1)?.min(i64::BITS.into()));
    bits.map_err(|_| call.error("the number of bits is negative"))
}

/// Flink SQL for the 64 binary digits of an integer, as a string.
pub fn binary_digits_in_flink(number: &str) -> String {
    format!("LPAD(BIN(CAST({number} AS BIGINT)), 64, '0')")
}

/// Flink SQL for the integer with these bits. Each pair is a position, from 1 on the left, and an
/// SQL expression that is 0 or 1.
pub fn number_in_flink(digits: &[(u32, String)]) -> String {
    let terms = digits.iter().map(|(place, digit)| match place {
        ..=1 => format!("{digit} * ({} - 1)", -i64::MAX),
        _ => format!("{digit} * CAST({} AS BIGINT)", 1_u64 << (i64::BITS - place)),
    });
    format!("({})", Vec::from_iter(terms).join(" + "))
}

/// Flink SQL for `bitand`, as a sum with a term for each bit, or only for the set bits of a literal
/// mask. Each term repeats the other argument. `None` if the SQL is too long.
fn and_in_flink(arguments: &[String]) -> Option<String> {
    const SQL_BYTES_MAX: usize = 1 << 16;
    let (mut mask, mut others) = (u64::MAX, Vec::new());
    for argument in arguments {
        match argument.parse::<u64>() {
            Ok(literal) if mask == u64::MAX => mask = literal,
            _ => others.push(binary_digits_in_flink(argument)),
        }
    }
    let places = (1..=i64::BITS).filter(|place| (mask >> (i64::BITS - place)) & 1 == 1);
    let digits = places.map(|place| {
        let digits = others.iter();
        let digits = digits.map(|it| format!("CAST(SUBSTRING({it}, {place}, 1) AS BIGINT)"));
        (place, Vec::from_iter(digits).join(" * "))
    });
    let sql = match mask {
        0 => format!("(CAST({} AS BIGINT))", arguments.join(" * ")),
        _ => number_in_flink(&Vec::from_iter(digits)),
    };
    Some(sql).filter(|sql| sql.len() <= SQL_BYTES_MAX)
}

/// Flink SQL for `a + b - times * bitand(a, b)`, which is OR if `times` is 1, and XOR if it is 2.
fn sum_in_flink(arguments: &[String], times: u8) -> Option<String> {
    let (one, other) = (arguments.first()?, arguments.get(1)?);
    let common = and_in_flink(arguments)?;
    Some(format!(
        "(CAST({one} AS BIGINT) + {other} - {times} * {common})"
    ))
}

/// The operands of a shift: Flink SQL for the number, and the bit count, which must be a literal.
fn shift_in_flink(arguments: &[String]) -> Option<(String, u32)> {
    let number = format!("CAST({} AS BIGINT)", arguments.first()?);
    Some((number, arguments.get(1)?.parse().ok()?))
}

fn left_in_flink(arguments: &[String]) -> Option<String> {
    Some(match shift_in_flink(arguments)? {
        (number, bits @ ..63) => format!("({number} * {})", 1_i64 << bits),
        (number, 63) => number_in_flink(&[(1, number)]),
        (number, _) => format!("({number} * 0)"),
    })
}

/// Flink SQL for `shiftright`, as a division. Flink rounds towards zero, so a negative number is
/// inverted before and after the division.
fn right_in_flink(arguments: &[String]) -> Option<String> {
    let (number, bits) = shift_in_flink(arguments)?;
    let divided = |sql: &str| match bits {
        ..63 => format!("{sql} / {}", 1_i64 << bits),
        _ => format!("{sql} * 0"),
    };
    let (of_negative, of_other) = (divided(&format!("(-1 - {number})")), divided(&number));
    Some(format!(
        "CASE WHEN {number} < 0 THEN -1 - {of_negative} ELSE {of_other} END"
    ))
}
