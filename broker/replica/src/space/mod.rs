//! Keeps a broker from filling its disk, and lets it free space if the disk fills up anyway.
//!
//! All shards share one [`Space`], which measures the free space once a tick. In between, it
//! subtracts the bytes that are written or *claimed* (admitted, but not yet written). So an append
//! needs no system call, and a burst cannot overshoot the floor, the minimum free space. `policy`
//! decides which writes are admitted, and `reserve` sets space aside for deletions.

mod disk;
mod policy;
mod reserve;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_config::DISK_FREE_BYTES_MIN;
use streamgauge_process::logging;
use streamgauge_storage::disk::Disk;

use policy::Budget;
pub(crate) use policy::{Level, Purpose};
use reserve::Reserve;

const MEASURE_INTERVAL_MS: u64 = 100;

/// The reserve grows by at most this much per tick, since writing it blocks a shard.
const GROWTH_BYTES_MAX: i64 = 1 << 20;

/// A refused write frees its own size from the reserve, plus 1/`RESERVE_PARTS` of the reserve for
/// file system blocks. Freeing all of it would hand it to the program that is filling the disk.
const RESERVE_PARTS: i64 = 64;

const REMEDY: &str = "delete topics or records, lower a topic's retention, or enlarge the disk";

/// A write was refused because `broker` has less free disk space than its floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk refused the write: broker {broker} is low on disk space (see \
     {DISK_FREE_BYTES_MIN}); {REMEDY}"
)]
pub struct LowDisk {
    pub broker: i32,
}

/// Returns the free bytes of a file system.
pub type Measure = Box<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// Tracks the free space of a broker's disk, and admits writes.
pub struct Space {
    disk: Arc<dyn Disk>,
    measure: Measure,
    is_essential: fn(&str) -> bool,
    disk_bytes: i64,
    floor_bytes: i64,
    /// The reserve file. Its lock is also held while the free space is measured.
    reserve: Mutex<Reserve>,
    /// The target size of the reserve. It never decreases.
    reserve_bytes: AtomicI64,
    replicas: AtomicI64,
    /// The available space at the last measurement, plus `written_bytes` at that time.
    allowance_bytes: AtomicI64,
    written_bytes: AtomicI64,
    claimed_bytes: AtomicI64,
    level: AtomicU64,
    measured_at_ms: AtomicI64,
}

impl Space {
    /// Starts tracking a data directory's disk, and allocates the reserve there. Without
    /// `floor_bytes`, the floor is derived from the disk's size. Topics for which `is_essential` is
    /// true may be written even below the floor.
    ///
    /// Returns `None` if the floor is 0, or if the file system does not report its size.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        disk_bytes: u64,
        floor_bytes: Option<u64>,
        measure: Measure,
        is_essential: fn(&str) -> bool,
    ) -> Option<Arc<Self>> {
        let disk_bytes = signed(disk_bytes);
        let floor_bytes = floor_bytes.map_or(policy::default_floor_bytes(disk_bytes), signed);
        if floor_bytes == 0 || disk_bytes == 0 {
            return None;
        }
        let reserve = Reserve::open(Arc::clone(&disk), directory);
        let space = Self {
            disk,
            measure,
            is_essential,
            disk_bytes,
            floor_bytes,
            reserve_bytes: reserve.bytes().min(floor_bytes / 2).into(),
            reserve: Mutex::new(reserve),
            replicas: AtomicI64::default(),
            allowance_bytes: disk_bytes.into(),
            written_bytes: AtomicI64::default(),
            claimed_bytes: AtomicI64::default(),
            level: AtomicU64::default(),
            measured_at_ms: AtomicI64::default(),
        };
        space.update();
        let reserve_bytes = space.reserve().bytes();
        if space.is_low() && policy::lacks_reserve(floor_bytes, reserve_bytes) {
            logging::error!(
                reserve_bytes,
                "the disk is too full for the broker's reserve, so deletions and retention may \
                 fail too; enlarge the disk, or remove other programs' files"
            );
        }
        Some(Arc::new(space))
    }

    /// The `Disk` wrapper through which the broker must write, so that its writes are counted.
    pub fn disk(self: &Arc<Self>) -> Arc<dyn Disk> {
        Arc::new(disk::GuardedDisk(Arc::clone(self)))
    }

    pub fn floor_bytes(&self) -> u64 {
        self.floor_bytes.unsigned_abs()
    }

    /// The size of the file system.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.unsigned_abs()
    }

    /// The number of bytes that can be written before the free space reaches the floor.
    pub fn room_bytes(&self) -> u64 {
        u64::try_from(self.budget().available_bytes - self.floor_bytes).unwrap_or(0)
    }

    /// Whether the disk is below its floor, so that producers are refused.
    pub fn is_low(&self) -> bool {
        self.level() > Level::Enough
    }

    pub(crate) fn level(&self) -> Level {
        Level::of(self.level.load(Ordering::Relaxed))
    }

    pub(crate) fn is_tight(&self) -> bool {
        self.budget().is_tight()
    }

    pub(crate) fn is_essential(&self, topic: &str) -> bool {
        (self.is_essential)(topic)
    }

    pub(crate) fn segment_bytes_max(&self) -> u64 {
        policy::segment_bytes_max(self.disk_bytes)
    }

    /// Adjusts the number of open replicas, which determines the size of the reserve.
    pub(crate) fn count_replicas(&self, change: i64) {
        self.replicas.fetch_add(change, Ordering::Relaxed);
    }

    /// Claims space for a write, if the policy admits it. [`Self::release`] must follow.
    pub(crate) fn claim(&self, purpose: Purpose, bytes: i64) -> bool {
        // Before refusing, measure and retry: the estimate counts overwrites and misses deletions.
        self.try_claim(purpose, bytes)
            || (!self.is_low() && {
                self.update();
                self.try_claim(purpose, bytes)
            })
    }

    fn try_claim(&self, purpose: Purpose, bytes: i64) -> bool {
        let claim = |claimed: i64| {
            let admits = self.budget_after(claimed).admits(purpose, bytes);
            admits.then_some(claimed + bytes)
        };
        let claimed = &self.claimed_bytes;
        claimed
            .try_update(Ordering::Relaxed, Ordering::Relaxed, claim)
            .is_ok()
    }

    /// Releases a claim whose bytes have been written, or never will be.
    pub(crate) fn release(&self, bytes: i64) {
        self.claimed_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether a write that follows at once is admitted. Unlike [`Self::claim`], it holds no space.
    pub(crate) fn admits(&self, purpose: Purpose, bytes: i64) -> bool {
        let admits = self.claim(purpose, bytes);
        if admits {
            self.release(bytes);
        }
        admits
    }

    fn budget(&self) -> Budget {
        self.budget_after(self.claimed_bytes.load(Ordering::Relaxed))
    }

    fn budget_after(&self, claimed_bytes: i64) -> Budget {
        let written_bytes = self.written_bytes.load(Ordering::Relaxed);
        let allowance_bytes = self.allowance_bytes.load(Ordering::Relaxed);
        Budget {
            floor_bytes: self.floor_bytes,
            reserve_bytes: self.reserve_bytes.load(Ordering::Relaxed),
            available_bytes: allowance_bytes - written_bytes - claimed_bytes,
            level: self.level(),
        }
    }

    /// Measures the space, unless another shard has just done so.
    pub(crate) fn tick(&self, now_ms: i64) {
        let due =
            |last_ms: i64| (now_ms.abs_diff(last_ms) >= MEASURE_INTERVAL_MS).then_some(now_ms);
        let measured_at = &self.measured_at_ms;
        let is_due = measured_at.try_update(Ordering::Relaxed, Ordering::Relaxed, due);
        if is_due.is_ok() {
            self.update();
        }
    }

    /// Measures the space, refills the reserve and sets the level.
    pub(crate) fn update(&self) {
        let mut reserve = self.reserve();
        let written_bytes = self.written_bytes.load(Ordering::Relaxed);
        let Ok(mut free_bytes) = (self.measure)().map(signed) else {
            // Keep the estimate. If the disk is faulty, the writes will report it.
            return;
        };
        let wanted = policy::reserve_bytes(self.floor_bytes, self.replicas.load(Ordering::Relaxed));
        let whole_bytes = wanted.max(self.reserve_bytes.fetch_max(wanted, Ordering::Relaxed));
        // Leave some space free, or the next small write would have to shrink the reserve again.
        let growth = (whole_bytes - reserve.bytes()).min(free_bytes - whole_bytes / 4);
        let growth = growth.min(GROWTH_BYTES_MAX);
        if growth > 0 {
            match reserve.grow(growth) {
                Ok(()) => free_bytes -= growth,
                // Treat the disk as full, since an exceeded quota does not show in the free space.
                Err(error) if is_full(&error) => free_bytes = 0,
                Err(error) => logging::debug!(%error, "the disk's reserve could not be written"),
            }
        }
        let available_bytes = free_bytes - (whole_bytes - reserve.bytes()).max(0);
        self.allowance_bytes
            .store(available_bytes + written_bytes, Ordering::Relaxed);
        let (was_low, floor_bytes) = (self.is_low(), self.floor_bytes);
        let level = self.budget().next_level();
        self.level.store(level as u64, Ordering::Relaxed);
        match (was_low, self.is_low()) {
            (false, true) => logging::error!(
                free_bytes,
                floor_bytes,
                "the disk is low on space, so this broker refuses producers; {REMEDY}"
            ),
            (true, false) => logging::info!(
                free_bytes,
                floor_bytes,
                "the disk has space again, so this broker accepts producers"
            ),
            _ => {}
        }
    }

    /// Runs an operation, and retries it with space from the reserve if the disk is full. `bytes`
    /// is the size of its write, or `None` if it must not use the reserve.
    fn with_reserve<T>(
        &self,
        bytes: Option<i64>,
        operation: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut result = operation();
        if !result.as_ref().is_err_and(is_full) {
            return result;
        }
        if let Some(bytes) = bytes {
            let mut reserve = self.reserve();
            let step = bytes + self.budget().reserve_bytes / RESERVE_PARTS + 1;
            while result.as_ref().is_err_and(is_full) && reserve.shrink(step) {
                result = operation();
            }
        }
        self.update();
        result
    }

    fn reserve(&self) -> MutexGuard<'_, Reserve> {
        self.reserve.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Converts a size to `i64`, capped at 2^60 so that sums of sizes cannot overflow.
pub(crate) fn signed(bytes: u64) -> i64 {
    bytes.min(1 << 60).cast_signed()
}
