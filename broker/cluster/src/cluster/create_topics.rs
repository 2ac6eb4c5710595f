//! Creates topics on the controller: checks their configs and declarations, places their replicas,
//! and waits until they have leaders.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::check_aggregation;
use streamgauge_catalog::cycle::check_cycles_among;
use streamgauge_catalog::version::Offsets;
use streamgauge_config::{AGGREGATION, BrokerConfig, BrokerLayers, TopicConfig};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::topic_id_for;
use streamgauge_security::Caller;
use tokio::time::Instant;

use super::append_times::check_source_times;
use super::job_retention::default_retention;
use super::job_start::with_latest;
use super::job_versions::with_versions;
use super::node::Node;
use super::tiered_topics::check_tiering;
use crate::controller::decide::{NewTopic, Placement, Refusal, create_topic};
use crate::controller::image::{Image, Topic};
pub use crate::controller::job_steps::declaration_of;
use crate::controller::namesakes::check_directories;
use crate::controller::record::MetadataRecord;

/// The timeout and the poll interval for waiting until a new topic has partition leaders.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);
const LEADER_LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The result for one topic: the new topic, or the reason why it was not created.
pub type Decided = Result<Arc<Topic>, Refusal>;

/// Creates topics on this broker, which must be the controller. Each topic has its own outcome.
/// Returns when the partitions of the new topics have leaders. See [`with_latest`] for `ends`.
pub async fn create_here(
    node: &Arc<Node>,
    caller: &Arc<Caller>,
    wanted: Vec<NewTopic>,
    ends: Option<Offsets>,
    validate_only: bool,
) -> Vec<(String, Decided)> {
    let names: Vec<String> = wanted.iter().map(|topic| topic.name.clone()).collect();
    let deciding = Arc::clone(node);
    let decided = node
        .write_for(caller, move |image| {
            let placement = deciding.placement(image);
            decide(
                image,
                &deciding,
                &placement,
                wanted,
                ends.as_ref(),
                validate_only,
            )
        })
        .await;
    match decided {
        Ok(decided) => {
            if !validate_only {
                for topic in decided
                    .iter()
                    .filter_map(|(_, decided)| decided.as_ref().ok())
                {
                    node.advise_on(topic);
                    await_leaders(node, topic).await;
                }
            }
            decided
        }
        Err(refusal) => names
            .into_iter()
            .map(|name| (name, Err(refusal.clone())))
            .collect(),
    }
}

/// Waits, with a timeout, until a topic's partitions have leaders, so that clients need not retry.
async fn await_leaders(node: &Node, topic: &Topic) {
    let deadline = Instant::now() + LEADER_PATIENCE;
    for index in 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX) {
        while node.leadership(topic.topic_id, index).is_none() && Instant::now() < deadline {
            tokio::time::sleep(LEADER_LOOK_INTERVAL).await;
        }
    }
}

pub(super) fn decide(
    image: &Image,
    node: &Node,
    placement: &Placement,
    wanted: Vec<NewTopic>,
    ends: Option<&Offsets>,
    validate_only: bool,
) -> (Vec<MetadataRecord>, Vec<(String, Decided)>) {
    let config = &node.config;
    // `after` includes this request's earlier topics, to detect collisions between them.
    let (mut after, count) = (Cow::Borrowed(image), wanted.len());
    let mut next_producer_id = image.next_producer_id();
    let mut records = Vec::new();
    let mut outcomes = Vec::with_capacity(wanted.len());
    let layers = BrokerLayers::new(image, config.node_id, &config.settings);
    for mut new in wanted {
        default_retention(&mut new.configs, &layers, &|name| {
            declaration_of(&after, name)
        });
        let outcome = check_configs(&layers, &new)
            .and_then(|()| {
                let topic_id = topic_id_for(&new.name, streamgauge_process::ids::new_id());
                create_topic(&after, placement, &new, topic_id)
            })
            .and_then(|record| {
                check_directories(&after, &new.name, node.ignores_case)?;
                let topic = Topic::created_by(record.clone()).ok_or_else(|| {
                    Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic was not made")
                })?;
                check_declaration(&after, config, &topic)?;
                let all = with_versions(image, placement, record.clone(), &mut next_producer_id);
                let all = all?;
                // Copying the image is the slowest step, so do it only if more topics follow.
                if outcomes.len() + 1 < count {
                    after.to_mut().apply(record);
                }
                let find = |name: &str| declaration_of(&after, name);
                let now = (ends, streamgauge_process::clock::now_ms());
                records.extend(with_latest((image, &find), now, all, &mut next_producer_id));
                Ok(Arc::new(topic))
            });
        outcomes.push((new.name, outcome));
    }
    if validate_only {
        records.clear();
    }
    (records, outcomes)
}

fn check_configs(layers: &BrokerLayers<'_>, new: &NewTopic) -> Result<(), Refusal> {
    TopicConfig::resolve(&new.configs, layers)
        .map_err(|error| Refusal::new(ErrorCode::InvalidConfig, error.to_string()))?;
    Ok(())
}

/// Fails if the declaration would create a cycle of jobs. `changed` holds the declarations, by
/// topic, that the same request has already changed.
pub fn check_job_cycles(
    image: &Image,
    changed: &BTreeMap<String, StoredJob>,
    declaration: &StoredJob,
) -> Result<(), String> {
    let Some(job) = catalogue::declaration(declaration) else {
        return Ok(());
    };
    let kept = (image.jobs().map(|it| it.1)).filter(|it| !changed.contains_key(&it.topic));
    let changed = Vec::from_iter(changed.values().filter_map(catalogue::declaration));
    check_cycles_among(&job, kept.chain(&changed).map(Arc::as_ref))
}

/// Validates a new topic's job declaration, if any, and its tiered storage settings.
fn check_declaration(image: &Image, config: &BrokerConfig, topic: &Topic) -> Result<(), Refusal> {
    let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let declared = topic.configs.get(AGGREGATION).map(String::as_str);
    let find = |source: &str| declaration_of(image, source);
    check_aggregation(&topic.name, None, declared, partitions, find)
        .and_then(|()| check_tiering(image, config, &topic.name, None, &topic.configs))
        .and_then(|()| match declared {
            Some(text) => check_source_times(image, config, &topic.name, text)
                .and_then(|()| check_job_cycles(image, &BTreeMap::new(), &StoredJob::new(text))),
            None => Ok(()),
        })
        .map_err(|reason| Refusal::new(ErrorCode::InvalidConfig, reason))
}
