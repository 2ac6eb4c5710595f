use proptest::prelude::*;

use super::*;
use crate::adhoc::Settings;

/// Each text is a partition, and `⏎` a line break within a record.
fn detect(partitions: &[&str]) -> Detection {
    let records = |text: &&str| Vec::from_iter(text.lines().map(|it| it.replace('⏎', "\n")));
    let partitions = Vec::from_iter(partitions.iter().map(records));
    let values = partitions
        .iter()
        .map(|it| it.iter().map(String::as_bytes).collect());
    Detection::of(&Vec::from_iter(values))
}

fn plan(query: &AdHoc, format: &str) -> Plan {
    let settings = Settings {
        job: Some("job".to_owned()),
        formats: vec![("t".to_owned(), format.to_owned())],
        ..Settings::default()
    };
    Plan::compile(&query.declaration(&settings).unwrap()).unwrap()
}

/// The rows that a saved job with the detected format reads.
fn rows(text: &str) -> Vec<Value> {
    let plan = plan(
        &AdHoc::parse("SELECT * FROM t").unwrap(),
        &detect(&[text]).format,
    );
    let rows = text.lines().filter_map(|line| {
        match plan.decoders()[0].to_json(line.replace('⏎', "\n").as_bytes()) {
            Err(DecodeError::NoData) => None,
            json => Some(serde_json::from_str(&json.unwrap()).unwrap()),
        }
    });
    rows.collect()
}

const ACCESS: &str = r#"192.0.2.7 - - [01/Jan/2026:12:00:01 +0000] "GET /a,b HTTP/1.1" 200 5"#;
const ENVELOPED: &str = r#"{"schema":{"type":"struct","fields":[]},"payload":{"x":1}}"#;

#[test]
fn formats_of_lines_are_recognized() {
    let extended = format!("{ACCESS} \"-\" \"curl/8\" rt=0.003 a=1 b=2");
    let with_noise = format!("{ACCESS}\nupstream timed out\n\n{ACCESS}");
    for (text, format) in [
        (ACCESS, "access_log"),
        (&extended, "access_log"),
        (&with_noise, "access_log"),
        (
            "level=info msg=\"a, b\" n=5\nlevel=warn n=6 retry",
            "logfmt",
        ),
        ("level=info n=5", "logfmt"),
        (
            "# DML\ncpu,host=a busy=1,n=2i\nmem used=5 1767268801",
            "influx",
        ),
        ("log,host=a text=\"x⏎y\",n=1i", "influx"),
        ("cpu,host=a busy=1⏎cpu,host=b busy=2", "influx"),
        ("<34>1 2026-01-01T12:00:00Z web su 7 - - a=1 b=2", "syslog"),
        (
            "Jan  1 12:00:00 web sshd[7]: Accepted key, for ada",
            "syslog",
        ),
        ("2026-01-01T12:00:00.000000001Z stdout F a=1", "cri"),
        ("cut off\n{\"a\":1}\noops", "json"),
        ("", "json"),
        ("\u{0}\u{1}", "json"),
        (ENVELOPED, "connect_json"),
        (r#"{"schema":"iglu:a/b","payload":{"x":1}}"#, "json"),
    ] {
        assert_eq!(detect(&[text]).format, format, "{text}");
    }
    assert!(detect(&["[ {\"a\":1},{\"a\":2}]"]).is_list);
}

#[test]
fn prose_and_rows_without_a_header_are_text() {
    for text in [
        "Well, it rained.\nLater, it stopped.\nThen, nothing.",
        "Dear Ada, thanks for the note\nAs I said, Monday is fine\nIf not, Tuesday\nBest, Bob",
        "x=1 is the answer to it\ny=2 is not the answer",
        "WARN retries=3\nINFO user=ada",
        "a=1&b=2\na=3&b=4",
        "2026-01-01 12:00:00,123 INFO up\n2026-01-01 12:00:01,456 WARN slow",
        "ada,london\nbob,paris\ncy,rome\ndi,oslo",
        "ada,N/A\nbob,5\ncy,6",
        "ada,1,x\nbob,2,y",
        "id,amount",
        "17\n18",
        "[INFO] up\n[1, 2]",
    ] {
        assert_eq!(detect(&[text]).format, "text", "{text}");
    }
    let remarks = detect(&["ada;1;x\nbob;2;y"]).remarks;
    assert!(remarks[0].ends_with("{ csv: [c1, c2: number, c3], delimiter: \";\" }"));
}

#[test]
fn a_header_gives_the_names_and_the_rows_the_types() {
    for (text, format) in [
        (
            "id,ok,n,m\n007,true,-1.5,1\n12,FALSE,,x",
            "[id, ok: boolean, n: number, m]",
        ),
        ("zip,tel,hex\n10115,+4930,12e45", "[zip, tel, hex]"),
        (
            "a;b c\n1,5;2\n2,5;-",
            "[a, \"b c\": number], delimiter: \";\"",
        ),
        (
            "\u{feff}a\tb\r\n\n\t2\nx, y\t3",
            "[a, b: number], delimiter: \"\\t\"",
        ),
        ("sep=|\na | b\nx | 1", "[a, b: number], delimiter: \"|\""),
        (
            "\"a,b\",null,n\n\"x⏎\"\"y\",\"1\",2",
            "[\"a,b\", \"null\": number, n: number]",
        ),
        ("a,b\n1,2\n\u{feff}a,b\n3,4", "[a: number, b: number]"),
        (",a,b,a\n0,x,1,y", r#"["_1": number, a, b: number, a_2]"#),
        ("use,n\nuse,1\nx,2", "[use, n: number]"),
        ("# made today\n# a,b\nx,1", "[a, b: number]"),
        ("name,town\nada,london", "[name, town]"),
        ("who,town\nAda,London\nBob,Paris\nCy,Rome", "[who, town]"),
        (
            "#Version: 1.0\n#Fields: date cs(Host) sc-status\n2026-01-01 a 200",
            "[date, \"cs(Host)\", sc-status: number], delimiter: \" \"",
        ),
        ("#Fields: a b\nx y\t2", "[a, b: number], delimiter: \"\\t\""),
    ] {
        assert_eq!(
            detect(&[text]).format,
            format!("{{ csv: {format} }}"),
            "{text}"
        );
        let is_name = |row: &Value| row.as_object().unwrap().iter().all(|(name, it)| it == name);
        assert!(
            !rows(text).is_empty() && !rows(text).iter().any(is_name),
            "{text}"
        );
    }
}

#[test]
fn the_header_may_be_in_any_partition_and_below_a_title() {
    let format = "{ csv: [shop, amount: number, note] }";
    assert!(detect(&["a,1,x\nb,2,y"]).lacks_header);
    assert_eq!(
        detect(&["a,1,x\nb,2,y", "", "shop,amount,note"]).format,
        format
    );
    let titled = detect(&["Sales\nOf today,,\nshop,amount,note\na,1,x"]);
    assert_eq!((&*titled.format, titled.remarks.len()), (format, 1));
}

#[test]
fn a_remark_says_how_to_read_what_stays_text() {
    for (text, part) in [
        ("a,b\nx,1\n,", "rows of NULL."),
        ("a,b\nx,1\ny,2\nTotal:,3", "leave it out with WHERE."),
        ("a;b c\nx;1,5\ny;2", "replace(\"b c\", ',', '.')"),
        (
            "2026-01-01T12:00:00Z stdout F {\"level\":1}",
            "json_value(message, '$.level')",
        ),
        (
            "Jan  1 12:00:00 web app: at=info n=5",
            r"regexp_extract(message, '\bat=(\S+)', 1)",
        ),
    ] {
        assert!(detect(&[text]).remarks.concat().ends_with(part), "{text}");
    }
}

#[test]
fn a_header_in_another_order_is_reported_and_changes_no_type() {
    let found = detect(&["a,b\n1,2\n3,4\nb,a\n10,20"]);
    assert_eq!(found.format, "{ csv: [a: number, b: number] }");
    assert!(found.is_ambiguous && found.remarks.concat().starts_with("Another header"));
}

#[test]
fn a_header_cannot_name_a_reserved_column() {
    let expected = serde_json::json!({ "skip": 1, "rest": 2 });
    assert_eq!(rows("\0skip,\0rest\n1,2"), [expected]);
}

#[test]
fn change_events_are_named() {
    let debezium = r#"{"before":null,"after":{"id":1},"op":"c"}"#;
    for (text, end) in [
        (debezium, "json, changelog: debezium }"),
        (
            &ENVELOPED.replace("{\"x\":1}", debezium),
            "connect_json, changelog: debezium }",
        ),
        (
            r#"{"database":"d","table":"t","type":"insert","data":{}}"#,
            "changelog: maxwell }",
        ),
        (
            r#"{"database":"d","table":"t","type":"INSERT","isDdl":false,"data":[]}"#,
            "changelog: canal }",
        ),
    ] {
        let notes = detect(&[text]).notes("t");
        assert!(notes.last().unwrap().ends_with(end), "{notes:?}");
    }
    assert!(detect(&[r#"{"op":"c"}"#]).notes("t").is_empty());
}

#[test]
fn a_query_that_is_written_for_whole_values_keeps_them() {
    let readings = "sensor,value\na,1";
    for (text, sql, simpler) in [
        (ACCESS, "SELECT value FROM t", Some("text")),
        (
            ACCESS,
            "SELECT * FROM t WHERE value LIKE '%a%'",
            Some("text"),
        ),
        (ACCESS, "SELECT max(value) FROM t", Some("text")),
        (ACCESS, "SELECT count(*) FROM t", Some("text")),
        (ACCESS, "SELECT * FROM t", None),
        (ACCESS, "SELECT status FROM t", None),
        (
            readings,
            "SELECT split_index(value, ',', 1) FROM t",
            Some("text"),
        ),
        (
            readings,
            "SELECT sum(value) FROM (SELECT split_index(value, ',', 1) AS value FROM t)",
            Some("text"),
        ),
        (readings, "SELECT count(*) FROM t", None),
        (readings, "SELECT avg(t.value) FROM t", None),
        (readings, "SELECT value FROM t WHERE value > 0", None),
        (readings, "SELECT sensor, value FROM t", None),
        ("m,a=b n=1⏎m,a=c n=2", "SELECT count(*) FROM t", None),
        (
            ENVELOPED,
            "SELECT payload.x, schema.type FROM t",
            Some("json"),
        ),
        (ENVELOPED, "SELECT x FROM t", None),
    ] {
        let query = AdHoc::parse(sql).unwrap();
        let found = detect(&[text]).simpler_format("t", &plan(&query, "json"), &query);
        assert_eq!(found, simpler, "{sql}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_detected_format_reads_the_table_that_was_written(
        names in prop::collection::btree_set("[a-z][a-zé_:#,'\\[ -]{0,6}[a-z]", 3),
        table in prop::collection::vec(("[a-z,;|\"⏎]{1,5}", -999..999, "0[0-9]{2}"), 1..6),
        delimiter in "[,;|\t]",
    ) {
        let names = Vec::from_iter(names);
        let is_special = |name: &String| ["na", "zip"].iter().any(|it| name.contains(it));
        prop_assume!(!names.iter().any(is_special));
        let quoted = |cell: &String| format!("\"{}\"", cell.replace('"', "\"\""));
        prop_assume!(table.iter().all(|row| row.0 != names[0]));
        let mut text = Vec::from_iter(names.iter().map(quoted)).join(&delimiter);
        let mut expected = Vec::new();
        for (note, number, id) in &table {
            text += &format!("\n{}{delimiter}{number}{delimiter}{id}", quoted(note));
            let note = note.replace('⏎', "\n");
            expected.push(serde_json::json!({ &names[0]: note, &names[1]: number, &names[2]: id }));
        }
        prop_assert_eq!(rows(&text), expected);
    }
}

#[test]
fn rows_may_begin_like_comments_or_objects() {
    for id in ["#1001", "{0A1B2C3D-0000}"] {
        assert_eq!(rows(&format!("Name,Total\n{id},10\n{id},5"))[1]["Total"], 5);
    }
}

#[test]
fn a_point_between_semicolons_gets_a_remark() {
    assert!(
        detect(&["x;y\n950;1\n1.200;1"])
            .remarks
            .concat()
            .contains("1.200")
    );
    assert!(detect(&["x,y\n950,1\n1.200,1"]).remarks.is_empty());
}

#[test]
fn a_header_in_another_encoding_or_order_is_no_row() {
    let decode = |lines: &[&[u8]], header: &[u8]| {
        let query = AdHoc::parse("SELECT * FROM t").unwrap();
        plan(&query, &Detection::of(&[lines.to_vec()]).format).decoders()[0]
            .to_json(header)
            .unwrap_err()
    };
    let header = b"W\xe4hrung;n";
    assert_eq!(decode(&[header, b"EUR;1"], header), DecodeError::NoData);
    let moved = decode(&[b"#Fields: a sent got", b"1 2 3"], b"#Fields: a took sent");
    assert!(moved.to_string().contains("another order"), "{moved}");
}
