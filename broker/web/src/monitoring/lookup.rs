//! Looks up records by key, for a query over upserts whose WHERE clause specifies the keys.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use streamgauge_node::services::Broker;
use streamgauge_results::filter::GroupFilter;

use super::{Answer, ApiRequest, Problem};

/// `GET /api/topics/TOPIC/lookup?windows=&column.NAME=`: returns each partition's offsets and the
/// batches from [`streamgauge_results::Results::records_by_key`], or null if the query must scan.
/// Columns that are not in the key are ignored.
pub(super) async fn find(
    broker: &Broker,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    let topic = broker.results.topic(name)?;
    if request.parameter("windows") == Some("true") && topic.is_table() {
        return super::json(&Value::Null);
    }
    let values = request.parameters.iter().filter_map(|(name, value)| {
        let name = name.strip_prefix("column.")?;
        let at = topic.key_columns.iter().position(|it| it == name)?;
        Some((at, value.clone()))
    });
    let filter = GroupFilter {
        values: values.collect(),
        part: None,
    };
    let found = broker.results.records_by_key(&topic, &filter).await?;
    super::json(&found.map(|partitions| {
        let partitions = partitions.into_iter().map(|it| {
            json!({ "offsets": it.offsets, "batches": BASE64_STANDARD.encode(it.batches.concat()) })
        });
        json!({
            "is_json": topic.plan.avro.is_none(),
            "incomplete": broker.results.incomplete(name),
            "partitions": Value::from_iter(partitions),
        })
    }))
}
