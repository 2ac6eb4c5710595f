//! With `follow.start.offset`, a mirror deletes what its source has deleted.

use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};

use crate::local::{ANY_HTTP_PORT, Local, command, links_file, replace_file};
use crate::wait::{TIME_MAX, until};
use crate::writer::{EARLIEST, LATEST, delete_records, listed};

const FIELDS: &str = "mirror: [{ topics: followed, follow.start.offset: true }, kept]";
const JOB: &str = "\
topic: copies
partitions: 1
from: { topic: followed, start: earliest }
select: [n]
";

#[test]
fn three_brokers_follow_the_start_offset_of_the_source_while_a_job_reads() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("purged", &[], &[]);
    let rows =
        |numbers: &[i64]| String::from_iter(numbers.iter().map(|n| format!("{{\"n\":{n}}}\n")));
    for topic in ["followed", "kept"] {
        source.run(&format!("topic create {topic} --partitions 1"), "");
        source.run(&format!("produce {topic}"), &rows(&[0, 1, 2, 3]));
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("links.yaml");
    replace_file(&file, &links_file(&source.broker.bootstrap(), FIELDS));
    let setting = format!("streamgauge.links.file={}", file.display());
    let mut cluster = Cluster::start_prepared("links-start", &[&setting, ANY_HTTP_PORT], |_, _| ());
    cluster.wait_until_in_sync("followed", TIME_MAX);
    let bootstrap = cluster.bootstrap();
    let run =
        |arguments: &str, input| command(&bootstrap, arguments, input).expect_success(arguments);
    run("apply -f -", JOB);
    assert_eq!(
        run("consume copies --from-beginning -n 4", ""),
        rows(&[0, 1, 2, 3])
    );
    await_offsets(&cluster, "kept", 0, 4);

    // The source is idle, and its start moves into a batch.
    for topic in ["kept", "followed"] {
        delete_records(source.broker.address(), topic, 3);
    }
    await_offsets(&cluster, "followed", 3, 4);
    let leader = cluster.leader("followed", 0);
    cluster.kill(leader);
    await_offsets(&cluster, "followed", 3, 4);
    assert_eq!(
        run("consume followed --from-beginning -n 1", ""),
        rows(&[3])
    );

    // The start passes the mirror's end.
    for id in cluster.ready() {
        cluster.kill(id);
    }
    source.run("produce followed", &rows(&[4, 5, 6]));
    delete_records(source.broker.address(), "followed", 7);
    for id in NODES {
        cluster.launch(id);
    }
    cluster.wait_until_whole();
    await_offsets(&cluster, "followed", 7, 7);
    for topic in ["followed", "kept"] {
        source.run(&format!("produce {topic}"), &rows(&[7]));
    }
    assert_eq!(
        run("consume copies --from-beginning -n 5", ""),
        rows(&[0, 1, 2, 3, 7])
    );
    await_offsets(&cluster, "kept", 0, 5);
}

#[track_caller]
fn await_offsets(cluster: &Cluster, topic: &str, start: i64, end: i64) {
    let offsets = || {
        let on_leader = [EARLIEST, LATEST].map(|timestamp| {
            let ready = cluster.ready().into_iter();
            ready
                .map(|id| listed(cluster.address(id), topic, timestamp))
                .max()
        });
        format!("{on_leader:?}")
    };
    until(offsets, |it| {
        *it == format!("{:?}", [Some(start), Some(end)])
    });
}
