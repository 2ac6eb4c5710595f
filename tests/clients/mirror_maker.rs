//! MirrorMaker 2 copies a derived topic as a plain one, so that its results are not doubled.

use std::fs;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::mirror_maker;
use streamgauge_tests::process::{poll, run_with_input, spawn_logged};

const TIME_MAX: Duration = Duration::from_secs(180);

#[test]
fn a_derived_topic_is_copied_with_its_configs_and_without_its_job() {
    let Some(mut java) = mirror_maker().filter(|_| !only_streamgauge("derived topics")) else {
        return;
    };
    let [source, target] = ["mirror-source", "mirror-target"].map(Broker::start);
    let cli = |broker: &Broker, arguments: &str, input: &str| {
        let mut command = streamgauge();
        command.args(arguments.split(' '));
        command.args(["-b", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX)
    };
    let job = "{ topic: paid, from: { topic: orders }, where: n > 0 }";
    for (arguments, input) in [
        ("topic create orders --partitions 1", ""),
        ("apply -f -", job),
        ("topic alter paid --config retention.ms=123456789", ""),
        ("produce orders", "{\"n\":0}\n{\"n\":1}\n{\"n\":2}\n"),
    ] {
        cli(&source, arguments, input).expect_success(arguments);
    }

    // Under this policy the copies keep their names, so a copied job would find its source.
    let mut properties = format!(
        "clusters=a,b\na.bootstrap.servers={}\nb.bootstrap.servers={}\na->b.enabled=true\n\
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n\
         emit.heartbeats.enabled=false\nemit.checkpoints.enabled=false\nreplication.factor=1\n\
         plugin.discovery=service_load\n",
        source.bootstrap(),
        target.bootstrap()
    );
    for topic in [
        "offset-syncs.topic",
        "offset.storage",
        "status.storage",
        "config.storage",
    ] {
        properties += &format!("{topic}.replication.factor=1\n");
    }
    let [file, log] = ["mm2.properties", "mm2.log"].map(|name| source.scratch_dir().join(name));
    fs::write(&file, properties).unwrap();
    java.arg("org.apache.kafka.connect.mirror.MirrorMaker")
        .arg(file);
    let mut mirror = spawn_logged(java, &log);
    let read = |topic| {
        let consume = format!("consume {topic} --from-beginning --timeout 1s");
        cli(&target, &consume, "").stdout.lines().count()
    };
    let copied = poll(TIME_MAX, || {
        (read("orders") == 3 && read("paid") >= 2).then_some(())
    });
    mirror.kill().unwrap();
    mirror.wait().unwrap();
    assert!(copied.is_some(), "{}", fs::read_to_string(log).unwrap());

    let described = cli(&target, "topic describe paid", "").expect_success("describe");
    assert!(described.contains("123456789"), "{described}");
    let jobs = cli(&target, "job list", "").expect_success("job list");
    assert!(!jobs.contains("paid"), "{jobs}");
    assert_eq!(read("paid"), 2);
}
