//! Follows the source's metadata for the mirrored partitions that this broker leads, and assigns
//! each to the fetcher for its leader on the source.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_cluster::controller::mirrors::MirrorChange;
use streamgauge_protocol::messages::MetadataResponse;
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::board::{Failure, Report};
use crate::fetcher::{self, Assigned, Assignment};
use crate::link::{Error, Link, Mirrored, change_mirror, count, topics_by_name};
use crate::tasks::Tasks;

const INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(link: &Arc<Link>) {
    let reporter = link.board.reporter();
    let mut source = link.connect_patiently(&reporter).await;
    let (current, mut fetchers) = (watch::Sender::new(Arc::new(empty())), Tasks::new());
    loop {
        match assign(link, &mut source).await {
            Ok((assignment, report)) => {
                let leaders = Vec::from_iter(assignment.by_leader.keys().cloned());
                current.send_replace(Arc::new(assignment));
                fetchers.reconcile(leaders, |address| {
                    fetcher::run(Arc::clone(link), address, current.subscribe())
                });
                reporter.set(report);
            }
            Err(error) => reporter.fail(Failure::of_link(error)),
        }
        // Wait out the throttle here: a wait inside the next request would make its metadata look
        // stale.
        sleep(INTERVAL.max(source.throttle_time())).await;
    }
}

fn empty() -> Assignment {
    Assignment {
        at: Instant::now(),
        by_leader: BTreeMap::new(),
    }
}

async fn assign(link: &Link, source: &mut Client) -> Result<(Assignment, Report), Error> {
    let (mut assignment, mut report) = (empty(), Report::default());
    let led = Vec::from_iter(link.active_mirrors().into_iter().filter_map(|mirrored| {
        let mut handles = link.node.topics.by_id(mirrored.topic.topic_id)?.handles();
        handles.retain(|handle| handle.view().is_serving());
        (!handles.is_empty()).then_some((mirrored, handles))
    }));
    if led.is_empty() {
        return Ok((assignment, report));
    }
    let names = Vec::from_iter(led.iter().map(|(it, _)| it.source_name()));
    let metadata = source.metadata(Some(&names)).await?;
    let topics = topics_by_name(&metadata);
    for (mirrored, handles) in led {
        let topic = &mirrored.topic;
        let assigning = async {
            let found = topics.get(mirrored.source_name()).copied();
            let found = link.check_source(&mirrored, &metadata, found).await?;
            // Grow the mirror first, so that jobs see new partitions before the existing ones
            // advance their watermarks.
            let partitions = count(&found.partitions);
            if partitions > count(&topic.partitions) {
                change_mirror(
                    &link.node,
                    topic.topic_id,
                    MirrorChange::Grow { partitions },
                )
                .await?;
            }
            add_topic(link, &mut assignment, &mirrored, handles, &metadata, found)
        };
        if let Err(error) = assigning.await {
            report
                .failures
                .insert(Failure::of_topic(&topic.name, error));
        }
    }
    Ok((assignment, report))
}

/// Assigns a topic's partitions to their source leaders. If one has no leader, returns an error
/// after assigning the rest.
fn add_topic(
    link: &Link,
    assignment: &mut Assignment,
    mirrored: &Mirrored,
    handles: Vec<PartitionHandle>,
    metadata: &MetadataResponse,
    found: &MetadataResponseTopic,
) -> Result<(), Error> {
    let partitions: HashMap<_, _> = found
        .partitions
        .iter()
        .map(|it| (it.partition_index, it))
        .collect();
    let name = found.name.as_ref();
    let rule = name.and_then(|name| link.config.rule_for(name.as_str()));
    let mut outcome = Ok(());
    for handle in handles {
        let index = handle.view().key().index;
        let led = partitions.get(&index).and_then(|partition| {
            let leader = metadata
                .brokers
                .iter()
                .find(|it| it.node_id == partition.leader_id)?;
            Some((
                format!("{}:{}", leader.host, leader.port),
                partition.leader_epoch,
            ))
        });
        let Some((address, source_epoch)) = led else {
            outcome = Err(format!("partition {index} has no leader on the source").into());
            continue;
        };
        assignment
            .by_leader
            .entry(address)
            .or_default()
            .push(Assigned {
                mirrored: mirrored.clone(),
                source_topic_id: found.topic_id,
                source_epoch,
                follows_start_offset: rule.is_some_and(|it| it.follow_start_offset),
                handle,
            });
    }
    outcome
}
