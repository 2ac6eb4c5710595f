//! ShareFetch and ShareAcknowledge over a socket. The group's state is initialized directly, so the
//! members need no heartbeats.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::connection::Connection;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_config::ConfigLoader;
use streamgauge_coordinators::transaction::ending::Marker;
use streamgauge_node::services::group_progress::of_share_partitions;
use streamgauge_node::services::markers::write_marker;
use streamgauge_process::clock;
use streamgauge_protocol::batch::header::parse_verified;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords, RecordView};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages as m;
use streamgauge_replica::shard::event::Acks;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_share::{SessionRequest, SharePartitions};
use streamgauge_storage::producer_state::Verification;

use crate::server::{self, RunningBroker};

const PATIENCE: Duration = Duration::from_secs(20);
const LEASE: Duration = Duration::from_millis(250);
const RECORD_LIMIT: i8 = 1;
const GROUP: &str = "workers";
const TOPIC: &str = "orders";
const GROUP_RESOURCE: i8 = 32;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

/// The first offset, the last one and the delivery count.
type Ranges = Vec<(i64, i64, i16)>;

struct Host(RunningBroker);

impl Host {
    async fn start(directory: &Path) -> Self {
        let mut loader = ConfigLoader::new();
        loader.program("log.dirs", directory.to_str().unwrap());
        loader.program("listeners", "PLAINTEXT://127.0.0.1:0");
        loader.program("share.coordinator.state.topic.num.partitions", "1");
        loader.program("share.coordinator.write.timeout.ms", "20000");
        loader.program("group.share.min.record.lock.duration.ms", "1000");
        let config = loader.finish("localhost").unwrap();
        Self(server::start(config).await.unwrap())
    }

    /// With the topic, and a group that has these settings and starts at offset 0.
    async fn with_group(directory: &Path, settings: &[(&str, &str)]) -> Self {
        use m::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let host = Self::start(directory).await;
        host.create(TOPIC, Vec::new()).await;
        let earliest = [("share.auto.offset.reset", "earliest")];
        let configs = settings.iter().chain(&earliest).map(|(name, value)| {
            let config = AlterableConfig::default().with_name(text(name));
            config.with_value(Some(text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(GROUP))
            .with_configs(configs.collect());
        let request = m::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let mut admin = host.connect().await;
        let altered = admin.call(&request, 1, PATIENCE).await.unwrap();
        assert_eq!(altered.responses[0].error_code, 0, "{altered:?}");
        host.share().initialize(GROUP, host.key()).await.unwrap();
        host
    }

    async fn connect(&self) -> Connection {
        let address = self.0.address.to_string();
        let options = ClientOptions::new(&address);
        Connection::open(&address, &options).await.unwrap()
    }

    async fn create(&self, name: &str, configs: Vec<(String, String)>) {
        let options = ClientOptions::new(&self.0.address.to_string());
        let mut admin = Client::connect(options).await.unwrap();
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(1),
            replication_factor: None,
            configs,
        };
        admin.create_topic(&topic, false).await.unwrap();
        until(|| self.partition(name).view().is_serving()).await;
    }

    fn share(&self) -> &SharePartitions {
        &self.0.broker.share_partitions
    }

    fn partition(&self, topic: &str) -> PartitionHandle {
        let topic = self.0.broker.node.topics.by_name(topic).unwrap();
        topic.partition(0).unwrap()
    }

    fn key(&self) -> PartitionKey {
        self.partition(TOPIC).view().key()
    }

    /// Appends one batch with values of 100 bytes.
    async fn produce(&self, records: u8) {
        self.produce_to(TOPIC, records).await;
    }

    async fn produce_to(&self, topic: &str, records: u8) {
        let mut batch = BatchBuilder::new();
        for number in 0..records {
            batch.push(clock::now_ms(), None, Some(&[number; 100]), &[]);
        }
        let appended = (self.partition(topic)).append(batch.build().unwrap(), Acks::All);
        appended.answer().await.unwrap();
    }

    /// Appends one record and its marker.
    async fn transact(&self, producer_id: i64, committed: bool) {
        let partition = self.partition(TOPIC);
        let wanted = Verification {
            producer_id,
            producer_epoch: 0,
            base_sequence: 0,
            supports_epoch_bump: true,
        };
        let guard = partition.begin_verification(wanted).await;
        let batch = BatchBuilder::new().producer(producer_id, 0, 0);
        let batch = batch.transactional().record(clock::now_ms(), None, None);
        let pending =
            partition.append_verified(batch.build().unwrap(), Acks::All, 10_000, guard, None);
        pending.answer().await.unwrap();
        let marker = Marker {
            producer_id,
            producer_epoch: 1,
            coordinator_epoch: 0,
            committed,
            transaction_version: 2,
        };
        write_marker(&self.0.broker, TOPIC, 0, marker)
            .await
            .unwrap();
    }

    async fn start_offset(&self) -> Option<i64> {
        let summary = self.share().summary(GROUP, self.key()).await.unwrap();
        summary?.start_offset
    }

    async fn lag(&self) -> Option<i64> {
        let partitions = vec![(TOPIC.into(), self.key())];
        of_share_partitions(&self.0.broker, GROUP, partitions).await[0].records()
    }

    async fn member(&self, id: &'static str) -> Member {
        until(|| self.partition(TOPIC).view().is_serving()).await;
        Member {
            connection: self.connect().await,
            key: self.key(),
            id,
            epoch: 0,
        }
    }
}

struct Member {
    connection: Connection,
    key: PartitionKey,
    id: &'static str,
    epoch: i32,
}

impl Member {
    /// With a strict record limit.
    async fn call_fetch(&mut self, records: i32, wait_ms: i32) -> m::ShareFetchResponse {
        self.call_fetch_with(records, wait_ms, |_| {}).await
    }

    async fn call_fetch_with(
        &mut self,
        records: i32,
        wait_ms: i32,
        change: impl FnOnce(&mut m::ShareFetchRequest),
    ) -> m::ShareFetchResponse {
        use m::share_fetch_request::{FetchPartition, FetchTopic};
        let topic = FetchTopic::default().with_topic_id(self.key.topic_id);
        let mut fetch = m::ShareFetchRequest::default()
            .with_group_id(Some(m::GroupId(text(GROUP))))
            .with_member_id(Some(text(self.id)))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(wait_ms)
            .with_max_bytes(1 << 20)
            .with_max_records(records)
            .with_topics(vec![topic.with_partitions(vec![FetchPartition::default()])])
            .with_share_acquire_mode(RECORD_LIMIT);
        change(&mut fetch);
        self.epoch += 1;
        self.connection.call(&fetch, 2, PATIENCE).await.unwrap()
    }

    /// Waits for records. Also returns those that the response carries.
    async fn fetch_records(&mut self, records: i32) -> (Ranges, Vec<RecordView>) {
        let response = self.call_fetch(records, 15_000).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, 0, "{partition:?}");
        let batches = partition.records.clone().unwrap();
        (acquired(&response), records_of(batches))
    }

    async fn fetch(&mut self, records: i32) -> Ranges {
        self.fetch_records(records).await.0
    }

    /// One type for each offset from `first` on. Returns the error of the partition.
    async fn acknowledge(&mut self, first: i64, types: &[i8]) -> Option<ErrorCode> {
        use m::share_acknowledge_request::{
            AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
        };
        let batch = AcknowledgementBatch::default()
            .with_first_offset(first)
            .with_last_offset(first + types.len() as i64 - 1)
            .with_acknowledge_types(types.to_vec());
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
        let topic = AcknowledgeTopic::default().with_topic_id(self.key.topic_id);
        let acknowledge = m::ShareAcknowledgeRequest::default()
            .with_group_id(Some(m::GroupId(text(GROUP))))
            .with_member_id(Some(text(self.id)))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        self.epoch += 1;
        let answer = self.connection.call(&acknowledge, 2, PATIENCE).await;
        let response = answer.unwrap();
        ErrorCode::try_from_code(response.responses[0].partitions[0].error_code)
    }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn acquired(response: &m::ShareFetchResponse) -> Ranges {
    let partitions = response.responses.iter().flat_map(|it| &it.partitions);
    let ranges = partitions.flat_map(|it| &it.acquired_records);
    Vec::from_iter(ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)))
}

fn records_of(batches: Bytes) -> Vec<RecordView> {
    let mut views = Vec::new();
    for batch in BatchIter::new(batches) {
        let (_, batch) = batch.unwrap();
        parse_verified(&batch).unwrap();
        let records = BatchRecords::open(&batch, 1 << 20).unwrap();
        views.extend(records.views().map(Result::unwrap));
    }
    views
}

async fn until(is_so: impl Fn() -> bool) {
    let polling = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, polling).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_a_batch_and_their_acknowledgements_outlive_the_broker() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    host.produce(100).await;
    let (mut a, mut b) = (host.member("a").await, host.member("b").await);
    assert_eq!(a.fetch(3).await, [(0, 2, 1)]);
    let (ranges, records) = b.fetch_records(2).await;
    assert_eq!(ranges, [(3, 4, 1)]);
    let sent = Vec::from_iter(
        records
            .into_iter()
            .map(|it| (it.offset, it.value.unwrap()[0])),
    );
    assert_eq!(sent, [(3, 3), (4, 4)]);
    let not_held = Some(ErrorCode::InvalidRecordState);
    assert_eq!(b.acknowledge(0, &[ACCEPT]).await, not_held);
    assert_eq!(b.acknowledge(3, &[ACCEPT, ACCEPT]).await, None);
    assert_eq!(a.acknowledge(0, &[ACCEPT, RELEASE, REJECT]).await, None);
    assert_eq!(host.start_offset().await, Some(1));
    assert_eq!(
        host.lag().await,
        Some(96),
        "offsets 0 and 2 to 4 are finished"
    );

    host.0.stop().await;
    let host = Host::start(directory.path()).await;
    let mut a = host.member("a").await;
    assert_eq!(a.fetch(2).await, [(1, 1, 2), (5, 5, 1)]);

    host.share().reset(GROUP, host.key(), 4).await.unwrap();
    assert_eq!(a.acknowledge(5, &[ACCEPT]).await, not_held);
    assert_eq!(a.fetch(2).await, [(4, 5, 1)]);
    host.partition(TOPIC).delete_records(50).await.unwrap();
    assert_eq!(host.lag().await, Some(96), "as in Kafka, until a fetch");
    assert_eq!(a.fetch(1).await, [(50, 50, 1)]);
    assert_eq!(a.acknowledge(4, &[ACCEPT, ACCEPT]).await, None);
    assert_eq!(host.lag().await, Some(50));
    host.share().delete(GROUP, host.key()).await.unwrap();
    assert_eq!(host.start_offset().await, None);
    assert!(
        a.call_fetch(1, 0)
            .await
            .responses
            .iter()
            .all(|topic| { topic.partitions[0].acquired_records.is_empty() })
    );
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_gets_what_is_appended_released_abandoned_or_expired() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    let (mut a, mut b) = (host.member("a").await, host.member("b").await);
    let (ranges, ()) = tokio::join!(a.fetch(1), host.produce(1));
    assert_eq!(ranges, [(0, 0, 1)]);
    let (ranges, error) = tokio::join!(b.fetch(1), a.acknowledge(0, &[RELEASE]));
    assert_eq!((ranges, error), (vec![(0, 0, 2)], None));
    drop(b);
    assert_eq!(a.fetch(1).await, [(0, 0, 3)]);

    a.epoch = 9;
    let refused = a.call_fetch(1, 0).await.error_code;
    assert_eq!(refused, ErrorCode::InvalidShareSessionEpoch.code());
    a.epoch = -1;
    assert_eq!(a.call_fetch(1, 0).await.error_code, 0);
    assert_eq!(host.share().session_count(), 0);
    assert_eq!(a.fetch(1).await, [(0, 0, 4)]);
    host.0.stop().await;

    let directory = tempfile::tempdir().unwrap();
    let short_locks = [("share.record.lock.duration.ms", "1000")];
    let host = Host::with_group(directory.path(), &short_locks).await;
    host.produce(1).await;
    let mut a = host.member("a").await;
    assert_eq!(a.fetch(1).await, [(0, 0, 1)]);
    assert_eq!(a.fetch(1).await, [(0, 0, 2)]);
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_close_leaves_the_locks_of_the_members_next_session() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    host.produce(3).await;
    let (mut a, mut b) = (host.member("a").await, host.member("b").await);
    assert_eq!(a.fetch(1).await, [(0, 0, 1)]);
    let last = SessionRequest {
        group: GROUP,
        member: a.id,
        epoch: -1,
        partitions: &[],
        forgotten: None,
        has_acknowledgements: false,
    };
    let connection = streamgauge_share::Connection::default();
    let closing = host.share().session(&connection, &last).unwrap();
    a.epoch = 0;
    assert_eq!(a.fetch(1).await, [(1, 1, 1)]);
    drop(closing);
    assert_eq!(b.fetch(3).await, [(0, 0, 2), (2, 2, 1)]);
    assert_eq!(a.acknowledge(1, &[ACCEPT]).await, None);
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_records_and_markers_are_finished_without_a_delivery() {
    let directory = tempfile::tempdir().unwrap();
    let settings = [("share.isolation.level", "read_committed")];
    let host = Host::with_group(directory.path(), &settings).await;
    host.transact(7, false).await;
    host.transact(8, true).await;
    until(|| host.partition(TOPIC).view().last_stable_offset() == 4).await;
    let mut a = host.member("a").await;
    let (ranges, records) = a.fetch_records(10).await;
    assert_eq!((ranges, records.len()), (vec![(2, 2, 1)], 1));
    assert_eq!(a.acknowledge(2, &[ACCEPT]).await, None);
    assert_eq!(host.start_offset().await, Some(4));
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_and_exhausted_records_get_dead_letters_or_are_counted_as_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let settings = [
        ("share.delivery.count.limit", "2"),
        ("errors.deadletterqueue.topic.name", "dlq.orders"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    let host = Host::with_group(directory.path(), &settings).await;
    host.produce(3).await;
    let mut a = host.member("a").await;
    assert_eq!(a.fetch(3).await, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(0, &[REJECT]).await, None);
    let meters = host.share().meters();
    until(|| meters.dead_letters_dropped.get() == 1).await;

    let enabled = ("errors.deadletterqueue.group.enable".into(), "true".into());
    host.create("dlq.orders", vec![enabled]).await;
    assert_eq!(a.acknowledge(1, &[REJECT, RELEASE]).await, None);
    assert_eq!(a.fetch(3).await, [(2, 2, 2)]);
    assert_eq!(a.acknowledge(2, &[RELEASE]).await, None);
    until(|| meters.dead_letters.get() == 2).await;
    let letters = host.partition("dlq.orders");
    let read = letters.view().reader().read(0, 1 << 20, 2, true).unwrap();
    let found = records_of(read.slices.concat().into())
        .into_iter()
        .map(|it| {
            let header = |at: usize| it.headers[at].value.clone().unwrap();
            (it.value.clone().unwrap()[0], header(2), header(4))
        });
    let expected = [(1, "1", "1"), (2, "2", "2")]
        .map(|(value, offset, count)| (value, Bytes::from(offset), Bytes::from(count)));
    assert_eq!(Vec::from_iter(found), expected);
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_delivers_only_under_a_lease_which_the_next_one_waits_out() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    host.produce(5).await;
    host.0.stop().await;
    let host = Host::start(directory.path()).await;
    let mut a = host.member("a").await;
    let begun = Instant::now();
    assert_eq!(a.fetch(1).await, [(0, 0, 1)]);
    assert_eq!(a.acknowledge(0, &[ACCEPT]).await, None);
    assert!(begun.elapsed() >= LEASE);

    tokio::time::sleep(LEASE).await;
    assert_eq!(acquired(&a.call_fetch(1, 0).await), [(1, 1, 1)]);

    // The load of a later leader, of which this broker's replica has not heard.
    let load: [&[u8]; 7] = [
        &[GROUP.len() as u8 + 1],
        GROUP.as_bytes(),
        a.key.topic_id.as_bytes(),
        &a.key.index.to_be_bytes(),
        &4_i16.to_be_bytes(),
        &i32::MAX.to_be_bytes(),
        &0_i64.to_be_bytes(),
    ];
    host.share().serve(&load.concat()).await;
    let summary = host.share().summary(GROUP, a.key).await.unwrap();
    assert_eq!(summary.unwrap().leader_epoch, i32::MAX);
    tokio::time::sleep(LEASE).await;
    assert!(acquired(&a.call_fetch(1, 0).await).is_empty());
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_take_turns_also_if_each_fetch_is_acknowledged_separately() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    host.create("refunds", Vec::new()).await;
    let refunds = host.partition("refunds").view().key();
    host.share().initialize(GROUP, refunds).await.unwrap();
    host.produce(5).await;
    host.produce_to("refunds", 5).await;
    let (mut a, mut b) = (host.member("a").await, host.member("b").await);
    b.key = refunds;
    // These load both share-partitions.
    assert_eq!(a.fetch(1).await, b.fetch(1).await);

    a.key = refunds;
    let mut served = Vec::new();
    for _ in 0..2 {
        let response = a.call_fetch(1, 15_000).await;
        a.key.topic_id = response.responses[0].topic_id;
        served.push(a.key.topic_id);
        let offset = acquired(&response)[0].0;
        assert_eq!(a.acknowledge(offset, &[ACCEPT]).await, None);
    }
    assert_ne!(served[0], served[1]);
    host.0.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_commits_its_acknowledgements_and_waits_for_its_minimum_of_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::with_group(directory.path(), &[]).await;
    host.produce(10).await;
    let mut a = host.member("a").await;
    assert_eq!(a.fetch(2).await, [(0, 1, 1)]);
    let batch = m::share_fetch_request::AcknowledgementBatch::default()
        .with_last_offset(1)
        .with_acknowledge_types(vec![ACCEPT, RELEASE]);
    let fetch = a.call_fetch_with(2, 15_000, |request| {
        request.topics[0].partitions[0].acknowledgement_batches = vec![batch];
    });
    let response = fetch.await;
    assert_eq!(
        response.responses[0].partitions[0].acknowledge_error_code,
        0
    );
    assert_eq!(acquired(&response), [(1, 1, 2), (2, 2, 1)]);
    assert_eq!(host.start_offset().await, Some(1));

    // A wait of a minute would exceed the client's patience.
    let fetch = a.call_fetch_with(1, 60_000, |request| request.min_bytes = 100);
    assert_eq!(acquired(&fetch.await), [(3, 3, 1)]);
    let begun = Instant::now();
    let fetch = a.call_fetch_with(1, 100, |request| request.min_bytes = 100_000);
    assert_eq!(acquired(&fetch.await), [(4, 4, 1)]);
    assert!(begun.elapsed() >= Duration::from_millis(100));
    host.0.stop().await;
}
