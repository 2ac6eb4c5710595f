//! The latest time of each key, in constant memory. Keys evict each other and are not in snapshots,
//! so a time may be known only as an upper bound. It affects only loss reports, never results.

use std::ops::Range;

use streamgauge_aggregates::incomplete::Loss;
use streamgauge_physical_plan::tree::hash_bytes;

use super::operator::Reporter;

const PLACES: usize = 1 << 13;

#[derive(Debug, Default)]
pub(super) struct RecentTimes {
    /// A hash table with one key per slot. Empty until the first time is recorded.
    places: Vec<Place>,
    of_all: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Place {
    hash: u64,
    latest: Latest,
}

/// The latest time of a key. Both fields are `i64::MIN` if it has had none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latest {
    pub known: i64,
    /// The key may have had any time up to this one.
    pub possible: i64,
}

impl Default for Latest {
    fn default() -> Latest {
        Latest {
            known: i64::MIN,
            possible: i64::MIN,
        }
    }
}

impl RecentTimes {
    /// Notes that any key may have had a time up to this one, as before a restart.
    pub fn note_all(&mut self, time: i64) {
        self.of_all = self.of_all.max(Some(time));
    }

    #[inline]
    pub fn note(&mut self, key: &[u8], time: i64) {
        if self.places.is_empty() {
            self.places = vec![Place::default(); PLACES];
        }
        let hash = hash_bytes(key);
        let place = &mut self.places[hash as usize % PLACES];
        if std::mem::replace(&mut place.hash, hash) != hash {
            place.latest = place.latest.of_other_key();
        }
        place.latest.known = place.latest.known.max(time);
    }

    pub fn latest(&self, key: &[u8]) -> Latest {
        let hash = hash_bytes(key);
        let mut latest = match self.places.get(hash as usize % PLACES) {
            Some(place) if place.hash == hash => place.latest,
            other => other.map(|it| it.latest.of_other_key()).unwrap_or_default(),
        };
        latest.possible = latest.possible.max(self.of_all.unwrap_or(i64::MIN));
        latest
    }
}

impl Latest {
    fn of_other_key(self) -> Latest {
        Latest {
            possible: self.possible.max(self.known),
            ..Latest::default()
        }
    }
}

/// Marks the results in `times` as wrong if `is_known`, and otherwise as possibly wrong.
pub(crate) fn mark(times: Range<i64>, is_known: bool, reporter: &mut dyn Reporter) {
    match is_known {
        true => reporter.mark(Loss::Late, times, 1),
        false => reporter.mark(Loss::Indirect, times, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_known_only_for_its_own_key_and_never_lost() {
        let mut times = RecentTimes::default();
        let keys = || (0..3 * PLACES as i64).map(|it| (it.to_le_bytes(), it));
        keys().for_each(|(key, time)| times.note(&key, time));
        for (key, time) in keys() {
            let Latest { known, possible } = times.latest(&key);
            assert!(known == time || known == i64::MIN && possible >= time);
            assert_eq!(times.latest(&(-1 - time).to_le_bytes()).known, i64::MIN);
        }
    }
}
