//! Kafka's Java clients, through `Driver.java`. A record is the JSON form of its `Entry`.

use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Range;
use std::path::Path;
use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};
use streamgauge_tests::broker::free_port;
use streamgauge_tests::fetch::java;
use streamgauge_tests::process::spawn_logged;

use crate::wait::{TIME_MAX, retry};

/// The JVM. It is killed when dropped.
pub struct Driver {
    child: Child,
    port: u16,
}

impl Driver {
    pub fn start(log: &Path) -> Driver {
        let port = free_port();
        let mut command = java().expect("Java is installed");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/links/Driver.java"));
        command.arg(port.to_string());
        let child = spawn_logged(command, log);
        Driver { child, port }
    }

    pub fn client(&self, bootstrap: &str) -> Client {
        Client {
            port: self.port,
            bootstrap: bootstrap.to_owned(),
            id: 0,
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Access to one cluster.
#[derive(Clone)]
pub struct Client {
    pub bootstrap: String,
    port: u16,
    /// The producer or group member that the calls are for, or 0.
    id: u32,
}

impl Client {
    /// The error is the Java exception.
    pub fn try_call(&self, call: &str, mut request: Value) -> Result<Value, String> {
        request["call"] = json!(call);
        request["bootstrap"] = json!(self.bootstrap);
        request["id"] = json!(self.id);
        let address = (Ipv4Addr::LOCALHOST, self.port);
        let mut stream = TcpStream::connect(address).map_err(|error| format!("driver: {error}"))?;
        stream.set_read_timeout(Some(2 * TIME_MAX)).unwrap();
        stream.write_all(format!("{request}\n").as_bytes()).unwrap();
        let mut response: Value = serde_json::from_reader(BufReader::new(stream)).expect(call);
        match response["error"].as_str() {
            Some(error) => Err(error.to_owned()),
            None => Ok(response["result"].take()),
        }
    }

    #[track_caller]
    pub fn call(&self, call: &str, request: Value) -> Value {
        self.try_call(call, request).expect(call)
    }

    /// `replicas` has the brokers of each partition. Waits until the leaders serve them.
    pub fn create_topic(&self, topic: &str, replicas: &[&[i32]], configs: Value) {
        let request = json!({ "topic": topic, "replicas": replicas, "configs": configs });
        self.call("create_topic", request);
        for partition in 0..replicas.len() {
            self.end_offset(topic, partition);
        }
    }

    /// The high watermark. Waits for the partition to exist.
    #[track_caller]
    pub fn end_offset(&self, topic: &str, partition: usize) -> i64 {
        let request = json!({ "topic": topic, "partition": partition });
        let offset = retry(|| self.try_call("end_offset", request.clone()));
        offset.as_i64().expect("an offset")
    }

    /// All committed records, by partition and offset. A missing topic has none.
    #[track_caller]
    pub fn read(&self, topic: &str) -> Vec<Value> {
        serde_json::from_value(self.call("read", json!({ "topic": topic }))).expect("records")
    }

    /// The values of [`Client::read`], parsed as JSON.
    #[track_caller]
    pub fn read_json(&self, topic: &str) -> Vec<Value> {
        let parse = |record: &Value| serde_json::from_str(record["value"].as_str()?).ok();
        let values: Option<_> = self.read(topic).iter().map(parse).collect();
        values.expect("the values are JSON")
    }

    /// Writes one batch to each of the records' partitions.
    #[track_caller]
    pub fn write(&self, topic: &str, records: &[Value]) {
        self.producer(json!({})).send(topic, records).expect(topic);
    }

    pub fn producer(&self, configs: Value) -> Producer {
        Producer(self.open("open_producer", json!({ "configs": configs })))
    }

    pub fn join(&self, group: &str, topic: &str) -> Member {
        let configs = json!({ "group.id": group, "max.poll.records": 1 });
        Member(self.open("join", json!({ "topic": topic, "configs": configs })))
    }

    fn open(&self, call: &str, request: Value) -> Client {
        static NEXT_ID: AtomicU32 = AtomicU32::new(1);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let client = Client { id, ..self.clone() };
        client.call(call, request);
        client
    }
}

pub struct Producer(Client);

impl Producer {
    pub fn send(&self, topic: &str, records: &[Value]) -> Result<(), String> {
        let request = json!({ "topic": topic, "records": records });
        self.0.try_call("send", request).map(drop)
    }

    /// Sends the records in a new transaction, and leaves it open.
    pub fn begin(&self, topic: &str, records: &[Value]) -> Result<(), String> {
        self.0.try_call("begin", json!({}))?;
        self.send(topic, records)
    }

    pub fn commit(&self) -> Result<(), String> {
        self.0.try_call("commit", json!({})).map(drop)
    }

    pub fn abort(&self) -> Result<(), String> {
        self.0.try_call("abort", json!({})).map(drop)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let _ = self.0.try_call("close_producer", json!({}));
    }
}

/// A member of a consumer group. It leaves when dropped.
pub struct Member(Client);

impl Member {
    /// Consumes exactly `count` records, and commits their offsets.
    #[track_caller]
    pub fn take(&self, count: usize) -> Vec<Value> {
        serde_json::from_value(self.0.call("take", json!({ "count": count }))).expect("records")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.0.try_call("leave", json!({}));
    }
}

/// A record for each number, with a key of its own and a header.
pub fn numbered(partition: usize, numbers: Range<i64>) -> Vec<Value> {
    let record = |number: i64| {
        json!({
            "partition": partition, "key": format!("key-{number}"),
            "value": format!("value-{number}"), "headers": [["number", number.to_string()]],
        })
    };
    numbers.map(record).collect()
}

/// A record with a JSON value.
pub fn event(partition: usize, value: Value) -> Value {
    json!({ "partition": partition, "value": value.to_string() })
}
