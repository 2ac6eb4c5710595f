//! Random jobs on random streams, in the broker and in Apache Flink: the results must be equal.
//!
//! Both read the same topics. `job.rs` writes each job as a declaration, and `sql.rs` as Flink's
//! SQL. What is different on purpose (`docs/reference/flink.md`) is left out here, or put right in
//! the SQL. `flows/` does the same for joins and patterns.
//!
//! - `FLINK_SEED`: runs this seed alone;
//! - `FLINK_SEEDS`: how many seeds to run, by default 3, and 12 in a full run;
//! - `FLINK_FIRST`: the first of these seeds, by default 0.

mod bursts;
mod column;
mod flink;
mod flows;
mod formats;
mod job;
mod results;
mod sql;
mod stream;
mod targets;
mod trees;
mod window;

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::time::Duration;

use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::run_with_input;
use streamgauge_tests::random::Random;

use flink::Flink;
use job::{Job, Time};
use results::{Results, differences};
use stream::{Record, Stream};

const SEEDS: u64 = 12;
/// Flink plans and runs this many jobs at once.
const SEEDS_AT_ONCE: u64 = 12;
const APPLY_TIME_MAX: Duration = Duration::from_secs(60);
/// The most results of a seed that are shown.
const SHOWN_MAX: usize = 3;

#[test]
fn random_jobs_give_the_results_of_apache_flink() {
    beside_flink("flink", async |seeds, bootstrap, flink| {
        compare(seeds, bootstrap, flink, Sql::Written).await
    });
}

#[test]
fn random_joins_and_patterns_give_the_results_of_apache_flink() {
    beside_flink("flink-flows", async |seeds, bootstrap, flink| {
        flows::compare(seeds, bootstrap, flink, Sql::Written).await
    });
}

#[test]
fn random_nested_queries_and_their_exports_give_the_results_of_apache_flink() {
    beside_flink("flink-trees", async |seeds, bootstrap, flink| {
        trees::compare(seeds, trees::NESTED, bootstrap, flink).await
    });
}

#[test]
fn subqueries_and_their_exports_give_the_results_of_apache_flink() {
    beside_flink("flink-subqueries", async |seeds, bootstrap, flink| {
        trees::compare(seeds, trees::SUBQUERIES, bootstrap, flink).await
    });
}

#[test]
fn set_operations_limits_and_running_totals_give_the_results_of_apache_flink() {
    beside_flink("flink-revising", async |seeds, bootstrap, flink| {
        trees::compare(seeds, trees::REVISING, bootstrap, flink).await
    });
}

#[test]
fn exported_zones_lists_and_statistics_give_the_results_of_their_jobs() {
    beside_flink("flink-functions", async |seeds, bootstrap, flink| {
        trees::compare(seeds, trees::FUNCTIONS, bootstrap, flink).await
    });
}

#[test]
fn exported_arrays_replacements_and_extremes_give_the_results_of_their_jobs() {
    beside_flink("flink-arrays", async |seeds, bootstrap, flink| {
        trees::compare(seeds, trees::ARRAYS, bootstrap, flink).await
    });
}

#[test]
fn exported_jobs_give_the_same_results_in_apache_flink() {
    beside_flink("flink-export", async |seeds, bootstrap, flink| {
        let windows = compare(seeds.clone(), bootstrap, flink, Sql::Exported).await;
        [
            windows,
            flows::compare(seeds, bootstrap, flink, Sql::Exported).await,
        ]
        .concat()
    });
}

#[test]
fn exported_jobs_read_csv_avro_and_protobuf_in_apache_flink() {
    let Some((broker, mut flink)) = start("flink-formats") else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    assert!(runtime.block_on(formats::compare(&broker, &mut flink)));
}

#[test]
fn targets_get_the_types_and_time_formats_that_apache_flink_writes() {
    let Some((broker, mut flink)) = start("flink-targets") else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let differences = runtime.block_on(targets::compare(&broker, &mut flink));
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn exported_jobs_order_undeclared_iso_times() {
    let Some((broker, mut flink)) = start("flink-times") else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(trees::check_undeclared_times(
        &broker.bootstrap(),
        &mut flink,
    ));
}

/// The origin of the SQL that Flink runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sql {
    Written,
    Exported,
}

/// The statements of `export flink`, one a line, with sources that end.
fn export(declaration: &str, arguments: &[impl AsRef<OsStr>], bootstrap: &str) -> Vec<String> {
    let mut export = streamgauge();
    export
        .args(["export", "flink", "-f", "-", "-b", bootstrap])
        .args(arguments);
    let script =
        run_with_input(export, declaration.as_bytes(), APPLY_TIME_MAX).expect_success(declaration);
    let (_notes, script) = script
        .split_once("SET 'table.local-time-zone' = '")
        .expect("a time zone");
    let (zone, script) = script.split_once("';\n").expect("a time zone");
    let statements = script.split_terminator(";\n").map(|statement| {
        let line = statement.trim().replace('\n', " ");
        line.replace(
            "'on-event'",
            "'on-event', 'scan.bounded.mode' = 'latest-offset'",
        )
    });
    (zone != "UTC")
        .then(|| format!("ZONE {zone}"))
        .into_iter()
        .chain(statements)
        .collect()
}

/// `None` if the test is skipped.
fn start(name: &str) -> Option<(Broker, Flink)> {
    if only_streamgauge("derived topics") {
        return None;
    }
    // The records are older than the default retention, and Flink's last matches have the last of
    // all timestamps.
    let settings = [
        "log.retention.ms=-1",
        &format!("log.message.timestamp.after.max.ms={}", i64::MAX),
    ];
    let broker = Broker::start_with(name, &settings);
    let flink = Flink::start(broker.scratch_dir())?;
    Some((broker, flink))
}

fn beside_flink(
    name: &str,
    compare: impl AsyncFn(std::ops::Range<u64>, &str, &mut Flink) -> Vec<u64>,
) {
    let Some((broker, mut flink)) = start(name) else {
        return;
    };
    let seeds = test_scale::seeds("FLINK", 3, SEEDS);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut failed = Vec::new();
    let mut next = seeds.start;
    while next < seeds.end {
        let end = (next + SEEDS_AT_ONCE).min(seeds.end);
        failed.extend(runtime.block_on(compare(next..end, &broker.bootstrap(), &mut flink)));
        next = end;
    }
    assert!(failed.is_empty(), "seeds with differences: {failed:?}");
}

/// Runs the jobs of some seeds in both systems. Prints the differences, and returns the seeds that
/// have any.
async fn compare(
    seeds: std::ops::Range<u64>,
    bootstrap: &str,
    flink: &mut Flink,
    sql: Sql,
) -> Vec<u64> {
    let mut runs = Vec::new();
    for seed in seeds {
        let mut random = Random::new(seed);
        let mut job = Job::random(seed, &mut random);
        if sql == Sql::Exported {
            // An export refuses early results.
            job.has_early_results = false;
        }
        let stream = Stream::random(&job, &mut random);
        create_topics(&job, bootstrap).await;
        if bursts::gets_burst(&job) {
            apply(&[job.declaration()], bootstrap);
            bursts::await_silence(&job, bootstrap);
        }
        write(&job, &stream, bootstrap).await;
        runs.push((job, stream));
    }
    // A time zone holds for all statements after it.
    runs.sort_by_key(|(job, _)| job.window.zone);
    let statements = runs.iter().flat_map(|(job, _)| match sql {
        Sql::Written => job.statements(bootstrap),
        Sql::Exported => {
            // A slow start of Flink must not make a partition idle.
            let declaration = job
                .declaration()
                .replace(&job.derived(), &job.flink())
                .replace("timeout: 1s", "timeout: 1h");
            export(
                &declaration,
                &[
                    "--type=shop=STRING",
                    "--type=status=STRING",
                    "--type=quantity=BIGINT",
                ],
                bootstrap,
            )
        }
    });
    flink.start_job(&statements.collect::<Vec<_>>());
    let declarations: Vec<String> = runs.iter().map(|(job, _)| job.declaration()).collect();
    apply(&declarations, bootstrap);
    flink.wait();
    let mut failed = Vec::new();
    for (job, stream) in &runs {
        let theirs = results::of_flink(job, bootstrap).await;
        let ours = results::of_the_broker(job, stream.groups, &theirs, bootstrap).await;
        println!("seed {}: {} results", job.seed, theirs.len());
        if let Some(report) = report(job, stream, &ours, &theirs) {
            println!("{report}");
            failed.push(job.seed);
        }
    }
    failed
}

fn apply(declarations: &[String], bootstrap: &str) {
    let mut apply = streamgauge();
    apply.args(["apply", "-f", "-", "--bootstrap-server", bootstrap]);
    let declarations = declarations.join("---\n");
    run_with_input(apply, declarations.as_bytes(), APPLY_TIME_MAX).expect_success(&declarations);
}

async fn connect(bootstrap: &str) -> Client {
    let client = Client::connect(ClientOptions::new(bootstrap)).await;
    client.expect("a connection")
}

async fn create_topics(job: &Job, bootstrap: &str) {
    let mut client = connect(bootstrap).await;
    for (name, partitions) in [(job.source(), job.partitions), (job.flink(), 1)] {
        let topic = NewTopic {
            name,
            partitions: Some(partitions),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await.expect("a topic");
    }
}

/// Writes the records. Those of a burst arrive one partition after the other.
async fn write(job: &Job, stream: &Stream, bootstrap: &str) {
    let mut producer = Producer::new(connect(bootstrap).await, ProducerOptions::default());
    let mut records = Vec::from_iter(&stream.records);
    if !bursts::gets_burst(job) {
        return send(&mut producer, job, &records).await;
    }
    records.sort_by_key(|record| record.partition);
    for batch in records.chunk_by(|one, other| one.partition == other.partition) {
        send(&mut producer, job, batch).await;
    }
}

async fn send(producer: &mut Producer, job: &Job, records: &[&Record]) {
    for record in records {
        let record = ProducerRecord {
            topic: &job.source(),
            partition: Some(record.partition),
            timestamp: record
                .time
                .filter(|_| job.time == Time::Record)
                .unwrap_or(0),
            value: record.value.as_deref().map(str::as_bytes),
            ..ProducerRecord::default()
        };
        producer.send(&record).await.expect("a record is taken");
    }
    producer.flush().await.expect("all records are written");
}

/// Describes the first differences; `None` if there are none.
fn report(job: &Job, stream: &Stream, ours: &Results, theirs: &Results) -> Option<String> {
    let different = differences(job, ours, theirs);
    if different.is_empty() {
        return None;
    }
    let mut text = format!(
        "seed {}: {} results of {} differ from those of Flink\n\n{}\n{}\n",
        job.seed,
        different.len(),
        ours.len().max(theirs.len()),
        job.declaration(),
        job.statements("…").join(";\n")
    );
    for key in different.into_iter().take(SHOWN_MAX) {
        let result = |results: &Results| match results.get(key) {
            Some(result) => serde_json::to_string(result).expect("JSON"),
            None => "no result".to_owned(),
        };
        _ = write!(
            text,
            "\n{key}\nours:  {}\nFlink: {}\n{}",
            result(ours),
            result(theirs),
            stream.of_result(job, ours.get(key).or(theirs.get(key))?)
        );
    }
    _ = write!(
        text,
        "\nTo repeat this: FLINK_SEED={} cargo test --workspace --test flink -- --nocapture\n",
        job.seed
    );
    Some(text)
}
