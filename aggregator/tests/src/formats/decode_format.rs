//! Tests of the formats beside JSON.

use proptest::prelude::*;
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, Value as Proto};
use streamgauge_catalog::check;
use streamgauge_common::codec::put_signed;
use streamgauge_formats::decode::cell::Cell;
use streamgauge_formats::decode::columns::{ColumnDecoder, Wanted};
use streamgauge_formats::decode::csv::CSV_HEADER_IN_ANOTHER_ORDER;
use streamgauge_formats::decode::decoder::Decoder;
use streamgauge_formats::decode::schemas::{Schemas, WriterSchema};
use streamgauge_formats::decode::{DecodeError, Field, Projection, RecordInput, Row};
use streamgauge_formats::format::Format;
use streamgauge_formats::schema::{SchemaText, SchemaType};
use streamgauge_logical_plan::expression::{Expression, compile};

/// Expressions over an input whose schemas have the ids 1, 2 and so on.
pub(super) struct Probe {
    format: Format,
    schemas: Schemas,
    decoder: Decoder,
    expressions: Vec<Expression>,
}

pub(super) fn declaration(format: &str) -> String {
    format!(
        "topic: t\nfrom: {{ topic: s, format: {format} }}\ntime: record\n\
         window: {{ tumbling: 1m }}\naggregate: {{ n: count(*) }}\n"
    )
}

impl Probe {
    pub fn new(format: &str, texts: &[&str], expressions: &str) -> Probe {
        let format = check::compile("t", declaration(format))
            .unwrap()
            .source
            .format;
        let schema_type = if format == Format::Avro {
            SchemaType::Avro
        } else {
            SchemaType::Protobuf
        };
        let schemas = Schemas::default();
        for (id, text) in (1..).zip(texts) {
            let text = SchemaText {
                is_of_other_records: false,
                versions: Vec::new(),
                schema_type,
                text: text.to_string(),
                references: Vec::new(),
            };
            schemas.insert(id, Ok(WriterSchema::parse(&text).unwrap()));
        }
        let mut projection = Projection::default();
        let expressions = expressions
            .split(", ")
            .map(|text| compile(text, &mut projection).unwrap())
            .collect();
        Probe {
            decoder: Decoder::new(&format, projection, &schemas),
            format,
            schemas,
            expressions,
        }
    }

    fn values(&self, row: &Row<'_>) -> String {
        let values = self
            .expressions
            .iter()
            .map(|expression| match expression.evaluate(row) {
                Ok(value) => value.to_json().replace('"', "'"),
                Err(error) => format!("({})", error.reason),
            });
        values.collect::<Vec<_>>().join(" ")
    }

    /// Reads the values through one row. Each must give what its JSON gives.
    fn read_all(&self, values: &[&[u8]]) -> Vec<String> {
        column_tests::check_columns(
            &self.format,
            self.decoder.projection(),
            &self.schemas,
            values,
        );
        let mut row = Row::new();
        let mut found = Vec::new();
        for value in values {
            if let Err(error) = self.decoder.decode(record(value), &mut row) {
                found.push(error.to_string());
                continue;
            }
            found.push(self.values(&row));
            if let Ok(json) = self.decoder.to_json_at(value, 0) {
                let mut of_json = Row::new();
                self.decoder
                    .projection()
                    .decode(record(json.as_bytes()), &mut of_json)
                    .unwrap();
                assert_eq!(self.values(&row), self.values(&of_json), "{json}");
            }
        }
        found
    }

    pub fn read(&self, value: &[u8]) -> String {
        self.read_all(&[value]).remove(0)
    }
}

fn record(value: &[u8]) -> RecordInput<'_> {
    RecordInput {
        value: Some(value),
        ..RecordInput::default()
    }
}

fn framed(id: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, id], payload].concat()
}

fn long(number: i64) -> Vec<u8> {
    let mut out = Vec::new();
    put_signed(&mut out, number);
    out
}

const UNFIT: &str = "the value does not fit its schema";

#[test]
fn each_avro_type_is_read_and_skipped() {
    let logical = |base: &str, name: &str| {
        let size = r#""name": "F", "size": 16, "precision": 9, "scale": 2"#;
        format!(r#"{{"type": "{base}", "logicalType": "{name}", {size}}}"#)
    };
    let time = "'2026-01-01T00:00:00.123Z'";
    let cases: &[(&str, &str, &[u8], &str)] = &[
        ("null", "", b"", "null"),
        ("boolean", "", b"\x01", "true"),
        ("int", "", b"\x7f", "-64"),
        ("long", "", &long(i64::MIN), "-9223372036854775808"),
        ("float", "", &1.5f32.to_le_bytes(), "1.5"),
        ("double", "", &0.1f64.to_le_bytes(), "0.1"),
        ("string", "", b"\x06foo", "'foo'"),
        ("bytes", "", b"\x02\xff", "'/w=='"),
        ("bytes", "decimal", b"\x04\xfb\x2e", "-12.34"),
        ("fixed", "decimal", &1234i128.to_be_bytes(), "12.34"),
        (
            "fixed",
            "decimal",
            &i128::MAX.to_be_bytes(),
            "(the number needs more than 38 digits)",
        ),
        ("bytes", "big-decimal", b"\x06\x02\x07\x03", "700"),
        (
            "fixed",
            "uuid",
            &255u128.to_be_bytes(),
            "'00000000-0000-0000-0000-0000000000ff'",
        ),
        ("int", "date", b"\x01", "'1969-12-31'"),
        (
            "long",
            "time-micros",
            &long(3_723_004_999),
            "'01:02:03.004999'",
        ),
        ("long", "timestamp-millis", &long(1_767_225_600_123), time),
        (
            "long",
            "local-timestamp-micros",
            &long(1_767_225_600_123_999),
            "'2026-01-01T00:00:00.123999'",
        ),
        (
            "long",
            "timestamp-nanos",
            &long(1_767_225_600_123_999_999),
            "'2026-01-01T00:00:00.123999999Z'",
        ),
    ];
    for (base, name, payload, expected) in cases {
        let (schema, value) = (logical(base, name), framed(1, payload));
        assert_eq!(
            Probe::new("avro", &[&schema], "value").read(&value),
            *expected
        );
        if *base != "null" {
            for (union, present) in [
                (format!("\"null\", {schema}"), 2),
                (format!("{schema}, \"null\""), 0),
            ] {
                let fields = format!(r#"[{{"name": "a", "type": [{union}]}}]"#);
                let schema = format!(r#"{{"type": "record", "name": "R", "fields": {fields}}}"#);
                let value = framed(1, &[&[present], *payload].concat());
                let values = [&value[..], &framed(1, &[2 - present]), &framed(1, &[4])];
                assert_eq!(
                    Probe::new("avro", &[&schema], "a").read_all(&values),
                    [expected, "null", UNFIT]
                );
            }
        }
        let skipping = Probe::new("avro", &[&schema], "other");
        assert_eq!(
            skipping.read_all(&[&value, &[&value[..], &[0]].concat()]),
            ["null", UNFIT]
        );
    }
}

const TREE: &str = r#"{"type": "record", "name": "Tree", "fields": [
    {"name": "kind", "type": {"type": "enum", "name": "Kind", "symbols": ["OAK", "ELM"]}},
    {"name": "sizes", "type": {"type": "array", "items": ["null", "int"]}},
    {"name": "tags", "type": {"type": "map", "values": ["null", "string"]}},
    {"name": "next", "type": ["null", "Tree", "long"]}]}"#;
const TREE_PATHS: &str = "kind, sizes[2], sizes[3], tags['a'], next.kind, next.next IS NULL";
/// The second block of `sizes` has a negative count and a size.
const TREE_VALUE: &[u8] =
    b"\x02\x02\x00\x01\x04\x02\x0e\x00\x02\x02a\x02\x02x\x00\x02\0\0\0\x04\x02";

#[test]
fn paths_lead_through_avro_records_arrays_maps_and_unions() {
    let probe = Probe::new("avro", &[TREE], TREE_PATHS);
    let found = probe.read_all(&[&framed(1, TREE_VALUE), &framed(1, &[0; 4])]);
    assert_eq!(
        found,
        [
            "'ELM' 7 null 'x' 'OAK' false",
            "'OAK' null null null null true"
        ]
    );
    let found = Probe::new("avro", &[TREE], "next.next.kind, sizes.a").read(&framed(1, TREE_VALUE));
    assert_eq!(found, "null (the path leads through an array)");
}

#[test]
fn each_avro_record_is_read_with_its_own_schema() {
    let old = r#"{"type": "record", "name": "R", "fields": [{"name": "sum", "type": "int"}]}"#;
    let new = r#"{"type": "record", "name": "R", "fields": [{"name": "shop", "type": "string"},
                  {"name": "amount", "aliases": ["sum"], "type": "long"}]}"#;
    let probe = Probe::new("avro", &[old, new], "shop, sum, amount");
    let values = [framed(2, b"\x02a\x04"), framed(1, b"\x06"), framed(3, b"")];
    let mut row = Row::new();
    let found = values.each_ref().map(|value| {
        probe
            .decoder
            .decode(record(value), &mut row)
            .map(|()| probe.values(&row))
    });
    let missing = Err(DecodeError::NeedsSchema { id: 3 });
    assert_eq!(
        found,
        [Ok("'a' 2 2".into()), Ok("null 3 null".into()), missing]
    );
    assert_eq!(
        probe.read(b"{\"a\":1}"),
        "the value does not begin with a schema id"
    );
}

#[test]
fn a_few_bytes_of_avro_cannot_cause_endless_work() {
    let endless = r#"{"type": "record", "name": "R", "fields": [{"name": "r", "type": "R"}]}"#;
    let nulls = r#"{"type": "array", "items": "null"}"#;
    let mut doubling = r#"{"type": "record", "name": "R0", "fields": []}"#.to_owned();
    for level in 0..40 {
        doubling = format!(
            r#"{{"type": "record", "name": "R{}", "fields": [
                {{"name": "a", "type": {doubling}}}, {{"name": "b", "type": "R{level}"}}]}}"#,
            level + 1
        );
    }
    let probe = Probe::new("avro", &[endless, nulls, &doubling], "r.r");
    for value in [framed(1, b""), framed(2, &long(i64::MAX)), framed(3, b"")] {
        assert_eq!(probe.read(&value), UNFIT);
        assert!(probe.decoder.to_json(&value).is_err());
    }
}

const ORDER: &str = "syntax = 'proto3';
    import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
    import 'confluent/type/decimal.proto';
    message Order {
        string shop = 1; optional int32 count = 2; repeated sint32 sizes = 3; Order next = 4;
        map<string, int32> tags = 5; oneof pay { string card = 6; Order gift = 7; }
        enum State { NEW = 0; PAID = 1; } State state = 8; google.protobuf.Timestamp at = 9;
        google.protobuf.Int32Value tip = 10; confluent.type.Decimal amount = 11;
        repeated Order parts = 12; message Line { int32 shop = 1; }
    }";

#[test]
fn protobuf_follows_the_rules_of_presence_and_merging() {
    let cases: &[(&str, &[u8], &str)] = &[
        (
            "shop, count, state, next.shop, tip, sizes IS NULL",
            b"",
            "'' null 'NEW' null null false",
        ),
        (
            "count, state, next.shop, tip",
            b"\x10\0\x40\x01\x22\0\x52\0",
            "0 'PAID' '' 0",
        ),
        ("shop, state", b"\x0a\x01a\x0a\x01b\x40\x09", "'b' '9'"),
        (
            "sizes[2], sizes[3], sizes[4]",
            b"\x1a\x02\x02\x03\x10\0\x18\x06",
            "-2 3 null",
        ),
        (
            "next.shop, next.count",
            b"\x22\x03\x0a\x01a\x22\x02\x10\x05",
            "'a' 5",
        ),
        (
            "tags.a, tags.b, tags.c",
            b"\x2a\x05\x10\x07\x0a\x01a\x2a\x03\x0a\x01b",
            "7 0 null",
        ),
        ("card", b"\x32\x01c\x3a\0", "null"),
        (
            "parts[1].shop, parts[2].shop",
            b"\x62\0\x62\x03\x0a\x01a",
            "'' 'a'",
        ),
        (
            "\"at\"",
            b"\x4a\x06\x08\x3c\x10\xc0\x84\x3d",
            "'1970-01-01T00:01:00.001Z'",
        ),
        ("amount", b"\x5a\x06\x0a\x02\xfb\x2e\x18\x02", "-12.34"),
        // An unknown group, with a field 1 of its own.
        ("shop", b"\x7b\x08\x01\x7c\x0a\x01a", "'a'"),
        ("shop", b"\x0a\x05a", UNFIT),
        ("shop", b"\x08\x01", UNFIT),
    ];
    for (expressions, message, expected) in cases {
        let value = framed(1, &[&[0], *message].concat());
        let found = Probe::new("protobuf", &[ORDER], expressions).read_all(&[&value, &value]);
        assert_eq!(found, [*expected; 2], "{expressions}");
    }
}

#[test]
fn a_protobuf_value_names_its_message() {
    let values = [
        &b"\x04\0\x02\x08\x07"[..],
        b"\x04\0\0\x08\x07",
        b"\x02\0",
        b"\x02\x02",
    ];
    let values = values.map(|payload| framed(1, payload));
    let found =
        Probe::new("protobuf", &[ORDER], "shop").read_all(&values.each_ref().map(Vec::as_slice));
    assert_eq!(found, ["7", "7", "''", UNFIT]);
}

#[test]
fn csv_has_quotes_types_and_a_fixed_number_of_columns() {
    let probe = Probe::new(
        "{ csv: [a, unread, n: number, b: boolean], delimiter: ; }",
        &[],
        "a, n, b",
    );
    for (line, expected) in [
        ("007;x; 1.50 ;TRUE\r\n", "'007' 1.5 true"),
        (";;;", "null null null"),
        ("\"\";\";\n\";\"-2\";false", "'' -2 false"),
        ("\"é\"\";\";;;", "'é\\';' null null"),
        ("a;b;1", "CSV: the line has too few columns"),
        ("a;b;1;true;", "CSV: the line has too many columns"),
        ("a;b;n;true", "CSV: a cell of the column 'n' is no number"),
        (
            "\"a;b;1;true",
            "CSV: a quote or a line break is out of place",
        ),
        (";;;\n;;;", "CSV: a quote or a line break is out of place"),
    ] {
        assert_eq!(probe.read(line.as_bytes()), expected, "{line}");
    }
}

#[test]
fn csv_is_read_as_spreadsheets_and_people_save_it() {
    let format = "{ csv: [shop.name, city_name, fare: number, paid: boolean] }";
    let probe = Probe::new(format, &[], "shop.name, fare, paid");
    let no_data = "the value is a header line, a comment or a blank line";
    for (line, expected) in [
        (
            &b"\xef\xbb\xbf amber ,K\xf6ln,\t1.5 , Yes\r"[..],
            "'amber' 1.5 true",
        ),
        (b" \" a \" , \"b,c\" , \"2\",0", "' a ' 2 false"),
        (b"a,,.5,", "'a' 0.5 null"),
        ("a\u{a0},,\u{a0}−2,".as_bytes(), "'a' -2 null"),
        (
            b"id,shop.name,city_name,fare,paid",
            "CSV: the line has too many columns",
        ),
        (b"a,,5.,", "'a' 5 null"),
        (b"  ,,  ,", "null null null"),
        (b"shop.name,city_name,fare,paid", no_data),
        (
            b"\xef\xbb\xbf\"Shop.Name\", City Name,FARE,Paid\r\n",
            no_data,
        ),
        (b"", no_data),
        (b" \r", no_data),
        (b"sep=,", no_data),
        (
            b"K\xf6ln,,1,t",
            "CSV: a cell of the column 'shop.name' is no text in UTF-8",
        ),
        (
            b"a,b,\"1,5\",t",
            "CSV: a cell of the column 'fare' is no number",
        ),
        (
            b"a;b;1,5;t",
            "CSV: the line has another delimiter than the declared one",
        ),
        (
            b"fare,city_name,shop.name,paid",
            "CSV: the header line has the columns in another order",
        ),
    ] {
        assert_eq!(probe.read(line), expected, "{}", line.escape_ascii());
    }
    let tabs = Probe::new(r#"{ csv: [a, b, c], delimiter: "\t" }"#, &[], "a, b, c");
    assert_eq!(tabs.read(b"\t\t x"), "null null 'x'");
    let mut row = Row::new();
    row.bad_values_are_null = true;
    probe
        .decoder
        .decode(record(b"a,b,n/a,maybe"), &mut row)
        .unwrap();
    assert_eq!(
        (probe.values(&row), row.bad_values.get()),
        ("'a' null null".into(), 2)
    );
}

#[test]
fn csv_skips_comments_but_not_rows_that_begin_with_a_hash() {
    let no_data = "the value is a header line, a comment or a blank line";
    let reordered = CSV_HEADER_IN_ANOTHER_ORDER;
    for (delimiter, line, expected) in [
        (",", "# exported on Monday", no_data),
        (",", "# one, two", no_data),
        (",", "# cs(Host),Size", no_data),
        (",", "#ff0000,3", "'#ff0000' 3"),
        (",", "# 12,3", "'# 12' 3"),
        (",", "#12", "CSV: the line has too few columns"),
        (
            ",",
            "#a\nb,1",
            "CSV: a quote or a line break is out of place",
        ),
        ("|", "\"a\r\n#b\"|-", r"'a\r\n#b' null"),
        (" ", "#Version: 1.0", no_data),
        (" ", "#Fields: cs(Host) size", no_data),
        (" ", "#Fields: size cs(Host)", reordered),
        (r"\t", "#Fields: cs-host size", no_data),
        (r"\t", "#fields\tcs.host\tsize", no_data),
        (r"\t", "#open\t5", "'#open' 5"),
    ] {
        let format = format!("{{ csv: [cs_host, size: number], delimiter: \"{delimiter}\" }}");
        let probe = Probe::new(&format, &[], "cs_host, size");
        assert_eq!(probe.read(line.as_bytes()), expected, "{line}");
    }
}

#[test]
fn csv_skips_columns_only_as_declared() {
    let no_data = "the value is a header line, a comment or a blank line";
    let reordered = CSV_HEADER_IN_ANOTHER_ORDER;
    let (counted, open) = ("skip: 2, event, skip: 1", "skip: 1, n: number, skip: rest");
    for (columns, line, expected) in [
        (counted, "a,\"b,c\",view,1", "'view'"),
        (counted, "app,id,Event,size", no_data),
        (counted, "web,7,event,x", "'event'"),
        (counted, "app,event,id,size", reordered),
        (counted, "web,event,view,1", "'view'"),
        (
            counted,
            "a,b,c,view,1",
            "CSV: the line has too many columns",
        ),
        (open, "a,1", "1"),
        (open, "a,1,\"b\nc\",d", "1"),
        (
            open,
            "a,1,b\nc,2",
            "CSV: a quote or a line break is out of place",
        ),
        (open, "a", "CSV: the line has too few columns"),
        (open, "id,n,more", no_data),
        (open, "id,more,n", reordered),
        (open, "#Remark: a,1", no_data),
        ("skip: number", "5", "5"),
    ] {
        let name = ["event", "n:", "skip"]
            .into_iter()
            .find(|it| columns.contains(it));
        let name = name.unwrap().trim_end_matches(':');
        let probe = Probe::new(&format!("{{ csv: [{columns}] }}"), &[], name);
        assert_eq!(probe.read(line.as_bytes()), expected, "{line}");
    }
}

fn envelope(fields: &str, payload: &str) -> String {
    format!(r#"{{"schema":{{"type":"struct","fields":[{fields}]}},"payload":{payload}}}"#)
}

#[test]
fn connect_json_has_decimals_and_times_by_its_schema() {
    let (connect, debezium) = ("org.apache.kafka.connect.data", "io.debezium");
    for (package, name, value, expected) in [
        (connect, "Decimal", r#""B8Y=""#, "19.9"),
        (connect, "Decimal", r#""\/w==""#, "-0.01"),
        (connect, "Decimal", "19.90", "19.9"),
        (connect, "Decimal", "null", "null"),
        (connect, "Decimal", r#""?""#, "'?'"),
        (
            debezium,
            "data.VariableScaleDecimal",
            r#"{"scale":3,"value":"B8Y="}"#,
            "1.99",
        ),
        (connect, "Date", "20454", "'2026-01-01'"),
        (debezium, "time.Date", "-1", "'1969-12-31'"),
        (connect, "Time", "43201000", "'12:00:01.000'"),
        (
            debezium,
            "time.MicroTime",
            "43201000999",
            "'12:00:01.000999'",
        ),
        (
            debezium,
            "time.NanoTime",
            "43201000000020",
            "'12:00:01.000000020'",
        ),
        (debezium, "time.Date", "2146033979", "'infinity'"),
        (debezium, "time.Date", "-2147472691", "'-infinity'"),
        (
            debezium,
            "time.Timestamp",
            "9223372036825200000",
            "'infinity'",
        ),
        (connect, "Timestamp", "-9223372036832400000", "'-infinity'"),
        (
            debezium,
            "time.MicroTimestamp",
            "9223372036854775807",
            "'infinity'",
        ),
        (
            debezium,
            "time.MicroTimestamp",
            "-9223372036854775808",
            "'-infinity'",
        ),
        (
            debezium,
            "time.MicroTimestamp",
            "-1",
            "'1969-12-31T23:59:59.999999'",
        ),
        (
            debezium,
            "time.NanoTime",
            "43201002000000",
            "'12:00:01.002'",
        ),
        (
            connect,
            "Timestamp",
            "1767268801000",
            "'2026-01-01T12:00:01.000Z'",
        ),
        (
            debezium,
            "time.Timestamp",
            "1767268801000",
            "'2026-01-01T12:00:01.000'",
        ),
        (
            debezium,
            "time.MicroTimestamp",
            "1767268801002999",
            "'2026-01-01T12:00:01.002999'",
        ),
        (
            debezium,
            "time.NanoTimestamp",
            "1767268801002000000",
            "'2026-01-01T12:00:01.002'",
        ),
        (
            debezium,
            "time.ZonedTimestamp",
            r#""2026-01-01T12:00:01Z""#,
            "'2026-01-01T12:00:01Z'",
        ),
    ] {
        let kind = format!(r#""name":"{package}.{name}","parameters":{{"scale":"2"}}"#);
        let fields = format!(
            r#"{{"type":"struct","field":"after","fields":[{{{kind},"field":"a"}}]}},
               {{"type":"array","field":"list","items":{{{kind}}}}},
               {{"type":"map","field":"map","values":{{{kind}}}}}"#
        );
        let payload =
            format!(r#"{{"after":{{"a":{value}}},"list":[{value}],"map":{{"k":{value}}}}}"#);
        let probe = Probe::new(
            "connect_json",
            &[],
            "after.a, payload.after.a, list[1], map.k",
        );
        // The second time, the schema is known.
        for _ in 0..2 {
            let found = probe.read(envelope(&fields, &payload).as_bytes());
            assert_eq!(found, [expected; 4].join(" "), "{name}");
        }
    }
}

#[test]
fn connect_json_takes_values_without_an_envelope_and_skips_tombstones() {
    let probe = Probe::new("connect_json", &[], "a, payload.a");
    let no_data = "the value is a header line, a comment or a blank line";
    for (value, expected) in [
        (r#"{"a":1}"#, "1 1"),
        (r#"{ "payload": {"a":1}, "schema": null }"#, "1 1"),
        (&envelope("", r#"{"a":1,"payload":{"a":2}}"#), "1 2"),
        (&envelope("", "{}"), "null null"),
        (&envelope("", "null"), no_data),
        (r#"{"schema":null,"payload":null}"#, no_data),
        (
            &envelope(r#"{"name":"org.apache.kafka.connect.data.Decimal"}"#, "{}"),
            "the value's schema cannot be parsed",
        ),
    ] {
        assert_eq!(probe.read(value.as_bytes()), expected, "{value}");
    }
    let cut = envelope("", r#"{"a":1"#);
    assert!(
        probe
            .read(cut.as_bytes())
            .starts_with("the value is not JSON")
    );
    let tombstone = probe
        .decoder
        .decode(RecordInput::default(), &mut Row::new());
    assert_eq!(tombstone, Err(DecodeError::NoData));
    let key = Probe::new("connect_json", &[], "value");
    assert_eq!(key.read(br#"{"schema":{"type":"int32"},"payload":7}"#), "7");
}

#[test]
fn nested_messages_after_a_map_are_counted_as_their_schema_was_registered() {
    use base64::Engine;
    let text = "syntax = 'proto3'; message Event { map<string, string> tags = 1;
        message Refund { int32 amount = 2; } message Sale { int32 amount = 1; } }";
    let file = streamgauge_formats::schema::protobuf::parse(text, &[]).unwrap();
    let descriptor = base64::prelude::BASE64_STANDARD.encode(file.encode_to_vec());
    let spelled_out = text.replace(
        "map<string, string> tags = 1;",
        "repeated TagsEntry tags = 1;
         message TagsEntry { option map_entry = true; string key = 1; string value = 2; }",
    );
    let probe = Probe::new("protobuf", &[text, &descriptor, &spelled_out], "amount");
    let read = |id, position: u8| probe.read(&framed(id, &[4, 0, position * 2, 8, 100, 16, 7]));
    assert_eq!([read(1, 0), read(1, 1)], ["7", "100"]);
    assert_eq!([read(2, 1), read(2, 2)], ["7", "100"]);
    assert_eq!([read(3, 1), read(3, 2)], ["7", "100"]);
}

#[test]
fn plain_values_are_read_as_kafka_writes_them() {
    let cases: &[(&str, &[u8], &str)] = &[
        ("text", b"{up", "'{up'"),
        ("long", &(-5i64).to_be_bytes(), "-5"),
        ("integer", &(-5i32).to_be_bytes(), "-5"),
        ("double", &2.5f64.to_be_bytes(), "2.5"),
        ("json", b"\xef\xbb\xbf{\"value\":1}\r", "1"),
        (
            "json",
            b" \r",
            "the value is a header line, a comment or a blank line",
        ),
        ("long", b"5", "the value is not 8 bytes long"),
        ("json_schema", &framed(9, b"{\"value\":1}"), "1"),
        (
            "json",
            &framed(9, b"{}"),
            "the value is not JSON, and seems to begin with a schema id",
        ),
    ];
    for (format, value, expected) in cases {
        assert_eq!(Probe::new(format, &[], "value").read(value), *expected);
    }
}

#[test]
fn errors_in_a_format_are_named() {
    for (format, expected) in [
        ("csv", "csv needs its columns"),
        ("{ csv: [x, x] }", "'x' is named twice"),
        (
            "{ csv: [x: int] }",
            "from.format.csv.x: 'int' is not one of text, number, boolean",
        ),
        ("{ csv: [x], delimiter: ab }", "must be one ASCII character"),
        ("{ csv: [a, b] }", "has no field 'x', only a, b"),
        ("long", "has no field 'x', only value"),
        ("{ csv: [a, x-y] }", "with a hyphen, as in \"x-y\""),
        ("text", "as in regexp_extract(value, "),
        ("cri", "read what is inside message"),
    ] {
        let error = check::compile("t", &(declaration(format) + "group_by: [x]")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn damaged_values_are_refused_or_read_like_their_json(
        changes in prop::collection::vec((0usize..1000, prop_oneof![0u8..8, any::<u8>()]), 100),
    ) {
        let order = b"\0\x0a\x01a\x1a\x02\x02\x03\x22\x02\x10\x05\x2a\x05\x10\x07\x0a\x01a\x3a\0";
        let paths = "shop, sizes[2], next.count, tags.a, card, gift.shop, parts[1].count, tip";
        for (probe, payload) in [
            (Probe::new("avro", &[TREE], TREE_PATHS), TREE_VALUE),
            (Probe::new("protobuf", &[ORDER], paths), order),
        ] {
            let mut values = vec![framed(1, payload); 70];
            for (number, (at, byte)) in changes.iter().enumerate() {
                values[number % 70][5 + at % payload.len()] = *byte;
            }
            probe.read_all(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
    }

    #[test]
    fn protobuf_integers_are_read_as_another_library_writes_them(bits in any::<u64>(), shift in 0u32..64) {
        let bits = bits >> shift;
        for (kinds, value, expected) in [
            ("int32 sint32 sfixed32", Proto::I32(bits as i32), i128::from(bits as i32)),
            ("int64 sint64 sfixed64", Proto::I64(!bits as i64), i128::from(!bits as i64)),
            ("uint32 fixed32", Proto::U32(bits as u32), i128::from(bits as u32)),
            ("uint64 fixed64", Proto::U64(!bits), i128::from(!bits)),
        ] {
            for kind in kinds.split(' ') {
                let fields = format!("{kind} a = 1; repeated {kind} b = 2000;");
                let text = format!("syntax = 'proto3'; message M {{ {fields} }}");
                let file = streamgauge_formats::schema::protobuf::parse(&text, &[]).unwrap();
                let mut message = DynamicMessage::new(file.messages().next().unwrap());
                message.set_field_by_name("a", value.clone());
                message.set_field_by_name("b", Proto::List(vec![value.clone(); 2]));
                let value = framed(1, &[vec![0], message.encode_to_vec()].concat());
                let found = Probe::new("protobuf", &[&text], "a, b[2]").read(&value);
                prop_assert_eq!(found, format!("{expected} {expected}"));
            }
        }
    }
}

#[path = "../../../formats/src/decode/column_tests.rs"]
mod column_tests;
