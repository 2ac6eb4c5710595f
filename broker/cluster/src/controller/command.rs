//! The commands that brokers send to the controller on their own behalf. Clients' requests are
//! forwarded as they are.

use serde::{Deserialize, Serialize};
use streamgauge_catalog::version::Step;
use streamgauge_config::{AGGREGATION_PAUSED, AGGREGATION_PAUSED_REASON};
use streamgauge_process::ids::base64;
use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::decide::{NewTopic, Refusal};
use super::gaps::{self, GapChange};
use super::image::{BrokerInfo, Image};
use super::job_gaps::{self, JobGapChange};
use super::mirrors::MirrorChange;
use super::record::MetadataRecord;
use super::web_sessions::SessionChange;
use super::{job_steps, levels, reassign};

/// A metadata change that a broker requests from the controller.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Command {
    /// Creates an internal topic, or one that a client's request creates implicitly.
    CreateTopic(NewTopic),
    /// Deletes a topic by id, so that a newer topic with the same name is not affected.
    DeleteTopic {
        #[serde(with = "base64")]
        topic_id: Uuid,
    },
    /// Allocates `count` producer ids that are unique in the cluster.
    AllocateProducerIds { count: i64 },
    /// Allocates the producer ids of a job. A repeated request returns the same ids.
    AssignAggregationProducers {
        #[serde(with = "base64")]
        topic_id: Uuid,
        count: i64,
    },
    /// Reports that a job version has completed its handover phase of this epoch.
    JobStep {
        #[serde(with = "base64")]
        topic_id: Uuid,
        version: u32,
        epoch: u64,
        step: Step,
    },
    /// Reports or accepts the source records that a job has missed.
    JobGaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        change: JobGapChange,
    },
    /// Pauses a job that may have crashed a broker.
    PauseJob {
        #[serde(with = "base64")]
        topic_id: Uuid,
        reason: String,
    },
    /// Reports that the partition's Raft group has completed the reassignment with this epoch.
    PartitionSettled {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        epoch: u64,
    },
    /// Reports that the files of the replica on `broker` are corrupt.
    ReplicaDamaged {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        broker: i32,
    },
    /// Creates or changes a mirror.
    Mirror {
        #[serde(with = "base64")]
        topic_id: Uuid,
        change: MirrorChange,
    },
    /// Changes a link's gaps, the offset ranges of a topic that it could not copy.
    Gaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        link: String,
        change: GapChange,
    },
    /// Asks for the cluster's id.
    TellCluster,
    /// Registers a broker, or its new address.
    RegisterBroker(BrokerInfo),
    /// Creates or changes a dashboard; without a declaration, deletes it.
    SetDashboard {
        name: String,
        declaration: Option<String>,
    },
    /// Begins, renews or ends a session of the web UI.
    WebSession { key: String, change: SessionChange },
}

/// The maximum number of dashboards in a cluster. Every broker keeps all of them in memory.
const DASHBOARDS_MAX: usize = 1_000;

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CommandAnswer {
    Done,
    Cluster {
        cluster_id: String,
    },
    /// The first of a consecutive range of allocated producer ids.
    ProducerIds {
        first: i64,
    },
    Refused {
        code: i16,
        message: String,
    },
}

impl CommandAnswer {
    pub fn refused(refusal: Refusal) -> Self {
        Self::Refused {
            code: refusal.code.code(),
            message: refusal.message,
        }
    }

    pub fn into_result(self) -> Result<Option<i64>, Refusal> {
        match self {
            Self::Done | Self::Cluster { .. } => Ok(None),
            Self::ProducerIds { first } => Ok(Some(first)),
            Self::Refused { code, message } => {
                let code = ErrorCode::try_from_code(code).unwrap_or(ErrorCode::UnknownServerError);
                Err(Refusal::new(code, message))
            }
        }
    }
}

/// Returns the records and the response for any command except `CreateTopic` and `Mirror`, which
/// also depend on the brokers' configuration.
pub fn decide(image: &Image, command: Command) -> (Vec<MetadataRecord>, CommandAnswer) {
    match command {
        Command::CreateTopic(_) | Command::Mirror { .. } => (Vec::new(), CommandAnswer::Done),
        Command::DeleteTopic { topic_id } => {
            let removed = image
                .topic_by_id(topic_id)
                .map(|_| MetadataRecord::TopicRemoved { topic_id });
            (removed.into_iter().collect(), CommandAnswer::Done)
        }
        Command::AllocateProducerIds { count } => {
            let first = image.next_producer_id();
            let record = MetadataRecord::ProducerIds {
                next_producer_id: first.saturating_add(count.max(0)),
            };
            (vec![record], CommandAnswer::ProducerIds { first })
        }
        Command::AssignAggregationProducers { topic_id, count } => {
            let Some(topic) = image.topic_by_id(topic_id) else {
                let refusal = Refusal::new(ErrorCode::UnknownTopicId, "the topic was deleted");
                return (Vec::new(), CommandAnswer::refused(refusal));
            };
            if let Some(first) = topic.aggregation_producer_id {
                return (Vec::new(), CommandAnswer::ProducerIds { first });
            }
            if image.versions_of(topic_id).is_some() {
                let refusal = Refusal::new(
                    ErrorCode::InvalidRequest,
                    "the job was replaced before it began",
                );
                return (Vec::new(), CommandAnswer::refused(refusal));
            }
            let producer_id = image.next_producer_id();
            let records = vec![
                MetadataRecord::ProducerIds {
                    next_producer_id: producer_id.saturating_add(count.max(0)),
                },
                MetadataRecord::AggregationProducer {
                    topic_id,
                    producer_id,
                },
            ];
            (records, CommandAnswer::ProducerIds { first: producer_id })
        }
        Command::JobStep {
            topic_id,
            version,
            epoch,
            step,
        } => match job_steps::take_step(image, topic_id, (version, epoch), step) {
            Ok(records) => (records, CommandAnswer::Done),
            Err(reason) => {
                let refusal = Refusal::new(ErrorCode::InvalidRequest, reason);
                (Vec::new(), CommandAnswer::refused(refusal))
            }
        },
        Command::JobGaps { topic_id, change } => match job_gaps::decide(image, topic_id, &change) {
            Ok(records) => (records, CommandAnswer::Done),
            Err(refusal) => (Vec::new(), CommandAnswer::refused(refusal)),
        },
        Command::PauseJob { topic_id, reason } => {
            let record = image.topic_by_id(topic_id).map(|topic| {
                let mut configs = topic.configs.clone();
                configs.insert(AGGREGATION_PAUSED.to_owned(), "true".to_owned());
                configs.insert(AGGREGATION_PAUSED_REASON.to_owned(), reason);
                MetadataRecord::TopicConfigs { topic_id, configs }
            });
            (record.into_iter().collect(), CommandAnswer::Done)
        }
        Command::PartitionSettled {
            topic_id,
            partition,
            epoch,
        } => {
            let records = reassign::settled(image, topic_id, partition, epoch);
            (records, CommandAnswer::Done)
        }
        Command::ReplicaDamaged {
            topic_id,
            partition,
            broker,
        } => {
            let records = reassign::replace(image, topic_id, partition, broker);
            (records, CommandAnswer::Done)
        }
        Command::Gaps {
            topic_id,
            link,
            change,
        } => match gaps::decide(image, topic_id, &link, &change) {
            Ok(records) => (records, CommandAnswer::Done),
            Err(refusal) => (Vec::new(), CommandAnswer::refused(refusal)),
        },
        Command::TellCluster => {
            let cluster_id = image.cluster_id().to_owned();
            (Vec::new(), CommandAnswer::Cluster { cluster_id })
        }
        Command::RegisterBroker(info) => register(image, info),
        Command::WebSession { key, change } => {
            let changes = image.web_sessions().decide(key, change).into_iter();
            let records = changes.map(|(key, session)| MetadataRecord::WebSession { key, session });
            (records.collect(), CommandAnswer::Done)
        }
        Command::SetDashboard { name, declaration } => {
            match check_dashboard(image, &name, &declaration) {
                Ok(()) => {
                    let record = MetadataRecord::Dashboard { name, declaration };
                    (vec![record], CommandAnswer::Done)
                }
                Err(refusal) => (Vec::new(), CommandAnswer::refused(refusal)),
            }
        }
    }
}

fn check_dashboard(image: &Image, name: &str, declaration: &Option<String>) -> Result<(), Refusal> {
    match (image.dashboard(name), declaration) {
        (None, None) => Err(Refusal::new(
            ErrorCode::ResourceNotFound,
            format!("there is no dashboard {name}"),
        )),
        (None, Some(_)) if image.dashboards().len() >= DASHBOARDS_MAX => Err(Refusal::new(
            ErrorCode::PolicyViolation,
            format!("there are {DASHBOARDS_MAX} dashboards, which is the limit; delete one first"),
        )),
        _ => Ok(()),
    }
}

/// Registers a broker, unless its node id belongs to another data directory. Such a broker lacks
/// the votes and acknowledged writes of that directory, so it must use [`super::rejoin`].
fn register(image: &Image, info: BrokerInfo) -> (Vec<MetadataRecord>, CommandAnswer) {
    if let Err(refusal) = levels::check(image, &info) {
        return (Vec::new(), CommandAnswer::refused(refusal));
    }
    let directory_id = image.directory_of(info.node_id);
    if directory_id.is_some_and(|known| known != info.directory_id) {
        let refusal = Refusal::new(
            ErrorCode::DuplicateBrokerRegistration,
            format!(
                "broker {} is known with another data directory, or has lost its meta.properties; \
                 start it on that directory, or on an empty one to rebuild its replicas",
                info.node_id
            ),
        );
        return (Vec::new(), CommandAnswer::refused(refusal));
    }
    let is_known = image.broker(info.node_id) == Some(&info);
    let record = (!is_known).then_some(MetadataRecord::Broker(info));
    (record.into_iter().collect(), CommandAnswer::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::decide::unregister_broker;

    fn info(directory: u128) -> BrokerInfo {
        BrokerInfo {
            node_id: 2,
            directory_id: Uuid::from_u128(directory),
            host: "b".into(),
            port: 9092,
            endpoints: Vec::new(),
            rack: None,
            peer: None,
            levels: None,
        }
    }

    #[test]
    fn a_broker_that_comes_back_with_another_disk_is_refused() {
        let mut image = Image::default();
        let (records, answer) = decide(&image, Command::RegisterBroker(info(1)));
        assert_eq!(answer, CommandAnswer::Done);
        for record in records {
            image.apply(record);
        }
        let (records, _) = decide(&image, Command::RegisterBroker(info(1)));
        assert!(records.is_empty(), "nothing new");
        let (records, answer) = decide(&image, Command::RegisterBroker(info(9)));
        assert!(records.is_empty());
        assert!(matches!(answer, CommandAnswer::Refused { .. }));
    }

    #[test]
    fn a_dashboard_is_kept_until_it_is_deleted() {
        let mut image = Image::default();
        let mut set = |declaration: Option<&str>| {
            let command = Command::SetDashboard {
                name: "shop".into(),
                declaration: declaration.map(str::to_owned),
            };
            let (records, answer) = decide(&image, command);
            records.into_iter().for_each(|record| image.apply(record));
            (image.dashboard("shop").map(|text| text.to_string()), answer)
        };
        let (none, refused) = set(None);
        assert!(none.is_none() && refused.into_result().is_err());
        assert_eq!(set(Some("a")).0.as_deref(), Some("a"));
        assert_eq!(set(Some("b")).0.as_deref(), Some("b"));
        assert_eq!(set(None), (None, CommandAnswer::Done));
    }

    #[test]
    fn a_broker_that_was_unregistered_comes_back_with_its_own_disk_only() {
        let mut image = Image::default();
        image.apply(MetadataRecord::Broker(info(1)));
        let removed = unregister_broker(&image, 2, false).unwrap();
        image.apply(removed);
        assert!(image.broker(2).is_none());
        let (records, _) = decide(&image, Command::RegisterBroker(info(9)));
        assert!(records.is_empty());
        let (records, _) = decide(&image, Command::RegisterBroker(info(1)));
        assert_eq!(records.len(), 1);
    }

    #[test]
    fn a_broker_that_is_there_or_holds_replicas_is_not_unregistered() {
        let mut image = Image::default();
        let code =
            |image: &Image, is_alive| unregister_broker(image, 2, is_alive).unwrap_err().code;
        assert_eq!(code(&image, false), ErrorCode::BrokerIdNotRegistered);
        image.apply(MetadataRecord::Broker(info(1)));
        assert_eq!(code(&image, true), ErrorCode::InvalidRequest);
        image.apply(MetadataRecord::Topic {
            name: "t".into(),
            topic_id: Uuid::from_u128(4),
            partitions: vec![vec![1, 3], vec![3, 2]],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        let refusal = unregister_broker(&image, 2, false).unwrap_err();
        assert!(refusal.message.contains("t-1"), "{refusal}");
    }
}
