//! Alerts over the results of another job, on a clock that the tests move.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use streamgauge_catalog::version::Begin;
use streamgauge_physical_plan::alert::Forecast;
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::{Instant, sleep};

use super::times::{World, wait_until_running};
use super::{BASE_MS, wait_until};
use crate::status::JobState;
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

const RULES: &str = "\
topic: alerts
from: { topic: counts }
rules:
- { alert: Stopped, expr: n = 0, for: 2s }
";

fn counts(time: &str) -> String {
    format!(
        "topic: counts\nfrom: {{ topic: events }}\ntime: {time}\ngroup_by: [k]\n\
         window: {{ tumbling: 1s }}\naggregate: {{ n: count(*) }}\n"
    )
}

fn produce(cluster: &MemoryCluster, partition: usize, time_ms: i64, key: &str) {
    let value = format!("{{\"k\":\"{key}\"}}");
    let record = BatchBuilder::new().record(time_ms, None, Some(value.as_bytes()));
    let log = cluster.partition("events", partition);
    log.append_committed(record.build().unwrap());
}

/// The states that each group's alert went through, each with the end of its window.
fn alerts(cluster: &MemoryCluster) -> BTreeMap<String, Vec<(String, i64)>> {
    let mut alerts: BTreeMap<String, Vec<(String, i64)>> = BTreeMap::new();
    for record in cluster
        .partitions("alerts")
        .iter()
        .flat_map(|log| log.records())
    {
        let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let name = format!("{} {}", text(&value["alert"]), text(&value["labels"]["k"]));
        let known = alerts.entry(name).or_default();
        let before = match known.last() {
            Some((state, _)) if state != "resolved" => state.as_str(),
            _ => "inactive",
        };
        assert_eq!(value["before"], before, "{value} after {known:?}");
        known.push((text(&value["state"]), record.timestamp + 1));
    }
    alerts
}

fn states(cluster: &MemoryCluster, key: &str) -> Vec<String> {
    let name = format!("Stopped {key}");
    let states = alerts(cluster).remove(&name).unwrap_or_default();
    states.into_iter().map(|(state, _)| state).collect()
}

#[test]
fn an_alert_fires_soon_after_records_have_stopped_and_resolves_when_they_come_again() {
    for (time, partitions, quiet) in [
        ("append", 1, false),
        ("append", 3, true),
        (
            "{ max_out_of_orderness: 300ms, idle_timeout: 1s }",
            1,
            false,
        ),
        ("{ max_out_of_orderness: 300ms, idle_timeout: 1s }", 2, true),
    ] {
        let mut world = World::new();
        world.cluster.create("events", 2, None);
        world
            .cluster
            .create("counts", partitions, Some(&counts(time)));
        world.cluster.create("alerts", 2, Some(RULES));
        world.live(|cluster, statuses| async move {
            wait_until_running(&statuses, &["counts", "alerts"]).await;
            let began = Instant::now();
            let now_ms = || BASE_MS + began.elapsed().as_millis() as i64;
            // Another group goes on, unless the whole stream is to be quiet.
            let go_on = async |seconds: i64| {
                for _ in 0..seconds * 5 {
                    if !quiet {
                        produce(&cluster, 0, now_ms(), "b");
                        produce(&cluster, 1, now_ms(), "b");
                    }
                    sleep(Duration::from_millis(200)).await;
                }
            };
            produce(&cluster, 0, now_ms(), "a");
            go_on(1).await;
            let stopped = Instant::now();
            while !states(&cluster, "a").contains(&"firing".to_owned()) {
                go_on(1).await;
                let waited = stopped.elapsed();
                // Two windows, the time of idleness, and the delays of two jobs.
                assert!(
                    waited < Duration::from_secs(8),
                    "{time}, quiet {quiet}: {waited:?}"
                );
            }
            assert_eq!(states(&cluster, "a"), ["pending", "firing"]);
            produce(&cluster, 0, now_ms(), "a");
            go_on(1).await;
            let resolved = || states(&cluster, "a").len() > 2;
            while !resolved() {
                go_on(1).await;
            }
            assert_eq!(
                states(&cluster, "a")[2],
                "resolved",
                "{time}, quiet {quiet}"
            );
            if !quiet {
                assert_eq!(states(&cluster, "b"), [""; 0], "{time}");
            }
        });
    }
}

#[test]
fn alerts_are_said_once_through_crashes() {
    for seed in super::brokers::seeds_with_quick(2) {
        let mut random = Random(seed);
        let mut world = World::new();
        world.cluster.create("events", 2, None);
        let time = [
            "append",
            "{ max_out_of_orderness: 300ms, idle_timeout: 1s }",
        ];
        let text = counts(time[seed as usize % 2]);
        world.cluster.create("counts", 2, Some(&text));
        world.cluster.create("alerts", 2, Some(RULES));
        for _ in 0..6 {
            let mut steps = Vec::new();
            for _ in 0..random.below(20) {
                let key = ["a", "b", "c"][random.below(3) as usize];
                steps.push((random.below(2) as usize, key, random.below(900)));
            }
            // The rules change now and then.
            let wait_s = random.below(3);
            let mut rules = RULES.replace("2s", &format!("{wait_s}s"));
            if random.below(2) == 0 {
                rules.push_str("- { alert: Busy, expr: n > 0, no_data: keep }\n");
            }
            world.cluster.alter("alerts", &rules);
            let began_ms = world.began_ms;
            world.live(|cluster, _| async move {
                let began = Instant::now();
                for (partition, key, wait_ms) in steps {
                    let now_ms = began_ms + began.elapsed().as_millis() as i64;
                    produce(&cluster, partition, now_ms, key);
                    sleep(Duration::from_millis(wait_ms)).await;
                }
            });
        }
        world.cluster.alter("alerts", RULES);
        world.live(|cluster, statuses| async move {
            let all_fire = || {
                let alerts = alerts(&cluster);
                let mut last = alerts.iter().filter_map(|(name, states)| {
                    let is_up = states.last()?.0 == "firing";
                    Some(is_up == name.starts_with("Stopped"))
                });
                !alerts.is_empty() && last.all(|is_right| is_right)
            };
            wait_until(all_fire, &statuses).await;
            sleep(Duration::from_secs(20)).await;
            assert!(all_fire(), "seed {seed}: {:?}", alerts(&cluster));
        });
    }
}

#[test]
fn a_job_that_runs_says_what_is_usual_for_a_group() {
    let mut world = World::new();
    world.cluster.create("events", 1, None);
    world.cluster.create("counts", 1, Some(&counts("append")));
    let odd = "- { alert: Odd, anomaly: { of: n, direction: both, season: 10s } }\n";
    let rules = format!("{RULES}{odd}");
    world.cluster.create("alerts", 3, Some(&rules));
    world.live(|cluster, statuses| async move {
        wait_until_running(&statuses, &["counts", "alerts"]).await;
        let now_ms = [BASE_MS + 60_000];
        let usual = async |alert: &str, key: &str| {
            let group = format!("{{\"k\":\"{key}\"}}");
            statuses.usual("alerts", alert, &group, &now_ms).await
        };
        let mut known = usual("Odd", "a").await;
        let mut time_ms = BASE_MS;
        while known.is_none() {
            assert!(time_ms < BASE_MS + 20_000, "the group is never known");
            produce(&cluster, 0, time_ms, "a");
            sleep(Duration::from_secs(1)).await;
            time_ms += 1_000;
            known = usual("Odd", "a").await;
        }
        let known = known.unwrap();
        assert!(matches!(known[..], [Forecast::Learning { left_ms: 1.. }]));
        assert_eq!(usual("Odd", "b").await, None);
        assert_eq!(usual("Stopped", "a").await, None);
    });
}

#[test]
fn rules_without_results_wait_and_wrong_columns_are_named() {
    let mut world = World::new();
    world.cluster.create("events", 1, None);
    world.cluster.create("alerts", 1, Some(RULES));
    let wrong = RULES
        .replace("topic: alerts", "topic: wrong")
        .replace("n = 0", "m = 0");
    world.cluster.create("wrong", 1, Some(&wrong));
    let plain = RULES
        .replace("topic: alerts", "topic: plain")
        .replace("topic: counts", "topic: events");
    world.cluster.create("plain", 1, Some(&plain));
    world.live(|cluster, statuses| async move {
        let waits_for = |topic: &'static str, state: JobState, part: &'static str| {
            let statuses = &statuses;
            let is_so = move || {
                statuses.job(topic).is_some_and(|job| {
                    job.state == state && job.reason.is_some_and(|reason| reason.contains(part))
                })
            };
            wait_until(is_so, statuses)
        };
        waits_for("alerts", JobState::Waiting, "'counts' does not exist").await;
        waits_for("plain", JobState::Waiting, "no job writes topic 'events'").await;
        cluster.create("counts", 1, Some(&counts("append")));
        wait_until_running(&statuses, &["alerts"]).await;
        waits_for("wrong", JobState::Failed, "no column 'm'").await;
    });
}

#[test]
fn alerts_and_later_jobs_follow_the_versions_of_their_source() {
    for time in [
        "append",
        "{ max_out_of_orderness: 300ms, idle_timeout: 1s }",
    ] {
        let mut world = World::new();
        let totals = "topic: totals\nfrom: { topic: counts }\ntime: record\nwindow: { tumbling: 4s }\naggregate: { n: sum(n) }";
        world.cluster.create("events", 1, None);
        world.cluster.create("counts", 1, Some(&counts(time)));
        world.cluster.create("totals", 1, Some(totals));
        world.cluster.create("alerts", 1, Some(RULES));
        world.live(|cluster, statuses| async move {
            wait_until_running(&statuses, &["counts", "alerts", "totals"]).await;
            let began = Instant::now();
            let send = async |key: &str, records: usize| {
                for _ in 0..records {
                    produce(
                        &cluster,
                        0,
                        BASE_MS + began.elapsed().as_millis() as i64,
                        key,
                    );
                    sleep(Duration::from_millis(200)).await;
                }
            };
            send("a", 1).await;
            send("b", 40).await;
            cluster.add_version(
                "counts",
                counts(time).replace("(*)", "(k), m: max(k)"),
                1,
                Begin::Pending,
            );
            send("b", 40).await;
            assert_eq!(
                states(&cluster, "a"),
                ["pending", "firing"],
                "{time}: other columns keep alerts"
            );
            cluster.add_version(
                "counts",
                counts(time).replace("tumbling: 1s", "tumbling: 2s"),
                0,
                Begin::Pending,
            );
            send("b", 40).await;
            assert_eq!(
                states(&cluster, "a")[2..],
                ["resolved"],
                "{time}: other windows end them"
            );
            assert!(
                states(&cluster, "b").is_empty(),
                "{time}: no window seemed empty"
            );
            sleep(Duration::from_secs(15)).await;
            assert_eq!(states(&cluster, "b").last().unwrap(), "firing");
            cluster.add_version("alerts", RULES, 1, Begin::Pending);
            wait_until(
                || states(&cluster, "b").last().unwrap() == "resolved",
                &statuses,
            )
            .await;
            let totals = cluster
                .partition("totals", 0)
                .records()
                .into_iter()
                .map(|record| {
                    let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                    (record.key, value["n"].as_i64().unwrap())
                });
            assert_eq!(
                BTreeMap::from_iter(totals).values().sum::<i64>(),
                121,
                "{time}"
            );
        });
    }
}
