//! A partition of the source with its idempotent producer, and the checks of its copy.
//!
//! Each value begins with its offset in the source. Both logs start empty and have no transaction
//! markers, so MirrorMaker's copy has the same offsets unless it loses or repeats a record.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_benches::server::Server;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords};
use streamgauge_tests::process::poll;

/// The longest wait for a start, or for a copy that makes no progress.
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Long enough that polling adds little to the target's CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Partition {
    source: SocketAddr,
    target: SocketAddr,
    topic: String,
    index: i32,
    producer_id: i64,
    /// The offset, and sequence number, after the last prepared record.
    end: i64,
}

/// Produce requests, encoded before the measurement.
pub struct Load {
    requests: Vec<Vec<u8>>,
    offsets: Range<i64>,
    record_bytes: usize,
}

impl Partition {
    /// Returns when a first record has been copied, so that no round includes a start.
    pub fn open(source: &Server, target: &Server, topic: String, index: i32) -> Partition {
        let mut connection = Connection::open(source.address());
        poll(WAIT_MAX, || connection.end_offset(&topic, index)).expect("the source has a leader");
        let mut partition = Partition {
            source: source.address(),
            target: target.address(),
            topic,
            index,
            producer_id: poll(WAIT_MAX, || connection.new_producer_id()).expect("a producer id"),
            end: 0,
        };
        let load = partition.prepare(1, 1, 100);
        partition.produce(&load);
        partition.wait_until_copied();
        partition
    }

    /// Encodes the next `batches` batches of `records` records each.
    pub fn prepare(&mut self, batches: usize, records: usize, record_bytes: usize) -> Load {
        let now_ms = UNIX_EPOCH.elapsed().expect("a clock").as_millis() as i64;
        let (start, mut value) = (self.end, vec![7; record_bytes]);
        let mut requests = Vec::with_capacity(batches);
        for _ in 0..batches {
            let sequence = i32::try_from(self.end).expect("sequence numbers do not wrap");
            let mut batch = BatchBuilder::new().producer(self.producer_id, 0, sequence);
            for _ in 0..records {
                value[..8].copy_from_slice(&self.end.to_be_bytes());
                batch.push(now_ms, None, Some(&value), &[]);
                self.end += 1;
            }
            let batch = batch.build().expect("a small batch can be built");
            requests.push(produce_request(&self.topic, self.index, &batch));
        }
        Load {
            requests,
            offsets: start..self.end,
            record_bytes,
        }
    }

    pub fn produce(&self, load: &Load) {
        let requests = load.requests.iter().map(Vec::as_slice);
        Connection::open(self.source).produce(&self.topic, requests, 5);
    }

    /// Sends one request per interval, and returns when each was acknowledged.
    pub fn produce_paced(&self, load: &Load, interval: Duration) -> Vec<Instant> {
        let mut connection = Connection::open(self.source);
        let mut due = Instant::now();
        let acknowledged = load.requests.iter().map(|request| {
            due += interval;
            sleep(due.saturating_duration_since(Instant::now()));
            connection.produce(&self.topic, [&request[..]], 1);
            Instant::now()
        });
        acknowledged.collect()
    }

    /// Waits until the target's end offset is that of the source.
    pub fn wait_until_copied(&self) {
        let mut connection = Connection::open(self.target);
        let (mut previous, mut progress) = (None, Instant::now());
        loop {
            let end = connection.end_offset(&self.topic, self.index);
            if end >= Some(self.end) {
                return assert_eq!(end, Some(self.end), "extra records in {}", self.topic);
            }
            if end > previous {
                (previous, progress) = (end, Instant::now());
            }
            self.assert_progress(progress, end);
            sleep(POLL_INTERVAL);
        }
    }

    /// Reads the load from the target, and checks the offset and value of every record.
    pub fn verify(&self, load: &Load, mut on_record: impl FnMut()) {
        let mut connection = Connection::open(self.target);
        let (mut next, mut progress) = (load.offsets.start, Instant::now());
        let (topic, mut value) = (&self.topic, vec![7; load.record_bytes]);
        while next < load.offsets.end {
            self.assert_progress(progress, Some(next));
            let batches = connection.fetch_batches(topic, self.index, next);
            // The last batch of a response may be truncated.
            for (_, batch) in BatchIter::new(batches).map_while(Result::ok) {
                let records = BatchRecords::open(&batch, 64 << 20).expect("a valid batch");
                for record in records.iter() {
                    on_record();
                    let record = record.expect("a valid record");
                    value[..8].copy_from_slice(&next.to_be_bytes());
                    let is_equal = record.offset == next && record.value == Some(&value);
                    assert!(is_equal, "{topic}-{} differs at {next}", self.index);
                    next += 1;
                }
                progress = Instant::now();
            }
        }
    }

    fn assert_progress(&self, last: Instant, offset: Option<i64>) {
        let (topic, index, end) = (&self.topic, self.index, self.end);
        assert!(
            last.elapsed() < WAIT_MAX,
            "the copy of {topic}-{index} has stalled at offset {offset:?} of {end}"
        );
    }
}
