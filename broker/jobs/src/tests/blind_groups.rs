//! Tests that a group whose records give no value is reported, and keeps its alert.

use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::sleep;

use super::convergence::{AUTO, send};
use super::group_time::alerts;
use super::{BASE_MS, World};
use crate::status::StatusRegistry;

const QUERY: &str = "group_by: [k]\nwindow: { tumbling: 5s }\nwhere: k <> 'other'\n\
    aggregate: { n: count(*), hi: avg(v * t / t) / min(1), rare: max(v) FILTER (WHERE v < 0) }";
const RULES: &str = "topic: alerts\nfrom: { topic: sums }\nrules:\n\
    - { alert: High, expr: hi > 90 }\n- { alert: Rare, expr: rare > 0 }\n";

/// Changes the record of a second.
type Fault = fn(&mut Value, i64);

fn shift(event: &mut Value, by_ms: i64) {
    event["t"] = json!(event["t"].as_i64().unwrap() + by_ms);
}

/// The table `racks` has the key 1.
fn world(query: &str) -> World {
    let world = super::convergence::world(1, (1, 1), QUERY, "");
    let cluster = &world.cluster;
    cluster.create("racks", 1, None);
    let rack = BatchBuilder::new().record(BASE_MS - 1, Some(b"1"), Some(b"{}"));
    cluster
        .partition("racks", 0)
        .append_committed(rack.build().unwrap());
    ["totals", "sums"].iter().for_each(|it| cluster.delete(it));
    let job = format!("topic: sums\nfrom: {{ topic: events }}\ntime: {{ field: t }}\n{query}");
    cluster.create("sums", 1, Some(&job));
    cluster.create("alerts", 1, Some(RULES));
    world
}

/// Host `a` is at 99 until second 70, and has a fault from second 20 to 65. The broker is killed at
/// second 28. Returns the alerts of `a`, and what is blind at the seconds 64 and 84.
fn run(query: &str, fault: Fault) -> (Vec<String>, [String; 2]) {
    let mut world = world(query);
    let mut blind = Vec::new();
    for seconds in [0..28, 28..85] {
        world.time_ms = BASE_MS + seconds.start * 1_000;
        blind = live(&world, seconds, fault);
        world.cluster.crash(|| 1);
    }
    assert_eq!(alerts(&world, "b"), [""; 0]);
    (alerts(&world, "a"), blind.try_into().unwrap())
}

fn live(world: &World, seconds: std::ops::Range<i64>, fault: Fault) -> Vec<String> {
    world.live(|statuses, _, _| async move {
        let mut seen = Vec::new();
        for second in seconds {
            let event = |k, v| json!({ "t": BASE_MS + second * 1_000, "k": k, "v": v });
            let mut a = event("a", if second < 70 { 99 } else { 1 });
            if (20..65).contains(&second) {
                fault(&mut a, second);
            }
            send(
                &world.cluster,
                0,
                &[a, event("b", 1), event("b", 1), json!({ "k": "other" })],
            );
            sleep(Duration::from_secs(1)).await;
            seen.extend([64, 84].contains(&second).then(|| blind(&statuses)));
        }
        seen
    })
}

fn blind(statuses: &StatusRegistry) -> String {
    let (job, rules) = (
        statuses.job("sums").unwrap(),
        statuses.job("alerts").unwrap(),
    );
    let mut texts = Vec::from_iter(job.blindness.map(|it| it.text));
    texts.extend(job.progress.unwrap().blind_groups);
    for (rule, it) in rules.progress.unwrap().blind_rules.unwrap() {
        texts.extend([rule, it.reason, it.groups.concat()]);
    }
    texts.join(" ")
}

#[test]
fn a_group_whose_records_give_no_value_is_blind_and_keeps_its_alert() {
    const UNREADABLE: &str = "all recent records of 1 group are unreadable or too far ahead";
    const NO_VALUE: &str = "High job sums has records but no value of hi for 1 group";
    let cases: [(&str, Fault, &str); 8] = [
        (
            AUTO,
            |it, _| it["t"] = json!(BASE_MS + 19_000),
            "High job sums gets only records of past windows (check the clock) for 1 group",
        ),
        ("empty: zero", |it, _| it["v"] = json!("99 C"), NO_VALUE),
        (
            "",
            |it, _| shift(it, -120_000),
            "all recent records of 1 group are late",
        ),
        (AUTO, |it, _| it["v"] = json!("99 C"), NO_VALUE),
        ("", |it, _| it["t"] = json!("noon"), UNREADABLE),
        (AUTO, |it, _| shift(it, 600_000), UNREADABLE),
        (AUTO, |it, _| it["v"] = Value::Null, NO_VALUE),
        (
            "",
            |it, _| *it = json!("garbage"),
            "High job sums cannot use some records, and has no more results for 1 group",
        ),
    ];
    for (lateness, fault, reason) in cases {
        let (alerts, [during, after]) = run(&format!("{QUERY}\n{lateness}"), fault);
        assert_eq!(alerts, ["5 High firing", "75 High resolved"], "{reason}");
        assert!(
            during.starts_with(&format!(r#"{reason} {{"k":"a"}}"#)),
            "{during}, not {reason}"
        );
        assert_eq!(after, "", "{reason}");
    }
}

#[test]
fn a_group_that_stops_after_a_stray_record_is_not_blind() {
    for empty in ["", "empty: zero"] {
        let (alerts, blind) = run(&format!("{QUERY}\n{empty}"), |it, second| match second {
            20 => it["v"] = json!("99 C"),
            _ => it["k"] = json!("other"),
        });
        assert_eq!(alerts, ["5 High firing", "75 High resolved"]);
        assert_eq!(blind, ["", ""]);
    }
}

#[test]
fn a_second_unparsable_sender_is_told_from_one_that_stops() {
    for has_keys in [false, true] {
        let world = world(QUERY);
        // An empty window is evidence against this condition.
        let rules = RULES.replace("hi > 90", "hi > 90 AND n > 0");
        world.cluster.delete("alerts");
        world.cluster.create("alerts", 1, Some(&rules));
        let log = world.cluster.partition("events", 0);
        let blind = world.live(|statuses, _, _| async move {
            let mut seen = String::new();
            for second in 0..135 {
                let (t, mut batch) = (BASE_MS + second * 1_000, BatchBuilder::new());
                for host in ["h1", "h2", "h3", "h4"] {
                    let value = match (host, second) {
                        ("h2", 80..) | ("h3", 20..) => continue,
                        ("h1", _) | ("h2", 40..) if has_keys => "garbage".to_owned(),
                        ("h1", _) | ("h2", 40..) => format!("t={t} k={host} v=99"),
                        _ => json!({ "t": t, "k": host, "v": 99 }).to_string(),
                    };
                    let key = has_keys.then_some(host.as_bytes());
                    batch.push(t, key, Some(value.as_bytes()), &[]);
                }
                log.append_committed(batch.build().unwrap());
                sleep(Duration::from_secs(1)).await;
                if second == 79 {
                    seen = blind(&statuses);
                }
            }
            seen
        });
        assert_eq!(alerts(&world, "h2"), ["5 High firing", "115 High resolved"]);
        assert_eq!(alerts(&world, "h3"), ["5 High firing", "25 High resolved"]);
        assert!(blind.contains(r#"1 group {"k":"h2"}"#), "{blind}");
    }
}

#[test]
fn a_clock_that_steps_back_resolves_no_alert() {
    let (alerts, _) = run(&format!("{QUERY}\n{AUTO}"), |it, second| {
        shift(it, (second - 65).max(-15) * 1_000)
    });
    assert_eq!(alerts, ["5 High firing", "75 High resolved"]);
}

#[test]
fn one_lost_record_in_a_hopping_window_keeps_the_alert_through_its_steps() {
    let query = QUERY.replace("tumbling: 5s", "hopping: 15s, every: 5s");
    let (alerts, _) = run(&query, |it, second| match second % 15 {
        0 => it["v"] = json!("99 C"),
        _ => it["k"] = json!("other"),
    });
    assert_eq!(alerts, ["5 High firing", "75 High resolved"]);
}

#[test]
fn lookups_that_all_miss_keep_the_alert_through_a_restart() {
    let join = "join: [{ table: racks, as: r, on: rack = r.key }]";
    for is_killed in [false, true] {
        let mut world = world(&format!("{QUERY}\n{join}"));
        for seconds in [0..50, 55..110] {
            world.time_ms = BASE_MS + seconds.start * 1_000;
            let cluster = &world.cluster;
            world.live(|_, stop, supervisor| async move {
                for second in seconds {
                    let (rack, v) = match second {
                        ..20 => (1, 99),
                        20..100 => (2, 99),
                        _ => (1, 1),
                    };
                    let t = BASE_MS + second * 1_000;
                    send(
                        cluster,
                        0,
                        &[json!({ "t": t, "k": "a", "v": v, "rack": rack })],
                    );
                    sleep(Duration::from_secs(1)).await;
                }
                if !is_killed {
                    stop.send_replace(true);
                    supervisor.await.unwrap();
                }
            });
            cluster.crash(|| 1);
        }
        let expected = ["5 High firing", "105 High resolved"];
        assert_eq!(alerts(&world, "a"), expected, "{is_killed}");
    }
}
