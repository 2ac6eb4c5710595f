//! Acquires records for a fetch, and waits for some if there are none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::share_fetch_response::AcquiredRecords;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::tiers::{RemoteError, Wanted};
use streamgauge_storage::log::ReadError;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::chunk::{Chunk, offset_limit};
use crate::partition::{Acquired, Claim};
use crate::session::Session;
use crate::slot::{Place, Slot};

/// The limits of one fetch, over all its partitions.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub records_max: i64,
    /// Whether `records_max` holds within a batch too (KIP-1206).
    pub is_strict: bool,
    pub bytes_min: usize,
    pub bytes_max: usize,
    pub deadline: Instant,
}

/// The result of a fetch for one partition. If `error` is set, there are no records.
#[derive(Debug, Default)]
pub struct Fetched {
    pub records: Vec<Bytes>,
    pub acquired: Vec<AcquiredRecords>,
    pub error: Option<Refusal>,
}

struct Part<'a> {
    partition: &'a PartitionHandle,
    slot: Option<Arc<Slot>>,
    place: Option<Place>,
    fetched: Fetched,
}

/// The state of a running fetch.
struct Fetch<'a> {
    session: &'a Session,
    waiter: Arc<Notify>,
    claim: Claim,
}

impl Session {
    /// Fetches records. Returns a result for each partition, and the time spent waiting. The caller
    /// must have authorized the member.
    pub async fn fetch(
        &self,
        partitions: &[PartitionHandle],
        limits: Limits,
    ) -> (Vec<Fetched>, Duration) {
        let member = Arc::clone(&self.member.id);
        let mut fetch = Fetch {
            session: self,
            waiter: Arc::new(Notify::new()),
            claim: Claim::new(
                member,
                self.member.session,
                limits.records_max,
                limits.is_strict,
                limits.bytes_max,
            ),
        };
        let mut parts = Vec::from_iter(partitions.iter().map(Part::new));
        let mut waited = Duration::ZERO;
        while !fetch.claim.is_full() && !self.member.is_closed() {
            let has_lost_one = fetch.attach(&mut parts);
            let is_last = has_lost_one || Instant::now() >= limits.deadline;
            if is_last || fetch.has_enough(&parts, limits.bytes_min).await {
                fetch.deliver_all(&mut parts).await;
            }
            if is_last || !fetch.claim.is_empty() {
                break;
            }
            for part in parts.iter_mut().filter(|part| part.place.is_none()) {
                part.place = part.slot.as_ref().map(|slot| slot.enqueue(&fetch.waiter));
            }
            let begun = Instant::now();
            tokio::select! {
                biased;
                () = self.leader.node.stopping() => break,
                () = fetch.waiter.notified() => {}
                () = tokio::time::sleep_until(limits.deadline) => {}
            }
            waited += begun.elapsed();
        }
        (parts.into_iter().map(Part::finish).collect(), waited)
    }
}

impl Fetch<'_> {
    /// Finds or loads the share-partition of each part. Returns whether this broker has lost a
    /// partition.
    fn attach(&self, parts: &mut [Part<'_>]) -> bool {
        let Session { leader, member, .. } = self.session;
        let mut has_lost_one = false;
        for part in parts {
            if part.slot.as_ref().is_some_and(|slot| slot.is_current()) {
                continue;
            }
            // Keep the old slot's error, since a new slot takes a moment to fail in the same way.
            part.fetched.error = part.slot.take().and_then(|slot| slot.failure());
            part.place = None;
            match leader.find_or_load(&member.group, part.partition) {
                Ok(slot) => part.slot = Some(slot),
                Err(refusal) => {
                    has_lost_one |= refusal.code != ErrorCode::KafkaStorageError;
                    part.fetched.error = Some(refusal);
                }
            }
        }
        has_lost_one
    }

    /// Whether at least `bytes_min` bytes are available from the partitions' next offsets on.
    /// Acquires no records, since their locks would expire while the fetch waits.
    async fn has_enough(&self, parts: &[Part<'_>], bytes_min: usize) -> bool {
        if bytes_min <= 1 {
            return true;
        }
        let (rules, mut missing) = (self.session.rules, bytes_min);
        for part in parts {
            let Some(slot) = &part.slot else {
                continue;
            };
            let Some(next) = slot.next(&self.waiter, 0, rules, clock::steady_ms()) else {
                continue;
            };
            let wanted = Wanted {
                offset: next.offset,
                bytes_max: missing,
                offset_limit: offset_limit(slot.partition.view(), rules.reads_committed),
                at_least_one: false,
                lists_aborted: false,
            };
            match slot.partition.tiers().try_read(wanted, &self.waiter).await {
                Ok(found) if found.read.next_offset >= wanted.offset_limit => {
                    missing = missing.saturating_sub(found.read.bytes);
                }
                _ => return true,
            }
        }
        missing == 0
    }

    async fn deliver_all(&mut self, parts: &mut [Part<'_>]) {
        for part in parts {
            if let Some(slot) = &part.slot
                && !self.claim.is_full()
                && let Err(error) = self.deliver(slot, &mut part.fetched).await
            {
                part.fetched.error = read_error(slot, &error);
            }
        }
    }

    async fn deliver(&mut self, slot: &Slot, fetched: &mut Fetched) -> Result<(), ReadError> {
        let session = self.session;
        let (rules, mut from) = (session.rules, 0);
        while let Some(next) = slot.next(&self.waiter, from, rules, clock::steady_ms()) {
            fetched.error = None;
            // An empty fetch waits for the lease even past its own deadline. Otherwise infrequent
            // polls with no wait time would never get records.
            let deadline = session.arrival + session.leader.store.write_timeout;
            let deadline = self.claim.is_empty().then_some(deadline);
            if !slot.has_lease(session.arrival, deadline).await {
                break;
            }
            let chunk = match next.chunk {
                Some(chunk) => chunk,
                None => match self.read(slot, next.offset).await {
                    Err(ReadError::OffsetOutOfRange {
                        log_start_offset, ..
                    }) if next.offset < log_start_offset => {
                        slot.update(|state| state.skip_deleted(log_start_offset));
                        continue;
                    }
                    read => read?,
                },
            };
            let offsets = next.offset..chunk.offsets.end;
            let (acquired, is_used_up) =
                slot.acquire(&session.member, &mut self.claim, &chunk, offsets);
            chunk.copy_to(&acquired, &mut fetched.records);
            for acquired in acquired {
                fetched.add(acquired);
            }
            if !is_used_up || self.claim.is_full() || chunk.offsets.is_empty() {
                break;
            }
            from = chunk.offsets.end;
        }
        Ok(())
    }

    async fn read(&self, slot: &Slot, offset: i64) -> Result<Arc<Chunk>, ReadError> {
        let reads_committed = self.session.rules.reads_committed;
        let chunk = Chunk::read(&slot.partition, offset, reads_committed, &self.waiter).await?;
        let chunk = Arc::new(chunk);
        self.session.leader.cache(slot, &chunk);
        Ok(chunk)
    }
}

/// Logs a read error and converts it for the client; `None` for a pending download. The error
/// finishes no record, and the fetch still waits as usual, or its client would retry at once.
fn read_error(slot: &Slot, error: &ReadError) -> Option<Refusal> {
    match RemoteError::of(error) {
        Some(RemoteError::Pending) => return None,
        // The download has already logged the failure.
        Some(RemoteError::Failed(_)) => {}
        None => logging::error!(
            topic = &*slot.topic,
            partition = slot.key.partition.index,
            %error,
            "partition cannot be read"
        ),
    }
    let message = "the partition cannot be read; the broker's log has the reason";
    Some(Refusal::new(ErrorCode::KafkaStorageError, message))
}

impl<'a> Part<'a> {
    fn new(partition: &'a PartitionHandle) -> Self {
        Self {
            partition,
            slot: None,
            place: None,
            fetched: Fetched::default(),
        }
    }

    fn finish(self) -> Fetched {
        let mut fetched = self.fetched;
        fetched.error = match fetched.acquired.is_empty() {
            true => self.slot.and_then(|slot| slot.failure()).or(fetched.error),
            false => None,
        };
        fetched
    }
}

impl Fetched {
    fn add(&mut self, acquired: Acquired) {
        let (first_offset, last_offset) = (acquired.offsets.start, acquired.offsets.end - 1);
        let delivery_count = acquired.deliveries;
        match self.acquired.last_mut() {
            Some(last)
                if last.last_offset + 1 == first_offset
                    && last.delivery_count == delivery_count =>
            {
                last.last_offset = last_offset;
            }
            _ => self.acquired.push(AcquiredRecords {
                first_offset,
                last_offset,
                delivery_count,
            }),
        }
    }
}
