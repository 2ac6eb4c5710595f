//! Jobs on a backed-up topic under a paced load, with and without their state in the save points.

use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{batch, produce_request};
use streamgauge_benches::server::settle;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::minio::Minio;
use streamgauge_tests::process::run_with_input;

use super::{Rows, TIME_MAX, command, connect, number, start_with};

const TOTALS: usize = 8;
const KEYS: usize = 1_000;
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

pub fn measure(minio: &Minio, repeats: usize) -> Rows {
    let mut rows = Rows::default();
    for round in 0..repeats {
        // Each kind goes first in every other round.
        let mut both = [round % 2 == 0, round % 2 == 1].map(|it| load(minio, round, it));
        both.rotate_left(round % 2);
        rows.add(
            "broker CPU, % of a core",
            "at most 1.1",
            both.map(|it| it[0]),
        );
        rows.add("record to result, p50 ms", "", both.map(|it| it[1]));
        rows.add(
            "record to result, longest ms",
            "about 1",
            both.map(|it| it[2]),
        );
    }
    rows
}

/// The CPU, and the median and the longest time until a filter has passed a batch's first record.
fn load(minio: &Minio, round: usize, saves_jobs: bool) -> [f64; 3] {
    let mut settings = minio.settings(&format!("points-{round}-{saves_jobs}"));
    settings.push("streamgauge.remote.upload.interval.ms=5000".to_owned());
    let server = start_with(settings, 1_000);
    command(
        &server,
        "topic create events -p 1 -c retention.ms=-1 -c streamgauge.remote.backup=true",
    );
    let configs = if saves_jobs {
        ""
    } else {
        "configs: { streamgauge.remote.backup: false }"
    };
    let job = |name: &str, query: &str| {
        format!("---\ntopic: {name}\nfrom: {{ topic: events }}\n{query}\n{configs}\n")
    };
    let mut jobs = job("firsts", "where: v = 0");
    jobs.extend((0..TOTALS).map(|it| {
        job(
            &format!("total-{it}"),
            "group_by: [k]\naggregate: { n: sum(v) }",
        )
    }));
    let mut apply = streamgauge();
    apply.args(["apply", "-f", "-", "-b", &server.address().to_string()]);
    run_with_input(apply, jobs.as_bytes(), TIME_MAX).expect_success("apply");

    let (mut connection, count) = (
        connect(&server, "firsts", 1),
        number("BENCH_BATCH_RECORDS", 1_000),
    );
    let batch = batch(count, 0, |v| {
        format!(r#"{{"k":{},"v":{v}}}"#, v % KEYS).into()
    });
    let (request, mut sent) = (produce_request("events", 0, &batch), 0);
    let mut pass_batch = || {
        let began = Instant::now();
        connection.produce("events", [&request[..]], 1);
        connection.fetch("firsts", 0, sent, sent + 1);
        sent += 1;
        began.elapsed().as_secs_f64() * 1e3
    };
    pass_batch();
    settle();
    let (began, cpu_before, mut times) = (Instant::now(), server.cpu_seconds(), Vec::new());
    for index in 1..=400 {
        times.push(pass_batch());
        thread::sleep((BATCH_INTERVAL * index).saturating_sub(began.elapsed()));
    }
    times.sort_by(f64::total_cmp);
    let cpu = (server.cpu_seconds() - cpu_before) / (BATCH_INTERVAL * 400).as_secs_f64();
    [cpu * 100.0, times[times.len() / 2], times[times.len() - 1]]
}
