//! The newest records of a topic.

use std::sync::Arc;

use streamgauge_node::services::Broker;
use streamgauge_node::services::tail::Tail;

use super::partial::{Silent, gather, missing_for, partial};
use super::{Answer, Problem, Question, Scope, schemas, topics};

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
    let known = broker.shown_schemas.for_topics([name]);
    let tail = (broker.tails)
        .find(topic.topic_id, &partitions, text, known, &*broker.schemas)
        .await;
    let mut tail = tail.map_err(Problem::unavailable)?;
    schemas::show_as_json(broker, name, &mut tail.records).await;
    let are_all_here = i32::try_from(partitions.len()) == Ok(topic.partition_count());
    if question.scope == Scope::Broker || are_all_here {
        return partial(&tail, &Silent::new());
    }
    let (others, silent) = gather::<Tail>(broker, question).await;
    others.into_iter().for_each(|other| tail.add(other));
    partial(&tail, &missing_for(broker, name, &silent))
}
