//! README's tour: its commands, as they are written there, end with a result.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{free_port, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::{missing, on_path};
use streamgauge_tests::process::{poll, run, spawn};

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
    if !on_path("curl") && missing::<()>("curl", "the commands of the tour").is_none() {
        return;
    }
    let tour = tour();
    let [build, serve, commands @ ..] = &tour[..] else {
        panic!("{tour:?}");
    };
    assert!(build.starts_with("cargo build"), "{build}");
    let serve = serve.split(" &").next().unwrap_or_default();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (port, http_port) = (free_port(), free_port().to_string());
    let mut broker = streamgauge();
    for word in serve.split_whitespace().skip(1) {
        match word {
            "./data" => broker.arg(directory.path()),
            word => broker.arg(word.replace("9092", &port.to_string())),
        };
    }
    broker.env(
        "STREAMGAUGE_HTTP_LISTENERS",
        format!("127.0.0.1:{http_port}"),
    );
    let mut broker = spawn(broker);
    let listens = poll(TIME_MAX, || TcpStream::connect(("127.0.0.1", port)).ok());
    assert!(listens.is_some(), "{serve}: nothing listens");

    let commands = commands.join("\n").replace("9644", &http_port);
    let mut shell = Command::new("bash");
    shell
        .args(["-c", &format!("{PRELUDE}{commands}")])
        .env("no_proxy", "*")
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .env("PROGRAM", streamgauge().get_program())
        .env("STREAMGAUGE_BOOTSTRAP_SERVER", format!("127.0.0.1:{port}"));
    let said = run(shell, TIME_MAX).expect_success("the tour");
    assert!(said.contains(r#""orders":1,"revenue":19.9"#), "{said}");
    broker.kill().expect("the broker can be killed");
    broker.wait().expect("the broker can be reaped");
}
