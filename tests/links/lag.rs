//! Jobs on a mirror that lags. An open transaction on the source causes the lag.

use serde_json::json;

use crate::driver::event;
use crate::kafka::Kafka;
use crate::local::by_topic;
use crate::wait::{until, until_equal};

const JOBS: &str = "\
topic: located
partitions: 1
from: { topic: lag-clicks, as: c }
join: [{ table: lag-users, as: u, on: c.visitor = u.key, type: left }]
select: [country: u.country]
---
topic: moves
partitions: 1
from: { topic: lag-users, start: latest }
select: [country]
";

pub fn lookups_wait_and_latest_is_the_end_of_the_source(kafka: &Kafka) {
    let source = &kafka.source;
    source.create_topic("lag-clicks", &[&[1]], json!({}));
    source.create_topic("lag-users", &[&[1]], json!({}));
    let row = |country| json!({ "country": country });
    let user = |country| [json!({ "key": "ada", "value": row(country).to_string() })];
    let producer =
        source.producer(json!({ "transactional.id": "lag", "transaction.timeout.ms": 600_000 }));
    producer.begin("lag-users", &user("NL")).unwrap();
    source.write("lag-clicks", &[event(0, json!({ "visitor": "ada" }))]);
    let (local, here) = kafka.link("lag", "mirror: ['lag-.*']");
    local.await_mirror("lag-clicks", "running", 1);
    local.await_mirror("lag-users", "running", 0);
    local.run("apply -f -", JOBS);

    let job = || by_topic(&local.api("/api/jobs")["items"], "located").clone();
    let waiting = until(job, |job| job["reason"].to_string().contains("link 'main'"));
    assert_eq!(waiting["lag"], 1, "the click waits in its topic: {waiting}");
    assert_eq!(waiting["state"], "running", "a transaction is no fault");
    producer.commit().unwrap();
    source.write("lag-users", &user("SE"));
    until_equal(|| (here.read_json("located"), vec![row("NL")]));
    until_equal(|| (here.read_json("moves"), vec![row("SE")]));
}
