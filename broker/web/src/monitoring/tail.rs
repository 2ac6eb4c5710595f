//! The newest records of a topic.

use std::sync::Arc;

use streamgauge_node::services::Broker;
use streamgauge_node::services::tail::Tail;

use super::{Answer, Problem, Question, Scope, ask_others, json, schemas, topics};

/// `GET /api/topics/TOPIC/tail?filter=`: the newest records that contain a text, if one is given. A
/// search for a rare text reaches further back each time it is asked for.
pub(super) async fn find(
    broker: &Arc<Broker>,
    question: &Question,
    name: &str,
) -> Result<Answer, Problem> {
    let topic = topics::find(broker, name)?;
    let mut partitions = topic.handles();
    partitions.retain(|partition| partition.view().is_serving());
    let text = question.parameter("filter").unwrap_or_default();
    let tail = broker.tails.find(topic.topic_id, &partitions, text).await;
    let mut tail = tail.map_err(Problem::unavailable)?;
    schemas::show_as_json(broker, name, &mut tail.records).await;
    let are_all_here = i32::try_from(partitions.len()) == Ok(topic.partition_count());
    if question.scope == Scope::Cluster && !are_all_here {
        let (answers, _) = ask_others(broker, question).await;
        for (_, answer) in answers
            .iter()
            .filter(|(_, answer)| answer.status.is_success())
        {
            tail.add(serde_json::from_slice::<Tail>(&answer.body).unwrap_or_default());
        }
    }
    json(&tail)
}
