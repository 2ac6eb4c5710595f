//! A total of a release gets a TTL and a column in place. It began with the legacy planner and has
//! two partitions, its log has batches to replay, and its source has lost their records.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;

use super::{FIRST_LEVEL, scenario, wait_until_read};
use crate::scenario::records;
use crate::{TIME_MAX, level, say};

const CHANGED: &str = "topic: table\npartitions: 2\nfrom: { topic: orders }\ngroup_by: [who]\n\
                       aggregate: { n: count(*), total: sum(amount), twice: total * 2 }\n\
                       forget_after: 36500d\n";

/// The last value of each key in each partition.
fn rows(broker: &Broker) -> BTreeMap<String, Value> {
    let lines = records(broker, "table").into_iter();
    let rows = lines.map(|line| {
        let (place, value) = line.rsplit_once(' ').expect("a value");
        (place.to_owned(), serde_json::from_str(value).expect("JSON"))
    });
    rows.collect()
}

#[test]
fn a_total_of_a_release_is_changed_and_kept() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    let mut broker = scenario(FIRST_LEVEL).open("in-place", "killed");
    wait_until_read(&broker);
    say(&broker, "job pause table", "");
    let mut expected = rows(&broker);
    assert!(expected.len() > 2, "{expected:?}");
    say(&broker, "apply -f -", CHANGED);
    say(&broker, "job resume table", "");
    for row in expected.values_mut() {
        let order = json!({ "id": 900, "who": row["who"], "amount": 7 });
        say(&broker, "produce orders", &format!("{order}\n"));
        for (column, added) in [("n", 1), ("total", 7)] {
            row[column] = json!(row[column].as_i64().expect("a number") + added);
        }
        row["twice"] = json!(row["total"].as_i64().expect("a number") * 2);
    }
    let check = |broker: &Broker| {
        let done = poll(TIME_MAX, || (rows(broker) == expected).then_some(()));
        assert!(done.is_some(), "{:?} is not {expected:?}", rows(broker));
    };
    check(&broker);
    broker.kill_and_restart();
    check(&broker);
    level::raise_and_restart(&mut broker);
    wait_until_read(&broker);
    check(&broker);
}
