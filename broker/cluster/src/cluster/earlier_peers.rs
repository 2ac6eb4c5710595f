//! Decides which older brokers this one accepts as peers: only those of the previous release, and
//! only while the cluster is at that release's `metadata.version`.
//!
//! The handshake shows that a peer runs an earlier release, but not which one. The peer's
//! registration in the metadata does. A broker whose metadata is missing or outdated must query the
//! peer.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use streamgauge_replica::peers::handshake::Verdict;

use crate::controller::image::{BrokerInfo, Image};
use crate::controller::levels::{LAST_RELEASE, LAST_RELEASE_NAME, METADATA_VERSION};

/// The peers that confirmed the previous release and its level during this broker's startup.
#[derive(Debug, Default)]
pub struct EarlierPeers(Mutex<BTreeSet<i32>>);

impl EarlierPeers {
    pub fn confirm(&self, peer: i32) {
        self.confirmed().insert(peer);
    }

    /// Decides whether to accept a connection with a peer that runs an earlier release.
    pub fn check_peer(&self, image: &Image, peer: i32) -> Verdict {
        let level = image.level();
        if level <= LAST_RELEASE && self.confirmed().contains(&peer) {
            return Verdict::Accepted;
        }
        if level < LAST_RELEASE {
            // Refuse the peer without making it exit, as its release may still have the majority.
            let way_forward = way_forward();
            return Verdict::Refused(format!(
                "broker {peer} runs an earlier release; {way_forward}"
            ));
        }
        let knows_level = |known: &BrokerInfo| known.known_levels().contains(level);
        if level == LAST_RELEASE && image.broker(peer).is_none_or(knows_level) {
            return Verdict::Accepted;
        }
        Verdict::Disowned(format!(
            "the cluster has {METADATA_VERSION} {level}, and broker {peer} runs a release from \
             before it; start that broker with release {}",
            env!("CARGO_PKG_VERSION")
        ))
    }

    fn confirmed(&self) -> MutexGuard<'_, BTreeSet<i32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns upgrade instructions for a cluster that is too old for a rolling upgrade.
pub fn way_forward() -> String {
    format!(
        "a rolling upgrade starts only from release {LAST_RELEASE_NAME} at {METADATA_VERSION} \
         {LAST_RELEASE}. Either run {LAST_RELEASE_NAME} on all brokers and raise the level with \
         `kafka-features.sh upgrade --feature {METADATA_VERSION}={LAST_RELEASE}`, or stop all \
         brokers, copy their data directories, and start them with release {}",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::controller::levels::{KNOWN, Levels};
    use crate::controller::record::MetadataRecord;

    /// The verdict on broker 2, which has registered with levels up to `max`, if at all.
    fn verdict_of(level: i16, max: Option<i16>, is_confirmed: bool) -> &'static str {
        let mut image = Image::default();
        image.apply(MetadataRecord::Level { level });
        if let Some(max) = max {
            image.apply(MetadataRecord::Broker(BrokerInfo {
                node_id: 2,
                directory_id: Uuid::from_u128(1),
                host: "b".into(),
                port: 9092,
                endpoints: Vec::new(),
                rack: None,
                peer: None,
                levels: Some(Levels { max, ..KNOWN }),
            }));
        }
        let peers = EarlierPeers::default();
        peers.confirm(if is_confirmed { 2 } else { 3 });
        match peers.check_peer(&image, 2) {
            Verdict::Accepted => "accepted",
            Verdict::Refused(_) => "refused",
            Verdict::Disowned(_) => "disowned",
        }
    }

    #[test]
    fn only_the_last_release_at_its_level_is_accepted() {
        let (last, before) = (LAST_RELEASE, LAST_RELEASE - 1);
        assert_eq!(verdict_of(last, Some(last), false), "accepted");
        assert_eq!(
            verdict_of(last, Some(KNOWN.max), false),
            "accepted",
            "a rollback"
        );
        assert_eq!(
            verdict_of(last, None, false),
            "accepted",
            "its registration is checked"
        );
        assert_eq!(
            verdict_of(last, Some(before), false),
            "disowned",
            "it has missed a cold start"
        );
        assert_eq!(verdict_of(KNOWN.max, Some(KNOWN.max), true), "disowned");
        for max in [None, Some(before), Some(last)] {
            assert_eq!(verdict_of(before, max, false), "refused");
        }
    }

    #[test]
    fn a_peer_s_own_report_overrides_outdated_metadata() {
        let before = LAST_RELEASE - 1;
        assert_eq!(verdict_of(before, Some(before), true), "accepted");
        assert_eq!(verdict_of(before, None, true), "accepted");
    }
}
