//! Measures what a record costs a job, from the source's batches to the results, on one core:
//!
//!     cargo run --release -p streamgauge-aggregator --example throughput [WORKLOAD]…
//!
//! Each workload is a declaration with records to match. The figures cover the whole aggregator:
//! batches, JSON, expressions, windows, accumulators, merge and results. They do not cover reading
//! and writing logs. If valgrind is installed, it counts the instructions, which vary far less than
//! times do. The digest covers all results: two builds with equal digests gave equal results.
//!
//! The argument `state` measures instead how much memory merge needs for a million groups, and how
//! long it takes to save and restore them. The argument `costs` measures other kinds of jobs: all
//! in `costs.rs`, or the loads and statements that follow it. `PLANNER=new` leaves out the other
//! one.

mod costs;
mod formats;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hash::Hasher;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use streamgauge_aggregates::partial::PartialBatch;
use streamgauge_catalog::check;
use streamgauge_formats::decode::columns::ColumnDecoder;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};
use streamgauge_stream::state::size::Extent;

use formats::Avro;

const RECORDS: usize = 600_000;
const RECORDS_COUNTED_BY_VALGRIND: usize = 120_000;
/// A broker reads about so many at once.
const RECORDS_PER_CHUNK: usize = 1_000;
const PASSES: usize = 5;
const MERGED_ROWS_MIN: usize = 500_000;
const GROUPS_OF_STATE: usize = 1_000_000;
const TIME_ZERO_MS: i64 = 1_767_225_600_000;
/// Set for the run under valgrind.
const COUNTING: &str = "THROUGHPUT_COUNTING";

struct Workload {
    name: &'static str,
    window: &'static str,
    /// How dense the stream is, in event time.
    records_per_ms: usize,
    groups: u64,
    records: usize,
    time: &'static str,
    /// More lines of the declaration.
    more: &'static str,
    aggregates: &'static str,
    records_per_batch: usize,
    batches_per_flush: usize,
    format: &'static str,
    event: fn(&Event) -> Vec<u8>,
}

/// The data from which a record is made.
struct Event {
    number: usize,
    group: u64,
    hash: u64,
    time_ms: i64,
}

const EPOCH: &str = "{ field: ts, unit: ms, max_out_of_orderness: 1s }";
const FIVE: &str =
    "n: count(*), total: sum(amount), least: min(amount), most: max(amount), mean: avg(amount)";

const TWO: &str = "n: count(*), total: sum(amount)";

const TUMBLING: Workload = Workload {
    name: "tumbling",
    window: "{ tumbling: 1m }",
    records_per_ms: 1,
    groups: 1_000,
    records: RECORDS,
    time: EPOCH,
    more: "",
    aggregates: FIVE,
    records_per_batch: 1_000,
    batches_per_flush: 100,
    format: "json",
    event: |event| plain(event, &event.time_ms.to_string()).into(),
};

const WORKLOADS: &[Workload] = &[
    TUMBLING,
    Workload {
        name: "iso-time",
        time: "{ field: ts, max_out_of_orderness: 1s }",
        event: |event| plain(event, &format!("\"{}\"", iso_8601(event.time_ms))).into(),
        ..TUMBLING
    },
    Workload {
        name: "where",
        more: "where: currency = 'EUR' AND amount < 400",
        ..TUMBLING
    },
    Workload {
        name: "rates",
        aggregates: "n: count(*), failed: count(*) filter (where NOT ok), rate: failed / n, \
                     last: last_value(page), p99: 'approx_percentile(amount, 0.99)'",
        ..TUMBLING
    },
    Workload {
        name: "optional-members",
        event: |event| {
            let text = plain(event, &event.time_ms.to_string());
            match event.hash >> 20 & 3 {
                0 => text.replace("\"currency\":\"EUR\",", ""),
                1 => text.replace("\"amount\"", "\"coupon\":\"x-1\",\"amount\""),
                2 => text.replace(",\"ok\":true", ""),
                _ => text,
            }
            .into()
        },
        ..TUMBLING
    },
    Workload {
        name: "any-layout",
        event: |event| {
            let coupons = (0..12).filter(|bit| event.hash >> (8 + bit) & 1 == 1);
            let members: String = coupons.map(|bit| format!("\"c{bit}\":{bit},")).collect();
            let text = plain(event, &event.time_ms.to_string());
            text.replacen("\"shop\"", &format!("{members}\"shop\""), 1)
                .into()
        },
        ..TUMBLING
    },
    Workload {
        name: "dense-tumbling",
        records_per_ms: 100,
        ..TUMBLING
    },
    Workload {
        name: "dense-hopping",
        window: "{ hopping: 1m, every: 1s }",
        records_per_ms: 100,
        ..TUMBLING
    },
    Workload {
        name: "dense-sessions",
        window: "{ session: 1s }",
        records_per_ms: 100,
        ..TUMBLING
    },
    // The state no longer fits the processor's cache.
    Workload {
        name: "many-groups",
        records_per_ms: 100,
        groups: 200_000,
        ..TUMBLING
    },
    // Two windows end, each with a result for most groups.
    Workload {
        name: "million-groups",
        records_per_ms: 25,
        groups: 1_000_000,
        records: 3_050_000,
        aggregates: TWO,
        ..TUMBLING
    },
    Workload {
        name: "small-batches",
        records_per_batch: 10,
        batches_per_flush: 500,
        ..TUMBLING
    },
    Workload {
        name: "doubles",
        aggregates: "n: count(*), total: sum(cast(amount as double)), \
                     least: min(cast(amount as double)), most: max(cast(amount as double)), \
                     mean: avg(cast(amount as double))",
        ..TUMBLING
    },
    Workload {
        name: "avro",
        format: "avro",
        event: |event| formats::avro(event, Avro::Decimal),
        ..TUMBLING
    },
    Workload {
        name: "avro-optional",
        format: "avro",
        event: |event| formats::avro(event, Avro::Optional),
        ..TUMBLING
    },
    Workload {
        name: "avro-doubles",
        format: "avro",
        event: |event| formats::avro(event, Avro::Double),
        ..TUMBLING
    },
    Workload {
        name: "protobuf",
        format: "protobuf",
        event: formats::protobuf,
        ..TUMBLING
    },
    Workload {
        name: "csv",
        format: formats::CSV,
        event: formats::csv,
        ..TUMBLING
    },
];

/// The event of the benchmark beside Kafka: about 200 bytes, mostly from one of 1,000 shops.
fn plain(event: &Event, time: &str) -> String {
    let Event {
        number,
        group,
        hash,
        ..
    } = event;
    format!(
        "{{\"id\":{number},\"shop\":\"u-{group}\",\"amount\":{}.{:02},\"currency\":\"EUR\",\"ts\":{time},\
         \"page\":\"/shop/items/{}\",\"agent\":\"Mozilla/5.0 (X11; Linux x86_64)\",\
         \"geo\":{{\"country\":\"NL\",\"city\":\"Utrecht\"}},\"ok\":true}}",
        hash % 500,
        hash % 100,
        hash % 10_000
    )
}

/// The records span some minutes of one day.
fn iso_8601(time_ms: i64) -> String {
    let of_day = time_ms - TIME_ZERO_MS;
    let (minutes, ms) = (of_day / 60_000, of_day % 60_000);
    format!(
        "2026-01-01T{:02}:{:02}:{:02}.{:03}Z",
        minutes / 60,
        minutes % 60,
        ms / 1000,
        ms % 1000
    )
}

fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let is_wanted =
        |workload: &&Workload| wanted.is_empty() || wanted.iter().any(|name| name == workload.name);
    if std::env::var_os(COUNTING).is_some() {
        for workload in WORKLOADS.iter().filter(is_wanted) {
            let batches = workload.batches(RECORDS_COUNTED_BY_VALGRIND);
            run_job(&workload.plan(), workload, &batches);
        }
        return;
    }
    if let [first, loads @ ..] = &wanted[..]
        && first == "costs"
    {
        return costs::measure(loads);
    }
    if wanted.iter().any(|name| name == "state") {
        measure_state();
        return;
    }
    println!(
        "| workload | ns per record | least | ns per row in merge | least | instructions | results \
         | digest |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for workload in WORKLOADS.iter().filter(is_wanted) {
        workload.measure();
    }
}

impl Workload {
    fn plan(&self) -> Arc<Plan> {
        let text = format!(
            "topic: by-shop\nfrom: {{ topic: events, format: {} }}\ntime: {}\ngroup_by: [shop]\n\
             window: {}\n{}\naggregate: {{ {} }}\n",
            self.format, self.time, self.window, self.more, self.aggregates
        );
        let plan = check::compile("by-shop", &text).expect("the declaration is sound");
        formats::add_schemas(&plan.schemas);
        Arc::new(plan)
    }

    /// With a record each millisecond, a group has a result for every 60 records.
    fn batches(&self, records: usize) -> Vec<Bytes> {
        let numbers: Vec<usize> = (0..records).collect();
        let batches = numbers.chunks(self.records_per_batch);
        batches
            .map(|numbers| {
                self.batch(numbers, |number| {
                    let hash = (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
                    Event {
                        number,
                        group: hash % self.groups,
                        hash,
                        time_ms: TIME_ZERO_MS + (number / self.records_per_ms) as i64,
                    }
                })
            })
            .collect()
    }

    fn batch(&self, numbers: &[usize], event: impl Fn(usize) -> Event) -> Bytes {
        let mut builder = BatchBuilder::new().base_offset(numbers[0] as i64);
        for number in numbers {
            let event = event(*number);
            let value = (self.event)(&event);
            builder.push(event.time_ms, None, Some(&value), &[]);
        }
        builder.build().expect("the records fit a batch")
    }

    fn measure(&self) {
        let (plan, batches) = (self.plan(), self.batches(self.records));
        let mut merged = Merged::default();
        let of_job = sorted_times(|| merged = run_job(&plan, self, &batches));
        let partials = combine(&plan, self, &batches);
        // One pass through merge takes too little time to measure.
        let repeats = (MERGED_ROWS_MIN / merged.rows.max(1)).max(1);
        let of_merge = sorted_times(|| {
            for _ in 0..repeats {
                merge(&plan, &partials);
            }
        });
        let rows = (repeats * merged.rows.max(1)) as f64;
        let instructions = self.count_instructions();
        println!(
            "| {} | {:.0} | {:.0} | {:.0} | {:.0} | {} | {} | {:016x} |",
            self.name,
            of_job[PASSES / 2] / self.records as f64,
            of_job[0] / self.records as f64,
            of_merge[PASSES / 2] / rows,
            of_merge[0] / rows,
            instructions.map_or("-".to_string(), |count| count.to_string()),
            merged.results,
            merged.digest
        );
    }

    /// Instructions per record; `None` without valgrind.
    fn count_instructions(&self) -> Option<usize> {
        let output = Command::new("valgrind")
            .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
            .arg("--toggle-collect=*run_job*")
            .arg(std::env::current_exe().ok()?)
            .arg(self.name)
            .env(COUNTING, "1")
            .output()
            .ok()?;
        let text = String::from_utf8_lossy(&output.stderr);
        let (_, count) = text.split_once("Collected :")?;
        let count: usize = count.split_whitespace().next()?.parse().ok()?;
        Some(count / RECORDS_COUNTED_BY_VALGRIND)
    }
}

/// The time in nanoseconds of each pass, from the shortest to the longest.
fn sorted_times(mut pass: impl FnMut()) -> Vec<f64> {
    let passes = (0..PASSES).map(|_| {
        let started = (cpu_time_ns(), Instant::now());
        pass();
        match (started.0, cpu_time_ns()) {
            (Some(from), Some(to)) => (to - from) as f64,
            _ => started.1.elapsed().as_nanos() as f64,
        }
    });
    let mut times: Vec<f64> = passes.collect();
    times.sort_by(f64::total_cmp);
    times
}

/// How long this thread has run, without the time for which others had its core. `None` where the
/// system does not say.
fn cpu_time_ns() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').next()?.parse().ok()
}

/// Combines and merges all batches.
#[inline(never)]
fn run_job(plan: &Arc<Plan>, workload: &Workload, batches: &[Bytes]) -> Merged {
    merge(plan, &combine(plan, workload, batches)).0
}

fn combine(plan: &Arc<Plan>, workload: &Workload, batches: &[Bytes]) -> Vec<PartialBatch> {
    let mut combiner = Combiner::new(plan.clone(), CombinerConfig::new(1, 1));
    combiner
        .set_internal_state(0, [], i64::MIN, [])
        .expect("the partition exists");
    combiner.assign_source(0, 0, 0, TIME_ZERO_MS);
    let wanted = Arc::new(plan.wanted().expect("the job reads columns"));
    let places = wanted.columns_of(&wanted).expect("all are there");
    let mut decoder = ColumnDecoder::new(&plan.source.format, wanted, &plan.schemas);
    let mut flushed = Vec::new();
    for batches in batches.chunks(workload.batches_per_flush) {
        for chunk in batches.chunks(RECORDS_PER_CHUNK / workload.records_per_batch) {
            let columns = decoder.decode(chunk);
            assert!(columns.rest().is_empty());
            while !combiner
                .add_columns(0, &columns, &places, TIME_ZERO_MS)
                .expect("the batch is sound")
                .complete
            {
                flushed.extend(combiner.flush(TIME_ZERO_MS));
            }
        }
        flushed.extend(combiner.flush(TIME_ZERO_MS));
    }
    flushed
}

/// The outcome of a merger.
#[derive(Default)]
struct Merged {
    rows: usize,
    results: usize,
    digest: u64,
}

fn merge(plan: &Arc<Plan>, partials: &[PartialBatch]) -> (Merged, Merger) {
    let mut merger = Merger::new(plan.clone(), 0, 1, MergerConfig::default());
    let mut results = 0;
    let mut digest = std::hash::DefaultHasher::new();
    for batch in partials {
        let values: Vec<&[u8]> = batch.records.iter().map(|value| &value[..]).collect();
        let offset = merger.next_offset();
        let mut outputs = merger
            .apply(offset, offset + values.len() as i64, &values)
            .expect("the batch is sound");
        loop {
            results += outputs.results.len();
            for result in &outputs.results {
                digest.write(result.key.as_deref().unwrap_or_default());
                digest.write(result.value.as_deref().unwrap_or_default());
            }
            if merger.is_done() {
                break;
            }
            outputs = merger.go_on().expect("the batch is sound");
        }
    }
    let merged = Merged {
        rows: merger.counters().rows as usize,
        results,
        digest: digest.finish(),
    };
    (merged, merger)
}

/// Measures the memory of groups that have three records each, and names of 13 bytes.
fn measure_state() {
    println!(
        "| window | aggregates | bytes per group | as merge reports it | saved | ms to save | ms to restore |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (window, aggregates) in [
        (TUMBLING.window, TWO),
        (TUMBLING.window, FIVE),
        ("{ hopping: 1m, every: 1s }", FIVE),
        ("{ session: 1m }", FIVE),
    ] {
        let workload = Workload {
            window,
            aggregates,
            groups: GROUPS_OF_STATE as u64,
            ..TUMBLING
        };
        let plan = workload.plan();
        let numbers: Vec<usize> = (0..3 * GROUPS_OF_STATE).collect();
        let batches = numbers.chunks(workload.records_per_batch).map(|numbers| {
            workload.batch(numbers, |number| Event {
                number,
                group: (number % GROUPS_OF_STATE) as u64,
                hash: (number as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32,
                time_ms: TIME_ZERO_MS + 500,
            })
        });
        let batches: Vec<Bytes> = batches.collect();
        let partials = combine(&plan, &workload, &batches);
        let before = ALLOCATED_BYTES.get();
        let (_, mut merger) = merge(&plan, &partials);
        let (bytes, state) = (ALLOCATED_BYTES.get() - before, merger.state_size());
        let mut chunks = Vec::new();
        let to_save = sorted_times(|| {
            merger.begin_snapshot(Extent::Everything);
            chunks = std::iter::from_fn(|| Some(merger.next_chunk()?.bytes)).collect();
        });
        let to_restore = sorted_times(|| {
            let restored =
                Merger::restore(plan.clone(), 0, MergerConfig::default(), [chunks.clone()]);
            // Combine waits for these.
            restored.expect("the snapshot is sound").open_panes();
        });
        println!(
            "| {window} | {} | {} | {} | {} | {:.0} | {:.0} |",
            plan.aggregates.len(),
            bytes as usize / state.groups,
            state.bytes / state.groups,
            chunks.iter().map(Bytes::len).sum::<usize>() / state.groups,
            to_save[PASSES / 2] / 1e6,
            to_restore[PASSES / 2] / 1e6
        );
    }
}

thread_local! {
    static ALLOCATED_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// Counts what each thread allocates.
struct Counting;

impl Counting {
    /// The memory that the usual allocators need: 8 bytes more, in steps of 16.
    fn count(layout: Layout, sign: isize) {
        let bytes = (layout.size() + 8).next_multiple_of(16).max(32) as isize;
        // A thread that is ending has no counter any more.
        let _ = ALLOCATED_BYTES.try_with(|count| count.set(count.get() + sign * bytes));
    }
}

// SAFETY: every call goes to the system's allocator unchanged; counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Counting::count(layout, 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        Counting::count(layout, -1);
        unsafe { System.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        Counting::count(layout, -1);
        // SAFETY: the caller has seen to it that a layout of this size is valid.
        Counting::count(
            unsafe { Layout::from_size_align_unchecked(size, layout.align()) },
            1,
        );
        unsafe { System.realloc(memory, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;
