//! Counters and gauges that many threads may update.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Like [`Self::add`], but cheaper. Only one thread at a time may call this, or counts are
    /// lost.
    pub fn add_alone(&self, count: u64) {
        let before = self.0.load(Ordering::Relaxed);
        self.0.store(before + count, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A number that grows and shrinks.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Increments the gauge, and returns a guard that decrements it when dropped.
    pub fn count(self: &Arc<Self>) -> Counted {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(Arc::clone(self))
    }
}

/// See [`Gauge::count`].
#[derive(Debug)]
pub struct Counted(Arc<Gauge>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Aligns a value to its own cache lines. A line has 64 bytes, and processors fetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct OwnLine<T>(pub T);

/// One value per thread, to avoid contention on cache lines. With more threads than stripes, some
/// threads share a value.
#[derive(Debug)]
pub struct Striped<T>(Box<[OwnLine<T>]>);

const STRIPES_MAX: usize = 16;

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let stripes = threads.next_power_of_two().min(STRIPES_MAX);
        Self((0..stripes).map(|_| OwnLine::default()).collect())
    }
}

impl<T> Striped<T> {
    /// The value of the calling thread.
    pub fn own(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static NUMBER: usize = THREADS.fetch_add(1, Ordering::Relaxed);
        }
        let number = NUMBER.with(|number| *number);
        // There is at least one stripe, and their number is a power of two.
        &self.0[number & (self.0.len() - 1)].0
    }

    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|line| &line.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_many_threads_count_is_lost() {
        let counts = Striped::<Counter>::default();
        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| (0..1_000).for_each(|_| counts.own().add(1)));
            }
        });
        assert_eq!(counts.all().map(Counter::get).sum::<u64>(), 20_000);
    }

    #[test]
    fn a_gauge_counts_what_is_there() {
        let gauge = Arc::new(Gauge::default());
        let held = [gauge.count(), gauge.count()];
        assert_eq!(gauge.get(), 2);
        drop(held);
        assert_eq!(gauge.get(), 0);
    }
}
