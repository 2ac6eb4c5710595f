//! Tests each operator with late records, through kills. With `allowed_lateness: auto`, the results
//! equal their query and have no mark. Without it, every wrong row lies inside a mark. The oracle
//! is the same job over a sorted copy of the records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_aggregates::incomplete::{Incomplete, Loss};
use streamgauge_catalog::binding::{rebind, with_defaults};
use streamgauge_catalog::check::{SourceTopic, compile};
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::sleep;

use super::brokers::{Lives, runtime};
use super::convergence::{AUTO, FIRST_MS, SUMS, disorder};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::runs::Seed;
use super::{BASE_MS, MemoryCluster, Random, World};
use crate::partitions::cluster::JobCluster;

const WINDOWS: &str = "(SELECT window_start, window_end, window_time, k, sum(v) AS n FROM \
    TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '2' SECOND)) \
    GROUP BY window_start, window_end, window_time, k)";
const SESSIONS: &str = "group_by: [k]\nwindow: { session: 700ms }\naggregate: { n: count(*) }";
const RUNNING_SUM: &str =
    "sql: SELECT id, t, sum(v) OVER (PARTITION BY k ORDER BY t) AS s FROM events";
const LOOKUP: &str = "join: [{ table: rates, as: r, on: e.name = r.key }]\n\
    select: { t: e.t, rate: r.rate }";

/// `<W>` stands for [`WINDOWS`]. With `auto`, a late record corrects the results of these.
const REVISING: [&str; 15] = [
    SESSIONS,
    "group_by: [k]\nwindow: { session: 900ms, max: 2s }\naggregate: { n: count(*), s: sum(v) }",
    "window: { session: 300ms }\nwhere: k < 3\naggregate: { n: count(*) }\nhaving: n > 1",
    "group_by: [k]\nwindow: { session: 700ms }\naggregate: { n: count(*) }\nkey: group",
    "sql: SELECT window_start, window_end, max(n) AS n FROM TUMBLE((SELECT k, window_time AS ended, \
     count(*) AS n FROM TABLE(SESSION(TABLE events PARTITION BY k, DESCRIPTOR(t), INTERVAL '1' \
     SECOND)) GROUP BY k, window_start, window_end, window_time), DESCRIPTOR(ended), \
     INTERVAL '2' SECOND) GROUP BY window_start, window_end",
    "distinct: { by: [id], within: 1s }\nselect: { id: id, t: t }",
    "distinct: { by: [id], within: 1s }\nlimits: { groups_per_partition: 1000 }\ngroup_by: [k]\n\
     window: { tumbling: 2s }\naggregate: { s: sum(v) }",
    "forget_after: 1s\nsql: SELECT window_start, window_end, sum(v) AS s FROM TUMBLE((SELECT * FROM \
     (SELECT t, v, ROW_NUMBER() OVER (PARTITION BY t ORDER BY t) AS place FROM events) \
     WHERE place = 1), DESCRIPTOR(t), INTERVAL '2' SECOND) GROUP BY window_start, window_end",
    "join: [{ topic: events, as: o, on: e.k = o.k, within: { before: 400ms, after: 1s } }]\n\
     select: { one: e.t, other: o.t }",
    "join: [{ topic: events, as: o, on: e.k = o.k, within: 600ms }]\n\
     window: { tumbling: 2s }\naggregate: { n: count(*), s: sum(o.v) }",
    "sql: SELECT a.window_end, a.k, a.n, b.n AS m FROM <W> a LEFT JOIN <W> b ON a.k = b.k + 1 \
     AND a.window_start = b.window_start AND a.window_end = b.window_end",
    "sql: SELECT k, sum(n) AS n FROM <W> GROUP BY k",
    "sql: SELECT k, window_end, n - lag(n) OVER (PARTITION BY k ORDER BY window_time) AS up FROM <W>",
    "sql: SELECT k, window_end, sum(n) OVER (PARTITION BY k ORDER BY window_time \
     RANGE INTERVAL '4' SECOND PRECEDING) AS s FROM <W>",
    LOOKUP,
];
/// No late record corrects the results of these.
const FINAL: [&str; 5] = [
    RUNNING_SUM,
    "sql: SELECT t, lead(v) OVER (PARTITION BY k ORDER BY t) AS next FROM events",
    "join: [{ topic: events, as: o, on: e.k = o.k and o.v > 9, type: left, \
     within: { before: 0s, after: 2s } }]\nwhere: o.t is null\nselect: { t: e.t }",
    "pattern: { by: [k], sequence: [a: v < 10, b: v >= 10], within: 2s }\n\
     select: { one: a.t, other: b.t }",
    "pattern: { by: [k], sequence: [a: v < 10, not: v >= 10], within: 1s }\nselect: { t: a.t }",
];
const MOVING_SUM: &str = "sql: SELECT k, window_end, sum(s) OVER (PARTITION BY k \
    ORDER BY window_time ROWS 2 PRECEDING) AS s FROM sums";
/// These read the results of [`SUMS`].
const OVER_RESULTS: [&str; 7] = [
    MOVING_SUM,
    "allowed_lateness: auto\nsql: SELECT k, window_end, sum(s) OVER (PARTITION BY k \
     ORDER BY window_start RANGE INTERVAL '3' SECOND PRECEDING) AS s FROM sums",
    "sql: SELECT k, sum(s) AS s FROM sums GROUP BY k",
    "forget_after: 1h\nsql: SELECT k, sum(s) AS s FROM sums GROUP BY k",
    "sql: SELECT window_start, k, s FROM sums ORDER BY s DESC, window_start, k LIMIT 3",
    "sql: SELECT k, window_time, s - lag(s) OVER (PARTITION BY k ORDER BY window_time) AS up FROM sums",
    "sql: SELECT a.window_end, a.k, a.s + b.s AS s FROM sums a JOIN sums b ON a.k = b.k + 1 \
     AND a.window_end = b.window_end",
];

fn declaration(topic: &str, query: &str, lateness: &str) -> String {
    let from = match query.contains("sql:") {
        true => "",
        false => "from: { topic: events, as: e }\n",
    };
    let query = query.replace("<W>", WINDOWS);
    format!(
        "topic: {topic}\n{from}{query}\n{lateness}\
         time: {{ field: t, unit: ms, max_out_of_orderness: 0s, idle_timeout: 400ms }}\n"
    )
}

/// The topics of the jobs, with their declarations. The last one is checked.
type Jobs = Vec<(&'static str, StoredJob)>;

/// `bound` is empty, or a field of `time` with its comma.
fn over_results(query: &str, bound: &str) -> Jobs {
    let sums = declaration("sums", SUMS, AUTO);
    let find = |name: &str| SourceTopic::of((name == "sums").then_some(&*sums));
    let text = format!("topic: out\ntime: {{ {bound} idle_timeout: 400ms }}\n{query}\n");
    let text = with_defaults(rebind(&text.as_str().into(), &find).unwrap(), &find);
    vec![("sums", sums.into()), ("out", text)]
}

fn world(seed: u64, partitions: usize, jobs: &Jobs) -> World {
    let mut world = World::new(seed, 1, 1);
    world.cluster = MemoryCluster::new();
    let cluster = &world.cluster;
    cluster.limit_caches([Some(0), None, Some(2_000)][seed as usize % 3]);
    cluster.create("events", partitions, None);
    cluster.create("rates", 1, None);
    for (topic, text) in jobs {
        compile(topic, text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        cluster.create_job(topic, 1, text);
    }
    world
}

/// In the order of their times. Some are sent twice, an id comes again after 8 s, and those with a
/// `rate` are the versions of a table.
fn events(random: &mut Random) -> Vec<Value> {
    let mut events = Vec::new();
    for at in 0..100 {
        let (t, k) = (FIRST_MS + at * 200, random.below(5).min(random.below(6)));
        if at < 5 || at % 4 == 0 {
            let k = if at < 5 { at as u64 } else { k };
            events.push(json!({ "t": t - 1, "k": k, "name": k.to_string(), "rate": at }));
        }
        let event =
            json!({ "t": t, "k": k, "name": k.to_string(), "id": at % 40, "v": random.below(20) });
        events.extend(vec![event; 1 + usize::from(random.below(8) == 0)]);
    }
    events
}

fn send(cluster: &MemoryCluster, partition: usize, events: &[Value]) {
    let (rates, events): (Vec<_>, Vec<_>) = events.iter().partition(|it| it["rate"].is_i64());
    for (topic, values) in [("rates", rates), ("events", events)] {
        let mut batch = BatchBuilder::new();
        for value in &values {
            let key = value["name"].as_str().map(str::as_bytes);
            batch.push(BASE_MS, key, Some(value.to_string().as_bytes()), &[]);
        }
        let logs = cluster.partitions(topic);
        if !values.is_empty() {
            logs[partition % logs.len()].append_committed(batch.build().unwrap());
        }
    }
}

/// Takes the watermark past all other events.
fn last_event() -> Value {
    json!({ "t": FIRST_MS + 60_000, "k": 0, "name": "0", "id": -1, "v": 0 })
}

/// The current rows of the last job, each with the timestamps of its copies.
type Rows = BTreeMap<String, Vec<i64>>;

fn rows(cluster: &MemoryCluster, jobs: &Jobs) -> Rows {
    let (topic, text) = jobs.last().unwrap();
    let plan = compile(topic, text).unwrap();
    let appends = plan.writes_records() && !plan.writes_upserts();
    let records = cluster.partition(topic, 0).records().into_iter();
    let by_key = records.map(|it| ((it.key.clone(), appends.then_some(it.offset)), it));
    let mut rows = Rows::new();
    for record in BTreeMap::from_iter(by_key).into_values() {
        let Some(bytes) = record.value else { continue };
        let mut value: Value = serde_json::from_slice(&bytes).unwrap();
        value.as_object_mut().unwrap().shift_remove("revision");
        rows.entry(value.to_string())
            .or_default()
            .push(record.timestamp);
    }
    rows
}

fn oracle(jobs: &Jobs, sorted: &[Value]) -> Rows {
    let world = world(1, 1, jobs);
    send(&world.cluster, 0, &[sorted, &[last_event()]].concat());
    world.live(|_, _, _| sleep(Duration::from_secs(8)));
    let expected = rows(&world.cluster, jobs);
    assert!(expected.len() > 2, "{jobs:?}: {expected:?}");
    assert_eq!(marks(&world.cluster, jobs), Incomplete::default());
    expected
}

/// The marks of the last job, as its readers get them.
fn marks(cluster: &MemoryCluster, jobs: &Jobs) -> Incomplete {
    let (topic, text) = jobs.last().unwrap();
    let topic_id = cluster.topic(topic).unwrap().topic_id;
    let mut marks = cluster.job_gaps(topic_id).incomplete();
    marks.add_all(&compile(topic, text).unwrap().dependent_windows(&marks));
    marks
}

/// The rows that one side has more often than the other, with their timestamps.
fn wrong(found: &Rows, expected: &Rows) -> Vec<(String, i64)> {
    let surplus = |one: &Rows, other: &Rows| {
        let all = one
            .iter()
            .filter(|(row, times)| times.len() > other.get(*row).map_or(0, Vec::len));
        Vec::from_iter(all.map(|(row, times)| (row.clone(), times[0])))
    };
    [surplus(found, expected), surplus(expected, found)].concat()
}

/// Sends the events through kills and changes of leaders. Returns the wrong rows and the marks.
fn run(
    mut world: World,
    jobs: &Jobs,
    events: &[Value],
    expected: &Rows,
) -> (Vec<(String, i64)>, Incomplete) {
    let cluster = Arc::clone(&world.cluster);
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, world.random.below(1_000));
        let mut lives = Lives::start_all(&brokers, &world);
        for (at, chunk) in events.chunks(9).enumerate() {
            send(&cluster, at, chunk);
            if world.random.below(3) == 0 {
                lives.have_trouble(&mut world.random).await;
                (1..=BROKERS).for_each(|id| lives.start(id));
            }
            sleep(Duration::from_millis(world.random.below(1_500))).await;
        }
        brokers.heal();
        sleep(Duration::from_secs(5)).await;
        send(&cluster, 0, &[last_event()]);
        let outcome = || {
            (
                wrong(&rows(&cluster, jobs), expected),
                marks(&cluster, jobs),
            )
        };
        // Marks are stored up to half a minute after their losses.
        for _ in 0..20 {
            sleep(Duration::from_secs(4)).await;
            let (wrong, marks) = outcome();
            if wrong
                .iter()
                .all(|(_, time)| !marks.within(*time, time + 1).is_empty())
            {
                break;
            }
        }
        sleep(Duration::from_secs(2)).await;
        outcome()
    })
}

fn seeds(cases: usize) -> std::ops::Range<u64> {
    test_scale::seeds("JOBS", 2, 6 * cases as u64)
}

#[test]
fn with_auto_each_operator_converges_in_any_order_and_has_no_mark() {
    for seed in seeds(REVISING.len() + OVER_RESULTS.len()) {
        let _seed = Seed(seed);
        // The first seeds are one of each kind.
        let at = seed as usize * 15 % (REVISING.len() + OVER_RESULTS.len());
        let jobs = match at.checked_sub(REVISING.len()) {
            None => vec![("out", declaration("out", REVISING[at], AUTO).into())],
            Some(at) => over_results(OVER_RESULTS[at], ""),
        };
        let mut world = world(seed, 1 + seed as usize % 2, &jobs);
        let mut events = events(&mut world.random);
        let expected = oracle(&jobs, &events);
        let rates = Vec::from_iter(events.extract_if(.., |it| it["rate"].is_i64()));
        send(&world.cluster, 0, &rates);
        disorder(&mut world.random, &mut events);
        let outcome = run(world, &jobs, &events, &expected);
        assert_eq!(outcome, (Vec::new(), Incomplete::default()), "{jobs:?}");
    }
}

#[test]
fn without_auto_every_wrong_row_lies_inside_a_mark() {
    // A TTL declares that it forgets keys, and the results of `key: group` replace each other.
    let is_exact = |it: &&&str| {
        !["within: 1s }\ns", "forget_after", "key: group"]
            .iter()
            .any(|word| it.contains(word))
    };
    let queries = Vec::from_iter(FINAL.iter().chain(REVISING.iter().filter(is_exact)));
    for seed in seeds(queries.len()) {
        let _seed = Seed(seed);
        let query = queries[seed as usize * 23 % queries.len()];
        let has_lateness = seed / queries.len() as u64 % 2 == 1 && !query.starts_with("pattern");
        let lateness = if has_lateness {
            "allowed_lateness: 2s\n"
        } else {
            ""
        };
        let jobs = vec![("out", declaration("out", query, lateness).into())];
        let mut world = world(seed, 1, &jobs);
        let mut events = events(&mut world.random);
        let expected = oracle(&jobs, &events);
        for _ in 0..4 {
            let (from, delay) = (20 + world.random.below(60), 3 + world.random.below(30));
            events[from as usize..][..delay as usize].rotate_left(1);
        }
        let (mut wrong, marks) = run(world, &jobs, &events, &expected);
        wrong.retain(|(_, time)| marks.within(*time, time + 1).is_empty());
        assert_eq!(wrong, [], "{jobs:?} has {marks:?}");
    }
}

#[test]
fn a_sliding_over_forgets_the_rows_below_the_floor_and_stays_exact() {
    let by_time = MOVING_SUM.replace("ROWS 2", "RANGE INTERVAL '3' SECOND");
    for query in [MOVING_SUM, &by_time] {
        let jobs = over_results(query, "");
        let events = Vec::from_iter((0..200).map(|at| event(at * 290, (at % 3) as u8)));
        let expected = oracle(&jobs, &events);
        let state_bytes = |disk_bytes: usize| {
            let world = world(1, 1, &jobs);
            world.cluster.set_disk(disk_bytes, usize::MAX);
            let (cluster, events) = (&world.cluster, &events);
            let bytes = world.live(|statuses, _, _| async move {
                for chunk in events.chunks(40).chain([&[last_event()][..]]) {
                    send(cluster, 0, chunk);
                    sleep(Duration::from_secs(4)).await;
                }
                let merges = statuses.job("out").unwrap().merges;
                let closed = merges.values().filter_map(|it| it.progress.closed_bytes);
                closed
                    .chain(merges.values().map(|it| it.state_bytes))
                    .sum::<usize>()
            });
            assert_eq!(wrong(&rows(cluster, &jobs), &expected), [], "{query}");
            bytes
        };
        let (few, all) = (state_bytes(20_000), state_bytes(1 << 40));
        assert!(few * 3 < all, "{query}: {few} of {all}");
    }
}

#[test]
fn a_revision_that_counts_as_another_row_is_marked() {
    let pattern = "from: { topic: sums, as: e }\nselect: { one: a.s, other: b.s }\n\
        pattern: { by: [k], sequence: [a: s > 0, b: s > 0], within: 2s }";
    for query in [MOVING_SUM, pattern] {
        let query = &format!("allowed_lateness: 0s\n{query}");
        let jobs = over_results(query, "max_out_of_orderness: 1m,");
        // The clock triggers the last window, so no watermark passes it.
        let first = [event(100, 0), event(1_100, 0)];
        assert_eq!(marks_of(&jobs, &[&first, &[event(1_200, 2)]]), []);
        let marks = marks_of(&jobs, &[&first, &[event(1_200, 0)]]);
        assert_eq!(marks, [(Loss::Late, 1_000, 3_000)], "{query}");
    }
}

fn marks_after(query: &str, batches: &[&[Value]]) -> Vec<(Loss, i64, i64)> {
    marks_of(
        &vec![("out", declaration("out", query, "").into())],
        batches,
    )
}

/// Runs the jobs over batches that arrive one after the other.
fn marks_of(jobs: &Jobs, batches: &[&[Value]]) -> Vec<(Loss, i64, i64)> {
    let world = world(1, 1, jobs);
    world.live(|_, _, _| async {
        for batch in batches {
            send(&world.cluster, 0, batch);
            sleep(Duration::from_secs(3)).await;
        }
    });
    let topic_id = world.cluster.topic("out").unwrap().topic_id;
    let marks = world.cluster.job_gaps(topic_id).incomplete();
    let direct = marks
        .ranges()
        .iter()
        .filter(|it| it.cause != Loss::Indirect);
    Vec::from_iter(direct.map(|it| (it.cause, it.from - FIRST_MS, it.to - FIRST_MS)))
}

fn event(at_ms: i64, k: u8) -> Value {
    json!({ "t": FIRST_MS + at_ms, "k": k, "name": k.to_string(), "id": at_ms, "v": 1 })
}

#[test]
fn a_copy_whose_key_is_forgotten_is_marked() {
    let query =
        "distinct: { by: [id], within: 1s }\nwindow: { tumbling: 10s }\naggregate: { n: count(*) }";
    let jobs = vec![(
        "out",
        declaration("out", query, "").replace("400ms", "1h").into(),
    )];
    let is_marked = |again_ms| {
        let world = world(1, 1, &jobs);
        world.live(|_, _, _| async {
            for at_ms in [100, 4_500, 5_000, again_ms, 60_000] {
                send(&world.cluster, 0, &[event(at_ms, 0)]);
                sleep(Duration::from_secs(3)).await;
            }
        });
        !marks(&world.cluster, &jobs)
            .within(FIRST_MS + 9_999, FIRST_MS + 10_000)
            .is_empty()
    };
    assert_eq!([100, 4_500, 4_600].map(is_marked), [true, false, false]);
}

#[test]
fn a_row_behind_the_watermark_is_marked_only_if_it_meets_a_closed_session() {
    let first = [event(100, 0), event(1_000, 1)];
    assert_eq!(marks_after(SESSIONS, &[&first, &[event(700, 2)]]), []);
    let marks = marks_after(SESSIONS, &[&first, &[event(700, 0)]]);
    assert_eq!(marks, [(Loss::Late, 0, 2_000)]);
}

#[test]
fn a_late_version_of_a_table_marks_the_lookups_that_it_would_have_changed() {
    let rate =
        |at_ms: i64, k: u8| json!({ "t": FIRST_MS + at_ms, "name": k.to_string(), "rate": at_ms });
    let first = [rate(0, 0), rate(0, 1), event(3_500, 0), event(9_000, 1)];
    assert_eq!(
        marks_after(LOOKUP, &[&first, &[rate(4_000, 0), rate(2_000, 2)]]),
        []
    );
    let marks = marks_after(LOOKUP, &[&first, &[rate(2_000, 0)]]);
    assert_eq!(marks, [(Loss::Late, 2_000, 4_000)]);
}

#[test]
fn a_reset_that_appends_its_rows_again_keeps_the_earlier_marks() {
    let jobs = vec![("out", declaration("out", RUNNING_SUM, "").into())];
    let world = world(1, 1, &jobs);
    let cluster = &world.cluster;
    let causes_at = |at_ms: i64| {
        let marks = marks(cluster, &jobs).within(FIRST_MS + at_ms, FIRST_MS + at_ms + 1);
        Vec::from_iter(marks.ranges().iter().map(|it| it.cause))
    };
    world.live(|_, _, _| async {
        for events in [
            [event(1_000, 0), event(5_000, 0)],
            [event(3_000, 0), event(9_000, 0)],
        ] {
            send(cluster, 0, &events);
            sleep(Duration::from_secs(3)).await;
        }
        assert_eq!(
            [causes_at(1_000), causes_at(3_000)],
            [&[][..], &[Loss::Late]]
        );
        assert!(cluster.add_version("out", &jobs[0].1, 0, Begin::Reset(Position::Earliest)));
        sleep(Duration::from_secs(30)).await;
        send(cluster, 0, &[event(20_000, 0)]);
        sleep(Duration::from_secs(5)).await;
    });
    assert_eq!(
        [causes_at(1_000), causes_at(3_000)],
        [&[][..], &[Loss::Late]]
    );
}
