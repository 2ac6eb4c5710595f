//! `streamgauge sql` and `topic fields`.

use std::path::Path;
use std::process::Command;

use streamgauge_tests::broker::{Broker, Peer, streamgauge};
use streamgauge_tests::fetch::{java, python_with};
use streamgauge_tests::process::{latest_output, poll, run, spawn_logged, wait};

use crate::{TIME_MAX, fill, on, try_on};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/queries");

/// Runs a script with the program and the broker as its first arguments.
fn script(name: &str, broker: &Broker, argument: &str) {
    let requirements = Path::new(HERE).join("requirements.txt");
    let Some(python) = python_with("queries-python", &requirements, "DuckDB") else {
        return;
    };
    let mut python = Command::new(python);
    python.arg("-B").arg(format!("{HERE}/{name}"));
    python
        .arg(streamgauge().get_program())
        .args([&broker.bootstrap(), argument]);
    python
        .env_remove("STREAMGAUGE_BIN")
        .current_dir(broker.scratch_dir());
    println!("{}", run(python, TIME_MAX * 5).expect_success(name));
}

#[test]
fn random_queries_equal_those_of_duckdb() {
    let count = std::env::var("QUERY_COUNT").unwrap_or(test_scale::count(30, 100).to_string());
    script("beside_duckdb.py", &Broker::start("queries-duckdb"), &count);
}

#[test]
fn duckdb_reads_parquet_with_its_types() {
    script("parquet.py", &Broker::start("queries-parquet"), "events");
}

#[test]
fn a_query_has_the_current_time_and_a_zone_and_a_job_explains_their_fate() {
    let broker = Broker::start("queries-clock");
    let bootstrap = broker.bootstrap();
    fill(&bootstrap, "orders", "1", 30);
    let sql = |arguments: &[&str]| try_on(&bootstrap, &[&["sql"], arguments].concat(), "");
    let recent = "SELECT count(*) FROM orders WHERE _timestamp > now() - INTERVAL '1 day'";
    assert_eq!(sql(&[recent]).expect_success("now"), "{\"count\":30}\n");

    let days = "SELECT date_trunc('day', `time`) AS d, count(*) AS n FROM orders GROUP BY 1";
    let rows = sql(&["--time-zone", "Asia/Tokyo", days]).expect_success("a zone");
    assert_eq!(rows, "{\"d\":\"2023-11-15T00:00:00.000+09:00\",\"n\":30}\n");

    let job = sql(&["--job", "n", recent]).expect_success("a temporal filter");
    assert!(job.contains("WHERE _timestamp > now()"), "{job}");
    let today = "SELECT count(*) FROM orders WHERE _timestamp >= today()";
    let job = sql(&["--time-zone", "Asia/Tokyo", "--job", "n", today]);
    assert!(
        job.stderr
            .contains("leaves out the filter _timestamp >= today()"),
        "{}",
        job.stderr
    );
    let job = job.expect_success("--job");
    assert!(
        job.contains("'Asia/Tokyo'; SELECT") && !job.contains("WHERE"),
        "{job}"
    );
    on(&bootstrap, &["apply", "-f", "-"], &job);

    let older = recent.replace('>', "<");
    for (arguments, error) in [
        (&["--follow", &older][..], "not a job or --follow"),
        (
            &["--time-zone", "Tokyo", days],
            "did you mean 'Asia/Tokyo'?",
        ),
        (
            &["--follow", "-o", "parquet", days],
            "needs a query that ends",
        ),
    ] {
        let stderr = sql(arguments).stderr;
        assert!(stderr.contains(error), "{stderr}");
    }
}

#[test]
fn queries_work_against_apache_kafka() {
    if java().is_none() {
        return;
    }
    let kafka = Broker::start_peer(Peer::Kafka, "queries-kafka", &[]);
    script("beside_duckdb.py", &kafka, "15");
    follows(&kafka);
}

#[test]
fn the_shell_completes_names_and_keeps_its_history() {
    let broker = Broker::start("queries-shell");
    fill(&broker.bootstrap(), "orders", "2", 30);
    script("shell.py", &broker, "orders");
}

#[test]
fn a_following_query_prints_changed_rows() {
    follows(&Broker::start("queries-follow"));
}

fn follows(broker: &Broker) {
    let (bootstrap, log) = (broker.bootstrap(), broker.scratch_dir().join("follow.log"));
    fill(&bootstrap, "followed", "3", 5);
    let mut command = streamgauge();
    let sql = "SELECT count(*) FROM followed GROUP BY TUMBLE(`time`, INTERVAL '1' MINUTE)";
    command.args(["sql", "--follow", "-b", &bootstrap, sql]);
    let mut child = spawn_logged(command, &log);
    let prints = |text: &str| {
        let found = poll(TIME_MAX, || {
            latest_output(&log).contains(text).then_some(())
        });
        found.unwrap_or_else(|| panic!("no {text} in {}", latest_output(&log)));
    };
    prints("\"count\":5}");
    on(
        &bootstrap,
        &["produce", "followed"],
        "{\"time\":1700000050}",
    );
    prints("\"count\":6}");
    let mut interrupt = Command::new("kill");
    interrupt.args(["-INT", &child.id().to_string()]);
    run(interrupt, TIME_MAX).expect_success("kill");
    assert!(wait(&mut child, TIME_MAX).is_some_and(|status| status.success()));
    prints("Read 6 records");
}

#[test]
fn a_query_reads_what_it_needs_and_says_what_it_lacks() {
    let broker = Broker::start("queries-reading");
    let bootstrap = broker.bootstrap();
    let sql = |arguments: &[&str]| try_on(&bootstrap, &[&["sql"], arguments].concat(), "");
    fill(&bootstrap, "orders", "1", 40_000);
    let few = sql(&["SELECT id FROM orders WHERE _offset >= 39998"]);
    assert_eq!(few.stdout, "{\"id\":39998}\n{\"id\":39999}\n");
    assert!(few.stderr.contains("Read 2 records"), "{}", few.stderr);
    for arguments in [
        &["SELECT id FROM orders WHERE _partition = 1"][..],
        &["SELECT id FROM orders WHERE _timestamp > TIMESTAMP '2199-01-01 00:00:00'"],
        &["SELECT id FROM orders", "--since", "2199-01-01"],
    ] {
        let said = sql(arguments).stderr;
        assert!(said.contains("Read 0 records (0 bytes)"), "{said}");
    }

    let top = "SELECT id FROM orders ORDER BY shop LIMIT 39000";
    let cut = sql(&[top, "--max-memory", "1"]);
    assert!(
        !cut.status.success() && cut.stderr.contains("Incomplete"),
        "{}",
        cut.stderr
    );
    on(&bootstrap, &["produce", "orders"], "{broken");
    let said = sql(&["SELECT sum(idd) FROM orders"]).stderr;
    for part in [
        "1 unreadable",
        "offset 40000 of orders-0",
        "did you mean `id`",
    ] {
        assert!(said.contains(part), "{said}");
    }
    on(&bootstrap, &["produce", "orders"], &"oops\n".repeat(50));
    let counted = sql(&["SELECT count(*) AS n FROM orders"]);
    assert_eq!(counted.stdout, "{\"n\":40000}\n", "{}", counted.stderr);
    fill(&bootstrap, "refunds", "1", 3);
    let join = "SELECT count(*) FROM refunds r JOIN orders o ON r.id = o.id";
    let said = sql(&[join, "--since", "2199-01-01"]).stderr;
    assert!(
        said.contains("each of the topics orders, refunds"),
        "{said}"
    );
    let said = sql(&["SELECT id\nFROM ordrs"]).stderr;
    assert!(
        said.starts_with(
            "error: sql:2:6: topic 'ordrs' does not exist\n  FROM \
         ordrs\n       ^\nhelp: did you mean 'orders'?"
        ),
        "{said}"
    );
    let counts = "SELECT shop, count(*) FROM orders GROUP BY shop LIMIT 2";
    let changing = sql(&[counts, "--follow"]).stderr;
    assert!(changing.contains("need ORDER BY"), "{changing}");
    let piped = on(
        &bootstrap,
        &["sql", "-o", "csv"],
        "\u{feff}-- first\r\nSELECT shop FROM orders\r\nLIMIT 3;\r\n",
    );
    assert_eq!(piped, "shop\na\nb\n\"'=c\"\n");
}

#[test]
fn formats_are_detected_or_named() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-formats", &[]);
    let bootstrap = broker.bootstrap();
    let sql = |arguments: &[&str]| on(&bootstrap, &[&["sql"], arguments].concat(), "");
    on(&bootstrap, &["topic", "create", "logs", "-p", "1"], "");
    on(&bootstrap, &["produce", "logs"], "level=warn\nlevel=info\n");
    assert_eq!(
        sql(&["SELECT * FROM logs LIMIT 1", "--format", "text"]),
        "{\"value\":\"level=warn\"}\n"
    );
    for all in [
        "SELECT * FROM logs OFFSET 1",
        "SELECT * FROM logs ORDER BY level LIMIT 1",
    ] {
        assert_eq!(sql(&[all, "--format", "logfmt"]), "{\"level\":\"info\"}\n");
    }

    on(&bootstrap, &["topic", "create", "readings", "-p", "1"], "");
    on(
        &bootstrap,
        &["apply", "-f", "-"],
        include_str!("../../examples/energy-per-hour.yaml"),
    );
    on(
        &bootstrap,
        &["produce", "readings"],
        include_str!("../../examples/data/readings.csv"),
    );
    on(
        &bootstrap,
        &["consume", "energy-per-hour", "--from-beginning", "-n", "2"],
        "",
    );
    let registry = format!("--schema-registry=http://{}", broker.http_address());
    let first = "SELECT * FROM `energy-per-hour` WHERE site = 'Office' LIMIT 1";
    for arguments in [&[first][..], &[first, &registry]] {
        let row = sql(arguments);
        assert!(row.contains("\"kwh\":0.3"), "{row}");
    }
    let fields = try_on(&bootstrap, &["topic", "fields", "energy-per-hour"], "");
    assert!(
        fields.stdout.contains("kwh") && fields.stderr.contains("as avro"),
        "{}",
        fields.stderr
    );
}
