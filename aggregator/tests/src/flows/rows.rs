//! The settings of a source beside its format: `unnest` and `key_format`.

use super::*;

const END: i64 = i64::MAX / 4;

#[test]
fn a_record_whose_rows_are_too_large_is_unreadable() {
    let record = format!(
        "{{'pad':'{}','l':[{}0]}}",
        "x".repeat(1 << 20),
        "0,".repeat(70)
    );
    let mut rig =
        Rig::new("from: { topic: s, unnest: l }\ndead_letter: { topic: d }\ntime: record");
    rig.now_ms = 2_000_000_000_000;
    rig.send(0, 1_000, &record);
    assert_eq!(rig.advance(END), NOTHING);
    assert_eq!(rig.outputs.late, []);
    let reason = &rig.outputs.dead_letters[0].letter.reason;
    assert!(reason.starts_with("the record gives more than"));
}

#[test]
fn the_rows_of_a_record_count_once_after_a_restart_between_internal_partitions() {
    let text = "topic: t\nfrom: { topic: s, unnest: l }\ntime: record\ngroup_by: [l]\n\
                window: { tumbling: 1m }\naggregate: { n: count(*) }";
    let plan = Arc::new(compile("t", text).unwrap());
    let batch = BatchBuilder::new().record(1_000, None, Some(br#"{"l":[1,2,3,4,5,6,1]}"#));
    let batch = batch.build().unwrap();
    let new_merger =
        |partition| Merger::new(Arc::clone(&plan), partition, 1, MergerConfig::default());
    let mut mergers = [new_merger(0), new_merger(1)];
    let mut results = Vec::new();
    // The first combiner's batch for the second internal partition is lost.
    for reached in [1, 2] {
        let mut combiner = Combiner::new(Arc::clone(&plan), CombinerConfig::new(2, 1));
        for (partition, merger) in (0..).zip(&mergers) {
            let (offset_ranges, watermark) = (merger.offset_ranges(), merger.watermark());
            combiner
                .set_internal_state(partition, offset_ranges, watermark, merger.open_panes())
                .unwrap();
        }
        combiner.assign_source(0, 0, 0, 0);
        combiner.add_batch(0, &batch, 0).unwrap();
        if reached == 2 {
            combiner.advance_watermark(0, END).unwrap();
        }
        for partials in combiner.flush(0).into_iter().take(reached) {
            let merger = &mut mergers[partials.internal_partition as usize];
            results.extend(apply(merger, &partials.records).results);
        }
    }
    let counts = results
        .iter()
        .map(|result| plain(&result.value).split_once("l:").unwrap().1.to_owned());
    let mut counts: Vec<String> = counts.collect();
    counts.sort();
    assert_eq!(
        counts,
        ["1,n:2}", "2,n:1}", "3,n:1}", "4,n:1}", "5,n:1}", "6,n:1}"]
    );
}

/// Looks up the user 7 in a table with one row, and returns the result and the number of misses.
fn look_up(key_format: &str, on: &str, key: &[u8]) -> (String, u64) {
    let mut rig = Rig::new(&format!(
        "from: {{ topic: s }}\ntime: record\nselect: [u.name]\n\
         join: [{{ table: users, as: u, type: left, on: {on}{key_format} }}]"
    ));
    let row = BatchBuilder::new().record(1, Some(key), Some(br#"{"name":"Ada"}"#));
    rig.add(1, row);
    rig.send(0, 10, "{'uid':7}");
    let results = rig.advance(100).join("");
    assert_eq!(rig.merger.observed().lookups, 1);
    (results, rig.merger.observed().lookup_misses)
}

#[test]
fn the_key_of_a_table_is_found_however_it_is_encoded() {
    let found = ("10 {name:Ada}".to_owned(), 0);
    for (format, key) in [
        ("long", &7i64.to_be_bytes()[..]),
        ("integer", &7i32.to_be_bytes()),
        ("double", &7f64.to_be_bytes()),
        ("text", b"7"),
        ("json", b"7.0"),
        ("json", br#""7""#),
        ("json", br#"{ "id": 7 }"#),
        ("json_schema", b"\0\0\0\0\x01{\"id\":7}"),
        ("{ csv: [id: number] }", b"7"),
    ] {
        let format = format!(", key_format: {format}");
        assert_eq!(look_up(&format, "s.uid = u.key", key), found, "{format}");
    }
    let of_two = br#"{"tenant":"a","id":7}"#;
    for format in [", key_format: json", ""] {
        for on in [
            "s.uid = u.key.id",
            "s.uid = u._key.id and u.key.tenant = 'a'",
        ] {
            assert_eq!(look_up(format, on, of_two), found, "{format}, {on}");
        }
    }
}

#[test]
fn lookups_that_miss_are_counted() {
    let missed = ("10 {name:null}".to_owned(), 1);
    assert_eq!(look_up("", "s.uid = u.key", &8i64.to_be_bytes()), missed);
    let as_text = look_up(", key_format: text", "s.uid = u.key", br#"{"id":7}"#);
    assert_eq!(as_text, missed);
}

#[test]
fn the_usual_encodings_of_a_key_need_no_key_format() {
    let envelope = br#"{"schema":{"type":"struct","fields":[{"type":"int32","field":"id"}]},
        "payload":{"id":7}}"#;
    for key in [
        &7i64.to_be_bytes()[..],
        &7i32.to_be_bytes(),
        b"7",
        br#""7""#,
        br#"{"id":7}"#,
        b"{\n  \"id\": 7\n}",
        envelope,
    ] {
        for on in ["s.uid = u.key", "u.key = s.uid + 0 and u.name = u.name"] {
            let found = ("10 {name:Ada}".to_owned(), 0);
            assert_eq!(look_up("", on, key), found, "{}", key.escape_ascii());
        }
    }
    let negative = look_up("", "s.uid - 9 = u.key", &(-2i64).to_be_bytes());
    assert_eq!(negative.0, "10 {name:Ada}");
}

#[test]
fn any_join_decodes_a_key_that_it_compares_with_a_value() {
    for (sql, expected) in [
        (
            "SELECT u.name FROM s JOIN users u ON s.uid = u._key",
            "name:Ada",
        ),
        (
            "SELECT s.name FROM s JOIN users u ON s._key = u.uid",
            "name:Ada",
        ),
        (
            "SELECT s.name FROM s JOIN users u ON s._key = u._key",
            "name:Ada",
        ),
        (
            "SELECT s.name FROM s JOIN users u ON CAST(s._key AS STRING) = CAST(u._key AS STRING)",
            "name:Ada",
        ),
        (
            "SELECT s.name FROM s JOIN users u ON coalesce(s._key, s._key) = u._key",
            "name:Ada",
        ),
        (
            "SELECT s.uid FROM s WHERE s._key IN (SELECT max(_key) FROM users)",
            "uid:7",
        ),
        (
            "SELECT s.uid FROM s WHERE s.uid IN (SELECT _key FROM users)",
            "uid:7",
        ),
    ] {
        for key in [&7i64.to_be_bytes()[..], br#"{"id":7}"#, b"7"] {
            let mut rig = Rig::new(&format!("sql: {sql}"));
            for input in 0..2 {
                let value = br#"{"name":"Ada","uid":7}"#;
                rig.add(input, BatchBuilder::new().record(1, Some(key), Some(value)));
            }
            let rows = rig.advance(100).join("");
            assert!(rows.contains(expected), "{sql}, {key:?}: {rows}");
        }
    }
}

#[test]
fn a_record_without_a_key_is_a_row_of_a_table_that_is_looked_up_by_a_column() {
    let mut rig = Rig::new(
        "from: { topic: s }\ntime: record\nselect: [u.name]\n\
         join: [{ table: users, as: u, type: left, on: s.uid = u.id }]",
    );
    rig.put(1, 1, None, Some("{'id':7,'name':'Ada'}"));
    rig.put(1, 2, None, Some("{'id':8,'name':'Bob'}"));
    rig.send(0, 10, "{'uid':7}");
    assert_eq!(rig.advance(100), ["10 {name:Ada}"]);
}

#[test]
fn the_fields_of_a_key_need_no_key_format() {
    for query in [
        "sql: SELECT _key.id AS id FROM s WHERE _key.tenant = 'a'",
        "sql: SELECT _key.id AS id, count(*) AS n FROM s GROUP BY _key.id",
        "from: { topic: s }\nselect: { id: _key.id }",
    ] {
        let mut rig = Rig::new(query);
        let key = br#"{"tenant":"a","id":7}"#;
        rig.add(0, BatchBuilder::new().record(1, Some(key), Some(b"{}")));
        let rows = rig.advance(100).join("");
        assert!(rows.contains("id:7"), "{query}: {rows}");
    }
}

#[test]
fn a_value_that_is_empty_or_null_deletes_its_row() {
    for value in ["", "null"] {
        let mut rig = Rig::new(
            "from: { topic: s }\ntime: record\nselect: [u.name]\n\
             join: [{ table: users, as: u, type: left, on: s.uid = u.key }]",
        );
        rig.put(1, 1, Some("7"), Some("{'name':'Ada'}"));
        rig.put(1, 2, Some("7"), Some(value));
        rig.send(0, 10, "{'uid':7}");
        assert_eq!(rig.advance(100), ["10 {name:null}"], "{value}");
    }
}

#[test]
fn two_record_keys_match_in_any_encoding_and_plain_keys_stay_as_they_are() {
    for (on, key) in [
        ("s._key = u.key", r#"{"id":7}"#),
        ("s._key = u.key", "\0\0\0\u{7}"),
        ("s.uid = u.key", "{7}"),
        ("s.uid = u.key", "1234"),
        ("s.uid = u.key", "0007"),
    ] {
        let mut rig = Rig::new(&format!(
            "from: {{ topic: s }}\nselect: [u.name]\njoin: [{{ table: users, as: u, on: {on} }}]"
        ));
        rig.put(1, 1, Some(key), Some("{'name':'Ada'}"));
        let uid = serde_json::json!({ "uid": key }).to_string();
        rig.put(0, 10, Some(key), Some(&uid));
        assert_eq!(rig.advance(100), ["10 {name:Ada}"], "{key}");
    }
}

#[test]
fn a_tombstone_deletes_the_row_with_its_decoded_key() {
    let mut rig = Rig::new(
        "from: { topic: s }\ntime: record\nselect: [u.name]\n\
         join: [{ table: users, as: u, on: s.uid = u.key, key_format: json }]",
    );
    rig.put(1, 1, Some(r#"{"id":7}"#), Some("{'name':'Ada'}"));
    rig.put(1, 20, Some(r#"{ "id" : 7 }"#), None);
    rig.put(1, 21, Some("no json"), None);
    rig.send(0, 10, "{'uid':7}");
    rig.send(0, 30, "{'uid':7}");
    assert_eq!(rig.advance(100), ["10 {name:Ada}"]);
    let reasons = Vec::from_iter(rig.combiner.counters().bad.keys());
    assert_eq!(reasons, ["key_format: the key is not JSON"]);
}

#[test]
fn the_key_that_each_row_repeats_counts_towards_the_size_of_a_record() {
    let mut rig = Rig::new("from: { topic: s, format: influx }\ndead_letter: { topic: d }");
    rig.put(0, 1, Some(&"k".repeat(20_000)), Some(&"x\n".repeat(5_000)));
    rig.flush();
    let reasons = Vec::from_iter(
        rig.outputs
            .dead_letters
            .iter()
            .map(|dead| &dead.letter.reason),
    );
    assert_eq!(
        reasons,
        ["the record gives more than 131,072 rows, or more than 64 MiB"]
    );
}
