//! Tests that rules over a job with `allowed_lateness: auto` evaluate each group in its own time.

use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::binding::with_defaults;
use streamgauge_catalog::check::SourceTopic;
use tokio::time::sleep;

use super::convergence::{AUTO, SUMS, send};
use super::{BASE_MS, World};

const RULES: &str = "\
topic: alerts
from: { topic: sums }
rules:
- { alert: High, expr: hi > 90, for: 2s }
- { alert: Few, expr: n < 4 }
- { alert: Stopped, expr: n = 0 }
";
/// Each sender has five records in a window.
const INTERVAL_MS: i64 = 200;

fn world() -> World {
    let world = super::convergence::world(1, (1, 1), SUMS, AUTO);
    world.cluster.delete("totals");
    world.cluster.create("alerts", 1, Some(RULES));
    world
}

fn event(group: &str, time_ms: i64, v: i64) -> Value {
    json!({ "t": BASE_MS + time_ms, "k": group, "v": v })
}

/// Runs the broker up to a time, sends the events of each instant, and kills the broker.
fn run(world: &mut World, until_ms: i64, events: impl Fn(i64) -> Vec<Value>) {
    world.live(|_, _, _| async {
        for now_ms in (world.time_ms - BASE_MS..until_ms).step_by(INTERVAL_MS as usize) {
            send(&world.cluster, 0, &events(now_ms));
            sleep(Duration::from_millis(INTERVAL_MS as u64)).await;
        }
    });
    world.cluster.crash(|| 1);
    world.time_ms = BASE_MS + until_ms;
}

/// The transitions of a group's alerts, each with the second at which its window ends.
pub(super) fn alerts(world: &World, group: &str) -> Vec<String> {
    let records = world.cluster.partition("alerts", 0).records().into_iter();
    let texts = records.filter_map(|record| {
        let it: Value = serde_json::from_slice(&record.value?).unwrap();
        let second = (record.timestamp + 1 - BASE_MS) / 1_000;
        let (alert, state) = (it["alert"].as_str()?, it["state"].as_str()?);
        (it["labels"]["k"] == group).then(|| format!("{second} {alert} {state}"))
    });
    texts.collect()
}

#[test]
fn a_sender_that_is_steadily_behind_or_ahead_gets_the_alerts_of_a_timely_one() {
    let delays_ms = [0, 600, 1_400, 2_000, 4_600, -3_000];
    let mut world = world();
    for until_ms in [13_400, 32_000] {
        run(&mut world, until_ms, |now_ms| {
            let events = delays_ms.iter().filter_map(|delay_ms| {
                let time_ms = now_ms - delay_ms;
                let v = if (10_000..15_000).contains(&time_ms) {
                    99
                } else {
                    1
                };
                (4_000..20_000)
                    .contains(&time_ms)
                    .then(|| event(&delay_ms.to_string(), time_ms, v))
            });
            events.chain([event("steady", now_ms, 1)]).collect()
        });
    }
    let expected = [
        "11 High pending",
        "12 High firing",
        "16 High resolved",
        "21 Few firing",
        "21 Stopped firing",
    ];
    for delay_ms in delays_ms {
        // Nothing tells that a group's first window is cut short.
        let first: &[&str] = if delay_ms == 600 {
            &["5 Few firing", "5 Few resolved"]
        } else {
            &[]
        };
        assert_eq!(
            alerts(&world, &delay_ms.to_string()),
            [first, &expected].concat(),
            "{delay_ms}"
        );
    }
}

#[test]
fn after_an_outage_only_the_sender_that_replays_no_queue_is_reported() {
    let mut world = world();
    run(&mut world, 4_400, |now_ms| {
        Vec::from(["first", "second", "dead"].map(|it| event(it, now_ms, 1)))
    });
    world.time_ms = BASE_MS + 20_000;
    run(&mut world, 44_000, |now_ms| {
        let of_sender = |(group, back_ms): (&'static str, i64)| {
            let from_ms = if now_ms == back_ms {
                4_400
            } else {
                now_ms.max(back_ms)
            };
            (from_ms..=now_ms)
                .step_by(INTERVAL_MS as usize)
                .map(move |it| event(group, it, 1))
        };
        [("first", 20_000), ("second", 27_000)]
            .into_iter()
            .flat_map(of_sender)
            .collect()
    });
    assert_eq!(
        [alerts(&world, "first"), alerts(&world, "second")].concat(),
        [""; 0]
    );
    assert_eq!(alerts(&world, "dead"), ["5 Few firing", "6 Stopped firing"]);
}

#[test]
fn a_stalled_job_holds_no_alert_back_once_it_runs_again() {
    for stalled in ["sums", "alerts"] {
        let world = world();
        world.live(|_, _, _| async {
            for now_ms in (0..46_000).step_by(INTERVAL_MS as usize) {
                if [3_000, 40_000].contains(&now_ms) {
                    world.cluster.set_paused(stalled, now_ms == 3_000);
                }
                let hot = (now_ms < 38_000).then(|| event("hot", now_ms, now_ms / 360));
                let events = hot.into_iter().chain([event("steady", now_ms, 1)]);
                send(&world.cluster, 0, &Vec::from_iter(events));
                sleep(Duration::from_millis(INTERVAL_MS as u64)).await;
            }
        });
        let expected = [
            "33 High pending",
            "34 High firing",
            "39 Few firing",
            "39 Stopped firing",
        ];
        assert_eq!(alerts(&world, "hot"), expected, "{stalled}");
    }
}

#[test]
fn a_sender_that_is_behind_when_the_rules_begin_is_not_silent() {
    for begin_ms in [0, 4_000] {
        let mut world = world();
        let events = |now_ms| vec![event("timely", now_ms, 1), event("slow", now_ms - 3_400, 1)];
        for (is_paused, until_ms) in [(true, begin_ms), (false, 10_000)] {
            world.cluster.set_paused("alerts", is_paused);
            run(&mut world, until_ms, events);
        }
        let slow = alerts(&world, "slow").concat();
        assert!(slow.contains("Few") && !slow.contains("Stopped"), "{slow}");
    }
}

fn world_with_default_lateness() -> World {
    let world = world();
    let text = format!("topic: sums\nfrom: {{ topic: events }}\ntime: {{ field: t }}\n{SUMS}");
    world.cluster.delete("sums");
    world.cluster.create_job(
        "sums",
        1,
        with_defaults(text.into(), &|_| SourceTopic::Plain),
    );
    world
}

#[test]
fn a_sender_that_is_ahead_cuts_no_window_short() {
    for ahead_ms in [600, 1_800_000] {
        let mut world = world_with_default_lateness();
        for until_ms in [3_000, 8_000] {
            run(&mut world, until_ms, |now_ms| {
                let ahead = (now_ms >= 4_200).then(|| event("ahead", now_ms + ahead_ms, 1));
                [event("timely", now_ms, 1)]
                    .into_iter()
                    .chain(ahead)
                    .collect()
            });
        }
        assert_eq!(alerts(&world, "timely"), [""; 0], "{ahead_ms}");
    }
}

/// A group has a timely sender, and from `begin_ms` on also one that sends once a window.
fn alerts_with_a_sender_ahead(ahead_ms: i64, begin_ms: i64, is_backlog: bool) -> Vec<String> {
    let mut world = world_with_default_lateness();
    for (is_paused, until_ms) in [(is_backlog, 3_000), (false, 7_400), (false, 15_000)] {
        world.cluster.set_paused("alerts", is_paused);
        run(&mut world, until_ms, |now_ms| {
            let is_high = (9_000..12_000).contains(&now_ms);
            let mut events = vec![event("shop", now_ms, if is_high { 99 } else { 1 })];
            if now_ms >= begin_ms && now_ms % 1_000 == begin_ms % 1_000 {
                events.push(event("shop", now_ms + ahead_ms, 1));
            }
            events
        });
    }
    alerts(&world, "shop")
}

#[test]
fn a_sender_that_is_ahead_does_not_page_for_its_group() {
    let expected = ["10 High pending", "11 High firing", "13 High resolved"];
    for ahead_ms in [1_400, 3_000, 1_800_000] {
        for begin_ms in [800, 4_000, 4_200] {
            let alerts = alerts_with_a_sender_ahead(ahead_ms, begin_ms, false);
            assert_eq!(alerts, expected, "{ahead_ms} from {begin_ms}");
        }
    }
}

#[test]
fn future_windows_in_a_backlog_change_no_alert() {
    let alerts = alerts_with_a_sender_ahead(1_800_000, 0, true);
    assert_eq!(
        alerts,
        ["10 High pending", "11 High firing", "13 High resolved"]
    );
}

#[test]
fn future_windows_wait_through_a_pause_of_the_timely_senders() {
    let mut world = world_with_default_lateness();
    run(&mut world, 14_000, |now_ms| {
        let timely = (!(6_000..11_000).contains(&now_ms)).then(|| event("shop", now_ms, 1));
        let ahead = (now_ms >= 4_200).then(|| event("shop", now_ms + 1_800_000, 99));
        timely.into_iter().chain(ahead).collect()
    });
    let alerts = alerts(&world, "shop").concat();
    assert!(!alerts.contains("High"), "{alerts}");
}

#[test]
fn a_sender_that_fast_forwards_gets_its_alerts_when_their_time_comes() {
    let mut world = world_with_default_lateness();
    run(&mut world, 9_000, |now_ms| match now_ms {
        ..4_000 => vec![event("a", now_ms, 1)],
        4_000 => (4_000..60_000)
            .step_by(INTERVAL_MS as usize)
            .map(|it| event("a", it, if it < 50_000 { 1 } else { 99 }))
            .collect(),
        _ => Vec::new(),
    });
    assert_eq!(alerts(&world, "a"), [""; 0]);
    run(&mut world, 70_000, |_| Vec::new());
    assert_eq!(
        alerts(&world, "a")[..2],
        ["51 High pending", "52 High firing"]
    );
}

#[test]
fn a_record_from_the_future_makes_no_group_silent() {
    let mut world = world_with_default_lateness();
    // The job reports by the clock once its source has been idle for 10 s.
    run(&mut world, 26_000, |now_ms| {
        let v = if (6_000..9_000).contains(&now_ms) {
            99
        } else {
            1
        };
        let timely = (now_ms < 12_000).then(|| event("timely", now_ms, v));
        let ahead = [(1_800_000, 99), (1_801_000, 1)].map(|(at, v)| event("ahead", at, v));
        timely
            .into_iter()
            .chain(ahead.into_iter().filter(|_| now_ms == 3_800))
            .collect()
    });
    assert_eq!(
        alerts(&world, "timely"),
        [
            "7 High pending",
            "8 High firing",
            "10 High resolved",
            "13 Few firing",
            "13 Stopped firing"
        ]
    );
    assert_eq!(alerts(&world, "ahead"), [""; 0]);
}

#[test]
fn a_sender_of_batches_is_not_silent_between_them() {
    let mut world = world();
    run(&mut world, 20_000, |now_ms| {
        let times = (now_ms - 2_800..=now_ms).step_by(INTERVAL_MS as usize);
        let batch = times
            .filter(|_| now_ms % 3_000 == 2_800)
            .map(|it| event("batches", it, 1));
        batch.chain([event("timely", now_ms, 1)]).collect()
    });
    assert_eq!(alerts(&world, "batches"), [""; 0]);
}

#[test]
fn the_last_window_of_old_records_is_not_evaluated_as_empty() {
    const OLD_S: i64 = -300_000;
    let files = [(0, "first", OLD_S), (2_000, "second", OLD_S + 10)];
    let mut world = world();
    run(&mut world, 16_000, |now_ms| {
        let sent = files.into_iter().filter(|it| it.0 == now_ms);
        let events = sent.flat_map(|(_, group, start_s)| {
            (0..20).map(move |it| event(group, start_s * 1_000 + it * INTERVAL_MS, 1))
        });
        events.collect()
    });
    for (_, group, start_s) in files {
        let alerts = alerts(&world, group);
        assert_eq!(alerts[0], format!("{} Few firing", start_s + 5));
        assert_eq!(alerts[1], format!("{} Stopped firing", start_s + 5));
        assert!(alerts.iter().all(|it| it.ends_with("firing")), "{alerts:?}");
    }
}
