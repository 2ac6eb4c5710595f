//! How a replica reacts to low disk [space](crate::space).
//!
//! A leader refuses records while its own disk is low, or while so many followers' disks are low
//! that the records could not commit: uncommitted records would block the entries that free the
//! disks. If the other replicas form a majority without it, it transfers the leadership to one of
//! them. A follower with a low disk stops replicating records, and falls behind.
//!
//! Followers report their disk space level in their responses. A leader sends its log start offset
//! to those that are low, since the entry that advances it may come after records that they refuse.
//! Both numbers are sent in `commit_term`, which Raft uses only in votes. Earlier releases send 0
//! and ignore it.

use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use streamgauge_config::TopicConfig;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_storage::log::LogConfig;
use streamgauge_storage::producer_state::{AppendOrigin, ProducerBatch, Verdict};

use super::{Life, Partition, log_config};
use crate::replication::group::RaftGroup;
use crate::replication::{broker_id, is_witness};
use crate::shard::event::{Acks, AppendError};
use crate::space::{Level, LowDisk, Purpose, Space, signed};

/// A replica's claims on its broker's disk space, and the disk space levels of its followers.
#[derive(Default)]
pub(super) struct DiskUse {
    space: Option<Arc<Space>>,
    is_essential: bool,
    /// The bytes that have been admitted but not written yet.
    claimed_bytes: i64,
    /// The followers that have reported a level other than [`Level::Enough`], by Raft id.
    short_followers: Vec<(u64, Level)>,
    /// The index just before the entries that this follower last refused for lack of space.
    refused_after: Option<u64>,
    leader_log_start_offset: i64,
}

impl DiskUse {
    fn claim(&mut self, purpose: Purpose, bytes: usize) -> bool {
        let Some(space) = &self.space else {
            return true;
        };
        let bytes = signed(bytes as u64);
        let is_admitted = space.claim(purpose, bytes);
        if is_admitted {
            self.claimed_bytes += bytes;
        }
        is_admitted
    }

    fn release(&mut self) {
        if let Some(space) = self.space.as_ref().filter(|_| self.claimed_bytes > 0) {
            space.release(std::mem::take(&mut self.claimed_bytes));
        }
    }

    fn level(&self) -> Level {
        self.space.as_deref().map_or(Level::Enough, Space::level)
    }

    pub fn is_tight(&self) -> bool {
        self.space.as_deref().is_some_and(Space::is_tight)
    }

    fn level_of(&self, follower: u64) -> Level {
        let mut short = self.short_followers.iter();
        let found = short.find(|(id, _)| *id == follower);
        found.map_or(Level::Enough, |(_, level)| *level)
    }

    /// Returns a follower whose disk is at `level` or worse, if the other voters are too few to
    /// commit on `wanted` replicas.
    fn blocking_follower(&self, group: &RaftGroup, level: Level, wanted: usize) -> Option<u64> {
        if self.short_followers.is_empty() {
            return None;
        }
        let mut short = group.members();
        short.retain(|member| member.is_voter && self.level_of(member.raft_id) >= level);
        let left = group.voters_count().saturating_sub(short.len());
        let commits = left >= wanted && left + usize::from(group.has_witness()) >= group.majority();
        short.first().filter(|_| !commits).map(|it| it.raft_id)
    }

    /// The topic's log settings, with the segment size capped to suit the disk.
    pub fn log_config(&self, config: &TopicConfig) -> LogConfig {
        let mut config = log_config(config);
        if let Some(space) = &self.space {
            config.segment_bytes = config.segment_bytes.min(space.segment_bytes_max());
        }
        config
    }
}

impl Drop for DiskUse {
    fn drop(&mut self) {
        self.release();
        if let Some(space) = &self.space {
            space.count_replicas(-1);
        }
    }
}

/// Adds this broker's disk space level to a message, if it is a follower's response.
pub(crate) fn tell_level(message: &mut Message, level: Level) {
    if is_response(message) {
        message.commit_term = level as u64;
    }
}

fn is_response(message: &Message) -> bool {
    use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
    matches!(
        message.get_msg_type(),
        MsgAppendResponse | MsgHeartbeatResponse
    ) && !is_witness(message.from)
}

impl Partition {
    pub(crate) fn guard_space(&mut self, space: Arc<Space>) {
        space.count_replicas(1);
        self.disk_use.is_essential = space.is_essential(&self.topic);
        self.disk_use.space = Some(space);
        self.configure(Arc::clone(&self.config));
    }

    /// Claims the space for a batch that this replica is about to propose.
    pub(super) fn claim_space(
        &mut self,
        batch: &Bytes,
        acks: Acks,
        origin: AppendOrigin,
    ) -> Result<(), AppendError> {
        // The metadata log is exempt, since deleting topics or lowering retention writes to it.
        let is_exempt = self.is_metadata() || !self.leads;
        let group = match &self.life {
            Life::Running(group) if !is_exempt && !group.is_handing_over() => group,
            _ => return Ok(()),
        };
        let is_marker = matches!(origin, AppendOrigin::Marker { .. });
        let (purpose, level) = match is_marker || self.disk_use.is_essential {
            true => (Purpose::Coordination, Level::Exhausted),
            false => (Purpose::Records, Level::Low),
        };
        let wanted = match acks {
            Acks::All => super::append::replicas_wanted(&self.config, group),
            Acks::None | Acks::Leader => 1,
        };
        let short = match self.disk_use.blocking_follower(group, level, wanted) {
            None if self.disk_use.claim(purpose, batch.len()) => return Ok(()),
            Some(follower) if self.disk_use.level() < level => follower,
            _ => self.raft_id,
        };
        match self.is_duplicate(batch, origin) {
            true => Ok(()),
            false => Err(AppendError::LowDisk(LowDisk {
                broker: broker_id(short),
            })),
        }
    }

    /// Fails on a leader whose disk is exhausted, where even an entry without records would use the
    /// part of the reserve that deletions need.
    pub(super) fn check_reserve(&self) -> Result<(), LowDisk> {
        match self.leads && self.disk_use.level() == Level::Exhausted {
            true => Err(LowDisk {
                broker: broker_id(self.raft_id),
            }),
            false => Ok(()),
        }
    }

    /// Whether the batch is a duplicate. That needs no space, and must not be refused, or its
    /// producer would consider it unwritten.
    fn is_duplicate(&self, batch: &Bytes, origin: AppendOrigin) -> bool {
        let header = BatchHeader::parse(batch).ok();
        let batch = header.and_then(|header| ProducerBatch::from_header(&header, None));
        batch.is_some_and(|batch| {
            let verdict = self.producers.check(&batch, origin);
            matches!(
                verdict,
                Verdict::Duplicate(_) | Verdict::DuplicateInFlight(_)
            )
        })
    }

    /// Extracts a message's disk space information, and claims space for its entries. Returns
    /// `false` if there is none; the leader then resends them.
    pub(super) fn admit_message(&mut self, message: &mut Message) -> bool {
        let is_metadata = self.is_metadata();
        let disk_use = &mut self.disk_use;
        match message.get_msg_type() {
            _ if is_response(message) => {
                let level = Level::of(std::mem::take(&mut message.commit_term));
                let short = &mut disk_use.short_followers;
                short.retain(|(id, _)| *id != message.from);
                short.extend((level > Level::Enough).then_some((message.from, level)));
                true
            }
            MessageType::MsgHeartbeat => {
                let told = signed(std::mem::take(&mut message.commit_term));
                disk_use.leader_log_start_offset = disk_use.leader_log_start_offset.max(told);
                true
            }
            MessageType::MsgAppend if !is_metadata && disk_use.space.is_some() => {
                let (mut bytes, mut has_records) = (0, false);
                for entry in &message.entries {
                    let prefix = entry.context.first_chunk();
                    if let Some(Ok(header)) =
                        prefix.map(|prefix| BatchHeader::parse_parts(prefix, &entry.data))
                    {
                        bytes += header.size_in_bytes();
                        has_records |= !header.is_control();
                    }
                }
                // Refused entries that are resent and still uncommitted need this follower, so give
                // them priority. They are few, since the leader is refusing records by then.
                let is_needed = disk_use.refused_after == Some(message.index)
                    && message.commit <= message.index;
                let purpose = match has_records && !disk_use.is_essential && !is_needed {
                    true => Purpose::Replication,
                    false => Purpose::Coordination,
                };
                let is_admitted = bytes == 0 || disk_use.claim(purpose, bytes);
                if !is_admitted {
                    disk_use.refused_after = Some(message.index);
                }
                is_admitted
            }
            _ => true,
        }
    }

    /// Releases the turn's space claims, and adds the log start offset to the heartbeats for
    /// followers with a low disk.
    pub(crate) fn end_turn_on_disk(&mut self, messages: &mut [Message]) {
        self.disk_use.release();
        for message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat
                && self.disk_use.level_of(message.to) > Level::Enough
            {
                message.commit_term = self.view.log_start_offset().unsigned_abs();
            }
        }
    }

    /// Transfers the leadership if this leader's disk is low and the others can commit without it.
    /// Called once a tick.
    pub(super) fn heed_space(&mut self) {
        if !self.has_ready() {
            // Release unused claims: the batch was refused after its claim, or the group is not
            // running.
            self.disk_use.release();
        }
        let level = match self.disk_use.is_essential || self.is_metadata() {
            true => Level::Exhausted,
            false => Level::Low,
        };
        let is_short = self.leads && self.disk_use.level() >= level;
        let group = match &mut self.life {
            Life::Running(group) if is_short && !group.is_handing_over() => group,
            _ => return,
        };
        let mut others = group.in_sync();
        others.retain(|id| *id != self.raft_id && self.disk_use.level_of(*id) < level);
        if let Some(successor) = others.iter().min()
            && others.len() + usize::from(group.has_witness()) >= group.majority()
        {
            group.transfer_to(*successor);
        }
    }

    /// The leader's log start, if this follower's disk is low and its own log starts earlier.
    pub(super) fn urgent_log_start(&self) -> Option<i64> {
        let (disk_use, committed) = (&self.disk_use, self.view.high_watermark());
        let log = self.log().filter(|_| disk_use.level() > Level::Enough)?;
        let start = disk_use.leader_log_start_offset.min(committed);
        (start > log.log_start_offset()).then_some(start)
    }

    pub(super) fn move_log_start_if_urgent(&mut self) {
        let Some(offset) = self.urgent_log_start() else {
            return;
        };
        let (topic, partition) = (Arc::clone(&self.topic), self.view.key().index);
        let Some(group) = self.group() else {
            return;
        };
        match group.log_mut().set_log_start_offset(offset) {
            Ok(()) => {
                logging::warn!(%topic, partition, offset, "deleted records to free the disk");
                self.view.publish_change();
            }
            Err(error) => logging::warn!(%topic, partition, %error, "records could not be deleted"),
        }
    }
}
