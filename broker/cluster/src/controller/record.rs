//! The records of the cluster's metadata log, `__cluster_metadata`.
//!
//! Each record is one JSON object in the value of a Kafka record, tagged by `type`. There are few
//! records, they can be read with any Kafka tool (`kafka-dump-log`, a console consumer), and new
//! fields can be added. The image ([`super::image::Image`]) is built by applying the records in
//! order, and from nothing else.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::version::Versions;
use streamgauge_process::ids::base64;
use streamgauge_security::Caller;
use streamgauge_security::policy::Change;
use uuid::Uuid;

use super::features::Feature;
use super::gaps::Gap;
use super::image::{BrokerInfo, Image, Piece};
use super::job_gaps::JobGaps;
use super::mirrors::Mirror;
use super::store_claim::StoreClaim;
use super::topic_configs::TopicConfigs;
use super::web_sessions::WebSession;

/// One change of the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum MetadataRecord {
    /// The identity of the cluster; in the first batch of a new log.
    Cluster { cluster_id: String },
    /// Sets the feature level, which limits the formats that brokers may write; see
    /// [`super::levels`].
    Level { level: i16 },
    /// A piece of the image as it was at the offset `begins_at`, where the snapshot has its first
    /// record; see [`super::snapshot`].
    Snapshot { begins_at: i64, piece: Piece },
    /// The cluster's claim on the remote store, replacing the one that it had.
    StoreClaim { claim: StoreClaim },
    /// Registers a new broker, or updates the address of a registered one.
    Broker(BrokerInfo),
    /// Permanently removes a broker from the cluster.
    BrokerRemoved { node_id: i32 },
    /// Assigns a new directory id to a broker that has lost its data; see [`super::rejoin`].
    DirectoryReplaced {
        node_id: i32,
        #[serde(with = "base64")]
        directory_id: Uuid,
    },
    /// The metadata group has removed the broker's former directory, and may add the new one.
    BrokerReadmitted { node_id: i32 },
    /// The brokers that vote on the metadata from here on (KIP-853). Before the first such record,
    /// the initial voters vote.
    Voters { voters: Vec<i32> },
    /// A topic with its partitions and the configs that it was created with.
    Topic {
        name: String,
        #[serde(with = "base64")]
        topic_id: Uuid,
        /// The replicas (broker ids) of each partition, in partition order.
        partitions: Vec<Vec<i32>>,
        /// The witness of each of these partitions; empty if none has one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        witnesses: Vec<Option<i32>>,
        #[serde(default)]
        configs: TopicConfigs,
    },
    /// Partitions added to a topic, after those that it has.
    PartitionsAdded {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partitions: Vec<Vec<i32>>,
        /// The witness of each of these partitions; empty if none has one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        witnesses: Vec<Option<i32>>,
    },
    /// Starts a partition reassignment (KIP-455). The old replicas stay until it completes.
    PartitionReassigning {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        target: Vec<i32>,
        /// The witness that goes with `target`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        witness: Option<i32>,
        /// The target of a follow-up reassignment, which starts as soon as this one completes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        then: Option<Vec<i32>>,
    },
    /// Completes the partition reassignment with this epoch.
    PartitionReassigned {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        epoch: u64,
    },
    /// A topic was deleted, with its partitions, configs and declaration.
    TopicRemoved {
        #[serde(with = "base64")]
        topic_id: Uuid,
    },
    /// All dynamic configs of a topic, replacing those that it had.
    TopicConfigs {
        #[serde(with = "base64")]
        topic_id: Uuid,
        configs: TopicConfigs,
    },
    /// All dynamic configs of a broker, or of all brokers if `broker_id` is absent.
    BrokerConfigs {
        broker_id: Option<i32>,
        configs: BTreeMap<String, String>,
    },
    /// All settings of a client metrics subscription. An empty map deletes the subscription.
    ClientMetricsConfigs {
        name: String,
        configs: BTreeMap<String, String>,
    },
    /// All settings of a group.
    GroupConfigs {
        group_id: String,
        configs: BTreeMap<String, String>,
    },
    /// Producer ids below this one have been given out.
    ProducerIds { next_producer_id: i64 },
    /// The producer id with which the merge stage of a derived topic writes its results.
    AggregationProducer {
        #[serde(with = "base64")]
        topic_id: Uuid,
        producer_id: i64,
    },
    /// The versions of a derived topic's job, replacing those that it had.
    JobVersions {
        #[serde(with = "base64")]
        topic_id: Uuid,
        versions: Versions,
    },
    /// The caller with whose permissions the job of a derived topic runs.
    Owner {
        #[serde(with = "base64")]
        topic_id: Uuid,
        owner: Caller,
    },
    /// The source and the state of a mirror. The first such record precedes that of the topic.
    Mirror {
        #[serde(with = "base64")]
        topic_id: Uuid,
        mirror: Mirror,
    },
    /// The source records that a job has missed. Replaces the job's previous gaps.
    JobGaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        gaps: JobGaps,
    },
    /// All gaps that links have in a partition, replacing those that it had.
    Gaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        gaps: Vec<Gap>,
    },
    /// Changes of ACLs, users and quotas, which take effect together.
    Policy { changes: Vec<Change> },
    /// Sets a dashboard's YAML declaration, or deletes the dashboard if that is `None`.
    Dashboard {
        name: String,
        declaration: Option<String>,
    },
    /// Sets a session of the web UI, or ends it if `session` is `None`.
    WebSession {
        key: String,
        session: Option<WebSession>,
    },
}

impl MetadataRecord {
    /// The record with its jobs in the newest form that all brokers can read.
    pub(super) fn for_level_of(mut self, image: &Image) -> MetadataRecord {
        match &mut self {
            _ if !image.supports(Feature::JobRecords) => {}
            Self::Topic { configs, .. } | Self::TopicConfigs { configs, .. } => {
                configs.store_as_record();
            }
            Self::JobVersions { versions, .. } => versions.store_as_records(),
            _ => {}
        }
        self
    }

    /// The bytes of the record's value.
    pub fn encode(&self) -> Vec<u8> {
        // A tree of strings and integers with string keys cannot fail to serialise.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads a record's value; fails on bytes that no version of this program wrote.
    pub fn decode(value: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(value)
    }
}

#[cfg(test)]
mod tests {
    use super::super::image::Endpoint;
    use super::*;

    #[test]
    fn a_record_reads_back_as_it_was_written() {
        let record = MetadataRecord::Topic {
            name: "orders".into(),
            topic_id: Uuid::from_u128(7),
            partitions: vec![vec![1], vec![1]],
            witnesses: vec![None, Some(3)],
            configs: BTreeMap::from([("retention.ms".into(), "1000".into())]).into(),
        };
        assert_eq!(MetadataRecord::decode(&record.encode()).unwrap(), record);
    }

    #[test]
    fn a_broker_that_registered_without_endpoints_is_reached_there_by_all() {
        let old = br#"{"type":"broker","node_id":1,"directory_id":"AAAAAAAAAAAAAAAAAAAAAQ","host":"a","port":9092}"#;
        let Ok(MetadataRecord::Broker(known)) = MetadataRecord::decode(old) else {
            panic!("a record of an earlier version");
        };
        let address = known.address_for("ANY").unwrap();
        assert_eq!((address.host.as_str(), address.port), ("a", 9092));
    }

    #[test]
    fn a_broker_is_seen_as_the_clients_listener_is_advertised() {
        let endpoint = |listener: &str, port| Endpoint {
            listener: listener.into(),
            host: listener.to_lowercase(),
            port,
        };
        let known = BrokerInfo {
            node_id: 1,
            directory_id: Uuid::from_u128(1),
            host: "in".into(),
            port: 1,
            endpoints: vec![endpoint("IN", 1), endpoint("OUT", 2)],
            rack: None,
            peer: None,
            levels: None,
        };
        let record = MetadataRecord::Broker(known.clone());
        assert_eq!(MetadataRecord::decode(&record.encode()).unwrap(), record);
        let port = |listener| known.address_for(listener).map(|address| address.port);
        assert_eq!(
            [port("IN"), port("OUT"), port("OTHER")],
            [Some(1), Some(2), None]
        );
    }
}
