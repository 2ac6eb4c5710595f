//! Functions over the bits of whole numbers, in 64 bits of two's complement. Flink has none.

use super::prelude::*;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("bitand(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? & call.whole(1)?))
    })
    .aliases(&["bitwise_and"])
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("The bits that are set in both; also `a & b`")
    .example("bitand(12, 10)", "8"),
    Function::new("bitor(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? | call.whole(1)?))
    })
    .aliases(&["bitwise_or"])
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("The bits that are set in either")
    .example("bitor(12, 10)", "14"),
    Function::new("bitxor(a, b)", &[Long, Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)? ^ call.whole(1)?))
    })
    .aliases(&["bitwise_xor", "xor"])
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("The bits that are set in exactly one")
    .example("bitxor(12, 10)", "6"),
    Function::new("bitnot(a)", &[Long], Returns::Integer, |call| {
        Ok(Value::Int(!call.whole(0)?))
    })
    .aliases(&["bitwise_not"])
    .at_level_32()
    .flink(Flink::Unsupported)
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
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("`a` shifted left by `n` bits, without those beyond 64; also `a << n`")
    .example("shiftleft(1, 4)", "16"),
    Function::new(
        "shiftright(a, n)",
        &[Long, Integer],
        Returns::Integer,
        |call| shift_right(call).map(Value::Int),
    )
    .aliases(&["bitshiftright"])
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("`a` shifted right by `n` bits, with its sign; also `a >> n`")
    .example("shiftright(-16, 2)", "-4"),
    Function::new("bit_count(a)", &[Long], Returns::Integer, |call| {
        Ok(Value::Int(call.whole(0)?.count_ones().into()))
    })
    .aliases(&["bitcount"])
    .at_level_32()
    .flink(Flink::Unsupported)
    .doc("The number of bits that are set")
    .example("bit_count(18)", "2"),
    Function::new(
        "bit_test(a, n)",
        &[Long, Integer],
        Returns::Boolean,
        |call| Ok(Value::Bool(shift_right(call)? & 1 == 1)),
    )
    .aliases(&["bittest"])
    .at_level_32()
    .flink(Flink::Unsupported)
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
