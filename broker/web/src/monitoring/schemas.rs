//! Makes records with a schema id readable for people.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_engine::decode::{DecodeError, split_schema_id};
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::{BrokerCluster, schemas};
use streamgauge_node::services::Broker;
use streamgauge_node::services::records::{self, ShownRecord};

use super::{Answer, Problem, Question, json, topics};

/// The registry has so long for all records of an answer. Other brokers wait twice as long.
const PATIENCE: Duration = Duration::from_secs(1);
/// The most schemas that one answer asks for. Any bytes may look like an id.
const LOOKUPS_MAX: usize = 8;

/// Replaces values by their JSON. A value whose schema is not at hand stays as it is.
pub(super) async fn show_as_json(broker: &Broker, topic: &str, records: &mut Vec<ShownRecord>) {
    let ids = records.iter().filter_map(ShownRecord::schema_id);
    let ids: indexmap::IndexSet<i32> = ids.collect();
    if ids.is_empty() {
        return;
    }
    let known = broker.shown_schemas.for_topics([topic]);
    let is_missing = |id: &i32| {
        matches!(
            known.get(*id),
            Err(DecodeError::NeedsSchema { .. } | DecodeError::UnknownSchema)
        )
    };
    let missing = ids.into_iter().filter(is_missing).take(LOOKUPS_MAX);
    let fetches: Vec<_> = missing
        .map(|id| schemas::fetch(&*broker.schemas, id, &known))
        .collect();
    drop(tokio::time::timeout(PATIENCE, futures_util::future::join_all(fetches)).await);
    let mut shown = records.clone();
    let decoding = tokio::task::spawn_blocking(move || {
        shown.iter_mut().for_each(|record| record.decode(&known));
        shown
    });
    if let Ok(shown) = decoding.await {
        *records = shown;
    }
}

/// `GET /api/topics/TOPIC/schema?partition=&offset=`: the schema that a record's value names, or
/// null; with `part=key`, that of its key. The question names a record instead of an id, so the right
/// to read the topic is enough.
pub(super) async fn of_record(
    broker: &Arc<Broker>,
    question: &Question,
    topic: &str,
) -> Result<Answer, Problem> {
    let is_of_key = question.parameter("part") == Some("key");
    let subject = format!("{topic}-{}", if is_of_key { "key" } else { "value" });
    let topic = topics::find(broker, topic)?;
    let partition = question
        .number("partition")?
        .and_then(|number| number.try_into().ok());
    let partition = partition.filter(|index| (0..topic.partition_count()).contains(index));
    let (Some(partition), Some(offset)) = (partition, question.number("offset")?) else {
        return Err(Problem::bad_request(
            "partition and offset must name a record",
        ));
    };
    let reader = BrokerCluster::new(Arc::clone(&broker.node)).reader(topic.topic_id, partition);
    let chunk = reader.read(offset, 1).await;
    let chunk = chunk.map_err(|error| Problem::unavailable(error.to_string()))?;
    // The batch may have to be decompressed.
    let found = tokio::task::spawn_blocking(move || {
        let offsets = offset..offset.saturating_add(1);
        let batch = match records::pieces(&chunk.slices, &offsets).next()? {
            Ok(batch) => batch,
            Err(error) => return Some(Err(Problem::unavailable(error.to_string()))),
        };
        let record = records::within(&batch, &offsets).next()?;
        let part = if is_of_key { record.key } else { record.value };
        Some(Ok(
            split_schema_id(part.unwrap_or_default()).map(|(id, _)| id)
        ))
    });
    match found.await.ok().flatten().transpose()? {
        Some(Ok(id)) => {
            let subjects = std::slice::from_ref(&subject);
            let found = schemas::find(&*broker.schemas, id, subjects).await;
            json(&found.map_err(Problem::unavailable)?)
        }
        Some(Err(_)) => json(&()),
        None => Err(Problem::not_found(format!(
            "no committed record has offset {offset}"
        ))),
    }
}
