//! Random changes of a database's table go through several partitions, which are read in any order.
//! The job must be left with the table's rows, and without a warning.

use std::collections::VecDeque;
use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_batch::dry_run::DryRun;
use streamgauge_catalog::check::compile;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_formats::decode::WriterSchema;
use streamgauge_formats::schema::{SchemaText, SchemaType};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, Header};
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{ChangeFaults, Outputs};

use super::{Sent, final_rows, table_of, values};
use crate::cluster::Cluster;
use crate::flows::Rig;
use crate::stored;

const PARTITIONS: usize = 3;
const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// The cause of a row's changes being in several partitions.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Spread {
    KeySchema,
    PrimaryKey,
    /// Rows change their primary keys again and again, also to those that others have had.
    ReusedKeys,
    NoKey,
}

const SPREADS: [Spread; 4] = [
    Spread::KeySchema,
    Spread::PrimaryKey,
    Spread::ReusedKeys,
    Spread::NoKey,
];

#[derive(Default)]
struct Database {
    rows: Vec<Value>,
    key_schema: usize,
    events: i64,
    partitions: [VecDeque<BatchBuilder>; PARTITIONS],
}

impl Database {
    fn change(&mut self, spread: Spread, (kind, id, n): (u8, usize, i64)) {
        let body = format!("{{\"team\":{n}}}");
        let at = match spread {
            Spread::NoKey => (id < self.rows.len()).then_some(id),
            _ => self.rows.iter().position(|row| row["id"] == id),
        };
        let (Some(at), 2..=9) = (at, kind) else {
            match (kind, spread) {
                (0, _) if n == 0 => {
                    self.rows.clear();
                    self.send(None, json!({ "op": "t" }), None);
                }
                (1, Spread::KeySchema) => self.key_schema += 1,
                _ if at.is_none() || spread == Spread::NoKey => {
                    let id = if spread == Spread::NoKey { 0 } else { id };
                    let row = json!({ "id": id, "n": n, "body": body });
                    let key = (spread != Spread::NoKey).then_some(id);
                    self.send(key, json!({ "op": "c", "after": row }), None);
                    self.rows.push(row);
                }
                _ => {}
            }
            return;
        };
        let (before, key) = (
            self.rows.remove(at),
            (spread != Spread::NoKey).then_some(id),
        );
        let old = key.map_or(before.clone(), |id| json!({ "id": id }));
        let (mut row, delete) = (before, json!({ "op": "d", "before": old }));
        let mut others = (1..4).map(|step| (id + n as usize + step) % 4);
        let free = others.find(|it| *it != id && self.rows.iter().all(|row| row["id"] != *it));
        match kind {
            2 | 3 => return self.send(key, delete, None),
            4 => row["body"] = body.into(),
            5 if spread == Spread::PrimaryKey => row["id"] = (100 + self.events).into(),
            5..9 if spread == Spread::ReusedKeys => row["id"] = free.unwrap_or(id).into(),
            _ => row["n"] = n.into(),
        }
        let mut after = row.clone();
        if kind != 4 && key.is_some() {
            after["body"] = PLACEHOLDER.into();
        }
        match row["id"]
            .as_u64()
            .filter(|new| key.is_some() && *new != id as u64)
        {
            Some(new) => {
                self.send(key, delete, Some(json!({ "id": new })));
                self.send(
                    Some(new as usize),
                    json!({ "op": "c", "after": after }),
                    None,
                );
            }
            None => {
                let before = key.is_none().then_some(old);
                self.send(
                    key,
                    json!({ "op": "u", "before": before, "after": after }),
                    None,
                );
            }
        }
        self.rows.push(row);
    }

    fn send(&mut self, id: Option<usize>, mut event: Value, new_key: Option<Value>) {
        self.events += 1;
        event["source"] = json!({ "table": "t", "ts_ms": 1, "lsn": self.events });
        let schema = json!({ "type": "struct", "version": self.key_schema });
        let key = id.map(|id| json!({ "schema": schema, "payload": { "id": id } }).to_string());
        let new_key = new_key.map(|key| key.to_string());
        let headers = Vec::from_iter(new_key.iter().map(|key| Header {
            key: "__debezium.newkey",
            value: Some(key.as_bytes()),
        }));
        let (mut record, value) = (BatchBuilder::new(), event.to_string());
        let key = key.as_deref().map(str::as_bytes);
        record.push(1, key, Some(value.as_bytes()), &headers);
        let partition = id.map_or(self.events as usize / 2, |id| id + self.key_schema);
        self.partitions[partition % PARTITIONS].push_back(record);
    }
}

fn job(fields: &str) -> Plan {
    compile("t", format!("topic: t\n{fields}")).unwrap()
}

fn check(spread: Spread, changes: &[(u8, usize, i64)], reads: &[(usize, bool)]) {
    let filtered = "SELECT id, n, body FROM s WHERE json_value(body, '$.team') <> '1'";
    for query in ["SELECT * FROM s", filtered] {
        let mut database = Database::default();
        changes.iter().for_each(|it| database.change(spread, *it));
        let plan = job(&format!(
            "from: {{ topic: s, changelog: debezium }}\nsql: {query}"
        ));
        let (mut rig, mut read) = (
            Rig::with_partitions(plan.clone(), PARTITIONS as i32),
            Vec::new(),
        );
        let rest = (0..PARTITIONS).flat_map(|it| vec![(it, false); database.events as usize]);
        for (partition, flushes) in reads.iter().copied().chain(rest) {
            if let Some(record) = database.partitions[partition].pop_front() {
                read.push((partition as i32, record.clone(), flushes));
                rig.add_to(partition as i32, record);
            }
            if flushes {
                rig.flush();
            }
        }
        rig.flush();
        assert_eq!(rig.merger.change_faults(), ChangeFaults::default());
        let is_kept = |row: &Value| query != filtered || row["body"] != "{\"team\":1}";
        let mut expected =
            Vec::from_iter(database.rows.into_iter().filter(is_kept).map(|mut it| {
                it.sort_all_objects();
                it.to_string()
            }));
        expected.sort();
        assert_eq!(values(&table_of(&plan, rig.outputs)), expected);
        let sharded = in_tasks(&plan, read, changes.len() as u64);
        assert_eq!(values(&table_of(&plan, sharded)), expected);
    }
}

/// Reads each record from its partition, and perhaps flushes, with the table in several tasks.
fn in_tasks(plan: &Plan, records: Vec<(i32, BatchBuilder, bool)>, seed: u64) -> Outputs {
    let layout = plan.layout_for(2 + seed as i32 % 3, false, 1).unwrap();
    assert_eq!(layout.stages, [layout.parallelism]);
    let plan = Arc::new(plan.with_layout(&layout).unwrap());
    let config = CombinerConfig {
        empty_range_interval_ms: 0,
        ..CombinerConfig::new(layout.sources(), PARTITIONS as i32)
    };
    let mut combiner = Combiner::new(Arc::clone(&plan), config);
    for partition in 0..PARTITIONS as i32 {
        combiner.assign_source(partition, 0, 0, 0);
    }
    let (mut cluster, count) = (Cluster::new(&plan, seed), records.len());
    for (at, (partition, record, flushes)) in records.into_iter().enumerate() {
        let record = record.base_offset(combiner.next_offset(partition).unwrap());
        (combiner.add_batch(partition, &record.build().unwrap(), 0)).unwrap();
        if flushes || at + 1 == count {
            for batch in combiner.flush(0) {
                cluster.append(batch.internal_partition, batch.records);
            }
            cluster.work(false);
        }
    }
    cluster.work(true);
    for merger in &cluster.mergers {
        assert_eq!(merger.change_faults(), ChangeFaults::default());
    }
    cluster.outputs
}

proptest! {
    #![proptest_config(test_scale::cases(200))]

    #[test]
    fn the_order_of_reading_changes_no_row(
        spread in prop::sample::select(SPREADS.to_vec()),
        changes in prop::collection::vec((0..12_u8, 0..4_usize, 0..3_i64), 1..40),
        reads in prop::collection::vec((0..PARTITIONS, prop::bool::weighted(0.15)), 0..50),
    ) {
        check(spread, &changes, &reads);
    }
}

fn sent(time_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Sent {
    Sent {
        topic: "s".to_owned(),
        time_ms,
        key: key.map(<[u8]>::to_vec),
        value: value.map(<[u8]>::to_vec),
    }
}

fn total(changelog: &str) -> String {
    format!("from: {{ topic: s, {changelog} }}\naggregate: {{ rows: count(*), total: sum(n) }}")
}

#[test]
fn a_key_keeps_its_row_under_a_new_schema_id() {
    let avro = |kind: &str, name: &str| {
        format!(r#"{{"type":"record","name":"r","fields":[{{"name":"{name}","type":"{kind}"}}]}}"#)
    };
    let protobuf =
        |kind: &str, name: &str| format!("syntax = \"proto3\"; message R {{ {kind} {name} = 1; }}");
    let of_avro = [avro("int", "id"), avro("long", "id"), avro("int", "n")];
    let of_protobuf = [("int32", "id"), ("sint64", "id"), ("int32", "n")];
    for (format, schema_type, texts) in [
        ("avro", SchemaType::Avro, of_avro),
        (
            "protobuf",
            SchemaType::Protobuf,
            of_protobuf.map(|it| protobuf(it.0, it.1)),
        ),
    ] {
        let plan = job(&total(&format!("changelog: upsert, format: {format}")));
        for (id, text) in (1..).zip(texts) {
            let references = Vec::new();
            let text = SchemaText {
                is_of_other_records: false,
                versions: Vec::new(),
                schema_type,
                text,
                references,
            };
            plan.schemas.insert(id, WriterSchema::parse(&text));
        }
        let encoded = |id: u8, number: u8| match (schema_type, id) {
            (SchemaType::Avro, _) => vec![0, 0, 0, 0, id, 2 * number],
            (_, 2) => vec![0, 0, 0, 0, id, 0, 8, 2 * number],
            _ => vec![0, 0, 0, 0, id, 0, 8, number],
        };
        // The last two keys are longs that look like a schema id with a payload.
        let records = [
            (encoded(1, 1), Some(10)),
            (encoded(1, 2), Some(20)),
            (encoded(2, 1), Some(11)),
            (encoded(2, 2), None),
            (0x0300_1001_i64.to_be_bytes().to_vec(), Some(1)),
            (0x0300_1002_i64.to_be_bytes().to_vec(), Some(2)),
        ];
        let records = Vec::from_iter(records.iter().zip(1..).map(|((key, n), time_ms)| {
            sent(time_ms, Some(key), n.map(|n| encoded(3, n)).as_deref())
        }));
        let expected = [r#"{"rows":3,"total":14}"#];
        assert_eq!(values(&final_rows(&plan, &records)), expected, "{format}");
        // The newer records may be read first.
        let mut rig = Rig::with_partitions(plan.clone(), 2);
        (records[2..].iter()).for_each(|record| record.add_to(&mut rig, 1));
        (records[..2].iter()).for_each(|record| record.add_to(&mut rig, 0));
        rig.flush();
        assert_eq!(values(&table_of(&plan, rig.outputs)), expected, "{format}");
    }
}

#[test]
fn a_delete_without_a_row_is_still_reported_when_its_marker_has_gone() {
    let mut rig = Rig::of(job(&total("changelog: debezium")));
    let mut send = |key: Option<i64>, event: Value| {
        let key = key.map(|key| key.to_string());
        let value = event.to_string();
        sent(1, key.as_deref().map(str::as_bytes), Some(value.as_bytes())).add_to(&mut rig, 0);
    };
    for id in 0..200 {
        let source = json!({ "lsn": id + 1 });
        for key in [Some(id), None] {
            if id >= 3 {
                send(key, json!({ "op": "c", "after": { "n": 1 } }));
            }
            send(
                key,
                json!({ "op": "d", "before": { "n": 1 }, "source": source }),
            );
        }
    }
    rig.flush();
    assert_eq!(rig.merger.change_faults().unmatched, 6);
    let size = rig.merger.state_size();
    assert!(size.groups <= 1 && size.bytes < 30_000, "{size:?}");
}

#[test]
fn of_the_rows_that_fail_the_filter_only_those_with_large_values_stay() {
    let plan = job("from: { topic: s, changelog: debezium }\nwhere: is_open\n\
                    aggregate: { rows: count(*), total: sum(char_length(body)) }");
    let mut rig = Rig::of(plan.clone());
    let mut send = |id: i64, op: &str, is_open: bool, body: &str| {
        let event = json!({ "op": op, "after": { "is_open": is_open, "body": body } });
        let (key, value) = (id.to_string(), event.to_string());
        sent(1, Some(key.as_bytes()), Some(value.as_bytes())).add_to(&mut rig, 0);
    };
    send(0, "c", false, &"x".repeat(3_000));
    send(1, "c", true, "x");
    for id in 1..1_000 {
        send(id, "u", false, "x");
    }
    send(0, "u", true, PLACEHOLDER);
    send(2, "d", false, "");
    send(3, "u", true, "xy");
    rig.flush();
    let size = rig.merger.state_size();
    assert!(size.groups <= 3 && size.bytes < 50_000, "{size:?}");
    assert_eq!(rig.merger.change_faults(), ChangeFaults::default());
    let expected = [r#"{"rows":2,"total":3002}"#];
    assert_eq!(values(&table_of(&plan, rig.outputs)), expected);
}

#[test]
fn a_dry_run_reports_a_delete_without_a_row_unless_it_lacks_the_start_of_the_topic() {
    let plan = job(&total("changelog: debezium"));
    for (offset, warnings) in [(0, 1), (500, 0)] {
        let batch = BatchBuilder::new().base_offset(offset);
        let batch = batch.record(1, Some(b"1"), Some(br#"{"op":"d"}"#));
        let mut dry_run = DryRun::new(plan.clone(), &[0], 1);
        dry_run.add(0, &batch.build().unwrap()).unwrap();
        let found = dry_run.conclude().unwrap().warnings(&plan);
        assert_eq!(found.len(), warnings, "{found:?}");
    }
}

#[test]
fn a_column_that_no_row_has_is_reported() {
    for (column, expected) in [
        ("amount", &[][..]),
        (
            "amuont",
            &["no record has `amuont`; did you mean `amount`?"][..],
        ),
        (
            "after.amount",
            &["no record has `after.amount`; did you mean `amount`?"][..],
        ),
    ] {
        let plan = job(&total("changelog: debezium").replace("(n)", &format!("({column})")));
        let event = br#"{"op":"c","after":{"amount":1}}"#;
        let batch = BatchBuilder::new().record(1, Some(b"1"), Some(event));
        let mut dry_run = DryRun::new(plan.clone(), &[0], 1);
        dry_run.add(0, &batch.build().unwrap()).unwrap();
        let found = dry_run.conclude().unwrap().warnings(&plan);
        let found = Vec::from_iter(found.iter().map(|it| it.text.as_str()));
        assert_eq!(found, expected);
    }
}

#[test]
fn the_legacy_planner_keeps_its_rows_and_refuses_the_new_events() {
    let legacy = |fields: &str| {
        compile(
            "t",
            stored::job(&stored::marked(&format!("topic: t\n{fields}"))),
        )
    };
    let insert = sent(1, None, Some(br#"{"op":"c","after":{"n":1}}"#));
    let rows = final_rows(
        &legacy(&total("changelog: debezium")).unwrap(),
        &vec![insert; 2],
    );
    assert_eq!(values(&rows), [r#"{"rows":1,"total":1}"#]);

    let time = br#"{"schema":{"type":"struct","fields":[{"field":"t",
        "name":"io.debezium.time.MicroTime"}]},"payload":{"t":1001}}"#;
    let times = legacy("from: { topic: s, format: connect_json }\nselect: [t]").unwrap();
    assert!(times.wanted().is_none());
    let rows = final_rows(&times, &[sent(1, None, Some(time))]);
    assert_eq!(values(&rows), [r#"{"t":"00:00:00.001"}"#]);

    let script = "sql: CREATE TABLE s (n INT) WITH ('format' = 'canal-json'); SELECT n FROM s";
    for fields in [&total("changelog: maxwell"), script] {
        assert!(parse_declarations(&format!("topic: t\n{fields}"), "f").is_ok());
        assert!(legacy(fields).is_err());
    }
}
