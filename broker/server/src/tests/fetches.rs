//! Fetches that wait, and fetch sessions: what they answer, and which logs they read for it.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::connection::Connection;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_process::clock;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages as m;
use streamgauge_replica::shard::event::Acks;
use streamgauge_replica::topics::TopicHandle;
use tempfile::TempDir;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::transactions::{Host, PATIENCE, READ_COMMITTED, TOPIC, name, seen};
use crate::api::fetch::tests::READS;

const PARTITIONS: i32 = 12;
const VALUE_BYTES: usize = 100;

/// A broker with one topic, all of whose partitions it serves.
struct Setup {
    host: Host,
    topic: Arc<TopicHandle>,
    _directory: TempDir,
}

impl Setup {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let host = Host::start(directory.path()).await;
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(PARTITIONS),
            ..NewTopic::default()
        };
        admin(&host)
            .await
            .create_topic(&topic, false)
            .await
            .unwrap();
        let topic = host.broker.broker.node.topics.by_name(TOPIC).unwrap();
        for index in 0..PARTITIONS {
            let (partition, changed) = (topic.partition(index).unwrap(), Arc::new(Notify::new()));
            partition.view().wake(&changed);
            while !partition.view().is_serving() {
                timeout(PATIENCE, changed.notified()).await.unwrap();
                partition.view().wake(&changed);
            }
        }
        Self {
            host,
            topic,
            _directory: directory,
        }
    }

    async fn connect(&self) -> Connection {
        let address = self.host.broker.address.to_string();
        let options = ClientOptions::new(&address);
        Connection::open(&address, &options).await.unwrap()
    }

    async fn fetch(&self, request: m::FetchRequest) -> m::FetchResponse {
        let mut connection = self.connect().await;
        connection.call(&request, 12, PATIENCE).await.unwrap()
    }

    /// Fetches, and runs `meanwhile` once the request has read a log.
    async fn fetch_during(
        &self,
        request: m::FetchRequest,
        meanwhile: impl Future<Output = ()>,
    ) -> m::FetchResponse {
        let before = self.reads().len();
        let meanwhile = async {
            self.wait_for_reads(before + 1).await;
            meanwhile.await;
        };
        tokio::join!(self.fetch(request), meanwhile).0
    }

    async fn append(&self, index: i32, value_bytes: usize) {
        let partition = self.topic.partition(index).unwrap();
        let pending = partition.append(batch(value_bytes), Acks::All);
        pending.answer().await.unwrap();
    }

    async fn delete_records(&self, index: i32, offset: i64) {
        let partition = m::delete_records_request::DeleteRecordsPartition::default()
            .with_partition_index(index)
            .with_offset(offset);
        let topic = m::delete_records_request::DeleteRecordsTopic::default()
            .with_name(name())
            .with_partitions(vec![partition]);
        let request = m::DeleteRecordsRequest::default()
            .with_timeout_ms(10_000)
            .with_topics(vec![topic]);
        let mut connection = self.connect().await;
        let answer = connection.call(&request, 2, PATIENCE).await.unwrap();
        assert_eq!(answer.topics[0].partitions[0].low_watermark, offset);
    }

    /// The partition and the offset of each read so far.
    fn reads(&self) -> Vec<(i32, i64)> {
        let all = READS.borrow();
        let own = all.iter().filter(|it| it.0.topic_id == self.topic.topic_id);
        own.map(|(key, offset)| (key.index, *offset)).collect()
    }

    async fn wait_for_reads(&self, count: usize) {
        let mut changes = READS.subscribe();
        while self.reads().len() < count {
            timeout(PATIENCE, changes.changed()).await.unwrap().unwrap();
        }
    }
}

async fn admin(host: &Host) -> Client {
    let options = ClientOptions::new(&host.broker.address.to_string());
    Client::connect(options).await.unwrap()
}

fn batch(value_bytes: usize) -> Bytes {
    let builder = BatchBuilder::new().record(clock::now_ms(), None, Some(&vec![7; value_bytes]));
    builder.build().unwrap()
}

/// The size of so many batches with [`VALUE_BYTES`].
fn batches(count: usize) -> i32 {
    (count * batch(VALUE_BYTES).len()) as i32
}

/// A request for partitions at their offsets, without a session. It waits longer than a test does.
fn request(offsets: impl IntoIterator<Item = (i32, i64)>) -> m::FetchRequest {
    let partitions = offsets.into_iter().map(|(index, offset)| {
        m::fetch_request::FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20)
    });
    let topic = m::fetch_request::FetchTopic::default()
        .with_topic(name())
        .with_partitions(partitions.collect());
    m::FetchRequest::default()
        .with_max_wait_ms(600_000)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

fn of_all() -> m::FetchRequest {
    request((0..PARTITIONS).map(|index| (index, 0)))
}

fn in_session(id: i32, epoch: i32, offsets: &[(i32, i64)]) -> m::FetchRequest {
    let request = request(offsets.iter().copied());
    request.with_session_id(id).with_session_epoch(epoch)
}

fn parts(response: &m::FetchResponse) -> Vec<&m::fetch_response::PartitionData> {
    assert_eq!(response.error_code, 0);
    let topics = response.responses.iter();
    topics.flat_map(|topic| &topic.partitions).collect()
}

/// The partitions that have records, with the offsets of their batches.
fn records(response: &m::FetchResponse) -> Vec<(i32, Vec<i64>)> {
    let parts = parts(response).into_iter();
    let all = parts.map(|part| (part.partition_index, seen(part).0));
    all.filter(|(_, offsets)| !offsets.is_empty()).collect()
}

/// The index, the log start offset and the high watermark of each partition.
fn positions(response: &m::FetchResponse) -> Vec<(i32, i64, i64)> {
    let parts = parts(response).into_iter();
    Vec::from_iter(parts.map(|it| (it.partition_index, it.log_start_offset, it.high_watermark)))
}

#[tokio::test]
async fn a_waiting_fetch_reads_each_batch_once_and_no_quiet_partition() {
    let setup = Setup::new().await;
    setup.append(7, VALUE_BYTES).await;
    let appends = async {
        for (index, reads) in [(7, 2), (3, 3), (7, 4)] {
            setup.append(index, VALUE_BYTES).await;
            setup.wait_for_reads(reads).await;
        }
    };
    let request = of_all().with_min_bytes(batches(4));
    let response = setup.fetch_during(request, appends).await;
    assert_eq!(records(&response), [(3, vec![0]), (7, vec![0, 1, 2])]);
    let ends = (0..).zip([0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, 0]);
    let expected = Vec::from_iter(ends.map(|(index, end)| (index, 0, end)));
    assert_eq!(positions(&response), expected);
    assert_eq!(setup.reads(), [(7, 0), (7, 1), (3, 0), (7, 2)]);
}

#[tokio::test]
async fn a_session_reads_and_reports_only_the_partitions_that_changed() {
    let setup = Setup::new().await;
    let full = setup.fetch(of_all().with_session_epoch(0)).await;
    assert_eq!(parts(&full).len(), PARTITIONS as usize);
    let id = full.session_id;
    assert_eq!(positions(&setup.fetch(in_session(id, 1, &[])).await), []);

    setup.append(7, VALUE_BYTES).await;
    let request = in_session(id, 2, &[]).with_min_bytes(batches(2));
    let response = (setup.fetch_during(request, setup.append(3, VALUE_BYTES))).await;
    assert_eq!(records(&response), [(3, vec![0]), (7, vec![0])]);
    assert_eq!(positions(&response), [(3, 0, 1), (7, 0, 1)]);

    setup.delete_records(3, 1).await;
    let response = setup.fetch(in_session(id, 3, &[(3, 1), (7, 1)])).await;
    assert_eq!(positions(&response), [(3, 1, 1)]);
    assert_eq!(positions(&setup.fetch(in_session(id, 4, &[])).await), []);

    let response = setup.fetch(in_session(id, 5, &[(7, 0)])).await;
    assert_eq!(records(&response), [(7, vec![0])], "the client went back");
    assert_eq!(setup.reads(), [(7, 0), (3, 0), (7, 0)]);
}

#[tokio::test]
async fn a_session_reports_a_high_watermark_beyond_an_open_transaction() {
    let setup = Setup::new().await;
    let fetch =
        |request: m::FetchRequest| setup.fetch(request.with_isolation_level(READ_COMMITTED));
    let id = fetch(of_all().with_session_epoch(0)).await.session_id;
    setup.host.data(1, 0, 0).await;
    let response = fetch(in_session(id, 1, &[])).await;
    assert_eq!(positions(&response), [(0, 0, 1)]);
    assert_eq!(parts(&response)[0].last_stable_offset, 0);
    assert_eq!(records(&response), []);
}

#[tokio::test]
async fn the_partitions_of_a_session_take_turns_within_the_limit_of_a_response() {
    let setup = Setup::new().await;
    let id = setup.fetch(of_all().with_session_epoch(0)).await.session_id;
    for index in [9, 5, 2] {
        setup.append(index, VALUE_BYTES).await;
    }
    for (epoch, index) in (1..).zip([2, 5, 9, 2]) {
        let request = in_session(id, epoch, &[]).with_max_bytes(1);
        assert_eq!(records(&setup.fetch(request).await), [(index, vec![0])]);
    }
}

#[tokio::test]
async fn records_that_were_read_give_way_to_those_of_an_earlier_partition() {
    let some = vec![(2, vec![0]), (5, vec![0])];
    for (value_bytes, expected) in [(VALUE_BYTES + 9, some), (9_000, vec![(2, vec![0])])] {
        let setup = Setup::new().await;
        setup.append(5, VALUE_BYTES).await;
        setup.append(5, VALUE_BYTES).await;
        let request = of_all().with_min_bytes(batches(2) + 1);
        let request = request.with_max_bytes(batches(3));
        let response = (setup.fetch_during(request, setup.append(2, value_bytes))).await;
        assert_eq!(records(&response), expected);
    }
}

#[tokio::test]
async fn only_the_first_batch_of_a_response_exceeds_the_limit_of_its_partition() {
    let setup = Setup::new().await;
    setup.append(5, VALUE_BYTES).await;
    let mut request = of_all().with_min_bytes(batches(2));
    request.topics[0].partitions[5].partition_max_bytes = 1;
    let response = (setup.fetch_during(request, setup.append(2, VALUE_BYTES))).await;
    assert_eq!(records(&response), [(2, vec![0])]);
}

#[tokio::test]
async fn the_limit_of_a_partition_covers_all_its_reads_and_ends_the_wait() {
    let setup = Setup::new().await;
    setup.append(0, VALUE_BYTES).await;
    let mut request = of_all().with_min_bytes(batches(9));
    request.topics[0].partitions[0].partition_max_bytes = batches(2) - 1;
    let response = (setup.fetch_during(request, setup.append(0, VALUE_BYTES))).await;
    assert_eq!(records(&response), [(0, vec![0])]);
}

#[tokio::test]
async fn an_aborted_transaction_that_spans_two_reads_is_listed_once() {
    let setup = Setup::new().await;
    let host = &setup.host;
    for (producer, sequence) in [(1, 0), (2, 0), (1, 1)] {
        host.data(producer, 0, sequence).await;
    }
    host.end(1, 1, false).await.unwrap();
    let request = request([(0, 0)]).with_isolation_level(READ_COMMITTED);
    let abort = async { host.end(2, 1, false).await.unwrap() };
    let response = setup.fetch_during(request.with_min_bytes(200), abort).await;
    let expected = (vec![0, 1, 2, 3, 4], vec![(1, 0), (2, 1)]);
    assert_eq!(seen(parts(&response)[0]), expected);
}

#[tokio::test]
async fn records_that_are_deleted_during_the_wait_are_not_sent() {
    let setup = Setup::new().await;
    setup.append(0, VALUE_BYTES).await;
    let request = of_all().with_min_bytes(batches(2));
    let response = (setup.fetch_during(request, setup.delete_records(0, 1))).await;
    let out_of_range = ErrorCode::OffsetOutOfRange.code();
    assert_eq!(parts(&response)[0].error_code, out_of_range);
    assert_eq!(records(&response), []);
}

#[tokio::test]
async fn a_quiet_partition_that_loses_its_leader_or_its_topic_ends_the_wait_of_a_session() {
    let setup = Setup::new().await;
    let id = setup.fetch(of_all().with_session_epoch(0)).await.session_id;
    setup.append(0, VALUE_BYTES).await;
    let waiting = |epoch| in_session(id, epoch, &[]).with_min_bytes(batches(2));
    let view = Arc::clone(setup.topic.partition(4).unwrap().view());
    let (leader, epoch) = (view.leader(), view.leader_epoch());
    let resign = async {
        view.publish_follows(false);
        view.publish_leadership(-1, epoch, false);
    };
    let response = setup.fetch_during(waiting(1), resign).await;
    let codes = parts(&response).into_iter();
    let codes = Vec::from_iter(codes.map(|it| (it.partition_index, it.error_code)));
    assert_eq!(codes, [(0, 0), (4, ErrorCode::NotLeaderOrFollower.code())]);

    view.publish_leadership(leader, epoch, true);
    let delete = async { admin(&setup.host).await.delete_topic(TOPIC).await.unwrap() };
    let response = setup.fetch_during(waiting(2), delete).await;
    assert!(parts(&response).iter().any(|it| it.error_code != 0));
}
