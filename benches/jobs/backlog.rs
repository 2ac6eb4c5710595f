//! Jobs over events that are in the topic already.

use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde_json::Value;
use streamgauge_benches::cluster::Cluster;
use streamgauge_benches::flink::{Flink, MEASURABLE_SECONDS_MIN};
use streamgauge_benches::nexmark::jobs::{each, status};
use streamgauge_benches::nexmark::rows;
use streamgauge_benches::server::{Column, Peer, Server, cpu_seconds_of, settle};

use crate::events::{CLOSING_MS, PLAIN, START_MS, Stream, TOPIC, VARIED};
use crate::jobs::{
    BY_SHOP, Job, POLL_INTERVAL, REVENUE, Running, TIME_MAX, TWELVE, count, create, time_of,
};
use crate::loads::named;
use crate::{Bench, Subject, topics};

const SPEED: &str = "M records per CPU s";

pub async fn one_job(bench: &mut Bench, stream: Stream, job: Job) {
    let server = filled_server(bench, stream, 1).await;
    let count = count(&[job], stream, bench.events);
    for round in 0..bench.repeats {
        let before = server.cpu_seconds();
        let running = Running::start(server.address(), &[job], round, &time_of(stream), 1).await;
        running.finish(count).await;
        bench.add(SPEED, bench.millions() / (server.cpu_seconds() - before));
        in_flink(bench, &server, stream, job, round).await;
        running.delete().await;
    }
}

pub async fn twelve_jobs(bench: &mut Bench) {
    let server = filled_server(bench, VARIED, 1).await;
    let sets = [&TWELVE[..1], &TWELVE].map(|jobs| (jobs, count(jobs, VARIED, bench.events)));
    for round in 0..bench.repeats {
        let mut costs = [0.0; 2];
        for (at, (jobs, count)) in sets.into_iter().enumerate() {
            let before = server.cpu_seconds();
            let running =
                Running::start(server.address(), jobs, 2 * round + at, &time_of(VARIED), 1).await;
            running.finish(count).await;
            costs[at] = (server.cpu_seconds() - before) / bench.millions();
            running.delete().await;
        }
        bench.add("one job, CPU s per M records", costs[0]);
        bench.add("twelve jobs, CPU s per M records", costs[1]);
        bench.add("twelve against one", costs[1] / costs[0]);
    }
}

/// The cores that jobs with default settings use for a backlog.
pub async fn cores(bench: &mut Bench) {
    let events = (0..bench.events).map(|number| VARIED.event(number));
    let passed = events.filter(|event| event.cents < 25_000).count() as i64;
    for (source, partitions) in [("one partition", 1), ("four partitions", 4)] {
        let server = filled_server(bench, VARIED, partitions).await;
        let (broker, count) = (server.address(), bench.events as u64);
        for round in 0..bench.repeats {
            let (running, cores) = cores_during(&server, async {
                let running = Running::start(broker, &[BY_SHOP], round, &time_of(VARIED), 1).await;
                running.finish(count).await;
                running
            })
            .await;
            running.delete().await;
            bench.add(&format!("a window over {source}, cores"), cores);
            let topic = format!("filter_{round}");
            let filtering = topics::run(broker, named("filter").query, &topic, passed);
            let ((), cores) = cores_during(&server, filtering).await;
            topics::delete(broker, &topic).await;
            bench.add(&format!("a filter over {source}, cores"), cores);
        }
    }
}

/// The broker's CPU time per second, without the first and the last tenth of it.
async fn cores_during<T>(server: &Server, work: impl Future<Output = T>) -> (T, f64) {
    let (process_id, (stop, stopped)) = (server.process_id(), mpsc::channel::<()>());
    let sampling = std::thread::spawn(move || {
        let mut samples = vec![(Instant::now(), cpu_seconds_of(process_id))];
        while stopped.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
            samples.push((Instant::now(), cpu_seconds_of(process_id)));
        }
        samples
    });
    let outcome = work.await;
    drop(stop);
    let samples = sampling.join().expect("the broker is running");
    let (first, last) = (samples[0].1, samples[samples.len() - 1].1);
    let [from, to] = [0.1, 0.9]
        .map(|part| samples[samples.partition_point(|it| it.1 - first < part * (last - first))]);
    (outcome, (to.1 - from.1) / (to.0 - from.0).as_secs_f64())
}

pub async fn many_groups(bench: &mut Bench) {
    let stream = Stream {
        shops: bench.events / 3,
        is_even: true,
        per_ms: bench.events.div_ceil(30_000),
        ..PLAIN
    };
    let watermark_ms = stream.time_ms(bench.events - 1) - 1_001;
    let groups = stream.shops as f64;
    for round in 0..bench.repeats {
        let mut server = bench.server();
        let (broker, topic) = (server.address(), REVENUE.topic(round));
        create(broker, TOPIC, 1, &[]).await;
        stream.write(&[broker], bench.events);
        settle();

        let (before, mib_before) = (server.cpu_seconds(), server.anonymous_mib());
        let running = Running::start(broker, &[REVENUE], round, &time_of(stream), 1).await;
        let merges = merges_at(server.address(), &topic, watermark_ms).await;
        let folding = server.cpu_seconds() - before;
        let sum = |name| each(&merges, name).flatten().sum::<i64>() as f64;
        assert_eq!(sum("groups"), groups);
        bench.add("bytes of state per group", sum("state_bytes") / groups);
        let grown = (server.anonymous_mib() - mib_before) * f64::from(1 << 20);
        bench.add("growth of the process, bytes per group", grown / groups);

        server.kill();
        let begun = Instant::now();
        server.start_again();
        merges_at(server.address(), &topic, watermark_ms).await;
        bench.add("restart, s", begun.elapsed().as_secs_f64());
        let before = server.cpu_seconds();
        bench.add("restart, CPU s", before);

        stream.close(&[broker]);
        running.finish(bench.events as u64).await;
        let reporting = server.cpu_seconds() - before;
        bench.add(
            &format!("{SPEED} before the results"),
            bench.millions() / folding,
        );
        bench.add(SPEED, bench.millions() / (folding + reporting));
        in_flink(bench, &server, stream, REVENUE, round).await;
    }
}

/// The status of a job's merge tasks, once they have reached a watermark.
pub async fn merges_at(broker: SocketAddr, topic: &str, watermark_ms: i64) -> Value {
    let begun = Instant::now();
    loop {
        let mut status = status(broker, topic);
        if each(&status["merges"], "watermark_ms").min().flatten() >= Some(watermark_ms) {
            return status["merges"].take();
        }
        assert!(begun.elapsed() < TIME_MAX, "not finished: {status:#}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn three_brokers(bench: &mut Bench) {
    const PARTITIONS: i32 = 6;
    const DERIVED_PARTITIONS: i32 = 3;
    let server = filled_server(bench, PLAIN, PARTITIONS).await;
    let cluster = Cluster::start(Peer::Streamgauge).expect("three brokers");
    cluster.create(TOPIC, PARTITIONS, 3, Column::Streamgauge);
    fill(&leaders_of(&cluster, TOPIC), PLAIN, bench.events);
    let (count, time) = (bench.events as u64, time_of(PLAIN));
    for round in 0..bench.repeats {
        let run = async |broker| {
            let running =
                Running::start(broker, &[BY_SHOP], round, &time, DERIVED_PARTITIONS).await;
            running.finish(count).await;
            running
        };
        let before = server.cpu_seconds();
        let running = run(server.address()).await;
        let alone = server.cpu_seconds() - before;
        running.delete().await;

        let before = cluster.cpu_seconds_of_each();
        let running = run(cluster.address(1)).await;
        let after = cluster.cpu_seconds_of_each().into_iter();
        let mut costs: Vec<f64> = after
            .zip(before)
            .map(|(after, before)| after - before)
            .collect();
        running.delete().await;
        costs.sort_by(|left, right| right.total_cmp(left));
        bench.add("one broker, CPU s", alone);
        for (rank, cost) in ["busiest", "second", "third"].iter().zip(&costs) {
            bench.add(&format!("the {rank} of three, CPU s"), *cost);
        }
        bench.add("one broker against the busiest of three", alone / costs[0]);
    }
}

/// The address of each partition's leader.
pub fn leaders_of(cluster: &Cluster, topic: &str) -> Vec<SocketAddr> {
    let mut leaders = cluster.leaders(topic);
    leaders.sort_unstable();
    let leaders = leaders.iter();
    leaders
        .map(|(_, leader)| cluster.address(*leader as usize))
        .collect()
}

async fn filled_server(bench: &Bench, stream: Stream, partitions: i32) -> Server {
    let server = bench.server();
    create(server.address(), TOPIC, partitions, &[]).await;
    fill(
        &vec![server.address(); partitions as usize],
        stream,
        bench.events,
    );
    server
}

fn fill(leaders: &[SocketAddr], stream: Stream, events: usize) {
    stream.write(leaders, events);
    stream.close(leaders);
    settle();
}

/// Runs a job by shop and minute in Flink, and compares the results with those of this round.
async fn in_flink(bench: &mut Bench, server: &Server, stream: Stream, job: Job, round: usize) {
    let Some(mut flink) = bench.flink(round) else {
        return;
    };
    let time = match stream.has_iso_times {
        true => "ts TIMESTAMP_LTZ(3), t AS ts",
        false => "ts BIGINT, t AS TO_TIMESTAMP_LTZ(ts, 3)",
    };
    let columns = format!(
        "shop STRING, amount DECIMAL(12, 2), currency STRING, {time}, \
         WATERMARK FOR t AS t - INTERVAL '1' SECOND"
    );
    let options = Flink::options(server, TOPIC) + ", 'json.timestamp-format.standard' = 'ISO-8601'";
    let aggregates: Vec<_> = job
        .aggregates
        .iter()
        .map(|(name, call)| format!("{call} AS {name}"))
        .collect();
    let select = format!(
        "SELECT DATE_FORMAT(window_end, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''') AS window_end, \
         shop, count(*) AS n, {} FROM TUMBLE(TABLE {TOPIC}, DESCRIPTOR(t), INTERVAL '1' MINUTE) \
         WHERE {} GROUP BY window_start, window_end, shop",
        aggregates.join(", "),
        job.condition.unwrap_or("TRUE")
    );
    let mut run = async |topic, until_ms| {
        create(server.address(), topic, 1, &[]).await;
        flink.source(TOPIC, &columns, &options, until_ms);
        flink.run(server, &select, topic)
    };
    run("flink_warm_up", stream.time_ms(bench.events / 4)).await;
    let cost = run("flink", CLOSING_MS).await - run("flink_start", START_MS + 1).await;
    let found = rows::read(server, &job.topic(round), 0).await;
    let wanted = rows::read(server, "flink", 0).await;
    rows::compare(
        found.iter().map(rows::value),
        wanted.iter().map(rows::value),
    )
    .expect("Flink has the same results");
    match cost < MEASURABLE_SECONDS_MIN {
        true => eprintln!("Flink took too little to measure; take more events"),
        false => bench.add_for(Subject::Flink, SPEED, bench.millions() / cost),
    }
}
