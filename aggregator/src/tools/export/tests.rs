//! Names, types and refusals. `tests/flink` runs exports in Apache Flink.

use super::*;

fn export(fields: &str) -> Result<String, String> {
    let text = format!("topic: t\nfrom: {{ topic: s }}\ntime: record\n{fields}");
    let job = Declaration::parse_all(&text, "f").unwrap().remove(0);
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
        ("m ILIKE 'Err%'", "LOWER(`s`.`m`) LIKE 'err%'"),
        ("regexp_like(m, 'a+')", "REGEXP(`s`.`m`, 'a+')"),
        ("if(ok, 1, 2) = 1", "CASE WHEN `s`.`ok` THEN 1 ELSE 2 END"),
        ("cardinality(items) > 1", "`items` ARRAY<STRING>"),
        ("json_query(m, '$.a') = '[]'", "JSON_QUERY(`s`.`m`, '$.a')"),
        (
            "json_value(m, '$.a') > 1",
            "TRY_CAST(JSON_VALUE(`s`.`m`, '$.a') AS DECIMAL",
        ),
        (
            "json_value(m, '$.a' RETURNING INT) > 1",
            "CAST(JSON_VALUE(`s`.`m`, '$.a') AS BIGINT)",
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
    assert!(sql.contains("CASE WHEN `s`.`ok` THEN 1 END"), "{sql}");
}

fn export_where(condition: &str) -> Result<String, String> {
    export(&format!("where: |\n  {condition}\nselect: [id]"))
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
fn the_hash_of_a_number_is_that_of_its_text() {
    let sql = export_where("hash(id) = hash(m)").unwrap();
    let hashes = "SHA256(CAST(`s`.`id` AS STRING)) = SHA256(`s`.`m`)";
    assert!(sql.contains(hashes), "{sql}");
}

#[test]
fn what_flink_sql_cannot_say_is_refused_by_name() {
    let local = "topic: t\nfrom: { topic: s, unnest: items }\nselect: [a]\n\
                 time: { field: t, time_zone: Asia/Kolkata }";
    let job = Declaration::parse_all(local, "f").unwrap().remove(0);
    let reason = to_flink(&job, &ExportOptions::default()).err().unwrap();
    assert!(reason.starts_with("from.unnest: ") && reason.contains("time_zone"));
    let count = "aggregate: { n: count(*) }\nwindow: { tumbling: 1m }";
    for (fields, name) in [
        (
            format!("{count}\nallowed_lateness: 1m"),
            "allowed_lateness:",
        ),
        (count.replace("count(*)", "first_value(x)"), "aggregate.n:"),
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
