//! The records of a consumer group in `__consumer_offsets`, in Apache Kafka's formats.
//!
//! ```text
//! key: int16 type, string group, then   value: int16 version 0, then flexible fields
//!   3  -                                group epoch
//!   5  string member                    instance, rack, client, host, topics, pattern, rebalance
//!                                       timeout, assignor; tag 0: what a classic member offers
//!   6  -                                epoch of the target assignment; tag 0: its time
//!   7  string member                    target partitions
//!   8  string member                    epoch, previous epoch, state, assigned partitions,
//!                                       partitions pending revocation
//!   16 string pattern                   topics, version, timestamp
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use super::{Partition, Partitions};
use crate::coordinator::machine::RecordError;
use crate::coordinator::wire::{Reader, WireError, Writer};
use crate::group::member::Protocol;

const EPOCH: i16 = 3;
const SUBSCRIPTION: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const ASSIGNMENT: i16 = 8;
const PATTERN: i16 = 16;
const WHAT: &str = "consumer group";

/// A record without its group id. `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerRecord {
    Epoch(Option<i32>),
    Subscription(String, Option<Box<Subscription>>),
    /// The epoch of the target assignment, and the time at which it was computed.
    TargetEpoch(Option<(i32, i64)>),
    Target(String, Option<Partitions>),
    Assignment(String, Option<Assignment>),
    /// The topics that a regular expression matches.
    Pattern(String, Option<BTreeSet<String>>),
}

/// A member's subscription and client details, as sent in its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
    /// The regular expression for topic names. Empty if there is none.
    pub pattern: String,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<String>,
    pub classic: Option<ClassicMember>,
}

/// The JoinGroup fields that are specific to a member of the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicMember {
    pub session_timeout_ms: i32,
    pub protocols: Vec<Protocol>,
}

/// The partitions that a member holds, each with the epoch of its assignment (KIP-1251).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: BTreeMap<Partition, i32>,
    pub revoking: BTreeMap<Partition, i32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The member holds its whole target assignment for its epoch.
    #[default]
    Stable = 0,
    /// The member must revoke partitions before its epoch is raised.
    Unrevoked = 1,
    /// Other members still hold some of this member's target partitions.
    Unreleased = 2,
}

impl Subscription {
    /// The subscription's estimated memory use. It is 0 for `Subscription::default()`.
    pub(super) fn held_bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.assignor];
        let texts = [&self.client_id, &self.client_host, &self.pattern].into_iter();
        let texts = texts.chain(optional.into_iter().flatten()).map(String::len);
        let topics = self.topics.iter().map(|it| size_of::<String>() + it.len());
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols =
            protocols.map(|it| size_of::<Protocol>() + it.name.len() + it.metadata.len());
        texts.chain(topics).chain(protocols).sum()
    }
}

impl Assignment {
    pub(super) fn held(&self) -> impl Iterator<Item = &Partition> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// The assignment at `epoch` for a static member that stops or restarts. It keeps the assigned
    /// partitions and has none to revoke, because the member is not consuming.
    pub(super) fn restarted(&self, epoch: i32) -> Assignment {
        Assignment {
            epoch,
            assigned: self.assigned.keys().map(|it| (*it, 0)).collect(),
            ..Assignment::default()
        }
    }
}

impl ConsumerRecord {
    pub(in crate::group) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Epoch(None)
                | Self::Subscription(_, None)
                | Self::TargetEpoch(None)
                | Self::Target(_, None)
                | Self::Assignment(_, None)
                | Self::Pattern(_, None)
        )
    }

    pub(in crate::group) fn write_key(&self, group_id: &str, writer: &mut Writer) {
        let (kind, name) = match self {
            Self::Epoch(_) => (EPOCH, None),
            Self::Subscription(id, _) => (SUBSCRIPTION, Some(id)),
            Self::TargetEpoch(_) => (TARGET_EPOCH, None),
            Self::Target(id, _) => (TARGET, Some(id)),
            Self::Assignment(id, _) => (ASSIGNMENT, Some(id)),
            Self::Pattern(pattern, _) => (PATTERN, Some(pattern)),
        };
        writer.int16(kind);
        writer.string(group_id);
        if let Some(name) = name {
            writer.string(name);
        }
    }

    pub(in crate::group) fn encode_value(&self) -> Option<Bytes> {
        let (mut out, mut tagged) = (Writer::default(), Writer::default());
        out.int16(0);
        match self {
            Self::Subscription(_, value) => {
                write_subscription(value.as_ref()?, &mut out, &mut tagged)
            }
            Self::Epoch(epoch) => out.int32((*epoch)?),
            Self::TargetEpoch(value) => {
                let (epoch, at_ms) = (*value)?;
                out.int32(epoch);
                tagged.int64(at_ms);
            }
            Self::Target(_, value) => {
                write_partitions(value.as_ref()?.iter().map(|it| (it, None)), &mut out);
            }
            Self::Assignment(_, value) => {
                let value = value.as_ref()?;
                out.int32(value.epoch);
                out.int32(value.previous_epoch);
                out.raw(&[value.state as u8]);
                for partitions in [&value.assigned, &value.revoking] {
                    write_partitions(partitions.iter().map(|(it, at)| (it, Some(*at))), &mut out);
                }
            }
            Self::Pattern(_, topics) => {
                write_topics(topics.as_ref()?, &mut out);
                // Write 0 as version and timestamp, so that a new coordinator resolves it again.
                out.int64(0);
                out.int64(0);
            }
        }
        write_tag(tagged, &mut out);
        Some(out.finish())
    }

    /// Decodes the rest of the key after its type `kind`, and the value, into the group id and the
    /// record. `None` if `kind` is not a consumer group record.
    pub(in crate::group) fn decode(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Result<Option<(String, Self)>, RecordError> {
        if ![
            EPOCH,
            SUBSCRIPTION,
            TARGET_EPOCH,
            TARGET,
            ASSIGNMENT,
            PATTERN,
        ]
        .contains(&kind)
        {
            return Ok(None);
        }
        let malformed = |source| RecordError::Malformed { what: WHAT, source };
        let mut value = value.map(Reader::new);
        let version = value.as_mut().map_or(Ok(0), Reader::int16);
        match version.map_err(malformed)? {
            0 => read(kind, key, value.as_mut()).map(Some).map_err(malformed),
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
) -> Result<(String, ConsumerRecord), WireError> {
    let group_id = key.string()?;
    let record = match kind {
        EPOCH => ConsumerRecord::Epoch(value.map(Reader::int32).transpose()?),
        TARGET_EPOCH => ConsumerRecord::TargetEpoch(value.map(read_target_epoch).transpose()?),
        SUBSCRIPTION => {
            let subscription = value.map(read_subscription).transpose()?;
            ConsumerRecord::Subscription(key.string()?, subscription.map(Box::new))
        }
        TARGET => {
            let target = value.map(|it| read_partitions(it, 0)).transpose()?;
            ConsumerRecord::Target(key.string()?, target.map(|it| it.into_keys().collect()))
        }
        ASSIGNMENT => {
            ConsumerRecord::Assignment(key.string()?, value.map(read_assignment).transpose()?)
        }
        _ => ConsumerRecord::Pattern(key.string()?, value.map(read_topics).transpose()?),
    };
    Ok((group_id, record))
}

/// Writes the tagged fields that end a structure: `field` as tag 0, or none if it is empty.
fn write_tag(field: Writer, out: &mut Writer) {
    let field = field.finish();
    out.unsigned_varint(u32::from(!field.is_empty()));
    if !field.is_empty() {
        out.unsigned_varint(0);
        out.unsigned_varint(field.len() as u32);
        out.raw(&field);
    }
}

/// Reads the tagged fields that end a structure, and returns the one with tag 0.
fn read_tag<T>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, WireError>,
) -> Result<Option<T>, WireError> {
    let mut found = None;
    reader.tagged_fields(|tag, field| {
        if tag == 0 {
            found = Some(read(&mut Reader::new(field))?);
        }
        Ok(())
    })?;
    Ok(found)
}

pub(in crate::group) fn write_count(count: usize, out: &mut Writer) {
    out.unsigned_varint(count as u32 + 1);
}

pub(in crate::group) fn write_nullable(text: Option<&str>, out: &mut Writer) {
    match text {
        Some(text) => out.compact_string(text),
        None => out.unsigned_varint(0),
    }
}

fn read_target_epoch(reader: &mut Reader<'_>) -> Result<(i32, i64), WireError> {
    Ok((
        reader.int32()?,
        read_tag(reader, |it| it.int64())?.unwrap_or(0),
    ))
}

pub(in crate::group) fn write_topics(topics: &BTreeSet<String>, out: &mut Writer) {
    write_count(topics.len(), out);
    topics.iter().for_each(|topic| out.compact_string(topic));
}

pub(in crate::group) fn read_topics(
    reader: &mut Reader<'_>,
) -> Result<BTreeSet<String>, WireError> {
    let count = reader.compact_count()?;
    (0..count).map(|_| reader.compact_string()).collect()
}

fn write_subscription(value: &Subscription, out: &mut Writer, tagged: &mut Writer) {
    write_nullable(value.instance_id.as_deref(), out);
    write_nullable(value.rack_id.as_deref(), out);
    out.compact_string(&value.client_id);
    out.compact_string(&value.client_host);
    write_topics(&value.topics, out);
    out.compact_string(&value.pattern);
    out.int32(value.rebalance_timeout_ms);
    write_nullable(value.assignor.as_deref(), out);
    let Some(classic) = &value.classic else {
        return;
    };
    // The marker of a nullable structure: 1 means that it is present.
    tagged.unsigned_varint(1);
    tagged.int32(classic.session_timeout_ms);
    write_count(classic.protocols.len(), tagged);
    for protocol in &classic.protocols {
        tagged.compact_string(&protocol.name);
        write_count(protocol.metadata.len(), tagged);
        tagged.raw(&protocol.metadata);
        tagged.unsigned_varint(0);
    }
    tagged.unsigned_varint(0);
}

fn read_subscription(reader: &mut Reader<'_>) -> Result<Subscription, WireError> {
    Ok(Subscription {
        instance_id: reader.nullable_string_of(true)?,
        rack_id: reader.nullable_string_of(true)?,
        client_id: reader.compact_string()?,
        client_host: reader.compact_string()?,
        topics: read_topics(reader)?,
        pattern: reader.nullable_string_of(true)?.unwrap_or_default(),
        rebalance_timeout_ms: reader.int32()?,
        assignor: reader.nullable_string_of(true)?,
        classic: read_tag(reader, read_classic)?.flatten(),
    })
}

fn read_classic(reader: &mut Reader<'_>) -> Result<Option<ClassicMember>, WireError> {
    if reader.unsigned_varint()? == 0 {
        return Ok(None);
    }
    let (session_timeout_ms, mut protocols) = (reader.int32()?, Vec::new());
    for _ in 0..reader.compact_count()? {
        let (name, metadata) = (reader.compact_string()?, reader.bytes_of(true)?);
        reader.tagged_fields(|_, _| Ok(()))?;
        protocols.push(Protocol { name, metadata });
    }
    Ok(Some(ClassicMember {
        session_timeout_ms,
        protocols,
    }))
}

/// Writes partitions by topic, with their epochs if they have any.
pub(in crate::group) fn write_partitions<'p>(
    all: impl Iterator<Item = (&'p Partition, Option<i32>)>,
    out: &mut Writer,
) {
    let all = Vec::from_iter(all.map(|((topic, index), epoch)| (topic, *index, epoch)));
    let topics = Vec::from_iter(all.chunk_by(|one, next| one.0 == next.0));
    write_count(topics.len(), out);
    for partitions in topics {
        let [(topic, _, epoch), ..] = partitions else {
            continue;
        };
        out.raw(topic.as_bytes());
        write_count(partitions.len(), out);
        partitions
            .iter()
            .for_each(|(_, index, _)| out.int32(*index));
        let mut epochs = Writer::default();
        if epoch.is_some() {
            write_count(partitions.len(), &mut epochs);
            partitions
                .iter()
                .flat_map(|it| it.2)
                .for_each(|epoch| epochs.int32(epoch));
        }
        write_tag(epochs, out);
    }
}

/// Reads partitions with their epochs. `epoch` is the default where none is stored.
pub(in crate::group) fn read_partitions(
    reader: &mut Reader<'_>,
    epoch: i32,
) -> Result<BTreeMap<Partition, i32>, WireError> {
    fn numbers(reader: &mut Reader<'_>) -> Result<Vec<i32>, WireError> {
        let count = reader.nullable_count_of(true)?.unwrap_or(0);
        (0..count).map(|_| reader.int32()).collect()
    }
    let mut all = BTreeMap::new();
    for _ in 0..reader.compact_count()? {
        let topic = Uuid::from_u64_pair(reader.int64()? as u64, reader.int64()? as u64);
        let partitions = numbers(reader)?.into_iter().map(|index| (topic, index));
        let epochs = read_tag(reader, numbers)?.unwrap_or_default().into_iter();
        all.extend(partitions.zip(epochs.chain(std::iter::repeat(epoch))));
    }
    Ok(all)
}

fn read_assignment(reader: &mut Reader<'_>) -> Result<Assignment, WireError> {
    let epoch = reader.int32()?;
    Ok(Assignment {
        epoch,
        previous_epoch: reader.int32()?,
        state: match reader.int8()? {
            0 => MemberState::Stable,
            1 => MemberState::Unrevoked,
            _ => MemberState::Unreleased,
        },
        assigned: read_partitions(reader, epoch.max(0))?,
        revoking: read_partitions(reader, epoch.max(0))?,
    })
}
