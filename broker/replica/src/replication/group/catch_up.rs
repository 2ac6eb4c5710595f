//! The leader's side of the background log reads for lagging members; see
//! [`super::super::backlog`].

use std::ops::RangeInclusive;

use raft::eraftpb::Entry as RaftEntry;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::Excerpt;

use super::super::is_witness;
use super::super::log_storage::log_entries_to_raft;
use super::RaftGroup;

/// A member whose next entries must be read before Raft can send them.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    pub member: u64,
    /// The member is in sync, so producers may be waiting for it.
    pub is_urgent: bool,
}

/// The entries of one message, which another thread has read.
pub struct Fetched {
    excerpt: Excerpt,
    low: u64,
    /// Empty if the read has failed.
    entries: Vec<RaftEntry>,
    pub bytes: u64,
}

impl Fetched {
    pub fn indexes(&self) -> RangeInclusive<u64> {
        self.low..=self.entries.last().map_or(self.low, |last| last.index)
    }
}

impl RaftGroup {
    /// Returns the members whose entries Raft has requested but not received since the last call.
    /// Silent members are omitted: Raft retries when they respond to a heartbeat.
    pub fn take_wanted(&mut self) -> Vec<Wanted> {
        let lows = std::mem::take(&mut self.raw.mut_store().backlog.get_mut().wanted);
        if lows.is_empty() {
            return Vec::new();
        }
        let members = self.raw.raft.prs().iter().map(|(id, _)| *id);
        members
            .filter(|id| self.next_for(*id).is_some_and(|next| lows.contains(&next)))
            .map(|member| Wanted {
                member,
                is_urgent: self.keeps_up(member),
            })
            .collect()
    }

    /// The index of the next entry to send to `member`. `None` if this replica is not the leader,
    /// or the member is silent or a witness.
    fn next_for(&self, member: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(member)?;
        (self.is_leader() && !is_witness(member) && self.followers.is_heard(member, self.ticks))
            .then_some(progress.next_idx)
    }

    /// Returns a closure that reads the entries of the member's next message, on any thread.
    pub fn read_for(
        &self,
        member: u64,
        bytes_max: u64,
    ) -> Option<impl FnOnce() -> Fetched + Send + use<>> {
        let log = self.log();
        let logged = log.first_index().0..=log.last_index().0;
        let low = self.next_for(member).filter(|low| logged.contains(low))?;
        let excerpt = log.excerpt(RaftIndex(low));
        let bytes_max = bytes_max.min(self.raw.raft.max_msg_size);
        Some(move || {
            let entries = log_entries_to_raft(excerpt.read(bytes_max).unwrap_or_default());
            let sizes = entries
                .iter()
                .map(|entry| entry.context.len() + entry.data.len());
            let bytes = sizes.sum::<usize>() as u64;
            Fetched {
                excerpt,
                low,
                entries,
                bytes,
            }
        })
    }

    /// Sends the fetched entries as throttles allow, and makes Raft request the following ones.
    pub fn send_fetched(&mut self, member: u64, fetched: Fetched, now_ms: i64) {
        let Fetched {
            excerpt,
            low,
            entries,
            ..
        } = fetched;
        if self.next_for(member) == Some(low) && self.log().still_has(&excerpt) {
            self.raw
                .mut_store()
                .backlog
                .get_mut()
                .read
                .push((low, entries));
        }
        self.pace_members(now_ms);
        self.send_one(member);
        if self.next_for(member) != Some(low) {
            self.send_one(member);
        }
    }

    /// Whether the member has neither acknowledged nor refused these entries. Entries that a
    /// throttle holds back do not count, or they would hold up partitions without a throttle.
    pub fn awaits(&self, member: u64, indexes: &RangeInclusive<u64>) -> bool {
        let backlog = self.raw.store().backlog.borrow();
        if backlog.read.iter().any(|(low, _)| low == indexes.start()) {
            return false;
        }
        let progress = self.raw.raft.prs().get(member);
        self.next_for(member)
            .is_some_and(|next| next >= *indexes.start())
            && progress.is_some_and(|progress| progress.matched < *indexes.end())
    }

    /// Advances the backlog's clock, and drops finished reads that no member needs any more.
    pub(super) fn age_backlog(&self) {
        let mut backlog = self.raw.store().backlog.borrow_mut();
        backlog.age(self.log());
        backlog.read.retain(|(low, _)| {
            let mut members = self.raw.raft.prs().iter();
            members.any(|(id, _)| self.next_for(*id) == Some(*low))
        });
    }
}
