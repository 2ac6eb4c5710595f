use std::hash::BuildHasher;

use proptest::prelude::*;
use streamgauge_common::decimal::Decimal;

use super::*;

/// The functions of everyday jobs.
const COMMON: [AggregateFunction; 5] = [
    AggregateFunction::Count,
    AggregateFunction::Sum,
    AggregateFunction::Min,
    AggregateFunction::Max,
    AggregateFunction::Avg,
];

fn share(text: &str) -> Share {
    Share::new(Decimal::parse(text).unwrap()).unwrap()
}

/// Every function, with small parameters so that they matter.
pub(crate) fn all() -> Vec<AggregateFunction> {
    use AggregateFunction::*;
    let mut all = COMMON.to_vec();
    all.extend([
        CountDistinct,
        VarPop,
        VarSamp,
        StddevPop,
        StddevSamp,
        FirstValue,
        LastValue,
        MinBy,
        MaxBy,
        ArrayAgg { limit: 3 },
        ListBy {
            limit: 3,
            order: list::Order::Greatest,
        },
        Percentile(Share::HALF),
        Percentile(share("0.9")),
        ApproxPercentile(share("0.25")),
        TopK { k: 2 },
        ApproxTopK { k: 2 },
        ApproxCountDistinct,
        Collect,
        Combined(combined::Combination::Text { separator_bytes: 0 }),
        Combined(combined::Combination::JsonArray),
        Combined(combined::Combination::JsonObject),
        Combined(combined::Combination::Array),
        Increase,
        Rate,
        SumDistinct,
        AvgDistinct,
        Combined(combined::Combination::Bivariate(Statistic::Correlation)),
        Combined(combined::Combination::Bivariate(Statistic::Intercept)),
        MultisetFunction::PercentileDisc(share("0.9")).function(),
        MultisetFunction::PercentileUpper(Share::HALF).function(),
        MultisetFunction::Mode.function(),
        MultisetFunction::BitAnd.function(),
        MultisetFunction::BitXor.function(),
    ]);
    all
}

fn results(values: &[Value<'_>]) -> Vec<String> {
    folded(&COMMON, values)
        .iter()
        .map(|accumulator| accumulator.result().to_json())
        .collect()
}

fn folded(functions: &[AggregateFunction], values: &[Value<'_>]) -> Vec<Accumulator> {
    let mut accumulators: Vec<_> = functions.iter().copied().map(Accumulator::new).collect();
    for accumulator in &mut accumulators {
        values.iter().for_each(|value| accumulator.add(value));
    }
    accumulators
}

fn decimal(text: &str) -> Value<'static> {
    Value::from_decimal(Decimal::parse(text).unwrap())
}

#[test]
fn nothing_counted_in_is_null_and_a_count_of_zero() {
    assert_eq!(results(&[]), ["0", "null", "null", "null", "null"]);
    assert_eq!(
        results(&[Value::Null]),
        ["0", "null", "null", "null", "null"]
    );
}

#[test]
fn over_no_values_only_counts_have_a_result() {
    use AggregateFunction::{ApproxCountDistinct, Count, CountDistinct};
    for function in all() {
        let is_count = matches!(function, Count | CountDistinct | ApproxCountDistinct);
        let wanted = if is_count { "0" } else { "null" };
        assert_eq!(json(&Accumulator::new(function)), wanted, "{function:?}");
    }
}

#[test]
fn nulls_are_skipped() {
    assert_eq!(
        results(&[Value::Int(4), Value::Null, Value::Int(-1)]),
        ["2", "3", "-1", "4", "1.5"]
    );
}

#[test]
fn decimals_do_not_drift() {
    let values: Vec<_> = (0..10).map(|_| decimal("0.1")).collect();
    assert_eq!(results(&values), ["10", "1", "0.1", "0.1", "0.1"]);
    assert_eq!(
        results(&[decimal("10.10"), decimal("10.20")]),
        ["2", "20.3", "10.1", "10.2", "10.15"]
    );
}

#[test]
fn infinities_and_nan_follow_ieee_whatever_their_order() {
    let sum = |values: &[f64]| {
        results(
            &values
                .iter()
                .map(|value| Value::Double(*value))
                .collect::<Vec<_>>(),
        )[1]
        .clone()
    };
    assert_eq!(sum(&[1.5, f64::INFINITY]), "\"Infinity\"");
    assert_eq!(sum(&[f64::INFINITY, f64::NEG_INFINITY, 1.0]), "\"NaN\"");
    assert_eq!(sum(&[f64::NAN, 1.0]), "\"NaN\"");
}

#[test]
fn accumulators_of_other_functions_do_not_merge() {
    assert!(
        !Accumulator::new(AggregateFunction::Sum).merge(Accumulator::new(AggregateFunction::Avg))
    );
    let mut bytes = Vec::new();
    encode_all(&[Accumulator::new(AggregateFunction::Min)], &mut bytes);
    assert!(decode_all(&[AggregateFunction::Max], &bytes, &mut Vec::new()).is_err());
    assert!(decode_all(&[AggregateFunction::Min; 2], &bytes, &mut Vec::new()).is_err());
    assert!(decode_all(&[], &bytes, &mut Vec::new()).is_err());
}

fn number() -> impl Strategy<Value = Value<'static>> {
    prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::Int),
        (any::<i64>(), 0u32..12).prop_map(|(mantissa, scale)| Value::Decimal(
            Decimal::new(mantissa.into(), scale).unwrap()
        )),
        any::<f64>().prop_map(Value::Double),
    ]
}

/// A record: value, second value, and a position in which the event times repeat.
type Record = (Value<'static>, Value<'static>, Position);

fn records() -> impl Strategy<Value = Vec<Record>> {
    let small = prop_oneof![Just(Value::Null), (0i64..4).prop_map(Value::Int)];
    let record = (prop_oneof![number(), small.clone()], small, 0i64..3);
    prop::collection::vec(record, 0..12).prop_map(|records| {
        let placed = records.into_iter().enumerate();
        let placed = placed.map(|(at, (value, by, event_time))| {
            let position = Position {
                event_time,
                partition: at as i32 % 2,
                offset: at as i64,
            };
            (value, by, position)
        });
        placed.collect()
    })
}

fn folded_at<'r>(
    functions: &[AggregateFunction],
    records: impl IntoIterator<Item = &'r Record>,
) -> Vec<Accumulator> {
    let mut accumulators: Vec<_> = functions.iter().copied().map(Accumulator::new).collect();
    for (value, by, position) in records {
        for accumulator in &mut accumulators {
            accumulator.add_at(value, by, *position);
        }
    }
    accumulators
}

fn json(accumulator: &Accumulator) -> String {
    let mut out = String::new();
    accumulator.write_json(&mut out);
    out
}

/// Encodes and decodes accumulators, as on their way from combine to merge.
fn sent(functions: &[AggregateFunction], accumulators: &[Accumulator]) -> Vec<Accumulator> {
    let (mut bytes, mut decoded) = (Vec::new(), Vec::new());
    encode_all(accumulators, &mut bytes);
    decode_all(functions, &bytes, &mut decoded).unwrap();
    decoded
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    #[test]
    fn any_partition_and_order_of_the_records_gives_the_same_results(records in records(), split in 0usize..12) {
        let all = all();
        let split = split.min(records.len());
        let whole = sent(&all, &folded_at(&all, &records));
        let mut merged = sent(&all, &folded_at(&all, records[split..].iter().rev()));
        let others = sent(&all, &folded_at(&all, records[..split].iter().rev()));
        for (left, right) in merged.iter_mut().zip(others) {
            prop_assert!(left.merge(right));
        }
        for (left, right) in whole.iter().zip(&merged) {
            prop_assert_eq!(json(left), json(right), "{:?}", left.function());
        }
    }

    #[test]
    fn any_bytes_decode_or_fail_cleanly(code in 1u8..31, mut bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        bytes.insert(0, code);
        for function in all() {
            if let Ok(accumulator) = Accumulator::decode(function, &mut Reader::new("test", &bytes)) {
                json(&accumulator);
                accumulator.heap_bytes();
            }
        }
    }

    #[test]
    fn functions_of_order_agree_with_a_sorted_list(mut records in records()) {
        use AggregateFunction::*;
        let functions = [FirstValue, LastValue, MinBy, MaxBy, ArrayAgg { limit: 3 }];
        let found = folded_at(&functions, &records);
        records.sort_by_key(|(_, _, position)| *position);
        let text = |record: Option<&Record>| record.map_or("null".into(), |(value, ..)| value.to_json());
        let present = || records.iter().filter(|(value, ..)| !value.is_null());
        let ranked = || records.iter().filter(|(_, by, _)| !by.is_null());
        let list: Vec<_> = present().take(3).map(|(value, ..)| value.to_json()).collect();
        // `min_by` returns the first of several equal elements. `max_by` returns the last one, so
        // it goes over the reversed list.
        let wanted = [
            text(present().next()),
            text(present().next_back()),
            text(ranked().min_by(|left, right| left.1.total_cmp(&right.1))),
            text(ranked().rev().max_by(|left, right| left.1.total_cmp(&right.1))),
            if list.is_empty() { "null".into() } else { format!("[{}]", list.join(",")) },
        ];
        prop_assert_eq!(found.iter().map(json).collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn ranked_lists_agree_with_a_sorted_list(mut records in records(), is_greatest: bool) {
        let order = if is_greatest { list::Order::Greatest } else { list::Order::Least };
        let found = folded_at(&[AggregateFunction::ListBy { limit: 3, order }], &records);
        records.retain(|(_, by, _)| !by.is_null());
        records.sort_by(|left, right| {
            let by = left.1.total_cmp(&right.1);
            if is_greatest { by.reverse() } else { by }.then(left.2.cmp(&right.2))
        });
        let list: Vec<_> = records.iter().take(3).map(|(value, ..)| value.to_json()).collect();
        let wanted = if list.is_empty() { "null".into() } else { format!("[{}]", list.join(",")) };
        prop_assert_eq!(json(&found[0]), wanted);
    }

    #[test]
    fn percentiles_and_top_values_agree_with_a_sorted_list(values in prop::collection::vec(-9i64..9, 1..30), percent in 0i64..=100) {
        let wanted = {
            let mut sorted = values.clone();
            sorted.sort_unstable();
            let rank = (sorted.len() as i64 - 1) * percent;
            let low = sorted[(rank / 100) as usize];
            let high = sorted[((rank + 99) / 100) as usize];
            Decimal::new(i128::from(low * 100 + (high - low) * (rank % 100)), 2).unwrap()
        };
        let share = Share::new(Decimal::new(percent.into(), 2).unwrap()).unwrap();
        let input: Vec<_> = values.iter().copied().map(Value::Int).collect();
        let wanted = Value::from_decimal(wanted.normalized()).to_json();
        prop_assert_eq!(&result(AggregateFunction::Percentile(share), &input), &wanted);
        // Whole numbers up to 256 are exact.
        prop_assert_eq!(&result(AggregateFunction::ApproxPercentile(share), &input), &wanted);

        let mut counts = std::collections::BTreeMap::<i64, i64>::new();
        values.iter().for_each(|value| *counts.entry(*value).or_default() += 1);
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| -count);
        let top: Vec<_> = counts.iter().take(3)
            .map(|(value, count)| format!("{{\"value\":{value},\"count\":{count}}}"))
            .collect();
        prop_assert_eq!(result(AggregateFunction::TopK { k: 3 }, &input), format!("[{}]", top.join(",")));
    }

    #[test]
    fn approximate_percentiles_are_at_most_a_128th_too_near_to_zero(values in prop::collection::vec(-1e9f64..1e9, 1..30)) {
        let input: Vec<_> = values.iter().copied().map(Value::Double).collect();
        let of = |function: AggregateFunction| result(function, &input).parse::<f64>().unwrap();
        // An odd number of values has a median that is one of them.
        if values.len() % 2 == 1 {
            let exact = of(AggregateFunction::Percentile(Share::HALF));
            let approximate = of(AggregateFunction::ApproxPercentile(Share::HALF));
            let missing = (exact - approximate) / exact;
            prop_assert!((0.0..1.0 / 128.0).contains(&missing), "{exact} {approximate}");
        }
    }
}

#[test]
fn approximate_distinct_counts_are_exact_at_first_and_near_later() {
    for (count, error) in [
        (0, 0.0),
        (1, 0.0),
        (512, 0.0),
        (513, 0.05),
        (5_000, 0.05),
        (200_000, 0.05),
    ] {
        let mut whole = Accumulator::new(AggregateFunction::ApproxCountDistinct);
        let mut parts = [whole.clone(), whole.clone(), whole.clone()];
        for number in 0..count {
            let value = Value::String(format!("customer-{number}").into());
            whole.add(&value);
            parts[number % 3].add(&value);
            parts[number % 2].add(&value);
        }
        let found: f64 = json(&whole).parse().unwrap();
        let wanted = count as f64;
        assert!(
            (found - wanted).abs() <= wanted * error,
            "{found} for {count}"
        );
        let [mut merged, second, third] = parts;
        assert!(merged.merge(third) && merged.merge(second));
        assert_eq!(json(&merged), json(&whole));
        assert!(whole.heap_bytes() < 20_000);
    }
}

#[test]
fn the_hash_of_sketches_never_changes() {
    let mut sketch = Accumulator::new(AggregateFunction::ApproxCountDistinct);
    sketch.add(&Value::String("streamgauge".into()));
    let mut bytes = Vec::new();
    sketch.encode(&mut bytes);
    assert_eq!(bytes, [19, 0, 1, 9, 207, 191, 247, 135, 165, 111, 47]);
}

#[test]
fn a_list_ends_before_the_first_value_that_does_not_fit() {
    let record = |at: i64, bytes: usize| {
        let position = Position {
            event_time: at,
            ..Position::default()
        };
        (
            Value::String("x".repeat(bytes).into()),
            Value::Null,
            position,
        )
    };
    let long = function::LIST_BYTES_MAX;
    let records = [
        record(0, 3),
        record(1, long - r#"["xxx",""]"#.len()),
        record(2, long),
        record(3, 1),
    ];
    let functions = [AggregateFunction::ArrayAgg { limit: 9 }];
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 3, 0, 1], [1, 3, 2, 0]] {
        let list = folded_at(&functions, order.map(|at| &records[at]));
        let list = sent(&functions, &list);
        assert_eq!(json(&list[0]).len(), long, "{order:?}");
        assert!(list[0].heap_bytes() < long + 1_000);
    }
}

#[test]
fn lists_are_bounded_as_they_are_written() {
    let texts =
        (0..9_000).map(|at| Value::String(format!("{at}\u{1}\"\\\n{}", "\u{2}".repeat(9)).into()));
    let doubles = (0..9_000).map(|at| Value::Double(f64::from(at + 1) * 1e-300));
    for values in [texts.collect::<Vec<_>>(), doubles.collect()] {
        let records: Vec<_> = (0..)
            .zip(&values)
            .map(|(offset, value)| {
                let position = Position {
                    offset,
                    ..Position::default()
                };
                (value.clone(), Value::Null, position)
            })
            .collect();
        let functions = [
            AggregateFunction::ArrayAgg { limit: LIST_MAX },
            AggregateFunction::TopK { k: TOP_MAX },
        ];
        let lists = folded_at(&functions, &records);
        let (list, top) = (json(&lists[0]).len(), json(&lists[1]).len());
        let full = function::LIST_BYTES_MAX - 400..=function::LIST_BYTES_MAX;
        assert!(full.contains(&list), "{list}");
        assert!(top <= *full.end(), "{top}");
    }
}

#[test]
fn a_share_has_at_most_nine_digits() {
    for (text, is_valid) in [
        ("0", true),
        ("1", true),
        ("0.999999999", true),
        ("1.01", false),
        ("-0.1", false),
        ("0.0000000001", false),
    ] {
        assert_eq!(
            Share::new(Decimal::parse(text).unwrap()).is_some(),
            is_valid,
            "{text}"
        );
    }
}

fn result(function: AggregateFunction, values: &[Value<'_>]) -> String {
    json(&folded(&[function], values)[0])
}

/// Value `n` comes `4000 / n` times, among many that come once.
#[test]
fn the_approximate_top_values_are_those_that_are_frequent_enough() {
    let frequent = (1..=40).flat_map(|value| vec![value; 4000 / value]);
    let rare = 1_000..11_000;
    let mut values: Vec<Value<'_>> = frequent.chain(rare).map(|n| Value::Int(n as i64)).collect();
    // Any fixed order that mixes them will do.
    values.sort_by_key(|value| foldhash::quality::FixedState::default().hash_one(value.to_json()));
    let most_lost = values.len() as i64 / 256;
    let function = AggregateFunction::ApproxTopK { k: 5 };
    for pieces in [1, 7, 300] {
        let mut whole = Accumulator::new(function);
        for piece in values.chunks(values.len().div_ceil(pieces)) {
            assert!(whole.merge(folded(&[function], piece).remove(0)));
        }
        assert!(whole.heap_bytes() < 64 * 1024, "{}", whole.heap_bytes());
        let top: Vec<serde_json::Value> = serde_json::from_str(&json(&whole)).unwrap();
        assert_eq!(top.len(), 5);
        for (value, found) in (1..).zip(&top) {
            assert_eq!(found["value"], value, "{top:?}");
            let lost = 4000 / value - found["count"].as_i64().unwrap();
            assert!((0..=most_lost).contains(&lost), "{value}: {lost}");
        }
    }
}

#[test]
fn rare_functions_do_not_make_every_row_larger() {
    assert_eq!(size_of::<Accumulator>(), size_of::<Average>());
}

#[test]
fn distinct_values_are_counted_once_however_they_are_written() {
    let values = [
        Value::Int(1),
        decimal("1.0"),
        Value::Double(1.0),
        Value::String("1".into()),
        Value::Null,
        Value::Int(2),
        Value::Int(1),
    ];
    assert_eq!(result(AggregateFunction::CountDistinct, &values), "3");
    assert_eq!(result(AggregateFunction::CountDistinct, &[]), "0");
}

#[test]
fn variance_and_deviation_are_exact_far_from_zero() {
    use AggregateFunction::{StddevPop, StddevSamp, VarPop, VarSamp};
    let values = [2, 4, 4, 4, 5, 5, 7, 9].map(|value| Value::Int(1_000_000_000_000_000 + value));
    assert_eq!(result(VarPop, &values), "4");
    assert_eq!(result(StddevPop, &values), "2");
    assert_eq!(result(VarSamp, &values), "4.5714285714285714");
    assert_eq!(result(StddevSamp, &values), "2.1380899352993951");
    let small = [decimal("0.1"), decimal("0.2")];
    assert_eq!(result(VarPop, &small), "0.0025");
    assert_eq!(result(StddevPop, &small), "0.05");
}

#[test]
fn variance_of_one_value_and_of_what_is_not_finite() {
    use AggregateFunction::{StddevSamp, VarPop, VarSamp};
    assert_eq!(result(VarPop, &[Value::Int(7)]), "0");
    assert_eq!(result(VarSamp, &[Value::Int(7)]), "null");
    assert_eq!(result(StddevSamp, &[]), "null");
    let infinite = [Value::Int(7), Value::Double(f64::INFINITY)];
    assert_eq!(result(VarPop, &infinite), "\"NaN\"");
}

#[test]
fn the_memory_of_distinct_values_is_counted() {
    let values: Vec<_> = (0..10_000).map(Value::Int).collect();
    let accumulators = folded(&[AggregateFunction::CountDistinct], &values);
    let bytes = accumulators[0].heap_bytes();
    assert!((250_000..1_000_000).contains(&bytes), "{bytes}");
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn distinct_counts_agree_with_a_set(values in prop::collection::vec(-5i64..5, 0..20)) {
        let set: std::collections::BTreeSet<_> = values.iter().collect();
        let values: Vec<_> = values.iter().copied().map(Value::Int).collect();
        prop_assert_eq!(result(AggregateFunction::CountDistinct, &values), set.len().to_string());
    }

    #[test]
    fn deviations_agree_with_the_two_pass_formula(values in prop::collection::vec(-1e3f64..1e3, 2..20)) {
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count;
        let values: Vec<_> = values.iter().copied().map(Value::Double).collect();
        for (function, wanted) in [
            (AggregateFunction::VarPop, variance),
            (AggregateFunction::VarSamp, variance * count / (count - 1.0)),
            (AggregateFunction::StddevPop, variance.sqrt()),
        ] {
            let found: f64 = result(function, &values).parse().unwrap();
            prop_assert!((found - wanted).abs() <= 1e-9 * wanted.max(1.0), "{found} {wanted}");
        }
    }
}

#[test]
fn a_result_without_a_limit_is_whole_or_null() {
    use combined::Combination::{JsonArray, JsonObject, Text};
    let combined = [Text { separator_bytes: 0 }, JsonArray, JsonObject];
    let functions = combined.map(AggregateFunction::Combined);
    for function in functions.into_iter().chain([AggregateFunction::Collect]) {
        let result = |count: u32, width: usize| {
            let mut accumulator = Accumulator::new(function);
            for number in 0..count {
                let value = Value::String(format!("{number:width$}").into());
                accumulator.add_at(&value, &value, Position::default());
            }
            accumulator.result().into_owned()
        };
        assert!(!result(LIST_MAX, 1).is_null(), "{function:?}");
        assert!(result(300, 1000).is_null(), "{function:?}");
        let is_counted = function == AggregateFunction::Collect;
        assert_eq!(result(LIST_MAX + 1, 1).is_null(), !is_counted);
    }
}
