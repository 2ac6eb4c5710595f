//! Reads a single record by its partition and offset.

use std::sync::Arc;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde::{Serialize, Serializer};
use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_node::services::{Broker, records};
use streamgauge_protocol::batch::RecordRef;

use super::{Answer, ApiRequest, Problem, json, topics};

#[derive(Serialize)]
struct WholeRecord<'r> {
    key: Option<Base64<'r>>,
    value: Option<Base64<'r>>,
}

/// Bytes that are Base64-encoded during serialisation, so that only the response takes memory.
struct Base64<'b>(&'b [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &BASE64_STANDARD))
    }
}

/// `GET /api/topics/TOPIC/record?partition=&offset=`: the full key and value, in Base64.
pub(super) async fn whole(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    let write = |record: &RecordRef<'_>| {
        json(&WholeRecord {
            key: record.key.map(Base64),
            value: record.value.map(Base64),
        })
    };
    read(broker, request, topic, write).await?
}

/// Reads the record at the parameters `partition` and `offset`, and passes it to `look` on a
/// blocking thread.
pub(super) async fn read<T: Send + 'static>(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    topic: &str,
    look: impl FnOnce(&RecordRef<'_>) -> T + Send + 'static,
) -> Result<T, Problem> {
    let topic = topics::find(broker, topic)?;
    let partition = request
        .number("partition")?
        .and_then(|number| number.try_into().ok());
    let partition = partition.filter(|index| (0..topic.partition_count()).contains(index));
    let (Some(partition), Some(offset)) = (partition, request.number("offset")?) else {
        return Err(Problem::bad_request(
            "partition and offset must name a record",
        ));
    };
    let reader = BrokerCluster::new(Arc::clone(&broker.node)).reader(topic.topic_id, partition);
    let chunk = reader.read(offset, 1).await;
    let chunk = chunk.map_err(|error| Problem::unavailable(error.to_string()))?;
    // Use a blocking thread, because the batch may have to be decompressed.
    let found = tokio::task::spawn_blocking(move || {
        let offsets = offset..offset.saturating_add(1);
        let batch = match records::pieces(&chunk.slices, &offsets).next()? {
            Ok(batch) => batch,
            Err(error) => return Some(Err(Problem::unavailable(error.to_string()))),
        };
        let record = records::within(&batch, &offsets).next()?;
        Some(Ok(look(&record)))
    });
    let found = found.await.ok().flatten().transpose()?;
    found.ok_or_else(|| Problem::not_found(format!("no committed record has offset {offset}")))
}
