//! The jobs of the first release: they go on from their state, with that release's defaults as
//! fields.

use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;

use crate::scenario::{Scenario, all_records, records};
use crate::{TIME_MAX, say};

const SETTINGS: [&str; 5] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "log.retention.ms=-1",
    "streamgauge.aggregation.combine.interval.ms=20",
];

/// Every aggregate of that release, in several partitions, with both side outputs.
const MINUTES: &str = "\
topic: minutes
partitions: 2
from: { topic: sales }
time: { field: at, max_out_of_orderness: 5s }
where: shop <> 'test'
group_by: [shop]
window: { tumbling: 1m }
aggregate:
  n: count(*)
  priced: count(amount)
  total: sum(amount)
  low: min(amount)
  high: max(amount)
  mean: avg(amount)
  first_note: min(note)
late: { topic: minutes-late }
dead_letter: { topic: minutes-dead }
";

/// Weeks begin on Thursday.
const WEEKS: &str = "\
topic: weeks
from: { topic: sales }
time: { field: at }
group_by: [shop]
window: { tumbling: 1w }
aggregate: { total: sum(amount) }
";

const WEEKS_STATED: &str = "\
topic: weeks
from: { topic: sales }
time: { field: at, idle_timeout: 1000y, max_ahead: 1000y }
group_by: [shop]
window: { tumbling: 7d }
key: group
aggregate: { total: sum(amount) }
";

/// Months of 30.44 days with a column that is refused today, a quiet source that must not make
/// the clock close windows, a job over results, and one whose source comes after the upgrade.
const OTHERS: &str = "\
topic: months
from: { topic: sales }
time: { field: at }
window: { tumbling: 1M }
aggregate: { revision: count(*) }
---
topic: quiet
from: { topic: sales }
time: { field: at, idle_timeout: 1ms }
window: { tumbling: 1h, offset: 15m }
aggregate: { n: count(*) }
---
topic: hours
from: { topic: quiet }
time: record
window: { tumbling: 6h }
aggregate: { n: sum(n) }
---
topic: waiting
from: { topic: returns }
time: { field: at }
group_by: [shop]
window: { tumbling: 1w }
aggregate: { n: count(*) }
";

/// After SIGKILL, this job has no checkpoint.
const YEARS: &str = "\
topic: years
from: { topic: sales }
time: { field: at }
group_by: [shop]
window: { tumbling: 1y }
aggregate: { total: sum(amount) }
";

const TOPICS: [&str; 9] = [
    "minutes",
    "minutes-late",
    "minutes-dead",
    "weeks",
    "months",
    "quiet",
    "hours",
    "waiting",
    "years",
];

/// `quiet` now emits its open window by the clock and revises it, and its rollup computes its
/// results anew. So only the last result of each of their windows counts. Unlike the release, this
/// version does not close windows of the future.
fn outputs(broker: &Broker) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in all_records(broker, &TOPICS).split_inclusive('\n') {
        if line.contains(r#""window_end":"2150-"#) {
            continue;
        }
        let is_revised = line.starts_with("quiet ") || line.starts_with("hours ");
        let mut fields = Vec::from_iter(line.split(','));
        fields.retain(|it| !(is_revised && it.starts_with("\"revision\"")));
        match (lines.iter_mut()).find(|it| is_revised && it.starts_with(fields[0])) {
            Some(earlier) => *earlier = fields.join(","),
            None => lines.push(fields.join(",")),
        }
    }
    lines.concat()
}

fn scenario() -> Scenario {
    Scenario {
        name: "legacy".to_owned(),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            say(broker, "topic create sales", "");
            say(
                broker,
                "apply -f -",
                &[MINUTES, WEEKS, OTHERS].join("---\n"),
            );
            let times = [
                "2025-12-20T10:00:00",
                "2026-01-01T00:00:10",
                "2026-01-01T00:01:10",
            ];
            sell(broker, "sales", &times);
        },
        second: |broker| {
            say(broker, "apply -f -", YEARS);
            let times = [
                "2026-01-01T00:01:20",
                "2026-01-01T00:02:10",
                "2026-01-01T00:00:30",
            ];
            sell(broker, "sales", &times);
            say(broker, "produce sales", "not JSON\n");
        },
        rest: |broker| {
            let times = [
                "2026-01-01T00:02:20",
                "2026-01-01T00:01:30",
                "2026-01-06T00:00:00",
            ];
            sell(broker, "sales", &times);
            say(broker, "produce sales", "{\"shop\":\"no time\"}\n");
            // No time is too far ahead.
            sell(
                broker,
                "sales",
                &["2150-01-01T00:00:00", "2150-01-02T00:00:00"],
            );
            say(broker, "topic create returns", "");
            sell(
                broker,
                "returns",
                &["2026-01-06T00:00:00", "2026-02-01T00:00:00"],
            );
        },
    }
}

/// A sale of each shop at each time.
fn sell(broker: &Broker, topic: &str, times: &[&str]) {
    let shops = [
        ("elm", "12.50"),
        ("amber", "7"),
        ("birch", "null"),
        ("amber", "1e25"),
        ("ash tree", "-3"),
        ("test", "1"),
    ];
    let sales = times.iter().flat_map(|at| {
        shops.map(|(shop, amount)| {
            format!(r#"{{"at":"{at}Z","shop":"{shop}","amount":{amount},"note":"{at}"}}"#) + "\n"
        })
    });
    say(
        broker,
        &format!("produce {topic}"),
        &sales.collect::<String>(),
    );
}

#[test]
#[ignore = "earlier.sh runs this with the program of the first release"]
fn keep() {
    scenario().keep();
}

#[test]
fn jobs_of_the_first_release_go_on_as_if_there_were_no_upgrade() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    let scenario = scenario();
    scenario.upgrade(|broker| {
        let folder = broker.scratch_dir().join("exported");
        let folder = folder.display();
        say(broker, &format!("export declarations {folder}"), "");
        for job in ["minutes", "weeks", "quiet", "years"] {
            let applied = say(broker, &format!("apply -f {folder}/job-{job}.yaml"), "");
            assert!(applied.contains("unchanged"), "{applied}");
        }
        say(
            broker,
            "topic alter months --config retention.bytes=1000000000",
            "",
        );
        say(
            broker,
            "apply -f - --from latest",
            &format!("{WEEKS_STATED}description: still from Thursday\n"),
        );
        scenario.expect_outputs(broker);
        assert!(!all_records(broker, &TOPICS).contains(r#""window_end":"2150-"#));
        check_change(broker);
    });
}

/// A file without the stated defaults gets today's.
fn check_change(broker: &Broker) {
    let current = WEEKS.replace("field: at", "field: at, max_ahead: 200y") + "key: window\n";
    say(broker, "apply -f - --from earliest", &current);
    let monday = r#"{"shop":"elm","window_start":"2026-01-05T00:00:00.000Z""#;
    let found = poll(TIME_MAX, || {
        records(broker, "weeks")
            .into_iter()
            .find(|line| line.contains(monday))
    });
    assert!(found.is_some(), "{:#?}", records(broker, "weeks"));
}
