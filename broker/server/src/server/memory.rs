//! The memory budget for requests that are being received or handled, over all connections.
//!
//! Each large request has a share of the budget, which grows with the bytes that arrive, never with
//! the size that the client announces. The share is released when the request has been handled, or
//! for a produce request as soon as its batches are in the log. While the budget is exhausted,
//! connections stop reading and TCP applies backpressure. Small requests need no share: each
//! connection has a little memory of its own for them (see [`super::connection`]).
//!
//! Shares that grow in steps could deadlock, each holding what the others need. To prevent that,
//! one share at a time may exceed the budget: the oldest that would have to wait. It is granted all
//! that it requests, so its request always ends: either it is received and handled, or its client
//! is too slow and is disconnected (see [`super::pace`]). Its share is then released, and the next
//! one may exceed the budget. No request waits for other clients while it holds a share (see
//! [`crate::api::handle`]). So the budget is exceeded by at most one request, as in Kafka.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_process::meters::Gauge;
use tokio::sync::oneshot;

/// A limit on the memory of requests, shared by all connections.
#[derive(Clone)]
pub struct MemoryBudget {
    ledger: Arc<Mutex<Ledger>>,
}

struct Ledger {
    bytes_max: usize,
    bytes_taken: usize,
    /// Publishes `bytes_taken` as a metric.
    gauge: Arc<Gauge>,
    /// The id of the newest share. Older shares have lower ids.
    next_id: u64,
    /// The shares that wait for memory, by id. The oldest is served first, so that later requests
    /// do not overtake one that grows in several steps.
    waiting: BTreeMap<u64, Wanted>,
    /// The id of the one share that may exceed the budget.
    beyond: Option<u64>,
}

struct Wanted {
    bytes: usize,
    grant: oneshot::Sender<()>,
}

/// The memory reserved for one request. It is released on drop.
pub struct MemoryShare {
    budget: MemoryBudget,
    id: u64,
    bytes: usize,
    /// Bytes that the share waits for, and the signal that they have been granted.
    wanted: Option<(usize, oneshot::Receiver<()>)>,
}

impl MemoryBudget {
    /// Creates a budget of `bytes_max`. `gauge` reports the bytes in use.
    pub fn new(bytes_max: usize, gauge: Arc<Gauge>) -> Self {
        let ledger = Ledger {
            bytes_max,
            bytes_taken: 0,
            gauge,
            next_id: 0,
            waiting: BTreeMap::new(),
            beyond: None,
        };
        Self {
            ledger: Arc::new(Mutex::new(ledger)),
        }
    }

    /// Creates an empty share for a new request.
    pub fn share(&self) -> MemoryShare {
        let mut ledger = self.lock();
        ledger.next_id += 1;
        MemoryShare {
            budget: self.clone(),
            id: ledger.next_id,
            bytes: 0,
            wanted: None,
        }
    }

    /// Whether any request waits for memory, except for the one whose share is `own`.
    pub fn is_short_for_others(&self, own: Option<&MemoryShare>) -> bool {
        let own = own.map(|share| share.id);
        self.lock().waiting.keys().any(|id| Some(*id) != own)
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemoryShare {
    /// Grows the share to a total of `bytes` and returns true, or queues it and returns false. In
    /// that case, await [`Self::granted`] and call this again.
    pub fn reserve(&mut self, bytes: usize) -> bool {
        if let Some((more, granted)) = &mut self.wanted {
            if granted.try_recv().is_err() {
                return false;
            }
            self.bytes += *more;
            self.wanted = None;
        }
        let more = bytes.saturating_sub(self.bytes);
        if more == 0 {
            return true;
        }
        let mut ledger = self.budget.lock();
        if ledger.take(self.id, more) {
            self.bytes += more;
            return true;
        }
        let (grant, granted) = oneshot::channel();
        ledger
            .waiting
            .insert(self.id, Wanted { bytes: more, grant });
        self.wanted = Some((more, granted));
        false
    }

    /// Waits for the memory that [`Self::reserve`] requested. If the future is dropped, the share
    /// keeps its position in the queue.
    pub async fn granted(&mut self) {
        if let Some((more, granted)) = &mut self.wanted {
            // The ledger keeps the sender until it sends, so this cannot fail.
            let _ = granted.await;
            self.bytes += *more;
            self.wanted = None;
        }
    }

    /// Whether the share holds memory, including a grant that it has not received yet.
    pub fn holds_memory(&self) -> bool {
        let is_in_line = || self.budget.lock().waiting.contains_key(&self.id);
        self.bytes > 0 || self.is_waiting() && !is_in_line()
    }

    /// Whether the share is queued for more memory.
    pub fn is_waiting(&self) -> bool {
        self.wanted.is_some()
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        let mut ledger = self.budget.lock();
        if let Some((more, _)) = &self.wanted
            && ledger.waiting.remove(&self.id).is_none()
        {
            // The memory was granted, but not yet added to `self.bytes`. Release it too.
            self.bytes += *more;
        }
        ledger.give_back(self.id, self.bytes);
    }
}

impl Ledger {
    /// Reserves `bytes` for a share that is not queued. Returns false if it must wait.
    fn take(&mut self, id: u64, bytes: usize) -> bool {
        let is_oldest = self
            .waiting
            .first_key_value()
            .is_none_or(|(oldest, _)| id < *oldest);
        let may = self.beyond == Some(id) || is_oldest && self.admits(id, bytes);
        if may {
            self.bytes_taken = self.bytes_taken.saturating_add(bytes);
            self.show();
        }
        may
    }

    /// Whether the oldest share that requests memory may have it: true if the budget suffices, or
    /// if no other share exceeds the budget.
    fn admits(&mut self, id: u64, bytes: usize) -> bool {
        if self.bytes_taken.saturating_add(bytes) <= self.bytes_max {
            return true;
        }
        *self.beyond.get_or_insert(id) == id
    }

    fn give_back(&mut self, id: u64, bytes: usize) {
        self.bytes_taken = self.bytes_taken.saturating_sub(bytes);
        self.beyond.take_if(|beyond| *beyond == id);
        while let Some((oldest, bytes)) = self
            .waiting
            .first_key_value()
            .map(|(id, wanted)| (*id, wanted.bytes))
            && self.admits(oldest, bytes)
        {
            self.bytes_taken = self.bytes_taken.saturating_add(bytes);
            if let Some(wanted) = self.waiting.remove(&oldest) {
                // The receiver exists, because a dropped share first removes itself from the queue.
                let _ = wanted.grant.send(());
            }
        }
        self.show();
    }

    fn show(&self) {
        let taken = i64::try_from(self.bytes_taken);
        self.gauge.set(taken.unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn shares<const N: usize>(budget: &MemoryBudget) -> [MemoryShare; N] {
        std::array::from_fn(|_| budget.share())
    }

    #[test]
    fn a_request_larger_than_the_budget_is_served_alone() {
        let budget = MemoryBudget::new(100, Arc::default());
        let [mut large, mut small] = shares(&budget);
        assert!(large.reserve(1_000));
        assert!(!small.reserve(1));
        assert!(budget.is_short_for_others(None));
        drop(large);
        assert!(small.reserve(1));
        assert!(!budget.is_short_for_others(None));
    }

    #[test]
    fn shares_that_hold_a_part_of_what_they_need_do_not_wait_for_one_another() {
        let budget = MemoryBudget::new(100, Arc::default());
        let mut waiting: Vec<MemoryShare> = shares::<10>(&budget).into();
        assert!(waiting.iter_mut().all(|share| share.reserve(10)));
        while !waiting.is_empty() {
            let count = waiting.len();
            waiting.retain_mut(|share| !share.reserve(40));
            assert!(waiting.len() < count, "none goes on");
            assert!(budget.lock().bytes_taken <= 100 + 30);
        }
        assert_eq!(budget.lock().bytes_taken, 0);
    }

    #[test]
    fn the_oldest_request_is_not_overtaken() {
        let budget = MemoryBudget::new(100, Arc::default());
        let [mut full, mut beyond, mut old, mut young] = shares(&budget);
        assert!(full.reserve(100) && beyond.reserve(1));
        assert!(!young.reserve(50));
        assert!(!old.reserve(80));
        drop(full);
        assert!(old.reserve(80));
        assert!(!young.reserve(50));
        drop(old);
        assert!(young.granted().now_or_never().is_some());
        assert!(young.reserve(50));
    }

    #[test]
    fn a_request_that_waits_for_itself_alone_is_in_nobodys_way() {
        let budget = MemoryBudget::new(100, Arc::default());
        let [mut full, mut beyond, mut waits] = shares(&budget);
        assert!(full.reserve(100) && beyond.reserve(1));
        assert!(!waits.reserve(10) && !waits.holds_memory());
        assert!(!budget.is_short_for_others(Some(&waits)));
        assert!(budget.is_short_for_others(Some(&full)));
        drop(full);
        assert!(waits.holds_memory(), "before it has noticed");
    }

    #[test]
    fn a_share_that_goes_while_it_waits_leaves_nothing_behind() {
        let budget = MemoryBudget::new(100, Arc::default());
        let [mut full, mut beyond, mut waits, mut granted] = shares(&budget);
        assert!(full.reserve(100) && beyond.reserve(1));
        assert!(!waits.reserve(10) && !granted.reserve(10));
        drop(waits);
        drop(full);
        // Memory was granted to this share, which is dropped before it has noticed.
        drop((granted, beyond));
        assert_eq!(budget.lock().bytes_taken, 0);
        assert!(!budget.is_short_for_others(None));
    }
}
