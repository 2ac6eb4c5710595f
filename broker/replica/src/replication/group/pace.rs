//! Applies replication throttles to members that are catching up; see [`super::super::throttle`].
//!
//! Raft sends to a member as long as its window of in-flight messages has room. The window of a
//! throttled member is kept shut, and opened for one message at a time while the quotas allow it.

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};
use streamgauge_config::ThrottledReplicas;

use super::super::log_storage::{InternalKind, internal_kind};
use super::super::throttle::{ReplicationQuotas, Sides};
use super::super::{broker_id, is_witness};
use super::{INFLIGHT_MESSAGES_MAX, RaftGroup};

/// The throttles in the settings of a partition's topic, and the broker's quotas.
#[derive(Clone, Default)]
pub struct Throttle {
    pub quotas: Arc<ReplicationQuotas>,
    pub partition: i32,
    pub leaders: ThrottledReplicas,
    pub followers: ThrottledReplicas,
}

impl Throttle {
    fn names_nobody(&self) -> bool {
        self.leaders == ThrottledReplicas::None && self.followers == ThrottledReplicas::None
    }
}

/// The group's throttle, and the members that it currently limits, each with its quotas.
#[derive(Default)]
pub(super) struct Pace {
    throttle: Throttle,
    held: Vec<(u64, Sides)>,
    /// Bytes already charged to the quotas, in messages that Raft has not returned in a `Ready`
    /// yet.
    known_bytes: u64,
}

impl RaftGroup {
    pub fn throttle(&mut self, throttle: Throttle) {
        self.pace.throttle = throttle;
    }

    /// Sends entries to throttled members as far as the quotas allow. Call it at each tick.
    pub fn pace_members(&mut self, now_ms: i64) {
        self.hold_members();
        for (id, sides) in self.pace.held.clone() {
            while self
                .pace
                .throttle
                .quotas
                .is_open(broker_id(id), sides, now_ms)
            {
                self.open_window(id);
                let bytes = self.send_one(id);
                self.shut_window(id);
                if bytes == 0 {
                    break;
                }
                let quotas = &self.pace.throttle.quotas;
                quotas.take(broker_id(id), sides, bytes);
                self.pace.known_bytes += bytes;
            }
            if self.has_been_sent_all(id) {
                // Leave the window open: Raft detects lost messages by sending an empty append.
                self.open_window(id);
            }
        }
    }

    /// Updates which members are throttled, and their windows. Call it whenever the members or the
    /// leader may have changed, and before Raft processes a member's next message, to which it
    /// would respond by sending all the entries that the member lacks.
    pub(super) fn hold_members(&mut self) {
        if self.pace.throttle.names_nobody() && self.pace.held.is_empty() {
            return;
        }
        let held = match self.is_leader() {
            true => self.to_hold(),
            false => Vec::new(),
        };
        let before = std::mem::replace(&mut self.pace.held, held);
        let is_held = |held: &[(u64, Sides)], id| held.iter().any(|(other, _)| *other == id);
        let released: Vec<u64> = before
            .iter()
            .map(|(id, _)| *id)
            .filter(|id| !is_held(&self.pace.held, *id))
            .collect();
        for id in released {
            self.open_window(id);
            self.send_one(id);
        }
        for (id, _) in self.pace.held.clone() {
            if !self.has_been_sent_all(id) {
                self.shut_window(id);
            }
        }
    }

    fn has_been_sent_all(&self, id: u64) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        raft.prs()
            .get(id)
            .is_some_and(|progress| progress.next_idx > last)
    }

    /// The throttled members that are not in sync.
    fn to_hold(&self) -> Vec<(u64, Sides)> {
        let throttle = &self.pace.throttle;
        let own = self.raw.raft.id;
        let leader = throttle
            .leaders
            .contains(throttle.partition, broker_id(own));
        let members = || {
            self.raw
                .raft
                .prs()
                .iter()
                .map(|(id, _)| *id)
                .filter(|id| !is_witness(*id))
        };
        let is_listed = |id| {
            throttle
                .followers
                .contains(throttle.partition, broker_id(id))
        };
        // If any member is listed as a follower, throttle only those. A reassignment lists its new
        // replicas there, so the old ones catch up at full speed.
        let lists_followers = members().any(is_listed);
        let throttled = members().filter_map(|id| {
            let follower = is_listed(id);
            let leader = leader && (follower || !lists_followers);
            let sides = Sides { leader, follower };
            (id != own && sides.any() && !self.keeps_up(id)).then_some((id, sides))
        });
        throttled.collect()
    }

    fn open_window(&mut self, id: u64) {
        let raft = &mut self.raw.raft;
        raft.adjust_max_inflight_msgs(id, INFLIGHT_MESSAGES_MAX);
    }

    fn shut_window(&mut self, id: u64) {
        self.raw.raft.adjust_max_inflight_msgs(id, 0);
    }

    /// Sends the next message with entries to that member, if it lacks any and its window has room.
    /// Returns the bytes of the entries.
    pub(super) fn send_one(&mut self, id: u64) -> u64 {
        if !self.is_leader() {
            return 0;
        }
        let raft = &mut self.raw.raft;
        let last = raft.raft_log.last_index();
        let has_more = raft
            .prs()
            .get(id)
            .is_some_and(|progress| !progress.is_paused() && progress.next_idx <= last);
        if !has_more {
            return 0;
        }
        let before = raft.msgs.len();
        raft.send_append(id);
        raft.msgs.iter().skip(before).map(entry_bytes).sum()
    }

    /// Charges the quotas for messages that Raft sends to throttled members of its own accord: a
    /// new member gets one at once, and a member that is being probed gets one after each answer to
    /// a heartbeat.
    pub(super) fn charge(&mut self, messages: &[Message]) {
        let mut known = std::mem::take(&mut self.pace.known_bytes);
        if self.pace.throttle.names_nobody() || !self.is_leader() {
            return;
        }
        for (id, sides) in self.to_hold() {
            let to = messages.iter().filter(|message| message.to == id);
            let bytes: u64 = to.map(entry_bytes).sum();
            let unknown = bytes.saturating_sub(known);
            known = known.saturating_sub(bytes);
            let quotas = &self.pace.throttle.quotas;
            quotas.take(broker_id(id), sides, unknown);
        }
    }
}

fn entry_bytes(message: &Message) -> u64 {
    if message.get_msg_type() != MessageType::MsgAppend {
        return 0;
    }
    message
        .entries
        .iter()
        .map(|entry| match internal_kind(entry) {
            // Runs of removed entries are encoded in a few bytes. Count 1 so that the total is
            // not 0.
            Some(InternalKind::Removed) => 1,
            _ => (entry.data.len() + entry.context.len()) as u64,
        })
        .sum()
}
