//! Measures the CPU time of `streamgauge sql` and `streamgauge import`. `README.md` has the parts.

mod formats;
mod functions;
mod import;
mod joins;
mod ratios;
mod scans;
mod spill;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::variables::{number, selects};
use streamgauge_tests::broker::{empty_directory, streamgauge};
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::{poll, run};

const TIME_MAX: Duration = Duration::from_secs(600);
const IDLE_TIME: Duration = Duration::from_millis(200);

fn main() {
    let repeats = number("BENCH_REPEATS", 3);
    let records = number("BENCH_EVENTS", 2_000_000);
    let requirements =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/queries/requirements.txt");
    let python = || python_with("queries-python", &requirements, "DuckDB").expect("Python 3");
    if let Some(suite) = std::env::var_os("BENCH_CLICKBENCH") {
        return clickbench(&python(), suite.as_ref());
    }
    let directory = empty_directory("benches", "scans");
    if selects("BENCH_PART", "scans") {
        scans::measure(&python(), &directory, records, repeats);
    }
    if selects("BENCH_PART", "functions") {
        functions::measure(&python(), &directory, records, repeats);
    }
    if selects("BENCH_PART", "formats") {
        formats::measure(&python(), &directory, records, repeats);
    }
    fs::remove_dir_all(directory).expect("the files can be removed");
    if selects("BENCH_PART", "joins") {
        joins::measure(repeats);
    }
    if selects("BENCH_PART", "spill") {
        spill::measure(records, repeats);
    }
    if selects("BENCH_PART", "import") {
        import::measure(&python(), records as i64, repeats);
    }
}

fn clickbench(python: &Path, suite: &Path) {
    let server = Server::start(Peer::Streamgauge).expect("a broker");
    let mut script = Command::new(python);
    script
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/query/clickbench.py"))
        .arg(streamgauge().get_program())
        .arg(server.address().to_string())
        .arg(server.process_id().to_string())
        .arg(server.data_dir().with_file_name("orders.json"))
        .arg(suite);
    print!("{}", run(script, TIME_MAX * 6).expect_success("ClickBench"));
}

/// Runs a command of the program, and returns its output.
fn command(server: &Server, arguments: &[&str]) -> String {
    let mut command = streamgauge();
    command
        .args(arguments)
        .args(["-b", &server.address().to_string()]);
    run(command, TIME_MAX).expect_success(arguments[0])
}

/// Applies a job to a backlog, and returns the broker's CPU seconds until its results are right.
/// They are read only while the broker is idle, so that the figure has no polling in it.
fn job_seconds(server: &Server, directory: &Path, job: &str, is_right: impl Fn() -> bool) -> f64 {
    let path = directory.join("job.yaml");
    fs::write(&path, job).expect("the file can be written");
    let before = server.cpu_seconds();
    command(server, &["apply", "-f", &path.to_string_lossy()]);
    let seconds = poll(TIME_MAX, || {
        let earlier = server.cpu_seconds();
        std::thread::sleep(IDLE_TIME);
        let now = server.cpu_seconds();
        (now - earlier < 0.015 && is_right()).then_some(now - before)
    });
    seconds.unwrap_or_else(|| panic!("the job never has DuckDB's rows: {job}"))
}

/// The user and system time of the child processes that have ended.
fn children_cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("a process has a stat file");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    let ticks = fields.split_whitespace().skip(13).take(2);
    ticks
        .map(|it| it.parse::<f64>().expect("a number"))
        .sum::<f64>()
        / 100.0
}
