//! Encodes ShareFetch responses, versions 1 and 2, as pieces of header bytes with the log's record
//! slices between them, like [`crate::fetch_response`]. Records are never copied.
//!
//! ```text
//! response: throttle time i32 │ error code i16 │ error message? │ lock timeout i32 │ topics
//!           │ endpoints │ tags
//!     topic:     topic id │ partitions │ tags
//!     partition: index i32 │ error code i16 │ error message? │ acknowledge error code i16
//!                │ acknowledge error message? │ leader id i32 │ leader epoch i32 │ tags
//!                │ records │ acquired │ tags
//!     acquired:  first offset i64 │ last offset i64 │ delivery count i16 │ tags
//! ```

use bytes::{BufMut, Bytes};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::fetch_response::{CurrentLeader, NodeEndpoint, TooLong, Writer};

/// The response to a ShareFetch request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareFetchResponse {
    pub throttle_time_ms: i32,
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
    pub acquisition_lock_timeout_ms: i32,
    pub topics: Vec<ShareFetchTopic>,
    /// The addresses of the brokers in the partitions' `current_leader` fields.
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareFetchTopic {
    pub topic_id: Uuid,
    pub partitions: Vec<ShareFetchPartition>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareFetchPartition {
    pub partition_index: i32,
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
    pub acknowledge_error_code: i16,
    pub acknowledge_error_message: Option<StrBytes>,
    /// `None` is encoded as leader id -1 and leader epoch -1.
    pub current_leader: Option<CurrentLeader>,
    /// Whole batches one after another; empty for no records.
    pub records: Vec<Bytes>,
    /// The offset ranges in `records` that the member has acquired, in ascending order.
    pub acquired_records: Vec<AcquiredRecords>,
}

/// An inclusive range of offsets that a share group member has acquired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub first_offset: i64,
    pub last_offset: i64,
    pub delivery_count: i16,
}

impl ShareFetchResponse {
    /// Encodes the whole frame, including its size field, as buffers to write in order. Versions 1
    /// and 2 have the same encoding.
    pub fn encode(&self, correlation_id: i32) -> Result<Vec<Bytes>, TooLong> {
        let mut writer = Writer::response(correlation_id, true);
        writer.out.put_i32(self.throttle_time_ms);
        writer.out.put_i16(self.error_code);
        writer.text(self.error_message.as_deref())?;
        writer.out.put_i32(self.acquisition_lock_timeout_ms);
        writer.length(self.topics.len())?;
        for topic in &self.topics {
            writer.out.put_slice(topic.topic_id.as_bytes());
            writer.length(topic.partitions.len())?;
            for partition in &topic.partitions {
                partition.write(&mut writer)?;
            }
            writer.no_tags();
        }
        writer.endpoints(&self.node_endpoints)?;
        writer.no_tags();
        writer.finish()
    }
}

impl ShareFetchPartition {
    fn write<'a>(&'a self, writer: &mut Writer<'a>) -> Result<(), TooLong> {
        writer.out.put_i32(self.partition_index);
        writer.out.put_i16(self.error_code);
        writer.text(self.error_message.as_deref())?;
        writer.out.put_i16(self.acknowledge_error_code);
        writer.text(self.acknowledge_error_message.as_deref())?;
        let leader = self.current_leader;
        writer.out.put_i32(leader.map_or(-1, |it| it.leader_id));
        writer.out.put_i32(leader.map_or(-1, |it| it.leader_epoch));
        writer.no_tags();
        writer.records(&self.records)?;
        writer.length(self.acquired_records.len())?;
        for acquired in &self.acquired_records {
            writer.out.put_i64(acquired.first_offset);
            writer.out.put_i64(acquired.last_offset);
            writer.out.put_i16(acquired.delivery_count);
            writer.no_tags();
        }
        writer.no_tags();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{BrokerId, share_fetch_response as theirs};

    use super::*;
    use crate::frame::encode_response;

    #[test]
    fn a_response_is_byte_for_byte_the_message_crates_and_copies_no_records() {
        let records = Bytes::from(vec![7; 300]);
        let text = |text: &'static str| Some(StrBytes::from_static_str(text));
        let delivering = ShareFetchPartition {
            partition_index: 3,
            acknowledge_error_code: 121,
            acknowledge_error_message: text("late"),
            records: vec![records.slice(..100), records.slice(100..)],
            acquired_records: vec![AcquiredRecords {
                first_offset: 5,
                last_offset: 8,
                delivery_count: 2,
            }],
            ..ShareFetchPartition::default()
        };
        let moved = ShareFetchPartition {
            error_code: 6,
            error_message: text("moved"),
            current_leader: Some(CurrentLeader {
                leader_id: 1,
                leader_epoch: 7,
            }),
            ..ShareFetchPartition::default()
        };
        let ours = ShareFetchResponse {
            throttle_time_ms: 11,
            error_code: 122,
            error_message: text("gone"),
            acquisition_lock_timeout_ms: 30_000,
            topics: vec![ShareFetchTopic {
                topic_id: Uuid::from_u128(99),
                partitions: vec![delivering, moved],
            }],
            node_endpoints: vec![NodeEndpoint {
                node_id: 1,
                host: StrBytes::from_static_str("b"),
                port: 29_092,
                rack: text("r"),
            }],
        };

        let leader = |id, epoch| {
            theirs::LeaderIdAndEpoch::default()
                .with_leader_id(id)
                .with_leader_epoch(epoch)
        };
        let acquired = theirs::AcquiredRecords::default()
            .with_first_offset(5)
            .with_last_offset(8)
            .with_delivery_count(2);
        let delivering = theirs::PartitionData::default()
            .with_partition_index(3)
            .with_acknowledge_error_code(121)
            .with_acknowledge_error_message(text("late"))
            .with_current_leader(leader(-1, -1))
            .with_records(Some(records.clone()))
            .with_acquired_records(vec![acquired]);
        let moved = theirs::PartitionData::default()
            .with_error_code(6)
            .with_error_message(text("moved"))
            .with_current_leader(leader(1, 7));
        let topic = theirs::ShareFetchableTopicResponse::default()
            .with_topic_id(Uuid::from_u128(99))
            .with_partitions(vec![delivering, moved]);
        let endpoint = theirs::NodeEndpoint::default()
            .with_node_id(BrokerId(1))
            .with_host(StrBytes::from_static_str("b"))
            .with_port(29_092)
            .with_rack(text("r"));
        let response = theirs::ShareFetchResponse::default()
            .with_throttle_time_ms(11)
            .with_error_code(122)
            .with_error_message(text("gone"))
            .with_acquisition_lock_timeout_ms(30_000)
            .with_responses(vec![topic])
            .with_node_endpoints(vec![endpoint]);

        let pieces = ours.encode(42).unwrap();
        assert_eq!(pieces[1].as_ptr(), records.as_ptr());
        assert_eq!(pieces.concat(), encode_response(42, 1, &response).unwrap());
    }
}
