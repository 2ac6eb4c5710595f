//! The usual event in the formats beside JSON.

use streamgauge_common::codec::{put_bytes, put_signed, put_unsigned};
use streamgauge_formats::decode::{Schemas, WriterSchema};
use streamgauge_formats::schema::{SchemaText, SchemaType};

use super::Event;

const AGENT: &str = "Mozilla/5.0 (X11; Linux x86_64)";

pub const CSV: &str =
    "{ csv: [id, shop, amount: number, currency, ts: number, page, agent, country, city, ok] }";

const PROTOBUF: &str = "syntax = 'proto3'; import 'confluent/type/decimal.proto';
    message Event { int64 id = 1; string shop = 2; confluent.type.Decimal amount = 3;
        string currency = 4; int64 ts = 5; string page = 6; string agent = 7; Geo geo = 8;
        bool ok = 9; }
    message Geo { string country = 1; string city = 2; }";
const PROTOBUF_ID: u8 = 9;

/// The forms of the event in Avro, with the ids of their schemas.
#[derive(Clone, Copy, PartialEq)]
pub enum Avro {
    Decimal = 1,
    Double = 2,
    /// Every field is a union with null.
    Optional = 3,
}

pub fn add_schemas(schemas: &Schemas) {
    let add = |id, schema_type, text| {
        let text = SchemaText {
            is_of_other_records: false,
            versions: Vec::new(),
            schema_type,
            text,
            references: Vec::new(),
        };
        schemas.insert(
            id,
            Ok(WriterSchema::parse(&text).expect("the schema is sound")),
        );
    };
    add(
        PROTOBUF_ID.into(),
        SchemaType::Protobuf,
        PROTOBUF.to_owned(),
    );
    for form in [Avro::Decimal, Avro::Double, Avro::Optional] {
        let record = |name: &str, fields: &[(&str, &str)]| {
            let fields = fields.iter().map(|(name, kind)| match form {
                Avro::Optional => format!(r#"{{"name": "{name}", "type": ["null", {kind}]}}"#),
                _ => format!(r#"{{"name": "{name}", "type": {kind}}}"#),
            });
            let fields = fields.collect::<Vec<_>>().join(",");
            format!(r#"{{"type": "record", "name": "{name}", "fields": [{fields}]}}"#)
        };
        let amount = match form {
            Avro::Double => r#""double""#,
            _ => r#"{"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}"#,
        };
        let text = r#""string""#;
        let fields = [
            ("id", r#""long""#),
            ("shop", text),
            ("amount", amount),
            ("currency", text),
            (
                "ts",
                r#"{"type": "long", "logicalType": "timestamp-millis"}"#,
            ),
            ("page", text),
            ("agent", text),
            ("geo", &record("Geo", &[("country", text), ("city", text)])),
            ("ok", r#""boolean""#),
        ];
        add(form as i32, SchemaType::Avro, record("Event", &fields));
    }
}

pub fn avro(event: &Event, form: Avro) -> Vec<u8> {
    let long = |number: i64| {
        let mut out = Vec::new();
        put_signed(&mut out, number);
        out
    };
    let sized = |bytes: &[u8]| [&long(bytes.len() as i64), bytes].concat();
    let branch = if form == Avro::Optional {
        long(1)
    } else {
        Vec::new()
    };
    [
        vec![0, 0, 0, 0, form as u8],
        long(event.number as i64),
        sized(event.shop().as_bytes()),
        match form {
            Avro::Double => (event.cents() as f64 / 100.0).to_le_bytes().to_vec(),
            _ => sized(&event.cents().to_be_bytes()[5..]),
        },
        sized(b"EUR"),
        long(event.time_ms),
        sized(event.page().as_bytes()),
        sized(AGENT.as_bytes()),
        [Vec::new(), sized(b"NL"), sized(b"Utrecht")].join(&branch[..]),
        vec![1],
    ]
    .join(&branch[..])
}

pub fn protobuf(event: &Event) -> Vec<u8> {
    let varint = |field: u8, number: u64| {
        let mut out = vec![field << 3];
        put_unsigned(&mut out, number);
        out
    };
    let sized = |field: u8, bytes: &[u8]| {
        let mut out = vec![field << 3 | 2];
        put_bytes(&mut out, bytes);
        out
    };
    [
        vec![0, 0, 0, 0, PROTOBUF_ID, 0],
        varint(1, event.number as u64),
        sized(2, event.shop().as_bytes()),
        sized(
            3,
            &[sized(1, &event.cents().to_be_bytes()[5..]), varint(3, 2)].concat(),
        ),
        sized(4, b"EUR"),
        varint(5, event.time_ms as u64),
        sized(6, event.page().as_bytes()),
        sized(7, AGENT.as_bytes()),
        sized(8, &[sized(1, b"NL"), sized(2, b"Utrecht")].concat()),
        varint(9, 1),
    ]
    .concat()
}

pub fn csv(event: &Event) -> Vec<u8> {
    let (number, shop, time, page) = (event.number, event.shop(), event.time_ms, event.page());
    let (whole, cents) = (event.cents() / 100, event.cents() % 100);
    format!("{number},{shop},{whole}.{cents:02},EUR,{time},{page},{AGENT},NL,Utrecht,true").into()
}

impl Event {
    fn shop(&self) -> String {
        format!("u-{}", self.group)
    }

    fn cents(&self) -> u64 {
        self.hash % 500 * 100 + self.hash % 100
    }

    fn page(&self) -> String {
        format!("/shop/items/{}", self.hash % 10_000)
    }
}
