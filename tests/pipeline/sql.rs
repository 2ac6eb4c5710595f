//! A statement of Flink SQL runs as it is written.

use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(30);

const STATEMENT: &str = "SELECT TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS window_end, \
                         SUM(order_amount) AS total_orders FROM orders \
                         GROUP BY TUMBLE(order_time, INTERVAL '1' MINUTE)";

/// The last order is past the end of the first minute.
const ORDERS: &str = r#"{"order_time":1763805600000,"order_amount":19.9}
{"order_time":1763805659999,"order_amount":5}
{"order_time":1763805660000,"order_amount":100}
"#;

#[test]
fn a_statement_on_the_command_line_gives_results() {
    if only_streamgauge("apply -e") {
        return;
    }
    let broker = Broker::start("sql");
    let on = |arguments: &[&str], input: &str| -> Finished {
        let mut command = streamgauge();
        command.args(arguments);
        command.args(["--bootstrap-server", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX)
    };
    on(&["topic", "create", "orders", "--partitions", "1"], "").expect_success("topic create");
    let apply = [
        "apply",
        "--topic",
        "totals",
        "--time-unit",
        "ms",
        "-e",
        STATEMENT,
    ];
    let said = on(&apply, "").expect_success("apply -e");
    assert!(said.contains("totals: created"), "{said}");
    let said = on(&apply, "").expect_success("apply -e once more");
    assert!(said.contains("totals: unchanged"), "{said}");
    on(&["produce", "orders"], ORDERS).expect_success("produce");
    let consume = [
        "consume",
        "totals",
        "--from-beginning",
        "--max-messages",
        "1",
    ];
    let result = on(&consume, "").expect_success("consume");
    let total = r#""window_end":"2025-11-22T10:01:00.000Z","total_orders":24.9"#;
    assert!(result.contains(total), "{result}");

    let refused = on(
        &[
            "apply",
            "--topic",
            "x",
            "-e",
            &format!("{STATEMENT} LIMIT x"),
        ],
        "",
    );
    assert!(!refused.status.success());
    assert!(
        refused
            .stderr
            .contains("-e:1:168: LIMIT takes a whole number"),
        "{}",
        refused.stderr
    );
}
