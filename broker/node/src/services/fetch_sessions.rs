//! Fetch sessions (KIP-227): the broker caches a client's partitions, so that the client sends only
//! changes.
//!
//! This is a pure cache of each session's partitions and epoch. The number of sessions is bounded.
//! When the cache is full, the least recently used session is evicted if it has been idle for long
//! enough. Otherwise the client gets no session and sends full requests.
//!
//! A session has no more partitions than a full request can name. If incremental requests add more,
//! it is closed, and its client begins again with a full request.
//!
//! Each session has its own lock, since each fetch goes over all partitions of its session. The
//! lock on the cache is held only to find a session.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use indexmap::IndexMap;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::guard::ELEMENTS_MAX;
use streamgauge_replica::topics::cut_name;
use uuid::Uuid;

/// The id of "no session".
pub const NO_SESSION: i32 = 0;
/// The epoch of a full request that wants a new session.
pub const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full request that wants no session, and closes the one that it names.
pub const FINAL_EPOCH: i32 = -1;

/// A session is not evicted before it has been unused for this long (`FetchSession.EVICTION_MS`).
const EVICTION_MS: i64 = 120_000;

/// How a request names a topic: by name up to version 12, by id from 13 on. All partitions of a
/// topic share its name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(Uuid),
}

impl TopicKey {
    pub fn named(name: &str) -> Self {
        Self::Name(Arc::from(cut_name(name)))
    }
}

/// A partition as a request names it.
pub type FetchedPartition = (TopicKey, i32);

/// The fetch parameters that a request gives for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    pub partition_max_bytes: i32,
}

/// The partition state last sent to the client. It is sent again only if it has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentState {
    pub high_watermark: i64,
    pub log_start_offset: i64,
}

/// A partition of a session.
#[derive(Debug, Clone)]
pub struct Member {
    pub wanted: Wanted,
    pub last_sent: Option<SentState>,
    /// The partition's position in responses. A partition that is added or has returned records
    /// gets the highest number, so that all partitions are served in turn.
    ///
    /// Rotating the start of a fixed order would be unfair. Java's consumer removes a partition
    /// from the session while it processes the partition's records. When added again, the partition
    /// could come before others that have waited longer.
    pub turn: u64,
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    members: IndexMap<FetchedPartition, Member>,
    last_turn: u64,
    uses_ids: bool,
}

/// The session of an incremental request.
pub struct Members {
    session: Arc<Mutex<Session>>,
    epoch: i32,
}

impl Members {
    /// Calls `visit` for each partition in arbitrary order, under the session's lock. Returns false
    /// if a later request has taken over the session.
    pub fn visit(&self, mut visit: impl FnMut(&FetchedPartition, &Member)) -> bool {
        let session = lock(&self.session);
        if session.epoch != self.epoch {
            return false;
        }
        session.members.iter().for_each(|(key, it)| visit(key, it));
        true
    }
}

/// A request's session fields and partitions.
pub struct SessionRequest {
    pub session_id: i32,
    pub epoch: i32,
    pub partitions: Vec<(FetchedPartition, Wanted)>,
    pub forgotten: Vec<FetchedPartition>,
    pub uses_ids: bool,
}

/// The partitions to fetch for a request, and its session.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// [`NO_SESSION`] if the request has no session.
    pub session_id: i32,
    pub partitions: Vec<(FetchedPartition, Wanted)>,
    /// If true, the response includes only the partitions that have changed.
    pub incremental: bool,
}

/// All sessions of a broker.
pub struct FetchSessions {
    cache: Mutex<Cache>,
    sessions_max: usize,
}

#[derive(Default)]
struct Cache {
    sessions: HashMap<i32, Cached>,
}

struct Cached {
    last_used_ms: i64,
    session: Arc<Mutex<Session>>,
}

impl FetchSessions {
    pub fn new(sessions_max: usize) -> Self {
        Self {
            cache: Mutex::default(),
            sessions_max,
        }
    }

    pub fn close(&self, session_id: i32) {
        // Bind the session to a variable, so that it is dropped after the lock is released.
        let _closed = lock(&self.cache).sessions.remove(&session_id);
    }

    /// Records the partition states that a response sends. Returns for each partition whether it
    /// has changed for the client; records and errors always count as a change.
    pub fn note_response(
        &self,
        session_id: i32,
        answers: &[(FetchedPartition, SentState, bool)],
    ) -> Vec<bool> {
        let Some(session) = lock(&self.cache).session(session_id) else {
            return vec![true; answers.len()];
        };
        let mut session = lock(&session);
        answers
            .iter()
            .map(|(key, last_sent, has_changed)| session.note_sent(key, *last_sent, *has_changed))
            .collect()
    }

    pub fn count(&self) -> usize {
        lock(&self.cache).sessions.len()
    }

    /// Finds the partitions that a request asks for (`FetchManager.newContext`). An incremental
    /// plan has [`Members`] instead of partitions, so that they are not copied.
    pub fn plan(
        &self,
        request: SessionRequest,
        now_ms: i64,
    ) -> Result<(Plan, Option<Members>), ErrorCode> {
        match request.epoch {
            FINAL_EPOCH | INITIAL_EPOCH => {
                let is_wanted = request.epoch == INITIAL_EPOCH && !request.partitions.is_empty();
                let new = is_wanted.then(|| Session::new(&request));
                let mut cache = lock(&self.cache);
                let closed = cache.sessions.remove(&request.session_id);
                let session_id = new.map_or(NO_SESSION, |session| {
                    cache.insert(session, self.sessions_max, now_ms)
                });
                drop(cache);
                // Sessions can be large, so the new one is built and the old one dropped unlocked.
                drop(closed);
                let plan = Plan {
                    session_id,
                    partitions: request.partitions,
                    incremental: false,
                };
                Ok((plan, None))
            }
            epoch => {
                let shared = lock(&self.cache)
                    .used(request.session_id, now_ms)
                    .ok_or(ErrorCode::FetchSessionIdNotFound)?;
                let mut session = lock(&shared);
                if session.uses_ids != request.uses_ids {
                    return Err(ErrorCode::FetchSessionTopicIdError);
                }
                if session.epoch != epoch {
                    return Err(ErrorCode::InvalidFetchSessionEpoch);
                }
                session.update(&request.partitions, &request.forgotten);
                if session.members.len() > ELEMENTS_MAX {
                    lock(&self.cache).sessions.remove(&request.session_id);
                    return Err(ErrorCode::FetchSessionIdNotFound);
                }
                let plan = Plan {
                    session_id: request.session_id,
                    partitions: Vec::new(),
                    incremental: true,
                };
                let (session, epoch) = (Arc::clone(&shared), session.epoch);
                Ok((plan, Some(Members { session, epoch })))
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a random non-negative session id. With sequential ids, a client with a session from
/// before a restart could continue in another client's new session.
fn random_id() -> i32 {
    (Uuid::new_v4().as_u128() as u32 >> 1) as i32
}

impl Cache {
    fn session(&self, id: i32) -> Option<Arc<Mutex<Session>>> {
        let cached = self.sessions.get(&id)?;
        Some(Arc::clone(&cached.session))
    }

    fn used(&mut self, id: i32, now_ms: i64) -> Option<Arc<Mutex<Session>>> {
        self.sessions.get_mut(&id)?.last_used_ms = now_ms;
        self.session(id)
    }

    /// Returns the session's id, or [`NO_SESSION`] if there is no room for it.
    fn insert(&mut self, session: Session, sessions_max: usize, now_ms: i64) -> i32 {
        if self.sessions.len() >= sessions_max && !self.evict(now_ms) {
            return NO_SESSION;
        }
        let mut id = random_id();
        while id == NO_SESSION || self.sessions.contains_key(&id) {
            id = random_id();
        }
        let cached = Cached {
            last_used_ms: now_ms,
            session: Arc::new(Mutex::new(session)),
        };
        self.sessions.insert(id, cached);
        id
    }

    fn evict(&mut self, now_ms: i64) -> bool {
        let oldest = self
            .sessions
            .iter()
            .min_by_key(|(_, cached)| cached.last_used_ms)
            .filter(|(_, cached)| now_ms - cached.last_used_ms > EVICTION_MS)
            .map(|(id, _)| *id);
        oldest.is_some_and(|id| self.sessions.remove(&id).is_some())
    }
}

impl Session {
    fn new(request: &SessionRequest) -> Self {
        let mut session = Self {
            epoch: INITIAL_EPOCH,
            members: IndexMap::with_capacity(request.partitions.len()),
            last_turn: 0,
            uses_ids: request.uses_ids,
        };
        session.update(&request.partitions, &[]);
        session
    }

    fn update(
        &mut self,
        partitions: &[(FetchedPartition, Wanted)],
        forgotten: &[FetchedPartition],
    ) {
        for (key, wanted) in partitions {
            self.last_turn += 1;
            let new = Member {
                wanted: *wanted,
                last_sent: None,
                turn: self.last_turn,
            };
            self.members.entry(key.clone()).or_insert(new).wanted = *wanted;
        }
        for key in forgotten {
            self.members.swap_remove(key);
        }
        // The epoch wraps around to 1, since 0 and -1 are reserved.
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
    }

    fn note_sent(
        &mut self,
        key: &FetchedPartition,
        last_sent: SentState,
        has_changed: bool,
    ) -> bool {
        let Some(member) = self.members.get_mut(key) else {
            return true;
        };
        if has_changed {
            self.last_turn += 1;
            member.turn = self.last_turn;
        }
        member.last_sent.replace(last_sent) != Some(last_sent) || has_changed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    impl FetchSessions {
        /// The plan with the members of its session, in the order of their turns.
        fn planned(&self, request: SessionRequest, now_ms: i64) -> Result<Plan, ErrorCode> {
            let (mut plan, members) = self.plan(request, now_ms)?;
            if let Some(members) = members {
                plan.partitions = lock(&members.session).wanted();
            }
            Ok(plan)
        }
    }

    impl Session {
        fn wanted(&self) -> Vec<(FetchedPartition, Wanted)> {
            let mut members = Vec::from_iter(&self.members);
            members.sort_by_key(|(_, member)| member.turn);
            Vec::from_iter(
                members
                    .into_iter()
                    .map(|(key, it)| (key.clone(), it.wanted)),
            )
        }
    }

    fn key(index: i32) -> FetchedPartition {
        (TopicKey::named("a"), index)
    }

    fn wanted(fetch_offset: i64) -> Wanted {
        Wanted {
            current_leader_epoch: -1,
            fetch_offset,
            partition_max_bytes: 1000,
        }
    }

    fn request(session_id: i32, epoch: i32, partitions: &[(i32, i64)]) -> SessionRequest {
        SessionRequest {
            session_id,
            epoch,
            partitions: partitions
                .iter()
                .map(|(index, offset)| (key(*index), wanted(*offset)))
                .collect(),
            forgotten: Vec::new(),
            uses_ids: false,
        }
    }

    #[test]
    fn a_session_remembers_what_is_not_sent_again() {
        let sessions = FetchSessions::new(10);
        let full = sessions
            .planned(request(0, 0, &[(0, 5), (1, 7)]), 0)
            .unwrap();
        assert!(full.session_id > 0 && !full.incremental);
        let next = sessions
            .planned(request(full.session_id, 1, &[(0, 6)]), 0)
            .unwrap();
        assert!(next.incremental);
        assert_eq!(next.partitions, [(key(0), wanted(6)), (key(1), wanted(7))]);
        let forget = SessionRequest {
            forgotten: vec![key(0)],
            ..request(full.session_id, 2, &[])
        };
        let last = sessions.planned(forget, 0).unwrap();
        assert_eq!(last.partitions, [(key(1), wanted(7))]);
    }

    #[test]
    fn wrong_ids_and_epochs_are_refused() {
        let sessions = FetchSessions::new(10);
        assert_eq!(
            sessions.planned(request(9, 1, &[]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
        let full = sessions.planned(request(0, 0, &[(0, 5)]), 0).unwrap();
        assert_eq!(
            sessions.planned(request(full.session_id, 2, &[]), 0),
            Err(ErrorCode::InvalidFetchSessionEpoch)
        );
        sessions
            .planned(request(full.session_id, FINAL_EPOCH, &[]), 0)
            .unwrap();
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn a_full_cache_gives_no_session_until_one_is_old() {
        let sessions = FetchSessions::new(1);
        sessions.planned(request(0, 0, &[(0, 5)]), 0).unwrap();
        let second = sessions.planned(request(0, 0, &[(0, 5)]), 1000).unwrap();
        assert_eq!(second.session_id, NO_SESSION);
        let third = sessions
            .planned(request(0, 0, &[(0, 5)]), EVICTION_MS + 1)
            .unwrap();
        assert!(third.session_id > 0);
        assert_eq!(sessions.count(), 1);
    }

    /// All partitions have records, and each answer has room for those of one. Returns the
    /// partition of each answer. With `drops`, the client leaves that partition out of its next
    /// request, as Java's consumer does.
    fn who_is_answered(partitions: i32, fetches: usize, drops: bool) -> Vec<i32> {
        let sessions = FetchSessions::new(1);
        let all: Vec<(i32, i64)> = (0..partitions).map(|index| (index, 0)).collect();
        let mut plan = sessions.planned(request(0, 0, &all), 0).unwrap();
        let session_id = plan.session_id;
        let mut answered = Vec::new();
        for epoch in 1..=fetches as i32 {
            let (first, _) = plan.partitions[0].clone();
            let last_sent = SentState {
                high_watermark: 9,
                log_start_offset: 0,
            };
            let partitions = plan.partitions.iter();
            let answers: Vec<_> = partitions
                .map(|(key, _)| (key.clone(), last_sent, *key == first))
                .collect();
            sessions.note_response(session_id, &answers);
            let back = answered.last().filter(|_| drops).map(|index| (*index, 0));
            answered.push(first.1);
            let next = SessionRequest {
                forgotten: drops.then_some(first).into_iter().collect(),
                ..request(session_id, epoch, back.as_slice())
            };
            plan = sessions.planned(next, 0).unwrap();
        }
        answered
    }

    #[test]
    fn partitions_with_records_take_turns() {
        assert_eq!(who_is_answered(3, 7, false), [0, 1, 2, 0, 1, 2, 0]);
        assert_eq!(who_is_answered(4, 8, true), [0, 1, 2, 3, 0, 1, 2, 3]);
    }

    #[test]
    fn partitions_without_changes_keep_their_order_before_the_others() {
        let sessions = FetchSessions::new(1);
        let all = [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0)];
        let id = sessions.planned(request(0, 0, &all), 0).unwrap().session_id;
        let last_sent = SentState {
            high_watermark: 9,
            log_start_offset: 0,
        };
        let answers = [0, 1, 2, 3, 4].map(|index| (key(index), last_sent, index % 2 == 0));
        sessions.note_response(id, &answers);
        let next = sessions.planned(request(id, 1, &[]), 0).unwrap();
        let order: Vec<i32> = next
            .partitions
            .iter()
            .map(|((_, index), _)| *index)
            .collect();
        assert_eq!(order, [1, 3, 0, 2, 4]);
    }

    /// Otherwise a client with very many partitions would hold up the fetches of all others.
    #[test]
    fn a_session_in_use_keeps_no_other_session_waiting() {
        let sessions = FetchSessions::new(2);
        let open = || sessions.planned(request(0, 0, &[(0, 5)]), 0).unwrap();
        let (busy, other) = (open().session_id, open().session_id);
        let session = lock(&sessions.cache).session(busy).unwrap();
        let in_use = lock(&session);
        thread::scope(|scope| {
            scope.spawn(|| sessions.planned(request(busy, 1, &[]), 0));
            // The thread has found the session once it holds a third reference, and waits for it.
            let deadline = Instant::now() + PATIENCE;
            while Arc::strong_count(&session) < 3 && Instant::now() < deadline {
                thread::yield_now();
            }
            let (done, planned) = mpsc::channel();
            let sessions = &sessions;
            scope.spawn(move || done.send(sessions.planned(request(other, 1, &[]), 0)));
            let planned = planned.recv_timeout(PATIENCE);
            drop(in_use);
            assert!(planned.is_ok(), "the other session had to wait");
        });
    }

    /// To move a partition, all behind it must be moved, too. So the time for an answer would grow
    /// with the square of the number of partitions if each were moved by itself.
    #[test]
    fn partitions_with_records_get_later_turns_without_being_moved() {
        let mut session = Session::new(&request(0, 0, &[(0, 0), (1, 0), (2, 0)]));
        let order = |session: &Session| -> Vec<i32> {
            session.members.keys().map(|(_, index)| *index).collect()
        };
        let last_sent = SentState {
            high_watermark: 9,
            log_start_offset: 0,
        };
        for index in [0, 1] {
            session.note_sent(&key(index), last_sent, true);
            assert_eq!(order(&session), [0, 1, 2]);
        }
        let turns = session.wanted().into_iter().map(|((_, index), _)| index);
        assert_eq!(Vec::from_iter(turns), [2, 0, 1]);
    }

    #[test]
    fn a_request_sees_the_members_only_until_the_next_one_comes() {
        let sessions = FetchSessions::new(1);
        let id = sessions
            .planned(request(0, 0, &[(0, 5)]), 0)
            .unwrap()
            .session_id;
        let (plan, members) = sessions.plan(request(id, 1, &[]), 0).unwrap();
        let (members, mut visited) = (members.unwrap(), plan.partitions);
        assert!(members.visit(|key, it| visited.push((key.clone(), it.wanted))));
        assert_eq!(visited, [(key(0), wanted(5))]);
        sessions.planned(request(id, 2, &[]), 0).unwrap();
        assert!(!members.visit(|_, _| panic!("the session has moved on")));
    }

    #[test]
    fn a_session_that_outgrows_any_full_request_is_closed() {
        let sessions = FetchSessions::new(1);
        let most = i32::try_from(ELEMENTS_MAX).unwrap();
        let all: Vec<(i32, i64)> = (0..most).map(|index| (index, 0)).collect();
        let id = sessions.planned(request(0, 0, &all), 0).unwrap().session_id;
        let exchange = SessionRequest {
            forgotten: vec![key(0)],
            ..request(id, 1, &[(most, 0)])
        };
        let full = sessions.planned(exchange, 0).unwrap();
        assert_eq!(full.partitions.len(), ELEMENTS_MAX);
        assert_eq!(
            sessions.planned(request(id, 2, &[(0, 0)]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn a_session_of_before_a_restart_is_not_taken_for_a_new_one() {
        let [before, after] = [(); 2].map(|()| FetchSessions::new(1));
        let open =
            |sessions: &FetchSessions| sessions.planned(request(0, 0, &[(0, 5)]), 0).unwrap();
        let old = open(&before).session_id;
        open(&after);
        assert_eq!(
            after.planned(request(old, 1, &[]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
    }

    #[test]
    fn only_changes_are_sent_again() {
        let sessions = FetchSessions::new(1);
        let full = sessions.planned(request(0, 0, &[(0, 5)]), 0).unwrap();
        let note_sent = |high_watermark, has_changed| {
            let last_sent = SentState {
                high_watermark,
                log_start_offset: 0,
            };
            sessions.note_response(full.session_id, &[(key(0), last_sent, has_changed)])
        };
        assert_eq!(note_sent(5, false), [true]);
        assert_eq!(note_sent(5, false), [false]);
        assert_eq!(note_sent(6, false), [true]);
        assert_eq!(note_sent(6, true), [true]);
    }
}
