//! Finds the alert topics of the cluster, and reads the names of their rules.

use std::sync::Arc;

use streamgauge_catalog::version::{Offsets, Versions};
use streamgauge_cluster::cluster::create_topics::declaration_of;
use streamgauge_cluster::cluster::job_start::upstream_of_rules;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;
use uuid::Uuid;

/// A topic whose records are alert state changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertTopic {
    pub name: String,
    pub topic_id: Uuid,
    pub partitions: i32,
    /// The alert names of the rules in its declaration.
    pub rules: Vec<String>,
}

/// Returns the existing alert topics: those with rules, `LINK_ALERTS_TOPIC`, and `others`.
pub fn alert_topics(node: &Arc<Node>, others: &[String]) -> Vec<AlertTopic> {
    node.controller.read(|image| {
        let mut all = Vec::from_iter(with_rules(image).map(|(topic, _)| topic));
        for name in others.iter().map(String::as_str).chain([LINK_ALERTS_TOPIC]) {
            let topic = image
                .topic(name)
                .filter(|_| all.iter().all(|it| it.name != name));
            all.extend(topic.map(|topic| AlertTopic::of(topic, Vec::new())));
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    })
}

/// Returns the versions of a topic's job and of its upstream jobs.
pub(crate) fn versions(image: &Image, topic: &str) -> Vec<Arc<Versions>> {
    let find = |name: &str| declaration_of(image, name);
    let rules = image.topic(topic).and_then(|it| it.configs.job());
    let upstream = rules.iter().flat_map(|it| upstream_of_rules(it, &find));
    let topics = upstream.chain([topic.to_owned()]);
    Vec::from_iter(
        topics.filter_map(|name| image.versions_of(image.topic(&name)?.topic_id).cloned()),
    )
}

/// Returns the cutoff of an alert topic's last backfill, before which incidents are historical.
pub(crate) fn history_to_ms(image: &Image, topic: &str) -> Option<i64> {
    let versions = versions(image, topic);
    let all = versions.iter().flat_map(|it| it.all());
    all.filter_map(|version| version.history_to_ms()).max()
}

/// Returns the event time up to which an alert topic's rules see rows again because of a reset.
pub(crate) fn repeated_to_ms(image: &Image, topic: &str) -> Option<i64> {
    let versions = versions(image, topic);
    let resets = versions.iter().filter(|it| it.has_recomputed);
    (resets.flat_map(|it| it.all()))
        .filter_map(|version| version.past_to_ms())
        .max()
}

/// Returns the event time from which results had not been written yet at [`history_to_ms`], or
/// `None` unless it is earlier than that cutoff.
pub(crate) fn unwritten_from_ms(image: &Image, topic: &str) -> Option<i64> {
    let versions = versions(image, topic);
    let all = versions.iter().flat_map(|it| it.all());
    let past_to_ms = all.filter_map(|version| version.past_to_ms()).max()?;
    (Some(past_to_ms) < history_to_ms(image, topic)).then_some(past_to_ms.saturating_add(1))
}

/// Returns the end offsets that the source partitions had at [`history_to_ms`].
pub(crate) fn history_ends(image: &Image, topic: &str) -> Option<Offsets> {
    let versions = versions(image, topic);
    let all = versions.iter().flat_map(|it| it.all());
    all.max_by_key(|it| it.history_to_ms())?
        .history_ends
        .clone()
}

/// The topics that declare alert rules, each with its declaration.
pub(crate) fn with_rules(image: &Image) -> impl Iterator<Item = (AlertTopic, Arc<Declaration>)> {
    let jobs = image.jobs().filter(|(_, job)| !job.rules.is_empty());
    jobs.filter_map(|(topic_id, job)| {
        let rules = job.rules.iter().map(|rule| rule.alert.text.clone());
        let topic = AlertTopic::of(image.topic_by_id(topic_id)?, rules.collect());
        Some((topic, Arc::clone(job)))
    })
}

impl AlertTopic {
    fn of(topic: &Topic, rules: Vec<String>) -> AlertTopic {
        AlertTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            rules,
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_cluster::controller::record::MetadataRecord;
    use streamgauge_config::AGGREGATION;

    use super::*;

    #[test]
    fn only_declarations_with_rules_make_alerts() {
        let rules = |text: &str| {
            let mut image = Image::default();
            image.apply(MetadataRecord::Topic {
                name: "a".to_owned(),
                topic_id: Uuid::nil(),
                partitions: vec![vec![1]],
                witnesses: Vec::new(),
                configs: [(AGGREGATION.to_owned(), text.to_owned())].into(),
            });
            with_rules(&image).next().map(|(topic, _)| topic.rules)
        };
        let alerts = "topic: a\nfrom: { topic: b }\nrules:\n  - alert: Low\n    expr: n < 1\n";
        assert_eq!(rules(alerts), Some(vec!["Low".to_owned()]));
        for other in ["topic: a\nfrom: { topic: rules }\n", "", "rules: 5"] {
            assert_eq!(rules(other), None, "{other}");
        }
    }
}
