//! Random changes, resets and pauses on three brokers in trouble. Each version writes its number
//! into its results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_replica::topics::{aggregation_topic, job_of};

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, DECLARATION, World, has_read_everything};
use crate::partitions::cluster::JobCluster;

/// Runs a history. `declare` gives the declaration of a version, and `begin` its beginning.
fn history(
    seed: u64,
    declare: impl Fn(u64) -> String,
    begin: impl Fn(&mut World) -> Begin,
) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed, 1 + seed as usize % 3, 1 + seed as usize / 3 % 2);
    let cluster = Arc::clone(&world.cluster);
    cluster.alter("sums", declare(1));
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1 + (seed / 6 % 3) as i32, seed);
        let mut lives = Lives::start_all(&brokers, &world);
        let mut version = 1;
        for _ in 0..50 {
            (0..world.random.below(7)).for_each(|_| world.produce());
            match world.random.below(16) {
                0 => cluster.set_paused("sums", true),
                1 | 2 => {
                    let (begin, more) = (
                        begin(&mut world),
                        usize::from(version == 2 && seed.is_multiple_of(5)),
                    );
                    version +=
                        u64::from(cluster.add_version("sums", declare(version + 1), more, begin));
                }
                _ => cluster.set_paused("sums", false),
            }
            match world.random.below(3) {
                0 => lives.have_trouble(&mut world.random).await,
                _ => tokio::time::sleep(Duration::from_millis(world.random.below(600))).await,
            }
        }
        brokers.heal();
        cluster.set_paused("sums", false);
        (1..=BROKERS).for_each(|id| lives.start(id));
        // A cut after the last record would never be passed.
        let are_cut = |_: &Lives| {
            cluster
                .derived_topic("sums")
                .unwrap()
                .versions
                .all()
                .iter()
                .all(|version| version.begin != Begin::Pending)
        };
        lives.wait_until("all cuts are named", are_cut).await;
        world.close();
        let is_through = |lives: &Lives| {
            let internal = cluster
                .names()
                .into_iter()
                .filter(|name| job_of(name).is_some());
            internal.count() == 1
                && lives.running().is_some_and(|job| {
                    u64::from(job.version) == version
                        && has_read_everything(&cluster, &job)
                        && job.merges.values().all(|merge| {
                            merge.watermark_ms > world.time_ms - 50_000 && merge.lag == 0
                        })
                })
        };
        for _ in 0..2 {
            lives
                .wait_until(&format!("seed {seed}: one version is left"), is_through)
                .await;
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    });
    world
}

fn counts(version: u64, window: &str) -> String {
    DECLARATION
        .replace("tumbling: 1s", window)
        .replace("s: sum(v)", &format!("s: sum(v), version: max({version})"))
}

/// Gives all records time enough, and keeps none aside.
fn patient(declaration: &str) -> String {
    declaration
        .replace("300ms, idle_timeout: 400ms", "5s, idle_timeout: 1h")
        .replace("dead_letter: { topic: sums-dead }\n", "")
}

/// Time, group and value of the records that count. Checks the dead letters, if there are any.
fn counted(world: &World) -> Vec<(i64, String, i64)> {
    let (late, mut bad, mut records) = (world.places("sums-late"), BTreeSet::new(), Vec::new());
    for (partition, log) in world.cluster.partitions("events").iter().enumerate() {
        for record in log.records() {
            let place = (partition.to_string(), record.offset.to_string());
            match serde_json::from_slice::<Value>(&record.value.unwrap()) {
                Err(_) => drop(bad.insert(place)),
                Ok(value) if value["k"] == "skip" || late.contains(&place) => {}
                Ok(value) => records.push((
                    number(&value, "t"),
                    value["k"].to_string(),
                    number(&value, "v"),
                )),
            }
        }
    }
    if world.cluster.topic("sums-dead").is_some() {
        assert_eq!(world.places("sums-dead"), bad, "dead letters");
    }
    records
}

fn number(value: &Value, name: &str) -> i64 {
    value[name]
        .as_i64()
        .or_else(|| read_timestamp(value[name].as_str()?))
        .unwrap_or(0)
}

/// All results of each key, in order. Those that were taken back are left out.
fn results(world: &World) -> Vec<Vec<Value>> {
    let mut by_key = BTreeMap::<_, Vec<Value>>::new();
    for record in world
        .cluster
        .partitions("sums")
        .iter()
        .flat_map(|log| log.records())
    {
        match record.value {
            Some(value) => by_key
                .entry(record.key)
                .or_default()
                .push(serde_json::from_slice(&value).unwrap()),
            None => drop(by_key.remove(&record.key)),
        }
    }
    by_key.into_values().collect()
}

/// Checks that the last result of each key is right, and that each record is in so many of them.
fn check_windows(world: &World, windows_of_record: usize) {
    let (records, mut total) = (counted(world), 0);
    for last in results(world).iter().flat_map(|results| results.last()) {
        let (window, group) = (
            number(last, "window_start")..number(last, "window_end"),
            last["k"].to_string(),
        );
        let own = Vec::from_iter(
            records
                .iter()
                .filter(|record| record.1 == group && window.contains(&record.0)),
        );
        let sum: i64 = own.iter().map(|record| record.2).sum();
        assert_eq!(
            (number(last, "n"), number(last, "s")),
            (own.len() as i64, sum),
            "{last}"
        );
        total += own.len();
    }
    assert_eq!(total, records.len() * windows_of_record);
}

/// Checks that each key has one version and no result twice. Returns the number of versions.
fn check_no_duplicates(world: &World) -> usize {
    let mut versions = BTreeSet::new();
    for results in results(world) {
        versions.insert(number(&results[0], "version"));
        for (revision, result) in (0..).zip(&results) {
            assert_eq!(
                (number(result, "revision"), &result["version"]),
                (revision, &results[0]["version"]),
                "{results:?}"
            );
        }
    }
    versions.len()
}

/// Divides the seeds among four kinds of histories.
fn seeds_of(kind: u64) -> impl Iterator<Item = u64> {
    seeds().filter(move |seed| seed % 4 == kind)
}

#[test]
fn through_changes_each_record_is_in_one_window_or_late_once() {
    let versions = seeds_of(0).map(|seed| {
        let declare = |version: u64| {
            let window = ["tumbling: 1s", "tumbling: 2s", "tumbling: 500ms"]
                [(version * seed / 4 % 3) as usize];
            let more = ["", "allowed_lateness: 2s", "", "emit: on_change"]
                [((version + seed / 4) % 4) as usize];
            counts(version, window) + more
        };
        let world = history(seed, declare, |_| Begin::Pending);
        check_windows(&world, 1);
        check_no_duplicates(&world)
    });
    let has_changed = versions.max().is_none_or(|most| most > 1);
    assert!(has_changed || !test_scale::is_full());
}

#[test]
fn the_steps_of_counters_add_up_through_changes_and_resets() {
    let versions = seeds_of(1).map(|seed| {
        let declare = |version: u64| {
            counts(version, "tumbling: 1s")
                .replace("300ms, idle_timeout: 400ms", "5s, idle_timeout: 1h")
                .replace("n: count(*)", "n: count(*), grown: increase(t)")
        };
        // A reset writes the dead letters again.
        let has_resets = seed % 8 == 5;
        let begin = |world: &mut World| match has_resets {
            // Later records are at most 4 s behind, so none is late for the reset.
            true => Begin::Reset(Position::Time(world.time_ms - 4_000)),
            false => Begin::Pending,
        };
        let world = match has_resets {
            true => history(seed, |version| patient(&declare(version)), begin),
            false => history(seed, declare, begin),
        };
        let (records, results) = (counted(&world), results(&world));
        for last in results.iter().flat_map(|results| results.last()) {
            let key = last["k"].to_string();
            let own = records.iter().filter(|it| it.1 == key);
            let times = own.map(|record| record.0);
            let latest = |bound| times.clone().filter(|it| *it < number(last, bound)).max();
            let before = latest("window_start").or(times.clone().min());
            let grown = latest("window_end").unwrap() - before.unwrap();
            assert_eq!(number(last, "grown"), grown, "seed {seed}: {last}");
        }
        let versions = results.iter().flatten().map(|it| number(it, "version"));
        versions.max()
    });
    assert!(versions.max().is_none_or(|most| most > Some(1)));
}

#[test]
fn overlapping_windows_are_whole_on_both_sides_of_a_change() {
    for seed in seeds_of(1) {
        let world = history(
            seed,
            |version| patient(&counts(version, "hopping: 3s, every: 1s")),
            |_| Begin::Pending,
        );
        check_windows(&world, 3);
        check_no_duplicates(&world);
    }
}

#[test]
fn sessions_and_filters_divide_the_records_by_offsets() {
    for seed in seeds_of(2) {
        let declare = |version: u64| match (version + seed / 4) % 3 {
            0 => format!(
                "{}select: {{ s: v, version: {version} }}",
                DECLARATION.split("group_by").next().unwrap()
            ),
            _ => counts(version, &format!("session: {}ms", 200 + version)),
        };
        let world = history(
            seed,
            |version| patient(&declare(version)),
            |_| Begin::Pending,
        );
        let written: i64 = results(&world)
            .iter()
            .flatten()
            .map(|result| number(result, "s"))
            .sum();
        assert_eq!(
            written,
            counted(&world).iter().map(|record| record.2).sum::<i64>(),
            "seed {seed}"
        );
    }
}

#[test]
fn a_reset_has_the_last_word_on_each_key() {
    let replaced = seeds_of(3).map(|seed| {
        let begin = |world: &mut World| match world.random.below(3) {
            0 => Begin::Pending,
            1 => Begin::Reset(Position::Earliest),
            _ => Begin::Reset(Position::Time(BASE_MS - 5_000)),
        };
        let world = history(
            seed,
            |version| patient(&counts(version, "tumbling: 1s")),
            begin,
        );
        check_windows(&world, 1);
        // With more partitions, a key has its results in two of them.
        let keys = results(&world)
            .into_iter()
            .filter(|results| results.len() > 1 && seed % 5 != 0);
        keys.inspect(|results| {
            assert!(
                results.is_sorted_by(|one, next| number(one, "version") < number(next, "version")),
                "seed {seed}: {results:?}"
            );
        })
        .count()
    });
    assert!(replaced.max() != Some(0));
}

fn totals(version: u64) -> String {
    format!(
        "topic: sums\nfrom: {{ topic: events }}\ntime: {{ field: t, unit: ms }}\n\
         where: k <> 'skip'\ngroup_by: [k]\naggregate: {{ n: count(*), version: max({version}) }}\n"
    )
}

#[test]
fn through_resets_no_total_of_a_table_goes_back() {
    // Keys that move to another partition get a tombstone.
    let versions = seeds().filter(|seed| seed % 5 != 0).map(|seed| {
        let world = history(seed, totals, |_| Begin::Reset(Position::Earliest));
        let (records, mut newest) = (counted(&world), 0);
        let partitions = world.cluster.partitions("sums");
        let mut written = partitions.iter().flat_map(|log| log.records());
        assert!(written.all(|it| it.value.is_some()), "seed {seed}");
        for rows in results(&world) {
            let counts = Vec::from_iter(rows.iter().map(|it| number(it, "n")));
            assert!(counts.is_sorted(), "seed {seed}: {rows:?}");
            let last = rows.last().unwrap();
            let (key, version) = (last["k"].to_string(), number(last, "version"));
            let own = records.iter().filter(|it| it.1 == key);
            assert_eq!(number(last, "n"), own.count() as i64, "seed {seed}");
            assert!(newest == 0 || newest == version, "seed {seed}");
            newest = version;
        }
        newest
    });
    assert!(versions.max().is_none_or(|most| most > 1));
}

#[test]
fn a_table_is_served_while_its_new_version_waits_at_a_limit() {
    let mut world = World::new(1, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.alter("sums", totals(1));
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        let limited = totals(2).replace("[k]", "[t]") + "limits: { groups_per_partition: 1 }";
        for round in 0..4 {
            (0..400).for_each(|_| world.produce());
            if round == 1 {
                assert!(cluster.add_version("sums", &limited, 0, Begin::Reset(Position::Earliest)));
            }
            let total = || {
                let rows = results(&world).into_iter();
                let rows = rows.filter_map(|it| it.last().filter(|it| it["version"] == 1).cloned());
                rows.map(|it| number(&it, "n")).sum::<i64>()
            };
            let records = counted(&world).len() as i64;
            lives
                .wait_until("live totals", |_| total() == records)
                .await;
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    });
}

#[test]
fn a_job_at_its_limit_hands_over_to_a_version_with_a_higher_one() {
    let mut world = World::new(1, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.alter(
        "sums",
        &(counts(1, "tumbling: 1s") + "limits: { groups_per_partition: 1 }"),
    );
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        for _ in 0..10 {
            world.produce();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(lives.running().is_none(), "the limit is reached");
        cluster.add_version("sums", counts(2, "tumbling: 1s"), 0, Begin::Pending);
        lives
            .wait_until("the handover", |lives| {
                lives.running().is_some_and(|job| job.version == 2)
            })
            .await;
    });
}

#[test]
fn live_results_go_on_while_a_reset_is_behind() {
    let mut world = World::new(1, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.alter("sums", counts(1, "tumbling: 1s"));
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        (0..50).for_each(|_| world.produce());
        lives
            .wait_until("the first results", |_| !results(&world).is_empty())
            .await;
        let reset = Begin::Reset(Position::Earliest);
        assert!(cluster.add_version("sums", counts(2, "tumbling: 1s"), 0, reset));
        // Without its internal partition, the reset cannot catch up.
        let internal = aggregation_topic("sums", 2);
        for _ in (0..1_000).take_while(|_| cluster.topic(&internal).is_none()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.partitions(&internal)[0].set_leaderless(true);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let reset_at_ms = world.time_ms;
        while world.time_ms < reset_at_ms + 5_000 {
            world.produce();
        }
        let is_live = |result: &Value| {
            number(result, "window_start") > reset_at_ms && number(result, "version") == 1
        };
        lives
            .wait_until("live results", |_| {
                results(&world).concat().iter().any(is_live)
            })
            .await;
        cluster.partitions(&internal)[0].set_leaderless(false);
        let is_replaced = |results: &Vec<Value>| number(results.last().unwrap(), "version") == 2;
        lives
            .wait_until("the reset catches up", |_| {
                results(&world).iter().all(is_replaced)
            })
            .await;
    });
}
