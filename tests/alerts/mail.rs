//! A real mail server gets the alert, over TLS and from a user who has logged in.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{free_port, only_streamgauge};
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::spawn;

use super::shop::Shop;

const TIME_MAX: Duration = Duration::from_secs(30);

#[test]
fn an_alert_comes_by_mail_over_tls() {
    if only_streamgauge("alerts") {
        return;
    }
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("alerts");
    let requirements = folder.join("requirements.txt");
    let Some(python) = python_with("python-mail", &requirements, "a mail server") else {
        return;
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ca_file = directory.path().join("ca.pem");
    let port = free_port();
    let mut server = Command::new(python);
    server
        .arg(folder.join("mail_server.py"))
        .arg(port.to_string())
        .arg(&ca_file)
        .stdout(Stdio::piped());
    let mut server = spawn(server);
    let output = BufReader::new(server.stdout.take().expect("stdout was piped"));
    let (sender, lines) = channel();
    thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let next = || {
        lines
            .recv_timeout(TIME_MAX)
            .expect("the mail server says something")
    };
    assert_eq!(next(), "ready");

    let receivers = format!(
        "  shopkeepers:\n    group_wait: 1ms\n    email:\n      server: localhost:{port}\n      \
         from: gauge@shop.example\n      to: [mara@shop.example, ole@shop.example]\n      \
         user: gauge\n      password: '12345'\n      ca_file: {}\n",
        ca_file.display()
    );
    let shop = Shop::open("alerts-mail", &receivers);
    shop.write("Bäcker", "firing", &["shopkeepers"]);
    let mail: Value = serde_json::from_str(&next()).expect("a mail as JSON");
    assert_eq!(mail["is_secure"], true);
    assert_eq!(mail["to"][1], "ole@shop.example");
    assert_eq!(mail["subject"], "RevenueDropped (shop Bäcker) is firing");
    let text = mail["text"].as_str().expect("a text");
    assert!(text.contains("Bäcker took 12 in a minute"), "{text}");
    shop.run(&["apply", "-f", "-"], super::events::AUDIT)
        .expect_success("apply");
    shop.run(
        &["produce", "calls"],
        r#"{"api":"StopLogging","user":"eve"}"#,
    )
    .expect_success("produce");
    let mail: Value = serde_json::from_str(&next()).expect("a mail as JSON");
    assert_eq!(
        mail["subject"],
        "LoggingStopped (api StopLogging, user eve)"
    );
    server.kill().expect("the mail server can be killed");
    server.wait().expect("the mail server can be reaped");
}
