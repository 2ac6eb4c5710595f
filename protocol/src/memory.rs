//! The working memory budget: for decompressed batches, large responses of other brokers, HTTP
//! requests, queries and cached results.
//!
//! A process has one budget. It has no limit until a broker sets one, so commands never wait.
//!
//! - Reservations of over an eighth of the budget are large. Together they leave an eighth to the
//!   small ones, and they are granted in order. Small ones overtake them.
//! - Nobody waits while holding a reservation, so waiting cannot deadlock. A holder can only *try*
//!   to grow. If that fails, it releases all that it has, and begins again.
//! - Caches use what reservations leave, and evict when one is refused because of them.
//! - Reservations are estimates, and other parts of the process take memory too. So while the
//!   process is close to its real limit, they are granted one after the other.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// The broker setting with the size of the budget.
pub const SETTING: &str = "streamgauge.working.memory.max.bytes";
/// A buffer up to this size needs no reservation, if each thread or connection has only one.
pub const UNRESERVED_BYTES_MAX: usize = 1 << 20;
/// The minimum budget. A smaller one could not hold a query that decompresses a batch.
const LIMIT_BYTES_MIN: usize = 64 << 20;
/// [`check_allocatable`] skips its trial allocation for buffers up to this size.
const UNCHECKED_BYTES_MAX: usize = 24 << 20;
/// The process memory that must stay free for work that takes no reservation.
const HEADROOM_BYTES_MIN: usize = 64 << 20;
/// The smaller headroom required when a large reservation grows and others hold little memory.
const LAST_HEADROOM_BYTES: usize = 16 << 20;
/// The timeout of [`Wait::Bounded`], which also fails if `WAITING_MAX` requests are waiting.
const WAIT_TIME_MAX: Duration = Duration::from_secs(30);
const WAITING_MAX: usize = 32;

/// The budget of this process.
pub static BUDGET: Budget = Budget::new();

/// A memory limit in bytes, with a queue of the reservations that are waiting for memory.
#[derive(Debug)]
pub struct Budget(Mutex<Ledger>);

#[derive(Debug)]
struct Ledger {
    limit: usize,
    used: usize,
    used_by_large: usize,
    /// The bytes charged to caches. Not included in `used`.
    cached: usize,
    /// Set when caches should evict, such as when a reservation fails only because of them.
    wants_eviction: bool,
    headroom: fn() -> usize,
    next_ticket: u64,
    /// The requested bytes and the waker of each waiter, keyed by ticket (oldest first).
    waiting: BTreeMap<u64, (usize, Waker)>,
}

/// A snapshot of a budget's usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub limit_bytes: usize,
    pub used_bytes: usize,
    pub waiting: usize,
}

/// Whether a thread blocks while the budget is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Fail at once. For async tasks, and for callers that already hold a reservation.
    Never,
    /// Block for up to 30 s, unless too many are waiting. For a request on a blocking thread.
    Bounded,
    /// Block without a timeout. For background threads.
    Forever,
}

/// Why memory was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error("other work holds the memory of {SETTING} ({} MiB); retry later", .limit >> 20)]
    Busy { bytes: usize, limit: usize },
    #[error(
        "{} MiB of memory are needed, which is too much for {SETTING} ({} MiB); raise it",
        .bytes.div_ceil(1 << 20), .limit >> 20
    )]
    TooLarge { bytes: usize, limit: usize },
    #[error(
        "the process cannot allocate {} MiB, although {SETTING} allows it; raise its memory limit",
        .bytes.div_ceil(1 << 20)
    )]
    Exhausted { bytes: usize },
}

impl Shortage {
    /// True if a later attempt can succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Shortage::Busy { .. })
    }
}

/// Memory reserved from a budget. Dropping it releases the memory.
#[derive(Debug)]
pub struct Reservation {
    budget: &'static Budget,
    bytes: usize,
    is_large: bool,
}

/// Memory charged to a budget for one cache entry. Dropping it releases the memory.
#[derive(Debug)]
pub struct CacheCharge {
    budget: &'static Budget,
    bytes: usize,
}

impl Budget {
    const fn new() -> Budget {
        Budget(Mutex::new(Ledger {
            limit: usize::MAX,
            used: 0,
            used_by_large: 0,
            cached: 0,
            wants_eviction: false,
            headroom: || usize::MAX,
            next_ticket: 0,
            waiting: BTreeMap::new(),
        }))
    }

    /// Sets the limit, to at least `LIMIT_BYTES_MIN`. A broker calls this at startup.
    pub fn set_limit(&self, bytes: usize) {
        self.lock().limit = bytes.max(LIMIT_BYTES_MIN);
    }

    /// Sets the function that measures how much more memory the process can allocate. Reservations
    /// call it only while over an eighth of the budget is in use.
    pub fn set_headroom(&self, headroom: fn() -> usize) {
        self.lock().headroom = headroom;
    }

    /// The limit in bytes, or `usize::MAX` if none is set.
    pub fn limit(&self) -> usize {
        self.lock().limit
    }

    /// The smaller of the limit and the process's free memory above `HEADROOM_BYTES_MIN`.
    pub fn effective_limit(&self) -> usize {
        let headroom = self.lock().headroom;
        let spare_bytes = headroom().saturating_sub(HEADROOM_BYTES_MIN);
        self.limit().min(spare_bytes)
    }

    /// The maximum size of a single reservation.
    pub fn reservation_bytes_max(&self) -> usize {
        self.lock().large_bytes_max()
    }

    pub fn usage(&self) -> Usage {
        let ledger = self.lock();
        Usage {
            limit_bytes: ledger.limit,
            used_bytes: ledger.used,
            waiting: ledger.waiting.len(),
        }
    }

    /// An empty reservation.
    pub fn nothing(&'static self) -> Reservation {
        Reservation {
            budget: self,
            bytes: 0,
            is_large: false,
        }
    }

    /// An empty charge for a cache entry. The cache must poll [`Budget::take_eviction_request`].
    pub fn cache_charge(&'static self) -> CacheCharge {
        CacheCharge {
            budget: self,
            bytes: 0,
        }
    }

    pub fn cached_bytes(&self) -> usize {
        self.lock().cached
    }

    /// Returns and clears the flag that requests caches to evict, because other work needs memory.
    pub fn take_eviction_request(&self) -> bool {
        let mut ledger = self.lock();
        let is_wanted = std::mem::take(&mut ledger.wants_eviction);
        if is_wanted {
            // Wake the waiters to retry. Any that still lack memory can set the flag again.
            ledger.wake();
        }
        is_wanted
    }

    pub fn try_reserve(&'static self, bytes: usize) -> Result<Reservation, Shortage> {
        let mut reservation = self.nothing();
        reservation.try_resize(bytes)?;
        Ok(reservation)
    }

    /// Like [`Budget::try_reserve`], but also runs [`check_allocatable`]. For a few large buffers.
    pub fn try_reserve_at_once(&'static self, bytes: usize) -> Result<Reservation, Shortage> {
        let reservation = self.try_reserve(bytes)?;
        check_allocatable(bytes).map(|()| reservation)
    }

    /// Waits for memory. The caller must hold no reservation. Fails only if `bytes` can never be
    /// granted.
    pub fn reserve(
        &'static self,
        bytes: usize,
    ) -> impl Future<Output = Result<Reservation, Shortage>> + Send {
        Reserving {
            budget: self,
            bytes,
            ticket: None,
        }
    }

    /// Like [`Budget::reserve`], for a thread that may block.
    pub fn reserve_blocking(
        &'static self,
        bytes: usize,
        wait: Wait,
    ) -> Result<Reservation, Shortage> {
        let busy = match self.try_reserve(bytes) {
            Err(busy) if busy.is_temporary() && wait != Wait::Never => busy,
            outcome => return outcome,
        };
        if wait == Wait::Bounded && self.usage().waiting >= WAITING_MAX {
            return Err(busy);
        }
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let (mut reserving, begun) = (pin!(self.reserve(bytes)), Instant::now());
        loop {
            let polled = reserving.as_mut().poll(&mut Context::from_waker(&waker));
            match (polled, WAIT_TIME_MAX.checked_sub(begun.elapsed())) {
                (Poll::Ready(outcome), _) => return outcome,
                (_, Some(left)) => thread::park_timeout(left),
                (_, None) if wait == Wait::Forever => thread::park(),
                (_, None) => return Err(busy),
            }
        }
    }

    /// The error for a caller that has given up waiting for `bytes`.
    pub fn busy(&self, bytes: usize) -> Shortage {
        let limit = self.limit();
        Shortage::Busy { bytes, limit }
    }

    /// The error for a caller whose share of the budget is less than `bytes`.
    pub fn too_large(&self, bytes: usize) -> Shortage {
        let limit = self.limit();
        Shortage::TooLarge { bytes, limit }
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ledger {
    fn large_bytes_max(&self) -> usize {
        self.limit - self.limit / 8
    }

    /// Sets the size of a reservation. Growth to a large size fails while a large reservation with
    /// an earlier ticket is waiting.
    fn resize(&mut self, own: &mut Reservation, bytes: usize, ticket: u64) -> Result<(), Shortage> {
        let (limit, small_max) = (self.limit, self.limit / 8);
        let (is_large, others) = (bytes > small_max, self.used - own.bytes);
        let large_others = self.used_by_large - if own.is_large { own.bytes } else { 0 };
        if bytes > own.bytes {
            if bytes > self.large_bytes_max() {
                return Err(Shortage::TooLarge { bytes, limit });
            }
            let mut earlier = self.waiting.range(..ticket);
            let must_wait = is_large
                && (large_others > self.large_bytes_max() - bytes
                    || earlier.any(|(_, (bytes, _))| *bytes > small_max));
            if must_wait || others + self.cached > limit - bytes {
                self.wants_eviction |= !must_wait && others <= limit - bytes;
                return Err(Shortage::Busy { bytes, limit });
            }
            let growth = bytes - own.bytes;
            if self.lacks_headroom(growth, others + self.cached)
                || own.is_large && (self.headroom)() < growth + LAST_HEADROOM_BYTES
            {
                return Err(Shortage::Busy { bytes, limit });
            }
        } else {
            self.wake();
        }
        self.used = others + bytes;
        self.used_by_large = large_others + if is_large { bytes } else { 0 };
        (own.bytes, own.is_large) = (bytes, is_large);
        Ok(())
    }

    /// Whether the process lacks real memory for `bytes` more. Always false unless `others` hold
    /// enough for their release to help, so that no caller waits for ever.
    fn lacks_headroom(&mut self, bytes: usize, others: usize) -> bool {
        let needed = bytes.saturating_add(HEADROOM_BYTES_MIN);
        let is_lacking = others > self.limit / 8 && (self.headroom)() < needed;
        self.wants_eviction |= is_lacking;
        is_lacking
    }

    fn wake(&self) {
        for (_, waker) in self.waiting.values() {
            waker.wake_by_ref();
        }
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows or shrinks the reservation without waiting. On error, its size is unchanged.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), Shortage> {
        if bytes == self.bytes {
            return Ok(());
        }
        let budget = self.budget;
        budget.lock().resize(self, bytes, u64::MAX)
    }

    /// Like [`Reservation::try_resize`], but never shrinks.
    pub fn try_grow_to(&mut self, bytes: usize) -> Result<(), Shortage> {
        self.try_resize(bytes.max(self.bytes))
    }

    pub fn shrink_to(&mut self, bytes: usize) {
        // Only growth can fail.
        let _ = self.try_resize(bytes.min(self.bytes));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl CacheCharge {
    /// Sets the cache entry's size, even on error. After an error, the entry must not grow further.
    pub fn set(&mut self, bytes: usize) -> Result<(), Shortage> {
        let mut ledger = self.budget.lock();
        let before = std::mem::replace(&mut self.bytes, bytes);
        ledger.cached = ledger.cached - before + bytes;
        if bytes < before {
            ledger.wake();
        }
        let limit = ledger.limit;
        ledger.wants_eviction |= ledger.cached > limit / 4 * 3;
        let all = ledger.used + ledger.cached;
        match bytes > before && (all > limit || ledger.lacks_headroom(0, all - bytes)) {
            true => Err(Shortage::Busy { bytes, limit }),
            false => Ok(()),
        }
    }
}

impl Drop for CacheCharge {
    fn drop(&mut self) {
        // Only growth can fail.
        let _ = self.set(0);
    }
}

/// Checks that a large buffer can be allocated, since a failed allocation would abort. Even a
/// reserved buffer can fail, as `ulimit` also counts what the allocator keeps for small objects.
pub fn check_allocatable(bytes: usize) -> Result<(), Shortage> {
    if bytes <= UNCHECKED_BYTES_MAX {
        return Ok(());
    }
    let mut buffer = Vec::<u8>::new();
    let allocated = buffer.try_reserve_exact(bytes);
    std::hint::black_box(&buffer);
    allocated.map_err(|_| Shortage::Exhausted { bytes })
}

/// Ties `reservation` to `bytes`, so that it is released when their last slice is dropped.
pub fn attach(bytes: Bytes, reservation: impl Into<Arc<Reservation>>) -> Bytes {
    struct Owner {
        bytes: Bytes,
        _reservation: Arc<Reservation>,
    }
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Owner {
        bytes,
        _reservation: reservation.into(),
    })
}

struct Reserving {
    budget: &'static Budget,
    bytes: usize,
    ticket: Option<u64>,
}

impl Future for Reserving {
    type Output = Result<Reservation, Shortage>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (budget, bytes) = (self.budget, self.bytes);
        let mut reservation = budget.nothing();
        let mut ledger = budget.lock();
        let ticket = self.ticket.unwrap_or(ledger.next_ticket);
        let outcome = ledger.resize(&mut reservation, bytes, ticket);
        if outcome.is_err_and(|it| it.is_temporary()) {
            ledger.next_ticket += 1;
            let waker = context.waker().clone();
            ledger.waiting.insert(ticket, (bytes, waker));
            self.ticket = Some(ticket);
            return Poll::Pending;
        }
        drop(ledger);
        self.leave();
        Poll::Ready(outcome.map(|()| reservation))
    }
}

impl Reserving {
    fn leave(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            let mut ledger = self.budget.lock();
            ledger.waiting.remove(&ticket);
            ledger.wake();
        }
    }
}

impl Drop for Reserving {
    fn drop(&mut self) {
        self.leave();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    fn budget() -> &'static Budget {
        let budget = Box::leak(Box::new(Budget::new()));
        budget.set_limit(80 * MIB);
        budget
    }

    fn granted(
        future: &mut (impl Future<Output = Result<Reservation, Shortage>> + Unpin),
    ) -> Option<Reservation> {
        match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => Some(outcome.unwrap()),
            Poll::Pending => None,
        }
    }

    #[test]
    fn large_reservations_wait_in_order_and_small_ones_overtake_them() {
        let budget = budget();
        let held = budget.try_reserve(50 * MIB).unwrap();
        let mut first = Box::pin(budget.reserve(70 * MIB));
        let mut second = Box::pin(budget.reserve(15 * MIB));
        assert!(granted(&mut first).is_none() && granted(&mut second).is_none());
        let _small = budget.try_reserve(10 * MIB).unwrap();
        drop(held);
        assert!(granted(&mut second).is_none());
        drop(granted(&mut first).unwrap());
        assert!(granted(&mut second).is_some());
        let refused = budget.try_reserve(71 * MIB).unwrap_err();
        assert!(!refused.is_temporary() && refused.to_string().contains(SETTING));
    }

    proptest! {
        #![proptest_config(test_scale::cases(16))]
        #[test]
        fn threads_stay_within_the_limit_and_all_get_their_turn(
            threads in prop::collection::vec(prop::collection::vec(1..=70usize, 20), 2..6),
        ) {
            let budget = budget();
            thread::scope(|scope| {
                for sizes in &threads {
                    scope.spawn(move || {
                        for size in sizes {
                            let held = budget.reserve_blocking(size * MIB, Wait::Forever);
                            let mut held = held.unwrap();
                            let _ = held.try_grow_to(2 * size * MIB);
                            thread::yield_now();
                            let used = budget.usage().used_bytes;
                            assert!((held.bytes()..=80 * MIB).contains(&used));
                        }
                    });
                }
            });
            prop_assert_eq!((budget.usage().used_bytes, budget.usage().waiting), (0, 0));
        }
    }

    #[test]
    fn a_cache_is_asked_to_evict_only_if_that_helps() {
        static OWN: Budget = Budget::new();
        OWN.set_limit(80 << 20);
        let (mut cache, held) = (OWN.cache_charge(), OWN.try_reserve(40 << 20).unwrap());
        cache.set(30 << 20).unwrap();
        assert!(OWN.try_reserve(60 << 20).is_err() && !OWN.take_eviction_request());
        assert!(OWN.try_reserve(20 << 20).is_err() && OWN.take_eviction_request());
        assert!(cache.set(41 << 20).is_err());
        drop((cache, held));
        assert!(OWN.try_reserve(70 << 20).is_ok());
    }

    #[test]
    fn close_to_the_real_limit_reservations_take_turns() {
        static OWN: Budget = Budget::new();
        OWN.set_limit(80 << 20);
        OWN.set_headroom(|| HEADROOM_BYTES_MIN + (1 << 20));
        let first = OWN.try_reserve(20 << 20).unwrap();
        assert!(OWN.try_reserve(1 << 20).is_ok());
        assert!(OWN.try_reserve(20 << 20).unwrap_err().is_temporary());
        drop(first);
        assert!(OWN.try_reserve(20 << 20).is_ok());
    }

    #[test]
    fn the_only_reservation_does_not_grow_past_the_real_limit() {
        static OWN: Budget = Budget::new();
        OWN.set_limit(80 << 20);
        OWN.set_headroom(|| LAST_HEADROOM_BYTES + (1 << 20));
        let mut only = OWN.try_reserve(20 << 20).unwrap();
        assert!(only.try_resize(22 << 20).unwrap_err().is_temporary());
        assert!(only.try_resize(21 << 20).is_ok());
    }
}
