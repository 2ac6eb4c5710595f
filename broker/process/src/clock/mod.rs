//! The clocks of the broker. Nothing else in the broker reads them.
//!
//! The broker's time is the system clock's, unless that has jumped away from the other brokers'
//! clocks. It then continues from before the jump, using the steady clock. [`agreement`] decides
//! this, and whether the time is reliable enough to delete data by age.

mod agreement;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use agreement::Agreement;
pub use agreement::{ClockError, Comparison};
use tokio::sync::Notify;

use crate::logging;

/// Drift of the system clock against the steady clock that triggers a new check for a jump.
const DRIFT_MS_MAX: u64 = 1_000;

static PROCESS: Clock = Clock::new();

thread_local! {
    static CURRENT: Cell<&'static Clock> = const { Cell::new(&PROCESS) };
}

/// Milliseconds since the Unix epoch, Kafka's time; 0 for a clock set before it.
pub fn now_ms() -> i64 {
    let clock = current();
    let (system_ms, steady_ms) = (system_ms(), clock.steady_ms());
    match (system_ms - steady_ms).abs_diff(clock.followed_ms.load(Acquire)) < DRIFT_MS_MAX {
        true => system_ms,
        false => clock.update(|_, _| {}),
    }
}

/// Monotonic time: starts at [`now_ms`] on the first call, and is unaffected by later changes of
/// the wall clock.
pub fn steady_ms() -> i64 {
    current().steady_ms()
}

/// The raw system clock in milliseconds since the epoch, which brokers compare with each other.
pub fn system_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// Whether anything may be deleted because of its age.
pub fn may_expire() -> bool {
    let clock = current();
    clock.steady_ms() >= clock.expires_from_ms.load(Acquire)
}

/// The time to use in expiry checks: `now_ms`, or 0 while nothing may expire.
pub fn expiry_ms(now_ms: i64) -> i64 {
    if may_expire() { now_ms } else { 0 }
}

/// The time from which a write's age is measured: `now_ms`, corrected for a slow clock, which would
/// later make the write look too old.
pub fn write_ms(now_ms: i64) -> i64 {
    now_ms.saturating_add(current().behind_ms.load(Acquire))
}

/// The number of times [`now_ms`] has jumped. Deadlines from before a jump are invalid.
pub fn jumps() -> u64 {
    current().jumps.load(Acquire)
}

/// The clock of this broker.
pub fn current() -> &'static Clock {
    CURRENT.get()
}

/// Gives this thread another clock. The simulator runs many brokers on one thread.
pub fn enter(clock: &'static Clock) {
    CURRENT.set(clock);
}

/// A broker's clock. The atomics mirror the [`Agreement`], so that reading the time takes no lock.
pub struct Clock {
    origin: OnceLock<(Instant, i64)>,
    agreement: Mutex<Agreement>,
    /// The system clock's lead over the steady clock; `i64::MAX` while it is not followed.
    followed_ms: AtomicI64,
    expires_from_ms: AtomicI64,
    behind_ms: AtomicI64,
    jumps: AtomicU64,
    /// Notified when the system clock jumps, whether or not that is followed.
    pub was_set: Notify,
}

impl Clock {
    #[expect(clippy::new_without_default, reason = "a static needs a const fn")]
    pub const fn new() -> Clock {
        Clock {
            origin: OnceLock::new(),
            agreement: Mutex::new(Agreement::new()),
            followed_ms: AtomicI64::new(0),
            expires_from_ms: AtomicI64::new(i64::MIN),
            behind_ms: AtomicI64::new(0),
            jumps: AtomicU64::new(0),
            was_set: Notify::const_new(),
        }
    }

    /// Sets the other brokers to compare clocks with. If there are any, expiry waits for a reading.
    pub fn compare_with(&self, others: &BTreeSet<i32>) {
        self.update(|agreement, steady_ms| agreement.compare_with(others, steady_ms));
    }

    pub fn stop_waiting(&self) {
        self.update(|agreement, _| agreement.stop_waiting());
    }

    /// Records another broker's current [`system_ms`].
    pub fn hear(&self, broker: i32, system_ms: i64) {
        self.update(|agreement, steady_ms| {
            agreement.hear(broker, system_ms.saturating_sub(steady_ms));
        });
    }

    pub fn comparison(&self, own_id: i32) -> Comparison {
        let agreement = self.agreement.lock();
        (agreement.unwrap_or_else(PoisonError::into_inner)).comparison(own_id)
    }

    fn steady_ms(&self) -> i64 {
        let (then, then_ms) = self.origin.get_or_init(|| (Instant::now(), system_ms()));
        let since_ms = i64::try_from(then.elapsed().as_millis()).unwrap_or(i64::MAX);
        then_ms.saturating_add(since_ms)
    }

    /// Applies `change`, rechecks the system clock and updates the atomics. Returns the broker's
    /// time.
    fn update(&self, change: impl FnOnce(&mut Agreement, i64)) -> i64 {
        let mut agreement = self
            .agreement
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (system_ms, steady_ms) = (system_ms(), self.steady_ms());
        change(&mut agreement, steady_ms);
        let set_ms = agreement.observe(system_ms - steady_ms, steady_ms);
        let (lead_ms, is_followed) = (agreement.lead_ms, agreement.is_followed());
        self.expires_from_ms
            .store(agreement.expires_from_ms(), Release);
        self.behind_ms.store(agreement.behind_ms(), Release);
        self.jumps.store(agreement.jumps, Release);
        self.followed_ms
            .store(if is_followed { lead_ms } else { i64::MAX }, Release);
        // Release the lock first, since logging may read the clock.
        drop(agreement);
        if let Some(by_ms) = set_ms {
            logging::warn!(by_ms, is_followed, "the system clock has jumped");
            self.was_set.notify_waiters();
        }
        steady_ms + lead_ms
    }
}
