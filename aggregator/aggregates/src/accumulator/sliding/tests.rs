use proptest::prelude::*;

use super::*;
use crate::accumulator::Position;
use crate::accumulator::test_values::any_value;
use crate::accumulator::tests::all;

type Row = (Value<'static>, Value<'static>);

/// Without trailing zeros, which an encoded counter does not keep.
fn values() -> impl Strategy<Value = Value<'static>> {
    any_value().prop_map(|value| match value {
        Value::Decimal(number) => Value::from_decimal(number.normalized()),
        other => other,
    })
}

fn operands(rows: &[Row], at: usize) -> Operands<'_> {
    Operands {
        value: &rows[at].0,
        by: &rows[at].1,
        position: Position {
            event_time: at as i64 * 500,
            ..Position::default()
        },
    }
}

fn folded(function: AggregateFunction, rows: &[Row], frame: std::ops::Range<usize>) -> String {
    let mut accumulator = Accumulator::new(function);
    for of in frame.map(|at| operands(rows, at)) {
        accumulator.add_at(of.value, of.by, of.position);
    }
    accumulator.value().to_json()
}

proptest! {
    #![proptest_config(test_scale::cases(48))]

    #[test]
    fn every_frame_gives_what_a_fold_of_its_rows_does(
        rows in prop::collection::vec((values(), (0..3i64).prop_map(Value::Int)), 1..24),
        length in 1usize..8,
    ) {
        for function in all() {
            let (mut sliding, mut running) = (Sliding::new(function), Running::new(function));
            for at in 0..rows.len() {
                sliding.change(0, operands(&rows, at), false);
                if let Some(oldest) = at.checked_sub(length) {
                    sliding.change(0, operands(&rows, oldest), true);
                }
                let expected = folded(function, &rows, (at + 1).saturating_sub(length)..at + 1);
                prop_assert_eq!(sliding.outcome().value.to_json(), expected, "{:?}", function);
                let mut bytes = Vec::new();
                running.encode(&mut bytes);
                running = Running::decode(function, &mut Reader::new("test", &bytes)).unwrap();
                running.add(operands(&rows, at));
                let expected = folded(function, &rows, 0..at + 1);
                prop_assert_eq!(running.outcome().value.to_json(), expected, "{:?}", function);
            }
        }
    }
}

#[test]
fn a_sliding_sketch_estimates_what_a_new_one_does() {
    let function = AggregateFunction::ApproxCountDistinct;
    let rows = Vec::from_iter((0..3_000).map(|it| (Value::Int(it % 2_500), Value::Null)));
    let mut sliding = Sliding::new(function);
    (0..rows.len()).for_each(|at| sliding.change(0, operands(&rows, at), false));
    for at in 0..rows.len() {
        if at % 248 == 0 {
            let expected = folded(function, &rows, at..rows.len());
            assert_eq!(sliding.outcome().value.to_json(), expected, "from {at}");
        }
        sliding.change(0, operands(&rows, at), true);
    }
}
