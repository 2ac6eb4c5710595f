use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::avro::{Logical, Schema, Type};
use super::*;

fn reference(name: &str, text: &str) -> Reference {
    Reference {
        name: name.into(),
        text: text.into(),
    }
}

#[test]
fn avro_names_resolve_in_namespaces_references_and_cycles() {
    let money = r#"{"type": "fixed", "name": "shop.Money", "size": 8,
                    "logicalType": "decimal", "precision": 10, "scale": 2}"#;
    let text = r#"{"type": "record", "name": "Order", "namespace": "shop", "aliases": ["Sale"],
        "fields": [{"name": "amount", "type": "Money", "aliases": ["sum"]},
                   {"name": "next", "type": ["null", "shop.Order"], "default": null},
                   {"name": "odd", "type": {"type": "string", "logicalType": "date"}}]}"#;
    let schema = Schema::parse(text, &[reference("shop.Money", money)]).unwrap();
    let Type::Record { name, fields } = schema.get(schema.root()) else {
        panic!("no record")
    };
    assert_eq!(
        (&*name.full, &*name.aliases[0]),
        ("shop.Order", "shop.Sale")
    );
    let decimal = Logical::Decimal {
        precision: 10,
        scale: 2,
    };
    assert_eq!(schema.logical(fields[0].type_id), Some(decimal));
    assert_eq!(fields[0].aliases, ["sum"]);
    assert!(fields[0].default.is_none() && fields[1].default.is_some());
    assert!(matches!(schema.get(fields[1].type_id), Type::Union(ids) if ids[1] == schema.root()));
    assert_eq!(schema.logical(fields[2].type_id), None);
}

#[test]
fn invalid_avro_schemas_are_refused_with_a_reason() {
    let fixed = r#"{"type": "fixed", "name": "F", "size": 1}"#;
    for (text, reason) in [
        (r#""Order""#, "Order is not defined"),
        (r#"["int", "int"]"#, "int occurs twice"),
        (r#"["int", ["long"]]"#, "cannot hold a union"),
        (
            r#"{"type": "record", "name": "R"}"#,
            "\"fields\" is missing",
        ),
        (
            r#"{"type": "enum", "name": "E", "symbols": ["a b"]}"#,
            "not a valid name",
        ),
        (&format!("[{fixed}, {fixed}]"), "defined twice"),
        (&"[".repeat(100_000), "not JSON"),
    ] {
        let error = Schema::parse(text, &[]).unwrap_err();
        assert!(error.0.contains(reason), "{error}");
    }
}

#[test]
fn protobuf_is_parsed_from_text_and_from_base64() {
    let references = [reference(
        "user.proto",
        "syntax = 'proto3'; message User {}",
    )];
    let text = "syntax = 'proto3'; import 'user.proto'; import 'google/protobuf/timestamp.proto';
        message Order { User user = 1 [(confluent.field_meta) = { tags: ['PII'] }];
                        map<string, google.protobuf.Timestamp> times = 2; }";
    let file = protobuf::parse(text, &references).unwrap();
    let encoded = BASE64_STANDARD.encode(file.encode_to_vec());
    let again = protobuf::parse(&encoded, &references).unwrap();
    assert_eq!(file.file_descriptor_proto(), again.file_descriptor_proto());
    assert!(
        again
            .messages()
            .next()
            .unwrap()
            .get_field(2)
            .unwrap()
            .is_map()
    );
    let error = protobuf::parse(text, &[]).unwrap_err();
    assert_eq!(error.0, "the import user.proto has no reference");
}

#[test]
fn well_known_imports_need_no_reference() {
    let imports = well_known::FILES
        .iter()
        .map(|(path, _)| format!("import '{path}';"));
    protobuf::parse(&imports.collect::<String>(), &[]).unwrap();
}

#[test]
fn deep_or_long_protobuf_texts_do_not_exhaust_the_stack() {
    for (start, part) in [
        ("", "message A {"),
        ("message A {", "optional group B = 1 {"),
        ("message A {", "oneof o { group B = 1 {"),
        ("", "extend A { optional group B = 1 {"),
        ("option (a) = {", "b {"),
        ("message ", "aaaaaaaa"),
        ("message", "        "),
        ("message //", "aaaaaaaa"),
        ("import '", "aaaaaaaa"),
    ] {
        let text = format!("{start}{}", part.repeat(20_000));
        assert!(protobuf::parse(&text, &[]).is_err(), "{part}");
    }
}
