//! DescribeShareGroupOffsets, versions 0 and 1. The requests are the same; version 1 adds the lag
//! of each partition to the response (KIP-1226).
//!
//! ```text
//! response: throttle time i32 │ groups │ tags
//!     group:     group id │ topics │ error code i16 │ error message? │ tags
//!     topic:     name │ topic id │ partitions │ tags
//!     partition: index i32 │ start offset i64 │ leader epoch i32 │ [lag i64] │ error code i16
//!                │ error message? │ tags
//! ```

use anyhow::Result;
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, GroupId, TopicName};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, Request, StrBytes};
use uuid::Uuid;

use super::{
    Newer, array, encoded_size, flexible_messages, nullable_string, put_length,
    put_nullable_string, skip_tags, string, uuid,
};

/// The only version that the message crate has.
const CRATE_VERSION: i16 = 0;
const LAG_VERSION: i16 = 1;

/// A DescribeShareGroupOffsets response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DescribedShareOffsets {
    pub throttle_time_ms: i32,
    pub groups: Vec<ShareGroupOffsets>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareGroupOffsets {
    pub group_id: GroupId,
    pub topics: Vec<ShareTopicOffsets>,
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareTopicOffsets {
    pub topic_name: TopicName,
    pub topic_id: Uuid,
    pub partitions: Vec<SharePartitionOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionOffset {
    pub partition_index: i32,
    pub start_offset: i64,
    pub leader_epoch: i32,
    /// -1 if it is not known, and in version 0.
    pub lag: i64,
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
}

flexible_messages!(
    Newer<DescribeShareGroupOffsetsRequest>,
    DescribedShareOffsets,
    0,
    1
);

impl Request for Newer<DescribeShareGroupOffsetsRequest> {
    const KEY: i16 = DescribeShareGroupOffsetsRequest::KEY;
    type Response = DescribedShareOffsets;
}

impl Decodable for Newer<DescribeShareGroupOffsetsRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        DescribeShareGroupOffsetsRequest::decode(buf, CRATE_VERSION).map(Newer)
    }
}

impl Encodable for Newer<DescribeShareGroupOffsetsRequest> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        self.0.encode(buf, CRATE_VERSION)
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        self.0.compute_size(CRATE_VERSION)
    }
}

impl Decodable for DescribedShareOffsets {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let response = Self {
            throttle_time_ms: buf.try_get_i32()?,
            groups: array(buf, |buf| group(buf, version))?,
        };
        skip_tags(buf).map(|()| response)
    }
}

fn group<B: ByteBuf>(buf: &mut B, version: i16) -> Result<ShareGroupOffsets> {
    let group = ShareGroupOffsets {
        group_id: GroupId(string(buf)?),
        topics: array(buf, |buf| topic(buf, version))?,
        error_code: buf.try_get_i16()?,
        error_message: nullable_string(buf)?,
    };
    skip_tags(buf).map(|()| group)
}

fn topic<B: ByteBuf>(buf: &mut B, version: i16) -> Result<ShareTopicOffsets> {
    let topic = ShareTopicOffsets {
        topic_name: TopicName(string(buf)?),
        topic_id: uuid(buf)?,
        partitions: array(buf, |buf| partition(buf, version))?,
    };
    skip_tags(buf).map(|()| topic)
}

fn partition<B: ByteBuf>(buf: &mut B, version: i16) -> Result<SharePartitionOffset> {
    let partition = SharePartitionOffset {
        partition_index: buf.try_get_i32()?,
        start_offset: buf.try_get_i64()?,
        leader_epoch: buf.try_get_i32()?,
        lag: match version >= LAG_VERSION {
            true => buf.try_get_i64()?,
            false => -1,
        },
        error_code: buf.try_get_i16()?,
        error_message: nullable_string(buf)?,
    };
    skip_tags(buf).map(|()| partition)
}

impl Encodable for DescribedShareOffsets {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        buf.put_i32(self.throttle_time_ms);
        put_length(buf, self.groups.len())?;
        for group in &self.groups {
            put_nullable_string(buf, Some(group.group_id.as_str()))?;
            put_length(buf, group.topics.len())?;
            for topic in &group.topics {
                put_topic(buf, topic, version)?;
            }
            buf.put_i16(group.error_code);
            put_nullable_string(buf, group.error_message.as_deref())?;
            buf.put_u8(0);
        }
        buf.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

fn put_topic<B: ByteBufMut>(buf: &mut B, topic: &ShareTopicOffsets, version: i16) -> Result<()> {
    put_nullable_string(buf, Some(topic.topic_name.as_str()))?;
    buf.put_slice(topic.topic_id.as_bytes());
    put_length(buf, topic.partitions.len())?;
    for partition in &topic.partitions {
        buf.put_i32(partition.partition_index);
        buf.put_i64(partition.start_offset);
        buf.put_i32(partition.leader_epoch);
        if version >= LAG_VERSION {
            buf.put_i64(partition.lag);
        }
        buf.put_i16(partition.error_code);
        put_nullable_string(buf, partition.error_message.as_deref())?;
        buf.put_u8(0);
    }
    buf.put_u8(0);
    Ok(())
}
