//! Notes on stderr after a topic is created, changed or described: settings that do not do what
//! they seem to, and what the topic's job is waiting for.

use streamgauge_catalog::binding::{bind, unmatched_pattern};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_client::admin::ConfigEntry;
use streamgauge_client::{Client, ClientError, TopicMetadata};
use streamgauge_cluster::cluster::append_times::without_append_times;
use streamgauge_common::message::not_found_or;
use streamgauge_config::{AGGREGATION, ConfigMap, advice};
use streamgauge_logical_plan::declaration::{Clock, Declaration, Within};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::METRICS_TOPIC;

use super::report::warn_about;

/// Prints the notes on a topic's current state. An error is only a warning, because the command has
/// already done its work.
pub(super) async fn tell(client: &mut Client, topic: &str) {
    if let Err(error) = look_and_tell(client, topic).await {
        warn_about(topic, error);
    }
}

async fn look_and_tell(client: &mut Client, topic: &str) -> Result<(), ClientError> {
    // Wait for the partitions first, since a new topic may take a moment to reach the broker's
    // metadata.
    client.partitions_of(topic).await?;
    let described = client.describe_topic(topic).await?;
    let configs = client.describe_topic_configs(topic).await?;
    tell_of(client, &described, &configs).await
}

/// Prints the notes on a topic, given its metadata and configs.
pub(super) async fn tell_of(
    client: &mut Client,
    topic: &TopicMetadata,
    configs: &[ConfigEntry],
) -> Result<(), ClientError> {
    let name = &topic.name;
    for note in advice_on(topic, configs, &client.broker_ids()) {
        eprintln!("{name}: {note}");
    }
    let declared = configs.iter().find(|config| config.name == AGGREGATION);
    let text = declared.and_then(|config| config.value.as_deref());
    if let Some(declaration) = text.and_then(catalogue::declaration) {
        for source in declaration.sources() {
            tell_of_source(client, name, &declaration, &source.topic).await?;
        }
    }
    Ok(())
}

/// Prints a note if the job that writes `topic` cannot read its source topic `source`.
pub(super) async fn tell_of_source(
    client: &mut Client,
    topic: &str,
    declaration: &Declaration,
    source: &str,
) -> Result<(), ClientError> {
    let found = match client.describe_topic(source).await {
        Ok(found) => found,
        Err(_) if declaration.is_topic_pattern(source) => {
            let topics = client.list_topics().await?;
            let names = topics.iter().map(|topic| topic.name.as_str());
            let bound = bind(&declaration.stored(), names, &|_| SourceTopic::Plain);
            if let Some(reason) = bound.ok().and_then(|job| unmatched_pattern(&job)) {
                eprintln!("{topic}: waits, because {reason}");
            }
            return Ok(());
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            match source == METRICS_TOPIC {
                true => eprintln!("{topic}: waits for the brokers' first metrics"),
                false => {
                    let known = Vec::from_iter(
                        client
                            .list_topics()
                            .await?
                            .into_iter()
                            .map(|it| it.name)
                            .filter(|it| it != topic),
                    );
                    let help =
                        format!("the job waits for it; run `streamgauge topic create {source}`");
                    warn_about(topic, not_found_or("topic", source, &known, &help));
                }
            }
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let partitions = found.partitions.iter();
    let without_leader: Vec<String> = partitions
        .filter(|(_, partition)| partition.leader < 0)
        .map(|(index, _)| index.to_string())
        .collect();
    if !without_leader.is_empty() {
        eprintln!(
            "{topic}: waits for topic '{source}', which has no leader now for partition {}",
            without_leader.join(", ")
        );
    }
    let mut joins = declaration.join.iter();
    let is_table = joins.any(|join| join.within == Within::Table && join.source.topic == source);
    if declaration.time.clock == Some(Clock::Append) && !is_table {
        let configs = client.describe_topic_configs(source).await?;
        let mut times = configs
            .iter()
            .filter(|config| config.name == "message.timestamp.type");
        if times.any(|config| config.value.as_deref() != Some("LogAppendTime")) {
            eprintln!("{topic}: waits: {}", without_append_times(source));
        }
    }
    Ok(())
}

fn advice_on(topic: &TopicMetadata, configs: &[ConfigEntry], brokers: &[i32]) -> Vec<String> {
    // The advice is specific to this version of Streamgauge. Skip it for Apache Kafka, which these
    // commands also support, and which lacks the config `aggregation`.
    if topic.is_internal || !configs.iter().any(|config| config.name == AGGREGATION) {
        return Vec::new();
    }
    let own = configs.iter().filter(|config| config.is_own);
    let own: ConfigMap = own
        .filter_map(|config| Some((config.name.clone(), config.value.clone()?)))
        .collect();
    // Metadata does not list witnesses, so assume one for two replicas if there is a third broker.
    let voters = topic.partitions.values().map(|partition| {
        let replicas = &partition.replicas;
        let has_third = brokers.iter().any(|id| !replicas.contains(id));
        replicas.len() + usize::from(replicas.len() == 2 && has_third)
    });
    advice::on_topic(&own, voters.min().unwrap_or(0))
}
