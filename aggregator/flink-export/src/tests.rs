//! Names, types and refusals. `tests/flink` runs exports in Apache Flink.

use streamgauge_catalog::documents::parse_declarations;

use super::*;

fn export(fields: &str) -> Result<String, String> {
    let text = format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{fields}");
    let job = parse_declarations(&text, "f").unwrap().remove(0);
    let options = ExportOptions {
        types: [("id".into(), "BIGINT".into())].into(),
        ..ExportOptions::default()
    };
    to_flink(&job, &options).map(|export| export.to_string())
}

#[test]
fn fields_are_quoted_and_typed_by_their_use() {
    let sql = export("where: a = b and b = 'it''s' and c.ok and \"x`y\" > 1\nselect: [user, id]")
        .unwrap();
    for part in [
        "`a` STRING",
        "'it''s'",
        "`c` ROW<`ok` BOOLEAN>",
        "`x``y` DECIMAL",
        "`id` BIGINT",
        "types: user STRING, x`y",
    ] {
        assert!(sql.contains(part), "{part} in {sql}");
    }
}

#[test]
fn functions_for_logs_and_json_get_flinks_names() {
    for (expression, part) in [
        ("m ILIKE 'Err%'", "LOWER(`m$2`) LIKE 'err%'"),
        ("regexp_like(m, 'a+')", "REGEXP(`m$2`, 'a+')"),
        ("if(ok, 1, 2) = 1", "CASE WHEN `ok$2` THEN 1 ELSE 2 END"),
        ("cardinality(items) > 1", "`items` ARRAY<STRING>"),
        ("json_query(m, '$.a') = '[]'", "JSON_QUERY(`m$2`, '$.a')"),
        (
            "json_value(m, '$.a') > 1",
            "TRY_CAST(JSON_VALUE(`m$2`, '$.a') AS DECIMAL",
        ),
        (
            "json_value(m, '$.a' RETURNING INT) > 1",
            "CAST(JSON_VALUE(`m$2`, '$.a') AS BIGINT)",
        ),
        (
            "at > TIMESTAMP '2026-03-02 10:01:00'",
            "> '2026-03-02T10:01:00.000Z'",
        ),
    ] {
        let sql = export(&format!("where: {expression}\nselect: [id]")).unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
    let sql = export("aggregate: { n: count_if(ok) }\nwindow: { tumbling: 1m }").unwrap();
    assert!(sql.contains("CASE WHEN `ok$1` THEN 1 END"), "{sql}");
}

#[test]
fn each_side_of_a_join_has_its_own_time() {
    for within in ["{ after: 1m }", "1m"] {
        let sql = export(&format!(
            "join: [{{ topic: p, on: id = p.id, within: {within} }}]\n\
             where: p._time > 0\nselect: [wait: p._time - _time]"
        ))
        .unwrap();
        for side in ["s", "p"] {
            let part = format!("UNIX_TIMESTAMP(DATE_FORMAT(`{side}`.`$time`");
            assert!(sql.contains(&part), "{part} in {sql}");
        }
    }
}

fn export_where(condition: &str) -> Result<String, String> {
    export(&format!("where: |\n  {condition}\nselect: [id]"))
}

#[test]
fn every_example_is_exported_or_refused_by_name() {
    for function in streamgauge_logical_plan::expression::scalar_function_reference() {
        let exported = export(&format!("select:\n  - x: |\n      {}", function.example));
        match (exported, function.is_exported) {
            (Ok(_), true) => {}
            (Err(reason), false) if reason.ends_with("is not exported") => {}
            (other, _) => panic!("{}: {other:?}", function.example),
        }
    }
}

#[test]
fn calls_are_spelled_as_their_entries_say() {
    for (condition, part) in [
        ("position('{1}' IN m) = 1", "POSITION('{1}' IN `m$2`)"),
        ("TRIM(LEADING FROM m) = 'a'", "LTRIM(`m$2`, ' ')"),
        ("m SIMILAR TO 'a.%'", r"REGEXP(`m$2`, '\A(?s:a\..*)\z')"),
        ("left(m, id) = 'a'", "LEFT(`m$2`, CAST(`id$2` AS INT))"),
        (
            "array_contains(map_keys(m), 'a')",
            "`m` MAP<STRING, STRING>",
        ),
        (
            "json_object('a' VALUE id, 'b' VALUE m ABSENT ON NULL) = ''",
            "JSON_OBJECT('a' VALUE `id$2`, 'b' VALUE `m$2` ABSENT ON NULL)",
        ),
        (
            "id - INTERVAL '120' MINUTE > '2026-03-02'",
            "(TIMESTAMPADD(HOUR, -2, CAST(TO_TIMESTAMP_LTZ(CASE \
             WHEN `id$2` >= 315532800 AND `id$2` < 7258118400 THEN CAST(`id$2` * 1000 AS BIGINT) \
             WHEN `id$2` >= 315532800000000 AND `id$2` < 7258118400000000 \
             THEN CAST(`id$2` / 1000 AS BIGINT) \
             WHEN `id$2` >= 315532800000000000 AND `id$2` < 7258118400000000000 \
             THEN CAST(`id$2` / 1000000 AS BIGINT) ELSE CAST(`id$2` AS BIGINT) END, 3) AS \
             TIMESTAMP(3))) > TIMESTAMP '2026-03-02 00:00:00.000')",
        ),
    ] {
        let sql = export_where(condition).unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
}

#[test]
fn times_that_flink_would_read_otherwise_are_refused() {
    let export = |fields: &str| {
        let text =
            format!("topic: t\nfrom: {{ topic: s }}\ntime: {{ field: t, unit: s }}\n{fields}");
        let job = parse_declarations(&text, "f").unwrap().remove(0);
        to_flink(&job, &ExportOptions::default()).map(|export| export.to_string())
    };
    let sql = export("select: [h: hour(t)]").unwrap();
    assert!(
        sql.contains(
            "HOUR(CAST(TO_TIMESTAMP_LTZ(CAST(`t$1` * 1000 AS BIGINT), 3) AS TIMESTAMP(3)))"
        ),
        "{sql}"
    );
    for (fields, part) in [
        ("select: [d: 'timestampdiff(DAY, t, u)']", "time.unit ms"),
        (
            "select: [d: 'timestampdiff(millisecond, t, t)']",
            "MILLISECOND",
        ),
        (r#"select: [d: "to_date(u, 'yyyy-MM-dd Z')"]"#, "a zone"),
        (
            "aggregate: { n: count(*) }\nwindow: { tumbling: 1d, time_zone: Asia/Tokyo }\n\
             empty: zero",
            "without a time zone",
        ),
    ] {
        let reason = export(fields).unwrap_err();
        assert!(reason.contains(part), "{reason}");
    }
}

#[test]
fn texts_stay_texts() {
    for (condition, part) in [
        ("m LIKE 'it''''s'", "LIKE 'it''''s')"),
        (r"m LIKE 'a\''b'", r"LIKE 'a\''b')"),
        (r"m ILIKE 'A\''b' ESCAPE '!'", r"LIKE 'a\''b' ESCAPE '!')"),
        (r#"json_value(m, '$["a''''b"]') = 'x'"#, r#"'$["a''''b"]')"#),
        (r"regexp_like(m, 'a\''b')", r"'a\''b')"),
    ] {
        let sql = export_where(condition).unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
    let sql = export("where: \"`a\\rDROP TABLE t; --` > 1\"\nselect: [id]").unwrap();
    let (notes, _) = sql.split_once("SET 'table").unwrap();
    let mut lines = notes.split_terminator(['\n', '\r']);
    assert!(lines.all(|line| line.starts_with("--")), "{notes:?}");
}

#[test]
fn regular_expressions_are_translated_or_refused() {
    let exported =
        |pattern: &str| export_where(&format!("regexp_extract(m, '{pattern}', 1) = 'x'"));
    for (pattern, java) in [
        ("(?P<first_word>a+)(?<b>b)(?:c)", "(a+)(b)(?:c)"),
        ("([[:alpha:]_][^[:^digit:]])", "([[A-Za-z]_][^[^0-9]])"),
        (r"(\w+)", r"(?U)(\w+)"),
        ("(?i)(ü)", "(?U)(?i)(ü)"),
        (r"(\\w[](?P<a>]--)", r"(\\w[\](?P<a>]--)"),
    ] {
        let sql = exported(pattern).unwrap();
        assert!(sql.contains(&format!("'{java}'")), "{java} in {sql}");
    }
    for pattern in [r"(\<a)", "(?U)(a+)", "([a-z--c])", r"(\u{fc})"] {
        let reason = exported(pattern).unwrap_err();
        assert!(reason.contains("regular expression"), "{reason}");
    }
}

#[test]
fn aggregates_that_go_by_order_get_the_position_or_the_steps() {
    for (aggregate, parts) in [
        (
            "first_value(id)",
            &["SUBSTRING(MIN(`$0`), 45) AS BIGINT", "FROM 'offset'"],
        ),
        (
            "last_value(x)",
            &["SUBSTRING(MAX(`$0`), 45) AS STRING", "FROM 'partition'"],
        ),
        (
            "increase(x)",
            &["ROWS BETWEEN 1 PRECEDING", "-- increase, rate: "],
        ),
        ("rate(x)", &["NULLIF(SUM(`$ms0`), 0)", "`n` DOUBLE"]),
        (
            "increase(x)",
            &["SUM(`$step0`)", "OVER w <= 172800000 THEN"],
        ),
        (
            "listagg(x, '-')",
            &["ARRAY_SORT(ARRAY_AGG(", "IGNORE NULLS)), '-')"],
        ),
        ("array_agg(id, 3)", &["ARRAY_SLICE(", "`n` ARRAY<BIGINT>"]),
        ("json_objectagg(k VALUE id)", &["HEX(", "`n` STRING"]),
        ("collect(x)", &["COLLECT(`$0`)", "`n` MULTISET<STRING>"]),
    ] {
        let fields = format!("aggregate:\n  n: {aggregate}\nwindow: {{ tumbling: 1m }}");
        let sql = export(&fields).unwrap();
        for part in parts {
            assert!(sql.contains(part), "{part} in {sql}");
        }
    }
}

#[test]
fn aggregates_that_go_by_order_are_refused_where_flink_has_none() {
    let join = "join: [{ topic: o, on: s.k = o.k, within: same window }]";
    for (aggregate, join, part) in [
        (
            "increase(s.x)",
            join,
            "increase is not exported after a window join",
        ),
        (
            "increase(x, k)",
            "",
            "increase is not exported with a series",
        ),
        (
            "rate(x, start => t)",
            "",
            "rate is not exported with a series or a start",
        ),
        ("last_value(s.x)", join, "after a join of streams"),
        (
            "first_value(split(x, ','))",
            "",
            "for arrays, maps and bytes",
        ),
        (
            "cardinality(collect(x))",
            "",
            "collect is not exported as an operand",
        ),
    ] {
        let fields = format!("aggregate:\n  n: {aggregate}\nwindow: {{ tumbling: 1m }}\n{join}");
        let reason = export(&fields).unwrap_err();
        assert!(reason.contains(part), "{reason}");
    }
}

#[test]
fn a_window_join_has_its_bounds_whichever_side_is_missing() {
    let join = "join: [{ topic: o, on: s.k = o.k, within: same window, type: left }]";
    let sql = |fields: &str| export(&format!("{join}\nwindow: {{ tumbling: 1m }}\n{fields}"));
    let records = sql("select: [s.id]").unwrap();
    for part in ["COALESCE(`$window_end$", "AS `window_start`"] {
        assert!(records.contains(part), "{part} in {records}");
    }
    let counts = sql("group_by: [s.id]\naggregate: { n: count(*) }").unwrap();
    assert_eq!(counts.matches("TUMBLE(").count(), 2, "{counts}");
    assert!(counts.contains("'id;window_start;window_end'"), "{counts}");
}

#[test]
fn the_hash_of_a_number_is_that_of_its_text() {
    let sql = export_where("hash(id) = hash(m)").unwrap();
    let hashes = "SHA256(CAST(`id$2` AS STRING)) = SHA256(`m$2`)";
    assert!(sql.contains(hashes), "{sql}");
}

#[test]
fn what_flink_sql_cannot_say_is_refused_by_name() {
    let local = "topic: t\nfrom: { topic: s, unnest: items }\nselect: [a]\n\
                 time: { field: t, format: yyyyMMdd }";
    let job = parse_declarations(local, "f").unwrap().remove(0);
    let reason = to_flink(&job, &ExportOptions::default()).err().unwrap();
    assert!(reason.starts_with("from.unnest: ") && reason.contains("time: format"));
    let count = "aggregate: { n: count(*) }\nwindow: { tumbling: 1m }";
    for (fields, name) in [
        (
            format!("{count}\nallowed_lateness: 1m"),
            "allowed_lateness:",
        ),
        (count.replace("count(*)", "'top_k(x, 3)'"), "aggregate.n:"),
        (
            count.replace("count(", "histogram_increase("),
            "aggregate.n: the aggregate histogram_increase is not exported",
        ),
        (
            count.replace("tumbling:", "every: 7s, hopping:"),
            "window.every:",
        ),
        (
            format!("{count}\njoin: [{{ topic: o, on: k = o.k, within: 1m }}]"),
            "join:",
        ),
        (
            "select: [k]\npattern: { sequence: [a: x, not b: y], within: 1m, strict: true }".into(),
            "pattern.sequence.b:",
        ),
    ] {
        let reason = export(&fields).unwrap_err();
        assert!(reason.starts_with(name), "{reason}");
    }
}

fn export_from(format: &str, file: (&str, &str), fields: &str) -> Result<String, String> {
    let text = format!("topic: t\nfrom: {{ topic: s, format: {format} }}\n{fields}");
    let job = parse_declarations(&text, "f").unwrap().remove(0);
    let schema = SchemaFile {
        name: file.0.to_owned(),
        text: file.1.to_owned(),
        message: None,
    };
    let options = ExportOptions {
        schemas: BTreeMap::from_iter((!file.0.is_empty()).then(|| ("s".to_owned(), schema))),
        ..ExportOptions::default()
    };
    to_flink(&job, &options).map(|export| export.to_string())
}

const AVRO: (&str, &str) = (
    "s.avsc",
    r#"{"type":"record","name":"S","fields":[{"name":"n","type":["null","int"]},
        {"name":"either","type":["int","string"]}]}"#,
);

#[test]
fn formats_give_the_types_of_fields() {
    let proto = "syntax = 'proto3'; package a.b; message ShopV2X { repeated int32 n = 1; }";
    let several = format!("{proto} option java_multiple_files = true; option java_package = 'c';");
    for (format, file, part) in [
        ("avro", AVRO, "`n` INT,"),
        (
            "avro",
            AVRO,
            r#"{"name":"n","type":["null",{"type":"int"}]"#,
        ),
        ("protobuf", ("my-shop.proto", proto), "`n` ARRAY<INT>,"),
        ("protobuf", ("my-shop.proto", proto), "'a.b.MyShop$ShopV2X'"),
        ("protobuf", ("shop_v2x.proto", proto), "ShopV2XOuterClass$"),
        ("protobuf", ("shop.proto", &several), "'c.ShopV2X'"),
        (
            "{ csv: [z, n: number] }",
            ("", ""),
            "`z` STRING,\n  `n` STRING",
        ),
        (
            "{ csv: [z, n: number] }",
            ("", ""),
            "types: n DECIMAL(19, 6).",
        ),
    ] {
        let sql = export_from(format, file, "time: record\nselect: [n]").unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
    let sql = export_from("long", ("", ""), "time: record\nselect: [value]").unwrap();
    assert!(
        sql.contains("`value` BIGINT") && sql.contains("'raw'"),
        "{sql}"
    );
}

#[test]
fn a_schema_that_does_not_fit_is_refused_with_the_cause() {
    let select = |field: &str| format!("time: record\nselect: [{field}]");
    for (format, file, fields, part) in [
        ("avro", ("", ""), select("n"), "--schema s=FILE"),
        (
            "avro",
            ("s.avsc", "{"),
            select("n"),
            "from.format: s.avsc: ",
        ),
        (
            "avro",
            ("s.avsc", r#""int""#),
            select("n"),
            "only Avro records",
        ),
        (
            "avro",
            AVRO,
            select("m"),
            "'m' of 's': there is no such field",
        ),
        (
            "avro",
            AVRO,
            select("either"),
            "its Avro type is not exported",
        ),
        (
            "avro",
            AVRO,
            "time: { field: n }\nselect: [n]".into(),
            "time.unit",
        ),
        (
            "protobuf",
            ("s.proto", "syntax = 'proto3';"),
            select("n"),
            "no message",
        ),
        ("logfmt", ("", ""), select("n"), "line-based formats"),
        ("syslog", ("", ""), select("app"), "syslog is not"),
        (
            "{ regex: '(?<n>.)' }",
            ("", ""),
            select("n"),
            "regex is not",
        ),
        ("{ csv: [n, skip: 1] }", ("", ""), select("n"), "with skip"),
    ] {
        let reason = export_from(format, file, &fields).unwrap_err();
        assert!(reason.contains(part), "{reason}");
    }
}

#[test]
fn times_are_converted_as_in_the_job() {
    for (expression, part) in [
        (
            "coalesce(at, TIMESTAMP '2000-01-01 00:00:00')",
            "COALESCE(DATE_FORMAT(TRY_CAST(REPLACE(",
        ),
        (
            "cast(floor(at TO HOUR) AS STRING)",
            "TO HOUR) AS TIMESTAMP(3)) AS STRING)",
        ),
        (
            "cast(at AS DATE) + INTERVAL '1' DAY",
            "AS TIMESTAMP(3))) AS DATE) AS STRING)",
        ),
    ] {
        let sql = export(&format!("select:\n  - x: |\n      {expression}")).unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
}

#[test]
fn a_zone_gets_the_spelling_that_java_knows() {
    for (expression, part) in [
        (
            "date_trunc('day', at, 'asia/tokyo')",
            "THEN 'UTC' ELSE 'Asia/Tokyo'",
        ),
        (
            "convert_tz(at, 'utc', 'asia/tokyo')",
            "'UTC', 'Asia/Tokyo')",
        ),
        ("at AT TIME ZONE 'GMT+8'", "THEN 'GMT+8' ELSE 'UTC'"),
    ] {
        let sql = export(&format!("select:\n  - x: |\n      {expression}")).unwrap();
        assert!(sql.contains(part), "{part} in {sql}");
    }
}

#[test]
fn calls_that_repeat_their_arguments_are_refused_before_they_grow_too_long() {
    for call in [
        "date_trunc('hour', {}, 'Asia/Tokyo')",
        "({} AT TIME ZONE 'UTC')",
        "bitor(id, {})",
    ] {
        let nested = (0..14).fold("at".to_owned(), |inner, _| call.replace("{}", &inner));
        let reason = export(&format!("select:\n  - x: |\n      {nested}")).unwrap_err();
        assert!(reason.contains("is not exported"), "{reason}");
    }
}

#[test]
fn a_field_that_is_only_ordered_is_a_text_if_its_name_is_that_of_a_time() {
    let sql = export("aggregate: { a: max(t), b: min(paid_at), c: max(response_time) }").unwrap();
    for part in [
        "`t` STRING",
        "`paid_at` STRING",
        "`response_time` DECIMAL",
        "only orders paid_at STRING",
    ] {
        assert!(sql.contains(part), "{part} in {sql}");
    }
}

#[test]
fn the_note_on_late_records_follows_the_effective_lateness() {
    for (lateness, has_note) in [("", true), ("allowed_lateness: 0s", false)] {
        let job = format!("window: {{ tumbling: 1m }}\naggregate: {{ n: count(*) }}\n{lateness}");
        let sql = export(&job).unwrap();
        assert_eq!(sql.contains("Flink drops late records"), has_note, "{sql}");
    }
}
