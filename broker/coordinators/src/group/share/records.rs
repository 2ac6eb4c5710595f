//! The records of a share group in `__consumer_offsets`, in Apache Kafka's formats.
//!
//! ```text
//! key: int16 type, string group, then   value: int16 version 0, then flexible fields
//!   10 string member                    rack, client, host, topics
//!   11 -                                group epoch, int64 0
//!   14 string member                    epoch, previous epoch, int8 0, partitions
//!   15 -                                topics with pending partitions, topics with ready
//!                                       partitions, topics whose state is being deleted
//! ```
//!
//! Kafka's types 12 and 13, the target assignment, are not written: a new coordinator computes it
//! from what the members have. Tag 10000 of a topic with partitions is [`Topic::first_count`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use crate::coordinator::machine::{LogRecord, RecordError};
use crate::coordinator::wire::{Reader, WireError, Writer};
use crate::group::consumer::Partitions;
use crate::group::consumer::records::{
    read_partitions, read_topics, write_count, write_nullable, write_partitions, write_topics,
};

const SUBSCRIPTION: i16 = 10;
const EPOCH: i16 = 11;
const ASSIGNMENT: i16 = 14;
const TOPICS: i16 = 15;
/// The tag of `Topic::first_count`, chosen far above the tags that Kafka may add.
const FIRST_COUNT_TAG: u32 = 10_000;
const WHAT: &str = "share group";

/// A share group's record: the group id, and the part of the group that it stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareRecord(pub String, pub Part);

/// The content of a share group record. `None` is a tombstone: for `Epoch` it removes the group,
/// and for `Subscription` the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Epoch(Option<i32>),
    Subscription(String, Option<Subscription>),
    Assignment(String, Option<Assignment>),
    Topics(Option<Topics>),
}

/// A member's subscription and client details, as sent in its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
}

/// The assignment that was last sent to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    pub epoch: i32,
    /// The member's epoch before this assignment. The member still uses it if the response was
    /// lost.
    pub previous_epoch: i32,
    pub partitions: Partitions,
}

pub type Topics = BTreeMap<Uuid, Topic>;

/// A topic for which the group has, or may have, state. It lists at least one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// The topic's partition count when the group first used it.
    pub first_count: i32,
    /// These partitions have state.
    pub ready: BTreeSet<i32>,
    /// The partitions whose last state change is not yet confirmed.
    pub pending: BTreeSet<i32>,
    /// True if the pending change is a deletion. `ready` is then empty.
    pub is_deleting: bool,
}

impl Part {
    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Epoch(None)
                | Self::Subscription(_, None)
                | Self::Assignment(_, None)
                | Self::Topics(None)
        )
    }
}

impl LogRecord for ShareRecord {
    fn encode_key(&self) -> Bytes {
        let (kind, member_id) = match &self.1 {
            Part::Subscription(id, _) => (SUBSCRIPTION, Some(id)),
            Part::Epoch(_) => (EPOCH, None),
            Part::Assignment(id, _) => (ASSIGNMENT, Some(id)),
            Part::Topics(_) => (TOPICS, None),
        };
        let mut out = Writer::default();
        out.int16(kind);
        out.string(&self.0);
        if let Some(id) = member_id {
            out.string(id);
        }
        out.finish()
    }

    fn encode_value(&self) -> Option<Bytes> {
        let mut out = Writer::default();
        out.int16(0);
        match &self.1 {
            Part::Subscription(_, value) => {
                let value = value.as_ref()?;
                write_nullable(value.rack_id.as_deref(), &mut out);
                out.compact_string(&value.client_id);
                out.compact_string(&value.client_host);
                write_topics(&value.topics, &mut out);
            }
            Part::Epoch(epoch) => {
                out.int32((*epoch)?);
                out.int64(0);
            }
            Part::Assignment(_, value) => {
                let value = value.as_ref()?;
                out.int32(value.epoch);
                out.int32(value.previous_epoch);
                out.raw(&[0]);
                write_partitions(value.partitions.iter().map(|it| (it, None)), &mut out);
            }
            Part::Topics(topics) => write_known(topics.as_ref()?, &mut out),
        }
        out.unsigned_varint(0);
        Some(out.finish())
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        let malformed = |source| RecordError::Malformed { what: WHAT, source };
        let mut key = Reader::new(key);
        let kind = key.int16().map_err(malformed)?;
        if ![SUBSCRIPTION, EPOCH, ASSIGNMENT, TOPICS].contains(&kind) {
            return Ok(None);
        }
        let mut value = value.map(Reader::new);
        let version = value.as_mut().map_or(Ok(0), Reader::int16);
        match version.map_err(malformed)? {
            0 => read(kind, &mut key, value.as_mut())
                .map(Some)
                .map_err(malformed),
            version => Err(RecordError::Version {
                what: WHAT,
                version,
                newest: 0,
            }),
        }
    }
}

fn read(
    kind: i16,
    key: &mut Reader<'_>,
    value: Option<&mut Reader<'_>>,
) -> Result<ShareRecord, WireError> {
    let group_id = key.string()?;
    let part = match kind {
        EPOCH => Part::Epoch(value.map(Reader::int32).transpose()?),
        TOPICS => Part::Topics(value.map(read_known).transpose()?),
        ASSIGNMENT => Part::Assignment(key.string()?, value.map(read_assignment).transpose()?),
        _ => Part::Subscription(key.string()?, value.map(read_subscription).transpose()?),
    };
    Ok(ShareRecord(group_id, part))
}

fn read_subscription(reader: &mut Reader<'_>) -> Result<Subscription, WireError> {
    Ok(Subscription {
        rack_id: reader.nullable_string_of(true)?,
        client_id: reader.compact_string()?,
        client_host: reader.compact_string()?,
        topics: read_topics(reader)?,
    })
}

fn read_assignment(reader: &mut Reader<'_>) -> Result<Assignment, WireError> {
    let (epoch, previous_epoch, _state) = (reader.int32()?, reader.int32()?, reader.int8()?);
    Ok(Assignment {
        epoch,
        previous_epoch,
        partitions: read_partitions(reader, 0)?.into_keys().collect(),
    })
}

fn write_known(topics: &Topics, out: &mut Writer) {
    for is_ready in [false, true] {
        let lists = topics.iter().map(|(id, topic)| match is_ready {
            true => (id, topic, &topic.ready),
            false => (id, topic, &topic.pending),
        });
        let lists = Vec::from_iter(lists.filter(|(.., indexes)| !indexes.is_empty()));
        write_count(lists.len(), out);
        for (id, topic, indexes) in lists {
            out.raw(id.as_bytes());
            out.compact_string(&topic.name);
            write_count(indexes.len(), out);
            indexes.iter().for_each(|index| out.int32(*index));
            // One tagged field, of four bytes.
            for number in [1, FIRST_COUNT_TAG, 4] {
                out.unsigned_varint(number);
            }
            out.int32(topic.first_count);
        }
    }
    let deleting = Vec::from_iter(topics.iter().filter(|(_, topic)| topic.is_deleting));
    write_count(deleting.len(), out);
    for (id, topic) in deleting {
        out.raw(id.as_bytes());
        out.compact_string(&topic.name);
        out.unsigned_varint(0);
    }
}

fn read_known(reader: &mut Reader<'_>) -> Result<Topics, WireError> {
    let mut topics = Topics::new();
    for is_ready in [false, true] {
        for _ in 0..reader.compact_count()? {
            let topic = read_topic(reader, &mut topics)?;
            let indexes = match is_ready {
                true => &mut topic.ready,
                false => &mut topic.pending,
            };
            for _ in 0..reader.compact_count()? {
                indexes.insert(reader.int32()?);
            }
            reader.tagged_fields(|tag, field| {
                if tag == FIRST_COUNT_TAG {
                    topic.first_count = Reader::new(field).int32()?;
                }
                Ok(())
            })?;
        }
    }
    for _ in 0..reader.compact_count()? {
        read_topic(reader, &mut topics)?.is_deleting = true;
        reader.tagged_fields(|_, _| Ok(()))?;
    }
    Ok(topics)
}

/// Reads a topic id and name, and returns the topic's entry in `topics`, creating it if needed.
fn read_topic<'t>(
    reader: &mut Reader<'_>,
    topics: &'t mut Topics,
) -> Result<&'t mut Topic, WireError> {
    let id = Uuid::from_u64_pair(reader.int64()? as u64, reader.int64()? as u64);
    let topic = topics.entry(id).or_default();
    topic.name = reader.compact_string()?;
    Ok(topic)
}
