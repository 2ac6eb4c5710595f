//! Finds the new topics that the patterns of a job match. The controller adds them to the job's
//! bindings, and the supervisor then restarts the job with its state.

use streamgauge_catalog::binding::{discover, has_patterns, unmatched_pattern, unread_topics};
use streamgauge_catalog::catalogue::Definition;
use streamgauge_catalog::version::{Step, Version};

use super::prepare::present_and_next;
use crate::partitions::cluster::{DerivedTopic, JobCluster};

/// Reports the topics that a version can add. Topics that the job's owner may not read are skipped,
/// so that creating one does not stop the job.
pub async fn report_new_topics(
    cluster: &dyn JobCluster,
    topic: &DerivedTopic,
    version: &Version,
) -> Result<(), String> {
    let text = &version.declaration;
    // Do not add topics during a handover, since its cut has no offsets for them.
    let is_next = matches!(topic.versions.all(), [earlier @ .., newest]
        if newest == version && (earlier.is_empty() || unmatched_pattern(text).is_some()));
    if !is_next || !has_patterns(text) {
        return Ok(());
    }
    let definition = Definition::of(text);
    let job = definition.declaration().map_err(|it| it.to_string())?;
    let find = |source: &str| {
        let [_, next] = present_and_next(cluster, source);
        next
    };
    let all = cluster.topics_with_prefix("");
    let unread = unread_topics(job, all.iter().map(|(name, _)| name.as_str()), &find);
    let mut topics = Vec::from_iter(unread);
    topics.retain(|source| cluster.may_read(topic.topic_id, source));
    if topics.is_empty() || discover(job, &topics, &find)? == *text {
        return Ok(());
    }
    let step = Step::Discover(topics);
    cluster.step(topic.topic_id, version, step).await
}
