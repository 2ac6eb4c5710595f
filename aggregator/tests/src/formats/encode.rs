use proptest::prelude::*;
use streamgauge_catalog::check::compile;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Row, split_schema_id};
use streamgauge_formats::encode::AvroResults;
use streamgauge_formats::encode::column_type::ColumnType;

const HEAD: &str =
    "topic: t\nformat: avro\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n";

fn there_and_back(avro: &AvroResults, json: &str) -> String {
    let encoded = avro.encode(7, json.as_bytes(), &mut Row::new()).unwrap();
    assert_eq!(split_schema_id(&encoded).unwrap().0, 7);
    avro.to_json(&encoded).unwrap()
}

/// Stored results are read by these types, so none of them may ever change.
#[test]
fn each_kind_of_column_keeps_its_type_and_its_values() {
    use ColumnType::*;
    let cases: &[(&str, ColumnType, &[&str])] = &[
        ("count(x)", Long, &["-3"]),
        (
            "sum(x)",
            Number,
            &["9007199254740993", "19.99", "\"NaN\"", "\"-Infinity\""],
        ),
        ("avg(x)", Double, &["2", "0.1", &1e300.to_string()]),
        ("max(x)", Any, &["true", "1", "1.5", "\"NaN\"", "\"a\\\"\""]),
        ("n / 2", Number, &["0.5"]),
        ("n > 2", Boolean, &["false"]),
        ("coalesce(max(x), 0)", Any, &["\"a\""]),
        ("cast(n as varchar)", String, &["\"1\""]),
        (
            "cast(n as decimal(30, 2))",
            Decimal { scale: 2 },
            &["0", "-12345678901234567890.1"],
        ),
        (
            "array_agg(x, 9)",
            List,
            &["[]", "[1,\"a\",null,true,0.30000000000000004]"],
        ),
        (
            "top_k(x, 2)",
            Ranking,
            &[r#"[{"value":"a","count":2},{"value":1,"count":1}]"#],
        ),
    ];
    let bounds =
        r#""window_start":"2026-01-01T00:00:00.000Z","window_end":"2026-01-01T00:01:00.000Z""#;
    for (expression, kind, values) in cases {
        let text = format!("{HEAD}aggregate: {{ c: '{expression}', n: count(*) }}");
        let avro = compile("t", &text).unwrap().avro.unwrap();
        assert_eq!(avro.columns[3].1, *kind, "{expression}");
        for value in values.iter().chain(&["null"]) {
            for revision in ["", ",\"revision\":2"] {
                let json = format!("{{{bounds}{revision},\"c\":{value},\"n\":1}}");
                assert_eq!(there_and_back(&avro, &json), json);
            }
        }
    }
}

#[test]
fn an_object_becomes_its_text() {
    let avro = AvroResults::new(vec![("c".into(), ColumnType::Any)]).unwrap();
    assert_eq!(
        there_and_back(&avro, r#"{"c":{"a": [1]}}"#),
        r#"{"c":"{\"a\": [1]}"}"#
    );
}

#[test]
fn a_name_that_avro_lacks_is_refused() {
    let error = compile("t", format!("{HEAD}aggregate: {{ größe: count(*) }}")).unwrap_err();
    assert!(
        error.contains("format: Avro cannot have the column 'größe'"),
        "{error}"
    );
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn values_survive(bits: u64, mantissa: i128, scale in 0u32..=38, text: String) {
        let decimal = Decimal::new(mantissa / 2, scale).unwrap();
        for (kind, value) in [
            (ColumnType::Double, Value::Double(f64::from_bits(bits))),
            (ColumnType::Number, Value::Int(bits as i64)),
            (ColumnType::Decimal { scale: 38 }, Value::Decimal(decimal)),
            (ColumnType::Any, Value::String(text.into())),
        ] {
            let avro = AvroResults::new(vec![("c".into(), kind)]).unwrap();
            let json = format!("{{\"c\":{}}}", value.to_json());
            prop_assert_eq!(there_and_back(&avro, &json), json);
        }
    }
}
