//! kafka-go's `Writer` and `Reader`.

use std::time::Duration;

use streamgauge_tests::broker::{Broker, streamgauge};
use streamgauge_tests::kafka_go::KafkaGo;
use streamgauge_tests::process::run;

#[test]
fn kafka_go_writes_and_reads_alone_and_in_a_group() {
    let Some(go) = KafkaGo::build() else { return };
    let settings = ["group.initial.rebalance.delay.ms=0"];
    let broker = Broker::start_with("kafka-go", &settings);
    let (bootstrap, topic) = (broker.bootstrap(), "kafka-go");
    let mut create = streamgauge();
    create.args([
        "topic",
        "create",
        topic,
        "--partitions",
        "1",
        "-b",
        &bootstrap,
    ]);
    run(create, Duration::from_secs(60)).expect_success("topic create");

    let mut all = Vec::new();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let values = Vec::from_iter((0..150).map(|number| format!("{codec} {number}")));
        go.write(&bootstrap, topic, codec, &values.join("\n"));
        let numbered = (all.len()..).zip(values);
        let new = Vec::from_iter(numbered.map(|(offset, value)| format!("{offset} {value}")));
        // Each member continues at the offset that the last one has committed.
        assert_eq!(go.read(&bootstrap, topic, "readers", 1 << 20), new);
        all.extend(new);
    }
    assert_eq!(go.read(&bootstrap, topic, "0", 1 << 20), all);
    assert_eq!(go.read(&bootstrap, topic, "333", 1), all[333..]);
}
