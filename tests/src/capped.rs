//! A broker with 500 MiB of memory, and batches that decompress to a good part of that.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Resource, Rlimit, setrlimit};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::produce_response::PartitionProduceResponse;

use crate::broker::{Broker, Peer, streamgauge};
use crate::requests;
use crate::wire::Wire;

/// As `ulimit -d 512000`.
const DATA_BYTES_MAX: u64 = 500 << 20;
/// The timestamp of the first record of [`large_batch`]. The others follow a millisecond apart.
pub const FIRST_MS: i64 = 1_700_000_000_000;

/// Starts a broker in `directory`. It has the same limit after a restart.
pub fn start(directory: PathBuf, settings: &[&str]) -> Broker {
    let program = || {
        let limit = Rlimit {
            current: Some(DATA_BYTES_MAX),
            maximum: Some(DATA_BYTES_MAX),
        };
        let mut command = streamgauge();
        // SAFETY: `setrlimit` is one system call, which allocates nothing and takes no lock.
        unsafe { command.pre_exec(move || Ok(setrlimit(Resource::Data, limit)?)) };
        command
    };
    let common = [
        "http.listeners=127.0.0.1:0",
        "num.network.threads=8",
        "streamgauge.shards=2",
        "log.retention.ms=-1",
    ];
    let settings = common.iter().chain(settings).map(|&it| it.to_owned());
    Broker::start_in(
        directory,
        Peer::Streamgauge,
        Box::new(program),
        settings.collect(),
    )
}

/// Records with the key `id` modulo 10, and the value `{"id":0,"pad":"xx…"}`.
pub fn large_batch(codec: Compression, records: i64, pad_bytes: usize) -> Bytes {
    let (mut batch, pad) = (
        BatchBuilder::new().compression(codec),
        "x".repeat(pad_bytes),
    );
    for id in 0..records {
        let (key, value) = (
            (id % 10).to_string(),
            format!(r#"{{"id":{id},"pad":"{pad}"}}"#),
        );
        batch.push(
            FIRST_MS + id,
            Some(key.as_bytes()),
            Some(value.as_bytes()),
            &[],
        );
    }
    batch.build().expect("the batch can be built")
}

/// Produces a batch to partition 0, on a connection of its own.
pub fn produce(broker: &Broker, topic: &str, batch: &Bytes) -> PartitionProduceResponse {
    let mut wire = Wire::connect_for(broker.address(), Duration::from_secs(300));
    let request = requests::produce(topic, 0, batch.clone()).with_timeout_ms(300_000);
    let response = wire.ask(9, &request).expect("the broker answers");
    response.responses[0].partition_responses[0].clone()
}
