//! Transactions and deletions on a single broker, without a JVM.

use std::collections::HashMap;
use std::net::SocketAddr;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_protocol::messages::{
    AddPartitionsToTxnRequest, BrokerId, DeleteRecordsRequest, EndTxnRequest,
    FindCoordinatorRequest, InitProducerIdRequest, ListOffsetsRequest, ProducerId,
};
use streamgauge_tests::cluster::ask;
use streamgauge_tests::requests::{produce, text};

use crate::wait::{TIME_MAX, now_ms, retry, until};

pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;
const ID: &str = "writer";

/// A transactional producer for the first partitions of topics.
pub struct Writer {
    address: SocketAddr,
    id: ProducerId,
    epoch: i16,
    sequences: HashMap<String, i32>,
}

impl Writer {
    pub fn start(address: SocketAddr) -> Writer {
        let find = FindCoordinatorRequest::default().with_key(text(ID));
        call(address, 2, &find.with_key_type(1), |it| it.error_code);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(ID)))
            .with_transaction_timeout_ms(600_000);
        let producer = call(address, 1, &init, |it| it.error_code);
        Writer {
            address,
            id: producer.producer_id,
            epoch: producer.producer_epoch,
            sequences: HashMap::new(),
        }
    }

    /// Writes one batch, and returns once its marker is in the log.
    pub fn transaction(&mut self, topic: &str, values: &[&str], commits: bool) {
        self.add(topic);
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        let builder = BatchBuilder::new().producer(self.id.0, self.epoch, *sequence);
        let mut builder = builder.transactional();
        for value in values {
            builder.push(now_ms(), None, Some(value.as_bytes()), &[]);
            *sequence += 1;
        }
        let request = produce(topic, 0, builder.build().unwrap());
        let request = request.with_transactional_id(Some(text(ID)));
        let produced = call(self.address, 8, &request, |it| {
            it.responses[0].partition_responses[0].error_code
        });
        let marker = produced.responses[0].partition_responses[0].base_offset + values.len() as i64;
        let end = EndTxnRequest::default()
            .with_transactional_id(text(ID))
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        call(self.address, 2, &end, |it| it.error_code);
        until(|| listed(self.address, topic, LATEST), |end| *end > marker);
    }

    fn add(&self, topic: &str) {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(ID))
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        call(self.address, 2, &request, |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
    }
}

pub fn delete_records(address: SocketAddr, topic: &str, before_offset: i64) {
    let partition = DeleteRecordsPartition::default().with_offset(before_offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_timeout_ms(60_000)
        .with_topics(vec![topic]);
    call(address, 1, &request, |it| {
        it.topics[0].partitions[0].error_code
    });
}

/// The offset for a timestamp, or -1 if this broker does not lead the partition.
pub fn listed(address: SocketAddr, topic: &str, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topic]);
    call(address, 1, &request, |_| 0).topics[0].partitions[0].offset
}

/// Repeats a request until its response has no error.
#[track_caller]
fn call<R: Request>(
    address: SocketAddr,
    version: i16,
    request: &R,
    error_code: impl Fn(&R::Response) -> i16,
) -> R::Response {
    retry(|| {
        let response = ask(address, ID, TIME_MAX, version, request).ok_or("no response")?;
        match error_code(&response) {
            0 => Ok(response),
            code => Err(format!("API {} returns error {code}", R::KEY)),
        }
    })
}
