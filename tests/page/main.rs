//! The page in a real browser: Chromium, and for the main path Firefox too, driven by Playwright.
//! `browser.mjs` has what a visitor does.

mod actions;
mod charts;
mod dashboards;
mod figures;
#[allow(dead_code, reason = "the suite `alerts` uses the rest")]
#[path = "../alerts/hook.rs"]
mod hook;
mod incident;
mod on_call;
mod outage;
mod reading;
mod records;
mod sign_in;
mod starters;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::create_topics_request::CreatableTopic;
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{
    CreateTopicsRequest, FindCoordinatorRequest, GroupId, OffsetCommitRequest, TopicName,
};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::{chromium, firefox, node_modules, target_dir};
use streamgauge_tests::process::{run, run_with_input, spawn, wait};
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(240);
const ANY_PORT: &str = "http.listeners=127.0.0.1:0";
const TOPICS: usize = 1_000;
const GROUPS: usize = 10_000;
/// Commits that wait for their sync at the same time.
const COMMITTERS: usize = 16;

const CREATE_TOPICS_VERSION: i16 = 5;
const FIND_COORDINATOR_VERSION: i16 = 3;
const OFFSET_COMMIT_VERSION: i16 = 8;

#[test]
fn the_demo_is_live_and_an_alert_fires_and_resolves() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut demo = streamgauge();
    demo.args(["demo", "--past", "2m", "--data-dir"])
        .arg(directory.path())
        .args(["--listen", &format!("127.0.0.1:{}", free_port())])
        .args(["--http", "127.0.0.1:0"])
        .env("STREAMGAUGE_ALERT_DISK_PERCENT", "100")
        .stdout(Stdio::piped());
    let mut demo = spawn(demo);
    let page = page_of(&mut demo);
    visit("demo", &page, &browser, &modules);
    kill_process(Pid::from_child(&demo), Signal::INT).expect("the demo can be told to stop");
    let status = wait(&mut demo, Duration::from_secs(30)).expect("the demo stops");
    assert!(status.success(), "the demo ended with {status}");
}

/// The address that the demo prints first. The rest of its output is read aside.
fn page_of(demo: &mut Child) -> String {
    let output = demo.stdout.take().expect("stdout was piped");
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    let address = lines.find_map(|line| Some(line.split_once("http://")?.1.to_owned()));
    std::thread::spawn(move || lines.for_each(drop));
    format!(
        "http://{}/",
        address.expect("the demo says where the page is")
    )
}

#[test]
fn a_thousand_topics_and_ten_thousand_groups_stay_fast() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let port = free_port();
    let http = format!("http.listeners=127.0.0.1:{port}");
    let broker = Broker::start_with("page", &[&http, "num.partitions=1", NO_DISK_ALERT]);
    create_topics(broker.address());
    create_groups(broker.address());
    visit(
        "many",
        &format!("http://127.0.0.1:{port}/"),
        &browser,
        &modules,
    );
}

/// One job can read nothing, and the other one names a field that is not there.
const TROUBLED_JOBS: &str = "\
topic: hits
from: { topic: access }
time: record
window: { tumbling: 10s }
aggregate: { errors: count(*) filter (where status >= 500) }
---
topic: hit-alerts
from: { topic: hits }
rules: [{ alert: ManyErrors, expr: errors > 5 }]
blind_alert: false
---
topic: revenue
from: { topic: orders }
time: record
window: { tumbling: 10s }
aggregate: { revenue: sum(amout) }
";

#[test]
fn jobs_that_see_nothing_do_not_look_healthy() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let broker = Broker::start_with("page-blind", &[NO_DISK_ALERT]);
    for (arguments, input) in [
        (&["produce", "access"][..], "GET / 500\n".repeat(900)),
        (&["produce", "orders"], "{\"amount\":3}\n".to_owned()),
        (&["apply", "-f", "-"], TROUBLED_JOBS.to_owned()),
    ] {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0]);
    }
    let page = format!("http://{}/", broker.http_address());
    visit("blind", &page, &browser, &modules);
}

#[test]
fn a_failing_link_is_an_alert_that_leads_to_its_errors() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let source = Broker::start_with("page-link-source", &["http.listeners=127.0.0.1:0"]);
    let mut command = streamgauge();
    command.args(["topic", "create", "orders", "-b", &source.bootstrap()]);
    run(command, TIME_MAX).expect_success("topic create");
    let links = format!(
        "links:
  main: {{ bootstrap.servers: '{}', mirror: orders }}
  lost: {{ bootstrap.servers: '127.0.0.1:{}', mirror: x, notify: <b>ops, alert_after: 1s }}",
        source.bootstrap(),
        free_port()
    );
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, links).expect("the file is written");
    let setting = format!("streamgauge.links.file={}", file.path().display());
    let broker = Broker::start_with(
        "page-link",
        &[&setting, "http.listeners=127.0.0.1:0", NO_DISK_ALERT],
    );
    let page = format!("http://{}/", broker.http_address());
    visit("links", &page, &browser, &modules);
}

const STOCK: &str = "\
topic: stock-levels
from: { topic: moves }
group_by: [item]
aggregate: { stock: sum(n) }
having: stock <> 0
parallelism: 2
---
topic: stock-alerts
from: { topic: stock-levels }
rules: [{ alert: LowStock, expr: stock < 3 }]
";

#[test]
fn a_table_has_a_chart_its_current_rows_and_alerts() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let broker = Broker::start_with("page-table", &[NO_DISK_ALERT]);
    let moves = "{\"item\":\"<b>nut</b>\",\"n\":2}\n{\"item\":\"bolt\",\"n\":40}\n";
    for (arguments, input) in [
        (&["produce", "moves"][..], moves),
        (&["apply", "-f", "-"], STOCK),
    ] {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0]);
    }
    let page = format!("http://{}/", broker.http_address());
    visit("table", &page, &browser, &modules);
}

#[test]
fn a_query_becomes_a_job_with_an_alert() {
    use_workbench("job");
}

#[test]
fn topics_are_created_filled_and_queried() {
    use_workbench("topics");
}

#[test]
fn results_outside_the_range_are_found() {
    use_workbench("ranges");
}

#[test]
fn a_query_becomes_a_job_with_an_alert_in_firefox() {
    let Some(visit) = firefox().and_then(visitor) else {
        return;
    };
    visit("workbench/job", for_workbench("firefox").http_address());
}

fn use_workbench(scenario: &str) {
    let Some(visit) = browser() else { return };
    let broker = for_workbench(scenario);
    visit(&format!("workbench/{scenario}"), broker.http_address());
}

fn for_workbench(name: &str) -> Broker {
    let name = format!("page-workbench-{name}");
    let broker = Broker::start_with(&name, &[ANY_PORT, NO_DISK_ALERT]);
    for arguments in [
        &["topic", "create", "orders", "--partitions=1"][..],
        &[
            "group",
            "reset-offsets",
            "billing",
            "--topic=orders",
            "--to=earliest",
        ],
    ] {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &broker.bootstrap()]);
        run(command, TIME_MAX).expect_success(arguments[0]);
    }
    broker
}

fn text(value: String) -> StrBytes {
    StrBytes::from_string(value)
}

fn create_topics(address: SocketAddr) {
    let topics = (0..TOPICS).map(|number| {
        CreatableTopic::default()
            .with_name(TopicName(text(format!("sensor-{number}"))))
            .with_num_partitions(1)
            .with_replication_factor(1)
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(60_000);
    let mut wire = Wire::connect_for(address, Duration::from_secs(60));
    let answer = wire.ask(CREATE_TOPICS_VERSION, &request);
    let topics = answer.expect("the broker answers").topics;
    assert!(topics.iter().all(|topic| topic.error_code == 0));
}

fn create_groups(address: SocketAddr) {
    // Whoever asks for a coordinator creates the topic of the offsets.
    let mut wire = Wire::connect_for(address, Duration::from_secs(60));
    let find = FindCoordinatorRequest::default().with_key(text("reader-0".to_owned()));
    let coordinator = streamgauge_tests::process::poll(Duration::from_secs(60), || {
        let answer = wire.ask(FIND_COORDINATOR_VERSION, &find)?;
        (answer.error_code == 0).then_some(())
    });
    assert!(coordinator.is_some(), "there is no coordinator");
    std::thread::scope(|scope| {
        for committer in 0..COMMITTERS {
            scope.spawn(move || {
                let mut wire = Wire::connect_for(address, Duration::from_secs(60));
                for group in (committer..GROUPS).step_by(COMMITTERS) {
                    commit(&mut wire, group);
                }
            });
        }
    });
}

fn commit(wire: &mut Wire, group: usize) {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(0);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(format!("sensor-{}", group % TOPICS))))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(format!("reader-{group}"))))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    // The first requests come before the coordinators have loaded.
    let is_done = streamgauge_tests::process::poll(Duration::from_secs(60), || {
        let answer = wire.ask(OFFSET_COMMIT_VERSION, &request)?;
        let code = answer.topics.first()?.partitions.first()?.error_code;
        (code == 0).then_some(())
    });
    assert!(is_done.is_some(), "group {group} cannot commit");
}

/// Runs scenarios of `browser.mjs`. `None` if the test is skipped.
fn browser() -> Option<impl Fn(&str, SocketAddr)> {
    visitor((chromium()?, node_modules()?))
}

fn visitor((browser, modules): (PathBuf, PathBuf)) -> Option<impl Fn(&str, SocketAddr)> {
    if only_streamgauge("the page") {
        return None;
    }
    Some(move |what: &str, address| visit(what, &format!("http://{address}/"), &browser, &modules))
}

/// Lets the browser do what `browser.mjs` has under this name. Screenshots stay in the target
/// directory.
fn visit(what: &str, page: &str, browser: &Path, modules: &Path) {
    let screenshots: PathBuf = target_dir().join("e2e").join("page");
    std::fs::create_dir_all(&screenshots).expect("a directory for screenshots can be made");
    let mut node = Command::new("node");
    node.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("page/browser.mjs"))
        .args([what, page])
        .args([screenshots.as_path(), browser, modules]);
    println!("{}", run(node, TIME_MAX).expect_success(what));
}
