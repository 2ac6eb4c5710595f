//! Makes records with a schema id readable for people.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_engine::decode::{DecodeError, split_schema_id};
use streamgauge_jobs::schemas;
use streamgauge_node::services::Broker;
use streamgauge_node::services::records::ShownRecord;

use super::{Answer, Problem, Question, json, record};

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
    let id = record::read(broker, question, topic, move |record| {
        let part = if is_of_key { record.key } else { record.value };
        split_schema_id(part.unwrap_or_default()).map(|(id, _)| id)
    });
    let Ok(id) = id.await? else {
        return json(&());
    };
    let found = schemas::find(&*broker.schemas, id, std::slice::from_ref(&subject)).await;
    json(&found.map_err(Problem::unavailable)?)
}
