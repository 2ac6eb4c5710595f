//! Appends the dead letters of share groups, in the same way as the records of HTTP clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_ingest::Batch;
use streamgauge_process::blocking;
use streamgauge_process::clock;
use streamgauge_protocol::batch::validate::validate_waiting;
use streamgauge_protocol::memory::Wait;
use streamgauge_replica::shard::event::Held;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_share::{DeadLetterProducer, Unwritten};
use tokio::time::Instant;

use super::produce::{Producer, validation_rules};

const PRODUCE_TIMEOUT: Duration = Duration::from_secs(10);

struct DeadLetters {
    node: Arc<Node>,
    producer: Producer,
}

pub fn producer(node: Arc<Node>) -> Box<dyn DeadLetterProducer> {
    let producer = Producer::default();
    Box::new(DeadLetters { node, producer })
}

impl DeadLetterProducer for DeadLetters {
    fn produce<'a>(
        &'a self,
        topic: &'a TopicHandle,
        index: i32,
        batch: Bytes,
    ) -> BoxFuture<'a, Result<(), Unwritten>> {
        Box::pin(async move {
            // `batch` owns a working memory reservation. Hold it even if a compressed copy is
            // written.
            let memory: Held = Arc::new(batch.clone());
            let batches = [validated(topic, batch).await?];
            let (node, deadline) = (&self.node, Instant::now() + PRODUCE_TIMEOUT);
            let producing =
                (self.producer).produce(node, topic, index, &batches, deadline, &memory);
            producing.await.map(drop).map_err(Unwritten::Retriable)
        })
    }
}

async fn validated(topic: &TopicHandle, batch: Bytes) -> Result<Batch, Unwritten> {
    let mut rules = validation_rules(&topic.config(), i16::MAX);
    // Skip the timestamp checks, since the broker itself set the timestamps.
    (rules.timestamp_before_max_ms, rules.timestamp_after_max_ms) = (i64::MAX, i64::MAX);
    let now_ms = clock::now_ms();
    match blocking::run(move || validate_waiting(&batch, &rules, now_ms, Wait::Never)).await {
        Ok(Ok(Ok(valid))) => Ok(Batch {
            records: valid.header.records_count,
            bytes: valid.batch,
        }),
        Ok(Ok(Err(invalid))) => Err(Unwritten::Refused(invalid.to_string())),
        Ok(Err(shortage)) => Err(Unwritten::Retriable(shortage.to_string())),
        Err(panic) => Err(Unwritten::Retriable(panic.to_string())),
    }
}
