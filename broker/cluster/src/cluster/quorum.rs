//! The members of the metadata log: all registered brokers follow it, and the voters vote.
//!
//! The metadata log is a Raft group like any other. Its target membership comes from the image that
//! is built from the log itself. A joining broker is unknown to the others until it has registered,
//! so it contacts the brokers in its configuration: the initial voters, and those of `--join`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_config::BrokerConfig;
use streamgauge_process::logging;
use streamgauge_replica::replication::membership::Target;
use streamgauge_replica::replication::raft_id;

use super::{Cluster, ClusterAnswer, ClusterRequest};
use crate::controller::Controller;
use crate::controller::command::{Command, CommandAnswer};
use crate::controller::decide::Refusal;
use crate::controller::image::{BrokerInfo, Image};

const ASK_PATIENCE: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const WARNING_INTERVAL: Duration = Duration::from_secs(15);

/// The target membership of the metadata log.
pub fn target(image: &Image, initial_voters: &[i32]) -> Target {
    let voters = image.voters().map_or(initial_voters, Vec::as_slice);
    let learners = image
        .brokers()
        .map(|known| known.node_id)
        .filter(|id| !voters.contains(id));
    let may_follow = |id: &i32| !image.rejoins.is_removing(*id);
    Target {
        epoch: image.quorum_epoch(),
        voters: voters
            .iter()
            .copied()
            .filter(may_follow)
            .map(raft_id)
            .collect(),
        learners: learners.filter(may_follow).map(raft_id).collect(),
    }
}

/// Updates the metadata log's members and the other brokers' addresses whenever the image changes.
/// Runs until the controller stops.
pub async fn follow(cluster: Arc<Cluster>, controller: Controller, config: Arc<BrokerConfig>) {
    let mut changes = controller.changes();
    let initial_voters = config.voters();
    loop {
        changes.borrow_and_update();
        let (target, addresses) = controller.read(|image| {
            let addresses: Vec<(i32, String)> = image
                .brokers()
                // Initial voters keep their configured address, which may differ from the
                // registered one.
                .filter(|known| !config.controller_quorum_voters.contains_key(&known.node_id))
                .filter_map(|known| Some((known.node_id, known.peer.clone()?)))
                .collect();
            (target(image, &initial_voters), addresses)
        });
        controller.log().assign(target);
        if let Some(peers) = cluster.peers() {
            for (id, address) in addresses {
                peers.set_peer(id, address);
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Asks for the id of the cluster that this broker, which is not an initial voter, is to join.
/// Retries until the controller answers.
pub async fn cluster_to_join(cluster: &Cluster, config: &BrokerConfig) -> String {
    let asking = async {
        loop {
            if let Some(cluster_id) = discover(cluster, config, &[]).await {
                return cluster_id;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    with_warnings(asking).await
}

/// Registers a broker that is not an initial voter. Retries until the cluster accepts it, or
/// refuses it for good.
pub async fn join(
    cluster: &Cluster,
    config: &BrokerConfig,
    info: &BrokerInfo,
) -> Result<(), Refusal> {
    loop {
        if try_join(cluster, config, info, &[]).await? {
            return Ok(());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Makes one attempt to [`join`], also through the `known` brokers. Returns true on success.
pub(super) async fn try_join(
    cluster: &Cluster,
    config: &BrokerConfig,
    info: &BrokerInfo,
    known: &[i32],
) -> Result<bool, Refusal> {
    // Fetch the peers' addresses first. Without them, this broker would register and then wait for
    // the metadata forever.
    if discover(cluster, config, known).await.is_none() {
        return Ok(false);
    }
    let command = Command::RegisterBroker(info.clone());
    let answer = ask_peers(cluster, config, known, command).await;
    match answer.map(CommandAnswer::into_result) {
        Some(Ok(_)) => return Ok(true),
        Some(Err(refusal)) if refusal.is_of_registration() => return Err(refusal),
        Some(Err(refusal)) => logging::debug!(%refusal, "not joined yet"),
        None => {}
    }
    Ok(false)
}

/// Awaits `joining`, and logs a warning periodically until it completes.
pub(super) async fn with_warnings<T>(joining: impl Future<Output = T>) -> T {
    let mut joining = std::pin::pin!(joining);
    loop {
        match tokio::time::timeout(WARNING_INTERVAL, &mut joining).await {
            Ok(outcome) => return outcome,
            Err(_) => logging::warn!(
                "no controller has answered yet; start a majority of the voters, or, if the \
                 brokers of --peers have been removed, name a current one with --join"
            ),
        }
    }
}

/// The answer to [`Command::TellCluster`]. Earlier versions read it as a [`CommandAnswer`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Discovery {
    Cluster {
        cluster_id: String,
        #[serde(default)]
        peers: BTreeMap<i32, String>,
    },
}

/// Answers [`Command::TellCluster`] on any broker of a cluster that has been formed.
pub fn tell_cluster(image: &Image) -> Option<Vec<u8>> {
    let peers = image
        .brokers()
        .filter_map(|it| Some((it.node_id, it.peer.clone()?)));
    let discovery = Discovery::Cluster {
        cluster_id: Some(image.cluster_id())
            .filter(|id| !id.is_empty())?
            .to_owned(),
        peers: peers.collect(),
    };
    serde_json::to_vec(&discovery).ok()
}

/// The addresses in an answer to [`Command::TellCluster`].
pub fn told_peers(answer: &[u8]) -> BTreeMap<i32, String> {
    let told = serde_json::from_slice(answer).map(|Discovery::Cluster { peers, .. }| peers);
    told.unwrap_or_default()
}

/// Returns the cluster's id, and connects to the brokers that are not initial voters. The
/// controller may be one of them, and this broker must answer it to get the metadata.
async fn discover(cluster: &Cluster, config: &BrokerConfig, known: &[i32]) -> Option<String> {
    let Discovery::Cluster { cluster_id, peers } =
        ask_peers(cluster, config, known, Command::TellCluster).await?;
    for (id, address) in peers {
        if !config.controller_quorum_voters.contains_key(&id) {
            cluster.peers()?.set_peer(id, address);
        }
    }
    Some(cluster_id)
}

/// Sends the command to each broker in turn, and returns the first response. A broker that is not
/// the controller forwards a registration to it.
async fn ask_peers<T: DeserializeOwned>(
    cluster: &Cluster,
    config: &BrokerConfig,
    known: &[i32],
    command: Command,
) -> Option<T> {
    let request = ClusterRequest::Command(command);
    let configured = config.join_peers().into_keys().chain(config.voters());
    for peer in configured.chain(known.to_vec()) {
        let Ok(answer) = cluster.ask(peer, &request, ASK_PATIENCE).await else {
            continue;
        };
        if let Some(answer) = ClusterAnswer::decode(answer) {
            return serde_json::from_slice(&answer.payload).ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::controller::record::MetadataRecord;

    fn register(image: &mut Image, node_id: i32) {
        image.apply(MetadataRecord::Broker(BrokerInfo {
            node_id,
            directory_id: Uuid::from_u128(7),
            host: "h".into(),
            port: 9092,
            endpoints: Vec::new(),
            rack: None,
            peer: None,
            levels: None,
        }));
    }

    #[test]
    fn the_cluster_is_told_in_a_form_that_both_versions_read() {
        assert_eq!(tell_cluster(&Image::default()), None);
        let cluster_id = "c".to_owned();
        let peers = BTreeMap::from([(4, "h:9093".to_owned())]);
        let old = CommandAnswer::Cluster {
            cluster_id: cluster_id.clone(),
        };
        let new = serde_json::to_vec(&Discovery::Cluster { cluster_id, peers }).unwrap();
        assert_eq!(serde_json::from_slice::<CommandAnswer>(&new).unwrap(), old);
        assert!(serde_json::from_slice::<Discovery>(&serde_json::to_vec(&old).unwrap()).is_ok());
    }

    #[test]
    fn every_registered_broker_follows_and_each_change_has_an_epoch_of_its_own() {
        let mut image = Image::default();
        let initial_voters = [1, 2];
        assert_eq!(target(&image, &initial_voters).epoch, 0);
        register(&mut image, 1);
        register(&mut image, 4);
        let with_four = target(&image, &initial_voters);
        assert_eq!(
            (with_four.voters, with_four.learners),
            (vec![2, 3], vec![5])
        );
        register(&mut image, 4);
        assert_eq!(target(&image, &initial_voters).epoch, 2, "known already");
        image.apply(MetadataRecord::Voters { voters: vec![1, 4] });
        let changed = target(&image, &initial_voters);
        assert_eq!((changed.voters, changed.learners), (vec![2, 5], vec![]));
        image.apply(MetadataRecord::BrokerRemoved { node_id: 4 });
        assert_eq!(target(&image, &initial_voters).epoch, 4);
    }
}
