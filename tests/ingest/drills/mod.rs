//! Drills: each starter with its real senders, through outages and restarts of either side.
//!
//! A drill lists every alert that may be notified, so a false page fails it too.

mod host;
mod nginx;
mod opentelemetry;
mod prometheus;
mod services;
mod shop;

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Child;
use std::thread;

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port};
use streamgauge_tests::process::{poll, spawn_logged, wait};

use crate::hook::Hook;
use crate::otlp_topics::rows;
use crate::*;

/// Silence takes up to three windows to notice, and a notification waits for its group.
const OUTCOME_TIME_MAX: Duration = Duration::from_mins(9);

/// A broker with a starter applied, whose alerts go to a webhook.
struct Drill {
    broker: Broker,
    hook: Hook,
    folder: PathBuf,
    _directory: tempfile::TempDir,
}

impl Drill {
    /// Every `for` becomes one window, and a forecast needs two minutes. The starter's own tests
    /// check the real durations.
    fn start(starter: &str) -> Drill {
        let (hook, name) = (Hook::start(), format!("drill-{starter}"));
        let directory = tempfile::tempdir().unwrap();
        let mut init = streamgauge();
        init.args(["init", starter]).current_dir(&directory);
        run(init, TIME_MAX).expect_success("init");
        let folder = directory.path().join(starter);
        let files = fs::read_dir(&folder).unwrap().map(|it| it.unwrap().path());
        for path in files.filter(|it| it.is_file()) {
            let text = fs::read_to_string(&path).unwrap();
            let text = text.replace("observed_minutes >= 15", "observed_minutes >= 2");
            let lines = text.lines().map(|it| match it.starts_with("    for: ") {
                true => "    for: 1m",
                false => it,
            });
            fs::write(path, Vec::from_iter(lines).join("\n")).unwrap();
        }
        let receivers = folder.join("settings/receivers.yaml");
        let text = fs::read_to_string(&receivers).unwrap();
        let text = text.replace("127.0.0.1:8080", &hook.address.to_string());
        let text = text.replace("route:\n", "route:\n  group_interval: 5s\n");
        fs::write(&receivers, text).unwrap();
        let receivers = format!("alert.receivers.file={}", receivers.display());
        let http = format!("http.listeners={}", free_address());
        let broker = Broker::start_with(&name, &[&receivers, &http, NO_DISK_ALERT]);
        cli(
            &broker.bootstrap(),
            &format!("apply -f {}", folder.display()),
        );
        Drill {
            broker,
            hook,
            folder,
            _directory: directory,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.broker.scratch_dir().join(name)
    }

    /// A file of the starter's settings, with replacements that must all apply.
    fn settings(&self, name: &str, changes: &[(&str, &str)]) -> String {
        let text = fs::read_to_string(self.folder.join("settings").join(name)).unwrap();
        changes.iter().fold(text, |text, (old, new)| {
            assert!(text.contains(old), "{name} lacks {old}");
            text.replace(old, new)
        })
    }

    fn spawn(&self, name: &str, command: Command) -> Process {
        Process(spawn_logged(command, &self.path(&format!("{name}.log"))))
    }

    /// Starts a program, and waits until it listens.
    fn serve(&self, name: &str, command: Command, address: SocketAddr) -> Process {
        let process = self.spawn(name, command);
        let is_up = poll(2 * TIME_MAX, || TcpStream::connect(address).ok()).is_some();
        let log = self.path(&format!("{name}.log"));
        assert!(is_up, "{}", fs::read_to_string(log).unwrap());
        process
    }

    fn await_rows(&self, query: &str, is_right: impl Fn(&[Value]) -> bool) {
        let mut found = Vec::new();
        let outcome = poll(OUTCOME_TIME_MAX, || {
            // A query starts a process, so it is not repeated at once.
            thread::sleep(Duration::from_secs(1));
            found = rows(&self.broker.bootstrap(), query);
            is_right(&found).then_some(())
        });
        assert!(outcome.is_some(), "{query}: {found:?}");
    }

    fn expect_rows(&self, query: &str, expected: &Value) {
        self.await_rows(query, |found| found == expected.as_array().unwrap());
    }

    /// Waits until exactly these alerts have been notified, each as its name and its subject.
    fn expect_alerts(&self, expected: &[impl ToString]) {
        let expected = BTreeSet::from_iter(expected.iter().map(ToString::to_string));
        let mut notified = BTreeSet::new();
        poll(OUTCOME_TIME_MAX, || {
            for message in self.hook.taken() {
                for alert in message["alerts"].as_array().unwrap() {
                    let labels = ["alertname", "service", "host"].map(|it| &alert["labels"][it]);
                    let words = Vec::from_iter(labels.into_iter().filter_map(Value::as_str));
                    let name = words.join(" ");
                    assert!(expected.contains(&name), "a false alert: {alert}");
                    notified.insert(name);
                }
            }
            (notified == expected).then_some(())
        });
        assert_eq!(notified, expected);
    }
}

/// Killed when dropped.
struct Process(Child);

impl Process {
    fn stop(mut self) {
        terminate(self.0.id());
        assert!(wait(&mut self.0, TIME_MAX).is_some_and(|it| it.success()));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

/// A time in each minute of a half hour whose silence reaches five minutes with the next window.
fn steady_times() -> impl Iterator<Item = jiff::Timestamp> {
    let minute = jiff::Timestamp::now().as_second() / 60;
    (minute - 33..minute - 3).map(|it| jiff::Timestamp::from_second(it * 60 + 10).unwrap())
}
