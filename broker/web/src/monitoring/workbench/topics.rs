//! Creates, alters and deletes topics, and writes a record.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_config::{BrokerLayers, inherited_value, topic_definition};
use streamgauge_node::services::Broker;
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::topics::{StoredTopic, losses};
use streamgauge_process::clock;
use streamgauge_protocol::batch::Header;

use super::super::{Answer, Problem, audit, json};
use super::call::{Call, Failure, OPERATION_TIME_MAX};

/// `GET /api/topics/TOPIC/configs`
pub(super) async fn configs(call: &Call) -> Result<Answer, Failure> {
    let configs = call
        .client()
        .await?
        .describe_topic_configs(call.name())
        .await?
        .into_iter();
    let configs =
        configs.map(|it| json!({ "name": it.name, "value": it.value, "is_own": it.is_own }));
    Ok(json(&json!({ "configs": Vec::from_iter(configs) }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    key: Option<String>,
    value: String,
    #[serde(default)]
    headers: Vec<(String, Option<String>)>,
}

/// `POST /api/topics/TOPIC/records`
pub(super) async fn produce(call: &Call) -> Result<Answer, Failure> {
    call.check_ingest()?;
    let (
        Record {
            key,
            value,
            headers,
        },
        mut client,
    ) = (call.body()?, call.client().await?);
    // Fail fast if the topic does not exist, because the producer would wait for it.
    client.describe_topic(call.name()).await?;
    let options = ProducerOptions {
        delivery_timeout: OPERATION_TIME_MAX,
        ..ProducerOptions::default()
    };
    let headers = Vec::from_iter(headers.iter().map(|(key, value)| Header {
        key,
        value: value.as_deref().map(str::as_bytes),
    }));
    let record = ProducerRecord {
        topic: call.name(),
        timestamp: clock::now_ms(),
        key: key.as_deref().map(str::as_bytes),
        value: Some(value.as_bytes()),
        headers: &headers,
        ..ProducerRecord::default()
    };
    let mut producer = Producer::new(client, options);
    producer.send(&record).await?;
    producer.flush().await?;
    // Omit the body: readers of the audit log may lack permission to read the topic.
    audit(&call.broker, &call.caller, &call.request, &[]);
    Ok(json(&json!({ "done": "produced" }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToCreate {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

/// `POST /api/topics`
pub(super) async fn create(call: &Call) -> Result<Answer, Failure> {
    let ToCreate {
        name,
        partitions,
        replication_factor,
        configs,
    } = call.body()?;
    // Validate the name here, because a very long one cannot be encoded in a Kafka request.
    check_topic_name(&name).map_err(|refusal| Problem::bad_request(refusal.message))?;
    let topic = NewTopic {
        name,
        partitions,
        replication_factor,
        configs: configs.into_iter().collect(),
    };
    call.client().await?.create_topic(&topic, false).await?;
    call.audit();
    Ok(json(&json!({ "done": "created" }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToAlter {
    /// The configs to set. `None` resets a config to its default.
    configs: BTreeMap<String, Option<String>>,
    #[serde(default)]
    dry_run: bool,
}

/// `POST /api/topics/TOPIC/configs`
pub(super) async fn alter(call: &Call) -> Result<Answer, Failure> {
    let ToAlter { configs, dry_run } = call.body()?;
    let (topic, mut client) = (call.name(), call.client().await?);
    let before = StoredTopic::find(&mut client, topic).await?;
    let before = before.unwrap_or_default().in_force;
    let mut after = before.clone();
    for (name, value) in &configs {
        let value = value.clone().or_else(|| default_of(&call.broker, name));
        after.extend(value.map(|value| (name.clone(), value)));
    }
    let changes = Vec::from_iter(configs);
    client.alter_topic_configs(topic, &changes, dry_run).await?;
    if !dry_run {
        call.audit();
    }
    Ok(json(&json!({ "losses": losses(&before, &after) }))?)
}

fn default_of(broker: &Broker, name: &str) -> Option<String> {
    let (node, definition) = (&broker.node, topic_definition(name)?);
    node.controller.read(|image| {
        let layers = BrokerLayers::new(image, node.id(), &node.config.settings);
        Some(inherited_value(definition, &layers).ok()?.to_string())
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToDelete {
    dry_run: bool,
}

/// `DELETE /api/topics/TOPIC`
pub(super) async fn delete(call: &Call) -> Result<Answer, Failure> {
    let ToDelete { dry_run } = match call.check_no_body() {
        Ok(()) => ToDelete { dry_run: false },
        Err(_) => call.body()?,
    };
    let (topic, mut client) = (call.name(), call.client().await?);
    client.describe_topic(topic).await?;
    // A job's topic must be deleted with `DELETE /api/jobs/TOPIC`, which protects results that
    // cannot be recomputed from the sources.
    if call.broker.declaration(topic).is_some() {
        let reason = format!("topic '{topic}' has the results of a job; help: delete the job");
        let status = StatusCode::CONFLICT;
        return Err(Problem { status, reason }.into());
    }
    let on_stop = Dependents::of(&mut client, topic).await?.on_stop();
    if !dry_run {
        client.delete_topic(topic).await?;
        call.audit();
    }
    Ok(json(&json!({ "on_stop": on_stop }))?)
}
