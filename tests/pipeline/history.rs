//! A job without a bound on disorder counts the records that were stored when it began, as a query
//! does.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(30);

fn cli(broker: &Broker, arguments: &[&str], input: &str) -> String {
    let mut command = streamgauge();
    command.args(arguments);
    command.args(["--bootstrap-server", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0])
}

/// The sum of the column `n` over the last row of each window.
fn total(rows: &str) -> i64 {
    let rows = rows
        .lines()
        .filter_map(|row| serde_json::from_str::<Value>(row).ok());
    let last = rows.map(|row| (row["window_start"].to_string(), row["n"].as_i64()));
    BTreeMap::from_iter(last).into_values().flatten().sum()
}

#[test]
fn a_job_counts_a_file_in_any_order() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("history");
    let record = |minute: i64, second: i64| {
        format!("{{\"t\":\"2025-12-28T12:{minute:02}:{second:02}Z\"}}\n")
    };
    let three = String::from_iter([5, 6, 1].map(|minute| record(minute, 0)));
    let newest_first = String::from_iter((0..3_600).rev().map(|at| record(at / 60, at % 60)));
    let yaml = "time: { field: t, idle_timeout: 1s }\nwindow: { tumbling: 1m }\n\
                aggregate: { n: count(*) }\nfrom: { topic: three }";
    let sql = "time: { idle_timeout: 1s }\nlimits: { groups_per_partition: 100 }\n\
               sql: SELECT count(*) AS n FROM export GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)";
    for (topic, partitions, file, query) in [
        ("three", "1", three, yaml),
        ("export", "3", newest_first, sql),
    ] {
        cli(
            &broker,
            &["topic", "create", topic, "--partitions", partitions],
            "",
        );
        cli(&broker, &["produce", topic], &file);
        let (job, records) = (format!("{topic}-counts"), file.lines().count() as i64);
        let declaration = format!("topic: {job}\n{query}\n");
        let test = ["job", "test", "-f", "-", "--last", "5000"];
        assert_eq!(total(&cli(&broker, &test, &declaration)), records);
        cli(&broker, &["apply", "-f", "-"], &declaration);
        let counted = || {
            total(&cli(
                &broker,
                &["consume", &job, "--from-beginning", "--timeout", "1s"],
                "",
            ))
        };
        let is_whole = poll(TIME_MAX, || (counted() == records).then_some(()));
        assert!(is_whole.is_some(), "{} of {records}", counted());
    }
}
