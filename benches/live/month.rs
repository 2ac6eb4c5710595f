//! Thirty days of 100 series by minute: their size, a restart, and PromQL beside Prometheus.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use serde_json::Value;
use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Column, Peer, Server, cpu_seconds_in, cpu_seconds_of};
use streamgauge_benches::table::Table;
use streamgauge_tests::broker::{empty_directory, free_port};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run_with_input, spawn_logged};

use crate::TIME_MAX;
use crate::brokers::{create, log_bytes, run};
use crate::trickle::now_ms;

const MINUTES: i64 = 30 * 1_440;
const HOSTS: i64 = 100;
const JOB: &str = "topic: pm\nfrom: { topic: samples }\ntime: record\ngroup_by: [host]\n\
                   window: { tumbling: 1m }\nconfigs: { compression.type: zstd }\n\
                   aggregate: { n: count(*), total: sum(ms), slowest: max(ms) }\n";
const QUERIES: [&str; 3] = [
    "sum(sum_over_time(pm_total[1h]))",
    "max_over_time(pm_total{host='h7'}[1h])",
    "pm_total",
];
const ROUNDS: u32 = 20;

fn value(minute: i64, host: i64) -> u64 {
    let seed = ((minute * HOSTS + host) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((seed ^ (seed >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) % 2_000
}

pub fn compare(table: &mut Table) {
    let first = now_ms() as i64 / 60_000 - MINUTES - 5;
    let settings = [
        format!("http.listeners=127.0.0.1:{}", free_port()),
        "log.retention.ms=-1".to_owned(),
    ];
    let mut server = Server::start_with(Peer::Streamgauge, &settings).expect("a broker");
    fill(server.address(), first);
    let mut add = |row: &str, figure| table.add(row, Column::Streamgauge, figure);
    add(
        "bytes of a result",
        log_bytes(server.address(), "pm") / (MINUTES * HOSTS) as f64,
    );

    let before = server.cpu_seconds() + cpu_seconds_of_children();
    run(
        server.address(),
        &["sql", "SELECT host, sum(ms) FROM samples GROUP BY host"],
        "",
    );
    add(
        "a scan of the source, CPU s",
        server.cpu_seconds() + cpu_seconds_of_children() - before,
    );

    let (from, to) = (first * 60_000, (first + MINUTES) * 60_000);
    let chart = format!("/api/topics/pm/chart?column=total&from={from}&to={to}");
    let before = server.cpu_seconds();
    let drawn = get(server.http_address(), &chart);
    add("the first chart, CPU s", server.cpu_seconds() - before);
    server.kill();
    server.start_again();
    assert_eq!(
        get(server.http_address(), &chart)["groups"],
        drawn["groups"]
    );
    add("from a restart to that chart, CPU s", server.cpu_seconds());

    let directory = empty_directory("benches", "month");
    let (mut prometheus, address) = start_prometheus(&directory, first).expect("Debian's packages");
    for query in QUERIES {
        // No step lies on a sample, where Prometheus 2 and 3 differ.
        let (start, end) = (first * 60 + 3_630, (first + MINUTES) * 60);
        let encoded = String::from_iter(query.bytes().map(|it| format!("%{it:02X}")));
        let path = format!("/api/v1/query_range?query={encoded}&start={start}&end={end}&step=3600");
        let servers = [
            (
                Column::Streamgauge,
                server.http_address(),
                server.process_id(),
            ),
            (Column::Kafka, address, prometheus.id()),
        ];
        let [ours, theirs] = servers.map(|(column, address, process_id)| {
            let answer = get(address, &path);
            let before = cpu_seconds_of(process_id);
            (0..ROUNDS).for_each(|_| drop(send(address, "GET", &path, &[], b"")));
            let ms = (cpu_seconds_of(process_id) - before) * 1e3 / f64::from(ROUNDS);
            table.add(&format!("`{query}`, CPU ms"), column, ms);
            let series = answer["data"]["result"].as_array().expect("series").iter();
            let points = series.flat_map(|it| it["values"].as_array().expect("points"));
            Vec::from_iter(points.map(|it| (it[0].as_f64(), it[1].clone())))
        });
        assert!(!ours.is_empty() && ours == theirs, "{query} differs");
    }
    prometheus
        .kill()
        .and_then(|()| prometheus.wait())
        .expect("Prometheus stops");
    fs::remove_dir_all(directory).expect("its files can be deleted");
}

fn fill(broker: SocketAddr, first: i64) {
    create(&[broker], "samples", 1);
    let requests = Vec::from_iter((first..first + MINUTES).map(|minute| {
        let record = |host: usize| {
            format!(
                r#"{{"host":"h{host}","ms":{}}}"#,
                value(minute, host as i64)
            )
        };
        produce_request(
            "samples",
            0,
            &batch(HOSTS as usize, minute * 60_000, |it| {
                record(it).into_bytes()
            }),
        )
    }));
    let mut connection = Connection::open(broker);
    connection.produce("samples", requests.iter().map(Vec::as_slice), 50);
    run(broker, &["apply", "-f", "-"], JOB);
    let has_all = || {
        connection
            .end_offset("pm", 0)
            .filter(|it| *it >= MINUTES * HOSTS)
    };
    poll(TIME_MAX, has_all).expect("all results");
}

fn start_prometheus(directory: &Path, first: i64) -> Option<(Child, SocketAddr)> {
    let mut samples = BufWriter::new(File::create(directory.join("samples")).ok()?);
    for minute in first..first + MINUTES {
        for host in 0..HOSTS {
            writeln!(
                samples,
                "pm_total{{host=\"h{host}\"}} {} {}",
                value(minute, host),
                (minute + 1) * 60
            )
            .ok()?;
        }
    }
    writeln!(samples, "# EOF")
        .and_then(|()| samples.flush())
        .ok()?;
    fs::write(directory.join("prometheus.yml"), "rule_files: []").ok()?;
    let mut backfill = Command::new(debian("prometheus")?.join("usr/bin/promtool"));
    let arguments = "tsdb create-blocks-from openmetrics --max-block-duration=486h samples tsdb";
    backfill.current_dir(directory).args(arguments.split(' '));
    run_with_input(backfill, b"", TIME_MAX).expect_success("promtool");
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut serve = Command::new(debian("prometheus")?.join("usr/bin/prometheus"));
    serve.current_dir(directory).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=tsdb",
        "--storage.tsdb.retention.time=1y",
        &format!("--web.listen-address={address}"),
    ]);
    Some((spawn_logged(serve, &directory.join("log")), address))
}

/// Waits while the server starts.
fn get(address: SocketAddr, path: &str) -> Value {
    let answered = poll(TIME_MAX, || {
        TcpStream::connect(address).ok()?;
        Some(send(address, "GET", path, &[], b"")).filter(|(status, _)| *status != 503)
    });
    let (status, answer) = answered.expect("an answer");
    assert_eq!(status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).expect("JSON")
}

/// Covers the commands that have ended. Their times follow those of this process.
fn cpu_seconds_of_children() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("this is Linux");
    let (_, fields) = stat.rsplit_once(") ").expect("a name");
    cpu_seconds_in(&format!(
        ") {}",
        Vec::from_iter(fields.split(' ').skip(2)).join(" ")
    ))
}
