//! Checks every entry of the table. Edge cases are in `testdata/functions/`.

use std::collections::BTreeSet;

use streamgauge_formats::decode::Projection;
use streamgauge_logical_plan::expression::function::arguments::Arguments;
use streamgauge_logical_plan::expression::function::definition::{Body, Function, Parameter};
use streamgauge_logical_plan::expression::{Node, compile};

use crate::cases::evaluate;
use crate::epochs::spellings;

#[test]
fn every_example_calls_its_function_and_has_its_result() {
    for function in Function::all() {
        let (example, result) = function.example;
        assert_eq!(evaluate(example, "{}").as_deref(), Ok(result), "{example}");
        let mut is_called = matches!(function.body, Body::Case | Body::Header);
        let compiled = compile(example, &mut Projection::default()).unwrap();
        compiled.node.visit(&mut |node| {
            is_called |= matches!(node, Node::Call(call) if call.function == function);
        });
        assert!(is_called, "{example} does not call {function:?}");
        assert!(!function.summary.is_empty(), "{function:?}");
    }
}

#[test]
fn entries_have_usages_of_their_own() {
    let usages: BTreeSet<&str> = Function::all().map(|function| function.usage).collect();
    assert_eq!(usages.len(), Function::all().count());
}

/// Applies each body to all combinations of extreme values, with the constants of its example.
#[test]
fn no_arguments_cause_a_panic_or_an_unbounded_result() {
    use streamgauge_common::decimal::Decimal;
    use streamgauge_common::value::Value;

    let values = [
        Value::Null,
        Value::Bool(true),
        Value::Int(0),
        Value::Int(2),
        Value::Int(i64::MIN),
        Value::Int(i64::MAX),
        Value::Decimal(Decimal::parse(&"9".repeat(38)).unwrap()),
        Value::Double(f64::NAN),
        Value::Timestamp(253_402_207_200_000),
        Value::Timestamp(-377_705_023_201_000),
        Value::String("".into()),
        Value::String("é😀%:/=,".into()),
        Value::String("UTC".into()),
        Value::String("[1,".into()),
        Value::Bytes(vec![0xff].into()),
        Value::List(r#"[null, 1e999, "\ud83d", [ ]]"#.into()),
        Value::Object(r#"{"a":{},"a":1}"#.into()),
    ];
    for function in Function::all() {
        let Body::Values(compute) = function.body else {
            continue;
        };
        let compiled = compile(function.example.0, &mut Projection::default()).unwrap();
        compiled.node.visit(&mut |node| {
            let Node::Call(call) = node else { return };
            if call.function != function {
                return;
            }
            let most = (function.arity().end() - call.constants.len()).min(4);
            for count in call.arguments.len()..=most {
                for combination in test_scale::sample(1_000, 0..values.len().pow(count as u32)) {
                    let digit = |at| combination / values.len().pow(at as u32) % values.len();
                    let values: Vec<_> = (0..count).map(|at| values[digit(at)].clone()).collect();
                    let arguments = Arguments {
                        call,
                        values: &values,
                        estimates: &Default::default(),
                    };
                    let bytes = compute(&arguments).map(|it| it.payload_bytes());
                    assert!(bytes.unwrap_or(0) < 1000, "{function:?} of {values:?}");
                }
            }
        });
    }
}

proptest::proptest! {
    #![proptest_config(test_scale::cases(20))]

    /// Puts fields in the place of the times of each example.
    #[test]
    fn every_function_reads_a_time_alike_in_all_units(
        times in [315_532_801..7_258_118_400_i64, 315_532_801..7_258_118_400_i64],
        fraction in proptest::sample::select(&[0, 250_000_000, 999_999_999][..]),
    ) {
        let literal = regex::Regex::new(r"(DATE )?'(20\d\d-[^']*|soon)'|\d{13}").unwrap();
        let [t, u] = times.map(|seconds| spellings(seconds * 1_000_000_000 + fraction));
        let takes_time = |it: &&Function| it.parameters().take(9).any(|it| it == Parameter::Time);
        for function in Function::all().filter(takes_time) {
            let call = literal.replace(function.example.0, "t");
            let call = literal.replace(&call, "u");
            assert_ne!(call, function.example.0);
            let result = |t: &str, u: &str| evaluate(&call, &format!(r#"{{"t":{t},"u":{u}}}"#));
            let expected = result(&t[0], &u[0]).unwrap();
            assert_ne!(expected, "null", "{call}");
            for (t, u) in t.iter().zip(u.iter().rev()) {
                assert_eq!(result(t, u).as_ref(), Ok(&expected), "{call} of {t} and {u}");
            }
        }
    }
}
