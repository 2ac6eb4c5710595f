//! A paced producer writes to a tiered topic and to a plain one in turn.

use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Server, settle};
use streamgauge_tests::minio::Minio;

use super::{
    LATEST_TIERED, RECORD_BYTES, RECORDS_PER_BATCH, Rows, command, connect, number, start, until,
};

struct Load {
    bytes_per_second: f64,
    segment_bytes: usize,
    segments: usize,
}

struct Figures {
    p50_ms: f64,
    p99_ms: f64,
    cpu_seconds_per_gb: f64,
    mb_per_second: f64,
}

pub fn measure(minio: &Minio, repeats: usize) -> Rows {
    let load = Load {
        bytes_per_second: number("BENCH_MB_PER_SECOND", 20) as f64 * 1e6,
        segment_bytes: number("BENCH_SEGMENT_MIB", 32) << 20,
        segments: number("BENCH_SEGMENTS", 6),
    };
    let (server, mut rows) = (start(minio, "uploads", 1_000), Rows::default());
    let warm_up = Load {
        segments: 1,
        ..load
    };
    produce(&server, "warm-up", true, &warm_up);
    for round in 0..repeats {
        // Each kind goes first in every other round.
        let is_tiered_first = round.is_multiple_of(2);
        let mut both = [is_tiered_first, !is_tiered_first].map(|is_tiered| {
            produce(
                &server,
                &format!("round-{round}-{is_tiered}"),
                is_tiered,
                &load,
            )
        });
        if !is_tiered_first {
            both.reverse();
        }
        let of = |figure: fn(&Figures) -> f64| both.each_ref().map(figure);
        rows.add("produce, p99 ms", "at most 1.2", of(|it| it.p99_ms));
        rows.add("produce, p50 ms", "", of(|it| it.p50_ms));
        rows.add(
            "broker CPU s/GB",
            "at most 1.5",
            of(|it| it.cpu_seconds_per_gb),
        );
        rows.add("produced MB/s", "", of(|it| it.mb_per_second));
    }
    rows
}

fn produce(server: &Server, topic: &str, is_tiered: bool, load: &Load) -> Figures {
    // Both kinds remove their old segments from the disk.
    let limit = match is_tiered {
        true => "remote.storage.enable=true -c local.retention.bytes",
        false => "retention.bytes",
    };
    let bytes = load.segment_bytes;
    let configs = format!("-c retention.ms=-1 -c segment.bytes={bytes} -c {limit}={bytes}");
    command(
        server,
        &format!("topic create {topic} --partitions 1 {configs}"),
    );
    let mut connection = connect(server, topic, 1);
    let batch = batch(RECORDS_PER_BATCH, 0, |_| vec![7; RECORD_BYTES]);
    // A few more seal the last segment, so nearly all records are uploaded.
    let per_segment = bytes / batch.len();
    let count = load.segments * per_segment + per_segment / 50 + 1;
    let interval = Duration::from_secs_f64(batch.len() as f64 / load.bytes_per_second);
    let request = produce_request(topic, 0, &batch);

    settle();
    let (began, cpu_before) = (Instant::now(), server.cpu_seconds());
    let times = paced(&mut connection, topic, &request, count, interval);
    let seconds = began.elapsed().as_secs_f64();
    if is_tiered {
        // A segment holds slightly fewer batches than its size would allow.
        let sealed = load.segments * (per_segment - per_segment / 100 - 1);
        let in_last_sealed = (sealed * RECORDS_PER_BATCH) as i64;
        until("the last upload", || {
            connection.offset_at(topic, 0, LATEST_TIERED) >= Some(in_last_sealed)
        });
    }
    let gigabytes = (count * batch.len()) as f64 / 1e9;
    let ms = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
    Figures {
        p50_ms: ms(50),
        p99_ms: ms(99),
        cpu_seconds_per_gb: (server.cpu_seconds() - cpu_before) / gigabytes,
        mb_per_second: gigabytes * 1e3 / seconds,
    }
}

/// The sorted times of the answers. A request that has to wait for earlier ones counts from when it
/// was due; otherwise a stall of any length would be a single slow request.
fn paced(
    connection: &mut Connection,
    topic: &str,
    request: &[u8],
    count: usize,
    interval: Duration,
) -> Vec<Duration> {
    let (began, mut times) = (Instant::now(), Vec::with_capacity(count));
    for index in 0..count as u32 {
        let mut due = began + interval * index;
        if let Some(early) = due.checked_duration_since(Instant::now()) {
            thread::sleep(early);
            due = Instant::now();
        }
        connection.produce(topic, [request], 1);
        times.push(due.elapsed());
    }
    times.sort();
    times
}
