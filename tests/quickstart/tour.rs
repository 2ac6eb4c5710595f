//! README's first job gives the results that it shows. The commands of its tour, as written, end
//! with a result in the web UI.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_engine::check::compile;
use streamgauge_engine::trial::Trial;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::broker::{free_port, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run, spawn};

use crate::web_ui::{DEFAULT_RANGE, expect_chart};

const README: &str = include_str!("../../README.md");
const TIME_MAX: Duration = Duration::from_secs(90);

/// Makes `streamgauge` a command. A reader ends `consume` by hand; here it ends with the first
/// result, or fails if there is none within 15 seconds.
const PRELUDE: &str = r#"
set -eu
streamgauge() {
    case "$1" in
        consume) "$PROGRAM" "$@" --max-messages 1 --timeout 15s ;;
        *) "$PROGRAM" "$@" ;;
    esac
}
"#;

/// The lines of the tour, without their indentation.
fn tour() -> Vec<&'static str> {
    let (_, section) = README
        .split_once("## A tour in ten lines\n")
        .expect("a tour");
    let lines = section.lines().skip_while(|line| line.is_empty());
    lines.map_while(|line| line.strip_prefix("    ")).collect()
}

#[test]
fn the_first_job_makes_its_results_of_its_records() {
    let blocks = README.split("\n\n").filter(|it| it.starts_with("    "));
    let blocks = Vec::from_iter(blocks.map(|it| it.replace("    ", "")));
    let mut records = BatchBuilder::new();
    for record in blocks[1].lines() {
        records.push(0, None, Some(record.as_bytes()), &[]);
    }
    let mut trial = Trial::new(compile("revenue", &blocks[0]).unwrap(), &[0], 1 << 41);
    trial.add(0, &records.build().unwrap()).unwrap();
    trial.end(0).unwrap();
    let results = trial.finish().unwrap().0.results.into_iter();
    let mut results = Vec::from_iter(results.filter_map(|it| it.value));
    results.sort();
    let shown = blocks[2].replace('…', r#""window_end":"2026-01-01T12:01:00.000Z""#);
    assert_eq!(results, Vec::from_iter(shown.lines()));
}

#[test]
fn the_version_has_the_commit() {
    let mut program = streamgauge();
    program.arg("--version");
    let version = run(program, TIME_MAX).expect_success("--version");
    let commit = version.strip_prefix(concat!("streamgauge ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit
        .and_then(|it| it.strip_suffix(")\n"))
        .expect(&version);
    if Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../.git")
        .exists()
    {
        let mut git = Command::new("git");
        git.args(["rev-parse", "HEAD"]);
        assert_eq!(
            run(git, TIME_MAX)
                .stdout
                .get(..8)
                .unwrap_or("unknown commit"),
            commit
        );
    }
}

#[test]
fn the_tour_shows_the_result_of_its_only_order() {
    if only_streamgauge("derived topics") {
        return;
    }
    let tour = tour();
    let [build, serve, commands @ ..] = &tour[..] else {
        panic!("{tour:?}");
    };
    assert!(build.starts_with("cargo install"), "{build}");
    let serve = serve.split(" &").next().unwrap_or_default();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let http = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut broker = streamgauge();
    for word in serve.split_whitespace().skip(1) {
        match word {
            "./data" => broker.arg(directory.path()),
            word => broker.arg(word.replace("9092", &port.to_string())),
        };
    }
    broker.env("STREAMGAUGE_HTTP_LISTENERS", http.to_string());
    let mut broker = spawn(broker);
    let listens = poll(TIME_MAX, || TcpStream::connect(("127.0.0.1", port)).ok());
    assert!(listens.is_some(), "{serve}: nothing listens");

    let commands = commands.join("\n");
    // The broker takes another HTTP port if the default is in use by another program.
    assert!(
        !commands.contains("9644"),
        "the tour writes to a fixed port"
    );
    let mut shell = Command::new("bash");
    shell
        .args(["-c", &format!("{PRELUDE}{commands}")])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .env("PROGRAM", streamgauge().get_program())
        .env("STREAMGAUGE_BOOTSTRAP_SERVER", format!("127.0.0.1:{port}"));
    let said = run(shell, TIME_MAX).expect_success("the tour");
    assert!(said.contains(r#""orders":1,"revenue":19.9"#), "{said}");
    expect_chart(http, "orders-per-minute", "revenue", DEFAULT_RANGE, 19.9);
    broker.kill().expect("the broker can be killed");
    broker.wait().expect("the broker can be reaped");
}
