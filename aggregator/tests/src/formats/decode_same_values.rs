//! The same rows have the same values in every format, across a change of their schema.
//!
//! The second version renames `amt` to `amount`, and adds `qty` with the default 1.

use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use prost_reflect::prost::encoding as proto;
use prost_reflect::prost::encoding::encode_varint;
use serde_json::json;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::{date_text, timestamp_text};
use streamgauge_formats::decode::naming::{Naming, Schema};
use streamgauge_formats::decode::{Decoder, Projection, RecordInput, Row, Schemas, WriterSchema};
use streamgauge_formats::format::{Csv, CsvType, Format};
use streamgauge_formats::schema::{SchemaText, SchemaType};
use streamgauge_logical_plan::expression::compile;

const EXPRESSIONS: [&str; 10] = [
    "amount * qty",
    "ratio",
    "ratio > 37.7",
    "ratio IS NULL",
    "price + 0.01",
    "year(day)",
    "day - DATE '2026-01-01'",
    "day - day",
    "time_difference(at, TIMESTAMP '2026-01-01 00:00:00')",
    "note",
];

#[derive(Clone, Debug)]
struct Order {
    amount: i64,
    /// `None` in the first version.
    qty: Option<i64>,
    ratio: f32,
    cents: i64,
    day: i64,
    micros: i64,
    note: String,
}

fn orders() -> impl Strategy<Value = Order> {
    let ratio = prop_oneof![
        (-9_999..9_999_i16).prop_map(|it: i16| f32::from(it) / 10.0),
        prop::sample::select(vec![37.7, f32::NAN, f32::INFINITY, f32::NEG_INFINITY]),
    ];
    let numbers = (
        -999..999_i64,
        prop::option::of(0..9_i64),
        ratio,
        -99_999..99_999_i64,
    );
    let rest = (
        -9_000..30_000_i64,
        0..2_000_000_000_000_000_i64,
        "[a-zé,]{1,6}",
    );
    (numbers, rest).prop_map(|((amount, qty, ratio, cents), (day, micros, note))| Order {
        amount,
        qty,
        ratio,
        cents,
        day,
        micros,
        note,
    })
}

impl Order {
    fn price(&self) -> String {
        format!("{}e-2", self.cents)
    }

    fn at(&self) -> String {
        let finer = format!("{:03}Z", self.micros % 1000);
        timestamp_text(self.micros / 1000).replace('Z', &finer)
    }

    /// A sender without schemas has written the names and the defaults of the second version.
    fn json(&self) -> String {
        format!(
            r#"{{"amount":{},"qty":{},"ratio":{},"price":{},"day":"{}","at":"{}","note":"{}"}}"#,
            self.amount,
            self.qty.unwrap_or(1),
            self.ratio,
            self.price(),
            date_text(self.day),
            self.at(),
            self.note
        )
    }

    fn csv(&self) -> String {
        let Order {
            amount,
            ratio,
            note,
            ..
        } = self;
        let (qty, day) = (self.qty.unwrap_or(1), date_text(self.day));
        format!(
            "{amount},{qty},{ratio},{},{day},{},\"{note}\"",
            self.price(),
            self.at()
        )
    }

    fn connect(&self) -> String {
        let named = [
            ("price", "data.VariableScaleDecimal"),
            ("day", "time.Date"),
            ("at", "time.MicroTimestamp"),
        ];
        let fields =
            named.map(|it| json!({ "field": it.0, "name": format!("io.debezium.{}", it.1) }));
        let fields = [&fields[..], &[json!({ "field": "ratio", "type": "float" })]].concat();
        let price =
            json!({ "scale": 2, "value": BASE64_STANDARD.encode(self.cents.to_be_bytes()) });
        let payload = (self.json().replace(
            &format!(":{},\"day\"", self.price()),
            &format!(":{price},\"day\""),
        ))
        .replace(":NaN", ":\"NaN\"")
        .replace(":inf,", ":\"Infinity\",")
        .replace(":-inf", ":\"-Infinity\"")
        .replace(&format!("\"{}\"", self.at()), &self.micros.to_string())
        .replace(
            &format!("\"{}\"", date_text(self.day)),
            &self.day.to_string(),
        );
        format!(
            r#"{{"schema":{},"payload":{payload}}}"#,
            json!({ "type": "struct", "fields": fields })
        )
    }

    fn header(&self) -> Vec<u8> {
        vec![0, 0, 0, 0, 1 + u8::from(self.qty.is_some())]
    }

    fn avro(&self, is_debezium: bool) -> Vec<u8> {
        let long = |it: i64, out: &mut Vec<u8>| encode_varint((it << 1 ^ it >> 63) as u64, out);
        let mut out = self.header();
        long(self.amount, &mut out);
        out.extend(self.ratio.to_le_bytes());
        out.extend(is_debezium.then_some(4));
        out.push(16);
        out.extend(self.cents.to_be_bytes());
        for number in [self.day, self.micros, self.note.len() as i64] {
            long(number, &mut out);
        }
        out.extend(self.note.bytes());
        self.qty.into_iter().for_each(|it| long(it, &mut out));
        out
    }

    fn protobuf(&self) -> Vec<u8> {
        let message = |tag: u32, numbers: &[i64], first: Option<Vec<u8>>, out: &mut Vec<u8>| {
            let mut inner = Vec::new();
            first
                .iter()
                .for_each(|it| proto::bytes::encode(1, it, &mut inner));
            for (tag, number) in (1 + u32::from(first.is_some())..).zip(numbers) {
                proto::int64::encode(tag, number, &mut inner);
            }
            proto::bytes::encode(tag, &inner, out);
        };
        let mut out = [self.header(), vec![0]].concat();
        proto::int64::encode(1, &self.amount, &mut out);
        proto::float::encode(2, &self.ratio, &mut out);
        message(3, &[9, 2], Some(self.cents.to_be_bytes().into()), &mut out);
        let date = Vec::from_iter(date_text(self.day).split('-').map(|it| it.parse().unwrap()));
        message(4, &date, None, &mut out);
        let time = [self.micros / 1_000_000, self.micros % 1_000_000 * 1000];
        message(5, &time, None, &mut out);
        proto::string::encode(6, &self.note, &mut out);
        self.qty
            .iter()
            .for_each(|it| proto::int64::encode(7, it, &mut out));
        out
    }
}

fn avro_schema(is_second: bool, is_debezium: bool) -> String {
    let of_debezium =
        |base, name| json!({ "type": base, "connect.name": format!("io.debezium.time.{name}") });
    let parts =
        [("scale", "int"), ("value", "bytes")].map(|it| json!({ "name": it.0, "type": it.1 }));
    let [price, day, at] = match is_debezium {
        true => [
            json!({ "type": "record", "name": "io.debezium.data.VariableScaleDecimal", "fields": parts }),
            of_debezium("int", "Date"),
            of_debezium("long", "MicroTimestamp"),
        ],
        false => [
            json!({ "type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2 }),
            json!({ "type": "int", "logicalType": "date" }),
            json!({ "type": "long", "logicalType": "timestamp-micros" }),
        ],
    };
    let mut fields = vec![match is_second {
        true => json!({ "name": "amount", "aliases": ["amt"], "type": "long" }),
        false => json!({ "name": "amt", "type": "long" }),
    }];
    let others = [
        ("ratio", json!("float")),
        ("price", price),
        ("day", day),
        ("at", at),
        ("note", json!("string")),
    ];
    fields.extend(others.map(|(name, kind)| json!({ "name": name, "type": kind })));
    fields.extend(is_second.then(|| json!({ "name": "qty", "type": "long", "default": 1 })));
    json!({ "type": "record", "name": "Order", "fields": fields }).to_string()
}

fn protobuf_schema(is_second: bool) -> String {
    let (amount, added) = match is_second {
        true => ("amount", "optional int64 qty = 7 [default = 1];"),
        false => ("amt", ""),
    };
    format!(
        r#"syntax = "proto2"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
        import "google/protobuf/timestamp.proto";
        message Order {{ optional int64 {amount} = 1; optional float ratio = 2;
          optional confluent.type.Decimal price = 3; optional google.type.Date day = 4;
          optional google.protobuf.Timestamp at = 5; optional string note = 6; {added} }}"#
    )
}

fn registry(schema_type: SchemaType, text_of: impl Fn(bool) -> String) -> Schemas {
    let [first, second] = [false, true].map(|is_second| SchemaText {
        is_of_other_records: false,
        schema_type,
        text: text_of(is_second),
        references: Vec::new(),
        versions: Vec::new(),
    });
    let schemas = Schemas::default();
    for (id, mut writer) in (1..).zip([first.clone(), second.clone()]) {
        writer.versions = vec![second.clone(), first.clone()];
        schemas.insert(id, Ok(WriterSchema::parse(&writer).unwrap()));
    }
    schemas
}

/// The values of the expressions, and the record as JSON.
fn read(
    format: &Format,
    schemas: &Schemas,
    expressions: &[&str],
    value: &[u8],
) -> (Vec<String>, String) {
    let mut projection = Projection::default();
    let compiled = Vec::from_iter(
        expressions
            .iter()
            .map(|it| compile(it, &mut projection).unwrap()),
    );
    let (decoder, mut row) = (Decoder::new(format, projection, schemas), Row::new());
    let record = RecordInput {
        value: Some(value),
        ..RecordInput::default()
    };
    decoder.decode(record, &mut row).unwrap();
    let values = compiled
        .iter()
        .map(|it| it.evaluate(&row).unwrap().to_json());
    let values = values.map(|it| it.trim_end_matches(".0").to_owned());
    (
        values.collect(),
        decoder.to_json(value).unwrap().into_owned(),
    )
}

#[test]
fn a_renamed_constant_of_an_enum_has_its_newest_name() {
    let schemas = registry(SchemaType::Protobuf, |is_second| {
        let others = ["CANCELED = 1; HELD = 2;", "CANCELLED = 1;"][usize::from(is_second)];
        format!("syntax = \"proto3\"; message M {{ enum S {{ NEW = 0; {others} }} S s = 1; }}")
    });
    for (number, name) in [(1, "\"CANCELLED\""), (2, "\"HELD\""), (7, "\"7\"")] {
        let value = [0, 0, 0, 0, 1, 0, 8, number];
        let (values, json) = read(&Format::Protobuf, &schemas, &["s"], &value);
        assert_eq!((&*values[0], json), (name, format!("{{\"s\":{name}}}")));
    }
}

#[test]
fn an_enum_in_an_integer_column_is_its_number() {
    let schemas = registry(SchemaType::Protobuf, |_| {
        "syntax = \"proto3\"; message M { enum S { NEW = 0; HELD = 2; } S s = 1; }".to_owned()
    });
    let schema = Schema {
        types: vec![("s".to_owned(), DeclaredType::Integer { bits: 64 })],
        ..Schema::default()
    };
    let mut projection = Projection::with_naming(Naming::of_table(None, &schema));
    let column = compile("s", &mut projection).unwrap();
    let decoder = Decoder::new(&Format::Protobuf, projection, &schemas);
    for (fields, number) in [(&[][..], "0"), (&[8, 2], "2")] {
        let (value, mut row) = ([&[0, 0, 0, 0, 1, 0], fields].concat(), Row::new());
        let record = RecordInput {
            value: Some(&value),
            ..RecordInput::default()
        };
        decoder.decode(record, &mut row).unwrap();
        assert_eq!(column.evaluate(&row).unwrap().to_json(), number);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn the_same_row_has_the_same_values_in_every_format(order in orders()) {
        let none = Schemas::default();
        let expected = read(&Format::Json, &none, &EXPRESSIONS, order.json().as_bytes()).0;
        prop_assert_eq!(&expected[0], &(order.amount * order.qty.unwrap_or(1)).to_string());
        prop_assert_eq!(&expected[6], &(order.day - 20_454).to_string());
        let columns = "amount qty ratio price day at note".split(' ').enumerate();
        let kind = |at| if at < 4 { CsvType::Number } else { CsvType::Text };
        let csv = Csv {
            columns: columns.map(|(at, name)| Some((name.to_owned(), kind(at)))).collect(),
            skips_rest: false,
            delimiter: b',',
        };
        let avro = |is_debezium| registry(SchemaType::Avro, |it| avro_schema(it, is_debezium));
        for (format, schemas, value) in [
            (Format::Csv(csv), none.clone(), order.csv().into_bytes()),
            (Format::ConnectJson, none.clone(), order.connect().into_bytes()),
            (Format::Avro, avro(false), order.avro(false)),
            (Format::Avro, avro(true), order.avro(true)),
            (Format::Protobuf, registry(SchemaType::Protobuf, protobuf_schema), order.protobuf()),
        ] {
            let (values, json) = read(&format, &schemas, &EXPRESSIONS, &value);
            prop_assert_eq!(&values, &expected, "{:?}", format);
            // Changelogs, UNNEST and `*` go through this JSON.
            let of_json = read(&Format::Json, &none, &EXPRESSIONS, json.as_bytes()).0;
            prop_assert_eq!(&of_json, &expected, "{:?} as {}", format, json);
            if matches!(format, Format::Avro | Format::Protobuf) {
                let by_old_name = read(&format, &schemas, &["amt"], &value).0;
                prop_assert_eq!(by_old_name, [order.amount.to_string()]);
            }
        }
    }
}
