//! A real Alertmanager shows the alert and its end.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{free_port, only_streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::process::{poll, spawn};
use streamgauge_tests::small_disk::namespace;
use tempfile::TempDir;

use super::hook::Hook;
use super::shop::Shop;

const TIME_MAX: Duration = Duration::from_secs(30);
/// Debian's Alertmanager wants its templates in /usr/share. It is not installed, so it gets them
/// there in a mount namespace of its own. The first argument is the package's directory.
const START: &str = r#"mount --bind "$0/usr/share" /usr/share
exec "$0/usr/bin/prometheus-alertmanager" "$@""#;

pub struct Package {
    pub program: PathBuf,
    /// The time zones, which the mount hides.
    zones: PathBuf,
}

/// Listens on loopback, with clustering off, until it is dropped.
pub struct Alertmanager {
    pub port: u16,
    process: Child,
    _directory: TempDir,
}

impl Package {
    /// Returns before it listens.
    pub fn start(&self, config: &str) -> Option<Alertmanager> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let config_file = directory.path().join("alertmanager.yml");
        fs::write(&config_file, config).expect("the configuration can be written");
        let port = free_port();
        let mut command = namespace("Alertmanager")?;
        command
            .args(["sh", "-ec", START])
            .arg(&self.program)
            .arg(format!("--config.file={}", config_file.display()))
            .arg(format!("--storage.path={}", directory.path().display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .args(["--cluster.listen-address=", "--log.level=error"])
            .env("ZONEINFO", self.zones.join("usr/share/zoneinfo"))
            .stdout(Stdio::null());
        Some(Alertmanager {
            port,
            process: spawn(command),
            _directory: directory,
        })
    }
}

impl Alertmanager {
    pub fn fetch() -> Option<Package> {
        Some(Package {
            program: debian("prometheus-alertmanager")?,
            zones: debian("tzdata")?,
        })
    }

    /// The answer to a request, if it succeeds. It is null if it is no JSON.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Option<Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = format!(
            "{method} {path} HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (_, body) = answer
            .strip_prefix("HTTP/1.0 200")?
            .split_once("\r\n\r\n")?;
        Some(serde_json::from_str(body).unwrap_or_default())
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn an_alertmanager_shows_an_alert_and_tells_of_its_end() {
    if only_streamgauge("alerts") {
        return;
    }
    let Some(package) = Alertmanager::fetch() else {
        return;
    };
    // Alertmanager groups, and tells this webhook.
    let hook = Hook::start();
    let config = format!(
        "route: {{ receiver: hook, group_by: [shop], group_wait: 100ms, group_interval: 100ms }}\n\
         receivers: [{{ name: hook, webhook_configs: [{{ url: 'http://{}' }}] }}]\n",
        hook.address
    );
    let Some(alertmanager) = package.start(&config) else {
        return;
    };
    let port = alertmanager.port;

    // The broker begins before Alertmanager listens, and tries again.
    let receivers = format!("  am: {{ alertmanager: 'http://127.0.0.1:{port}' }}\n");
    let shop = Shop::open("alerts-alertmanager", &receivers);
    shop.write("amber", "firing", &["am"]);
    let there = poll(TIME_MAX, || {
        let alerts = alertmanager.call("GET", "/api/v2/alerts", &Value::Null)?;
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
}
