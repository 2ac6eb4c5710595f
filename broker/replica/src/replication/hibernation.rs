//! Hibernation: an idle Raft group sends no messages and does not tick.
//!
//! A leader offers hibernation in its heartbeats once its followers hold its whole log and know
//! that it is committed. A follower agrees in its response and stops its clock. Once all have
//! agreed, the leader stops its own. From then on, each side relies on the other's shard for
//! liveness. Such shards exchange a *shard heartbeat* a few times a second, however many groups
//! they share. It covers all groups that hibernate on the shard's epoch. A replica wakes in each of
//! these cases, in the state that it would have if its clock had never stopped:
//!
//! - It has something to do, or any message of its group comes.
//! - The connection to a broker that it relies on is lost.
//! - A shard that it relies on is silent for an election timeout. A leader relies on the shard of
//!   every follower, and steps down if too few are left. A follower relies on the shard of its
//!   leader, and stands for election.
//! - The epoch of a shard that it relies on changes. A shard changes its epoch when it starts, and
//!   when one of its replicas ends without a word to its group, because the disk failed or the
//!   replica was removed.
//!
//! Raft's safety does not depend on clocks, so waking late could only cause a delay. Nor does that
//! happen: while a shard sends heartbeats for an epoch, each group that hibernates on it has a live
//! replica there, which either hibernates too or ticks and communicates with all members.
//!
//! The offer and the answers are Raft's heartbeats and their responses. Their context field, which
//! Raft would use for read requests that we do not make, carries the [`Mark`].

use std::collections::{BTreeSet, HashMap};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::eraftpb::{Message, MessageType};

/// Ticks between two shard heartbeats.
pub const SHARD_HEARTBEAT_TICKS: u64 = 3;

/// A shard without a heartbeat for this many ticks is presumed dead: Raft's election timeout.
pub const SILENCE_TICKS_MAX: u64 = super::group::ELECTION_TICKS as u64;

/// At most this many shards of other brokers are watched. By default a broker has one for each core
/// of its machine.
const SHARDS_MAX: usize = 16 * 1024;

const MARK_BYTES: usize = 4 + 8;

/// Identifies a shard and one of its epochs. The shard's heartbeats cover the groups that hibernate
/// on this mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The shard's number on its broker.
    pub shard: u32,
    pub epoch: u64,
}

impl Mark {
    pub fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(MARK_BYTES);
        bytes.put_u32(self.shard);
        bytes.put_u64(self.epoch);
        bytes.freeze()
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let shard = bytes.try_get_u32().ok()?;
        let epoch = bytes.try_get_u64().ok()?;
        bytes.is_empty().then_some(Self { shard, epoch })
    }

    /// The mark that a heartbeat or the answer to one carries.
    pub fn of(message: &Message) -> Option<Self> {
        let carries = matches!(
            message.get_msg_type(),
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
        );
        carries.then(|| Self::decode(&message.context)).flatten()
    }
}

/// The shard of another member, which a hibernating replica relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reliance {
    pub raft_id: u64,
    pub mark: Mark,
}

/// The epoch and tick of the last heartbeat from another broker's shard.
#[derive(Debug, Clone, Copy)]
struct Heard {
    epoch: u64,
    at: u64,
}

/// Tracks the liveness of the remote shards that this shard's hibernating groups rely on.
#[derive(Debug)]
pub struct Watch {
    own: Mark,
    tick: u64,
    /// The last heartbeat of each remote shard, keyed by its broker's Raft id and its number.
    heard: HashMap<(u64, u32), Heard>,
    /// The Raft ids of the brokers that rely or have relied on this shard, and get its heartbeats.
    partners: BTreeSet<u64>,
}

impl Watch {
    /// Creates the watch of a shard. `epoch` must differ after each start of the broker.
    pub fn new(shard: u32, epoch: u64) -> Self {
        Self {
            own: Mark { shard, epoch },
            tick: 0,
            heard: HashMap::new(),
            partners: BTreeSet::new(),
        }
    }

    /// This shard's current mark.
    pub fn own(&self) -> Mark {
        self.own
    }

    /// Increments the epoch, which wakes the remote replicas that rely on this shard. Called when a
    /// local replica has stopped and cannot notify its group.
    pub fn disavow(&mut self) {
        self.own.epoch = self.own.epoch.wrapping_add(1);
    }

    /// Advances the clock by one tick. Returns the shards that have been silent for too long; they
    /// are forgotten when [`Self::forget`] is called.
    pub fn tick(&mut self) -> Vec<(u64, u32)> {
        self.tick += 1;
        let heard = self.heard.iter();
        heard
            .filter(|(_, heard)| self.tick - heard.at > SILENCE_TICKS_MAX)
            .map(|(shard, _)| *shard)
            .collect()
    }

    /// The brokers to send a shard heartbeat to in this tick, by Raft id.
    pub fn shard_heartbeats(&self) -> Vec<u64> {
        match self.tick.is_multiple_of(SHARD_HEARTBEAT_TICKS) {
            true => self.partners.iter().copied().collect(),
            false => Vec::new(),
        }
    }

    /// Records a shard heartbeat. Returns whether its epoch has changed, in which case the replicas
    /// that rely on the old epoch must be woken.
    pub fn shard_heartbeat(&mut self, raft_id: u64, mark: Mark) -> bool {
        let (tick, is_full) = (self.tick, self.heard.len() >= SHARDS_MAX);
        let heard = Heard {
            epoch: mark.epoch,
            at: tick,
        };
        match self.heard.get_mut(&(raft_id, mark.shard)) {
            Some(known) => std::mem::replace(known, heard).epoch != mark.epoch,
            None => {
                if !is_full {
                    self.heard.insert((raft_id, mark.shard), heard);
                }
                false
            }
        }
    }

    /// Starts watching the shards that a newly hibernating group relies on. Returns false if one of
    /// them has changed its epoch, or if too many shards are watched.
    pub fn rely(&mut self, on: &[Reliance]) -> bool {
        let is_sound = on.iter().all(|reliance| {
            let key = (reliance.raft_id, reliance.mark.shard);
            match self.heard.get(&key) {
                Some(heard) => heard.epoch == reliance.mark.epoch,
                None => self.heard.len() < SHARDS_MAX,
            }
        });
        if is_sound {
            for reliance in on {
                self.partners.insert(reliance.raft_id);
                let heard = Heard {
                    epoch: reliance.mark.epoch,
                    at: self.tick,
                };
                // The agreement to hibernate counts as the shard's first heartbeat.
                self.heard
                    .entry((reliance.raft_id, reliance.mark.shard))
                    .or_insert(heard);
            }
        }
        is_sound
    }

    /// Ticks since that shard was last heard from.
    pub fn silent_ticks(&self, reliance: &Reliance) -> u64 {
        let key = (reliance.raft_id, reliance.mark.shard);
        self.heard
            .get(&key)
            .map_or(SILENCE_TICKS_MAX, |heard| self.tick - heard.at)
    }

    /// Stops watching a shard that no replica relies on any more.
    pub fn forget(&mut self, shard: (u64, u32)) {
        self.heard.remove(&shard);
    }

    /// Forgets all shards of a broker whose connection is lost.
    pub fn lost(&mut self, raft_id: u64) {
        self.heard.retain(|(broker, _), _| *broker != raft_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relies_on(raft_id: u64, epoch: u64) -> Reliance {
        Reliance {
            raft_id,
            mark: Mark { shard: 1, epoch },
        }
    }

    #[test]
    fn a_mark_is_read_as_it_was_written_and_nothing_else_is() {
        let mark = relies_on(2, 77).mark;
        assert_eq!(Mark::decode(&mark.encode()), Some(mark));
        assert_eq!(Mark::decode(&mark.encode()[1..]), None);
        assert_eq!(Mark::decode(&[0; 13]), None);
    }

    #[test]
    fn who_is_silent_for_an_election_timeout_is_told_of() {
        let mut watch = Watch::new(0, 1);
        assert!(watch.rely(&[relies_on(2, 7), relies_on(3, 8)]));
        for _ in 0..SILENCE_TICKS_MAX {
            assert!(watch.tick().is_empty());
            watch.shard_heartbeat(3, relies_on(3, 8).mark);
        }
        assert_eq!(watch.tick(), [(2, 1)]);
        assert_eq!(watch.silent_ticks(&relies_on(3, 8)), 1);
        watch.forget((2, 1));
        assert!(watch.tick().is_empty());
    }

    #[test]
    fn an_epoch_that_has_changed_is_not_relied_on() {
        let mut watch = Watch::new(0, 1);
        assert!(
            !watch.shard_heartbeat(2, relies_on(2, 7).mark),
            "nobody relies on it"
        );
        assert!(watch.shard_heartbeat(2, relies_on(2, 8).mark));
        assert!(!watch.rely(&[relies_on(2, 7)]));
        assert!(watch.rely(&[relies_on(2, 8)]));
        watch.lost(2);
        assert!(watch.rely(&[relies_on(2, 9)]), "it is met anew");
    }

    #[test]
    fn shard_heartbeats_go_to_whoever_may_rely_on_the_shard() {
        let mut watch = Watch::new(0, 1);
        watch.rely(&[relies_on(2, 7)]);
        let sent: usize = (0..3 * SHARD_HEARTBEAT_TICKS)
            .map(|_| {
                watch.tick();
                watch.shard_heartbeats().len()
            })
            .sum();
        assert_eq!(sent, 3);
        let before = watch.own();
        watch.disavow();
        assert_ne!(watch.own(), before);
    }
}
