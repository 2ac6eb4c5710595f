//! Checks in a browser that labels and messages are visible, uncut and correct (`reading.mjs`).

use serde_json::json;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port};

use super::dashboards::on;
use super::hook::Hook;
use super::on_call::change;
use super::{ANY_PORT, browser};

#[test]
fn buttons_times_and_long_values_fit_their_places() {
    let Some(visit) = browser() else { return };
    let hook = Hook::start();
    let (broker, _file) = start("page-layout", hook.address.port());
    let firing = change("Declined", &"x".repeat(400), "firing", 60);
    on(&broker, "produce events --key-separator |", &firing).expect_success("produce");
    visit("layout", broker.http_address());
}

#[test]
fn messages_say_what_has_happened() {
    let Some(visit) = browser() else { return };
    let hook_port = free_port();
    let (broker, _file) = start("page-messages", hook_port);
    let stopped =
        change("Stopped", "elm", "firing", 600) + &change("Stopped", "elm", "resolved", 540);
    let stopped = stopped.replace("declined_rate > 0.05 and payments_per_minute > 50", "n = 0");
    on(&broker, "produce events --key-separator |", &stopped).expect_success("produce");
    visit(&format!("messages/{hook_port}"), broker.http_address());
}

/// The receiver `ops` is on that port, and hears nothing of the shop `elm`. The topic `old` has one
/// record, of 2020.
fn start(name: &str, hook_port: u16) -> (Broker, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let receivers = format!(
        "topics: [events]\n\
         route: {{ receiver: ops, group_wait: 0s, \
         routes: [{{ matchers: [shop=elm], group_wait: 1h }}] }}\n\
         receivers: {{ ops: {{ webhook: 'http://127.0.0.1:{hook_port}' }} }}\n"
    );
    std::fs::write(&file, receivers).expect("the file is written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let settings = [&setting, "num.partitions=1", ANY_PORT, NO_DISK_ALERT];
    let broker = Broker::start_with(name, &settings);
    on(&broker, "topic create old --config retention.ms=-1", "").expect_success("topic create");
    let record = json!({
        "key": r#"{"user":{"id":7}}"#,
        "value": r#"{"shop":"amber","amount":7}"#,
        "timestamp": 1_608_937_200_000_i64,
    });
    on(&broker, "produce old --format json", &record.to_string()).expect_success("produce");
    (broker, file)
}
