//! The example receivers file, with web servers on loopback in place of its services.

use std::collections::BTreeSet;
use std::fs;

use jiff::Timestamp;
use streamgauge_tests::process::poll;
use streamgauge_tests::web_server::WebServer;
use tempfile::TempDir;

use super::{TIME_MAX, example};

/// A receiver, an alert's name, and a label's value or a part of its summary.
pub type Notice = (&'static str, &'static str, &'static str);

pub struct OnCall {
    servers: [(&'static str, WebServer); 4],
    /// Each with its receiver.
    bodies: Vec<(&'static str, String)>,
    directory: TempDir,
}

impl OnCall {
    /// It is `hour` o'clock in the file's time zone.
    pub fn at(hour: i64) -> OnCall {
        let on_call = OnCall {
            servers: ["oncall", "ops", "db-team", "other"].map(|it| (it, WebServer::accepting())),
            bodies: Vec::new(),
            directory: tempfile::tempdir().expect("a temporary directory"),
        };
        let secrets = on_call.directory.path().join("secrets");
        fs::create_dir(&secrets).expect("a folder");
        for (name, secret) in [
            ("pagerduty", "key".to_owned()),
            ("smtp", "password".to_owned()),
            ("slack", on_call.url("ops")),
            ("teams", on_call.url("db-team")),
            ("ping-url", on_call.url("other")),
        ] {
            fs::write(secrets.join(name), secret).expect("the file can be written");
        }
        on_call.set_hour(hour);
        on_call
    }

    /// Writes the file with other addresses, shorter waits, and a zone in which it is that hour.
    pub fn set_hour(&self, hour: i64) {
        let (other, zone) = (self.url("other"), zone(offset_hours(hour)));
        let pagerduty = format!("secrets/pagerduty, url: '{}'", self.url("oncall"));
        let waits = "\nroute:\n  group_wait: 2s\n  group_interval: 1s\n";
        let text = example(
            "settings/receivers",
            &[
                ("secrets/pagerduty", &pagerduty),
                ("smtp.shop.example:587", other.trim_start_matches("http://")),
                ("http://127.0.0.1:8080", &other),
                ("http://127.0.0.1:9093", &other),
                ("Europe/Berlin", &zone),
                ("\nroute:\n", waits),
            ],
        );
        let file = self.directory.path().join("receivers.yaml");
        fs::write(file, text).expect("the file can be written");
    }

    fn url(&self, receiver: &str) -> String {
        let server = self.servers.iter().find(|it| it.0 == receiver);
        format!("http://{}", server.expect("a receiver").1.address)
    }

    /// The broker setting that names the file.
    pub fn setting(&self) -> String {
        let file = self.directory.path().join("receivers.yaml");
        format!("alert.receivers.file={}", file.display())
    }

    /// Waits until the receivers have got these notices. Fails if any receiver has got another
    /// combination of their alerts and subjects, or one of these alerts about a `quiet` subject.
    #[track_caller]
    pub fn expect(&mut self, notices: &[Notice], quiet: &[&'static str]) {
        let expected = BTreeSet::from_iter(notices.iter().copied());
        let subjects = Vec::from_iter(notices.iter().map(|it| it.2).chain(quiet.iter().copied()));
        let mut heard = BTreeSet::new();
        poll(TIME_MAX, || {
            for (receiver, body) in self.bodies() {
                // The receivers of the file group by the alert's name.
                for (_, alert, _) in notices.iter().filter(|it| body.contains(it.1)) {
                    let named = subjects.iter().filter(|subject| body.contains(**subject));
                    heard.extend(named.map(|subject| (*receiver, *alert, *subject)));
                }
            }
            heard.is_superset(&expected).then_some(())
        });
        assert_eq!(heard, expected);
    }

    /// True if some receiver has got a message with this text.
    pub fn has_heard(&mut self, text: &str) -> bool {
        self.bodies().iter().any(|(_, body)| body.contains(text))
    }

    fn bodies(&mut self) -> &[(&'static str, String)] {
        for (receiver, server) in &self.servers {
            let bodies = server
                .received()
                .into_iter()
                .map(|it| it.json().to_string());
            self.bodies.extend(bodies.map(|body| (*receiver, body)));
        }
        &self.bodies
    }
}

/// The offset from UTC of a zone in which it is now that hour.
pub fn offset_hours(hour: i64) -> i64 {
    (hour - Timestamp::now().as_second() / 3_600 + 12).rem_euclid(24) - 12
}

/// These names have the opposite sign.
pub fn zone(offset_hours: i64) -> String {
    format!("Etc/GMT{:+}", -offset_hours)
}
