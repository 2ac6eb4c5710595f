//! Scripts whose targets declare names, types and time formats. Flink and the broker must write the
//! same JSON, and Flink must read the broker's Avro as the same rows.

use serde_json::{Value, json};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};
use streamgauge_tests::broker::Broker;

use crate::flink::Flink;
use crate::results::{first_records, same_values};

const SOURCE: &str = "(t TIMESTAMP(3), z TIMESTAMP_LTZ(3), i INT, p DECIMAL(20, 2), \
                      u ROW<a INT, s STRING>, WATERMARK FOR t AS t)";
/// The last one closes the window of the others.
const RECORDS: [&str; 3] = [
    r#"{"t":"2025-03-03 07:30:00","z":"2025-03-03 01:00:00Z","i":7,"p":12.1,"u":{"a":1,"s":"é"}}"#,
    r#"{"t":"2025-03-03 23:59:59.12","z":"2025-03-03 23:00:00.5Z","i":-1,"p":"123456789012345678.91"}"#,
    r#"{"t":"2025-03-09 00:00:00"}"#,
];

/// The columns of a target, its query, and the number of results to compare.
type Query = (&'static str, &'static str, usize);

const ROWS: Query = (
    "t TIMESTAMP(3), later TIMESTAMP(3), z TIMESTAMP_LTZ(3), d DATE, x DOUBLE, p STRING, \
     label STRING, v ROW<id BIGINT, name STRING>, ts ARRAY<TIMESTAMP(3)>",
    "SELECT t, t + INTERVAL '1' HOUR, z, CAST(t AS DATE), i, CAST(p AS STRING), \
     CAST(z AS STRING) || '/' || CAST(t AS STRING), u, ARRAY[t] FROM s",
    2,
);
const DAYS: Query = (
    "window_start TIMESTAMP(3), closed TIMESTAMP(3), label STRING, n BIGINT",
    "SELECT window_start, window_end, CAST(window_start AS STRING), COUNT(*) \
     FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(t), INTERVAL '1' DAY)) GROUP BY window_start, window_end",
    1,
);
/// Flink's Avro has no TIMESTAMP_LTZ.
const FOR_AVRO: Query = (
    "t TIMESTAMP(3), d DATE, i INT, p DECIMAL(20, 2), a ARRAY<INT>, v ROW<id BIGINT, name STRING>",
    "SELECT t, CAST(t AS DATE), i, p, ARRAY[i, 2], u FROM s",
    2,
);

const JSON: &str = "'format' = 'json'";
const ISO: &str = "'format' = 'json', 'json.timestamp-format.standard' = 'ISO-8601'";
const BOUNDED: &str =
    "'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'";

/// Returns the differences.
pub async fn compare(broker: &Broker, flink: &mut Flink) -> Vec<String> {
    let bootstrap = &broker.bootstrap();
    let table = |name: &str, columns: &str, options: &str| {
        format!(
            "CREATE TABLE {name} {columns} WITH ('connector' = 'kafka', 'topic' = '{name}', \
             'properties.bootstrap.servers' = '{bootstrap}', {options})"
        )
    };
    let avro = format!(
        "'format' = 'avro-confluent', 'avro-confluent.url' = 'http://{}'",
        broker.http_address()
    );
    let cases = [
        ("UTC", ROWS, JSON),
        ("UTC", ROWS, ISO),
        ("UTC", DAYS, JSON),
        ("UTC", FOR_AVRO, &avro),
        ("Asia/Shanghai", ROWS, JSON),
        ("Asia/Shanghai", DAYS, ISO),
    ];
    write_source(bootstrap, cases.len()).await;
    let source = table("s", SOURCE, &format!("{JSON}, {BOUNDED}"));
    let (mut statements, mut declarations) = (vec![source.clone()], Vec::new());
    for (at, (zone, (columns, query, _), format)) in cases.iter().enumerate() {
        let script = |name: String, format: &str| {
            [
                table(&name, &format!("({columns})"), format),
                format!("INSERT INTO {name} {query}"),
            ]
        };
        statements.push(format!("ZONE {zone}"));
        statements.extend(script(
            format!("flink{at}"),
            if *format == avro { JSON } else { format },
        ));
        let own = script(format!("ours{at}"), format).join("; ");
        declarations.push(format!(
            "topic: ours{at}\nsql: |\n  SET 'table.local-time-zone' = '{zone}'; {source}; {own}\n"
        ));
    }
    flink.start_job(&statements);
    crate::apply(&declarations, bootstrap);
    flink.wait();
    let mut differences = Vec::new();
    for (at, (zone, (columns, _, count), format)) in cases.into_iter().enumerate() {
        let mut topic = format!("ours{at}");
        if format == avro {
            await_records(&topic, count, bootstrap).await;
            let columns = format!("({columns})");
            flink.start_job(&[
                table(&topic, &columns, &format!("{avro}, {BOUNDED}")),
                table("decoded", &columns, JSON),
                format!("INSERT INTO decoded SELECT * FROM {topic}"),
            ]);
            flink.wait();
            topic = "decoded".to_owned();
        }
        let ours = json!(first_records(&topic, count, bootstrap).await);
        let theirs: Value = json!(first_records(&format!("flink{at}"), count, bootstrap).await);
        if !same_values(&ours, &theirs) || !same_values(&theirs, &ours) {
            differences.push(format!("{zone}, {format}\nours:  {ours}\nFlink: {theirs}"));
        }
    }
    differences
}

async fn await_records(topic: &str, mut count: usize, bootstrap: &str) {
    let mut consumer = crate::results::consumer(topic, bootstrap).await;
    let all = async {
        while count > 0 {
            let records = consumer.poll(crate::APPLY_TIME_MAX).await.expect("results");
            count = count.saturating_sub(records.len());
        }
    };
    tokio::time::timeout(crate::APPLY_TIME_MAX, all)
        .await
        .expect("the job writes its results");
}

async fn write_source(bootstrap: &str, cases: usize) {
    let mut client = crate::connect(bootstrap).await;
    let targets = (0..cases).map(|at| format!("flink{at}"));
    for name in targets.chain(["s", "decoded"].map(str::to_owned)) {
        let topic = NewTopic {
            name,
            partitions: Some(1),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await.expect("a topic");
    }
    let mut producer = Producer::new(client, ProducerOptions::default());
    for value in RECORDS {
        let record = ProducerRecord {
            topic: "s",
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        producer.send(&record).await.expect("a record is taken");
    }
    producer.flush().await.expect("all records are written");
}
