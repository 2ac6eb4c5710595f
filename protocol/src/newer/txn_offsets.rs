//! TxnOffsetCommit 6 (KIP-1319), which names topics by their ids alone.
//!
//! ```text
//! request:  transactional id │ group id │ producer id i64 │ producer epoch i16
//!           │ generation or member epoch i32 │ member id │ group instance id? │ topics │ tags
//!     topic: topic id │ partitions as in version 5 │ tags
//! response: throttle time i32 │ topics │ tags
//!     topic: topic id │ partitions as in version 5 │ tags
//! ```

use anyhow::{Result, ensure};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use uuid::Uuid;

use super::{
    array, encoded_size, nullable_string, put_length, put_unsigned_varint, skip_tags, string, uuid,
};

/// The last version that the message crate has.
const CRATE_MAX: i16 = 5;

/// A TxnOffsetCommit request or response.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WithTopicIds<M> {
    pub message: M,
    /// The id of each of the message's topics, in their order. Empty before version 6.
    pub topic_ids: Vec<Uuid>,
}

impl Decodable for WithTopicIds<TxnOffsetCommitRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let mut topic_ids = Vec::new();
        if version <= CRATE_MAX {
            let message = TxnOffsetCommitRequest::decode(buf, version)?;
            return Ok(Self { message, topic_ids });
        }
        let topic = |buf: &mut B| {
            topic_ids.push(uuid(buf)?);
            let partitions = array(buf, |buf| {
                TxnOffsetCommitRequestPartition::decode(buf, CRATE_MAX)
            })?;
            skip_tags(buf)?;
            Ok(TxnOffsetCommitRequestTopic::default().with_partitions(partitions))
        };
        let message = TxnOffsetCommitRequest::default()
            .with_transactional_id(string(buf)?.into())
            .with_group_id(string(buf)?.into())
            .with_producer_id(buf.try_get_i64()?.into())
            .with_producer_epoch(buf.try_get_i16()?)
            .with_generation_id(buf.try_get_i32()?)
            .with_member_id(string(buf)?)
            .with_group_instance_id(nullable_string(buf)?)
            .with_topics(array(buf, topic)?);
        skip_tags(buf)?;
        Ok(Self { message, topic_ids })
    }
}

impl HeaderVersion for WithTopicIds<TxnOffsetCommitResponse> {
    fn header_version(version: i16) -> i16 {
        TxnOffsetCommitResponse::header_version(version.min(CRATE_MAX))
    }
}

impl Encodable for WithTopicIds<TxnOffsetCommitResponse> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let Self { message, topic_ids } = self;
        if version <= CRATE_MAX {
            return message.encode(buf, version);
        }
        ensure!(topic_ids.len() == message.topics.len(), "a topic has no id");
        buf.put_i32(message.throttle_time_ms);
        put_length(buf, topic_ids.len())?;
        for (id, topic) in topic_ids.iter().zip(&message.topics) {
            buf.put_u128(id.as_u128());
            put_length(buf, topic.partitions.len())?;
            for partition in &topic.partitions {
                partition.encode(buf, CRATE_MAX)?;
            }
            put_unsigned_varint(buf, 0);
        }
        put_unsigned_varint(buf, 0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}
