//! Handles one ShareFetch or ShareAcknowledge request within its share session: first the
//! acknowledgements, then the fetch.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::SHARE_STATE_TOPIC;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::leader::Leader;
use crate::partition::{Rules, parse_acknowledgements};
use crate::sessions::{FINAL_EPOCH, INITIAL_EPOCH, Member, not_found};
use crate::slot::Progress;

/// As in Kafka: the length of a UUID as text.
const MEMBER_ID_BYTES_MAX: usize = 36;
/// The most nonexistent partitions in a request or a session. Without a limit, any client could
/// exhaust the memory with made-up partitions.
const UNKNOWN_PARTITIONS_MAX: usize = 1_000;

/// A client's connection. Dropping it closes its share sessions, and releases their records.
#[derive(Default)]
pub struct Connection(OnceLock<(Weak<Leader>, i64)>);

/// The fields of a request that concern its share session.
pub struct SessionRequest<'a> {
    pub group: &'a str,
    pub member: &'a str,
    pub epoch: i32,
    /// All partitions listed in the request.
    pub partitions: &'a [PartitionKey],
    /// The partitions to remove from the session. `None` for ShareAcknowledge, which changes none.
    pub forgotten: Option<&'a [PartitionKey]>,
    pub has_acknowledgements: bool,
}

/// A session while one request uses it. If that request closes the session, dropping this releases
/// the member's records.
pub struct Session {
    pub(crate) leader: Arc<Leader>,
    pub(crate) member: Arc<Member>,
    pub(crate) rules: Rules,
    pub(crate) arrival: Instant,
    partitions: Arc<BTreeSet<PartitionKey>>,
    fetches: usize,
    epoch: i32,
}

/// Acknowledgements that have been applied, but may not be committed yet.
pub struct Commit {
    progress: watch::Receiver<Progress>,
    version: i64,
    deadline: Instant,
}

impl Session {
    pub(crate) fn begin(
        leader: &Arc<Leader>,
        connection: &Connection,
        request: &SessionRequest<'_>,
    ) -> Result<Self, Refusal> {
        check(leader, request)?;
        let SessionRequest {
            group,
            member,
            epoch,
            ..
        } = *request;
        let mut sessions = leader.sessions();
        let (member, partitions, fetches, has_grown) = if epoch == FINAL_EPOCH {
            let member = sessions.close(group, member).ok_or_else(not_found)?;
            (member, Arc::default(), 0, false)
        } else {
            let session = match epoch {
                INITIAL_EPOCH => sessions.open(group, member, connection.number(leader))?,
                _ => sessions.advance(group, member, epoch)?,
            };
            let count = session.partitions.len();
            if let Some(forgotten) = request.forgotten {
                session.change(request.partitions, forgotten);
                session.fetches = session.fetches.wrapping_add(1);
            }
            let partitions = Arc::clone(&session.partitions);
            let has_grown = partitions.len() > count;
            let member = Arc::clone(&session.member);
            (member, partitions, session.fetches, has_grown)
        };
        drop(sessions);
        if has_grown && let Err(refusal) = check_known(leader, partitions.iter()) {
            let mut sessions = leader.sessions();
            // If this session is closed already, the member id may belong to a newer one. Leave
            // that open.
            if !member.is_closed() {
                sessions.close(&member.group, &member.id);
            }
            drop(sessions);
            leader.release(&member);
            return Err(refusal);
        }
        Ok(Self {
            leader: Arc::clone(leader),
            rules: Rules::of(&leader.config_of(group)),
            arrival: Instant::now(),
            member,
            partitions,
            fetches,
            epoch,
        })
    }

    pub fn lock_duration_ms(&self) -> i32 {
        i32::try_from(self.rules.lock_duration_ms).unwrap_or(i32::MAX)
    }

    /// The partitions to fetch from. The order rotates with each fetch, so that none starves.
    pub fn partitions(&self) -> Vec<PartitionKey> {
        let mut partitions = Vec::from_iter(self.partitions.iter().copied());
        let first = self.fetches % partitions.len().max(1);
        partitions.rotate_left(first);
        partitions
    }

    /// Applies acknowledgements to a partition, which the caller has checked that this broker
    /// leads. A batch has a first and a last offset, and either one type for all offsets or one for
    /// each. `renews` is the request's `IsRenewAck`.
    pub fn acknowledge<'a>(
        &self,
        partition: PartitionKey,
        batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
        renews: bool,
    ) -> Result<Commit, Refusal> {
        let acknowledgements = parse_acknowledgements(batches, renews)?;
        let no_locks = || {
            let message = "the locks have expired, or ended with a change of leader or a reset";
            Refusal::new(ErrorCode::InvalidRecordState, message)
        };
        let slot = self.leader.find(&self.member.group, partition);
        let slot = slot.filter(|slot| slot.is_led()).ok_or_else(no_locks)?;
        let version = slot.update(|state| {
            state.rules = self.rules;
            let Member { id, session, .. } = &*self.member;
            state.acknowledge(id, *session, &acknowledgements, clock::steady_ms())
        });
        Ok(Commit {
            version: version.ok_or_else(no_locks)??,
            progress: slot.progress.subscribe(),
            deadline: Instant::now() + self.leader.store.write_timeout,
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.epoch == FINAL_EPOCH {
            self.leader.release(&self.member);
        }
    }
}

impl Commit {
    /// Waits until the acknowledgements are committed. After an error, their outcome is unknown.
    pub async fn wait(mut self) -> Result<(), Refusal> {
        let version = self.version;
        let is_decided = |it: &Progress| it.committed_version >= version || it.is_unloaded;
        let decided = timeout_at(self.deadline, self.progress.wait_for(is_decided)).await;
        match decided {
            Ok(Ok(progress)) if progress.committed_version >= version => Ok(()),
            Ok(_) => {
                let message = "the partition's leader has changed, or the group has been reset";
                Err(Refusal::new(ErrorCode::NotLeaderOrFollower, message))
            }
            Err(_) => {
                let message = format!("{SHARE_STATE_TOPIC} has not committed the change in time");
                Err(Refusal::new(ErrorCode::RequestTimedOut, message))
            }
        }
    }
}

impl Connection {
    fn number(&self, leader: &Arc<Leader>) -> i64 {
        let first_use = || (Arc::downgrade(leader), leader.next_number());
        self.0.get_or_init(first_use).1
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some((leader, number)) = self.0.get()
            && let Some(leader) = leader.upgrade()
        {
            let members = leader.sessions().close_all_of(*number);
            for member in members {
                leader.release(&member);
            }
        }
    }
}

fn check(leader: &Leader, request: &SessionRequest<'_>) -> Result<(), Refusal> {
    let refuse = |code, message: &str| Err(Refusal::new(code, message));
    if request.group.is_empty() {
        return refuse(ErrorCode::InvalidRequest, "the group id is empty");
    }
    if !(1..=MEMBER_ID_BYTES_MAX).contains(&request.member.len()) {
        let message = format!("the member id must have 1 to {MEMBER_ID_BYTES_MAX} characters");
        return refuse(ErrorCode::InvalidRequest, &message);
    }
    if request.epoch == INITIAL_EPOCH && request.forgotten.is_none() {
        let message = "only ShareFetch opens a share session";
        return refuse(ErrorCode::InvalidShareSessionEpoch, message);
    }
    if request.epoch == INITIAL_EPOCH && request.has_acknowledgements {
        let message = "the request that opens a share session cannot have acknowledgements";
        return refuse(ErrorCode::InvalidRequest, message);
    }
    check_known(leader, request.partitions.iter())
}

fn check_known<'a>(
    leader: &Leader,
    partitions: impl ExactSizeIterator<Item = &'a PartitionKey>,
) -> Result<(), Refusal> {
    let is_unknown = |key: &&PartitionKey| {
        let topic = leader.node.topics.by_id(key.topic_id);
        topic.is_none_or(|topic| !(0..topic.partition_count()).contains(&key.index))
    };
    if partitions.len() > UNKNOWN_PARTITIONS_MAX
        && (partitions.filter(is_unknown).nth(UNKNOWN_PARTITIONS_MAX)).is_some()
    {
        let message = format!("more than {UNKNOWN_PARTITIONS_MAX} partitions do not exist");
        return Err(Refusal::new(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}
