//! Looks up the schema whose id is embedded in a record.

use std::sync::Arc;

use streamgauge_formats::decode::split_schema_id;
use streamgauge_jobs::schemas;
use streamgauge_node::services::Broker;

use super::{Answer, ApiRequest, Problem, json, record};

/// `GET /api/topics/TOPIC/schema?partition=&offset=`: the schema of a record's value, or null; with
/// `part=key`, the schema of its key. The request names a record instead of a schema id, so
/// permission to read the topic is enough.
pub(super) async fn of_record(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    let is_of_key = request.parameter("part") == Some("key");
    let subject = format!("{topic}-{}", if is_of_key { "key" } else { "value" });
    let id = record::read(broker, request, topic, move |record| {
        let part = if is_of_key { record.key } else { record.value };
        split_schema_id(part.unwrap_or_default()).map(|(id, _)| id)
    });
    let Ok(id) = id.await? else {
        return json(&());
    };
    let found = schemas::find(&*broker.schemas, id, std::slice::from_ref(&subject)).await;
    json(&found.map_err(Problem::unavailable)?)
}
