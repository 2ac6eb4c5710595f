//! Queries the running brokers for their release and feature level, before this broker modifies its
//! data directory.
//!
//! Opening the logs replays journals, so a broker that cannot join the cluster must detect that
//! first. It sends an ApiVersions request as a [`JoiningPeer`]. Peers that do not respond are
//! checked when they connect; see [`streamgauge_cluster::cluster::earlier_peers`].

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use streamgauge_cluster::cluster::earlier_peers::{EarlierPeers, way_forward};
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest, quorum};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::levels::{LAST_RELEASE, LAST_RELEASE_NAME, METADATA_VERSION};
use streamgauge_common::message::with_help;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::frame::{decode_response, encode_request};
use streamgauge_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use streamgauge_replica::peers::connection::ConnectionError;
use streamgauge_replica::peers::handshake::Protocol;
use streamgauge_replica::peers::joining::{JoiningPeer, Response};
use streamgauge_security::Caller;
use tokio::time::{Instant, sleep};

use super::ServeError;

/// The first version of ApiVersions with features.
const API_VERSIONS: i16 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long to wait for a starting peer of an earlier release, which may be waiting for this
/// broker.
const STARTING_PATIENCE: Duration = Duration::from_secs(10);

/// A peer's readiness for the upgrade, according to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The peer is down, belongs to another cluster, or runs this release and has no level to
    /// report.
    Silent,
    /// The peer runs an earlier release, and does not serve requests yet.
    Starting,
    /// The peer reports at least the feature level of the previous release.
    Ready(Protocol),
    /// The peer runs the previous release, but at this lower feature level.
    LowLevel(i16),
    /// The peer runs a release older than the previous one.
    OldRelease,
}

/// Fails if the running peers rule out a rolling upgrade.
pub(super) async fn check(
    joining_peer: &JoiningPeer<'_>,
    peers: &BTreeMap<i32, String>,
) -> Result<(), ServeError> {
    let deadline = Instant::now() + STARTING_PATIENCE;
    loop {
        let mut asking = FuturesUnordered::new();
        for (&peer, address) in peers {
            asking.push(async move { (peer, standing_of(joining_peer, peer, address).await) });
        }
        let mut standings = BTreeMap::new();
        while let Some((peer, standing)) = asking.next().await {
            // The cluster has the required `metadata.version`, so this broker may start. Peers that
            // are too old are rejected when they connect.
            if matches!(standing, Standing::Ready(_)) {
                return Ok(());
            }
            standings.insert(peer, standing);
        }
        if let Some(obstacle) = standings.iter().find_map(|(peer, it)| it.obstacle(*peer)) {
            let cause = format!("{obstacle}, so this broker has not changed its data directory");
            return Err(ServeError::Upgrade(with_help(&cause, way_forward())));
        }
        if !standings.values().any(|it| *it == Standing::Starting) || Instant::now() >= deadline {
            return Ok(());
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Polls the peers, and marks those as confirmed that run the previous release at that release's
/// feature level. A starting broker needs this while its own metadata is missing, or dates from
/// before the level was raised.
pub(super) struct Confirmation<'a> {
    joining_peer: &'a JoiningPeer<'a>,
    earlier: &'a EarlierPeers,
    /// The addresses of the peers that have not reported the required level yet.
    pending: BTreeMap<i32, String>,
    ready: BTreeSet<i32>,
}

impl<'a> Confirmation<'a> {
    pub(super) fn new(
        joining_peer: &'a JoiningPeer<'a>,
        peers: &BTreeMap<i32, String>,
        earlier: &'a EarlierPeers,
    ) -> Self {
        Self {
            joining_peer,
            earlier,
            pending: peers.clone(),
            ready: BTreeSet::new(),
        }
    }

    pub(super) async fn keep_asking(mut self) -> Infallible {
        loop {
            sleep(RETRY_DELAY).await;
            self.ask().await;
        }
    }

    pub(super) async fn ask(&mut self) {
        let (joining_peer, earlier) = (self.joining_peer, self.earlier);
        let mut asking = Vec::new();
        for (&peer, address) in &self.pending {
            asking.push(async move {
                let Standing::Ready(protocol) = standing_of(joining_peer, peer, address).await
                else {
                    return None;
                };
                if protocol == Protocol::Earlier {
                    earlier.confirm(peer);
                }
                let told = tell_cluster(joining_peer, peer, address, protocol).await?;
                Some((peer, quorum::told_peers(&told)))
            });
        }
        for (peer, others) in join_all(asking).await.into_iter().flatten() {
            self.ready.insert(peer);
            // Also query the peers that this one reports: the controller may not be in the
            // settings.
            for (other, address) in others {
                self.pending.entry(other).or_insert(address);
            }
        }
        self.pending.retain(|peer, _| !self.ready.contains(peer));
    }
}

pub(super) async fn standing_of(
    joining_peer: &JoiningPeer<'_>,
    peer: i32,
    address: &str,
) -> Standing {
    let ask = |protocol| async move {
        let response = joining_peer
            .ask(peer, address, protocol, api_versions())
            .await;
        (Standing::of(protocol, &response), response.err())
    };
    let standing = match ask(Protocol::Current).await {
        (_, Some(error)) if error.wants_earlier_protocol() => ask(Protocol::Earlier).await.0,
        (standing, _) => standing,
    };
    if standing != Standing::Starting
        || tell_cluster(joining_peer, peer, address, Protocol::Earlier)
            .await
            .is_none()
    {
        return standing;
    }
    // The peer serves requests, so it has either just started or cannot parse ApiVersions. Retry to
    // find out which.
    match ask(Protocol::Earlier).await.0 {
        Standing::Starting => Standing::OldRelease,
        standing => standing,
    }
}

impl Standing {
    fn of(protocol: Protocol, response: &Result<Response, ConnectionError>) -> Self {
        let levels = match response {
            Ok(Response::Answered(answer)) => levels_in(answer),
            Ok(Response::Disowned(_)) => return Self::OldRelease,
            Err(error) if error.is_of_first_release() => return Self::OldRelease,
            Ok(Response::Refused(_)) | Err(_) => return Self::Silent,
        };
        match levels {
            Some((_, level)) if level >= LAST_RELEASE => Self::Ready(protocol),
            _ if protocol == Protocol::Current => Self::Silent,
            Some((max, level)) if max >= LAST_RELEASE => Self::LowLevel(level),
            Some(_) => Self::OldRelease,
            None => Self::Starting,
        }
    }

    /// Why the peer rules out a rolling upgrade, if it does.
    pub(super) fn obstacle(self, peer: i32) -> Option<String> {
        match self {
            Self::LowLevel(level) => Some(format!(
                "broker {peer} runs release {LAST_RELEASE_NAME} at {METADATA_VERSION} {level}"
            )),
            Self::OldRelease => Some(format!(
                "broker {peer} runs a release before {LAST_RELEASE_NAME}"
            )),
            Self::Silent | Self::Starting | Self::Ready(_) => None,
        }
    }
}

fn api_versions() -> Bytes {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("streamgauge"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let frame = encode_request(0, "streamgauge", API_VERSIONS, &request);
    // Constants cannot fail to encode.
    let frame = frame.map(|frame| frame.slice(4..)).unwrap_or_default();
    ClusterRequest::Kafka(Caller::clone(&Caller::broker()), frame).encode()
}

/// Decodes the highest level that a peer supports, and the finalized level of its cluster.
fn levels_in(answer: &Bytes) -> Option<(i16, i16)> {
    let frame = ClusterAnswer::decode(answer.clone())?.payload;
    let frame = frame.slice_ref(frame.get(4..)?);
    let (_, response) = decode_response::<ApiVersionsResponse>(frame, API_VERSIONS).ok()?;
    let mut supported = response.supported_features.iter();
    let supported = supported.find(|it| it.name.as_str() == METADATA_VERSION)?;
    let mut finalized = response.finalized_features.iter();
    let finalized = finalized.find(|it| it.name.as_str() == METADATA_VERSION)?;
    Some((supported.max_version, finalized.max_version_level))
}

/// Sends `TellCluster`, which the controllers of all releases serve, and returns the response.
async fn tell_cluster(
    joining_peer: &JoiningPeer<'_>,
    peer: i32,
    address: &str,
    protocol: Protocol,
) -> Option<Bytes> {
    let request = ClusterRequest::Command(Command::TellCluster).encode();
    match joining_peer.ask(peer, address, protocol, request).await {
        Ok(Response::Answered(answer)) => Some(ClusterAnswer::decode(answer)?.payload),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::frame::encode_response;
    use streamgauge_protocol::messages::api_versions_response::{
        FinalizedFeatureKey, SupportedFeatureKey,
    };

    use super::*;

    fn answer(max: i16, level: i16) -> Result<Response, ConnectionError> {
        let name = || StrBytes::from_static_str(METADATA_VERSION);
        let supported = SupportedFeatureKey::default().with_name(name());
        let finalized = FinalizedFeatureKey::default().with_name(name());
        let response = ApiVersionsResponse::default()
            .with_supported_features(vec![supported.with_max_version(max)])
            .with_finalized_features(vec![finalized.with_max_version_level(level)]);
        let frame = encode_response(0, API_VERSIONS, &response).unwrap();
        Ok(Response::Answered(ClusterAnswer::done(0, &frame)))
    }

    #[test]
    fn an_earlier_peer_must_run_the_last_release_at_its_level() {
        let (last, before) = (LAST_RELEASE, LAST_RELEASE - 1);
        for (response, standing) in [
            (answer(last, last), Standing::Ready(Protocol::Earlier)),
            (answer(last, before), Standing::LowLevel(before)),
            (answer(before, before), Standing::OldRelease),
            (Ok(Response::Disowned(String::new())), Standing::OldRelease),
            (Err(ConnectionError::Version(1)), Standing::OldRelease),
            (
                Ok(Response::Answered(ClusterAnswer::not_done())),
                Standing::Starting,
            ),
            (
                Ok(Response::Answered(ClusterAnswer::done(0, b"x"))),
                Standing::Starting,
            ),
            (Ok(Response::Refused(String::new())), Standing::Silent),
            (Err(ConnectionError::Closed), Standing::Silent),
        ] {
            assert_eq!(Standing::of(Protocol::Earlier, &response), standing);
        }
    }

    #[test]
    fn a_peer_of_this_release_is_no_obstacle_to_a_cold_start() {
        let response = answer(LAST_RELEASE + 1, LAST_RELEASE - 1);
        assert_eq!(Standing::of(Protocol::Current, &response), Standing::Silent);
    }
}
