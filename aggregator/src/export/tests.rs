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
fn what_flink_sql_cannot_say_is_refused_by_name() {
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
