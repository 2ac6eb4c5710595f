//! Exports a cluster's topics, jobs and dashboards as declarations that `apply` finds unchanged.

use std::collections::HashSet;

use serde_json::Value;
use streamgauge_catalog::check::parse;
use streamgauge_client::Client;
use streamgauge_config::{AGGREGATION_ADOPTED, ConfigMap};
use streamgauge_jobs::declared::differing;

use crate::ask;
use crate::error::OperationError;
use crate::topics::StoredTopic;

/// The schema registry's topic, which Kafka's metadata does not mark as internal.
const SCHEMAS_TOPIC: &str = "_schemas";

pub struct Exported {
    /// `topic`, `job` or `dashboard`.
    pub kind: &'static str,
    pub name: String,
    pub text: String,
}

pub struct Export {
    pub declarations: Vec<Exported>,
    /// The topics that the caller can list over HTTP, but that the ACLs hide from its Kafka client.
    pub hidden: Vec<String>,
}

/// Exports all declarations, except for internal topics and mirrors, which the brokers create.
pub async fn declarations(client: &mut Client) -> Result<Export, OperationError> {
    let seen = ask::items(client, "/api/topics").await?.into_iter();
    let (mirrors, others): (Vec<_>, Vec<_>) = seen.partition(|it| it["mirror_link"].is_string());
    let topics = client.list_topics().await?;
    let listed = HashSet::<&str>::from_iter(topics.iter().map(|it| it.name.as_str()));
    let names = others.iter().filter_map(|it| it["name"].as_str());
    let hidden =
        names.filter(|it| !listed.contains(it) && !it.starts_with("__") && *it != SCHEMAS_TOPIC);
    let hidden = hidden.map(str::to_owned).collect();
    let mut exported = Vec::new();
    for topic in topics {
        let name = topic.name;
        if topic.is_internal || name == SCHEMAS_TOPIC || mirrors.iter().any(|it| it["name"] == name)
        {
            continue;
        }
        let Some(stored) = StoredTopic::find(client, &name).await? else {
            continue;
        };
        let (kind, text) = match stored.job() {
            Some(text) => ("job", job_text(&name, text, &stored)),
            None => ("topic", topic_text(&name, &stored)),
        };
        exported.push(Exported { kind, name, text });
    }
    for name in ask::names(client, "/api/dashboards", "name").await? {
        let (kind, text) = ("dashboard", dashboard_text(client, &name).await?);
        exported.push(Exported { kind, name, text });
    }
    Ok(Export {
        declarations: exported,
        hidden,
    })
}

pub async fn dashboard_text(client: &mut Client, name: &str) -> Result<String, OperationError> {
    let target = format!("/api/dashboards/{}", ask::encoded(name));
    let dashboard: Value = ask::parse(&ask::call_with(client, "GET", &target, None).await?)?;
    Ok(dashboard["declaration"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

fn topic_text(name: &str, stored: &StoredTopic) -> String {
    format!(
        "topic: {}\npartitions: {}\nreplication_factor: {}\n{}",
        scalar(name),
        stored.partitions,
        stored.replication_factor,
        configs_text(&stored.user_configs())
    )
}

/// The job's original text, plus a second YAML document for any configs altered since.
fn job_text(name: &str, text: &str, stored: &StoredTopic) -> String {
    let Ok(job) = parse(text) else {
        return text.to_owned();
    };
    let mut altered = stored.user_configs();
    if stored.is_adopted() {
        altered.insert(AGGREGATION_ADOPTED.to_owned(), "true".to_owned());
    }
    altered.retain(|name, _| !job.configs.contains_key(name));
    for name in differing(ConfigMap::from_iter(job.configs), &stored.in_force).into_keys() {
        altered.extend(
            stored
                .in_force
                .get(&name)
                .map(|value| (name.clone(), value.clone())),
        );
    }
    if altered.is_empty() {
        return job.text;
    }
    format!(
        "{}\n---\n# These configs were set on the topic, and override those above.\ntopic: {}\n{}",
        job.text.trim_end(),
        scalar(name),
        configs_text(&altered)
    )
}

fn configs_text(configs: &ConfigMap) -> String {
    let lines = configs
        .iter()
        .map(|(name, value)| format!("  {name}: {}\n", scalar(value)));
    let head = (!configs.is_empty()).then(|| "configs:\n".to_owned());
    head.into_iter().chain(lines).collect()
}

/// Formats a YAML scalar. Text that needs quotes is written as a JSON string, which is valid YAML.
fn scalar(text: &str) -> String {
    let is_plain = text
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    match is_plain && !matches!(text, "" | "-" | "null") {
        true => text.to_owned(),
        false => Value::from(text).to_string(),
    }
}
