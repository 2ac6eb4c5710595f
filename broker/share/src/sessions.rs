//! Share sessions: the partitions that a member fetches from this broker, by Kafka's rules.
//!
//! Epoch 0 opens a session or replaces it, -1 closes it, and all other requests count up from 1. A
//! session also ends with the connection that opened it. Sessions are never evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;

pub const INITIAL_EPOCH: i32 = 0;
pub const FINAL_EPOCH: i32 = -1;

pub struct Sessions {
    count: usize,
    count_max: usize,
    per_group_max: usize,
    opened: i64,
    /// The sessions, by group id and member id.
    groups: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Session>>,
}

/// The member that owns a session. Running requests hold a reference to it.
#[derive(Debug)]
pub struct Member {
    pub group: Arc<str>,
    pub id: Arc<str>,
    /// The session's number. A later session has a greater one.
    pub session: i64,
    is_closed: AtomicBool,
}

pub struct Session {
    pub member: Arc<Member>,
    pub partitions: Arc<BTreeSet<PartitionKey>>,
    /// The number of ShareFetch requests so far.
    pub fetches: usize,
    next_epoch: i32,
    connection: i64,
}

impl Member {
    /// Whether the session has been closed. A waiting fetch must then acquire no more records.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

impl Session {
    pub fn change(&mut self, added: &[PartitionKey], forgotten: &[PartitionKey]) {
        if forgotten.is_empty() && added.iter().all(|key| self.partitions.contains(key)) {
            return;
        }
        let partitions = Arc::make_mut(&mut self.partitions);
        partitions.extend(added);
        for key in forgotten {
            partitions.remove(key);
        }
    }
}

impl Sessions {
    pub fn new(count_max: usize, group_size_max: usize) -> Self {
        Self {
            count: 0,
            count_max,
            // Twice the group size, as a departed member's session may last until its connection
            // times out.
            per_group_max: 2 * group_size_max,
            opened: 0,
            groups: BTreeMap::new(),
        }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Opens a session, replacing any that the member has. The member keeps that session's locks.
    pub fn open(
        &mut self,
        group: &str,
        member: &str,
        connection: i64,
    ) -> Result<&mut Session, Refusal> {
        self.close(group, member);
        let refuse = |message: String| Refusal::new(ErrorCode::ShareSessionLimitReached, message);
        if self.count >= self.count_max {
            return Err(refuse(format!(
                "this broker has {} share sessions; raise group.share.max.share.sessions",
                self.count
            )));
        }
        if self.groups.get(group).map_or(0, BTreeMap::len) >= self.per_group_max {
            return Err(refuse(format!(
                "the group has {} share sessions on this broker, twice group.share.max.size",
                self.per_group_max
            )));
        }
        self.opened += 1;
        let member = Arc::new(Member {
            group: Arc::from(group),
            id: Arc::from(member),
            session: self.opened,
            is_closed: AtomicBool::new(false),
        });
        self.count += 1;
        let members = self.groups.entry(Arc::clone(&member.group)).or_default();
        Ok(members.entry(Arc::clone(&member.id)).or_insert(Session {
            member,
            partitions: Arc::default(),
            fetches: 0,
            next_epoch: 1,
            connection,
        }))
    }

    /// Validates a request's session epoch, and increments the expected epoch.
    pub fn advance(
        &mut self,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<&mut Session, Refusal> {
        let members = self.groups.get_mut(group);
        let session = members.and_then(|members| members.get_mut(member));
        let session = session.ok_or_else(not_found)?;
        if epoch != session.next_epoch {
            let message = format!("expected epoch {}, but got {epoch}", session.next_epoch);
            return Err(Refusal::new(ErrorCode::InvalidShareSessionEpoch, message));
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    pub fn close(&mut self, group: &str, member: &str) -> Option<Arc<Member>> {
        let members = self.groups.get_mut(group)?;
        let member = members.remove(member)?.member;
        if members.is_empty() {
            self.groups.remove(group);
        }
        self.count -= 1;
        member.is_closed.store(true, Ordering::Release);
        Some(member)
    }

    pub fn close_all_of(&mut self, connection: i64) -> Vec<Arc<Member>> {
        let sessions = self.groups.values().flat_map(BTreeMap::values);
        let own = sessions.filter(|session| session.connection == connection);
        let members: Vec<_> = own.map(|session| Arc::clone(&session.member)).collect();
        for member in &members {
            self.close(&member.group, &member.id);
        }
        members
    }
}

pub fn not_found() -> Refusal {
    let message = "the member has no share session on this broker; open one with epoch 0";
    Refusal::new(ErrorCode::ShareSessionNotFound, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(outcome: Result<&mut Session, Refusal>) -> Option<ErrorCode> {
        outcome.err().map(|refusal| refusal.code)
    }

    #[test]
    fn epochs_count_up_from_one_and_wrap_to_one() {
        let mut sessions = Sessions::new(10, 10);
        let not_found = Some(ErrorCode::ShareSessionNotFound);
        assert_eq!(code(sessions.advance("g", "m", 1)), not_found);
        sessions.open("g", "m", 1).unwrap();
        let invalid = Some(ErrorCode::InvalidShareSessionEpoch);
        let codes = [2, 1, 1, -2, 2].map(|epoch| code(sessions.advance("g", "m", epoch)));
        assert_eq!(codes, [invalid, None, invalid, invalid, None]);
        sessions.advance("g", "m", 3).unwrap().next_epoch = i32::MAX;
        let codes = [i32::MAX, 1].map(|epoch| code(sessions.advance("g", "m", epoch)));
        assert_eq!(codes, [None, None]);
    }

    #[test]
    fn a_replaced_session_is_closed_and_its_connection_no_longer_matters() {
        let mut sessions = Sessions::new(1, 1);
        let old = Arc::clone(&sessions.open("g", "m", 1).unwrap().member);
        let new = Arc::clone(&sessions.open("g", "m", 2).unwrap().member);
        assert!(old.is_closed() && sessions.close_all_of(1).is_empty() && !new.is_closed());
        assert_eq!(sessions.close_all_of(2).len(), 1);
        assert!(new.is_closed() && sessions.groups.is_empty() && sessions.count() == 0);
    }

    #[test]
    fn one_group_cannot_take_all_sessions() {
        let mut sessions = Sessions::new(3, 1);
        let opened = [("g", "a"), ("g", "b"), ("g", "c"), ("h", "a"), ("h", "b")];
        let codes = opened.map(|(group, member)| code(sessions.open(group, member, 1)));
        let full = Some(ErrorCode::ShareSessionLimitReached);
        assert_eq!(codes, [None, None, full, None, full]);
    }
}
