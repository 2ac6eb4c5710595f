//! Makes a mirror an ordinary topic, once nothing is left to copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_client::Client;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::mirrors::{MirrorChange, MirrorState};
use streamgauge_process::logging;
use tokio::time::{sleep, timeout};

use crate::link::{Error, Link, Links, Mirrored, change_mirror, count, offset_of};
use crate::offsets::{self, Copied, Ends, Offsets};

/// How long the source's end and its groups' offsets must stand still.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Less than the request timeout of clients.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(20);

/// The outcome of one attempt.
#[derive(Debug, Serialize, Deserialize)]
pub struct Promotion {
    pub promoted: bool,
    pub waiting_for: Option<String>,
    pub warning: Option<String>,
}

/// Must run on the controller. Fails if further attempts cannot succeed.
pub async fn promote(
    node: &Arc<Node>,
    links: &Links,
    topic: &str,
    force: bool,
) -> Result<Promotion, String> {
    let mirrored = Mirrored::all(node)
        .into_iter()
        .find(|it| it.topic.name == topic);
    let mirrored = mirrored.ok_or_else(|| {
        format!("there is no mirror '{topic}'; name a topic that `link describe` lists")
    })?;
    let outcome = match &mirrored.mirror.state {
        MirrorState::Promoted { .. } => Ok(()),
        _ if force => open_for_producers(node, &mirrored, None).await,
        MirrorState::Stopped { reason } => return Err(format!("topic '{topic}': {reason}")),
        MirrorState::Active => {
            let name = &mirrored.mirror.link;
            let missing = || format!("link '{name}' is not configured; restore it, or use --force");
            let link = links.get(name).ok_or_else(missing)?;
            let attempt = timeout(ATTEMPT_TIME_MAX, attempt(&link, &mirrored)).await;
            attempt.unwrap_or_else(|_| Err("the source does not answer in time".into()))
        }
    };
    let without_groups = links
        .get(&mirrored.mirror.link)
        .filter(|it| it.config.groups.is_empty());
    Ok(Promotion {
        warning: without_groups.map(|link| {
            format!(
                "link '{}' has no `groups`, so no consumer offsets were copied; to set them, use: \
             streamgauge group reset-offsets",
                link.name
            )
        }),
        promoted: outcome.is_ok(),
        waiting_for: outcome.err().map(|reason| reason.to_string()),
    })
}

async fn attempt(link: &Link, mirrored: &Mirrored) -> Result<(), Error> {
    let (mut source, mut local) = (link.connect().await?, link.connect_locally().await?);
    let topic = mirrored.topic.name.as_str();
    let metadata = source.metadata(Some(&[topic])).await?;
    let found = link
        .check_source(mirrored, &metadata, metadata.topics.first())
        .await?;
    let all = || 0..count(&found.partitions);
    // The high watermark includes open transactions.
    let ends = source
        .list_offsets(topic, all(), LATEST_TIMESTAMP, false)
        .await?;
    let earlier = offsets_of_stopped_groups(link, &mut source, topic).await?;
    sleep(QUIET_TIME).await;
    let local_ends = local
        .list_offsets(topic, all(), LATEST_TIMESTAMP, false)
        .await?;
    if let Some((index, (end, here))) = ends
        .iter()
        .zip(&local_ends)
        .enumerate()
        .find(|(_, (end, here))| here < end)
    {
        return Err(format!(
            "partition {index} is at offset {here} of {end}; the link lags, or a transaction is open"
        ).into());
    }
    let starts = source
        .list_offsets(topic, all(), EARLIEST_TIMESTAMP, false)
        .await?;
    let local_starts = local
        .list_offsets(topic, all(), EARLIEST_TIMESTAMP, false)
        .await?;
    let copied_ends = Ends::from([(topic.to_owned(), (topic.to_owned(), ends.clone()))]);

    let _copying = link.copying_offsets.lock().await;
    for (group, committed) in offsets_of_stopped_groups(link, &mut source, topic).await? {
        // Consumers that assign their own partitions are no members.
        if earlier.get(&group) != Some(&committed) {
            return Err(still_reads(&group));
        }
        for (id, committed) in &committed {
            let next = offset_of(&starts, id.partition).max(Some(committed.offset));
            if next < offset_of(&local_starts, id.partition) {
                return Err(format!(
                    "group '{group}' has yet to read records of {id} from before the mirror's \
                     start; let it read them on the source"
                )
                .into());
            }
        }
        if offsets::copy(&mut local, &group, committed, &copied_ends).await? != Copied::Done {
            return Err(offsets::has_members_here(&group).into());
        }
    }
    if local_ends != ends
        || source
            .list_offsets(topic, all(), LATEST_TIMESTAMP, false)
            .await?
            != ends
    {
        return Err("the topic still gets records on the source; stop its producers".into());
    }
    open_for_producers(&link.node, mirrored, Some(ends)).await
}

/// The committed offsets for a topic, by group. Fails if a member may still read the topic.
async fn offsets_of_stopped_groups(
    link: &Link,
    source: &mut Client,
    topic: &str,
) -> Result<BTreeMap<String, Offsets>, Error> {
    let mut all = BTreeMap::new();
    for listed in offsets::matching_groups(link, source).await? {
        let group = listed.group;
        let (has_members, assigned) = match (&*listed.state, &*listed.protocol_type) {
            ("Empty", _) => (false, Vec::new()),
            // Only an API of their own describes these groups (KIP-1071).
            (_, "streams") => (true, Vec::new()),
            _ => {
                let members = source.describe_group(&group).await?.members;
                (
                    !members.is_empty(),
                    members.into_iter().flat_map(|it| it.partitions).collect(),
                )
            }
        };
        // Only a group without members is sure to end its transactions.
        let mut committed = source.fetch_offsets(&group, !has_members).await?;
        committed.retain(|id, _| id.topic == topic);
        let may_be_assigned = has_members && assigned.is_empty() && !committed.is_empty();
        if may_be_assigned || assigned.iter().any(|id| id.topic == topic) {
            return Err(still_reads(&group));
        }
        if !committed.is_empty() {
            all.insert(group, committed);
        }
    }
    Ok(all)
}

fn still_reads(group: &str) -> Error {
    format!("group '{group}' still reads the topic on the source; stop it").into()
}

async fn open_for_producers(
    node: &Arc<Node>,
    mirrored: &Mirrored,
    source_ends: Option<Vec<i64>>,
) -> Result<(), Error> {
    let promoted = MirrorChange::State(MirrorState::Promoted { source_ends });
    change_mirror(node, mirrored.topic.topic_id, promoted).await?;
    logging::info!(topic = mirrored.topic.name, "promoted a mirror");
    Ok(())
}
