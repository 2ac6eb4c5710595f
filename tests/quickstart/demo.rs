//! `streamgauge demo`: the first command that a newcomer runs.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use streamgauge_tests::broker::{free_port, free_ports, only_streamgauge, streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{run, spawn, wait};

const TIME_MAX: Duration = Duration::from_secs(90);

/// One demo keeps a small machine busy.
static ONE_DEMO: Mutex<()> = Mutex::new(());
const HTTP_LISTENERS: &str = "STREAMGAUGE_HTTP_LISTENERS";

#[test]
fn the_demo_shows_results_and_goes_on_where_it_was() {
    if only_streamgauge("the demo") {
        return;
    }
    let _alone = ONE_DEMO.lock();
    let directory = tempfile::tempdir().expect("a temporary directory");
    for round in ["first", "second"] {
        let mut demo = streamgauge();
        demo.args([
            "demo",
            "--duration",
            "15s",
            "--past",
            "20s",
            "--listen",
            &format!("127.0.0.1:{}", free_port()),
        ]);
        demo.arg("--data-dir").arg(directory.path());
        demo.env(HTTP_LISTENERS, "127.0.0.1:0");
        let said = run(demo, TIME_MAX).expect_success(&format!("the {round} demo"));
        let results = said
            .lines()
            .filter(|line| line.contains("revenue") || line.contains("orders"))
            .count();
        assert!(results >= 2, "the {round} demo showed no results:\n{said}");
    }
}

#[test]
fn the_demo_begins_with_the_address_of_the_page_and_logs_no_colours_into_a_file() {
    if only_streamgauge("the demo") {
        return;
    }
    let _alone = ONE_DEMO.lock();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("output");
    let output = std::fs::File::create(&path).expect("a file for the output");
    let mut demo = streamgauge();
    demo.args(["demo", "--duration", "3s", "--past", "30s", "--data-dir"])
        .arg(directory.path().join("data"))
        .args(["--listen", &format!("127.0.0.1:{}", free_port())])
        .env(HTTP_LISTENERS, "127.0.0.1:0")
        .stdout(output.try_clone().expect("a second handle"))
        .stderr(output);
    let status = wait(&mut spawn(demo), TIME_MAX);
    let said = std::fs::read_to_string(&path).expect("the output");
    assert!(status.is_some_and(|status| status.success()), "{said}");
    assert!(said.starts_with("watch the shop at http://"), "{said}");
    let notes = said
        .lines()
        .filter(|it| it.contains("not optimised") && it.contains("--release"));
    assert_eq!(notes.count(), usize::from(cfg!(debug_assertions)), "{said}");
    assert!(!said.contains('\u{1b}'), "{said}");
    assert!(
        !said.contains("WARN") && said.lines().count() <= 20,
        "{said}"
    );
    assert!(directory.path().join("data/demo.log").is_file());
}

/// The test kills one of the brokers on the way. The demo says so, and goes on.
#[test]
fn the_demo_of_three_brokers_outlives_one_of_them() {
    if only_streamgauge("the demo") {
        return;
    }
    let _alone = ONE_DEMO.lock();
    let directory = tempfile::tempdir().expect("a temporary directory");
    // The ports between the brokers are 100 above those for clients.
    let port = free_ports(103);
    let other_program = TcpListener::bind((Ipv4Addr::LOCALHOST, free_port())).expect("a port");
    let in_use = other_program.local_addr().expect("an address");
    for round in test_scale::sample(1, ["first", "second"]) {
        let mut demo = streamgauge();
        demo.args([
            "demo",
            "--brokers",
            "3",
            "--duration",
            "20s",
            "--past",
            "20s",
        ]);
        demo.args(["--listen", &format!("127.0.0.1:{port}")]);
        demo.arg("--data-dir").arg(directory.path());
        demo.env(HTTP_LISTENERS, in_use.to_string());
        demo.stdout(Stdio::piped());
        let mut demo = spawn(demo);
        let output = BufReader::new(demo.stdout.take().expect("piped"));
        let (mut said, mut killed, mut results) = (Vec::new(), false, 0);
        for line in output.lines().map_while(Result::ok) {
            let is_result = line.contains("revenue=") || line.contains("requests=");
            if is_result && !killed {
                let page = page_of(&said);
                expect_no_missing_receiver(page);
                let (wanted, taken) = (in_use.port(), page.port());
                let reason = format!("port {wanted} is in use, so the web UI is on port {taken}");
                assert_eq!(said[1], reason);
                kill_second_broker(&said);
                killed = true;
            }
            results += usize::from(is_result && said.iter().any(|line| tells_of_the_end(line)));
            said.push(line);
        }
        let status = wait(&mut demo, TIME_MAX);
        let said = said.join("\n");
        assert!(
            status.is_some_and(|status| status.success()),
            "{status:?}\n{said}"
        );
        assert!(
            results > 0,
            "the {round} demo showed no results after the kill:\n{said}"
        );
    }
}

fn page_of(said: &[String]) -> SocketAddr {
    let address = said[0].strip_prefix("watch the shop at http://");
    let address = address.and_then(|address| address.parse().ok());
    address.expect("the demo begins with the address of the page")
}

/// A rule that names a receiver makes it fail at its first alert, since the demo defines none.
fn expect_no_missing_receiver(page: SocketAddr) {
    for job in ["shop-alerts", "visitor-alerts", "system-alerts"] {
        let declared = get_json(page, &format!("/api/jobs/{job}/declaration"));
        let text = declared["declaration"].as_str().expect("a declaration");
        let is_notify = |line: &str| line.trim_start().starts_with("notify:");
        assert!(!text.lines().any(is_notify), "{text}");
    }
}

fn tells_of_the_end(line: &str) -> bool {
    line.starts_with("broker 2 has exited")
}

fn kill_second_broker(said: &[String]) {
    let line = said.iter().find(|line| line.contains("broker 2 on"));
    let pid = line.and_then(|line| {
        line.split("is process ")
            .nth(1)?
            .split(',')
            .next()?
            .parse()
            .ok()
    });
    let pid = Pid::from_raw(pid.expect("the demo tells of its brokers")).expect("a process");
    kill_process(pid, Signal::KILL).expect("a process of ours");
}
