//! A real Alertmanager shows the alert and its end.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{free_port, only_streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::process::{poll, spawn};
use streamgauge_tests::small_disk::namespace;

use super::hook::Hook;
use super::shop::Shop;

const TIME_MAX: Duration = Duration::from_secs(30);
/// Debian's Alertmanager wants its templates in /usr/share. It is not installed, so it gets them
/// there in a mount namespace of its own. The first argument is the package's directory.
const START: &str = r#"mount --bind "$0/usr/share" /usr/share
exec "$0/usr/bin/prometheus-alertmanager" "$@""#;

/// The body of the answer to a GET request, if it is JSON.
fn get(port: u16, path: &str) -> Option<Value> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let request = format!("GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()
}

#[test]
fn an_alertmanager_shows_an_alert_and_tells_of_its_end() {
    if only_streamgauge("alerts") {
        return;
    }
    let Some(package) = debian("prometheus-alertmanager") else {
        return;
    };
    // Alertmanager groups, and tells this webhook.
    let hook = Hook::start();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let config = format!(
        "route: {{ receiver: hook, group_by: [shop], group_wait: 100ms, group_interval: 100ms }}\n\
         receivers: [{{ name: hook, webhook_configs: [{{ url: 'http://{}' }}] }}]\n",
        hook.address
    );
    let config_file = directory.path().join("alertmanager.yml");
    fs::write(&config_file, config).expect("the configuration can be written");
    let port = free_port();
    let Some(mut alertmanager) = namespace("Alertmanager") else {
        return;
    };
    alertmanager
        .args(["sh", "-ec", START])
        .arg(&package)
        .arg(format!("--config.file={}", config_file.display()))
        .arg(format!("--storage.path={}", directory.path().display()))
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .arg("--cluster.listen-address=")
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut alertmanager = spawn(alertmanager);

    // The broker begins before Alertmanager listens, and tries again.
    let receivers = format!("  am: {{ alertmanager: 'http://127.0.0.1:{port}' }}\n");
    let shop = Shop::open("alerts-alertmanager", &receivers);
    shop.write("amber", "firing", &["am"]);
    let there = poll(TIME_MAX, || {
        let alerts = get(port, "/api/v2/alerts")?;
        alerts.get(0).cloned()
    });
    let there = there.expect("Alertmanager has the alert");
    assert_eq!(there["status"]["state"], "active");
    assert_eq!(there["labels"]["alertname"], "RevenueDropped");
    let listed = shop.alerts();
    assert_eq!(
        there["fingerprint"], listed["now"][0]["fingerprint"],
        "{listed}"
    );
    assert_eq!(hook.next_in_short(), "firing amber");
    shop.write("amber", "resolved", &["am"]);
    assert_eq!(hook.next_in_short(), "resolved amber");
    alertmanager.kill().expect("Alertmanager can be killed");
    alertmanager.wait().expect("Alertmanager can be reaped");
}
