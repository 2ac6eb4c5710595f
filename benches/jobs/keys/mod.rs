//! Jobs with a key for each event: state on disk, its cost, and restarts.

mod page_cache;
mod users;

use std::time::{Duration, Instant};

use streamgauge_benches::flink::Flink;
use streamgauge_benches::nexmark::jobs::each;
use streamgauge_benches::server::{Server, settle};

use crate::backlog::merges_at;
use crate::engines::declare;
use crate::events::{CLOSING_MS, START_MS};
use crate::jobs::{TIME_MAX, create};
use crate::{Bench, Subject, topics};
use page_cache::Eviction;
use users::{DEDUPLICATION, INPUT, TOTALS, Users};

/// More memory than any of these jobs needs.
const AMPLE_BYTES: u64 = 1 << 40;
const MIB: f64 = (1 << 20) as f64;

fn with_memory(bench: &Bench, bytes: u64) -> Server {
    let limits = ["state", "memory"];
    bench.server_with(&limits.map(|it| format!("streamgauge.aggregation.{it}.max.bytes={bytes}")))
}

/// A build that keeps all state in memory would wait at the default limits.
fn with_defaults(bench: &Bench) -> Server {
    match bench.subject {
        Subject::Baseline => with_memory(bench, AMPLE_BYTES),
        _ => bench.server(),
    }
}

/// The CPU of new keys with all state in memory, and with memory for a tenth of it.
pub async fn beyond_memory(bench: &mut Bench) {
    let mut ample = Users::new(with_memory(bench, AMPLE_BYTES), bench.events).await;
    let mut scarce = None;
    for round in 0..bench.repeats {
        let topic = format!("totals_{round}");
        let in_memory = new_keys(&mut ample, &topic).await;
        if scarce.is_none() {
            let memory = in_memory.state_bytes / 10;
            let users = Users::new(with_memory(bench, memory), bench.events).await;
            scarce = Some((users, memory as f64));
        }
        let (users, memory) = scarce.as_mut().expect("it was just started");
        let on_disk = new_keys(users, &topic).await;
        let held = in_memory.state_bytes as f64 / *memory;
        bench.add("memory for jobs, MiB", *memory / MIB);
        bench.add("state held, against the memory for jobs", held);
        for (name, cost) in [("in memory", &in_memory), ("on disk", &on_disk)] {
            let micros = cost.seconds / bench.millions();
            bench.add(&format!("{name}, CPU µs per new key"), micros);
            bench.add(&format!("{name}, growth of the process, MiB"), cost.mib);
        }
        let ratio = on_disk.seconds / in_memory.seconds;
        bench.add("CPU on disk, against in memory", ratio);
    }
}

struct Cost {
    seconds: f64,
    /// The greatest growth of the process's anonymous memory.
    mib: f64,
    state_bytes: u64,
}

/// Runs the totals, checks them, and leaves the broker newly started and without the job.
async fn new_keys(users: &mut Users, topic: &str) -> Cost {
    let server = &users.server;
    let (before, mib_before, mut mib) = (server.cpu_seconds(), server.anonymous_mib(), 0.0);
    users.start(TOTALS, "", topic).await;
    let note = |_| mib = (server.anonymous_mib() - mib_before).max(mib);
    users.await_results(topic, users.keys(), note).await;
    let seconds = server.cpu_seconds() - before;
    let merges = merges_at(server.address(), topic, users.watermark_ms()).await;
    users.check_end(topic).await;
    topics::delete(server.address(), topic).await;
    users.server.kill();
    users.server.start_again();
    settle();
    Cost {
        seconds,
        mib,
        state_bytes: each(&merges, "state_bytes").flatten().sum::<i64>() as u64,
    }
}

/// The CPU from `kill -9` to the next result, with all keys and with a tenth of them.
/// Each round builds the state anew, since the cost depends on where the last checkpoint fell.
pub async fn resume(bench: &mut Bench) {
    for _ in 0..bench.repeats {
        let mut costs = Vec::new();
        for (divisor, name) in [(10, "a tenth of the keys"), (1, "all keys")] {
            let mut users = Users::new(with_defaults(bench), bench.events / divisor).await;
            users.start(TOTALS, "", "totals").await;
            users.await_results("totals", users.keys(), |_| ()).await;
            users.server.kill();
            let begun = Instant::now();
            users.server.start_again();
            users.probe("totals").await;
            let seconds = users.server.cpu_seconds();
            bench.add(&format!("{name}, CPU s"), seconds);
            bench.add(&format!("{name}, s"), begun.elapsed().as_secs_f64());
            costs.push(seconds);
        }
        bench.add("CPU of all keys, against a tenth", costs[1] / costs[0]);
    }
}

/// The longest time without a result, in jobs that have one for each record of a backlog.
pub async fn pauses(bench: &mut Bench) {
    let users = Users::new(with_defaults(bench), bench.events).await;
    // Totals would otherwise hold back their results during the backlog.
    let totals = ("totals", TOTALS, "emit: { every: 50ms }\n");
    for round in 0..bench.repeats {
        for (name, sql, more) in [totals, ("deduplication", DEDUPLICATION, "")] {
            let topic = format!("{name}_{round}");
            let (mut last, mut longest) = ((0, Instant::now()), Duration::ZERO);
            users.start(sql, more, &topic).await;
            let note = |results| {
                if last.0 > 0 {
                    longest = longest.max(last.1.elapsed());
                }
                if results > last.0 {
                    last = (results, Instant::now());
                }
            };
            users.await_results(&topic, users.keys(), note).await;
            users.check_end(&topic).await;
            bench.add(&format!("{name}, longest pause, s"), longest.as_secs_f64());
            topics::delete(users.server.address(), &topic).await;
        }
    }
}

/// The memory for jobs in `cold` and `rocksdb`. A key takes at least 100 bytes in memory.
fn scarce_bytes(keys: usize) -> u64 {
    (10 * keys as u64).max(4 << 20)
}

/// Uniform updates of state on disk, with its files in the page cache and without.
pub async fn cold(bench: &mut Bench) {
    let server = with_memory(bench, scarce_bytes(bench.events));
    let mut users = Users::new(server, bench.events).await;
    users.start(TOTALS, "", "totals").await;
    users.await_results("totals", users.keys(), |_| ()).await;
    let updates = bench.events / 20;
    for _ in 0..bench.repeats {
        for (name, is_cold) in [("cached", false), ("not cached", true)] {
            settle();
            page_cache::fill(&users.server);
            let eviction = is_cold.then(|| Eviction::start(&users.server));
            let (before, begun) = (users.server.cpu_seconds(), Instant::now());
            let read_before = page_cache::bytes_read(&users.server);
            users.update(updates);
            merges_at(users.server.address(), "totals", users.watermark_ms()).await;
            let (seconds, time) = (users.server.cpu_seconds() - before, begun.elapsed());
            let read = page_cache::bytes_read(&users.server) - read_before;
            drop(eviction);
            users.probe("totals").await;
            for (figure, total) in [
                ("CPU µs", seconds * 1e6),
                ("µs", time.as_secs_f64() * 1e6),
                ("bytes from the disk", read as f64),
            ] {
                let row = format!("{name}, {figure} per update");
                bench.add(&row, total / updates as f64);
            }
        }
    }
}

/// New keys and then as many uniform updates, beside Flink with RocksDB and the same memory.
pub async fn beside_rocksdb(bench: &mut Bench) {
    const ROWS: [&str; 2] = ["CPU µs per record", "µs per record"];
    let memory = scarce_bytes(bench.events);
    let mut users = Users::new(with_memory(bench, memory), bench.events).await;
    users.update(bench.events);
    settle();
    let (server, millions) = (&users.server, 2.0 * bench.millions());
    for round in 0..bench.repeats {
        let topic = format!("totals_{round}");
        let (before, begun) = (server.cpu_seconds(), Instant::now());
        users.start(TOTALS, "", &topic).await;
        users.await_quiet(&topic).await;
        bench.add(ROWS[0], (server.cpu_seconds() - before) / millions);
        bench.add(ROWS[1], begun.elapsed().as_secs_f64() / millions);
        if round == 0 {
            users.check_all(&topic).await;
        }
        topics::delete(server.address(), &topic).await;
    }
    let flink = bench.wants_flink.then(|| Flink::with_rocksdb(memory));
    let Some(mut flink) = flink.flatten() else {
        return;
    };
    let mut run = async |topic, until_ms| {
        create(server.address(), topic, 1, &[]).await;
        declare(&mut flink, server, &INPUT, until_ms);
        let (columns, begun) = ("usr STRING, n BIGINT, total BIGINT", Instant::now());
        let seconds = flink.run_upserts(server, TOTALS, topic, (columns, "usr"));
        [seconds, begun.elapsed().as_secs_f64()]
    };
    run("flink_warm_up", START_MS + bench.events as i64 / 8).await;
    let whole = run("flink", CLOSING_MS).await;
    let start = run("flink_start", START_MS + 1).await;
    for (at, row) in ROWS.into_iter().enumerate() {
        bench.add_for(Subject::Flink, row, (whole[at] - start[at]) / millions);
    }
    users.check_all("flink").await;
}

fn assert_in_time(begun: Instant, topic: &str) {
    assert!(begun.elapsed() < 3 * TIME_MAX, "{topic} lacks results");
}
