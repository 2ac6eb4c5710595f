//! The load: blocking sockets, with requests that were encoded before and several of them in
//! flight. The load itself must never be the limit.
//!
//! The requests are Produce version 7 and Fetch version 4, the newest versions that both brokers
//! serve and whose bodies have no tagged fields:
//!
//! ```text
//! produce  transactional id -1 | acks | timeout | 1 topic: name | 1 partition: index | records
//! answer   correlation | topics: name | partitions: index | error | ...
//! ```

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::wire::frame;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

const PRODUCE: (i16, i16) = (0, 7);
const FETCH: (i16, i16) = (1, 4);
const LIST_OFFSETS: (i16, i16) = (2, 1);
const INIT_PRODUCER_ID: (i16, i16) = (22, 1);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
const FETCH_BYTES_MAX: i32 = 1 << 20;
const FETCH_WAIT_MAX_MS: i32 = 500;

/// A batch of `count` records. `value` makes the value of each record.
pub fn batch(count: usize, timestamp: i64, mut value: impl FnMut(usize) -> Vec<u8>) -> Bytes {
    let mut builder = BatchBuilder::new();
    for index in 0..count {
        builder.push(timestamp, None, Some(&value(index)), &[]);
    }
    builder.build().expect("a small batch can be built")
}

/// An order as JSON, of about 160 bytes.
pub fn order(index: usize) -> Vec<u8> {
    let (shop, cents) = (
        ["amber", "birch", "cedar"][index % 3],
        index * 7919 % 20_000,
    );
    let order = serde_json::json!({
        "order_id": 1_000_000 + index,
        "shop": shop,
        "customer": { "id": format!("c-{}", index * 31 % 9973), "country": "NL" },
        "amount": cents as f64 / 100.0,
        "items": index % 5 + 1,
        "status": "paid",
        "order_time": format!("2026-01-01T12:00:{:02}.{:03}Z", index % 60, index % 1000),
    });
    order.to_string().into_bytes()
}

/// A produce request with acks=all and a single batch.
pub fn produce_request(topic: &str, partition: i32, batch: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(batch.len() + 64);
    body.extend((-1_i16).to_be_bytes());
    body.extend((-1_i16).to_be_bytes());
    body.extend(30_000_i32.to_be_bytes());
    put_partition(&mut body, topic, partition);
    body.extend((batch.len() as i32).to_be_bytes());
    body.extend(batch);
    frame(PRODUCE.0, PRODUCE.1, 0, &body)
}

/// Changes the acks of a request of [`produce_request`].
pub fn with_acks_1(mut request: Vec<u8>) -> Vec<u8> {
    let at = frame(PRODUCE.0, PRODUCE.1, 0, &[]).len() + 2;
    request[at..at + 2].copy_from_slice(&1_i16.to_be_bytes());
    request
}

/// A produce request with acks=all and the same batch for each of the first partitions.
pub fn produce_to_all(topic: &str, partitions: i32, batch: &[u8]) -> Vec<u8> {
    let mut body = [-1_i16, -1].map(i16::to_be_bytes).concat();
    body.extend([30_000_i32, 1].map(i32::to_be_bytes).concat());
    body.extend((topic.len() as i16).to_be_bytes());
    body.extend(topic.as_bytes());
    body.extend(partitions.to_be_bytes());
    for partition in 0..partitions {
        body.extend(partition.to_be_bytes());
        body.extend((batch.len() as i32).to_be_bytes());
        body.extend(batch);
    }
    frame(PRODUCE.0, PRODUCE.1, 0, &body)
}

fn put_partition(body: &mut Vec<u8>, topic: &str, partition: i32) {
    body.extend(1_i32.to_be_bytes());
    body.extend((topic.len() as i16).to_be_bytes());
    body.extend(topic.as_bytes());
    body.extend(1_i32.to_be_bytes());
    body.extend(partition.to_be_bytes());
}

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// A connection. All answers are read into the same buffer.
pub struct Connection {
    stream: Box<dyn Stream>,
    answer: Vec<u8>,
}

impl Connection {
    /// # Panics
    /// If the broker does not do what it should; the same holds for all functions here.
    pub fn open(address: SocketAddr) -> Connection {
        let stream = TcpStream::connect(address).expect("the broker accepts connections");
        stream.set_nodelay(true).expect("a socket option");
        stream
            .set_read_timeout(Some(ANSWER_TIME_MAX))
            .expect("a socket option");
        Connection {
            stream: Box::new(stream),
            answer: Vec::new(),
        }
    }

    /// Goes on with TLS.
    pub fn secured(self, config: Arc<ClientConfig>) -> Connection {
        let tls = ClientConnection::new(config, "localhost".try_into().expect("a name"));
        Connection {
            stream: Box::new(StreamOwned::new(tls.expect("TLS begins"), self.stream)),
            answer: self.answer,
        }
    }

    /// Logs in with PLAIN.
    pub fn logged_in(mut self, user: &str, password: &str) -> Connection {
        let message = format!("\0{user}\0{password}");
        let message = [&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat();
        for request in [frame(17, 1, 0, b"\0\x05PLAIN"), frame(36, 0, 0, &message)] {
            self.stream.write_all(&request).expect("a request is sent");
            assert_eq!(self.read_answer()[4..6], [0, 0], "the login failed");
        }
        self
    }

    fn read_answer(&mut self) -> &[u8] {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).expect("an answer");
        let length = u32::from_be_bytes(length) as usize;
        if self.answer.len() < length {
            self.answer.resize(length, 0);
        }
        let answer = &mut self.answer[..length];
        self.stream.read_exact(answer).expect("a whole answer");
        answer
    }

    /// Sends `requests`, which are produce requests for `topic`, with `in_flight` of them at a
    /// time, and checks every answer.
    pub fn produce<'a>(
        &mut self,
        topic: &str,
        requests: impl IntoIterator<Item = &'a [u8]>,
        in_flight: usize,
    ) {
        let mut waiting = 0;
        for request in requests {
            if waiting == in_flight {
                self.check_produced(topic);
                waiting -= 1;
            }
            self.stream.write_all(request).expect("a request is taken");
            waiting += 1;
        }
        for _ in 0..waiting {
            self.check_produced(topic);
        }
    }

    fn check_produced(&mut self, topic: &str) {
        let at = 4 + 4 + 2 + topic.len() + 4;
        // Each partition has index, error, offset, append time and log start.
        for partition in self.read_answer()[at..].as_chunks::<{ 4 + 2 + 3 * 8 }>().0 {
            assert_eq!(i16_at(partition, 4), 0, "a produce request failed");
        }
    }

    /// Reads a partition from `offset` until `end`, and returns the number of bytes in the batches
    /// that came.
    pub fn fetch(&mut self, topic: &str, partition: i32, mut offset: i64, end: i64) -> u64 {
        let mut bytes = 0;
        while offset < end {
            let (error, records) = self.fetch_once(topic, partition, offset, FETCH_WAIT_MAX_MS);
            assert_eq!(error, 0, "a fetch request failed");
            bytes += records.len() as u64;
            offset = offset_after(records).unwrap_or(offset);
        }
        bytes
    }

    /// Fetches once from several partitions, each at its offset, and advances these offsets.
    pub fn follow(&mut self, topic: &str, positions: &mut [(i32, i64)]) {
        let mut body = [-1, FETCH_WAIT_MAX_MS, 1, 50 << 20]
            .map(i32::to_be_bytes)
            .concat();
        body.push(0);
        body.extend(1_i32.to_be_bytes());
        body.extend((topic.len() as i16).to_be_bytes());
        body.extend(topic.as_bytes());
        body.extend((positions.len() as i32).to_be_bytes());
        for (partition, offset) in &*positions {
            body.extend(partition.to_be_bytes());
            body.extend(offset.to_be_bytes());
            body.extend(FETCH_BYTES_MAX.to_be_bytes());
        }
        let mut rest = &self.request(FETCH, &body)[4 + 4 + 4 + 2 + topic.len() + 4..];
        for (partition, offset) in positions {
            // Index, error, high watermark, last stable offset, no aborted transactions, records.
            assert_eq!(
                (i32_at(rest, 0), i16_at(rest, 4)),
                (*partition, 0),
                "a fetch failed"
            );
            let (records, later) = rest[30..].split_at(i32_at(rest, 26).max(0) as usize);
            (*offset, rest) = (offset_after(records).unwrap_or(*offset), later);
        }
    }

    /// Whether the broker serves this partition already. The leader of a new topic may be known
    /// before it begins to serve.
    pub fn serves(&mut self, topic: &str, partition: i32) -> bool {
        self.fetch_once(topic, partition, 0, 0).0 == 0
    }

    /// The batches of one fetch from `offset`, which waits briefly for new records.
    pub fn fetch_batches(&mut self, topic: &str, partition: i32, offset: i64) -> Bytes {
        let (error, records) = self.fetch_once(topic, partition, offset, FETCH_WAIT_MAX_MS);
        assert_eq!(error, 0, "a fetch request failed");
        Bytes::copy_from_slice(records)
    }

    /// The high watermark, or `None` if the broker does not serve the partition.
    pub fn end_offset(&mut self, topic: &str, partition: i32) -> Option<i64> {
        self.offset_at(topic, partition, -1)
    }

    /// The same for any timestamp of ListOffsets.
    pub fn offset_at(&mut self, topic: &str, partition: i32, timestamp: i64) -> Option<i64> {
        let mut body = (-1_i32).to_be_bytes().to_vec();
        put_partition(&mut body, topic, partition);
        body.extend(timestamp.to_be_bytes());
        let answer = self.request(LIST_OFFSETS, &body);
        // The response ends with error, timestamp and offset.
        let at = answer.len() - (2 + 8 + 8);
        (i16_at(answer, at) == 0).then(|| i64_at(answer, at + 2 + 8))
    }

    /// An id for an idempotent producer, with epoch 0, or `None` if the broker has none yet.
    pub fn new_producer_id(&mut self) -> Option<i64> {
        // The length of the transactional id and the timeout are both -1.
        let answer = self.request(INIT_PRODUCER_ID, &[0xff; 2 + 4]);
        // Before the error: correlation, throttle time.
        (i16_at(answer, 8) == 0).then(|| i64_at(answer, 10))
    }

    fn request(&mut self, (key, version): (i16, i16), body: &[u8]) -> &[u8] {
        let request = frame(key, version, 0, body);
        self.stream.write_all(&request).expect("a request is taken");
        self.read_answer()
    }

    fn fetch_once(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        wait_max_ms: i32,
    ) -> (i16, &[u8]) {
        let mut body = Vec::with_capacity(64);
        body.extend((-1_i32).to_be_bytes());
        body.extend(wait_max_ms.to_be_bytes());
        body.extend(1_i32.to_be_bytes());
        body.extend(FETCH_BYTES_MAX.to_be_bytes());
        body.push(0);
        put_partition(&mut body, topic, partition);
        body.extend(offset.to_be_bytes());
        body.extend(FETCH_BYTES_MAX.to_be_bytes());
        let answer = self.request(FETCH, &body);
        // Before the error: correlation, throttle time, topics, name, partitions, index. After it:
        // high watermark, last stable offset.
        let at = 4 + 4 + 4 + 2 + topic.len() + 4 + 4;
        // There are no aborted transactions, so their count is 0 or -1.
        (i16_at(answer, at), &answer[at + 2 + 8 + 8 + 4 + 4..])
    }
}

/// The offset after the last whole batch. A batch has its base offset at 0, its length at 8 and its
/// last offset delta at 23.
fn offset_after(mut records: &[u8]) -> Option<i64> {
    let mut next = None;
    while records.len() >= 61 {
        let size = 12 + i32_at(records, 8) as usize;
        if size > records.len() {
            break;
        }
        next = Some(i64_at(records, 0) + i64::from(i32_at(records, 23)) + 1);
        records = &records[size..];
    }
    next
}

/// Times of `count` produce requests with one in flight, sorted. The first `warm_up` requests do
/// not count.
pub fn latencies(
    address: SocketAddr,
    topic: &str,
    request: &[u8],
    warm_up: usize,
    count: usize,
) -> Vec<Duration> {
    let mut connection = Connection::open(address);
    connection.produce(topic, (0..warm_up).map(|_| request), 1);
    let mut times: Vec<Duration> = (0..count)
        .map(|_| {
            let start = Instant::now();
            connection.produce(topic, [request], 1);
            start.elapsed()
        })
        .collect();
    times.sort();
    times
}

fn i16_at(bytes: &[u8], at: usize) -> i16 {
    i16::from_be_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn i32_at(bytes: &[u8], at: usize) -> i32 {
    i32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn i64_at(bytes: &[u8], at: usize) -> i64 {
    i64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
