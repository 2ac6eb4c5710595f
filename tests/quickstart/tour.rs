//! README's tour: its commands, as written, end with a result that the web UI shows.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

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
fn the_tour_shows_the_result_of_its_only_order() {
    if only_streamgauge("derived topics") {
        return;
    }
    let tour = tour();
    let [build, serve, commands @ ..] = &tour[..] else {
        panic!("{tour:?}");
    };
    assert!(build.starts_with("cargo build"), "{build}");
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
