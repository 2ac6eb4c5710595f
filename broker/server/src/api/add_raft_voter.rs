//! AddRaftVoter, versions 0 and 1 (KIP-853, KIP-1186), and RemoveRaftVoter, version 0: change the
//! voters of the metadata quorum.
//!
//! A broker must be registered before it can vote, so it already replicates the metadata log. The
//! response is sent when the log's Raft group has the new voters. If that times out, the change is
//! rolled back. With `AckWhenCommitted` false (version 1), the response is sent once the change is
//! logged, and the change continues in the background.

use std::time::Duration;

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use tokio::time::Instant;
use uuid::Uuid;

use super::Context;
use super::kafka::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_replica::shard::event::ReplicaPosition;
use streamgauge_security::{Operation, Resource};

/// The timeout for RemoveRaftVoter, whose request has no timeout field.
const REMOVE_PATIENCE: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// If the client does not wait for the change, the new voter must have been in contact within this
/// many milliseconds (Kafka's `LeaderState.isReplicaCaughtUp`).
const HEARD_MS_MAX: i64 = 60 * 60 * 1_000;

pub async fn add(context: Context, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
    match try_add(&context, request).await {
        Ok(()) => AddRaftVoterResponse::default(),
        Err(refusal) => AddRaftVoterResponse::default()
            .with_error_code(refusal.code.code())
            .with_error_message(Some(StrBytes::from_string(refusal.message))),
    }
}

async fn try_add(context: &Context, request: AddRaftVoterRequest) -> Result<(), Refusal> {
    let patience = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let cluster_id = request.cluster_id.map(|id| id.to_string());
    let (id, directory_id) = (request.voter_id, request.voter_directory_id);
    let decide = move |image: &Image, voters: &[i32]| {
        check_cluster(image, cluster_id.as_deref())?;
        add_voter(image, voters, id, directory_id)
    };
    if request.ack_when_committed {
        return change(context, decide, patience).await;
    }
    // Accept only a broker that has already caught up. The request does not wait for the change, so
    // nothing would roll it back if the new voter never caught up.
    let positions = context.broker.node.controller.log().replicas().await;
    let is_there = has_caught_up(&positions.unwrap_or_default(), id);
    let decide_now = move |image: &Image, voters: &[i32]| {
        let voters = decide(image, voters)?;
        match is_there {
            true => Ok(voters),
            false => Err(Refusal::new(
                ErrorCode::RequestTimedOut,
                format!("broker {id} does not keep up with the metadata log"),
            )),
        }
    };
    log_voters(context, decide_now).await.map(|_| ())
}

/// Whether the broker has caught up at least once, and was in contact within [`HEARD_MS_MAX`].
fn has_caught_up(positions: &[ReplicaPosition], broker: i32) -> bool {
    positions.iter().any(|position| {
        position.broker == broker
            && position.caught_up_ms_ago.is_some()
            && position.heard_ms_ago.is_some_and(|ago| ago < HEARD_MS_MAX)
    })
}

pub async fn remove(context: Context, request: RemoveRaftVoterRequest) -> RemoveRaftVoterResponse {
    let cluster_id = request.cluster_id.map(|id| id.to_string());
    let (id, directory_id) = (request.voter_id, request.voter_directory_id);
    let decide = move |image: &Image, voters: &[i32]| {
        check_cluster(image, cluster_id.as_deref())?;
        remove_voter(image, voters, id, directory_id)
    };
    match change(&context, decide, REMOVE_PATIENCE).await {
        Ok(()) => RemoveRaftVoterResponse::default(),
        Err(refusal) => RemoveRaftVoterResponse::default()
            .with_error_code(refusal.code.code())
            .with_error_message(Some(StrBytes::from_string(refusal.message))),
    }
}

fn check_cluster(image: &Image, asked: Option<&str>) -> Result<(), Refusal> {
    match asked {
        Some(asked) if asked != image.cluster_id() => Err(Refusal::new(
            ErrorCode::InconsistentClusterId,
            format!("this is cluster {}", image.cluster_id()),
        )),
        _ => Ok(()),
    }
}

fn add_voter(
    image: &Image,
    voters: &[i32],
    id: i32,
    directory_id: Uuid,
) -> Result<Vec<i32>, Refusal> {
    if voters.contains(&id) {
        let message = format!("broker {id} is a voter already");
        return Err(Refusal::new(ErrorCode::DuplicateVoter, message));
    }
    let known = image.broker(id).map(|known| known.directory_id);
    if known != Some(directory_id) {
        return Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("broker {id} is not registered with that directory; start it first"),
        ));
    }
    Ok([voters, &[id]].concat())
}

fn remove_voter(
    image: &Image,
    voters: &[i32],
    id: i32,
    directory_id: Uuid,
) -> Result<Vec<i32>, Refusal> {
    if !voters.contains(&id) || image.directory_of(id) != Some(directory_id) {
        let message = format!("broker {id} with that directory is not a voter");
        return Err(Refusal::new(ErrorCode::VoterNotFound, message));
    }
    let left: Vec<i32> = voters
        .iter()
        .copied()
        .filter(|voter| *voter != id)
        .collect();
    if left.is_empty() {
        let message = "the last voter cannot be removed".to_owned();
        return Err(Refusal::new(ErrorCode::InvalidRequest, message));
    }
    Ok(left)
}

/// Writes the new voters to the metadata log. Returns the previous voters.
async fn log_voters(
    context: &Context,
    decide: impl FnOnce(&Image, &[i32]) -> Result<Vec<i32>, Refusal> + Send + 'static,
) -> Result<Vec<i32>, Refusal> {
    context.demand(Operation::Alter, Resource::Cluster)?;
    let initial_voters = context.broker.node.config.voters();
    let decided = context.write(move |image| {
        let before = image.voters().cloned().unwrap_or(initial_voters);
        match decide(image, &before) {
            Ok(voters) => (vec![MetadataRecord::Voters { voters }], Ok(before)),
            Err(refusal) => (Vec::new(), Err(refusal)),
        }
    });
    decided.await?
}

/// Logs the new voters, and waits until the Raft group has them. Rolls back after `patience`.
async fn change(
    context: &Context,
    decide: impl FnOnce(&Image, &[i32]) -> Result<Vec<i32>, Refusal> + Send + 'static,
    patience: Duration,
) -> Result<(), Refusal> {
    let deadline = Instant::now() + patience;
    let before = log_voters(context, decide).await?;
    let epoch = context.broker.node.controller.read(Image::quorum_epoch);
    let log = context.broker.node.controller.log();
    while log.view().settled() < epoch {
        if Instant::now() >= deadline {
            let back = move |_: &Image| (vec![MetadataRecord::Voters { voters: before }], ());
            // If the rollback cannot be logged, the next controller continues the change.
            drop(context.write(back).await);
            return Err(Refusal::new(
                ErrorCode::RequestTimedOut,
                "the voters do not keep up with the metadata log; they stay as they were",
            ));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use streamgauge_cluster::controller::image::BrokerInfo;

    fn image() -> Image {
        let mut image = Image::default();
        for node_id in [1, 4] {
            image.apply(MetadataRecord::Broker(BrokerInfo {
                node_id,
                directory_id: Uuid::from_u128(node_id as u128),
                host: "h".into(),
                port: 9092,
                endpoints: Vec::new(),
                rack: None,
                peer: None,
                levels: None,
            }));
        }
        image
    }

    #[test]
    fn only_a_registered_broker_with_its_own_directory_comes_to_vote() {
        let image = image();
        let add = |id, directory| {
            add_voter(&image, &[1], id, Uuid::from_u128(directory)).map_err(|refusal| refusal.code)
        };
        assert_eq!(add(4, 4), Ok(vec![1, 4]));
        assert_eq!(add(4, 9), Err(ErrorCode::InvalidRequest));
        assert_eq!(add(5, 5), Err(ErrorCode::InvalidRequest));
        assert_eq!(add(1, 1), Err(ErrorCode::DuplicateVoter));
    }

    #[test]
    fn a_voter_that_nobody_waits_for_has_caught_up_before() {
        let at = |broker, heard_ms_ago, caught_up_ms_ago| ReplicaPosition {
            broker,
            is_voter: false,
            log_end_offset: 7,
            heard_ms_ago,
            caught_up_ms_ago,
        };
        let positions = [
            at(2, Some(100), Some(5_000)),
            at(3, Some(100), None),
            at(4, Some(HEARD_MS_MAX), Some(HEARD_MS_MAX)),
            at(5, None, None),
        ];
        let caught_up = |broker| has_caught_up(&positions, broker);
        assert_eq!(
            [2, 3, 4, 5, 6].map(caught_up),
            [true, false, false, false, false]
        );
    }

    #[test]
    fn one_voter_stays() {
        let image = image();
        let remove = |voters: &[i32], id, directory| {
            remove_voter(&image, voters, id, Uuid::from_u128(directory))
                .map_err(|refusal| refusal.code)
        };
        assert_eq!(remove(&[1, 4], 1, 1), Ok(vec![4]));
        assert_eq!(remove(&[1], 1, 1), Err(ErrorCode::InvalidRequest));
        assert_eq!(remove(&[1], 4, 4), Err(ErrorCode::VoterNotFound));
        assert_eq!(remove(&[1, 4], 4, 7), Err(ErrorCode::VoterNotFound));
    }
}
