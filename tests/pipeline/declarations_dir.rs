//! `streamgauge.declarations.dir`: what lies there is applied when a broker starts.

use std::fs;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run};

const TIME_MAX: Duration = Duration::from_secs(30);

#[test]
fn a_broker_applies_its_declarations_at_each_start_and_names_bad_files() {
    if only_streamgauge("streamgauge.declarations.dir") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let good = directory.path().join("good.yaml");
    let text = include_str!("orders.yaml");
    fs::write(&good, text).expect("a file can be written");
    fs::write(directory.path().join("bad.yaml"), "topic: never\n").expect("a file can be written");
    let setting = format!(
        "streamgauge.declarations.dir={}",
        directory.path().display()
    );
    let mut broker = Broker::start_with("declarations-dir", &[&setting]);

    wait_for(&broker, "retention.bytes: 10737418240");
    let error = poll(TIME_MAX, || {
        broker.log_tail().contains("bad.yaml:1:1").then_some(())
    });
    assert!(error.is_some(), "{}", broker.log_tail());

    // Unchanged ones are left alone, and changed ones are changed.
    broker.stop();
    fs::write(&good, format!("{text}configs: {{ retention.ms: 77000 }}\n"))
        .expect("a file can be written");
    broker.restart();
    wait_for(&broker, "retention.ms: 77000");
    let log = broker.log_tail();
    assert_eq!(
        log.matches("created the topic of a declaration").count(),
        1,
        "{log}"
    );
}

/// Waits until the derived topic is there, with that text in its description.
fn wait_for(broker: &Broker, text: &str) {
    let described = poll(TIME_MAX, || {
        let mut describe = streamgauge();
        describe.args(["topic", "describe", "orders-per-minute"]);
        describe.args(["--bootstrap-server", &broker.bootstrap()]);
        let finished = run(describe, TIME_MAX);
        let is_so = finished.status.success() && finished.stdout.contains(text);
        is_so.then_some(())
    });
    assert!(described.is_some(), "{}", broker.log_tail());
}
