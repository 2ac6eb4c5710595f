//! Recovers a cluster that has permanently lost a majority, from the remaining data directories.
//! All brokers must be stopped. docs/operations/recovery.md is the guide.
//!
//! In each Raft group that has lost a member, the most up-to-date copy becomes the only voter
//! ([`group`]). The metadata then assigns the partition to the remaining brokers, and the running
//! cluster adds the other copies again as in any reassignment.
//!
//! The metadata is written last. So a run that was interrupted can be repeated.

mod group;
mod metadata;
mod survivor;
mod tiering;

use std::path::PathBuf;

use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_cluster::controller::{METADATA_TOPIC, METADATA_TOPIC_ID};
use streamgauge_replica::replication::voter_ids;
use streamgauge_storage::StorageError;
use streamgauge_storage::checkpoint::CheckpointError;
use streamgauge_storage::lock::LockError;

use group::Group;
use survivor::Survivor;

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{0}; all brokers must be stopped")]
    Lock(#[from] LockError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{0}")]
    Refused(String),
}

fn refused(reason: impl ToString) -> RecoverError {
    RecoverError::Refused(reason.to_string())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A dry run, which only opens the logs, as a broker does at startup.
    List,
    Execute,
}

/// The outcome of the recovery for a partition that had a replica on a lost broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Restored {
        from: i32,
        end_offset: i64,
        /// Whether the copy is certain to hold every committed record.
        is_complete: bool,
    },
    /// No copy is left, and the partition begins again at offset 0.
    Emptied,
    /// All remaining copies are corrupt or had not caught up. They are left unchanged.
    Unusable,
}

/// Runs the recovery. Returns the name and the outcome of each affected partition, starting with
/// the metadata partition.
pub fn run(
    directories: &[PathBuf],
    lost: &[i32],
    mode: Mode,
    now_ms: i64,
) -> Result<Vec<(String, Fate)>, RecoverError> {
    let mut survivors = survivor::open_all(directories)?;
    let mut quorum = Group::open(&survivors, METADATA_TOPIC, METADATA_TOPIC_ID, 0, now_ms)?;
    let best = quorum.best()?;
    let (controller, image) = (best.broker, metadata::image(&best.log)?);
    check_brokers(&image, &survivors, lost)?;
    let voters = image.voters().cloned().unwrap_or_else(|| best.voters());
    let mut fates = vec![(quorum.name.clone(), quorum.fate(&voter_ids(&voters, None)))];
    let mut records = tiering::keep(&image, &survivors);
    for topic in image.topics() {
        for (index, replicas) in (0..).zip(&topic.partitions) {
            if !replicas.iter().any(|broker| lost.contains(broker)) {
                continue;
            }
            let mut group = Group::open(&survivors, &topic.name, topic.topic_id, index, now_ms)?;
            let fate = group.fate(&voter_ids(replicas, topic.witness(index)));
            if mode == Mode::Execute && fate != Fate::Unusable {
                if fate == Fate::Emptied {
                    // Use the controller, the only broker that is sure to have the topic's metadata
                    // at startup.
                    group.create_on(&survivors, controller)?;
                }
                records.extend(restore(&mut group, &mut survivors, topic, index)?);
            }
            fates.push((group.name.clone(), fate));
            group.close()?;
        }
    }
    if mode == Mode::Execute {
        survivors.iter_mut().try_for_each(Survivor::sync)?;
        survivors.iter().try_for_each(Survivor::forget_peers)?;
        let remaining = remaining(&voters, controller, &survivors);
        records.extend(metadata::without(&image, lost, remaining));
        let batches = metadata::batches(&records, now_ms)?;
        let members = image.broker_ids();
        quorum.force(
            &mut survivors,
            &voter_ids(&voters, None),
            &members,
            image.quorum_epoch(),
            batches,
        )?;
        survivors.iter_mut().try_for_each(Survivor::sync)?;
    }
    quorum.close()?;
    Ok(fates)
}

/// Checks that every broker is either a survivor or listed in `lost`. An omitted broker could hold
/// newer records, and would continue to run its old Raft groups.
fn check_brokers(image: &Image, survivors: &[Survivor], lost: &[i32]) -> Result<(), RecoverError> {
    let is_here = |id: i32| survivors.iter().any(|survivor| survivor.id == id);
    if let Some(id) = lost.iter().find(|id| is_here(**id)) {
        return Err(refused(format!(
            "broker {id} is named as lost, and its directory is given"
        )));
    }
    if let Some(id) = lost.iter().find(|id| image.directory_of(**id).is_none()) {
        return Err(refused(format!("the cluster knows no broker {id}")));
    }
    let mut missing = image.broker_ids();
    missing.retain(|id| !is_here(*id) && !lost.contains(id));
    if !missing.is_empty() {
        return Err(refused(format!(
            "the cluster also has brokers {missing:?}; give their directories, or name them in --lost"
        )));
    }
    for Survivor {
        id, directory_id, ..
    } in survivors
    {
        if image.broker(*id).map(|known| known.directory_id) != *directory_id {
            return Err(refused(format!(
                "the directory of broker {id} is not part of the cluster any more; leave it out"
            )));
        }
    }
    Ok(())
}

/// Makes a partition's best copy its only voter. Returns the metadata records that assign the
/// partition to the remaining brokers.
fn restore(
    group: &mut Group,
    survivors: &mut [Survivor],
    topic: &Topic,
    partition: i32,
) -> Result<Vec<MetadataRecord>, RecoverError> {
    let (epoch, wanted) = topic.target(partition);
    let members = topic
        .partitions
        .get(partition as usize)
        .map_or(wanted, Vec::as_slice);
    let reached = group.force(
        survivors,
        &voter_ids(
            topic.initial_voters(partition),
            topic.founding_witness(partition),
        ),
        members,
        epoch,
        Vec::new(),
    )?;
    let record = MetadataRecord::PartitionReassigning {
        topic_id: topic.topic_id,
        partition,
        target: remaining(wanted, group.best()?.broker, survivors),
        // The running cluster chooses a witness if one is needed.
        witness: None,
        then: None,
    };
    // Repeat the record, each time raising the assignment epoch by one, until that exceeds
    // `reached`. The group may have reached epochs that only the lost metadata had, and accepts
    // only a later one.
    Ok((epoch..=reached).map(|_| record.clone()).collect())
}

/// Returns the surviving members of `brokers`, plus `chosen`.
fn remaining(brokers: &[i32], chosen: i32, survivors: &[Survivor]) -> Vec<i32> {
    let mut left = brokers.to_vec();
    left.retain(|id| survivors.iter().any(|survivor| survivor.id == *id));
    if !left.contains(&chosen) {
        left.push(chosen);
    }
    left
}
