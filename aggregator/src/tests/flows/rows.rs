//! The settings of a source beside its format: `unnest` and `key_format`.

use super::*;

const END: i64 = i64::MAX / 4;

/// The results of a job over these records, without their windows; and the reasons of dead letters.
fn run(from: &str, fields: &str, records: &[&str]) -> (Vec<String>, Vec<String>) {
    let mut rig = Rig::new(&format!(
        "from: {{ topic: s, {from} }}\ndead_letter: {{ topic: d }}\n{fields}"
    ));
    rig.now_ms = 2_000_000_000_000;
    for record in records {
        rig.send(0, 1_000, record);
    }
    let results = rig.advance(END).into_iter().map(|result| {
        let (_, value) = result.split_once('{').unwrap();
        let members = value.strip_suffix('}').unwrap().split(',');
        let members = members.filter(|member| !member.starts_with("window_"));
        members.collect::<Vec<_>>().join(",")
    });
    let results = results.collect();
    assert_eq!(rig.outputs.late, []);
    let letters = rig.outputs.dead_letters.iter().map(|dead| {
        format!(
            "{} {}",
            dead.letter.reason,
            plain(&dead.letter.record.value)
        )
    });
    (results, letters.collect())
}

fn aggregate(from: &str, group_by: &str, aggregate: &str, records: &[&str]) -> Vec<String> {
    let fields = format!(
        "time: record\nwindow: {{ tumbling: 1m }}\ngroup_by: [{group_by}]\naggregate: {{ {aggregate} }}"
    );
    let (results, letters) = run(from, &fields, records);
    assert_eq!(letters, NOTHING);
    results
}

#[test]
fn each_element_of_a_list_is_a_row_with_what_surrounds_it() {
    let record =
        "{'region':'eu','Records':[{'call':'Get'},{'call':'Put','region':'us'},{'call':'Get'}]}";
    let expected = ["call:Get,region:eu,n:2", "call:Put,region:us,n:1"];
    for call in ["call", "call: Records.call"] {
        let group_by = format!("{call}, region");
        assert_eq!(
            aggregate("unnest: Records", &group_by, "n: count(*)", &[record]),
            expected
        );
    }
}

#[test]
fn a_path_leads_through_lists_objects_and_dotted_keys() {
    let lists = "{'a':[{'x':1,'b':[{'v':1},{'v':2}]},{'x':2},{'x':3,'b':[{'v':4}]}]}";
    let objects = "{'a':{'x':1,'b':[{'v':8}]}}";
    let dotted = "{'x':3,'a.b':[{'v':16}]}";
    let single = "{'a':[{'x':3,'b':{'v':32}}]}";
    for v in ["v", "b.v", "a.b.v"] {
        let records = [lists, objects, dotted, single];
        let results = aggregate("unnest: a.b", "x", &format!("s: sum({v})"), &records);
        assert_eq!(results, ["x:1,s:11", "x:3,s:52"], "{v}");
    }
}

#[test]
fn value_names_a_record_that_is_a_list() {
    let mean = |v: &str, records: &[&str]| {
        aggregate("unnest: value", "", &format!("m: avg({v})"), records)
    };
    assert_eq!(
        mean("v", &["[{'v':20},{'v':22}]", "{'v':24}", "[]"]),
        ["m:22"]
    );
    assert_eq!(mean("value", &[" [1, 2, 6]\r\n"]), ["m:3"]);
    assert_eq!(mean("value", &["[{'value':1},{'value':3}]"]), ["m:2"]);
    assert_eq!(mean("v", &["{'value':[{'v':1},{'v':5}]}"]), ["m:3"]);
    let pairs = aggregate(
        "unnest: value",
        "",
        "s: 'sum(value[2])'",
        &["[['a',1],['b',3]]"],
    );
    assert_eq!(pairs, ["s:4"]);
}

#[test]
fn elements_of_one_time_keep_their_order() {
    let records = ["{'l':[3,1,2]}", "{'l':[9,0]}"];
    let columns = "a: first_value(l), z: last_value(l), all: 'array_agg(l, 9)'";
    assert_eq!(
        aggregate("unnest: l", "", columns, &records),
        ["a:3,z:0,all:[3,1,2,9,0]"]
    );
}

#[test]
fn each_element_has_its_own_time_and_none_makes_another_late() {
    let fields = "time: { field: t }\nwindow: { tumbling: 1m }\naggregate: { s: sum(v) }";
    let record = "{'l':[{'t':'2026-01-01T12:05:00Z','v':1},{'t':'2026-01-01T12:00:00Z','v':2}]}";
    assert_eq!(run("unnest: l", fields, &[record]).0, ["s:2", "s:1"]);
}

#[test]
fn a_bad_element_is_a_dead_letter_and_the_others_count() {
    let fields = "time: record\nwindow: { tumbling: 1m }\naggregate: { s: sum(v) }";
    let records = [
        "{'id':7,'l':[{'v':1},{'v':true},{'v':2}]}",
        "{'L':[]}",
        "{'l':null}",
        "{'l':[",
    ];
    let (results, letters) = run("unnest: l", fields, &records);
    assert_eq!(results, ["s:3"]);
    assert!(
        letters[0].starts_with("s: ") && letters[0].ends_with(" {id:7,v:true}"),
        "{letters:?}"
    );
    assert_eq!(
        letters[1..],
        [
            "unnest: the record has no field 'l' {L:[]}",
            "the value is not JSON {l:["
        ]
    );
}

#[test]
fn a_record_whose_rows_are_too_large_is_unreadable() {
    let record = format!(
        "{{'pad':'{}','l':[{}0]}}",
        "x".repeat(1 << 20),
        "0,".repeat(70)
    );
    let (results, letters) = run("unnest: l", "time: record", &[&record]);
    assert_eq!(results, NOTHING);
    assert!(letters[0].starts_with("the record gives more than"));
}

#[test]
fn a_filter_writes_a_record_for_each_element() {
    let record = "{'id':7,'l':[{'v':1,'o':{'a':1}},{'v':2},{'v':3}]}";
    let whole = run("unnest: l", "time: record\nwhere: v <> 2", &[record]).0;
    assert_eq!(whole, ["id:7,v:1,o:{a:1}", "id:7,v:3"]);
    let chosen = run(
        "unnest: l",
        "time: record\nwhere: v = 1\nselect: [id, o]",
        &[record],
    )
    .0;
    assert_eq!(chosen, ["id:7,o:{a:1}"]);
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
            let (covers, watermark) = (merger.covers(), merger.watermark());
            combiner
                .set_internal_state(partition, covers, watermark, merger.open_panes())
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
    assert_eq!(
        look_up(", key_format: json", "s.uid = u.key.id", of_two),
        found
    );
}

#[test]
fn lookups_that_miss_are_counted() {
    let missed = ("10 {name:null}".to_owned(), 1);
    assert_eq!(look_up("", "s.uid = u.key", &7i64.to_be_bytes()), missed);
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
fn an_aggregation_groups_by_a_typed_key() {
    let mut rig = Rig::new(
        "from: { topic: s, key_format: long }\ntime: record\ngroup_by: [id: _key]\n\
         window: { tumbling: 1m }\naggregate: { n: count(*) }",
    );
    rig.add(
        0,
        BatchBuilder::new().record(1, Some(&7i64.to_be_bytes()), Some(b"{}")),
    );
    assert!(rig.advance(END)[0].ends_with("id:7,n:1}"));
}

#[test]
fn each_line_of_a_batch_is_a_row() {
    let batch = "cpu,host=a busy=1\r\n# comment\n\ncpu,host=b busy=2\ncpu,host=a busy=4\n";
    let results = aggregate(
        "format: influx",
        "host",
        "s: sum(busy)",
        &[batch, "cpu,host=b busy=8\n"],
    );
    assert_eq!(results, ["host:a,s:5", "host:b,s:10"]);
}

#[test]
fn a_header_line_is_skipped_without_a_dead_letter() {
    let format = "format: { csv: [shop, fare: number] }";
    assert_eq!(
        aggregate(format, "shop", "s: sum(fare)", &["shop,fare", "a,.5"]),
        ["shop:a,s:0.5"]
    );
}

#[test]
fn an_envelope_with_a_null_payload_deletes_the_row_of_a_table() {
    let mut rig = Rig::new(
        "from: { topic: s }\ntime: record\nselect: [u.name]\njoin:\n\
         - { table: users, as: u, on: s.uid = u.key, format: connect_json, key_format: connect_json }",
    );
    let key = Some(r#"{"schema":{"type":"int32"},"payload":7}"#);
    rig.put(1, 1, key, Some("{'schema':null,'payload':{'name':'Ada'}}"));
    rig.put(1, 20, key, Some("{'schema':null,'payload':null}"));
    rig.send(0, 10, "{'uid':7}");
    rig.send(0, 30, "{'uid':7}");
    assert_eq!(rig.advance(100), ["10 {name:Ada}"]);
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

#[test]
fn csv_lines_that_only_resemble_a_header_or_a_quote_count() {
    let lines = ["Error", "warn", "ERROR", "error"];
    assert_eq!(
        aggregate("format: { csv: [error] }", "", "n: count(*)", &lines),
        ["n:3"]
    );
    let lines = ["a, 'q' r,5", "a, 'q,4", "a, 'q,r' ,1"];
    let format = "format: { csv: [a, b, n: number] }";
    assert_eq!(aggregate(format, "", "s: sum(n)", &lines), ["s:10"]);
}
