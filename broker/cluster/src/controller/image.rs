//! The cluster's metadata at one offset of the metadata log: its topics, configs and ids.
//!
//! The image changes only by [`Image::apply`], both on a live broker and after a restart.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::catalogue::Definition;
use streamgauge_catalog::version::Versions;
use streamgauge_config::topic::job_in;
use streamgauge_config::{BrokerLayers, ConfigImage, ConfigMap};
use streamgauge_logical_plan::declaration::{Declaration, StoredJob};
use streamgauge_process::ids::base64;
use streamgauge_security::policy::Change;
use streamgauge_security::{Caller, Policy};
use uuid::Uuid;

use super::assignment::Moved;
use super::features::Feature;
use super::gaps::Gap;
use super::job_gaps::JobGaps;
use super::levels::{self, Levels};
use super::mirrors::Mirror;
use super::record::MetadataRecord;
use super::rejoin::Rejoins;
use super::store_claim::StoreClaim;
use super::topic_configs::TopicConfigs;
use super::web_sessions::{WebSession, WebSessions};
use super::{first_release_jobs, job_producers};

/// A topic as the metadata log declares it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub name: String,
    #[serde(with = "base64")]
    pub topic_id: Uuid,
    /// The replicas (broker ids) of each partition; the index is the partition's number.
    pub partitions: Vec<Vec<i32>>,
    /// The witness that each partition was created with. Missing trailing entries mean none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founding_witnesses: Vec<Option<i32>>,
    /// The configs set on this topic. All others take the broker's default.
    pub configs: TopicConfigs,
    /// The producer id of the merge stage, if the topic is derived.
    pub aggregation_producer_id: Option<i64>,
    /// The reassignment state, by index, of each partition that is or has been reassigned.
    #[serde(default, with = "pairs")]
    pub moved: BTreeMap<i32, Moved>,
}

impl Topic {
    /// Builds the topic that a `Topic` record creates. `None` for any other record.
    pub(crate) fn created_by(record: MetadataRecord) -> Option<Topic> {
        match record {
            MetadataRecord::Topic {
                name,
                topic_id,
                partitions,
                witnesses,
                configs,
            } => Some(Topic {
                name,
                topic_id,
                partitions,
                founding_witnesses: witnesses,
                configs,
                aggregation_producer_id: None,
                moved: BTreeMap::new(),
            }),
            _ => None,
        }
    }
}

/// A broker's registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerInfo {
    pub node_id: i32,
    /// The id of the broker's data directory. It distinguishes a restarted broker from one with an
    /// empty disk.
    #[serde(with = "base64")]
    pub directory_id: Uuid,
    /// The client address of the first listener. Records of earlier releases have only this one.
    pub host: String,
    pub port: u16,
    /// Addresses for clients, one for each listener (KIP-103).
    #[serde(default)]
    pub endpoints: Vec<Endpoint>,
    #[serde(default)]
    pub rack: Option<String>,
    /// The inter-broker address. `None` for a standalone broker.
    #[serde(default)]
    pub peer: Option<String>,
    /// See [`BrokerInfo::known_levels`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub levels: Option<Levels>,
}

/// The address of a broker for clients that use a listener of that name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub listener: String,
    pub host: String,
    pub port: u16,
}

/// A broker's address and rack, as advertised to the clients of one listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerAddress {
    pub node_id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

impl BrokerInfo {
    /// The broker's address for clients of that listener; `None` if it does not have the listener.
    pub fn address_for(&self, listener: &str) -> Option<BrokerAddress> {
        let (host, port) = match self.endpoints.as_slice() {
            [] => (&self.host, self.port),
            endpoints => endpoints
                .iter()
                .find(|endpoint| endpoint.listener == listener)
                .map(|endpoint| (&endpoint.host, endpoint.port))?,
        };
        Some(BrokerAddress {
            node_id: self.node_id,
            host: host.clone(),
            port,
            rack: self.rack.clone(),
        })
    }
}

/// The state that is built from the metadata log.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Image {
    /// This broker's number of shards. It is not replicated metadata, and affects only the
    /// decisions that this broker makes.
    pub(super) own_cores: Option<i32>,
    cluster_id: String,
    /// The cluster's feature level. `None` until one has been set.
    level: Option<i16>,
    store_claim: StoreClaim,
    topics: BTreeMap<String, Arc<Topic>>,
    names: HashMap<Uuid, String>,
    brokers: BTreeMap<i32, BrokerInfo>,
    /// The data directory ids of removed brokers, by node id. These brokers have voted, so their
    /// node ids can be reused only through [`super::rejoin`].
    former: BTreeMap<i32, Uuid>,
    pub(crate) rejoins: Rejoins,
    /// The brokers that vote on the metadata; `None` while these are the cluster's initial voters.
    voters: Option<Vec<i32>>,
    /// Counts the changes of the set of brokers that follow the metadata log.
    quorum_epoch: u64,
    broker_configs: BTreeMap<Option<i32>, BTreeMap<String, String>>,
    /// The settings of the subscriptions to client metrics, by name.
    client_metrics: Arc<BTreeMap<String, ConfigMap>>,
    /// The settings of groups, by group id. A group without settings has no entry.
    group_configs: Arc<BTreeMap<String, ConfigMap>>,
    next_producer_id: i64,
    /// The YAML declarations of dashboards, by name.
    dashboards: BTreeMap<String, Arc<str>>,
    web_sessions: Arc<WebSessions>,
    policy: Arc<Policy>,
    /// The caller whose permissions each job runs with, by the id of its derived topic.
    owners: BTreeMap<Uuid, Arc<Caller>>,
    /// The versions of each job, by derived topic id. A job that only ever had one has no entry.
    job_versions: BTreeMap<Uuid, Arc<Versions>>,
    /// By derived topic id: the job definition in the topic's configs, followed by those of its
    /// versions. Holding them here keeps them cached in this broker's catalogue.
    definitions: BTreeMap<Uuid, Arc<[Arc<Definition>]>>,
    /// The original form of each job that [`first_release_jobs`] has rewritten, until the job
    /// starts.
    pub(super) first_release_jobs: BTreeMap<Uuid, StoredJob>,
    /// The source records that each job has missed, by derived topic id.
    job_gaps: BTreeMap<Uuid, Arc<JobGaps>>,
    /// The gaps of links, by topic id and partition. A partition without gaps has no entry.
    gaps: BTreeMap<(Uuid, i32), Arc<[Gap]>>,
    /// The mirrors by topic id, including those that have been promoted.
    mirrors: BTreeMap<Uuid, Arc<Mirror>>,
}

/// A part of the image, as snapshots hold it; see [`super::snapshot`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Piece {
    /// The cluster-wide fields. This piece comes first, so that a broker that does not support the
    /// level stops reading.
    Cluster {
        cluster_id: String,
        level: Option<i16>,
        voters: Option<Vec<i32>>,
        quorum_epoch: u64,
        next_producer_id: i64,
    },
    StoreClaim(StoreClaim),
    Broker(BrokerInfo),
    FormerBroker {
        node_id: i32,
        #[serde(with = "base64")]
        directory_id: Uuid,
    },
    RejoiningBroker {
        node_id: i32,
    },
    LostMember {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        broker: i32,
        removed_in: Option<u64>,
    },
    BrokerConfigs {
        broker_id: Option<i32>,
        configs: BTreeMap<String, String>,
    },
    Topic(Topic),
    Dashboard {
        name: String,
        declaration: String,
    },
    WebSession {
        key: String,
        session: WebSession,
    },
    ClientMetrics {
        name: String,
        configs: ConfigMap,
    },
    GroupConfigs {
        group_id: String,
        configs: ConfigMap,
    },
    Owner {
        #[serde(with = "base64")]
        topic_id: Uuid,
        owner: Caller,
    },
    JobVersions {
        #[serde(with = "base64")]
        topic_id: Uuid,
        versions: Versions,
    },
    Mirror {
        #[serde(with = "base64")]
        topic_id: Uuid,
        mirror: Mirror,
    },
    JobGaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        gaps: JobGaps,
    },
    Policy(Change),
    Gaps {
        #[serde(with = "base64")]
        topic_id: Uuid,
        partition: i32,
        gaps: Vec<Gap>,
    },
    /// The last piece.
    End,
}

/// Serialises a map as a list of pairs, since numeric JSON keys do not work in a tagged record.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::Moved;

    pub fn serialize<S: Serializer>(
        map: &BTreeMap<i32, Moved>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<i32, Moved>, D::Error> {
        let pairs = Vec::<(i32, Moved)>::deserialize(deserializer)?;
        Ok(pairs.into_iter().collect())
    }
}

impl Image {
    /// Applies one committed record. A record about a topic that is no longer there changes
    /// nothing.
    pub fn apply(&mut self, mut record: MetadataRecord) {
        first_release_jobs::rewrite(self, &mut record);
        match record {
            MetadataRecord::Cluster { cluster_id } => self.cluster_id = cluster_id,
            MetadataRecord::Level { level } => {
                self.level = Some(level);
                for topic_id in Vec::from_iter(self.definitions.keys().copied()) {
                    self.define(topic_id);
                }
            }
            MetadataRecord::StoreClaim { claim } => self.store_claim = claim,
            // A snapshot record only restates the current image; see `snapshot`.
            MetadataRecord::Snapshot { .. } => {}
            MetadataRecord::Broker(info) => {
                self.former.remove(&info.node_id);
                if self.brokers.insert(info.node_id, info).is_none() {
                    self.quorum_epoch += 1;
                }
            }
            MetadataRecord::BrokerRemoved { node_id } => {
                if let Some(gone) = self.brokers.remove(&node_id) {
                    self.former.insert(node_id, gone.directory_id);
                    self.quorum_epoch += 1;
                }
            }
            MetadataRecord::DirectoryReplaced {
                node_id,
                directory_id,
            } => {
                match self.brokers.get_mut(&node_id) {
                    Some(known) => known.directory_id = directory_id,
                    None => self.add(Piece::FormerBroker {
                        node_id,
                        directory_id,
                    }),
                }
                let topics = self.topics.values().map(Arc::as_ref);
                self.rejoins.replace_directory(node_id, topics);
                self.quorum_epoch += 1;
            }
            MetadataRecord::BrokerReadmitted { node_id } => {
                self.rejoins.readmit(node_id);
                self.quorum_epoch += 1;
            }
            MetadataRecord::Voters { voters } => {
                self.voters = Some(voters);
                self.quorum_epoch += 1;
            }
            record @ MetadataRecord::Topic { .. } => {
                if let Some(topic) = Topic::created_by(record) {
                    self.add(Piece::Topic(topic));
                }
            }
            MetadataRecord::PartitionsAdded {
                topic_id,
                partitions,
                witnesses,
            } => {
                if let Some(topic) = self.topic_mut(topic_id) {
                    if !witnesses.is_empty() {
                        topic
                            .founding_witnesses
                            .resize(topic.partitions.len(), None);
                        topic.founding_witnesses.extend(witnesses);
                    }
                    topic.partitions.extend(partitions);
                }
            }
            MetadataRecord::PartitionReassigning {
                topic_id,
                partition,
                target,
                witness,
                then,
            } => {
                if let Some(topic) = self.topic_mut(topic_id) {
                    topic.reassign(partition, target, witness, then);
                }
            }
            MetadataRecord::PartitionReassigned {
                topic_id,
                partition,
                epoch,
            } => {
                if let Some(topic) = self.topic_mut(topic_id) {
                    topic.reassigned(partition, epoch);
                }
                if let Some(topic) = self.topic_by_id(topic_id).cloned() {
                    self.rejoins.reassigned(&topic, partition);
                }
            }
            MetadataRecord::Owner { topic_id, owner } => self.add(Piece::Owner { topic_id, owner }),
            MetadataRecord::JobVersions { topic_id, versions } => {
                if let Some(ids) = job_producers::to_remember(self, topic_id) {
                    Arc::make_mut(self.job_gaps.entry(topic_id).or_default()).producer_ids = ids;
                }
                self.add(Piece::JobVersions { topic_id, versions })
            }
            MetadataRecord::JobGaps { topic_id, mut gaps } => {
                gaps.producer_ids
                    .clone_from(&self.job_gaps(topic_id).producer_ids);
                self.add(Piece::JobGaps { topic_id, gaps })
            }
            MetadataRecord::Mirror { topic_id, mirror } => {
                self.add(Piece::Mirror { topic_id, mirror })
            }
            MetadataRecord::Gaps {
                topic_id,
                partition,
                gaps,
            } => self.add(Piece::Gaps {
                topic_id,
                partition,
                gaps,
            }),
            MetadataRecord::Policy { changes } => {
                for change in changes {
                    self.add(Piece::Policy(change));
                }
            }
            MetadataRecord::TopicRemoved { topic_id } => {
                self.gaps.retain(|(id, _), _| *id != topic_id);
                self.rejoins.remove_topic(topic_id);
                self.mirrors.remove(&topic_id);
                self.forget_job(topic_id);
                if let Some(name) = self.names.remove(&topic_id) {
                    self.topics.remove(&name);
                }
            }
            MetadataRecord::TopicConfigs { topic_id, configs } => {
                let Some(topic) = self.topic_mut(topic_id) else {
                    return;
                };
                let is_detached = job_in(&topic.configs).is_some() && job_in(&configs).is_none();
                topic.configs = configs;
                if is_detached {
                    topic.aggregation_producer_id = None;
                    self.forget_job(topic_id);
                }
                self.define(topic_id);
            }
            MetadataRecord::BrokerConfigs { broker_id, configs } => {
                self.broker_configs.insert(broker_id, configs);
            }
            MetadataRecord::ClientMetricsConfigs { name, configs } => {
                let subscriptions = Arc::make_mut(&mut self.client_metrics);
                match configs.is_empty() {
                    true => drop(subscriptions.remove(&name)),
                    false => drop(subscriptions.insert(name, configs)),
                }
            }
            MetadataRecord::GroupConfigs { group_id, configs } => {
                let groups = Arc::make_mut(&mut self.group_configs);
                match configs.is_empty() {
                    true => drop(groups.remove(&group_id)),
                    false => drop(groups.insert(group_id, configs)),
                }
            }
            MetadataRecord::ProducerIds { next_producer_id } => {
                self.next_producer_id = self.next_producer_id.max(next_producer_id);
            }
            MetadataRecord::AggregationProducer {
                topic_id,
                producer_id,
            } => {
                if let Some(job) = first_release_jobs::as_begun(self, topic_id)
                    && let Some(topic) = self.topic_mut(topic_id)
                {
                    topic.configs.set_job(job);
                    self.define(topic_id);
                }
                if let Some(topic) = self.topic_mut(topic_id) {
                    topic.aggregation_producer_id = Some(producer_id);
                }
            }
            MetadataRecord::WebSession { key, session } => {
                Arc::make_mut(&mut self.web_sessions).apply(key, session);
            }
            MetadataRecord::Dashboard { name, declaration } => match declaration {
                Some(declaration) => drop(self.dashboards.insert(name, declaration.into())),
                None => drop(self.dashboards.remove(&name)),
            },
        }
    }

    fn forget_job(&mut self, topic_id: Uuid) {
        self.owners.remove(&topic_id);
        self.first_release_jobs.remove(&topic_id);
        self.job_versions.remove(&topic_id);
        self.job_gaps.remove(&topic_id);
        self.definitions.remove(&topic_id);
    }

    /// Rebuilds the topic's entry in `definitions`. Call it after its configs or versions change.
    fn define(&mut self, topic_id: Uuid) {
        let job_of = |image: &Image| image.topic_by_id(topic_id)?.configs.job();
        // Convert the jobs to typed records here, since snapshots and job logs copy them from the
        // image.
        if self.supports(Feature::JobRecords) && job_of(self).is_some() {
            if let Some(topic) = self.topic_mut(topic_id) {
                topic.configs.store_as_record();
            }
            if let Some(versions) = self.job_versions.get_mut(&topic_id) {
                Arc::make_mut(versions).store_as_records();
            }
        }
        if let Some(job) = job_of(self) {
            let versions = self.versions_of(topic_id).map_or(&[][..], |it| it.all());
            let jobs = std::iter::once(&job).chain(versions.iter().map(|it| &it.declaration));
            let all = jobs.map(Definition::of).collect();
            self.definitions.insert(topic_id, all);
        }
    }

    /// All pieces of the image. [`Self::add`] puts them together again.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        // List every field, so that adding one without handling it here is a compile error.
        let Image {
            cluster_id,
            level,
            store_claim,
            topics,
            names: _,
            definitions: _,
            first_release_jobs: _,
            own_cores: _,
            brokers,
            former,
            rejoins,
            voters,
            quorum_epoch,
            broker_configs,
            client_metrics,
            group_configs,
            next_producer_id,
            dashboards,
            web_sessions,
            policy,
            owners,
            job_versions,
            job_gaps,
            gaps,
            mirrors,
        } = self;
        let gaps = gaps
            .iter()
            .map(|(&(topic_id, partition), gaps)| Piece::Gaps {
                topic_id,
                partition,
                gaps: gaps.to_vec(),
            });
        let mirrors = mirrors.iter().map(|(topic_id, mirror)| Piece::Mirror {
            topic_id: *topic_id,
            mirror: Mirror::clone(mirror),
        });
        let job_gaps = job_gaps.iter().map(|(topic_id, gaps)| Piece::JobGaps {
            topic_id: *topic_id,
            gaps: JobGaps::clone(gaps),
        });
        let job_versions = job_versions
            .iter()
            .map(|(topic_id, versions)| Piece::JobVersions {
                topic_id: *topic_id,
                versions: Versions::clone(versions),
            });
        let owners = owners.iter().map(|(topic_id, owner)| Piece::Owner {
            topic_id: *topic_id,
            owner: Caller::clone(owner),
        });
        let cluster = Piece::Cluster {
            cluster_id: cluster_id.clone(),
            level: *level,
            voters: voters.clone(),
            quorum_epoch: *quorum_epoch,
            next_producer_id: *next_producer_id,
        };
        let claim = Some(store_claim.clone()).filter(|it| *it != StoreClaim::default());
        let brokers = brokers.values().cloned().map(Piece::Broker);
        let former = former.iter().map(|(id, directory)| Piece::FormerBroker {
            node_id: *id,
            directory_id: *directory,
        });
        let configs = broker_configs
            .iter()
            .map(|(broker, configs)| Piece::BrokerConfigs {
                broker_id: *broker,
                configs: configs.clone(),
            });
        let topics = topics.values();
        let topics = topics.map(|topic| Piece::Topic(topic.as_ref().clone()));
        let subscriptions = client_metrics.iter();
        let subscriptions = subscriptions.map(|(name, configs)| Piece::ClientMetrics {
            name: name.clone(),
            configs: configs.clone(),
        });
        let groups = group_configs
            .iter()
            .map(|(group_id, configs)| Piece::GroupConfigs {
                group_id: group_id.clone(),
                configs: configs.clone(),
            });
        let dashboards = dashboards
            .iter()
            .map(|(name, declaration)| Piece::Dashboard {
                name: name.clone(),
                declaration: declaration.to_string(),
            });
        let sessions = web_sessions.0.clone().into_iter();
        let sessions = sessions.map(|(key, session)| Piece::WebSession { key, session });
        std::iter::once(cluster)
            .chain(claim.map(Piece::StoreClaim))
            .chain(brokers)
            .chain(former)
            .chain(rejoins.pieces())
            .chain(configs)
            .chain(topics)
            .chain(dashboards)
            .chain(sessions)
            .chain(subscriptions)
            .chain(groups)
            .chain(owners)
            .chain(job_versions)
            .chain(job_gaps)
            .chain(gaps)
            .chain(mirrors)
            .chain(policy.changes().map(Piece::Policy))
            .chain(std::iter::once(Piece::End))
    }

    /// Adds a piece to an image that is put together from a snapshot.
    pub fn add(&mut self, piece: Piece) {
        match piece {
            Piece::Cluster {
                cluster_id,
                level,
                voters,
                quorum_epoch,
                next_producer_id,
            } => {
                self.cluster_id = cluster_id;
                self.level = level;
                self.voters = voters;
                self.quorum_epoch = quorum_epoch;
                self.next_producer_id = next_producer_id;
            }
            Piece::StoreClaim(claim) => self.store_claim = claim,
            Piece::Broker(info) => drop(self.brokers.insert(info.node_id, info)),
            Piece::FormerBroker {
                node_id,
                directory_id,
            } => drop(self.former.insert(node_id, directory_id)),
            Piece::RejoiningBroker { node_id } => self.rejoins.restore_removing(node_id),
            Piece::LostMember {
                topic_id,
                partition,
                broker,
                removed_in,
            } => self
                .rejoins
                .restore_lost((topic_id, partition, broker), removed_in),
            Piece::BrokerConfigs { broker_id, configs } => {
                self.broker_configs.insert(broker_id, configs);
            }
            Piece::Topic(topic) => {
                let topic_id = topic.topic_id;
                self.names.insert(topic_id, topic.name.clone());
                self.topics.insert(topic.name.clone(), Arc::new(topic));
                self.define(topic_id);
            }
            Piece::Dashboard { name, declaration } => {
                self.dashboards.insert(name, declaration.into());
            }
            Piece::WebSession { key, session } => {
                Arc::make_mut(&mut self.web_sessions).apply(key, Some(session));
            }
            Piece::ClientMetrics { name, configs } => {
                Arc::make_mut(&mut self.client_metrics).insert(name, configs);
            }
            Piece::GroupConfigs { group_id, configs } => {
                Arc::make_mut(&mut self.group_configs).insert(group_id, configs);
            }
            Piece::JobGaps { topic_id, gaps } => {
                drop(self.job_gaps.insert(topic_id, Arc::new(gaps)))
            }
            Piece::JobVersions { topic_id, versions } => {
                self.job_versions.insert(topic_id, Arc::new(versions));
                self.define(topic_id);
            }
            Piece::Owner { topic_id, owner } => drop(self.owners.insert(topic_id, Arc::new(owner))),
            Piece::Mirror { topic_id, mirror } => {
                drop(self.mirrors.insert(topic_id, Arc::new(mirror)))
            }
            Piece::Policy(change) => Arc::make_mut(&mut self.policy).apply(change),
            Piece::Gaps {
                topic_id,
                partition,
                gaps,
            } => match gaps.is_empty() {
                true => drop(self.gaps.remove(&(topic_id, partition))),
                false => drop(self.gaps.insert((topic_id, partition), gaps.into())),
            },
            Piece::End => {}
        }
    }

    /// Copies the dynamic broker configs from another image.
    pub fn take_broker_configs(&mut self, other: &Image) {
        self.broker_configs.clone_from(&other.broker_configs);
    }

    /// The level of the formats that brokers write; see [`levels`].
    pub fn level(&self) -> i16 {
        self.level.unwrap_or(levels::FIRST)
    }

    /// The newest declaration of each job that has no validation errors, with the id of its topic.
    pub fn jobs(&self) -> impl Iterator<Item = (Uuid, &Arc<Declaration>)> + Clone {
        let all = self.definitions.iter();
        all.filter_map(|(topic_id, definitions)| Some((*topic_id, definitions.first()?.job()?)))
    }

    /// The newest version of the job that writes a topic.
    pub fn definition(&self, topic_id: Uuid) -> Option<&Arc<Definition>> {
        self.definitions.get(&topic_id)?.first()
    }

    /// All job versions that read `topic`, each with its output topic.
    pub fn readers<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Topic>, &'a Arc<Definition>)> {
        let reads = move |job: &Arc<Declaration>| job.sources().any(|it| it.topic == topic);
        self.definitions.iter().flat_map(move |(topic_id, all)| {
            let versions = all.iter().filter(move |it| it.job().is_some_and(reads));
            versions.filter_map(|it| Some((self.topic_by_id(*topic_id)?, it)))
        })
    }

    /// The cluster's total cores, which bound the parallelism of new jobs. Assumes that every
    /// broker has as many as this one.
    pub fn cores(&self) -> Option<i32> {
        let own = self.own_cores?;
        Some(own.saturating_mul(i32::try_from(self.brokers.len()).ok()?))
    }

    /// The cluster's id; empty before the first record of a new log.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub fn store_claim(&self) -> &StoreClaim {
        &self.store_claim
    }

    /// The brokers that vote on the metadata; `None` while these are the cluster's initial voters.
    pub fn voters(&self) -> Option<&Vec<i32>> {
        self.voters.as_ref()
    }

    /// Counts the changes of the set of brokers that follow the metadata log.
    pub fn quorum_epoch(&self) -> u64 {
        self.quorum_epoch
    }

    pub fn broker(&self, node_id: i32) -> Option<&BrokerInfo> {
        self.brokers.get(&node_id)
    }

    /// The data directory that this node id belongs to, also if the broker is gone.
    pub fn directory_of(&self, node_id: i32) -> Option<Uuid> {
        let known = self.brokers.get(&node_id).map(|known| known.directory_id);
        known.or_else(|| self.former.get(&node_id).copied())
    }

    /// All brokers that have registered, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.brokers.values()
    }

    pub fn broker_ids(&self) -> Vec<i32> {
        self.brokers.keys().copied().collect()
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub fn topic_by_id(&self, topic_id: Uuid) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(&topic_id)?)
    }

    /// All topics in the order of their names.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// All topics from `name` on, in the order of their names.
    pub fn topics_from<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<Topic>> {
        self.topics
            .range::<str, _>((std::ops::Bound::Included(name), std::ops::Bound::Unbounded))
            .map(|(_, topic)| topic)
    }

    /// The declaration of a dashboard, in YAML.
    pub fn dashboard(&self, name: &str) -> Option<&Arc<str>> {
        self.dashboards.get(name)
    }

    /// All dashboards in the order of their names.
    pub fn dashboards(&self) -> impl ExactSizeIterator<Item = (&String, &Arc<str>)> {
        self.dashboards.iter()
    }

    pub fn web_sessions(&self) -> &WebSessions {
        &self.web_sessions
    }

    /// The settings of all client metrics subscriptions. Each change yields a new `Arc`.
    pub fn client_metrics(&self) -> &Arc<BTreeMap<String, ConfigMap>> {
        &self.client_metrics
    }

    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// The caller who last changed a topic's declaration. Anonymous if an earlier release stored
    /// it.
    pub fn owner_of(&self, topic_id: Uuid) -> Arc<Caller> {
        self.owners
            .get(&topic_id)
            .cloned()
            .unwrap_or_else(|| Caller::anonymous(Caller::NOWHERE))
    }

    pub fn versions_of(&self, topic_id: Uuid) -> Option<&Arc<Versions>> {
        self.job_versions.get(&topic_id)
    }

    pub fn job_gaps(&self, topic_id: Uuid) -> Arc<JobGaps> {
        self.job_gaps.get(&topic_id).cloned().unwrap_or_default()
    }

    pub fn mirror(&self, topic_id: Uuid) -> Option<&Arc<Mirror>> {
        self.mirrors.get(&topic_id)
    }

    /// All topics that are or were mirrors.
    pub fn mirrors(&self) -> impl Iterator<Item = (&Arc<Topic>, &Arc<Mirror>)> {
        let mirrors = self.mirrors.iter();
        mirrors.filter_map(|(id, mirror)| Some((self.topic_by_id(*id)?, mirror)))
    }

    pub(super) fn gaps_of(&self, topic_id: Uuid, partition: i32) -> &[Gap] {
        let gaps = self.gaps.get(&(topic_id, partition));
        gaps.map_or(&[], |gaps| gaps)
    }

    /// The gaps of all links, with their topics and partitions.
    pub fn gaps(&self) -> impl Iterator<Item = (&Arc<Topic>, i32, &Gap)> {
        self.gaps.iter().flat_map(|(&(id, partition), gaps)| {
            let topic = self.topic_by_id(id);
            gaps.iter()
                .filter_map(move |gap| Some((topic?, partition, gap)))
        })
    }

    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }

    fn topic_mut(&mut self, topic_id: Uuid) -> Option<&mut Topic> {
        let name = self.names.get(&topic_id)?;
        self.topics.get_mut(name).map(Arc::make_mut)
    }
}

impl ConfigImage for Image {
    fn topic_overrides(&self, topic: &str) -> Option<&ConfigMap> {
        self.topics.get(topic).map(|topic| &*topic.configs)
    }

    fn implied_configs(&self, topic: &str, layers: &BrokerLayers<'_>) -> ConfigMap {
        let implied = |topic: &Arc<Topic>| super::implied_retention::implied(self, layers, topic);
        self.topic(topic).map(implied).unwrap_or_default()
    }

    fn knows_broker(&self, broker: i32) -> bool {
        self.brokers.contains_key(&broker)
    }

    fn broker_overrides(&self, broker: Option<i32>) -> Option<&ConfigMap> {
        self.broker_configs.get(&broker)
    }

    fn subscription_overrides(&self, subscription: &str) -> Option<&ConfigMap> {
        self.client_metrics.get(subscription)
    }

    fn group_overrides(&self) -> &BTreeMap<String, ConfigMap> {
        &self.group_configs
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::catalogue;

    use super::*;

    fn topic(name: &str, id: u128) -> MetadataRecord {
        MetadataRecord::Topic {
            name: name.into(),
            topic_id: Uuid::from_u128(id),
            partitions: vec![vec![1]],
            witnesses: Vec::new(),
            configs: Default::default(),
        }
    }

    #[test]
    fn a_recreated_topic_has_its_new_id_only() {
        let mut image = Image::default();
        image.apply(topic("a", 1));
        image.apply(MetadataRecord::TopicRemoved {
            topic_id: Uuid::from_u128(1),
        });
        image.apply(topic("a", 2));
        assert!(image.topic_by_id(Uuid::from_u128(1)).is_none());
        assert_eq!(image.topic("a").unwrap().topic_id, Uuid::from_u128(2));
    }

    #[test]
    fn configs_of_a_removed_topic_are_ignored() {
        let mut image = Image::default();
        image.apply(topic("a", 1));
        image.apply(MetadataRecord::TopicRemoved {
            topic_id: Uuid::from_u128(1),
        });
        image.apply(MetadataRecord::TopicConfigs {
            topic_id: Uuid::from_u128(1),
            configs: Default::default(),
        });
        assert_eq!(image.topics().count(), 0);
    }

    #[test]
    fn each_version_of_a_hundred_jobs_stays_compiled_until_its_topic_is_removed() {
        let text = |id, n| format!("topic: j{id}\nfrom: {{ topic: s }}\nwhere: n > {n}\n");
        let plan = |id, n| Arc::downgrade(&catalogue::plan(text(id, n)).unwrap());
        let (mut image, mut plans) = (Image::default(), Vec::new());
        for id in 1..=100 {
            let topic_id = Uuid::from_u128(id);
            let configs = [("aggregation".to_owned(), text(id, 2))].into();
            let versions = Versions::first(text(id, 1), 1);
            image.apply(topic(&format!("j{id}"), id));
            image.apply(MetadataRecord::TopicConfigs { topic_id, configs });
            image.apply(MetadataRecord::JobVersions { topic_id, versions });
            plans.extend([plan(id, 1), plan(id, 2)]);
        }
        let mut restored = Image::default();
        image.pieces().for_each(|piece| restored.add(piece));
        drop(image);
        assert_eq!(restored.jobs().count(), 100);
        let again = (1..=100).flat_map(|id| [plan(id, 1), plan(id, 2)]);
        assert!(
            plans
                .iter()
                .zip(again)
                .all(|(one, other)| one.ptr_eq(&other))
        );
        let topic_id = Uuid::from_u128(1);
        restored.apply(MetadataRecord::TopicRemoved { topic_id });
        let are_held = [0, 1, 2].map(|at| plans[at].strong_count() > 0);
        assert_eq!(are_held, [false, false, true]);
    }

    #[test]
    fn producer_ids_never_go_back() {
        let mut image = Image::default();
        image.apply(MetadataRecord::ProducerIds {
            next_producer_id: 2000,
        });
        image.apply(MetadataRecord::ProducerIds {
            next_producer_id: 1000,
        });
        assert_eq!(image.next_producer_id(), 2000);
    }
}
