//! The change events of databases, through a broker and its commands.

mod postgres;

use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(180);

fn try_on(broker: &Broker, arguments: &[&str], input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments).args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// Returns the command's output and its warnings.
fn on(broker: &Broker, arguments: &str, input: &str) -> String {
    let finished = try_on(broker, &Vec::from_iter(arguments.split(' ')), input);
    let warnings = finished.stderr.clone();
    finished.expect_success(arguments) + &warnings
}

/// JSON lines in one spelling and order.
fn rows_of(lines: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(lines.lines().map(|line| {
        let mut row: Value = serde_json::from_str(line).expect(line);
        for value in row.as_object_mut().expect(line).values_mut() {
            *value = value.as_f64().map_or(value.clone(), Value::from);
        }
        row.sort_all_objects();
        row.to_string()
    }));
    rows.sort();
    rows
}

/// Waits until an ad hoc query gives these rows, and returns its warnings.
fn wait_for_rows(broker: &Broker, query: &str, expected: &str) -> String {
    let (expected, mut last) = (rows_of(expected), (Vec::new(), String::new()));
    poll(TIME_MAX, || {
        let finished = try_on(broker, &["sql", query], "");
        last = (rows_of(&finished.stdout), finished.stderr);
        (last.0 == expected).then_some(())
    });
    assert_eq!(last.0, expected, "{query}\n{}", last.1);
    last.1
}

fn wait_for_description(broker: &Broker, job: &str, is_right: impl Fn(&str) -> bool) {
    let describe = || on(broker, &format!("job describe {job}"), "");
    let found = poll(TIME_MAX, || is_right(&describe()).then_some(()));
    assert!(found.is_some(), "{}", describe());
}

#[test]
fn a_delete_without_a_row_is_reported_everywhere_until_its_row_is_read() {
    const WARNING: &str = "1 delete matched no row";
    let mut broker = Broker::start("changes-unmatched");
    let send = |broker: &Broker, partition: i32, kind: &str, ts: i64, id: i64| {
        let event = format!(r#"{{"type":"{kind}","ts":{ts},"data":{{"id":{id},"n":{id}0}}}}"#);
        on(
            broker,
            &format!("produce db --partition {partition}"),
            &event,
        );
    };
    on(&broker, "topic create db -p 2", "");
    send(&broker, 0, "insert", 1, 1);
    send(&broker, 0, "delete", 3, 2);
    let job = "{ topic: total, from: { topic: db, changelog: maxwell }, aggregate: { n: sum(n) } }";
    let query = "CREATE TABLE db (id INT, n INT) WITH ('format' = 'maxwell-json'); \
                 SELECT SUM(n) AS n FROM db";
    let tried = on(&broker, "job test -f -", job);
    assert!(tried.contains(WARNING), "{tried}");
    let warnings = wait_for_rows(&broker, query, r#"{"n":10}"#);
    assert!(warnings.contains(WARNING), "{warnings}");
    on(&broker, "apply -f -", job);
    wait_for_description(&broker, "total", |text| text.contains(WARNING));
    broker.kill_and_restart();
    wait_for_description(&broker, "total", |text| text.contains(WARNING));

    send(&broker, 1, "insert", 2, 2);
    send(&broker, 1, "insert", 4, 3);
    wait_for_rows(&broker, "SELECT n FROM total", r#"{"n":40}"#);
    wait_for_description(&broker, "total", |text| !text.contains(WARNING));
    let warnings = wait_for_rows(&broker, query, r#"{"n":40}"#);
    assert!(!warnings.contains(WARNING), "{warnings}");
}
