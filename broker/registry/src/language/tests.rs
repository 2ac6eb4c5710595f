use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_formats::schema::Reference;
use streamgauge_formats::schema::SchemaType::{Avro, Json, Protobuf};

use super::*;

fn parse(
    schema_type: SchemaType,
    text: &str,
    references: &[(&str, &str)],
) -> Result<Parsed, Error> {
    let references = references.iter().map(|(name, text)| Reference {
        name: name.to_string(),
        text: text.to_string(),
    });
    Parsed::new(SchemaText {
        is_of_other_records: false,
        versions: Vec::new(),
        schema_type,
        text: text.to_owned(),
        references: references.collect(),
    })
}

fn verdict(reader: &Parsed, writer: &Parsed) -> String {
    let obstacles = reader.obstacles_to_reading(writer);
    obstacles
        .first()
        .map_or("ok", |first| &first.kind)
        .to_owned()
}

/// Each case is `old | new | verdict backward | verdict forward`, and ends with ` .`
fn check(schema_type: SchemaType, frame: &str, cases: &str) {
    for case in cases.split(" .\n").filter(|case| !case.trim().is_empty()) {
        let parts: Vec<_> = case.split('|').map(str::trim).collect();
        let [old, new] =
            [0, 1].map(|at| parse(schema_type, &frame.replace('@', parts[at]), &[]).unwrap());
        assert_eq!(
            [verdict(&new, &old), verdict(&old, &new)],
            parts[2..],
            "{case}"
        );
        assert_eq!(
            [verdict(&new, &new), verdict(&old, &old)],
            ["ok"; 2],
            "{case}"
        );
    }
}

#[test]
fn avro_follows_the_rules_of_resolution() {
    let types = r#"
        "int" | "long" | ok | TYPE_MISMATCH .
        "string" | "bytes" | ok | ok .
        "int" | ["null","double"] | ok | TYPE_MISMATCH .
        ["null","int"] | ["int","null","string"] | ok | MISSING_UNION_BRANCH .
        {"type":"map","values":"float"} | {"type":"map","values":"double"} | ok | TYPE_MISMATCH .
        {"type":"fixed","name":"a.F","size":1} | {"type":"fixed","name":"b.F","size":1} | ok | ok .
        {"type":"fixed","name":"F","size":1} | {"type":"fixed","name":"G","size":2,"aliases":["F"]}
            | FIXED_SIZE_MISMATCH | NAME_MISMATCH .
        {"type":"enum","name":"E","symbols":["A"]}
            | {"type":"enum","name":"E","symbols":["B"],"default":"B"} | ok | MISSING_ENUM_SYMBOLS .
    "#;
    check(Avro, "@", types);
    let fields = r#"
        | {"name":"a","type":"int"} | READER_FIELD_MISSING_DEFAULT_VALUE | ok .
        | {"name":"a","type":["null","R"],"default":null} | ok | ok .
        {"name":"a","type":"int"} | {"name":"b","type":"int","aliases":["a"]}
            | ok | READER_FIELD_MISSING_DEFAULT_VALUE .
        {"name":"a","type":["null","R"]},{"name":"b","type":"int"}
            | {"name":"a","type":["null","R"]},{"name":"b","type":"long"} | ok | TYPE_MISMATCH .
    "#;
    check(Avro, r#"{"type":"record","name":"R","fields":[@]}"#, fields);
}

#[test]
fn protobuf_goes_by_numbers_and_encodings() {
    let proto3 = "
        int32 a = 1; | uint64 b = 1; string c = 2; | ok | ok .
        int32 a = 1; | E a = 1; enum E { A = 0; } | ok | ok .
        optional int32 a = 1; | | ok | ok .
        int32 a = 1; | sint32 a = 1; | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED .
        bytes a = 1; | M a = 1; | FIELD_KIND_CHANGED | FIELD_KIND_CHANGED .
        | message N {} | ok | MESSAGE_REMOVED .
        M a = 1; | N a = 1; message N {} | FIELD_NAMED_TYPE_CHANGED | FIELD_NAMED_TYPE_CHANGED .
        map<string, int32> a = 1; | map<string, int64> b = 1; | ok | ok .
        map<int32, M> a = 1; | map<int32, bool> a = 1; | FIELD_KIND_CHANGED | FIELD_KIND_CHANGED .
        oneof o { M a = 1; } | oneof o { M a = 1; M b = 2; } | ok | ONEOF_FIELD_REMOVED .
        M a = 1; M b = 2; | oneof o { M a = 1; M b = 2; } | MULTIPLE_FIELDS_MOVED_TO_ONEOF | ok .
        oneof o { M a = 1; } M b = 2; | oneof o { M a = 1; M b = 2; }
            | FIELD_MOVED_TO_EXISTING_ONEOF | ok .
    ";
    check(Protobuf, "syntax = 'proto3'; message M { @ }", proto3);
    let proto2 = "
        | required int32 a = 1; | REQUIRED_FIELD_ADDED | REQUIRED_FIELD_REMOVED .
        optional string a = 1; | repeated string a = 1; | ok | ok .
        optional int32 a = 1; | repeated int32 a = 1;
            | FIELD_NUMERIC_LABEL_CHANGED | FIELD_NUMERIC_LABEL_CHANGED .
    ";
    check(Protobuf, "message M { @ }", proto2);
}

#[test]
fn a_json_schema_may_only_become_more_lenient() {
    let cases = r##"
        "type":"integer" | "type":"number" | ok | TYPE_NARROWED .
        "type":"string" | "type":["null","string"] | ok | TYPE_CHANGED .
        "maxLength":3 | "maxLength":4 | ok | MAX_LENGTH_DECREASED .
        "minimum":3 | "type":"number" | ok | MINIMUM_ADDED .
        "multipleOf":0.3 | "multipleOf":0.1 | ok | MULTIPLE_OF_CHANGED .
        "type":"string","enum":["a"] | "type":"string","enum":["a","b"] | ok | ENUM_ARRAY_NARROWED .
        "not":{"type":"number"} | "not":{"type":"integer"} | ok | NOT_TYPE_EXTENDED .
        "oneOf":[{"const":1},{"const":2}] | "oneOf":[{"const":3},{"const":2},{"const":1}]
            | ok | SUM_TYPE_NARROWED .
        "type":"object" | "properties":{"a":{"$ref":"#"}}
            | PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL | ok .
        "additionalProperties":false | "additionalProperties":false,"properties":{"a":{}}
            | ok | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL .
        "additionalProperties":false | "type":"object" | ok | ADDITIONAL_PROPERTIES_REMOVED .
        "patternProperties":{"^a":{"type":"integer"}} | "properties":{"ab":{"type":"number"}}
            | ok | PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL .
        "properties":{"a":{}},"required":["a"] | "type":"object" | ok | REQUIRED_ATTRIBUTE_ADDED .
        "properties":{"a":{"default":1}},"required":["a"] | "type":"object" | ok | ok .
        "dependencies":{"a":["b"]} | "dependentRequired":{"a":[]} | ok | DEPENDENCY_ARRAY_EXTENDED .
        "items":[{"type":"null"}] | "type":"array" | ok | ITEM_ADDED_TO_OPEN_CONTENT_MODEL .
        "items":{"$ref":"#/$defs/a"},"$defs":{"a":{"type":"integer"}} | "items":{"type":"number"}
            | ok | TYPE_NARROWED .
    "##;
    check(Json, "{@}", cases);
    for invalid in [
        "3",
        r#"{"type":"text"}"#,
        r#"{"$ref":"http://a/b"}"#,
        r#"{"items":[1]}"#,
    ] {
        assert!(parse(Json, invalid, &[]).is_err(), "{invalid}");
    }
}

#[test]
fn a_change_within_a_reference_is_found() {
    let record = r#"{"type":"record","name":"N","fields":[{"name":"a","type":"@"}]}"#;
    for (language, text, referenced, number) in [
        (Avro, r#"["N"]"#, record, "int"),
        (
            Json,
            r#"{"$ref":"./N#/items"}"#,
            r#"{"items":{"type":"@"}}"#,
            "number",
        ),
        (
            Protobuf,
            "import 'N'; message M { optional N n = 1; }",
            "message N { optional @ a = 1; }",
            "int32",
        ),
    ] {
        let with = |name| parse(language, text, &[("N", &referenced.replace('@', name))]).unwrap();
        assert_eq!(verdict(&with(number), &with(number)), "ok");
        assert_ne!(verdict(&with(number), &with("string")), "ok");
    }
}

#[test]
fn avro_is_stored_as_java_writes_it() {
    let text = r#"{ "z": 1, "y": 2, "name": "a.R", "type": "record", "fields": [
        { "type": { "type": "int" }, "name": "n" }, { "name": "r", "type": "a.R" } ] }"#;
    let start = r#"{"type":"record","name":"R","namespace":"a","#.to_owned()
        + r#""fields":[{"name":"n","type":"int"},{"name":"r","type":"R"}],"#;
    for (normalizes, end) in [(false, r#""z":1,"y":2}"#), (true, r#""y":2,"z":1}"#)] {
        let stored = parse(Avro, text, &[])
            .unwrap()
            .for_storing(normalizes)
            .unwrap();
        assert_eq!(stored.text(), start.clone() + end);
    }
}

const PROTO3: &str = r#"syntax = "proto3"; package a.b;
    import "confluent/meta.proto"; import public "google/protobuf/timestamp.proto";
    option optimize_for = CODE_SIZE; option go_package = "x/\"é";
    message M {
      reserved 20, 30 to max; reserved "gone";
      message Before {}
      map<string, Before> by_name = 7;
      message After { enum E { Z = 0; N = -1 [deprecated = true]; } }
      oneof choice { After.E e = 2; google.protobuf.Timestamp at = 3 [json_name = "when"]; }
      optional string mail = 1 [(confluent.field_meta).tags = "PII"];
      repeated sint64 all = 4 [packed = false,
        (confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
    }
    service S { rpc Get (M) returns (stream M) { option deprecated = true; } }"#;

const PROTO2: &str = r#"message M {
      required string s = 1 [default = "a\n'\""]; optional bytes b = 2 [default = "\001\""];
      optional double d = 3 [default = -inf]; repeated group G = 4 { optional int32 n = 1; }
      extensions 100 to max;
    }
    extend M { optional M more = 100; }"#;

#[test]
fn a_descriptor_becomes_a_text_that_gives_the_same_descriptor() {
    for text in [PROTO3, PROTO2] {
        let original = parse(Protobuf, text, &[]).unwrap();
        let serialized = original.other_format().unwrap();
        let stored = parse(Protobuf, &serialized, &[])
            .unwrap()
            .for_storing(false)
            .unwrap();
        assert!(stored.text().starts_with("syntax"));
        assert_eq!(stored.text().contains("PII"), text.contains("PII"));
        assert_eq!(
            stored.other_format().unwrap(),
            serialized,
            "{}",
            stored.text()
        );
        assert_eq!(stored.fingerprint(), original.fingerprint());
    }
}

#[test]
fn decoders_get_a_schema_with_maps_in_the_form_in_which_it_was_registered() {
    let original = parse(Protobuf, PROTO3, &[]).unwrap();
    let descriptor = original.other_format().unwrap();
    let store = |text: &str, normalizes| {
        let parsed = parse(Protobuf, text, &[]).unwrap();
        parsed.for_storing(normalizes).unwrap()
    };
    let as_the_registry_writes = store(&descriptor, false).text().to_owned();
    for normalizes in [false, true] {
        for text in [PROTO3, &as_the_registry_writes, &descriptor] {
            let stored = store(text, normalizes);
            assert_eq!(
                stored.fingerprint(),
                store(&descriptor, normalizes).fingerprint()
            );
            let given = Parsed::new(for_decoding(stored.source)).unwrap();
            assert_eq!(
                given.came_serialized(),
                text == descriptor,
                "{normalizes} {text}"
            );
        }
    }
}

#[test]
fn a_map_as_confluents_registry_writes_it_is_the_same_map() {
    let [short, long] = [
        "map<string, bool> a = 1;",
        "repeated .M.AEntry a = 1;
         message AEntry { option map_entry = true; string key = 1; bool value = 2; }",
    ]
    .map(|body| {
        parse(
            Protobuf,
            &format!("syntax = 'proto3'; message M {{ {body} }}"),
            &[],
        )
        .unwrap()
    });
    assert_eq!(short.fingerprint(), long.fingerprint());
}

#[test]
fn hostile_schemas_overflow_no_stack() {
    let link = |n: i32| {
        let next = json!({ "$ref": format!("#/$defs/{}", (n + 1) % 1000) });
        (
            n.to_string(),
            json!({ "properties": { "a": { "anyOf": [next, next] } } }),
        )
    };
    let chain = json!({ "$ref": "#/$defs/0", "$defs": (0..1000).map(link).collect::<Value>() });
    let chain = parse(Json, &chain.to_string(), &[]).unwrap();
    assert_eq!(verdict(&chain, &chain), "TOO_COMPLEX");

    let start = "import 'google/protobuf/descriptor.proto'; message M { optional M m = 1; }
        extend google.protobuf.FileOptions { optional M o = 5000; } option (o)";
    for depth in [60, 20_000] {
        let nested = format!(
            "{start} = {{ {}{} }};",
            "m {".repeat(depth),
            "}".repeat(depth)
        );
        for text in [nested, format!("{start}{} = {{}};", ".m".repeat(depth))] {
            parse(Protobuf, &text, &[])
                .unwrap()
                .for_storing(true)
                .unwrap();
        }
    }
}

#[test]
fn a_long_name_is_not_copied_for_each_field() {
    let text = format!("package {}; message M {{}}", "a".repeat(2000));
    assert!(parse(Protobuf, &text, &[]).is_err());
}

fn avro_schemas() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(json!("int")),
        Just(json!({ "type": "string", "b": 1, "a": 2 }))
    ];
    leaf.prop_recursive(4, 16, 2, |inner| {
        let parts = (
            inner.clone(),
            "(a\\.|b\\.)?[A-Z]{9}",
            proptest::option::of("a|b|"),
        );
        let record = parts.prop_map(|(inner, name, space)| {
            let fields = json!([{ "type": inner, "name": "x" },
                { "name": "y", "type": ["null", name] }]);
            json!({ "fields": fields, "name": name, "namespace": space, "type": "record" })
        });
        prop_oneof![
            record,
            inner.prop_map(|inner| json!({ "items": inner, "type": "array" }))
        ]
    })
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn storing_keeps_the_types_of_an_avro_schema(schema in avro_schemas(), normalizes: bool) {
        let types = |text: &str| format!("{:?}", avro::Schema::parse(text, &[]));
        let text = schema.to_string();
        let stored = parse(Avro, &text, &[])?.for_storing(normalizes)?;
        let once = stored.text().to_owned();
        prop_assert_eq!(types(&once), types(&text));
        prop_assert_eq!(stored.for_storing(normalizes)?.source.text, once);
    }
}
