//! Decides which writes are admitted as the free space shrinks. No I/O and no clock.
//!
//! ```text
//! 2 floors       retention runs every second, and the journal gives its space back
//! floor          leaders refuse records, or hand their partitions to brokers with space
//! floor / 3      followers stop copying records
//! floor / 4      compaction stops, and no replica is created
//! 0              the disk is full: small writes take their space from the reserve
//! -reserve / 2   coordinators stop; the rest is for the metadata, Raft and removals
//! ```
//!
//! These thresholds apply to the *available* space: the free space, less the bytes that are missing
//! from the reserve.

const MIB: i64 = 1 << 20;

/// The default floor is the disk's size divided by this, within the bounds below.
const DISK_PARTS: i64 = 16;
/// The smallest default floor: twice the default maximum batch size.
const FLOOR_BYTES_MIN: i64 = 2 * MIB;
/// The largest default floor. A large disk may be shared, and run normally with only a few hundred
/// megabytes free.
const FLOOR_BYTES_MAX: i64 = 96 * MIB;

const RESERVE_BYTES_MIN: i64 = MIB / 2;
/// After a restart, each log may need a new block for its leader's first entry.
const RESERVE_BYTES_PER_REPLICA: i64 = 4096;

/// How short of disk space a broker is. The numeric values are sent between brokers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    #[default]
    Enough = 0,
    /// The available space is below the floor.
    Low = 1,
    /// Half of the reserve is used.
    Exhausted = 2,
}

impl Level {
    pub fn of(number: u64) -> Self {
        match number {
            0 => Self::Enough,
            1 => Self::Low,
            _ => Self::Exhausted,
        }
    }
}

/// What a write is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A leader appends records of a producer, a job or a mirror.
    Records,
    /// A follower appends such records.
    Replication,
    Compaction,
    NewReplica,
    /// Offset commits, transaction markers and the like, which consumers need to make progress.
    Coordination,
}

/// A snapshot of a disk's space, from which admission is decided.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub floor_bytes: i64,
    /// The target size of the reserve.
    pub reserve_bytes: i64,
    pub available_bytes: i64,
    pub level: Level,
}

impl Budget {
    pub fn admits(&self, purpose: Purpose, bytes: i64) -> bool {
        let (floor, left) = (self.floor_bytes, self.available_bytes - bytes);
        match purpose {
            // The last batch may cross the floor, so that all producers are refused together.
            Purpose::Records => self.next_level() == Level::Enough && left >= floor / 2,
            // Followers have a lower limit than leaders, so that the last admitted batch can
            // commit.
            Purpose::Replication => left >= floor / 3,
            // Keep compaction's temporary copies above the floor, so that they never block
            // producers.
            Purpose::Compaction if self.level == Level::Enough => left >= floor,
            Purpose::Compaction | Purpose::NewReplica => left >= floor / 4,
            Purpose::Coordination => {
                left >= 0 || (self.next_level() < Level::Exhausted && self.is_small(bytes))
            }
        }
    }

    /// The level for the current available space. Returning to `Enough` takes a margin above the
    /// floor.
    pub fn next_level(&self) -> Level {
        let margin = match self.level {
            Level::Enough => 0,
            Level::Low | Level::Exhausted => self.floor_bytes / 8,
        };
        match self.available_bytes {
            bytes if bytes < -self.reserve_bytes / 2 => Level::Exhausted,
            bytes if bytes < self.floor_bytes + margin => Level::Low,
            _ => Level::Enough,
        }
    }

    /// Whether less than twice the floor is available.
    pub fn is_tight(&self) -> bool {
        self.available_bytes / 2 < self.floor_bytes
    }

    /// Whether an append of this size may take space from the reserve.
    pub fn is_small(&self, bytes: i64) -> bool {
        bytes <= self.reserve_bytes / 8
    }
}

pub(super) fn default_floor_bytes(disk_bytes: i64) -> i64 {
    let bytes = (disk_bytes / DISK_PARTS).clamp(FLOOR_BYTES_MIN, FLOOR_BYTES_MAX);
    bytes.min(disk_bytes / 4)
}

pub(super) fn reserve_bytes(floor_bytes: i64, replicas: i64) -> i64 {
    (RESERVE_BYTES_MIN + RESERVE_BYTES_PER_REPLICA * replicas).min(floor_bytes / 2)
}

/// Whether a reserve of `bytes` is too small even for a broker without replicas.
pub(super) fn lacks_reserve(floor_bytes: i64, bytes: i64) -> bool {
    bytes < reserve_bytes(floor_bytes, 0)
}

/// The largest segment size for this disk. Retention and compaction work on whole segments, so a
/// single one must not fill it.
pub(super) fn segment_bytes_max(disk_bytes: i64) -> u64 {
    (disk_bytes / DISK_PARTS).max(MIB).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_reserve_below_its_least_size_is_lacking() {
        assert!(lacks_reserve(2 * MIB, 0));
        assert!(lacks_reserve(2 * MIB, RESERVE_BYTES_MIN - 1));
        assert!(!lacks_reserve(2 * MIB, RESERVE_BYTES_MIN));
        // A low floor has a smaller reserve.
        assert!(!lacks_reserve(1_000, 500));
    }

    #[test]
    fn the_default_floor_suits_small_and_large_disks() {
        let floors = [16 * MIB, 64 * MIB, 8 << 40].map(default_floor_bytes);
        assert_eq!(floors, [2 * MIB, 4 * MIB, 96 * MIB]);
        let shared = Budget {
            floor_bytes: floors[2],
            reserve_bytes: reserve_bytes(floors[2], 100),
            available_bytes: 250_000_000,
            level: Level::Low,
        };
        assert!(shared.admits(Purpose::Records, MIB) && !shared.is_tight());
        assert!(shared.reserve_bytes < MIB);
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn writers_leave_room_for_those_that_matter_more(
            writes in prop::collection::vec((0..5_usize, 1..3_000_i64), 0..400),
        ) {
            use Purpose::*;
            let mut budget = Budget {
                floor_bytes: 8_000,
                reserve_bytes: 4_000,
                available_bytes: 30_000,
                level: Level::Enough,
            };
            for (purpose, bytes) in writes {
                let purpose = [Records, Replication, Compaction, NewReplica, Coordination][purpose];
                if !budget.admits(purpose, bytes) {
                    continue;
                }
                prop_assert!(purpose != Records || budget.admits(Replication, bytes));
                budget.available_bytes -= bytes;
                budget.level = budget.next_level();
                prop_assert!(purpose == Coordination || budget.admits(Coordination, 2_000));
                prop_assert!(budget.available_bytes > -budget.reserve_bytes * 3 / 4);
            }
        }
    }
}
