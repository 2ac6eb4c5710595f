use proptest::prelude::*;
use streamgauge_common::decimal::Decimal;

use super::cell::Cell;
use super::columns::{ColumnDecoder, Wanted};
use super::*;
use crate::format::Format;
use column_tests::check_columns;

fn path(text: &str) -> Vec<PathStep> {
    text.split('.')
        .map(|step| {
            step.parse()
                .map_or_else(|_| PathStep::Field(step.to_string()), PathStep::Element)
        })
        .collect()
}

/// Decodes `json` and shows the field of each path.
fn decoded(json: &str, paths: &[&str]) -> Result<Vec<String>, DecodeError> {
    let mut projection = Projection::default();
    let slots: Vec<usize> = paths
        .iter()
        .map(|text| projection.slot(&path(text)))
        .collect();
    let mut row = Row::new();
    projection.decode(
        RecordInput {
            value: Some(json.as_bytes()),
            ..RecordInput::default()
        },
        &mut row,
    )?;
    Ok(slots
        .into_iter()
        .map(|slot| match row.field(slot) {
            Field::Value(value) => value.to_json(),
            other => format!("{other:?}"),
        })
        .collect())
}

#[test]
fn asked_fields_are_found_at_any_depth_and_order() {
    let json = r#" {"x":[1,{"y":[]}],"customer":{"country":"DE","id":7}, "amount":12.50 ,"items":[{"p":1},{"p":2}],"ok":true} "#;
    assert_eq!(
        decoded(
            json,
            &[
                "amount",
                "customer.country",
                "items.2.p",
                "ok",
                "nothing.at.all",
                "customer.id"
            ]
        )
        .unwrap(),
        ["12.5", "\"DE\"", "2", "true", "null", "7"]
    );
}

#[test]
fn of_duplicate_keys_the_last_wins() {
    let paths = ["a", "c.x", "c.y"];
    assert_eq!(
        decoded(r#"{"a":1,"c":{"x":1,"y":2},"a":2,"c":{"x":3}}"#, &paths).unwrap(),
        ["2", "3", "null"]
    );
}

#[test]
fn a_path_through_a_scalar_is_null_and_one_into_the_wrong_container_is_an_error_at_use() {
    assert_eq!(
        decoded(r#"{"c":null}"#, &["c", "c.x"]).unwrap(),
        ["null", "null"]
    );
    assert_eq!(decoded(r#"{"c":5}"#, &["c", "c.x"]).unwrap(), ["5", "null"]);
    assert_eq!(
        decoded(r#"{"c":{}}"#, &["c", "c.1"]).unwrap(),
        ["Object", "NoContainer(\"an object\")"]
    );
}

#[test]
fn escapes_are_resolved_in_names_and_values() {
    assert_eq!(
        decoded(r#"{"sh\u006fp":"a\"\u20ac\ud83d\ude00"}"#, &["shop"]).unwrap(),
        ["\"a\\\"€😀\""]
    );
}

#[test]
fn long_numbers_stay_exact_and_too_long_ones_are_kept_as_such() {
    let json = r#"{"a":9223372036854775807,"b":9223372036854775808,"c":0.30000000000000004,"d":1e400,"e":-1.5e2}"#;
    let fields = decoded(json, &["a", "b", "c", "d", "e"]).unwrap();
    assert_eq!(
        fields[..3],
        [
            "9223372036854775807",
            "9223372036854775808",
            "0.30000000000000004"
        ]
    );
    assert_eq!(fields[3..], ["NumberOutOfRange(\"1e400\")", "-150"]);
}

#[test]
fn malformed_values_are_refused_even_where_nothing_is_read() {
    for json in [
        "",
        "{",
        "{\"a\":}",
        "{\"a\":1,}",
        "{\"a\" 1}",
        "{\"a\":1.}",
        "{\"a\":tru}",
        "{\"a\":[1,]}",
        "{} {}",
        "{\"a\":nano}",
        "{\"a\":\"x",
        "{'a':1}",
        "{\"a\":-}",
    ] {
        assert!(
            matches!(decoded(json, &[]), Err(DecodeError::Malformed { .. })),
            "{json}"
        );
    }
    assert_eq!(
        decoded("[1]", &["a"]).unwrap_err(),
        DecodeError::NotAnObject
    );
    let deep = format!("{{\"a\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(decoded(&deep, &[]).unwrap_err(), DecodeError::TooDeep);
    let mut row = Row::new();
    assert_eq!(
        Projection::default().decode(RecordInput::default(), &mut row),
        Err(DecodeError::NoValue)
    );
    let record = RecordInput {
        value: Some(b"{\"a\":\"\xff}"),
        ..RecordInput::default()
    };
    assert_eq!(
        Projection::default().decode(record, &mut row),
        Err(DecodeError::NotUtf8 { position: 6 })
    );
}

const KEYS: &str = "[ab]|[abc]|[ab]\\.[ab]|a\\.b\\.c";

fn any_json() -> impl Strategy<Value = serde_json::Value> {
    let leaf = prop_oneof![
        Just(serde_json::Value::Null),
        any::<bool>().prop_map(Into::into),
        any::<i64>().prop_map(Into::into),
        "[a-c\\\\\"\n\u{e9}\u{1f600}]{0,12}".prop_map(Into::into),
    ];
    leaf.prop_recursive(4, 40, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Into::into),
            prop::collection::vec((KEYS, inner), 0..4)
                .prop_map(|members| serde_json::Value::Object(members.into_iter().collect())),
        ]
    })
}

fn any_path() -> impl Strategy<Value = String> {
    prop::collection::vec("a|b|[abc12]", 1..4).prop_map(|steps| steps.join("."))
}

/// The value at a path in serde_json's document. At each level, shorter keys are tried first.
fn find<'d>(document: &'d serde_json::Value, path: &[PathStep]) -> Option<&'d serde_json::Value> {
    match path {
        [] => Some(document),
        [PathStep::Element(index), rest @ ..] => find(document.get(*index as usize - 1)?, rest),
        _ => (1..=path.len()).find_map(|joined| {
            let (key, rest) = path.split_at(joined);
            find(document.get(path_text(key))?, rest)
        }),
    }
}

/// The expected content of a path.
fn expected(document: &serde_json::Value, text: &str) -> String {
    use serde_json::Value::{Array, Object};
    let path = path(text);
    let deepest = (0..=path.len())
        .rev()
        .find_map(|steps| Some((find(document, &path[..steps])?, path.get(steps))));
    match deepest.unwrap() {
        (Object(_), None) => "Object".to_string(),
        (Array(_), None) => "Array".to_string(),
        (scalar, None) => scalar.to_string(),
        (Object(_), Some(PathStep::Element(_))) => "no container".to_string(),
        (Array(list), Some(PathStep::Field(_))) if !list.is_empty() => "no container".to_string(),
        _ => "null".to_string(),
    }
}

#[test]
fn a_nested_field_wins_over_keys_with_dots_in_any_order() {
    let members = [
        r#""a":{"b":{"c":1}}"#,
        r#""a":{"b.c":2}"#,
        r#""a.b":{"c":3}"#,
        r#""a.b.c":4"#,
        r#""a":"a scalar""#,
    ];
    for (winner, loser) in [(0, 2), (0, 3), (1, 2), (1, 3), (2, 3), (2, 4), (3, 4)] {
        for (first, second) in [(winner, loser), (loser, winner)] {
            let json = format!("{{{},{}}}", members[first], members[second]);
            let wanted = (winner + 1).to_string();
            assert_eq!(decoded(&json, &["a.b.c"]).unwrap(), [wanted], "{json}");
        }
    }
}

/// A row that has decoded one record.
fn used_row<'a>(projection: &Projection) -> Row<'a> {
    let record = RecordInput {
        value: Some(br#"{"a":1}"#),
        ..RecordInput::default()
    };
    let mut row = Row::new();
    projection.decode(record, &mut row).unwrap();
    row
}

#[test]
fn a_row_learns_no_layout_from_its_first_record() {
    let mut projection = Projection::default();
    projection.slot(&path("a"));
    assert_eq!(used_row(&projection).layouts.learned(), 0);
}

#[test]
fn examining_a_sample_learns_no_layout() {
    let mut projection = Projection::default();
    projection.slot(&path("a"));
    let source = crate::source::Source::default();
    let (rows, decoder) = rows::Rows::new(&source, projection, &Schemas::default());
    let record = RecordInput {
        value: Some(br#"{"a":1,"b":2}"#),
        ..RecordInput::default()
    };
    let mut learned = None;
    rows.visit(&decoder, record, |row| {
        learned = Some(row.layouts.learned())
    });
    assert_eq!(learned, Some(0));
}

#[test]
fn layouts_with_keys_with_dots_are_learned() {
    let mut projection = Projection::default();
    let level = projection.slot(&path("log.level"));
    projection.slot(&path("log.logger"));
    let mut row = used_row(&projection);
    for text in [
        r#"{"log.level":"INFO","log":{"logger":"a"}}"#,
        r#"{"log.level":"WARN","log":{"logger":"b"}}"#,
    ] {
        let input = RecordInput {
            value: Some(text.as_bytes()),
            ..RecordInput::default()
        };
        projection.decode(input, &mut row).unwrap();
    }
    assert_eq!(row.layouts.recognised(), 1);
    assert!(matches!(row.field(level), Field::Value(Value::String(level)) if level == "WARN"));
}

#[test]
fn paths_find_the_keys_with_dots_of_avro_maps() {
    use crate::schema::{SchemaText, SchemaType};
    let text = SchemaText {
        is_of_other_records: false,
        versions: Vec::new(),
        schema_type: SchemaType::Avro,
        text: r#"{"type":"map","values":["long",{"type":"map","values":"long"}]}"#.to_owned(),
        references: Vec::new(),
    };
    let schemas = Schemas::default();
    schemas.insert(1, Ok(WriterSchema::parse(&text).unwrap()));
    let mut projection = Projection::default();
    projection.slot(&path("a.b"));
    let decoder = Decoder::new(&Format::Avro, projection, &schemas);
    // The entries a.b: 1, a: 2, and a: {b: 3}.
    let [dotted, scalar, nested]: [&[u8]; 3] = [
        b"\x06a.b\0\x02",
        b"\x02a\0\x04",
        b"\x02a\x02\x02\x02b\x06\0",
    ];
    for (first, second, wanted) in [
        (dotted, scalar, 1),
        (scalar, dotted, 1),
        (dotted, nested, 3),
        (nested, dotted, 3),
    ] {
        let value = [b"\0\0\0\0\x01\x04", first, second, b"\0"].concat();
        let input = RecordInput {
            value: Some(&value),
            ..RecordInput::default()
        };
        let mut row = Row::new();
        decoder.decode(input, &mut row).unwrap();
        assert!(matches!(row.field(0), Field::Value(Value::Int(found)) if *found == wanted));
    }
}

#[test]
fn lists_of_pairs_are_looked_up_by_name() {
    let json = r#"{"l":[{"key":"s","value":{"stringValue":"7"}},{"key":"e","value":{}},
        {"key":"i","value":{"intValue":"-7"}},{"key":"d","value":{"doubleValue":1.5}},
        {"key":"b","value":{"boolValue":true}},{"key":"k"},{"Key":"aws","Value":"x"},
        {"name":"o","value":{"p":1}},{"key":"a","value":{"arrayValue":{"values":[5]}}}],
        "items":[{"name":"s","price":1}]}"#;
    for (path, wanted) in [
        ("l.s", "\"7\""),
        ("l.s.stringValue", "\"7\""),
        ("l.i", "-7"),
        ("l.d", "1.5"),
        ("l.b", "true"),
        ("l.e", "null"),
        ("l.k", "null"),
        ("l.missing", "null"),
        ("l.aws", "\"x\""),
        ("l.o.p", "1"),
        ("l.a.1", "5"),
        ("l.1.key", "\"s\""),
        ("l.value", "NoContainer(\"an array\")"),
        ("items.s", "NoContainer(\"an array\")"),
    ] {
        assert_eq!(decoded(json, &[path]).unwrap(), [wanted], "{path}");
    }
}

#[test]
fn the_children_of_a_faulty_list_are_found() {
    let found = children("\u{feff} [NaN, \"\\x\" ,{\"a\":01}]\0").unwrap();
    assert_eq!(found, [("", "NaN"), ("", "\"\\x\""), ("", "{\"a\":01}")]);
    assert_eq!(children("[1,"), None);
    assert_eq!(
        repaired(b"[ -007.50, \"\xe9\", -inf ]\0").unwrap(),
        "[-7.50,\"\u{fffd}\",\"-Infinity\"]"
    );
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn decoding_agrees_with_serde_json(
        members in prop::collection::vec((KEYS, any_json()), 0..4),
        paths in prop::collection::vec(any_path(), 0..5),
        pretty in any::<bool>(),
    ) {
        let document = serde_json::Value::Object(members.into_iter().collect());
        let json = if pretty { serde_json::to_string_pretty(&document) } else { serde_json::to_string(&document) }.unwrap();
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        for (shown, text) in decoded(&json, &paths).unwrap().iter().zip(&paths) {
            let shown = if shown.starts_with("NoContainer") { "no container" } else { shown };
            prop_assert_eq!(shown, expected(&document, text));
        }
    }

    #[test]
    fn a_damaged_text_is_faultless_exactly_if_serde_json_accepts_it(document in any_json(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut json = serde_json::to_vec(&serde_json::json!({ "a": document, "b": -12.5e3 })).unwrap();
        let at = at.index(json.len());
        json[at] = byte;
        let mut row = Row::new();
        let ours = Projection::default().decode(RecordInput { value: Some(&json), ..RecordInput::default() }, &mut row);
        // When serde_json parses into `IgnoredAny`, it accepts numbers that overflow a double, as
        // we do.
        let theirs = serde_json::from_slice::<serde::de::IgnoredAny>(&json);
        let is_valid = theirs.is_ok() && std::str::from_utf8(&json).is_ok();
        prop_assert_eq!(ours.is_ok() && !row.has_faults, is_valid, "{:?} {:?}", ours, theirs);
        if ours.is_ok() {
            let repaired = repaired(&json).unwrap();
            prop_assert!(serde_json::from_str::<serde::de::IgnoredAny>(&repaired).is_ok());
        }
    }

    #[test]
    fn numbers_are_read_as_the_decimal_parser_reads_them(text in "-?(0|[1-9][0-9]{0,22})(\\.[0-9]{1,20})?([eE][+-]?[0-9]{1,2})?") {
        let shown = decoded(&format!("{{\"a\":{text}}}"), &["a"]).unwrap().remove(0);
        match Decimal::parse(&text) {
            Ok(decimal) => prop_assert_eq!(shown, decimal.to_string()),
            Err(_) => prop_assert!(shown.starts_with("NumberOutOfRange")),
        }
    }
}

/// A JSON value in which the scalars are still to be chosen.
#[derive(Clone, Debug)]
enum Shape {
    Scalar,
    Array(Vec<Shape>),
    Object(Vec<(String, Shape)>),
}

impl Shape {
    /// Leaves out the members for which `is_missing` says so.
    fn without(&self, is_missing: &mut dyn FnMut() -> bool) -> Shape {
        let Shape::Object(members) = self else {
            return self.clone();
        };
        let mut kept = Vec::new();
        for (name, member) in members {
            if !is_missing() {
                kept.push((name.clone(), member.without(is_missing)));
            }
        }
        Shape::Object(kept)
    }

    /// Writes the value with scalars from `choices`.
    fn write(&self, space: &str, choices: &mut dyn Iterator<Item = usize>, out: &mut String) {
        const SCALARS: [&str; 27] = [
            "null",
            "true",
            "false",
            "0",
            "-0",
            "7",
            "-12.50",
            "1234567",
            "12345678",
            "1763805600123",
            "123456789012345678",
            "1234567890.123456789",
            "0.00000001",
            "1e3",
            r#""""#,
            r#""shop""#,
            r#""a longer text""#,
            r#""é""#,
            r#""\n""#,
            r#"[1,{"a":2}]"#,
            r#"[{"key":"a","value":3},{"key":"b.c","value":{"intValue":"4"}}]"#,
            r#""{}""#,
            r#"["\u00e9", 2]"#,
            r#""\ud83d\x""#,
            "NaN",
            "007",
            "1e-45",
        ];
        match self {
            Shape::Scalar => {
                let choice = choices.next().unwrap_or(0);
                out.push_str(SCALARS[choice % SCALARS.len()]);
            }
            Shape::Array(elements) => {
                out.push('[');
                for (at, element) in elements.iter().enumerate() {
                    out.push_str(if at > 0 { "," } else { "" });
                    element.write(space, choices, out);
                }
                out.push(']');
            }
            Shape::Object(members) => {
                out.push('{');
                for (at, (name, member)) in members.iter().enumerate() {
                    out.push_str(if at > 0 { "," } else { "" });
                    out.push_str(&format!("{space}\"{name}\":{space}"));
                    member.write(space, choices, out);
                }
                out.push('}');
            }
        }
    }
}

/// Objects in which names may repeat.
fn any_record_shape() -> impl Strategy<Value = Shape> {
    let any_shape = Just(Shape::Scalar).prop_recursive(3, 12, 4, |inner| {
        let members = prop::collection::vec(
            ("[abc]|b\\.c|a\\.a|a name of many bytes", inner.clone()),
            0..4,
        );
        prop_oneof![
            3 => Just(Shape::Scalar),
            1 => prop::collection::vec(inner, 0..3).prop_map(Shape::Array),
            3 => members.prop_map(Shape::Object),
        ]
    });
    prop::collection::vec((KEYS, any_shape), 0..5).prop_map(Shape::Object)
}

#[derive(Clone, Debug)]
struct AnyRecord {
    shape: prop::sample::Index,
    scalars: Vec<usize>,
    /// The members of the shape that the record lacks.
    missing: Vec<bool>,
    /// A byte that takes the place of another one.
    damage: Option<(prop::sample::Index, u8)>,
    /// True if a new batch begins here.
    is_next_batch: bool,
}

fn any_records() -> impl Strategy<Value = Vec<AnyRecord>> {
    let record = (
        any::<prop::sample::Index>(),
        prop::collection::vec(any::<usize>(), 1..6),
        prop::collection::vec(prop::bool::weighted(0.3), 0..10),
        prop::option::weighted(0.2, (any::<prop::sample::Index>(), any::<u8>())),
        prop::bool::weighted(0.1),
    );
    let record = record.prop_map(
        |(shape, scalars, missing, damage, is_next_batch)| AnyRecord {
            shape,
            scalars,
            missing,
            damage,
            is_next_batch,
        },
    );
    prop::collection::vec(record, 1..40)
}

proptest! {
    #![proptest_config(test_scale::cases(1000))]

    #[test]
    fn a_row_that_has_seen_other_records_decodes_like_a_new_one(
        shapes in prop::collection::vec((any_record_shape(), "|| \n"), 1..4),
        records in any_records(),
        paths in prop::collection::vec(any_path(), 0..5),
    ) {
        let mut projection = Projection::default();
        for text in &paths {
            projection.slot(&path(text));
        }
        let text = |record: &AnyRecord| {
            let (shape, space) = record.shape.get(&shapes);
            let mut missing = record.missing.iter();
            let shape = shape.without(&mut || missing.next() == Some(&true));
            let mut text = String::new();
            shape.write(space, &mut record.scalars.iter().copied().cycle(), &mut text);
            let mut text = text.into_bytes();
            if let Some((at, byte)) = &record.damage {
                let at = at.index(text.len());
                text[at] = *byte;
            }
            text
        };
        let texts: Vec<Vec<u8>> = records.iter().map(text).collect();
        check_columns(&Format::Json, &projection, &Schemas::default(), &texts);
        let mut used = used_row(&projection);
        for (record, text) in records.iter().zip(&texts) {
            if record.is_next_batch {
                used = used.reuse();
            }
            let mut new = Row::new();
            let input = RecordInput { value: Some(text), ..RecordInput::default() };
            let outcome = projection.decode(input, &mut used);
            let shown = String::from_utf8_lossy(text);
            prop_assert_eq!(&outcome, &projection.decode(input, &mut new), "{}", shown);
            if outcome.is_ok() {
                let fields = |row: &Row<'_>| format!("{:?}", row.fields);
                prop_assert_eq!(fields(&used), fields(&new), "{}", shown);
            }
        }
    }
}

#[test]
fn a_record_without_a_value_changes_nothing_for_those_after_it() {
    let mut projection = Projection::default();
    let before = projection.slot(&path("before"));
    let mut row = used_row(&projection);
    let delete = r#"{"before":{"id":1},"after":null}"#;
    for value in [Some(delete), Some(delete), None, Some(delete)] {
        let input = RecordInput {
            value: value.map(str::as_bytes),
            ..RecordInput::default()
        };
        let outcome = projection.decode(input, &mut row);
        assert_eq!(outcome.is_ok(), value.is_some());
        if value.is_some() {
            assert!(matches!(row.fields[before], Field::Object));
        }
    }
}

#[test]
fn records_are_recognised_by_their_layout() {
    let mut projection = Projection::default();
    let shop = projection.slot(&path("shop"));
    let country = projection.slot(&path("customer.country"));
    let mut row = used_row(&projection);
    let records = [
        (r#"{"id":1,"shop":"a","customer":{"country":"DE"}}"#, 0),
        (
            r#"{"id":-2.5,"shop":null,"customer":{"country":"\u0062"}}"#,
            1,
        ),
        (r#"{"id":1,"shop":"a","customer":null}"#, 1),
        (r#"{"id":[],"shop":"b","customer":5}"#, 2),
        (r#"{"id":"","shop":"b","customer":{"country":"é"}}"#, 3),
        (r#"{"id":1,"shop":"b","customer":{"country":"DE"}} "#, 3),
        (r#"{"a name that is longer than one part": 1}"#, 3),
        (r#"{"a name that is longer than one part":2}"#, 3),
        (r#"{"a name that is longer than one part": 3}"#, 4),
        (r#"{"id":1,"shop":"b","customer":{"country":"DE"}}"#, 5),
    ];
    for (text, recognised) in records {
        let input = RecordInput {
            value: Some(text.as_bytes()),
            ..RecordInput::default()
        };
        projection.decode(input, &mut row).unwrap();
        assert_eq!(row.layouts.recognised(), recognised, "{text}");
    }
    assert!(matches!(row.field(shop), Field::Value(Value::String(shop)) if shop == "b"));
    assert!(matches!(row.field(country), Field::Value(Value::String(country)) if country == "DE"));
}

#[test]
fn optional_members_that_nobody_reads_do_not_multiply_the_layouts() {
    let mut projection = Projection::default();
    let [first, last] = ["a", "m.z"].map(|text| projection.slot(&path(text)));
    let text = |bits: usize| {
        let present = (0..4).filter(|bit| bits >> bit & 1 == 1);
        let members = String::from_iter(present.map(|bit| format!(r#""k{bit}":"\n","x{bit}":1,"#)));
        format!(r#"{{"a":{bits},{members}"m":{{"z":{bits}}}}}"#)
    };
    // Any two of these four optional pairs follow each other in one of 16 records.
    let (mut row, texts) = (used_row(&projection), Vec::from_iter((0..16).map(text)));
    for (bits, text) in (0..).zip(&texts) {
        let input = RecordInput {
            value: Some(text.as_bytes()),
            ..RecordInput::default()
        };
        projection.decode(input, &mut row).unwrap();
        for slot in [first, last] {
            assert!(matches!(row.field(slot), Field::Value(Value::Int(it)) if *it == bits));
        }
    }
    // Only 11 of them have a transition that no earlier one had.
    assert_eq!(row.layouts.recognised(), 5);
}

/// Prints the decoding rate. Run it with
/// `cargo test --release -p streamgauge-formats decode_rate -- --ignored --nocapture`.
#[test]
#[ignore = "a measurement"]
fn decode_rate() {
    let json = r#"{"order_id":"f3a9c1d2-77aa","shop":"berlin","customer":{"id":48213,"country":"DE","tier":"gold"},"amount":149.95,"currency":"EUR","status":"paid","items":3,"order_time":1763800000123,"note":"gift wrap"}"#;
    let mut projection = Projection::default();
    for text in ["shop", "customer.country", "amount", "status", "order_time"] {
        projection.slot(&path(text));
    }
    let mut row = Row::new();
    let started = std::time::Instant::now();
    const RECORDS: u32 = 3_000_000;
    for _ in 0..RECORDS {
        let value = std::hint::black_box(json.as_bytes());
        projection
            .decode(
                RecordInput {
                    value: Some(value),
                    ..RecordInput::default()
                },
                &mut row,
            )
            .unwrap();
        std::hint::black_box(&row);
    }
    let rate = f64::from(RECORDS) / started.elapsed().as_secs_f64();
    println!("{} B records: {:.2} million/s", json.len(), rate / 1e6);
}

#[path = "column_tests.rs"]
mod column_tests;
