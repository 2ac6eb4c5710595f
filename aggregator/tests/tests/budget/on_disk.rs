//! With runs, a job holds ten times the state that its memory allows.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_catalog::check::{compile, parse};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{MergeError, Merger, MergerConfig};
use streamgauge_stream::state::size::Extent;
use streamgauge_stream::state::sst::{
    CompactionScope, MemoryRuns, RunChunk, RunError, RunId, RunSource,
};

use crate::MIB;
use crate::allocator::{peak_of, uncounted};

const MEMORY_BYTES: usize = 2 * MIB;
/// Beside the cache: the inboxes, the sink's pending changes, a portion of results, and the buffers
/// of a flush or a compaction.
const PEAK_BYTES_MAX: usize = 16 * MIB;
const KEYS: i64 = 20_000;
const START_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;

/// Its chunks do not count as memory, but what is read from them does.
#[derive(Debug, Default)]
struct Disk(MemoryRuns);

impl Disk {
    fn add(&self, chunk: &RunChunk) {
        uncounted(|| {
            let bytes = Bytes::copy_from_slice(&chunk.bytes);
            self.0.add(&RunChunk { bytes, ..*chunk });
        });
    }
}

impl RunSource for Disk {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        let stored = uncounted(|| self.0.read(run, chunk, range))?;
        Ok(Bytes::copy_from_slice(&stored))
    }
}

struct Job {
    merger: Merger,
    disk: Arc<Disk>,
    /// Of all results, in their order.
    digest: DefaultHasher,
    state_bytes_max: usize,
}

/// A declaration with a TTL of an hour, and its internal log: a record for each key, one more for
/// every tenth, and then a batch in which all keys expire.
fn log_of(keys: i64, fields: &str) -> (String, Vec<Vec<Bytes>>) {
    let text = format!("topic: t\ntime: record\nforget_after: 1h\n{fields}");
    let plan = Arc::new(compile("t", &text).unwrap_or_else(|error| panic!("{error}")));
    let config = CombinerConfig {
        empty_range_interval_ms: 0,
        ..CombinerConfig::new(1, 1)
    };
    let (mut combiner, mut log) = (Combiner::new(plan, config), Vec::new());
    let now_ms = START_MS + 2 * DAY_MS;
    combiner.assign_source(0, 0, 0, now_ms);
    let keys = Vec::from_iter((0..keys).chain((0..keys).step_by(10)));
    for (first, keys) in (0..).step_by(200).zip(keys.chunks(200)) {
        let mut batch = BatchBuilder::new().base_offset(first);
        for (at, key) in (first..).zip(keys) {
            let value = format!(r#"{{"k":{key},"n":{at},"s":"{at:01000}"}}"#);
            batch.push(START_MS + at, None, Some(value.as_bytes()), &[]);
        }
        let added = combiner.add_batch(0, &batch.build().unwrap(), now_ms);
        assert!(added.unwrap().complete);
        log.extend(combiner.flush(now_ms));
    }
    combiner.advance_watermark(0, START_MS + DAY_MS).unwrap();
    log.extend(combiner.flush(now_ms));
    (text, log.into_iter().map(|batch| batch.records).collect())
}

impl Job {
    fn in_memory(text: &str) -> Job {
        let plan = uncounted(|| Arc::new(compile("t", text).unwrap()));
        let mut merger = Merger::new(plan, 0, 1, MergerConfig::default());
        merger.set_limits(uncounted(|| parse(text).unwrap().limits));
        Job {
            merger,
            disk: Arc::default(),
            digest: DefaultHasher::new(),
            state_bytes_max: 0,
        }
    }

    fn on_disk(text: &str) -> Job {
        let mut job = Job::in_memory(text);
        job.merger.use_runs(job.disk.clone(), 7);
        job.merger.set_memory_bytes_max(MEMORY_BYTES);
        job
    }

    fn apply(&mut self, log: &[Vec<Bytes>]) -> Result<(), MergeError> {
        for records in log {
            let values = Vec::from_iter(records.iter().map(|record| &record[..]));
            let offset = self.merger.next_offset();
            let mut next = Some(self.merger.apply(offset, offset + 1, &values)?);
            while let Some(outputs) = next {
                for result in outputs.results {
                    (result.key, result.value, result.timestamp).hash(&mut self.digest);
                }
                self.state_bytes_max = self.state_bytes_max.max(self.merger.state_size().bytes);
                while self.merger.wants_flush() {
                    assert!(self.merger.flush());
                    self.store_runs();
                }
                next = (!self.merger.is_done())
                    .then(|| self.merger.go_on())
                    .transpose()?;
            }
        }
        Ok(())
    }

    fn store_runs(&mut self) {
        while let Some(chunk) = self.merger.next_run_chunk() {
            self.disk.add(&chunk);
            if chunk.is_last {
                self.merger.run_committed(chunk.run);
            }
        }
        if let Some(mut compaction) = self.merger.begin_compaction(CompactionScope::Due) {
            while let Some(chunk) = compaction.next_chunk().unwrap() {
                self.disk.add(&chunk);
            }
            self.merger.finish_compaction(compaction);
            let live = self.merger.live_runs();
            uncounted(|| self.disk.0.retain(|id| live.iter().any(|run| run.id == id)));
        }
    }
}

fn holds_ten_times_its_memory(sql: &str) {
    // A quick run has a fifth of the keys, and of the memory.
    let fifths = test_scale::count(1, 5).min(5) as usize;
    let (keys, memory_bytes) = (KEYS / 5 * fifths as i64, MEMORY_BYTES * fifths / 5);
    let (text, log) = log_of(keys, &format!("sql: {sql}"));
    let mut expected = Job::in_memory(&text);
    expected.apply(&log).unwrap();
    let (job, peak_bytes) = peak_of(|| {
        let mut job = Job::on_disk(&text);
        job.merger.set_memory_bytes_max(memory_bytes);
        job.apply(&log).unwrap();
        job
    });
    assert!(job.merger.counters().results >= keys as u64);
    assert_eq!(job.digest.finish(), expected.digest.finish());
    assert!(job.state_bytes_max >= 10 * memory_bytes);
    assert_eq!(job.merger.state_size().groups, 0);
    assert!(peak_bytes <= PEAK_BYTES_MAX, "{peak_bytes}");
    let left = job.merger.state_bytes();
    assert!(left.memory <= memory_bytes, "{left:?}");
}

const TOTALS: &str = "SELECT k, CHAR_LENGTH(MAX(s)) AS m, SUM(n) AS n FROM s GROUP BY k";

#[test]
fn totals_hold_ten_times_their_memory() {
    holds_ten_times_its_memory(TOTALS);
}

#[test]
fn deduplication_holds_ten_times_its_memory() {
    holds_ten_times_its_memory(
        "SELECT n FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY s ORDER BY _timestamp) = 1",
    );
}

#[test]
fn a_ranking_holds_ten_times_its_memory_and_retracts_it_in_portions() {
    holds_ten_times_its_memory(
        "SELECT k, s FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY n DESC) <= 2",
    );
}

#[test]
fn over_holds_ten_times_its_memory() {
    holds_ten_times_its_memory(
        "SELECT CHAR_LENGTH(LAG(s) OVER (PARTITION BY k ORDER BY _timestamp)) AS m FROM s",
    );
}

#[test]
fn a_state_that_just_fits_is_not_flushed() {
    let (text, log) = log_of(1_000, &format!("sql: {TOTALS}"));
    let mut expected = Job::in_memory(&text);
    expected.apply(&log[..5]).unwrap();
    let bytes = expected.merger.state_size().bytes;
    for (cache_bytes, is_flushed) in [(bytes + bytes / 20, false), (bytes - bytes / 20, true)] {
        let mut job = Job::on_disk(&text);
        job.merger.set_cache_bytes_max(cache_bytes);
        job.apply(&log[..5]).unwrap();
        assert_eq!(job.merger.state_bytes().disk > 0, is_flushed);
    }
}

#[test]
fn declared_limits_count_the_state_on_disk() {
    for limit in ["state_per_partition: 5MiB", "groups_per_partition: 4000"] {
        let (text, log) = log_of(5_000, &format!("limits: {{ {limit} }}\nsql: {TOTALS}"));
        let [expected, found] = [Job::in_memory, Job::on_disk].map(|new| {
            let mut job = new(&text);
            assert!(matches!(job.apply(&log), Err(MergeError::StateFull { .. })));
            (job.merger.next_offset(), job.merger.state_size())
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_merger_that_cannot_read_a_run_gives_no_results_and_no_snapshot() {
    let (text, log) = log_of(5_000, &format!("sql: {TOTALS}"));
    let mut job = Job::on_disk(&text);
    job.apply(&log[..25]).unwrap();
    let digest = job.digest.finish();
    job.disk.0.retain(|_| false);
    let error = job.apply(&log[25..]).unwrap_err().to_string();
    assert!(error.contains("there is no such chunk"), "{error}");
    let cause = job.merger.run_error();
    assert!(matches!(cause, Some(RunError::Unreadable { .. })));
    assert_eq!(job.digest.finish(), digest);
    assert!(job.merger.go_on().is_err());
    job.merger.begin_snapshot(Extent::Everything);
    assert_eq!(job.merger.next_chunk(), None);
}

/// The key's rows cannot be evicted, and each checkpoint writes them all.
#[test]
fn a_join_with_one_hot_key_waits_within_its_memory() {
    const BUDGET_BYTES: usize = 30 * MIB;
    let text = "topic: t\ntime: record\nforget_after: 1d\nsql: SELECT a.s, b.n \
                FROM (SELECT * FROM s WHERE n >= 0) AS a \
                JOIN (SELECT * FROM s WHERE n < 0) AS b ON a.k = b.k";
    for (width, rows) in test_scale::sample(1, [(1_000, 30_000), (1, 300_000)]) {
        let plan = Arc::new(compile("t", text).unwrap());
        let (mut combiner, mut log) = (Combiner::new(plan, CombinerConfig::new(1, 1)), Vec::new());
        combiner.assign_source(0, 0, 0, START_MS);
        let value = format!(r#"{{"k":1,"n":1,"s":"{}"}}"#, "x".repeat(width));
        for first in (0..rows).step_by(rows as usize / 30) {
            let mut batch = BatchBuilder::new().base_offset(first);
            for at in first..first + rows / 30 {
                batch.push(START_MS + at, None, Some(value.as_bytes()), &[]);
            }
            let added = combiner.add_batch(0, &batch.build().unwrap(), START_MS);
            assert!(added.unwrap().complete);
            log.extend(combiner.flush(START_MS).into_iter().map(|it| it.records));
        }
        let (job, peak_bytes) = peak_of(|| {
            let mut job = Job::on_disk(text);
            job.merger.set_memory_bytes_max(BUDGET_BYTES);
            for batch in log.chunks(1) {
                if let Err(error) = job.apply(batch) {
                    assert!(matches!(error, MergeError::StateFull { .. }), "{error}");
                    return job;
                }
                job.merger.begin_snapshot(Extent::Everything);
                while job.merger.next_chunk().is_some() {}
                job.store_runs();
            }
            panic!("the key has outgrown the budget");
        });
        let counted = job.merger.state_bytes().pinned;
        println!("width {width}: {counted} bytes counted, {peak_bytes} at the peak");
        assert!(counted <= BUDGET_BYTES + BUDGET_BYTES / 4, "{counted}");
        // The two copies of a key's first 8 MiB are not counted.
        assert!(peak_bytes <= counted + 20 * MIB, "{peak_bytes}");
    }
}
