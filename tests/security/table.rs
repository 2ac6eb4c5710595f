//! A request for each API, with the rights that it needs. docs/reference/acls.md is made from this
//! table.
//!
//! The requests change nothing that another one could notice. Those that would, fail for another
//! reason once they have passed the check of rights.

use std::fmt::Debug;
use std::ops::RangeInclusive;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::messages::*;
use streamgauge_protocol::versions::{self, Api};
use streamgauge_tests::wire::Wire;
use uuid::Uuid;

use crate::secured::text;

/// These exist. All names begin with `shop`.
pub const TOPIC: &str = "shop-topic";
pub const GROUP: &str = "shop-group";
pub const TRANSACTION: &str = "shop-transaction";
/// There is no topic or group of this name.
const MISSING: &str = "shop-missing";

/// A message with some fields set.
macro_rules! new {
    ($message:path $(, $field:ident = $value:expr)* $(,)?) => {{
        let mut message = <$message>::default();
        $(message.$field = $value;)*
        message
    }};
}
pub(crate) use new;

type Ask = Box<dyn Fn(&mut Wire, i16) -> Option<String>>;

pub struct Row {
    pub api: &'static Api,
    pub versions: RangeInclusive<i16>,
    /// Rights such as `Read Topic`, between commas.
    pub needs: &'static str,
    pub remark: &'static str,
    /// Returns the answer as `Debug` writes it, or `None` if the connection was closed.
    pub ask: Ask,
}

impl Row {
    fn note(&mut self, remark: &'static str) -> &mut Self {
        self.remark = remark;
        self
    }

    fn only(&mut self, versions: RangeInclusive<i16>) -> &mut Self {
        self.versions = versions;
        self
    }
}

#[derive(Default)]
struct Rows(Vec<Row>);

impl Rows {
    fn add<R: Request<Response: Debug> + 'static>(
        &mut self,
        needs: &'static str,
        request: R,
    ) -> &mut Row {
        let api = versions::lookup(R::KEY).unwrap();
        self.0.push(Row {
            api,
            versions: api.min..=api.max,
            needs,
            remark: "",
            ask: Box::new(move |wire, version| {
                Some(format!("{:#?}", wire.ask(version, &request)?))
            }),
        });
        self.0.last_mut().unwrap()
    }
}

/// `id` is that of [`TOPIC`].
pub fn rows(id: Uuid) -> Vec<Row> {
    let mut rows = Rows::default();
    of_records(&mut rows, id);
    of_topics(&mut rows, id);
    of_share_delivery(&mut rows, id);
    of_groups(&mut rows);
    of_share_offsets(&mut rows);
    of_transactions(&mut rows, id);
    of_the_cluster(&mut rows);
    rows.0
}

pub fn produce(topic: &str, id: Uuid, bytes: usize) -> ProduceRequest {
    let batch = BatchBuilder::new().record(
        jiff::Timestamp::now().as_millisecond(),
        None,
        Some(&vec![0; bytes]),
    );
    let partition = new!(
        produce_request::PartitionProduceData,
        records = batch.build().ok()
    );
    let topic = new!(
        produce_request::TopicProduceData,
        name = text(topic),
        topic_id = id,
        partition_data = vec![partition]
    );
    new!(
        ProduceRequest,
        acks = -1,
        timeout_ms = 60_000,
        topic_data = vec![topic]
    )
}

pub fn fetch(topic: &str, id: Uuid) -> FetchRequest {
    let partition = new!(fetch_request::FetchPartition, partition_max_bytes = 1 << 20);
    let topic = new!(
        fetch_request::FetchTopic,
        topic = text(topic),
        topic_id = id,
        partitions = vec![partition]
    );
    new!(FetchRequest, topics = vec![topic])
}

pub fn create_topic(name: &str) -> CreateTopicsRequest {
    let topic = new!(
        create_topics_request::CreatableTopic,
        name = text(name),
        num_partitions = 1,
        replication_factor = 1
    );
    new!(CreateTopicsRequest, topics = vec![topic])
}

pub fn commit() -> OffsetCommitRequest {
    let topic = new!(
        offset_commit_request::OffsetCommitRequestTopic,
        name = text(TOPIC),
        partitions = one()
    );
    new!(
        OffsetCommitRequest,
        group_id = text(GROUP),
        topics = vec![topic]
    )
}

pub fn init_producer(transaction: Option<&str>) -> InitProducerIdRequest {
    new!(
        InitProducerIdRequest,
        transactional_id = transaction.map(text),
        transaction_timeout_ms = 60_000
    )
}

pub fn describe_configs(kind: i8, name: &str) -> DescribeConfigsRequest {
    let resource = new!(
        describe_configs_request::DescribeConfigsResource,
        resource_type = kind,
        resource_name = text(name),
        configuration_keys = None
    );
    new!(DescribeConfigsRequest, resources = vec![resource])
}

pub fn alter_quota(kind: &str, name: &str, quota: &str, rate: f64) -> AlterClientQuotasRequest {
    use alter_client_quotas_request::{EntityData, EntryData, OpData};
    let entity = vec![new!(
        EntityData,
        entity_type = text(kind),
        entity_name = Some(text(name))
    )];
    let ops = vec![new!(OpData, key = text(quota), value = rate)];
    new!(
        AlterClientQuotasRequest,
        entries = vec![new!(EntryData, entity = entity, ops = ops)]
    )
}

/// Asks for the ACLs that apply to a name.
pub fn describe_acls(name: &str) -> DescribeAclsRequest {
    new!(
        DescribeAclsRequest,
        resource_type_filter = 1,
        resource_name_filter = Some(text(name)),
        pattern_type_filter = 2,
        principal_filter = None,
        host_filter = None,
        operation = 1,
        permission_type = 1
    )
}

/// Partition 0, in any form.
fn one<T: Default>() -> Vec<T> {
    vec![T::default()]
}

fn of_records(rows: &mut Rows, id: Uuid) {
    rows.add("Write Topic", produce(TOPIC, id, 1));
    rows.add("Write Topic", produce(MISSING, id, 1))
        .only(3..=12);
    rows.add("Read Topic", fetch(TOPIC, id).with_max_bytes(1));
    rows.add("Read Topic", fetch(MISSING, id)).only(4..=12);
    for name in [TOPIC, MISSING] {
        let topic = new!(
            list_offsets_request::ListOffsetsTopic,
            name = text(name),
            partitions = one()
        );
        rows.add(
            "Describe Topic",
            new!(
                ListOffsetsRequest,
                replica_id = BrokerId(-1),
                topics = vec![topic]
            ),
        );
        let topic = new!(
            offset_for_leader_epoch_request::OffsetForLeaderTopic,
            topic = text(name),
            partitions = one()
        );
        rows.add(
            "Describe Topic",
            new!(OffsetForLeaderEpochRequest, topics = vec![topic]),
        )
        .note("or ClusterAction on Cluster");
        let topic = new!(
            delete_records_request::DeleteRecordsTopic,
            name = text(name),
            partitions = one()
        );
        rows.add(
            "Delete Topic",
            new!(
                DeleteRecordsRequest,
                topics = vec![topic],
                timeout_ms = 60_000
            ),
        );
        let topic = new!(
            describe_producers_request::TopicRequest,
            name = text(name),
            partition_indexes = one()
        );
        rows.add(
            "Read Topic",
            new!(DescribeProducersRequest, topics = vec![topic]),
        );
    }
}

/// The fetch asks for no records, and the acknowledgement has no session.
fn of_share_delivery(rows: &mut Rows, id: Uuid) {
    let needs = "Read Group, Read Topic";
    let topic = new!(
        share_fetch_request::FetchTopic,
        topic_id = id,
        partitions = one()
    );
    let request = new!(
        ShareFetchRequest,
        group_id = Some(text(GROUP)),
        member_id = Some(text("fetcher")),
        topics = vec![topic]
    );
    rows.add(needs, request);
    let topic = new!(
        share_acknowledge_request::AcknowledgeTopic,
        topic_id = id,
        partitions = one()
    );
    let request = new!(
        ShareAcknowledgeRequest,
        group_id = Some(text(GROUP)),
        member_id = Some(text("stranger")),
        share_session_epoch = 1,
        topics = vec![topic]
    );
    rows.add(needs, request);
}

fn of_topics(rows: &mut Rows, id: Uuid) {
    use metadata_request::MetadataRequestTopic as Wanted;
    let lists = "lists the topics that the user may Describe";
    let metadata = |topic| {
        new!(
            MetadataRequest,
            topics = Some(vec![topic]),
            allow_auto_topic_creation = false,
            include_topic_authorized_operations = true
        )
    };
    for name in [TOPIC, MISSING] {
        rows.add(
            "Describe Topic",
            metadata(new!(Wanted, name = Some(text(name)))),
        )
        .only(8..=13);
        let topic = new!(
            describe_topic_partitions_request::TopicRequest,
            name = text(name)
        );
        rows.add(
            "Describe Topic",
            new!(DescribeTopicPartitionsRequest, topics = vec![topic]),
        );
        rows.add("Create Topic", create_topic(name).with_validate_only(true))
            .note("or Create on Cluster; the configs are shown with DescribeConfigs");
        let topic = new!(
            create_partitions_request::CreatePartitionsTopic,
            name = text(name),
            count = 2,
            assignments = None
        );
        rows.add(
            "Alter Topic",
            new!(
                CreatePartitionsRequest,
                topics = vec![topic],
                validate_only = true,
                timeout_ms = 60_000
            ),
        );
    }
    rows.add(
        "Describe Topic",
        metadata(new!(Wanted, name = None, topic_id = id)),
    )
    .only(12..=13);
    let invalid =
        metadata(new!(Wanted, name = Some(text("shop?")))).with_allow_auto_topic_creation(true);
    rows.add("Describe Topic, Create Topic", invalid)
        .only(8..=13)
        .note("to create a missing topic; or Create on Cluster");
    rows.add(
        "",
        new!(
            MetadataRequest,
            topics = None,
            include_cluster_authorized_operations = true
        ),
    )
    .only(8..=10)
    .note(lists);
    rows.add("", DescribeTopicPartitionsRequest::default())
        .note(lists);
    rows.add(
        "Delete Topic",
        new!(
            DeleteTopicsRequest,
            topic_names = vec![text(MISSING)],
            timeout_ms = 60_000
        ),
    )
    .only(1..=5)
    .note("or Delete on Cluster");
    for (kind, name, describe, alter, remark) in [
        (
            2,
            TOPIC,
            "DescribeConfigs Topic",
            "AlterConfigs Topic",
            "of a topic",
        ),
        (
            4,
            "",
            "DescribeConfigs Cluster",
            "AlterConfigs Cluster",
            "of brokers",
        ),
    ] {
        rows.add(describe, describe_configs(kind, name))
            .note(remark);
        // Kafka does not let this setting go.
        let kept = new!(
            alter_configs_request::AlterableConfig,
            name = text("min.insync.replicas"),
            value = Some(text("1"))
        );
        let resource = new!(
            alter_configs_request::AlterConfigsResource,
            configs = vec![kept],
            resource_type = kind,
            resource_name = text(name)
        );
        rows.add(
            alter,
            new!(
                AlterConfigsRequest,
                resources = vec![resource],
                validate_only = true
            ),
        )
        .note(remark);
        let resource = new!(
            incremental_alter_configs_request::AlterConfigsResource,
            resource_type = kind,
            resource_name = text(name)
        );
        rows.add(
            alter,
            new!(
                IncrementalAlterConfigsRequest,
                resources = vec![resource],
                validate_only = true
            ),
        )
        .note(remark);
    }
}

fn of_groups(rows: &mut Rows) {
    use offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic};
    for (kind, needs, remark) in [
        (0, "Describe Group", "of a group"),
        (1, "Describe TransactionalId", "of a transaction"),
    ] {
        rows.add(
            needs,
            new!(FindCoordinatorRequest, key_type = kind, key = text(GROUP)),
        )
        .only(1..=3)
        .note(remark);
        rows.add(
            needs,
            new!(
                FindCoordinatorRequest,
                key_type = kind,
                coordinator_keys = vec![text(GROUP)]
            ),
        )
        .only(4..=6)
        .note(remark);
    }
    rows.add("Read Group", new!(JoinGroupRequest, group_id = text(GROUP)));
    rows.add(
        "Read Group",
        new!(
            SyncGroupRequest,
            group_id = text(GROUP),
            protocol_type = Some(text("x")),
            protocol_name = Some(text("x"))
        ),
    );
    rows.add("Read Group", new!(HeartbeatRequest, group_id = text(GROUP)));
    rows.add(
        "Read Group",
        new!(LeaveGroupRequest, group_id = text(GROUP), members = one()),
    )
    .only(3..=5);
    rows.add(
        "Describe Group",
        new!(
            DescribeGroupsRequest,
            groups = vec![text(GROUP)],
            include_authorized_operations = true
        ),
    )
    .only(3..=6);
    rows.add(
        "Read Group, Describe Topic",
        new!(
            ConsumerGroupHeartbeatRequest,
            group_id = text(GROUP),
            subscribed_topic_names = Some(vec![text(TOPIC)])
        ),
    )
    .note("a pattern matches the topics that the user may Describe");
    rows.add(
        "Describe Group",
        new!(ConsumerGroupDescribeRequest, group_ids = vec![text(GROUP)]),
    )
    .note("also Describe on each assigned topic");
    for member in ["", "member"] {
        rows.add(
            "Read Group, Describe Topic",
            new!(
                ShareGroupHeartbeatRequest,
                group_id = text(GROUP),
                member_id = text(member),
                subscribed_topic_names = Some(vec![text(TOPIC)])
            ),
        );
    }
    rows.add(
        "Describe Group",
        new!(ShareGroupDescribeRequest, group_ids = vec![text(GROUP)]),
    )
    .note("also Describe on each assigned topic");
    rows.add("", ListGroupsRequest::default())
        .note("lists the groups that the user may Describe; all with Describe on Cluster");
    rows.add(
        "Delete Group",
        new!(DeleteGroupsRequest, groups_names = vec![text(MISSING)]),
    );
    rows.add("Read Group, Read Topic", commit()).only(2..=9);
    let topic = new!(
        OffsetFetchRequestTopic,
        name = text(TOPIC),
        partition_indexes = one()
    );
    rows.add(
        "Describe Group, Describe Topic",
        new!(
            OffsetFetchRequest,
            group_id = text(GROUP),
            topics = Some(vec![topic])
        ),
    )
    .only(1..=7);
    let group = new!(
        OffsetFetchRequestGroup,
        group_id = text(GROUP),
        topics = None
    );
    rows.add(
        "Describe Group",
        new!(OffsetFetchRequest, groups = vec![group]),
    )
    .only(8..=9)
    .note("lists the topics that the user may Describe");
    let topic = new!(
        offset_delete_request::OffsetDeleteRequestTopic,
        name = text(MISSING),
        partitions = one()
    );
    rows.add(
        "Delete Group, Read Topic",
        new!(
            OffsetDeleteRequest,
            group_id = text(GROUP),
            topics = vec![topic]
        ),
    );
}

/// [`GROUP`] is a consumer group, so these change nothing.
fn of_share_offsets(rows: &mut Rows) {
    use describe_share_group_offsets_request as describe;
    let topic = new!(
        describe::DescribeShareGroupOffsetsRequestTopic,
        topic_name = text(MISSING),
        partitions = one()
    );
    let group = new!(
        describe::DescribeShareGroupOffsetsRequestGroup,
        group_id = text(GROUP),
        topics = Some(vec![topic])
    );
    rows.add(
        "Describe Group, Describe Topic",
        new!(DescribeShareGroupOffsetsRequest, groups = vec![group]),
    )
    .note("without topics, lists those that the user may Describe");
    let topic = new!(
        alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic,
        topic_name = text(TOPIC),
        partitions = one()
    );
    rows.add(
        "Read Group, Read Topic",
        new!(
            AlterShareGroupOffsetsRequest,
            group_id = text(GROUP),
            topics = vec![topic]
        ),
    );
    let topic = new!(
        delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
        topic_name = text(TOPIC)
    );
    rows.add(
        "Delete Group, Read Topic",
        new!(
            DeleteShareGroupOffsetsRequest,
            group_id = text(GROUP),
            topics = vec![topic]
        ),
    );
}

fn of_transactions(rows: &mut Rows, id: Uuid) {
    use add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
    use write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
    rows.add("Write Topic", init_producer(None))
        .note("on any topic, or IdempotentWrite on Cluster");
    rows.add("Write TransactionalId", init_producer(Some(TRANSACTION)))
        .note("for transactions");
    let mut transactional = produce(MISSING, id, 1).with_transactional_id(Some(text(MISSING)));
    let batch = BatchBuilder::new()
        .producer(1, 0, 0)
        .transactional()
        .record(0, None, None);
    transactional.topic_data[0].partition_data[0].records = batch.build().ok();
    rows.add("Write TransactionalId, Write Topic", transactional)
        .only(3..=12)
        .note("in a transaction");
    let topics = vec![new!(
        AddPartitionsToTxnTopic,
        name = text(TOPIC),
        partitions = one()
    )];
    rows.add(
        "Write TransactionalId, Write Topic",
        new!(
            AddPartitionsToTxnRequest,
            v3_and_below_transactional_id = text(MISSING),
            v3_and_below_topics = topics.clone()
        ),
    )
    .only(0..=3);
    let transaction = new!(
        AddPartitionsToTxnTransaction,
        transactional_id = text(MISSING),
        topics = topics
    );
    rows.add(
        "ClusterAction Cluster",
        new!(AddPartitionsToTxnRequest, transactions = vec![transaction]),
    )
    .only(4..=5)
    .note("from version 4 on");
    rows.add(
        "Write TransactionalId, Read Group",
        new!(
            AddOffsetsToTxnRequest,
            transactional_id = text(MISSING),
            group_id = text(GROUP)
        ),
    );
    let topic = new!(
        txn_offset_commit_request::TxnOffsetCommitRequestTopic,
        name = text(MISSING),
        partitions = one()
    );
    rows.add(
        "Write TransactionalId, Read Group, Read Topic",
        new!(
            TxnOffsetCommitRequest,
            transactional_id = text(MISSING),
            group_id = text(GROUP),
            topics = vec![topic]
        ),
    );
    rows.add(
        "Write TransactionalId",
        new!(EndTxnRequest, transactional_id = text(MISSING)),
    );
    let topic = new!(
        WritableTxnMarkerTopic,
        name = text(MISSING),
        partition_indexes = one()
    );
    rows.add(
        "Alter Cluster",
        new!(
            WriteTxnMarkersRequest,
            markers = vec![new!(WritableTxnMarker, topics = vec![topic])]
        ),
    )
    .note("or ClusterAction on Cluster");
    rows.add(
        "Describe TransactionalId",
        new!(
            DescribeTransactionsRequest,
            transactional_ids = vec![text(TRANSACTION)]
        ),
    );
    rows.add("", ListTransactionsRequest::default())
        .note("lists the ids that the user may Describe");
}

fn of_the_cluster(rows: &mut Rows) {
    let (describe, alter) = ("Describe Cluster", "Alter Cluster");
    rows.add("", ApiVersionsRequest::default()).only(0..=2);
    rows.add(
        "",
        new!(
            DescribeClusterRequest,
            include_cluster_authorized_operations = true
        ),
    );
    rows.add(describe, describe_acls(TOPIC));
    let nameless = new!(
        create_acls_request::AclCreation,
        resource_type = 2,
        principal = text("User:x"),
        operation = 3,
        permission_type = 3
    );
    rows.add(alter, new!(CreateAclsRequest, creations = vec![nameless]));
    let nobodys = new!(
        delete_acls_request::DeleteAclsFilter,
        resource_type_filter = 2,
        operation = 1,
        permission_type = 1
    );
    rows.add(alter, new!(DeleteAclsRequest, filters = vec![nobodys]));
    rows.add(
        "DescribeConfigs Cluster",
        DescribeClientQuotasRequest::default(),
    );
    for (kind, rate) in [
        ("user", 1.0),
        ("user", 0.5),
        ("user", -1.0),
        ("ip", 1.0),
        ("other", 1.0),
    ] {
        rows.add(
            "AlterConfigs Cluster",
            alter_quota(kind, "10.0.0.1", "producer_byte_rate", rate).with_validate_only(true),
        );
    }
    rows.add(describe, DescribeUserScramCredentialsRequest::default());
    let deletion = new!(
        alter_user_scram_credentials_request::ScramCredentialDeletion,
        name = text(MISSING),
        mechanism = 1
    );
    rows.add(
        alter,
        new!(AlterUserScramCredentialsRequest, deletions = vec![deletion]),
    );
    rows.add(
        "DescribeConfigs Cluster",
        ListConfigResourcesRequest::default(),
    )
    .only(0..=0);
    rows.add(describe, new!(DescribeLogDirsRequest, topics = None))
        .only(3..=4);
    let topic = new!(
        elect_leaders_request::TopicPartitions,
        topic = text(TOPIC),
        partitions = one()
    );
    rows.add(
        alter,
        new!(ElectLeadersRequest, topic_partitions = Some(vec![topic])),
    );
    rows.add(alter, AlterPartitionReassignmentsRequest::default());
    rows.add(describe, ListPartitionReassignmentsRequest::default());
    let topic = new!(
        describe_quorum_request::TopicData,
        topic_name = text("__cluster_metadata"),
        partitions = one()
    );
    rows.add(describe, new!(DescribeQuorumRequest, topics = vec![topic]));
    rows.add(alter, UpdateFeaturesRequest::default());
    rows.add(
        alter,
        new!(UnregisterBrokerRequest, broker_id = BrokerId(9)),
    );
    rows.add(
        alter,
        new!(AddRaftVoterRequest, cluster_id = Some(text("other"))),
    );
    rows.add(
        alter,
        new!(RemoveRaftVoterRequest, cluster_id = Some(text("other"))),
    );
}
