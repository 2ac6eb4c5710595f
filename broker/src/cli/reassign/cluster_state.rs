//! Reads the state of the cluster: brokers, disks, partitions and reassignments.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use streamgauge_client::{Client, ClientError, TopicPartition};
use streamgauge_config::{CORDONED_BROKERS, ConfigMap, REASSIGNMENT_OWNER, REASSIGNMENT_STATE};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeLogDirsRequest, ListPartitionReassignmentsRequest,
    MetadataRequest,
};

use super::admin::{self, Resource, check};
use super::plan;
use super::throttle::{RATES, elements};

pub(super) struct ClusterState {
    /// All registered brokers, including those that are down.
    pub brokers: BTreeMap<i32, BrokerState>,
    pub partitions: BTreeMap<TopicPartition, PartitionState>,
    /// The cluster-wide dynamic configs that the reassignment commands use.
    pub defaults: ConfigMap,
}

#[derive(Default)]
pub(super) struct BrokerState {
    pub rack: Option<String>,
    pub is_up: bool,
    /// The size and the free space of the broker's disk, if known.
    disk: Option<(u64, u64)>,
    sizes: HashMap<TopicPartition, u64>,
}

pub(super) struct PartitionState {
    /// The replicas. During a reassignment, the target replicas.
    pub replicas: Vec<i32>,
    pub leader: Option<i32>,
    pub reassignment: Option<Reassignment>,
    /// The size of the largest replica.
    pub bytes: u64,
}

pub(super) struct Reassignment {
    pub target: Vec<i32>,
    pub adding: Vec<i32>,
}

impl ClusterState {
    pub async fn take(client: &mut Client) -> Result<ClusterState, ClientError> {
        // This request refreshes the client's address of the controller.
        client.metadata(Some(&[])).await?;
        // A partition lists extra replicas during a reassignment. So list the reassignments both
        // before and after reading the metadata, and treat a partition in either list as moving.
        let mut moving = reassignments(client).await?;
        let request = MetadataRequest::default().with_topics(None);
        let metadata = client.call_controller(&request, 12).await?;
        moving.extend(reassignments(client).await?);
        let brokers = brokers(client).await?;
        let mut partitions = BTreeMap::new();
        for topic in metadata.topics {
            let name = topic.name.unwrap_or_default();
            for partition in topic.partitions {
                let id = TopicPartition::new(&name, partition.partition_index);
                let reassignment = moving.remove(&id);
                let sizes = brokers.values().filter_map(|it| it.sizes.get(&id));
                let state = PartitionState {
                    replicas: match &reassignment {
                        Some(reassignment) => reassignment.target.clone(),
                        None => ids(&partition.replica_nodes),
                    },
                    leader: Some(partition.leader_id.0).filter(|id| *id >= 0),
                    reassignment,
                    bytes: sizes.copied().max().unwrap_or(0),
                };
                partitions.insert(id, state);
            }
        }
        let own = [CORDONED_BROKERS, REASSIGNMENT_OWNER, REASSIGNMENT_STATE];
        let names = [&own[..], &RATES].concat();
        let cluster = ClusterState {
            brokers,
            partitions,
            defaults: admin::configs(client, Resource::Defaults, &names).await?,
        };
        cluster.check_complete(client).await?;
        Ok(cluster)
    }

    /// Fails if the metadata is incomplete: it omits the topics that the caller may not describe.
    async fn check_complete(&self, client: &mut Client) -> Result<(), ClientError> {
        let stored = self.brokers.values().flat_map(|it| it.sizes.keys());
        let missing = stored.filter(|id| !self.partitions.contains_key(id));
        let missing = Vec::from_iter(BTreeSet::from_iter(missing.map(|id| id.topic.as_str())));
        if missing.is_empty() {
            return Ok(());
        }
        let topics = client.metadata(Some(&missing)).await?.topics;
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        match topics.iter().any(|topic| topic.error_code == denied) {
            true => check("this command needs Describe on all topics", denied, None),
            false => Ok(()),
        }
    }

    pub fn is_up(&self, broker: i32) -> bool {
        self.brokers.get(&broker).is_some_and(|it| it.is_up)
    }

    pub fn is_cordoned(&self, broker: i32) -> bool {
        elements(self.defaults.get(CORDONED_BROKERS)).any(|id| id.parse() == Ok(broker))
    }

    /// The partition's reassignment, if it has this target.
    pub fn moving_to(&self, id: &TopicPartition, target: &[i32]) -> Option<&Reassignment> {
        let reassignment = self.partitions.get(id)?.reassignment.as_ref();
        reassignment.filter(|it| it.target == target)
    }

    /// The partitions that are not led by their preferred leader, although its broker is up.
    pub fn misled(&self) -> impl Iterator<Item = &TopicPartition> {
        let misled = self.partitions.iter().filter(|(_, it)| {
            let preferred = it.replicas.first().copied().filter(|id| self.is_up(*id));
            it.reassignment.is_none() && preferred.is_some() && it.leader != preferred
        });
        misled.map(|(id, _)| id)
    }

    /// The bytes of the partition that its new replica on `broker` has yet to receive.
    pub fn lacking_bytes(&self, id: &TopicPartition, broker: i32) -> u64 {
        let has = self.brokers.get(&broker).and_then(|it| it.sizes.get(id));
        let needs = self.partitions.get(id).map_or(0, |it| it.bytes);
        needs.saturating_sub(has.copied().unwrap_or(0))
    }

    /// The brokers, each with the disk space that is left when all reassignments are complete.
    pub fn plan_brokers(&self, free_percent_min: u8) -> Vec<plan::Broker> {
        let mut pending = BTreeMap::<i32, u64>::new();
        for (id, partition) in &self.partitions {
            for broker in partition.reassignment.iter().flat_map(|it| &it.adding) {
                *pending.entry(*broker).or_default() += self.lacking_bytes(id, *broker);
            }
        }
        let brokers = self.brokers.iter().map(|(&id, state)| plan::Broker {
            id,
            rack: state.rack.clone(),
            is_up: state.is_up,
            is_cordoned: self.is_cordoned(id),
            room: state.disk.map_or(u64::MAX, |(size, free)| {
                let reserve = size / 100 * u64::from(free_percent_min);
                free.saturating_sub(reserve + pending.get(&id).copied().unwrap_or(0))
            }),
        });
        brokers.collect()
    }

    pub fn plan_partitions(&self) -> Vec<plan::Partition> {
        let partitions = self.partitions.iter().map(|(id, state)| plan::Partition {
            id: id.clone(),
            replicas: state.replicas.clone(),
            bytes: state.bytes,
            is_fixed: state.reassignment.is_some() || state.leader.is_none(),
        });
        partitions.collect()
    }
}

async fn reassignments(
    client: &mut Client,
) -> Result<HashMap<TopicPartition, Reassignment>, ClientError> {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let response = client.call_controller(&request, 0).await?;
    check(
        "listing reassignments",
        response.error_code,
        response.error_message,
    )?;
    let mut all = HashMap::new();
    for topic in response.topics {
        for it in topic.partitions {
            let (mut target, removing) = (ids(&it.replicas), ids(&it.removing_replicas));
            target.retain(|id| !removing.contains(id));
            let reassignment = Reassignment {
                target,
                adding: ids(&it.adding_replicas),
            };
            all.insert(
                TopicPartition::new(&topic.name, it.partition_index),
                reassignment,
            );
        }
    }
    Ok(all)
}

async fn brokers(client: &mut Client) -> Result<BTreeMap<i32, BrokerState>, ClientError> {
    let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
    let response = client.call_controller(&request, 2).await?;
    check(
        "listing brokers",
        response.error_code,
        response.error_message,
    )?;
    let mut brokers = BTreeMap::new();
    for broker in response.brokers {
        let id = broker.broker_id.0;
        let mut state = BrokerState {
            rack: broker.rack.map(|rack| rack.to_string()),
            is_up: !broker.is_fenced,
            ..BrokerState::default()
        };
        if state.is_up {
            read_disk(client, id, &mut state).await?;
        }
        brokers.insert(id, state);
    }
    Ok(brokers)
}

async fn read_disk(
    client: &mut Client,
    id: i32,
    state: &mut BrokerState,
) -> Result<(), ClientError> {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let response = client.call_broker(id, &request, 4).await?;
    check(
        &format!("the disk of broker {id}"),
        response.error_code,
        None,
    )?;
    let bytes = |number: i64| u64::try_from(number).ok();
    for directory in response.results {
        state.disk = bytes(directory.total_bytes).zip(bytes(directory.usable_bytes));
        for topic in directory.topics {
            for it in topic.partitions {
                let id = TopicPartition::new(&topic.name, it.partition_index);
                state
                    .sizes
                    .insert(id, bytes(it.partition_size).unwrap_or(0));
            }
        }
    }
    Ok(())
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}
