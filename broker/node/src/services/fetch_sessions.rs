//! Fetch sessions (KIP-227): a client sends only what has changed, and the broker remembers the
//! rest.
//!
//! This is a pure cache of each session's partitions and epoch. The number of sessions is bounded.
//! When the bound is reached, the session that has been unused for longest is removed if it has
//! been unused for a while. Otherwise the client gets no session and sends full requests.
//!
//! A session has no more partitions than a full request can name. If incremental requests add more,
//! it is closed, and its client begins again with a full request.
//!
//! Each session has its own lock, since each fetch goes over all partitions of its session. The
//! lock on the cache is held only to find a session.

use std::collections::{HashMap, HashSet};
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

/// The part of a request for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    pub partition_max_bytes: i32,
}

/// The state of a partition that the client was told last. It is sent again only if it has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Told {
    pub high_watermark: i64,
    pub log_start_offset: i64,
}

#[derive(Debug, Clone)]
struct Member {
    wanted: Wanted,
    told: Option<Told>,
    /// Whether the answer that is being noted has records of the partition, or an error.
    had_news: bool,
}

impl Member {
    fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            told: None,
            had_news: false,
        }
    }
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    /// In the order of answers. Partitions that had records move to the end, so that all get a
    /// turn.
    members: IndexMap<FetchedPartition, Member>,
    uses_ids: bool,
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
    /// [`NO_SESSION`] if there is none.
    pub session_id: i32,
    pub partitions: Vec<(FetchedPartition, Wanted)>,
    /// Answer only with partitions that have news.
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
        // The session is dropped without the lock.
        let _closed = lock(&self.cache).sessions.remove(&session_id);
    }

    /// Finds the partitions that a request asks for (`FetchManager.newContext`).
    pub fn plan(&self, request: SessionRequest, now_ms: i64) -> Result<Plan, ErrorCode> {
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
                // Either may have many partitions, so they are made and dropped without the lock.
                drop(closed);
                Ok(Plan {
                    session_id,
                    partitions: request.partitions,
                    incremental: false,
                })
            }
            epoch => {
                let session = lock(&self.cache)
                    .used(request.session_id, now_ms)
                    .ok_or(ErrorCode::FetchSessionIdNotFound)?;
                let mut session = lock(&session);
                if session.uses_ids != request.uses_ids {
                    return Err(ErrorCode::FetchSessionTopicIdError);
                }
                if session.epoch != epoch {
                    return Err(ErrorCode::InvalidFetchSessionEpoch);
                }
                session.update(request.partitions, &request.forgotten);
                if session.members.len() > ELEMENTS_MAX {
                    lock(&self.cache).sessions.remove(&request.session_id);
                    return Err(ErrorCode::FetchSessionIdNotFound);
                }
                Ok(Plan {
                    session_id: request.session_id,
                    partitions: session.wanted(),
                    incremental: true,
                })
            }
        }
    }

    /// Notes what an answer tells the client. Returns for each partition whether it is news to the
    /// client; records and errors always are.
    pub fn told(&self, session_id: i32, answers: &[(FetchedPartition, Told, bool)]) -> Vec<bool> {
        let Some(session) = lock(&self.cache).session(session_id) else {
            return vec![true; answers.len()];
        };
        let mut session = lock(&session);
        let is_news_to_client = answers
            .iter()
            .map(|(key, told, is_news)| session.tell(key, *told, *is_news))
            .collect();
        session.take_turns();
        is_news_to_client
    }

    pub fn count(&self) -> usize {
        lock(&self.cache).sessions.len()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A random number that is not negative. If ids were counted, a client that still has a session of
/// before a restart could go on with the new session of another client.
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
        let partitions = request.partitions.iter();
        let members = partitions.map(|(key, wanted)| (key.clone(), Member::new(*wanted)));
        Self {
            epoch: 1,
            members: members.collect(),
            uses_ids: request.uses_ids,
        }
    }

    fn update(
        &mut self,
        partitions: Vec<(FetchedPartition, Wanted)>,
        forgotten: &[FetchedPartition],
    ) {
        for (key, wanted) in partitions {
            match self.members.get_mut(&key) {
                Some(member) => member.wanted = wanted,
                None => {
                    self.members.insert(key, Member::new(wanted));
                }
            }
        }
        if !forgotten.is_empty() {
            let forgotten: HashSet<&FetchedPartition> = forgotten.iter().collect();
            self.members.retain(|key, _| !forgotten.contains(key));
        }
        // After its largest value the epoch goes on with 1, since 0 and -1 mean something else.
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
    }

    fn wanted(&self) -> Vec<(FetchedPartition, Wanted)> {
        self.members
            .iter()
            .map(|(key, member)| (key.clone(), member.wanted))
            .collect()
    }

    fn tell(&mut self, key: &FetchedPartition, told: Told, is_news: bool) -> bool {
        let Some(member) = self.members.get_mut(key) else {
            return true;
        };
        let changed = member.told != Some(told);
        member.told = Some(told);
        member.had_news = is_news;
        is_news || changed
    }

    /// Moves the partitions that had news to the end, in one pass. The order is kept otherwise.
    ///
    /// To begin each answer at another place of a fixed order would be cheaper, but unfair. Java's
    /// consumer removes a partition from the session while it processes the partition's records.
    /// When it adds the partition again, that would come before others that have waited for longer.
    fn take_turns(&mut self) {
        if self.members.values().any(|member| member.had_news) {
            self.members
                .sort_by(|_, one, _, other| one.had_news.cmp(&other.had_news));
        }
        for member in self.members.values_mut() {
            member.had_news = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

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
        let full = sessions.plan(request(0, 0, &[(0, 5), (1, 7)]), 0).unwrap();
        assert!(full.session_id > 0 && !full.incremental);
        let next = sessions
            .plan(request(full.session_id, 1, &[(0, 6)]), 0)
            .unwrap();
        assert!(next.incremental);
        assert_eq!(next.partitions, [(key(0), wanted(6)), (key(1), wanted(7))]);
        let forget = SessionRequest {
            forgotten: vec![key(0)],
            ..request(full.session_id, 2, &[])
        };
        let last = sessions.plan(forget, 0).unwrap();
        assert_eq!(last.partitions, [(key(1), wanted(7))]);
    }

    #[test]
    fn wrong_ids_and_epochs_are_refused() {
        let sessions = FetchSessions::new(10);
        assert_eq!(
            sessions.plan(request(9, 1, &[]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
        let full = sessions.plan(request(0, 0, &[(0, 5)]), 0).unwrap();
        assert_eq!(
            sessions.plan(request(full.session_id, 2, &[]), 0),
            Err(ErrorCode::InvalidFetchSessionEpoch)
        );
        sessions
            .plan(request(full.session_id, FINAL_EPOCH, &[]), 0)
            .unwrap();
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn a_full_cache_gives_no_session_until_one_is_old() {
        let sessions = FetchSessions::new(1);
        sessions.plan(request(0, 0, &[(0, 5)]), 0).unwrap();
        let second = sessions.plan(request(0, 0, &[(0, 5)]), 1000).unwrap();
        assert_eq!(second.session_id, NO_SESSION);
        let third = sessions
            .plan(request(0, 0, &[(0, 5)]), EVICTION_MS + 1)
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
        let mut plan = sessions.plan(request(0, 0, &all), 0).unwrap();
        let session_id = plan.session_id;
        let mut answered = Vec::new();
        for epoch in 1..=fetches as i32 {
            let (first, _) = plan.partitions[0].clone();
            let told = Told {
                high_watermark: 9,
                log_start_offset: 0,
            };
            let partitions = plan.partitions.iter();
            let answers: Vec<_> = partitions
                .map(|(key, _)| (key.clone(), told, *key == first))
                .collect();
            sessions.told(session_id, &answers);
            let back = answered.last().filter(|_| drops).map(|index| (*index, 0));
            answered.push(first.1);
            let next = SessionRequest {
                forgotten: drops.then_some(first).into_iter().collect(),
                ..request(session_id, epoch, back.as_slice())
            };
            plan = sessions.plan(next, 0).unwrap();
        }
        answered
    }

    #[test]
    fn partitions_with_records_take_turns() {
        assert_eq!(who_is_answered(3, 7, false), [0, 1, 2, 0, 1, 2, 0]);
        assert_eq!(who_is_answered(4, 8, true), [0, 1, 2, 3, 0, 1, 2, 3]);
    }

    #[test]
    fn partitions_without_news_keep_their_order_before_the_others() {
        let sessions = FetchSessions::new(1);
        let all = [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0)];
        let id = sessions.plan(request(0, 0, &all), 0).unwrap().session_id;
        let told = Told {
            high_watermark: 9,
            log_start_offset: 0,
        };
        let answers = [0, 1, 2, 3, 4].map(|index| (key(index), told, index % 2 == 0));
        sessions.told(id, &answers);
        let next = sessions.plan(request(id, 1, &[]), 0).unwrap();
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
        let open = || sessions.plan(request(0, 0, &[(0, 5)]), 0).unwrap();
        let (busy, other) = (open().session_id, open().session_id);
        let session = lock(&sessions.cache).session(busy).unwrap();
        let in_use = lock(&session);
        thread::scope(|scope| {
            scope.spawn(|| sessions.plan(request(busy, 1, &[]), 0));
            // The thread has found the session once it holds a third reference, and waits for it.
            let deadline = Instant::now() + PATIENCE;
            while Arc::strong_count(&session) < 3 && Instant::now() < deadline {
                thread::yield_now();
            }
            let (done, planned) = mpsc::channel();
            let sessions = &sessions;
            scope.spawn(move || done.send(sessions.plan(request(other, 1, &[]), 0)));
            let planned = planned.recv_timeout(PATIENCE);
            drop(in_use);
            assert!(planned.is_ok(), "the other session had to wait");
        });
    }

    /// To move a partition, all behind it must be moved, too. So the time for an answer would grow
    /// with the square of the number of partitions if each were moved by itself.
    #[test]
    fn partitions_with_records_are_moved_together_once_all_are_noted() {
        let mut session = Session::new(&request(0, 0, &[(0, 0), (1, 0), (2, 0)]));
        let order = |session: &Session| -> Vec<i32> {
            session.members.keys().map(|(_, index)| *index).collect()
        };
        let told = Told {
            high_watermark: 9,
            log_start_offset: 0,
        };
        for index in [0, 1] {
            session.tell(&key(index), told, true);
            assert_eq!(order(&session), [0, 1, 2]);
        }
        session.take_turns();
        assert_eq!(order(&session), [2, 0, 1]);
    }

    #[test]
    fn a_session_that_outgrows_any_full_request_is_closed() {
        let sessions = FetchSessions::new(1);
        let most = i32::try_from(ELEMENTS_MAX).unwrap();
        let all: Vec<(i32, i64)> = (0..most).map(|index| (index, 0)).collect();
        let id = sessions.plan(request(0, 0, &all), 0).unwrap().session_id;
        let exchange = SessionRequest {
            forgotten: vec![key(0)],
            ..request(id, 1, &[(most, 0)])
        };
        let full = sessions.plan(exchange, 0).unwrap();
        assert_eq!(full.partitions.len(), ELEMENTS_MAX);
        assert_eq!(
            sessions.plan(request(id, 2, &[(0, 0)]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn a_session_of_before_a_restart_is_not_taken_for_a_new_one() {
        let [before, after] = [(); 2].map(|()| FetchSessions::new(1));
        let open = |sessions: &FetchSessions| sessions.plan(request(0, 0, &[(0, 5)]), 0).unwrap();
        let old = open(&before).session_id;
        open(&after);
        assert_eq!(
            after.plan(request(old, 1, &[]), 0),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
    }

    #[test]
    fn only_news_is_told_again() {
        let sessions = FetchSessions::new(1);
        let full = sessions.plan(request(0, 0, &[(0, 5)]), 0).unwrap();
        let tell = |high_watermark, is_news| {
            let told = Told {
                high_watermark,
                log_start_offset: 0,
            };
            sessions.told(full.session_id, &[(key(0), told, is_news)])
        };
        assert_eq!(tell(5, false), [true]);
        assert_eq!(tell(5, false), [false]);
        assert_eq!(tell(6, false), [true]);
        assert_eq!(tell(6, true), [true]);
    }
}
