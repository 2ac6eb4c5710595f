//! The CPU of other jobs in units of W: that of a windowed count over the same records.
//!
//! Each job runs under both planners, on a backlog in four partitions.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_catalog::check;
use streamgauge_formats::decode::columns::ColumnDecoder;
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};

use super::{ALLOCATED_BYTES, Event, RECORDS_PER_CHUNK, TIME_ZERO_MS, plain, sorted_times};

const RECORDS: usize = 1_000_000;
const USERS: u64 = 100_000;
const PARTITIONS: i32 = 4;
/// A broker flushes about so often during a backlog.
const CHUNKS_PER_FLUSH: usize = 100;
/// After all records.
const NOW_MS: i64 = TIME_ZERO_MS + 86_400_000;

const LOADS: &[(&str, &str)] = &[
    (
        "window",
        "SELECT shop, count(*) AS n FROM ev GROUP BY TUMBLE(ts, <MINUTE>), shop",
    ),
    (
        "nested-window",
        "WITH w AS (SELECT * FROM ev) \
         SELECT shop, count(*) AS n FROM w GROUP BY TUMBLE(ts, <MINUTE>), shop",
    ),
    (
        "top",
        "SELECT shop, n FROM (SELECT *, ROW_NUMBER() OVER \
         (PARTITION BY window_start, window_end ORDER BY n DESC, shop) AS place \
         FROM (SELECT window_start, window_end, shop, count(*) AS n \
         FROM TABLE(TUMBLE(TABLE ev, DESCRIPTOR(ts), <MINUTE>)) \
         GROUP BY window_start, window_end, shop)) WHERE place <= 10",
    ),
    (
        "totals",
        "SELECT usr, count(*) AS n, sum(amount) AS total FROM ev GROUP BY usr",
    ),
    (
        "filter",
        "SELECT id, shop, amount FROM ev WHERE amount < 250",
    ),
    (
        "nested-filter",
        "SELECT id, shop, amount FROM (SELECT id, shop, amount FROM ev) WHERE amount < 250",
    ),
    ("star", "SELECT * FROM ev WHERE amount < 250"),
    (
        "lookup",
        "SELECT u.region, count(*) AS n, sum(e.amount) AS total FROM ev e \
         JOIN users FOR SYSTEM_TIME AS OF e.ts AS u ON e.usr = u.key \
         GROUP BY TUMBLE(e.ts, <MINUTE>), u.region",
    ),
    (
        "nested-lookup",
        "SELECT region, count(*) AS n, sum(amount) AS total FROM (SELECT u.region, e.amount, e.ts \
         FROM ev e JOIN users FOR SYSTEM_TIME AS OF e.ts AS u ON e.usr = u.key) \
         GROUP BY TUMBLE(ts, <MINUTE>), region",
    ),
    (
        "interval",
        "SELECT a.shop, count(*) AS n, sum(e.amount) AS total FROM audits a JOIN ev e \
         ON a.shop = e.shop AND e.ts BETWEEN a.ts - INTERVAL '5' SECOND AND a.ts \
         GROUP BY TUMBLE(a.ts, <MINUTE>), a.shop",
    ),
    (
        "pattern",
        "SELECT shop, amount FROM ev MATCH_RECOGNIZE (PARTITION BY shop ORDER BY ts \
         MEASURES B.amount AS amount AFTER MATCH SKIP TO NEXT ROW PATTERN (A B) \
         WITHIN <MINUTE> DEFINE A AS A.amount < 100, B AS B.amount >= 400)",
    ),
];

/// The batches of each partition.
type Topic = Vec<Vec<Bytes>>;

#[derive(Default)]
struct Outcome {
    results: usize,
    internal_bytes: usize,
    state_bytes: usize,
    allocated_bytes: isize,
}

/// `wanted` has names of loads, or statements over the topics `ev`, `users` and `audits`.
pub fn measure(wanted: &[String]) {
    let topics = [
        ("ev", topic(RECORDS, 1, event)),
        ("audits", topic(RECORDS / 10, 10, event)),
        ("users", topic(USERS as usize, 0, user)),
    ];
    let others = wanted.iter().map(|given| {
        let load = LOADS.iter().find(|(name, _)| name == given);
        load.copied().unwrap_or(("given", given.as_str()))
    });
    let loads = match wanted {
        [] => LOADS.to_vec(),
        _ => LOADS.iter().copied().take(1).chain(others).collect(),
    };
    println!(
        "| job | planner | ns per record | W | results | internal bytes per record \
         | state, KiB | as allocated |\n|---|---|---|---|---|---|---|---|"
    );
    let mut window_ns = None;
    for (name, sql) in loads {
        let text = format!(
            "topic: t\ntime: {{ field: ts, unit: ms, max_out_of_orderness: 1s }}\nsql: |\n  {}\n",
            sql.replace("<MINUTE>", "INTERVAL '1' MINUTE")
        );
        for (planner, text) in [
            ("new", text.as_str().into()),
            ("legacy", StateFormat::LEGACY.apply_to(&text)),
        ] {
            if std::env::var("PLANNER").is_ok_and(|only| only != planner) {
                continue;
            }
            let plan = Arc::new(check::compile("t", &text).expect("the statement is sound"));
            let mut outcome = Outcome::default();
            let least_ns = sorted_times(|| outcome = run(&plan, &topics))[0];
            println!(
                "| {name} | {planner} | {:.0} | {:.2} | {} | {:.1} | {} | {} |",
                least_ns / RECORDS as f64,
                least_ns / *window_ns.get_or_insert(least_ns),
                outcome.results,
                outcome.internal_bytes as f64 / RECORDS as f64,
                outcome.state_bytes >> 10,
                outcome.allocated_bytes >> 10,
            );
        }
    }
}

/// `record` makes a key and a value.
fn topic(count: usize, step_ms: usize, record: fn(&Event) -> (Option<String>, String)) -> Topic {
    let mut partitions: Topic = vec![Vec::new(); PARTITIONS as usize];
    for (at, first) in (0..count).step_by(RECORDS_PER_CHUNK).enumerate() {
        let batches = &mut partitions[at % PARTITIONS as usize];
        let mut builder =
            BatchBuilder::new().base_offset((batches.len() * RECORDS_PER_CHUNK) as i64);
        for number in first..first + RECORDS_PER_CHUNK {
            let hash = ((number * step_ms) as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let hash = (hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 16;
            let event = Event {
                number,
                group: (hash >> 8) % 1_000,
                hash,
                time_ms: TIME_ZERO_MS + (number * step_ms) as i64,
            };
            let (key, value) = record(&event);
            let key = key.as_deref().map(str::as_bytes);
            builder.push(event.time_ms, key, Some(value.as_bytes()), &[]);
        }
        batches.push(builder.build().expect("the records fit a batch"));
    }
    partitions
}

fn event(event: &Event) -> (Option<String>, String) {
    let value = plain(event, &event.time_ms.to_string());
    let user = format!("{{\"usr\":\"u-{}\",", (event.hash >> 24) % USERS);
    (None, user + &value[1..])
}

fn user(event: &Event) -> (Option<String>, String) {
    let Event {
        number, time_ms, ..
    } = event;
    let value = format!("{{\"region\":\"r-{}\",\"ts\":{time_ms}}}", number % 50);
    (Some(format!("u-{number}")), value)
}

/// Reads the sources in the order that combine asks for, and merges each flush at once.
#[inline(never)]
fn run(plan: &Arc<Plan>, topics: &[(&str, Topic)]) -> Outcome {
    let mut unread = Vec::new();
    let mut decoders = Vec::new();
    for (input, (source, _)) in plan.inputs().into_iter().enumerate() {
        let topic = topics.iter().find(|(name, _)| *name == source.topic);
        let partitions = (0..).zip(&topic.expect("the topic is one of the three").1);
        unread.extend(partitions.map(|(at, batches)| (source_id(input, at), &batches[..])));
        decoders.push(plan.wanted_of(input).map(|wanted| {
            let places = wanted.columns_of(&wanted).expect("all are there");
            let decoder = ColumnDecoder::new(&source.format, Arc::new(wanted), &plan.schemas);
            (decoder, places)
        }));
    }
    let mut job = Job::new(plan, Vec::from_iter(unread.iter().map(|it| it.0)));
    for chunks in 1.. {
        let available = unread.iter().filter(|(_, batches)| !batches.is_empty());
        let lag = available.clone().map(|it| it.1.len() * RECORDS_PER_CHUNK);
        let lag = lag.sum::<usize>() as u64;
        let picked = job.combiner.pick(&Vec::from_iter(available.map(|it| it.0)));
        let Some((source, batches)) = unread.iter_mut().find(|it| Some(it.0) == picked) else {
            break;
        };
        let (source, chunk) = (*source, &batches[..1]);
        *batches = &batches[1..];
        let decoder = decoders[split_source(source).0].as_mut();
        let columns = decoder.map(|(decoder, places)| (decoder.decode(chunk), &*places));
        loop {
            let added = match &columns {
                Some((columns, places)) => {
                    job.combiner.add_columns(source, columns, places, NOW_MS)
                }
                None => job.combiner.add_batch(source, &chunk[0], NOW_MS),
            };
            if added.expect("the batch is sound").complete {
                break;
            }
            job.flush(lag);
        }
        if batches.is_empty() {
            let caught_up = job.combiner.caught_up(source, NOW_MS);
            caught_up.expect("the source is assigned");
        }
        if chunks % CHUNKS_PER_FLUSH == 0 {
            job.flush(lag);
        }
    }
    for (source, _) in &unread {
        let advanced = job.combiner.advance_watermark(*source, NOW_MS);
        advanced.expect("the source is assigned");
    }
    job.combiner.send_all_ranges();
    job.flush(0);
    let with_state = ALLOCATED_BYTES.get();
    let states = job.mergers.drain(..).map(|it| it.state_size().bytes);
    Outcome {
        state_bytes: states.sum(),
        allocated_bytes: with_state - ALLOCATED_BYTES.get(),
        ..job.outcome
    }
}

struct Job {
    combiner: Combiner,
    mergers: Vec<Merger>,
    outcome: Outcome,
}

impl Job {
    fn new(plan: &Arc<Plan>, sources: Vec<i32>) -> Job {
        let (internals, targets) = match plan.is_partitioned() || plan.is_copartitioned() {
            true => (PARTITIONS, 1),
            false => (1, PARTITIONS as usize),
        };
        let count = sources.len() as i32;
        let mut combiner = Combiner::new(plan.clone(), CombinerConfig::new(internals, count));
        for source in sources {
            combiner.assign_source(source, 0, 0, NOW_MS);
        }
        let config = MergerConfig {
            targets,
            ..MergerConfig::default()
        };
        let mergers = (0..internals).map(|at| Merger::new(plan.clone(), at, count, config));
        Job {
            combiner,
            mergers: mergers.collect(),
            outcome: Outcome::default(),
        }
    }

    fn flush(&mut self, lag: u64) {
        self.combiner.note_lag(lag);
        for batch in self.combiner.flush(NOW_MS) {
            let merger = &mut self.mergers[batch.internal_partition as usize];
            let values = Vec::from_iter(batch.records.iter().map(|value| &value[..]));
            self.outcome.internal_bytes += values.iter().map(|it| it.len()).sum::<usize>();
            let offset = merger.next_offset();
            let outputs = merger.apply(offset, offset + 1, &values);
            self.outcome.results += outputs.expect("the batch is sound").results.len();
            while !merger.is_done() {
                self.outcome.results += merger.go_on().expect("the state fits").results.len();
            }
        }
    }
}
