//! Tests jobs with a layout: sharded operators, and stages with exchanges between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::parallelism::{lay_out, layout_of};
use streamgauge_logical_plan::declaration::StoredJob;
use tokio::time::sleep;

use super::brokers::seeds_with_quick;
use super::trees::{QUERIES, Query, Sent, history, reset_tables, send, sorted, sums_of};
use super::{BASE_MS, DECLARATION, World, internal_topic, wait_until};
use crate::partitions::log::JobLog;
use crate::status::{JobState, JobStatus};
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

const PARALLELISM: i32 = 3;

/// Each of these changes its key.
static STAGED: [Query; 3] = [
    Query {
        sql: "SELECT x.v AS a, COUNT(*) AS b FROM e AS x JOIN e AS y ON x.k = y.k \
              AND y.t BETWEEN x.t - INTERVAL '1' SECOND AND x.t GROUP BY x.v",
        is_append_only: false,
        rows: |sent| {
            let pairs = sent.events.iter().map(|x| {
                let near = (sent.events.iter()).filter(|y| (x.ms - 1000..=x.ms).contains(&y.ms));
                (x.v, near.filter(|y| y.k == x.k).count() as u64)
            });
            sums_of(pairs).into_iter().map(|row| json!(row)).collect()
        },
    },
    Query {
        sql: "SELECT k AS a, COUNT(*) AS b FROM (SELECT *, ROW_NUMBER() OVER \
              (PARTITION BY v ORDER BY t) AS n FROM e) WHERE n = 1 GROUP BY k",
        is_append_only: false,
        rows: |sent| {
            let first = BTreeMap::from_iter(sent.events.iter().rev().map(|it| (it.v, it.k)));
            let counts = sums_of(first.into_values().map(|k| (k, 1)));
            counts.into_iter().map(|row| json!(row)).collect()
        },
    },
    WINDOWS[0],
];

/// The results of these depend on the order of rows that have other keys.
static ORDERED: [Query; 2] = [
    Query {
        sql: "SELECT ms AS a, LAG(ms) OVER (PARTITION BY MOD(v, 5) ORDER BY PROCTIME()) AS b FROM \
              (SELECT ms, v, LAG(v, 1, 0) OVER (PARTITION BY k ORDER BY t) AS p FROM e) \
              WHERE p < 25",
        is_append_only: true,
        rows: |sent| {
            let (mut values, mut times) = (BTreeMap::new(), BTreeMap::new());
            let events = (sent.events.iter()).filter(|it| values.insert(it.k, it.v) < Some(25));
            Vec::from_iter(events.map(|it| json!([it.ms, times.insert(it.v % 5, it.ms)])))
        },
    },
    Query {
        sql: "SET 'table.exec.state.ttl' = '1 h'; \
              CREATE TABLE out (a INT PRIMARY KEY NOT ENFORCED, b BIGINT); \
              INSERT INTO out SELECT k, ms FROM e \
              QUALIFY ROW_NUMBER() OVER (PARTITION BY MOD(v, 7) ORDER BY t DESC) = 1",
        is_append_only: false,
        rows: |sent| {
            let last = BTreeMap::from_iter(sent.events.iter().map(|it| (it.v % 7, (it.ms, it.k))));
            let rows = BTreeSet::from_iter(last.into_values()).into_iter();
            let latest = BTreeMap::from_iter(rows.map(|(ms, k)| (k, ms)));
            latest.into_iter().map(|row| json!(row)).collect()
        },
    },
];

/// Two spellings of the greatest sum of a key in each second, and of the sum of all.
static WINDOWS: [Query; 2] = [
    Query {
        sql: "SELECT MAX(s) AS a, SUM(s) AS b FROM (SELECT window_start, window_end, SUM(v) AS s \
              FROM TABLE(TUMBLE(TABLE e, DESCRIPTOR(t), INTERVAL '1' SECOND)) \
              GROUP BY window_start, window_end, k) GROUP BY window_start, window_end",
        is_append_only: true,
        rows: window_rows,
    },
    Query {
        sql: "SELECT MAX(s) AS a, SUM(s) AS b FROM (SELECT window_start, window_end, SUM(v) AS s \
              FROM TABLE(TUMBLE(TABLE e, DESCRIPTOR(t), INTERVAL '1' SECOND)) \
              GROUP BY window_start, window_end, k + 1) GROUP BY window_start, window_end",
        is_append_only: true,
        rows: window_rows,
    },
];

fn window_rows(sent: &Sent) -> Vec<Value> {
    let windows = (sent.events).chunk_by(|one, next| one.ms / 1000 == next.ms / 1000);
    let rows = windows.map(|events| {
        let sums = sums_of(events.iter().map(|it| (it.k, it.v)));
        json!([sums.values().max(), sums.values().sum::<u64>()])
    });
    rows.collect()
}

/// A history of stages takes longer than others.
pub(super) fn few_seeds() -> impl Iterator<Item = u64> {
    seeds_with_quick(1)
}

fn query(seed: u64) -> &'static Query {
    let all = STAGED.iter().chain(&QUERIES);
    all.cycle().nth(seed as usize).unwrap()
}

/// A world in which the job of `out` has this declaration, and one derived partition.
fn world_of(seed: u64, declaration: impl Into<StoredJob>) -> World {
    let world = World::new(seed, 2, 1);
    world.cluster.delete("sums");
    world.cluster.create("prices", 2, None);
    let text = lay_out(&declaration.into(), 1, |_| Some(PARALLELISM));
    world.cluster.create_job("out", 1, &text);
    world
}

/// Sends records that no query counts, and that close all windows.
fn close(cluster: &MemoryCluster) {
    (0..2).for_each(|at| send(cluster, "events", at, BASE_MS + 600_000, 9, Some(0)));
}

#[test]
fn the_queries_here_have_several_stages() {
    for query in STAGED.iter().chain(&WINDOWS).chain(&ORDERED) {
        let layout = layout_of(&lay_out(&query.declaration().into(), 1, |_| {
            Some(PARALLELISM)
        }))
        .unwrap();
        assert!(layout.stages.len() > 1, "{layout:?}: {}", query.sql);
        assert_eq!(layout.sources(), PARALLELISM, "{}", query.sql);
    }
}

#[test]
fn stages_are_exact_through_changes_of_leaders_and_lost_answers() {
    few_seeds().for_each(|seed| history(seed, PARALLELISM, query(seed), |_| None));
}

#[test]
fn a_reset_of_a_table_in_stages_leaves_only_the_rows_of_the_last_query() {
    few_seeds()
        .step_by(2)
        .for_each(|seed| reset_tables(seed, PARALLELISM));
}

#[test]
fn each_window_is_written_once_through_cutovers_between_stages() {
    for seed in few_seeds().step_by(2) {
        let next = |random: &mut Random| {
            (random.below(10) == 0).then(|| &WINDOWS[random.below(2) as usize])
        };
        history(seed, PARALLELISM, &WINDOWS[0], next);
    }
}

#[test]
fn stages_are_exact_through_crashes_at_any_append_and_beside_a_second_broker() {
    few_seeds().for_each(|seed| run_with_crashes(seed, query(seed)));
}

#[test]
fn rows_of_other_keys_keep_their_order_through_changes_of_leaders_and_crashes() {
    for (seed, query) in few_seeds().step_by(2).zip(ORDERED.iter().cycle()) {
        history(seed, PARALLELISM, query, |_| None);
        run_with_crashes(seed, query);
    }
}

fn run_with_crashes(seed: u64, query: &Query) {
    let mut world = world_of(seed, query.declaration());
    let (cluster, mut sent) = (Arc::clone(&world.cluster), Sent::default());
    for round in 0..20 {
        sent.round(&cluster, round, &mut world.random);
        cluster.crash.arm(1 + world.random.below(60) as i64);
        cluster.crash.arm_failure(world.random.below(80) as i64);
        world.has_rival = world.random.below(3) == 0;
        let time = Duration::from_millis(world.random.below(1500));
        world.live(|_, _, _| async {
            drop(tokio::time::timeout(time, cluster.crash.reached.notified()).await);
        });
        cluster.crash(|| world.random.below(4) as usize);
    }
    cluster.crash.arm_failure(0);
    world.has_rival = false;
    close(&cluster);
    world.live(|_, _, _| sleep(Duration::from_secs(5)));
    let expected = sorted((query.rows)(&sent));
    let found = query.results(&cluster);
    assert_eq!(found, expected, "JOBS_SEED={seed}: {}", query.sql);
}

#[test]
fn several_writers_of_a_partition_write_each_result_and_side_output_once() {
    for seed in few_seeds().step_by(2) {
        let mut world = World::new(seed, 2, 2);
        let text = lay_out(&format!("{DECLARATION}parallelism: 3\n").into(), 2, |_| {
            None
        });
        world.cluster.alter("sums", &text);
        let cluster = Arc::clone(&world.cluster);
        for _ in 0..10 {
            (0..world.random.below(6)).for_each(|_| world.produce());
            cluster.crash.arm(1 + world.random.below(40) as i64);
            let time = Duration::from_millis(world.random.below(2000));
            world.live(|_, _, _| async {
                drop(tokio::time::timeout(time, cluster.crash.reached.notified()).await);
            });
            cluster.crash(|| world.random.below(4) as usize);
        }
        world.finish();
        world.check();
        assert_eq!(cluster.partitions(&internal_topic("sums")).len(), 3);
        let mut partitions = BTreeMap::new();
        for (partition, log) in cluster.partitions("sums").iter().enumerate() {
            for record in log.records() {
                let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                let first = partitions.entry(value["k"].to_string());
                assert_eq!(*first.or_insert(partition), partition, "{value}");
            }
        }
    }
}

#[test]
fn a_job_downstream_waits_for_the_slowest_writer() {
    let quarters = "topic: out\nfrom: { topic: events }\ntime: { field: ms, unit: ms }\n\
                    where: k < 9\ngroup_by: [k]\nwindow: { tumbling: 250ms }\n\
                    aggregate: { a: max(ms) }\nparallelism: 3\n";
    for time in ["record", "{ field: a, unit: ms }"] {
        let world = world_of(0, quarters);
        let cluster = &world.cluster;
        let counts = format!(
            "topic: counts\nfrom: {{ topic: out }}\ntime: {time}\nwindow: {{ tumbling: 1s }}\n\
             aggregate: {{ n: count(*) }}\n"
        );
        cluster.create("counts", 1, Some(&counts));
        world.live(|statuses, _, _| async move {
            sleep(Duration::from_secs(1)).await;
            let internals = cluster.partitions(&internal_topic("out"));
            assert_eq!(internals.len(), 3);
            internals[1..].iter().for_each(|log| log.slow_down());
            for number in 0..240 {
                let (ms, k) = (BASE_MS + 125 * number as i64, number % 8);
                send(cluster, "events", number % 2, ms, k, Some(1));
                sleep(Duration::from_millis(5)).await;
            }
            close(cluster);
            // The records are ahead of the clock, which must not be what ends their windows.
            let has_most = || cluster.partition("counts", 0).high_watermark() >= 29;
            let waiting = wait_until(has_most, &statuses);
            drop(tokio::time::timeout(Duration::from_secs(25), waiting).await);
            let results = cluster.partition("counts", 0).records().into_iter();
            let results = results.map(|it| serde_json::from_slice(&it.value.unwrap()).unwrap());
            let counted = Vec::from_iter(results.map(|it: Value| it["n"].as_u64().unwrap()));
            let late = statuses.job("counts").unwrap().summary().late;
            assert!(
                late == 0 && counted.len() >= 29,
                "JOBS_SEED=0: {time}: {late} late, {counted:?}"
            );
            assert!(counted.iter().all(|count| *count == 8), "{counted:?}");
        });
    }
}

#[test]
fn a_later_stage_at_its_limit_shows_as_lag_and_goes_on_when_the_limit_is_raised() {
    // The first stage has the state of one key, and the second a group for each record.
    let query = Query {
        sql: "SELECT ms AS a, SUM(p) AS b FROM (SELECT ms, LAG(v) OVER (PARTITION BY k ORDER BY t) \
              AS p FROM e) GROUP BY ms",
        ..QUERIES[0]
    };
    let limited = |groups| {
        let limits = format!("limits: {{ groups_per_partition: {groups} }}\n");
        lay_out(&(query.declaration() + &limits).into(), 1, |_| {
            Some(PARALLELISM)
        })
    };
    let world = world_of(0, limited(100));
    let cluster = &world.cluster;
    world.live(|statuses, _, _| async move {
        let job = || statuses.job("out").unwrap_or_default();
        sleep(Duration::from_secs(1)).await;
        for v in 0..600 {
            send(
                cluster,
                "events",
                v % 2,
                BASE_MS + 100 * v as i64,
                0,
                Some(v),
            );
            sleep(Duration::from_millis(2)).await;
        }
        sleep(Duration::from_secs(2)).await;
        let stuck = job();
        let reason = stuck.reason.clone().unwrap_or_default();
        assert!(reason.contains("limit reached"), "{reason}");
        let mut first_stage = stuck.merges.range(..PARALLELISM);
        assert!(first_stage.all(|(_, merge)| merge.lag == 0), "{reason}");
        assert!(stuck.summary().lag > 0, "JOBS_SEED=0: {:?}", stuck.account);
        let first = cluster.partition(&internal_topic("out"), 0);
        let told = first.derived_time(0, i64::MIN).await.unwrap();
        assert!(told.watermark_ms < stuck.combine.watermark_ms);

        cluster.alter("out", limited(1_000));
        let is_through = |job: JobStatus| {
            job.state == JobState::Running && job.account.is_some_and(|it| it.processed == 600)
        };
        wait_until(|| is_through(job()), &statuses).await;
        assert_eq!(job().summary().lag, 0);
    });
}

/// Rules downstream are blind by this progress; see `alerting/blind`.
#[test]
fn a_job_whose_later_stage_hangs_reports_a_standstill_although_the_first_goes_on() {
    let query = &STAGED[1];
    let world = world_of(0, query.declaration());
    let cluster = &world.cluster;
    world.live(|statuses, _, _| async move {
        let job = || statuses.job("out").unwrap();
        sleep(Duration::from_secs(1)).await;
        let last = cluster.partitions(&internal_topic("out")).pop().unwrap();
        last.set_stalled(true);
        for v in 0..40 {
            let ms = BASE_MS + 1_000 * v as i64;
            send(cluster, "events", v % 2, ms, 0, Some(v));
            sleep(Duration::from_secs(1)).await;
        }
        let stuck = job();
        assert_eq!((stuck.state, stuck.merges[&0].lag), (JobState::Running, 0));
        assert!(stuck.summary().lag > 0);
        let progress = stuck.summary().progress.unwrap();
        let is_told = progress.stalled_ms > Some(35_000) && progress.delay_ms > 35_000;
        assert!(
            is_told && progress.bottleneck.contains("stage"),
            "{progress:?}"
        );

        last.set_stalled(false);
        sleep(Duration::from_secs(10)).await;
        let progress = job().summary().progress.unwrap();
        assert!(progress.stalled_ms < Some(10_000), "{progress:?}");
    });
}

#[test]
fn a_stage_that_is_far_behind_holds_back_the_one_before_it() {
    let query = &STAGED[1];
    let mut world = world_of(0, query.declaration());
    world.policy = Default::default();
    let cluster = &world.cluster;
    world.live(|statuses, _, _| async move {
        sleep(Duration::from_secs(1)).await;
        let internals = cluster.partitions(&internal_topic("out"));
        internals.last().unwrap().slow_down();
        let mut lag_max = 0;
        for v in 0..200 {
            send(
                cluster,
                "events",
                v % 2,
                BASE_MS + 10 * v as i64,
                0,
                Some(v),
            );
            sleep(Duration::from_millis(25)).await;
            lag_max = lag_max.max(statuses.job("out").unwrap().merges[&0].lag);
        }
        assert!(lag_max > 10, "{lag_max}");
        close(cluster);
        wait_until(|| query.results(cluster) == ["[0,200]"], &statuses).await;
    });
}

#[test]
fn the_clock_ends_the_windows_of_all_stages_and_an_idle_job_appends_nothing() {
    let query = &WINDOWS[0];
    let mut world = world_of(0, query.declaration().replace("1h", "1s"));
    world.policy = Default::default();
    let cluster = &world.cluster;
    world.live(|_, _, _| async move {
        for (k, v) in [(0, 5), (1, 7), (2, 1)] {
            send(cluster, "events", k % 2, BASE_MS + 10, k, Some(v));
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(query.results(cluster), ["[7,13]"]);
        let internals = cluster.partitions(&internal_topic("out"));
        let ends = || Vec::from_iter(internals.iter().map(JobLog::high_watermark));
        let before = ends();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(ends(), before);
    });
}

#[test]
fn an_internal_topic_with_other_stages_is_not_taken_over_by_a_job_of_the_same_name() {
    let world = world_of(0, STAGED[1].declaration());
    let cluster = &world.cluster;
    send(cluster, "events", 0, BASE_MS, 1, Some(5));
    for text in [
        QUERIES[0].declaration().into(),
        lay_out(&QUERIES[0].declaration().into(), 1, |_| Some(2)),
    ] {
        world.live(|_, _, _| sleep(Duration::from_secs(1)));
        cluster.crash(|| 0);
        cluster.delete("out");
        cluster.create_job("out", 1, &text);
        world.live(|_, _, _| sleep(Duration::from_secs(5)));
        cluster.crash(|| 0);
        assert_eq!(QUERIES[0].results(cluster), ["[1,5]"]);
    }
}
