//! The start of a broker whose data directory is empty: it is either new, or has lost its disk.
//!
//! Before it opens anything, the broker queries the initial voters and the brokers of `--join`. If
//! one of them recognises its node id, the broker waits until the controller admits it, and saves
//! the directory id that it is given. A crash before that leaves the directory empty, so the next
//! start queries again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use streamgauge_cluster::cluster::rejoin::{self, Answer};
use streamgauge_cluster::controller::METADATA_TOPIC;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_config::BrokerConfig;
use streamgauge_config::remote::RESTORE;
use streamgauge_process::{ids, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::peers::connection::ConnectionError;
use streamgauge_replica::peers::handshake::Protocol;
use streamgauge_replica::peers::joining::{self, JoiningPeer, Response};
use streamgauge_storage::StorageError;
use streamgauge_storage::checkpoint::MetaProperties;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::log::Log;
use streamgauge_tiering::restore::find_cluster;
use streamgauge_transport::tls::PeerTls;
use tokio::net::TcpListener;

use super::ServeError;
use super::core::meta_properties;
use super::upgrade_check;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long a sole voter waits for a connection from an existing cluster. Running brokers dial a
/// peer that is down at least once a second.
const DIAL_PATIENCE: Duration = Duration::from_millis(1_500);

/// If the data directory is empty, waits until the broker may start as a new or a readmitted one.
/// `listener` is its socket for other brokers.
pub(super) async fn if_empty(
    config: &BrokerConfig,
    disk: &dyn Disk,
    directory: &Path,
    listener: &TcpListener,
    tls: Option<&PeerTls>,
) -> Result<(), ServeError> {
    if !is_empty(disk, directory)? {
        return Ok(());
    }
    let joining_peer = JoiningPeer::new(config.node_id, config.cluster_id.clone(), tls);
    if config.voters() == [config.node_id] {
        return check_is_alone(config, &joining_peer, listener).await;
    }
    let refusing = async {
        loop {
            joining_peer.refuse_next(listener).await;
        }
    };
    let admitted = tokio::select! {
        admitted = ask_peers(config, &joining_peer) => admitted?,
        () = refusing => None,
    };
    if let Some(properties) = admitted {
        properties.write(disk, directory)?;
        logging::warn!("this broker has lost its data; it copies its replicas from the others");
    }
    Ok(())
}

/// Returns the configuration to start with. In a restore, an initial voter with an empty directory
/// adopts the lost cluster's id.
pub(super) async fn config_for_restore(
    config: &Arc<BrokerConfig>,
    disk: &dyn Disk,
    directory: &Path,
) -> Result<Arc<BrokerConfig>, ServeError> {
    let is_initial_voter = config.voters().contains(&config.node_id);
    if !(config.remote().restores && is_initial_voter && is_empty(disk, directory)?) {
        return Ok(Arc::clone(config));
    }
    let found = find_cluster(config).await;
    let mut config = BrokerConfig::clone(config);
    config.cluster_id = Some(found.map_err(|reason| ServeError::Security {
        part: RESTORE.to_owned(),
        reason,
    })?);
    Ok(Arc::new(config))
}

/// Whether the directory has neither an identity nor replicas. A first start that was interrupted
/// may have left a metadata log.
fn is_empty(disk: &dyn Disk, directory: &Path) -> Result<bool, ServeError> {
    if MetaProperties::read(disk, directory)?.is_some() {
        return Ok(false);
    }
    let names = disk.list(directory).map_err(StorageError::from)?;
    Ok(!names.iter().any(|name| {
        !name.starts_with(METADATA_TOPIC)
            && matches!(Log::topic_id(disk, &directory.join(name)), Ok(Some(_)))
    }))
}

/// Fails if a member of an existing cluster connects. A sole initial voter has no peer to query,
/// but brokers that have joined its cluster keep dialling it.
async fn check_is_alone(
    config: &BrokerConfig,
    joining_peer: &JoiningPeer<'_>,
    listener: &TcpListener,
) -> Result<(), ServeError> {
    let member = async {
        loop {
            if let Some(peer) = joining_peer.refuse_next(listener).await
                && peer.directory_id != joining::DIRECTORY_ID
                && let Some(cluster_id) = peer.cluster_id
            {
                return (peer.node_id, cluster_id);
            }
        }
    };
    let Ok((peer, cluster_id)) = tokio::time::timeout(DIAL_PATIENCE, member).await else {
        return Ok(());
    };
    Err(refused(format!(
        "broker {} has an empty data directory and would found a new cluster, but broker {peer} \
         of cluster {} expects it; the only broker in --peers cannot rejoin, so start it on its \
         former disk, or see docs/operations/recovery.md",
        config.node_id,
        cluster_id.escape_debug()
    )))
}

/// Queries the peers until this broker is readmitted or refused. Returns `None` if it is a new
/// broker.
async fn ask_peers(
    config: &BrokerConfig,
    joining_peer: &JoiningPeer<'_>,
) -> Result<Option<MetaProperties>, ServeError> {
    let request = rejoin::request(config.node_id, ids::new_id());
    let mut peers = config.join_peers();
    peers.extend(config.controller_quorum_voters.clone());
    peers.remove(&config.node_id);
    // Once a peer has recognised this broker's id, the broker must not start as a new one.
    let mut is_known = false;
    // The last reason that was logged for each peer.
    let mut logged = BTreeMap::new();
    logging::info!(voters = ?config.voters(), "the data directory is empty; asking the voters");
    loop {
        let asking: Vec<_> = peers
            .iter()
            .map(|(peer, address)| ask(joining_peer, *peer, address, &request))
            .collect();
        let responses = join_all(asking).await;
        let is_too_old = |it: &Result<_, _>| matches!(it, Err(ConnectionError::Release(_)));
        if responses.iter().any(is_too_old) {
            // Repeat the upgrade check: a peer that is too old has started since the first one.
            upgrade_check::check(joining_peer, &peers).await?;
        }
        let mut has_answer = false;
        for ((&peer, address), response) in peers.iter().zip(responses) {
            let mut is_news =
                |why: &str| logged.insert(peer, why.to_owned()).as_deref() != Some(why);
            let answer = match response {
                Ok(Response::Answered(answer)) => Answer::decode(&answer),
                Ok(_) => Answer::Unknown,
                Err(error) => {
                    let why = error.to_string();
                    if is_news(&why) {
                        logging::warn!(peer, %address, %why, "no connection to a broker");
                    }
                    continue;
                }
            };
            has_answer = true;
            match answer {
                Answer::Admitted {
                    cluster_id,
                    directory_id,
                } => return Ok(Some(meta_properties(config, cluster_id, directory_id))),
                Answer::Refused(reason) => return Err(refused(reason)),
                Answer::Wait(why) => {
                    is_known = true;
                    if is_news(&why) {
                        logging::warn!(peer, %why, "waiting to rejoin the cluster");
                    }
                }
                _ => {}
            }
        }
        if has_answer && !is_known {
            return Ok(None);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sends the request in the peer's protocol, unless the peer is too old for this broker.
async fn ask(
    joining_peer: &JoiningPeer<'_>,
    peer: i32,
    address: &str,
    request: &Bytes,
) -> Result<Response, ConnectionError> {
    let send = |protocol| joining_peer.ask(peer, address, protocol, request.clone());
    match send(Protocol::Current).await {
        Err(ConnectionError::Version(_)) => {
            let standing = upgrade_check::standing_of(joining_peer, peer, address).await;
            match standing.obstacle(peer) {
                Some(obstacle) => Err(ConnectionError::Release(obstacle)),
                None => send(Protocol::Earlier).await,
            }
        }
        response => response,
    }
}

fn refused(reason: String) -> ServeError {
    ServeError::Refused(Refusal::new(ErrorCode::DuplicateBrokerRegistration, reason))
}
