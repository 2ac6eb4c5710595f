//! Finds the alert topics of the cluster, and reads the names of their rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_config::AGGREGATION;
use streamgauge_engine::declaration::yaml::{self, Kind, Node as Yaml};
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;
use uuid::Uuid;

/// A topic whose records are changes of alerts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertTopic {
    pub name: String,
    pub topic_id: Uuid,
    pub partitions: i32,
    /// The alerts that its declaration names.
    pub rules: Vec<String>,
}

/// The topics that declare alert rules, that of links, and those of `others` that exist.
pub fn alert_topics(node: &Arc<Node>, others: &[String]) -> Vec<AlertTopic> {
    AlertTopics::default().list(node, others)
}

/// For a caller that asks repeatedly: parses only the declarations that have changed.
#[derive(Default)]
pub(crate) struct AlertTopics {
    /// The declaration of each job at the last call, with its rules.
    parsed: BTreeMap<Uuid, (String, Option<Vec<String>>)>,
}

impl AlertTopics {
    /// See [`alert_topics`].
    pub fn list(&mut self, node: &Arc<Node>, others: &[String]) -> Vec<AlertTopic> {
        let mut before = std::mem::take(&mut self.parsed);
        node.controller.read(|image| {
            let topics = image.topics().filter_map(|topic| {
                let declaration = topic.configs.get(AGGREGATION);
                let rules = declaration.and_then(|text| {
                    let known = before
                        .remove(&topic.topic_id)
                        .filter(|(known, _)| known == text);
                    let parsed = known.unwrap_or_else(|| (text.clone(), rules(text)));
                    self.parsed
                        .entry(topic.topic_id)
                        .or_insert(parsed)
                        .1
                        .clone()
                });
                let rules = match rules {
                    Some(rules) => rules,
                    None if others.contains(&topic.name) || topic.name == LINK_ALERTS_TOPIC => {
                        Vec::new()
                    }
                    None => return None,
                };
                Some(AlertTopic {
                    name: topic.name.clone(),
                    topic_id: topic.topic_id,
                    partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
                    rules,
                })
            });
            topics.collect()
        })
    }
}

/// The names of a declaration's alerts; `None` if it declares no rules.
fn rules(declaration: &str) -> Option<Vec<String>> {
    // Most declarations are of aggregations, and need not be parsed.
    if !declaration.contains("rules") {
        return None;
    }
    let documents = yaml::documents(declaration).ok()?;
    let rules = entry(&documents.first()?.root, "rules")?;
    let Kind::List(rules) = &rules.kind else {
        return None;
    };
    let names = rules.iter().filter_map(|rule| entry(rule, "alert"));
    Some(names.map(|name| name.place.text.clone()).collect())
}

fn entry<'y>(node: &'y Yaml, name: &str) -> Option<&'y Yaml> {
    let Kind::Map(entries) = &node.kind else {
        return None;
    };
    let found = entries.iter().find(|(key, _)| key.text == name);
    found.map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::rules;

    #[test]
    fn only_declarations_with_rules_make_alerts() {
        let alerts = "topic: a\nfrom: { topic: b }\nrules:\n  - alert: Low\n    expr: n < 1\n";
        assert_eq!(rules(alerts), Some(vec!["Low".to_owned()]));
        for other in ["topic: rules\naggregate: { n: count(*) }\n", "", "rules: 5"] {
            assert_eq!(rules(other), None, "{other}");
        }
    }
}
