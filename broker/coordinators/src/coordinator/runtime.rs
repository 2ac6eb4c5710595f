//! The task that runs one partition's coordinator: it takes requests, appends batches to the log,
//! and replies when they have committed.
//!
//! All requests in the mailbox are handled together and become one append. Appends are pipelined:
//! later requests see the state after uncommitted writes, and every reply waits for all earlier
//! writes. If an append fails, all held replies get an error and the state is reloaded from the
//! log. If an append times out, its callers get an error too, although the records may still
//! commit, as in Kafka.
//!
//! A panic in a machine affects only its own partition, whose state is reloaded from the log. The
//! request being handled gets a non-retriable error, and clients retry all others. If the machine
//! panics while replaying the log, the partition has no coordinator on this broker. The process
//! keeps running, because the same request or log would crash the next broker as well.

use streamgauge_process::backoff::Backoff;
use streamgauge_process::fatal;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::error::ErrorCode;

use super::batch;
use super::clock::Clock;
use super::log::CoordinatorLog;
use super::machine::{AppendAs, DecisionOf, Entry, LogRecord, Machine, Token};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The sender for a request's reply.
pub type Answer<M> = oneshot::Sender<Result<<M as Machine>::Reply, ErrorCode>>;
/// Carries out an effect of a machine after its commit. It must not block.
pub type EffectSink<M> = Box<dyn FnMut(<M as Machine>::Effect) + Send>;

/// The maximum number of requests handled together, which bounds the size of their append.
const REQUESTS_PER_APPEND_MAX: usize = 256;
/// The placeholder offset for a decision without records, whose replies wait only for the appends
/// in flight.
const NOTHING_APPENDED: i64 = -1;
/// How many consecutive reads may make no progress before the log counts as corrupt.
const STALLED_READS_MAX: u32 = 20;
const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Backoff for failed reads while loading. It starts short, because a new leader begins to serve
/// soon after its election.
const RELOAD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// The delay before restarting after a panic, since the machine may panic on the same state again.
const PANIC_BACKOFF: Duration = Duration::from_secs(1);
/// Retry interval for loading a corrupt log. Retries are needed because the replica is replaced
/// only if a read finds the corruption while the other replicas can continue without it.
const CORRUPT_RELOAD_MS: i64 = 10_000;
const TIMER_SLEEP_MS_MAX: i64 = 60_000;

/// Settings that all coordinators of one kind share.
#[derive(Clone, Debug)]
pub struct RuntimeSettings {
    /// Maximum size of a batch that is appended. Only a single larger record may exceed it. Keep it
    /// well below the topic's `max.message.bytes`.
    pub append_bytes_max: usize,
    /// How long a reply waits for its records to commit before the client gets a retriable error.
    pub commit_timeout_ms: i64,
    /// The capacity of each partition's mailbox. When it is full, further requests wait for room.
    pub mailbox_requests_max: usize,
}

/// A request, and the sender for its reply.
pub struct Envelope<M: Machine> {
    pub request: M::Request,
    pub answer: Answer<M>,
}

/// Replies and effects that wait for an append to commit.
struct Held<M: Machine> {
    replies: Vec<(Token, M::Reply)>,
    effects: Vec<M::Effect>,
}

struct Commit<M: Machine> {
    sequence: u64,
    result: Result<i64, ErrorCode>,
    held: Held<M>,
}

/// The callers whose replies wait for one append, and the deadline for its commit.
struct HeldReplies {
    sequence: u64,
    deadline_ms: i64,
    tokens: Vec<Token>,
}

enum Phase<M> {
    Loading(BoxFuture<'static, Result<M, ErrorCode>>),
    Active(Box<M>),
    /// An append failed. The outcome of all other appends in flight must be known before the log is
    /// read again.
    Draining,
    /// The log is corrupt. Requests are refused until the next attempt to load it.
    Corrupt {
        reload_at_ms: i64,
    },
    /// The coordinator has stopped: another broker leads the log, or replaying it panics.
    Deposed,
}

/// Runs one partition's coordinator until its mailbox is closed. Callers that are still waiting
/// then get NOT_COORDINATOR.
pub async fn run<M: Machine>(
    log: Arc<dyn CoordinatorLog>,
    machine: M::Settings,
    settings: RuntimeSettings,
    clock: Clock,
    effects: EffectSink<M>,
    mut mailbox: mpsc::Receiver<Envelope<M>>,
) {
    let phase = Phase::Loading(Box::pin(load(log.clone(), machine.clone(), clock.clone())));
    let (waiting, in_flight) = (HashMap::new(), FuturesOrdered::new());
    let mut task = PartitionTask {
        log,
        machine,
        settings,
        clock,
        effects,
        phase,
        waiting,
        next_token: 0,
        handling: None,
        in_flight,
        deferred: Vec::new(),
        appends: 0,
        held: VecDeque::new(),
    };
    while let Err(panic) = AssertUnwindSafe(task.run(&mut mailbox))
        .catch_unwind()
        .await
    {
        task.on_panic(fatal::message(&*panic));
        tokio::time::sleep(PANIC_BACKOFF).await;
    }
    task.fail_all(ErrorCode::NotCoordinator);
}

struct PartitionTask<M: Machine> {
    log: Arc<dyn CoordinatorLog>,
    machine: M::Settings,
    settings: RuntimeSettings,
    clock: Clock,
    effects: EffectSink<M>,
    phase: Phase<M>,
    waiting: HashMap<Token, Answer<M>>,
    next_token: Token,
    /// The request that the machine is handling. If the machine panics, this is taken as the cause.
    handling: Option<Token>,
    in_flight: FuturesOrdered<BoxFuture<'static, Commit<M>>>,
    /// Requests that arrived while the log was loading, and are handled once it has loaded.
    deferred: Vec<Envelope<M>>,
    /// The number of appends so far, which also provides each append's sequence number.
    appends: u64,
    held: VecDeque<HeldReplies>,
}

impl<M: Machine> PartitionTask<M> {
    async fn run(&mut self, mailbox: &mut mpsc::Receiver<Envelope<M>>) {
        let mut envelopes = Vec::new();
        loop {
            let room = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
            let sleep = self.sleep(room);
            let loading = matches!(self.phase, Phase::Loading(_));
            tokio::select! {
                biased;
                Some(commit) = self.in_flight.next(), if !self.in_flight.is_empty() => self.on_commit(commit),
                loaded = Self::loaded(&mut self.phase), if loading => self.on_loaded(loaded),
                count = mailbox.recv_many(&mut envelopes, REQUESTS_PER_APPEND_MAX), if room => {
                    if count == 0 {
                        return;
                    }
                    self.on_requests(envelopes.drain(..));
                }
                () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => self.on_time(room),
            }
        }
    }

    fn on_panic(&mut self, reason: &str) {
        logging::error!(reason, "a {} has panicked", M::NAME);
        let culprit = self.handling.take();
        if let Some(answer) = culprit.and_then(|token| self.waiting.remove(&token)) {
            // Use a non-retriable error, since a retry of the request would panic again.
            let _ = answer.send(Err(ErrorCode::UnknownServerError));
        }
        let (phase, error_of_others) = match self.phase {
            // The panic came from replaying the log, so do not reload it: it would panic again.
            Phase::Loading(_) | Phase::Corrupt { .. } | Phase::Deposed => {
                (Phase::Deposed, ErrorCode::NotCoordinator)
            }
            Phase::Active(_) | Phase::Draining => {
                (Phase::Draining, ErrorCode::CoordinatorLoadInProgress)
            }
        };
        self.phase = phase;
        self.fail_all(error_of_others);
        self.load_if_drained();
    }

    fn sleep(&self, room: bool) -> Option<Duration> {
        let timer = match &self.phase {
            Phase::Active(machine) if room => Some(machine.next_deadline()),
            Phase::Corrupt { reload_at_ms } => Some(*reload_at_ms),
            _ => None,
        };
        let held = self.held.front().map(|held| held.deadline_ms);
        let at_ms = timer.into_iter().chain(held).min()?;
        let wait_ms = at_ms.saturating_sub(self.clock.now_ms());
        Some(Duration::from_millis(
            wait_ms.clamp(0, TIMER_SLEEP_MS_MAX) as u64
        ))
    }

    async fn loaded(phase: &mut Phase<M>) -> Result<M, ErrorCode> {
        match phase {
            Phase::Loading(load) => load.await,
            _ => std::future::pending().await,
        }
    }

    fn on_loaded(&mut self, loaded: Result<M, ErrorCode>) {
        match loaded {
            Ok(mut machine) => {
                let now_ms = self.clock.now_ms();
                let decision = machine.loaded(now_ms);
                self.phase = Phase::Active(Box::new(machine));
                self.carry_out(decision, now_ms);
            }
            Err(error) => {
                logging::warn!(?error, "a {} could not load its partition", M::NAME);
                let reload_at_ms = self.clock.now_ms().saturating_add(CORRUPT_RELOAD_MS);
                self.phase = match error {
                    ErrorCode::CorruptMessage => Phase::Corrupt { reload_at_ms },
                    _ => Phase::Deposed,
                };
            }
        }
        let deferred = std::mem::take(&mut self.deferred);
        self.on_requests(deferred.into_iter());
    }

    fn on_requests(&mut self, envelopes: impl Iterator<Item = Envelope<M>>) {
        let now_ms = self.clock.now_ms();
        let mut combined = DecisionOf::<M>::default();
        for envelope in envelopes {
            let machine = match &mut self.phase {
                Phase::Active(machine) => machine,
                Phase::Loading(_) | Phase::Draining => {
                    if M::waits_for_loading(&envelope.request) {
                        self.deferred.push(envelope);
                        continue;
                    }
                    // Ignore a failed send, which only means that the caller is gone.
                    let _ = envelope
                        .answer
                        .send(Err(ErrorCode::CoordinatorLoadInProgress));
                    continue;
                }
                Phase::Corrupt { .. } | Phase::Deposed => {
                    let _ = envelope.answer.send(Err(ErrorCode::NotCoordinator));
                    continue;
                }
            };
            self.next_token += 1;
            self.waiting.insert(self.next_token, envelope.answer);
            self.handling = Some(self.next_token);
            let decision = machine.handle(envelope.request, self.next_token, now_ms);
            self.handling = None;
            if decision.append == AppendAs::Plain {
                combined.extend(decision);
                continue;
            }
            // A transactional or marker decision needs its own batch. Flush earlier ones to keep
            // the order.
            self.carry_out(std::mem::take(&mut combined), now_ms);
            self.carry_out(decision, now_ms);
        }
        self.carry_out(combined, now_ms);
    }

    fn on_time(&mut self, room: bool) {
        let now_ms = self.clock.now_ms();
        self.expire_held(now_ms);
        if matches!(self.phase, Phase::Corrupt { reload_at_ms } if reload_at_ms <= now_ms) {
            return self.reload();
        }
        if !room {
            return;
        }
        let Phase::Active(machine) = &mut self.phase else {
            return;
        };
        let decision = machine.tick(now_ms);
        self.carry_out(decision, now_ms);
    }

    fn expire_held(&mut self, now_ms: i64) {
        let is_late = |held: &HeldReplies| held.deadline_ms <= now_ms;
        while self.held.front().is_some_and(is_late) {
            let Some(held) = self.held.pop_front() else {
                return;
            };
            for token in held.tokens {
                if let Some(answer) = self.waiting.remove(&token) {
                    let _ = answer.send(Err(ErrorCode::CoordinatorNotAvailable));
                }
            }
        }
    }

    fn carry_out(&mut self, decision: DecisionOf<M>, now_ms: i64) {
        let append = decision.append;
        let held = Held {
            replies: decision.replies,
            effects: decision.effects,
        };
        let nothing_to_write =
            decision.records.is_empty() && !matches!(append, AppendAs::Marker(_));
        if nothing_to_write && self.in_flight.is_empty() {
            return self.release(held);
        }
        if nothing_to_write && held.replies.is_empty() && held.effects.is_empty() {
            return;
        }
        let wall_ahead_ms = self.clock.wall_ahead_ms();
        let wall_ms = now_ms.saturating_add(wall_ahead_ms);
        let mut records = decision.records;
        for record in &mut records {
            record.shift_times(wall_ahead_ms);
        }
        let batches = match append {
            _ if nothing_to_write => Ok(Vec::new()),
            AppendAs::Plain => batch::encode(&records, wall_ms, self.settings.append_bytes_max),
            AppendAs::Transactional {
                producer_id,
                producer_epoch,
                ..
            } => batch::encode_transactional(&records, wall_ms, producer_id, producer_epoch)
                .map(|batch| vec![batch]),
            AppendAs::Marker(marker) => {
                let commit = self.log.append_marker(marker, wall_ms);
                return self.await_commit(commit, held, now_ms);
            }
        };
        let batches = match batches {
            Ok(batches) => batches,
            Err(error) => {
                logging::error!(%error, "a {} could not encode its records", M::NAME);
                let refused = Box::pin(std::future::ready(Err(ErrorCode::UnknownServerError)));
                return self.await_commit(refused, held, now_ms);
            }
        };
        // Batches commit in order, so the replies only need to wait for the last.
        let mut last: BoxFuture<'static, _> = Box::pin(std::future::ready(Ok(NOTHING_APPENDED)));
        for (index, batch) in batches.into_iter().enumerate() {
            let next = match append {
                AppendAs::Transactional { guard, .. } => {
                    self.log.append_transactional(batch, guard)
                }
                _ => self.log.append(batch),
            };
            let earlier = std::mem::replace(&mut last, next);
            if index > 0 {
                let nothing = Held {
                    replies: Vec::new(),
                    effects: Vec::new(),
                };
                self.await_commit(earlier, nothing, now_ms);
            }
        }
        self.await_commit(last, held, now_ms);
    }

    fn await_commit(
        &mut self,
        commit: BoxFuture<'static, Result<i64, ErrorCode>>,
        held: Held<M>,
        now_ms: i64,
    ) {
        self.appends += 1;
        let sequence = self.appends;
        if !held.replies.is_empty() {
            self.held.push_back(HeldReplies {
                sequence,
                deadline_ms: now_ms.saturating_add(self.settings.commit_timeout_ms),
                tokens: held.replies.iter().map(|(token, _)| *token).collect(),
            });
        }
        self.in_flight.push_back(Box::pin(async move {
            Commit {
                sequence,
                result: commit.await,
                held,
            }
        }));
    }

    fn on_commit(&mut self, commit: Commit<M>) {
        let is_done = |held: &HeldReplies| held.sequence <= commit.sequence;
        while self.held.front().is_some_and(is_done) {
            self.held.pop_front();
        }
        match commit.result {
            Ok(_) if matches!(self.phase, Phase::Active(_)) => self.release(commit.held),
            // An earlier append failed, so this decision's state was discarded. Its callers already
            // got an error.
            Ok(_) => {}
            Err(error) => {
                logging::warn!(
                    ?error,
                    "an append of a {} failed; its state is read again",
                    M::NAME
                );
                self.fail(&commit.held, error);
                self.fail_all(error_of_others(error));
                self.phase = Phase::Draining;
            }
        }
        self.load_if_drained();
    }

    fn load_if_drained(&mut self) {
        if matches!(self.phase, Phase::Draining) && self.in_flight.is_empty() {
            self.reload();
        }
    }

    fn reload(&mut self) {
        let load = load(self.log.clone(), self.machine.clone(), self.clock.clone());
        self.phase = Phase::Loading(Box::pin(load));
    }

    fn release(&mut self, held: Held<M>) {
        for effect in held.effects {
            (self.effects)(effect);
        }
        for (token, reply) in held.replies {
            if let Some(answer) = self.waiting.remove(&token) {
                let _ = answer.send(Ok(reply));
            }
        }
    }

    fn fail(&mut self, held: &Held<M>, error: ErrorCode) {
        for (token, _) in &held.replies {
            if let Some(answer) = self.waiting.remove(token) {
                let _ = answer.send(Err(coordinator_error(error)));
            }
        }
    }

    fn fail_all(&mut self, error: ErrorCode) {
        self.held.clear();
        for (_, answer) in self.waiting.drain() {
            let _ = answer.send(Err(error));
        }
    }
}

/// Maps a failed append to the client's error, as Kafka's `CoordinatorOperationExceptionHelper`
/// does.
fn coordinator_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => error,
        _ if is_producers(error) => error,
        _ => ErrorCode::UnknownServerError,
    }
}

/// The error for callers that wait for appends other than the failed one.
fn error_of_others(error: ErrorCode) -> ErrorCode {
    match is_producers(error) {
        // Make them retry: their requests are valid, but were handled on a state that is discarded.
        true => ErrorCode::CoordinatorLoadInProgress,
        false => coordinator_error(error),
    }
}

/// Whether the error is only about one producer's transaction.
fn is_producers(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionCoordinatorFenced
    )
}

/// Builds a machine by replaying the committed log. Failed reads are retried, unless the log is
/// corrupt or this broker no longer leads it.
async fn load<M: Machine>(
    log: Arc<dyn CoordinatorLog>,
    settings: M::Settings,
    clock: Clock,
) -> Result<M, ErrorCode> {
    let mut machine = M::new(settings, clock.now_ms());
    let (mut offset, mut stalled_reads) = (0, 0);
    let mut backoff = RELOAD_BACKOFF;
    loop {
        let piece = match log.read_from(offset).await {
            Ok(piece) => piece,
            Err(
                error @ (ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::CorruptMessage),
            ) => {
                return Err(error);
            }
            Err(error) => {
                logging::warn!(?error, "a {} reads its partition again", M::NAME);
                tokio::time::sleep(backoff.next_wait()).await;
                continue;
            }
        };
        let now_ms = clock.now_ms();
        let wall_ahead_ms = match streamgauge_process::clock::may_expire() {
            true => clock.wall_ahead_ms(),
            // The wall clock cannot be trusted for the records' age, so treat the newest as just
            // written.
            false => {
                let batches = BatchIter::new(piece.batches.clone()).map_while(Result::ok);
                let newest_ms = batches.map(|(header, _)| header.max_timestamp).max();
                newest_ms.map_or(0, |it| it.saturating_sub(now_ms))
            }
        };
        let entries = batch::decode::<M::Record>(piece.batches).map_err(|error| {
            logging::error!(%error, offset, "a batch of a {}'s partition is unreadable", M::NAME);
            ErrorCode::CorruptMessage
        })?;
        for mut entry in entries {
            if let Entry::Record(record) | Entry::Pending { record, .. } = &mut entry {
                record.shift_times(-wall_ahead_ms);
            }
            machine.replay(entry, now_ms);
        }
        if piece.next_offset >= piece.high_watermark {
            return Ok(machine);
        }
        if piece.next_offset > offset {
            (offset, stalled_reads) = (piece.next_offset, 0);
            backoff.reset();
            continue;
        }
        // The read made no progress. Retry, since stopping here would omit committed records.
        stalled_reads += 1;
        if stalled_reads > STALLED_READS_MAX {
            logging::error!(
                offset,
                piece.high_watermark,
                "the partition of a {} cannot be read on",
                M::NAME
            );
            return Err(ErrorCode::CorruptMessage);
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}
