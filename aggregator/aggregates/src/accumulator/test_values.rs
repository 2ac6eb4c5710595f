//! Values for the property tests of accumulators. The tests of `stream` include this file too.

use proptest::prelude::*;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

/// Numbers that fit summaries, and all kinds of values that do not.
pub fn any_value() -> impl Strategy<Value = Value<'static>> {
    let decimal = |(mantissa, scale): (i128, u32)| {
        Decimal::new(mantissa, scale).map_or(Value::Null, Value::from_decimal)
    };
    prop_oneof![
        2 => Just(Value::Null),
        8 => (-500i64..500).prop_map(Value::Int),
        1 => any::<i64>().prop_map(Value::Int),
        8 => (-5000i128..5000, 0u32..4).prop_map(decimal),
        1 => (any::<i128>(), 0u32..39).prop_map(decimal),
        1 => (-5i128..5, 0u32..39).prop_map(decimal),
        1 => (-20i32..20).prop_map(|halves| Value::Double(f64::from(halves) / 2.0)),
        1 => "[a-c]{0,3}".prop_map(|text| Value::String(text.into())),
    ]
}
