//! Changes in the browser (`actions.mjs`): none destroys work by accident, and each can be
//! finished.

use std::net::TcpListener;

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT};

use super::dashboards::on;
use super::hook::Hook;
use super::{ANY_PORT, browser};

#[test]
fn a_corrected_job_is_recomputed_and_a_refusal_names_the_choices() {
    act("recompute");
}

#[test]
fn no_double_click_key_or_second_editor_destroys_work() {
    act("editors");
}

#[test]
fn an_import_is_previewed_as_it_will_run_and_can_be_cancelled() {
    act("imports");
}

#[test]
fn topics_groups_and_rules_are_managed() {
    act("manage");
}

#[test]
fn the_alerts_of_a_deleted_job_end() {
    let Some(visit) = browser() else { return };
    let (hook, file) = (
        Hook::start(),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    let receivers = format!(
        "route: {{ receiver: ops, group_wait: 0s, group_interval: 1s }}\n\
         receivers: {{ ops: {{ webhook: 'http://{}' }} }}\n",
        hook.address
    );
    std::fs::write(&file, receivers).expect("the file is written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let broker = Broker::start_with("page-deleted-job", &[&setting, ANY_PORT, NO_DISK_ALERT]);
    let jobs = "topic: totals\nfrom: { topic: orders }\naggregate: { n: count(*) }\n---\n\
                topic: limits\nfrom: { topic: totals }\nrules: [{ alert: Many, expr: n > 0 }]\n";
    on(&broker, "produce orders", "{}").expect_success("produce");
    on(&broker, "apply -f -", jobs).expect_success("apply");
    assert_eq!(hook.next()["status"], "firing");
    visit("actions/deleted", broker.http_address());
    let alert = hook.next()["alerts"][0].take();
    assert_eq!(alert["status"], "resolved");
    assert!(
        alert["endsAt"].as_str() > alert["startsAt"].as_str(),
        "{alert}"
    );
}

fn act(scenario: &str) {
    let Some(visit) = browser() else { return };
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let hook = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = hook.local_addr().expect("an address");
    let receivers = format!("receivers: {{ ops: {{ webhook: 'http://{address}' }} }}\n");
    std::fs::write(&file, receivers).expect("the file is written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let name = format!("page-actions-{scenario}");
    let broker = Broker::start_with(
        &name,
        &[&setting, "num.partitions=1", ANY_PORT, NO_DISK_ALERT],
    );
    for line in [
        "topic create orders",
        "topic create clicks --partitions 3",
        "group reset-offsets billing --topic clicks --partition 0 --to earliest",
    ] {
        on(&broker, line, "").expect_success(line);
    }
    visit(&format!("actions/{scenario}"), broker.http_address());
}
