//! Twenty jobs here, and as one statement set in Apache Flink over Apache Kafka.

use std::time::Duration;

use streamgauge_benches::flink::Flink;
use streamgauge_benches::load::Connection;
use streamgauge_benches::server::{Column, Server};

use crate::brokers::{Brokers, create};
use crate::trickle::{TOPIC, Trickle, Usage};
use crate::{Bench, USUAL, condition, jobs};

const JOBS: usize = 20;
const WARM_UP: Duration = Duration::from_secs(90);

pub fn compare(bench: &mut Bench) {
    let Some(kafka) = Server::start_kafka("kafka") else {
        return;
    };
    let checkpoints = format!("file://{}-checkpoints", kafka.data_dir().display());
    let settings = [
        ["execution.checkpointing.interval", "10s"],
        ["execution.checkpointing.dir", &checkpoints],
        // Each window operator needs a share of it.
        ["taskmanager.memory.managed.size", "512m"],
    ];
    let Some(mut flink) = Flink::start_with(&["-Xmx1g"], &settings) else {
        return;
    };
    let leaders = create(&[kafka.address()], TOPIC, USUAL.partitions);
    flink.execute(&format!(
        "CREATE TABLE {TOPIC} (t BIGINT, service STRING, ms INT, ts AS TO_TIMESTAMP_LTZ(t, 3), \
         WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) \
         WITH ({}, 'scan.startup.mode' = 'earliest-offset')",
        Flink::options(&kafka, TOPIC)
    ));
    let inserts = String::from_iter((0..JOBS).map(|at| {
        let topic = format!("counts_{at}");
        create(&[kafka.address()], &topic, 1);
        flink.execute(&format!(
            "CREATE TABLE {topic} (window_start TIMESTAMP(3), window_end TIMESTAMP(3), \
             service STRING, n BIGINT, slowest INT) WITH ({})",
            Flink::options(&kafka, &topic)
        ));
        format!(
            "INSERT INTO {topic} SELECT window_start, window_end, service, count(*), max(ms) \
             FROM TABLE(TUMBLE(TABLE {TOPIC}, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) WHERE {} \
             GROUP BY window_start, window_end, service; ",
            condition(at)
        )
    }));
    flink.execute(&format!("EXECUTE STATEMENT SET BEGIN {inserts} END"));
    let (brokers, jobs) = (Brokers::start(bench.brokers, None), jobs(JOBS, "1m"));
    let systems = [
        (
            Column::Streamgauge,
            brokers.create(TOPIC, USUAL.partitions),
            brokers.process_ids(),
        ),
        (
            Column::Kafka,
            leaders,
            vec![kafka.process_id(), flink.process_id()],
        ),
    ];
    brokers.apply(&jobs);
    let trickles = systems
        .each_ref()
        .map(|(_, leaders, _)| Trickle::start(leaders, USUAL));
    std::thread::sleep(WARM_UP);
    for trickle in trickles {
        trickle.stop();
    }
    for _ in 0..bench.repeats {
        for (column, leaders, process_ids) in &systems {
            let trickle = Trickle::start(leaders, USUAL);
            let usage = Usage::of(process_ids, bench.duration);
            let lag = trickle.stop().as_secs_f64();
            bench
                .table
                .add("20 jobs, % of a core", *column, usage.percent);
            bench.table.add("20 jobs, MiB", *column, usage.mib);
            bench.table.add("producer lag, s", *column, lag);
        }
    }
    brokers.wait_for_jobs(jobs.len());
    let mut connection = Connection::open(kafka.address());
    assert!((0..JOBS).all(|at| connection.end_offset(&format!("counts_{at}"), 0) > Some(0)));
}
