//! The topic on the source that an export writes to.

use std::time::Duration;

use streamgauge_client::admin::NewTopic;
use streamgauge_client::list_offsets::LATEST_TIMESTAMP;
use streamgauge_client::retry::Retry;
use streamgauge_client::{Client, ClientError, ClientOptions};
use streamgauge_cluster::controller::mirrors::MirrorState;
use streamgauge_config::RETENTION_CLOCK;
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use uuid::Uuid;

use crate::link::{Error, Link, count, refusal};

/// The timeout for an export's operations, which allows for the source creating its coordinators'
/// topics first.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);
const TIMESTAMP_AFTER_MAX: &str = "message.timestamp.after.max.ms";

pub struct Target {
    pub name: String,
    /// The target's topic id; nil if the source has no topic ids.
    pub id: Uuid,
    pub overlap: Overlap,
}

/// Which local records the target already had before the export began.
pub enum Overlap {
    None,
    /// The local topic was a mirror of the target, and was promoted at these end offsets.
    Below(Vec<i64>),
    /// The local topic is a promoted mirror, but an earlier release did not store its end offsets.
    Unknown,
}

pub async fn connect(link: &Link) -> Result<Client, ClientError> {
    Client::connect(ClientOptions {
        operation_timeout: OPERATION_TIMEOUT,
        ..link.options()
    })
    .await
}

impl Target {
    /// Creates the topic on the source, or checks that it has enough partitions.
    pub async fn prepare(
        link: &Link,
        source: &mut Client,
        (topic, topic_id): (&str, Uuid),
        partitions: i32,
    ) -> Result<Target, Error> {
        let cluster_id = source.metadata(Some(&[])).await?.cluster_id;
        let cluster_id = cluster_id.as_deref().unwrap_or_default();
        let (is_own, mirror) = link.node.controller.read(|image| {
            let mirror = image.mirror(topic_id).cloned();
            (image.cluster_id() == cluster_id, mirror)
        });
        let origin = mirror.filter(|it| it.source_cluster_id == cluster_id);
        if is_own || origin.as_ref().is_some_and(|it| !it.is_promoted()) {
            let remedy = if is_own { "" } else { "promote it, or " };
            let cause = "its records come from that cluster";
            return Err(format!("{cause}; {remedy}remove it from `export`").into());
        }
        let name = origin.as_ref().and_then(|it| it.source_topic.as_deref());
        let name = name.unwrap_or(topic).to_owned();
        match find(source, &name).await? {
            None => create(link, source, (topic, topic_id), &name, partitions).await?,
            Some((_, present)) if present >= partitions => {}
            // Grow the target of a promoted mirror: its clients have moved here, and already use
            // the new partitions.
            Some(_) if origin.is_some() => {
                let grown = source.create_partitions(&name, partitions).await;
                grown.map_err(|error| format!("{}: {error}", too_few(partitions)))?;
            }
            Some(_) => return Err(too_few(partitions).into()),
        }
        // List the offsets only to wait until all partitions have leaders.
        source
            .list_offsets(&name, 0..partitions, LATEST_TIMESTAMP, false)
            .await?;
        let found = find(source, &name).await?;
        let (id, _) = found.ok_or("it was deleted on the source")?;
        // Assume no overlap if the target was recreated, since it then has none of the mirrored
        // records.
        let origin = origin.filter(|it| !are_different(it.source_topic_id, id));
        let overlap = match origin.as_ref().map(|it| &it.state) {
            Some(MirrorState::Promoted { source_ends }) => {
                source_ends.clone().map_or(Overlap::Unknown, Overlap::Below)
            }
            _ => Overlap::None,
        };
        Ok(Target { name, id, overlap })
    }

    /// False if the topic was deleted, and perhaps created again.
    pub async fn exists(&self, source: &mut Client) -> Result<bool, Error> {
        let found = find(source, &self.name).await?;
        Ok(found.is_some_and(|(id, _)| !are_different(id, self.id)))
    }

    /// Adds a remedy to a transaction's error if the source has rejected a timestamp.
    pub fn explain(&self, error: ClientError) -> Error {
        if error.code() != Some(ErrorCode::InvalidTimestamp) {
            return error.into();
        }
        format!(
            "the source refuses a record's timestamp. Early results have that of their window's \
             end, so set {TIMESTAMP_AFTER_MAX}={} on the source's topic '{}'; for old records, \
             raise message.timestamp.before.max.ms. {error}",
            i64::MAX,
            self.name
        )
        .into()
    }
}

/// True if the topic ids are known to differ. A nil id matches any topic.
fn are_different(one: Uuid, other: Uuid) -> bool {
    one != other && !one.is_nil() && !other.is_nil()
}

fn too_few(partitions: i32) -> String {
    format!("it needs {partitions} partitions on the source; add them there")
}

/// The id and partition count of a topic on the source; `None` if it does not exist.
async fn find(source: &mut Client, name: &str) -> Result<Option<(Uuid, i32)>, Error> {
    let mut retry = Retry::within(OPERATION_TIMEOUT);
    let metadata = loop {
        match source.metadata(Some(&[name])).await {
            Ok(metadata) => break metadata,
            Err(error) => retry.after(error).await?,
        }
    };
    let found = metadata.topics.first();
    let found = found.ok_or("the source's metadata leaves it out")?;
    match found.error_code.err() {
        None => Ok(Some((found.topic_id, count(&found.partitions)))),
        Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        Some(code) => Err(refusal(code).into()),
    }
}

async fn create(
    link: &Link,
    source: &mut Client,
    (topic, topic_id): (&str, Uuid),
    name: &str,
    partitions: i32,
) -> Result<(), Error> {
    let mut local = link.connect_locally().await?;
    let configs = local.describe_topic_configs(topic).await?.into_iter();
    let configs = configs.filter(|it| {
        matches!(
            &*it.name,
            "cleanup.policy" | "max.message.bytes" | "retention.ms"
        )
    });
    let mut new = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: None,
        configs: configs
            .filter_map(|it| Some((it.name, it.value?)))
            .collect(),
    };
    let handle = link.node.topics.by_id(topic_id);
    if (handle.as_ref()).is_some_and(|it| it.config().ages_by_newest_record) {
        // Disable retention on the target: the local time is relative to the newest record, and by
        // any other clock it is so short that it would delete valid rows.
        let retention = new.configs.iter_mut().filter(|it| it.0 == "retention.ms");
        retention.for_each(|(_, value)| "-1".clone_into(value));
    }
    let required = new.configs.len();
    // Allow future timestamps, since early results have that of their window's end. This config is
    // optional, because Kafka 3.5 lacks it.
    new.configs
        .push((TIMESTAMP_AFTER_MAX.to_owned(), i64::MAX.to_string()));
    if handle.is_some_and(|it| it.config().ages_by_write_time) {
        // This config is optional too, because only Streamgauge has it.
        new.configs
            .push((RETENTION_CLOCK.to_owned(), "write".to_owned()));
    }
    loop {
        match source.create_topic(&new, false).await {
            Err(_) if new.configs.len() > required => drop(new.configs.pop()),
            created => return Ok(created?),
        }
    }
}
