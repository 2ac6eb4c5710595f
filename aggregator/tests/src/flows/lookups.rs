//! Lookups: the order in which their topics are read, and their rows against a model and against
//! those of the legacy planner.

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::events::source_id;
use streamgauge_protocol::batch::BatchBuilder;

use super::{NOTHING, Rig, plain};
use crate::stored::{self, marked};

const KEYS: &[&str] = &["1", "1.0", "'1'", "'a'", "'a'", "2.5", "null", "[]", "1e45"];
const SINKS: &[&str] = &[
    "select: [share: 6 / t.n, id: e.id, t: t.v, u: u.v]\nkey: [k: t.v]",
    "where: t.n = 1 or e.id / u.n > 30",
    "window: { hopping: 8ms, every: 4ms }\ngroup_by: [t.n]\naggregate: { s: sum(e.id / u.n) }",
];

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn both_planners_look_up_the_same_rows(
        [first, second] in prop::array::uniform2(select(&["inner", "left"][..])),
        (sink, bad_values) in (select(SINKS), select(&["", ", bad_values: null"][..])),
        (column, more) in (select(&["key", "v"][..]), select(&["", " and t.n < 2"][..])),
        arrivals in prop::collection::vec(
            (0..8usize, 0..9i64, [select(KEYS), select(KEYS)], 0..4, 0..12),
            0..80,
        ),
    ) {
        let text = format!(
            "from: {{ topic: e{bad_values} }}\ntime: {{ max_out_of_orderness: 3ms }}\njoin:\n\
             - {{ table: rows, as: t, on: e.k = t.{column}{more}, type: {first} }}\n\
             - {{ table: u, on: u.key = e.j, type: {second} }}\n\
             dead_letter: {{ topic: d }}\nlate: {{ topic: l }}\n{sink}"
        );
        let [new, legacy] = [StateFormat::LEVEL_34, StateFormat::LEGACY].map(|format| {
            let mut rig = Rig::new(&stored::with_format(&text, format));
            for (id, (input, back, [k, j], n, flush)) in (40..).zip(&arrivals) {
                let time = id / 2 - back;
                let row = format!("{{'n':{n},'v':{}}}", j.replace("[]", "3").replace("e45", ""));
                let row = (*n < 3).then_some(&*row);
                match input {
                    1 | 2 => rig.put(*input, time, Some(k.trim_matches('\'')), row),
                    _ => rig.send(0, time, &format!("{{'id':{id},'k':{k},'j':{j}}}")),
                }
                if *flush == 0 {
                    rig.move_watermarks(id / 2 - 4);
                    rig.flush();
                }
            }
            rig.move_watermarks(1_000);
            rig.flush();
            let results = rig.outputs.results.iter();
            let results = results.map(|it| (it.timestamp, plain(&it.key), plain(&it.value)));
            let mut results = Vec::from_iter(results);
            results.sort();
            (results, rig.outputs.late, rig.outputs.dead_letters.len())
        });
        prop_assert_eq!(new, legacy);
    }

    #[test]
    fn a_row_meets_the_version_of_its_time_in_whatever_order_the_versions_come(
        (table, is_filtered) in select(TABLES),
        column in select(&["id", "team"][..]),
        versions in prop::collection::btree_map((0..3i64, 0..12i64), 0..3i64, 0..16)
            .prop_map(Vec::from_iter).prop_shuffle(),
        rows in prop::collection::vec((0..3i64, 0..12i64), 1..8),
    ) {
        let mut rig = sql(&format!(
            "CREATE TABLE d (id INT, team INT, t BIGINT, at AS TO_TIMESTAMP_LTZ(t, 3), \
             WATERMARK FOR at AS at); CREATE VIEW v AS {table}; SELECT e.k, v.t FROM e \
             JOIN v FOR SYSTEM_TIME AS OF e._timestamp ON e.k = v.{column}"
        ));
        for ((id, t), team) in &versions {
            let json = format!("{{'id':{id},'team':{team},'t':{t}}}");
            rig.put(1, 99, Some(&id.to_string()), Some(&json));
            rig.flush();
        }
        let mut expected = Vec::new();
        for (k, time) in rows {
            rig.send(0, time, &format!("{{'k':{k}}}"));
            for id in 0..3 {
                let valid = versions.iter().filter(|((own, t), _)| *own == id && *t <= time).max();
                let valid = valid.filter(|(_, team)| !is_filtered || *team != 1);
                let valid = valid.filter(|(_, team)| k == if column == "id" { id } else { *team });
                expected.extend(valid.map(|((_, t), _)| format!("{time} {{k:{k},t:{t}}}")));
            }
        }
        let mut found = rig.advance(100);
        found.sort();
        expected.sort();
        prop_assert_eq!(found, expected);
    }
}

/// Each with whether it leaves out team 1.
const TABLES: &[(&str, bool)] = &[
    ("SELECT * FROM d", false),
    ("SELECT * FROM d WHERE team <> 1", true),
    (
        "SELECT * FROM (SELECT id, team + 0 AS team, t FROM d) WHERE team <> 1",
        true,
    ),
    (
        "SELECT * FROM d QUALIFY ROW_NUMBER() OVER (PARTITION BY id ORDER BY at DESC) = 1",
        false,
    ),
    (
        "SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY id ORDER BY at DESC, team) AS n \
         FROM d) WHERE n = 1 AND team <> 1",
        true,
    ),
];

fn sql(statement: &str) -> Rig {
    Rig::new(&format!("sql: |\n  {statement}\n"))
}

#[test]
fn a_table_is_read_before_its_stream_whatever_makes_its_rows() {
    for table in [
        "teams",
        "(SELECT host, team FROM teams)",
        "(SELECT host, MAX(team) AS team FROM teams GROUP BY host)",
        "(SELECT t.host, u.team FROM teams t JOIN units u ON t.unit = u.unit)",
        "(SELECT t.host, u.team FROM teams t JOIN units FOR SYSTEM_TIME AS OF PROCTIME() u \
         ON t.unit = u.unit)",
    ] {
        let text = format!(
            "topic: t\nsql: WITH x AS (SELECT * FROM {table} y) SELECT x.team FROM calls c \
             LEFT JOIN x FOR SYSTEM_TIME AS OF PROCTIME() ON c.host = x.host\n"
        );
        for text in [marked(&text), text] {
            let plan = streamgauge_catalog::check::compile("t", stored::job(&text)).unwrap();
            let mut rig = Rig::with_partitions(plan, 2);
            let mut unread = Vec::from_iter(rig.offsets.keys().copied());
            while let Some(source) = rig.combiner.pick(&unread) {
                let host = source % 2;
                let json = format!(r#"{{"host":{host},"unit":{host},"team":"red"}}"#);
                let key = [host as u8];
                let record = super::BatchBuilder::new();
                rig.add_to(source, record.record(5, Some(&key), Some(json.as_bytes())));
                rig.flush();
                unread.retain(|other| *other != source);
            }
            assert_eq!(rig.results(), ["5 {team:red}"; 2], "{text}");
        }
    }
}

#[test]
fn a_join_waits_for_the_watermark_of_its_table_until_that_is_quiet() {
    let mut rig = sql(
        "CREATE TABLE r (rate INT, t BIGINT, at AS TO_TIMESTAMP_LTZ(t, 3), WATERMARK FOR at AS at); \
         SELECT r.rate FROM o JOIN r FOR SYSTEM_TIME AS OF o._timestamp ON o.k = r._key",
    );
    let version = |rig: &mut Rig, json: &str| {
        rig.put(1, 0, Some("a"), Some(json));
        rig.combiner.caught_up(source_id(1, 0), 0).unwrap();
    };
    version(&mut rig, "{'rate':1,'t':10}");
    for time_ms in [30, 60, 90] {
        rig.send(0, time_ms, "{'k':'a'}");
    }
    assert_eq!(rig.results(), NOTHING);
    assert_eq!(
        rig.combiner.pick(&[0]),
        None,
        "the stream waits in its topic"
    );
    version(&mut rig, "{'rate':2,'t':20}");
    version(&mut rig, "{'rate':3,'t':50}");
    assert_eq!(rig.results(), ["30 {rate:2}"]);
    let timeout_ms = rig.plan.idle_timeout_ms;
    rig.combiner.caught_up(source_id(1, 0), timeout_ms).unwrap();
    assert_eq!(rig.results(), ["60 {rate:3}"]);
    assert_eq!(rig.combiner.pick(&[0]), Some(0));
    version(&mut rig, "{'rate':3,'t':50}");
    assert_eq!(rig.combiner.pick(&[0]), Some(0), "the time is not new");
    version(&mut rig, "{'rate':4,'t':5000}");
    rig.combiner.caught_up(0, timeout_ms).unwrap();
    assert!(
        rig.combiner.watermark() < 90,
        "a table advances no watermark"
    );
}

#[test]
fn between_partitions_the_timestamps_decide_whether_a_row_is_deleted() {
    let text = "topic: t\nfrom: { topic: s, as: s }\ntime: record\n\
                join: [{ table: r, as: r, on: s.k = r.key, type: left }]\nselect: { v: r.v }\n";
    for (partition_of_row, expected) in [(1, "3000 {v:null}"), (0, "3000 {v:1}")] {
        let plan = streamgauge_catalog::check::compile("t", stored::job(text)).unwrap();
        let mut rig = Rig::with_partitions(plan, 2);
        let record = |time_ms, value| BatchBuilder::new().record(time_ms, Some(b"b"), value);
        rig.add_to(source_id(1, 0), record(2_000, None));
        rig.flush();
        rig.add_to(
            source_id(1, partition_of_row),
            record(1_000, Some(br#"{"v":1}"#)),
        );
        rig.send(0, 3_000, "{'k':'b'}");
        assert_eq!(rig.advance(9_000), [expected]);
    }
}

#[test]
fn a_lookup_runs_once_all_topics_are_read_unless_the_job_declares_a_bound() {
    let job = |fields: &str| {
        let mut rig = Rig::with_defaults(&format!(
            "from: {{ topic: e }}\njoin: [{{ table: u, on: e.k = u.key }}]\nselect: [u.v]\n{fields}"
        ));
        rig.put(1, 1, Some("a"), Some("{'v':1}"));
        rig.send(0, 10, "{'k':'a'}");
        rig.combiner.note_end(source_id(0, 0));
        assert_eq!(rig.results(), NOTHING, "the table may have more rows");
        rig.combiner.caught_up(source_id(1, 0), 0).unwrap();
        rig
    };
    let mut rig = job("");
    assert_eq!(rig.results(), ["10 {v:1}"]);
    // A version that was on its way revises the row.
    rig.put(1, 5, Some("a"), Some("{'v':2}"));
    assert_eq!(rig.results(), ["10 {v:2}"]);
    for fields in [
        "allowed_lateness: 0s",
        "time: { max_out_of_orderness: 5ms }",
    ] {
        let mut rig = job(fields);
        assert_eq!(rig.results(), NOTHING, "{fields}");
        assert_eq!(rig.advance(10), ["10 {v:1}"], "{fields}");
    }
}
