//! Decides when a client sends its request too slowly and is disconnected.
//!
//! A request is checked once per interval, from its first byte on. A client is disconnected if it
//! sends almost nothing for three intervals in a row, however much it sent before. So clients on
//! slow links succeed, as with Kafka, but none can keep a request open by trickling bytes. Between
//! requests a client may be idle for `connections.max.idle.ms`.
//!
//! While others wait for memory, a request with a share of the budget has less time: one interval
//! if its client is slow, and two otherwise. Without this, untrusted clients could fill the memory
//! and then send slowly. The time that a request waits for memory does not count against its
//! client, but has a limit of its own.

use std::time::Duration;

use tokio::time::Instant;

/// Time between two checks of a request.
pub const INTERVAL: Duration = Duration::from_secs(10);
/// Bytes that must arrive between two checks while others wait for memory: 16 KiB a second.
const BYTES_MIN_WHEN_SHORT: u64 = 160 * 1024;
/// Bytes that must arrive between two checks at other times: 1 KiB a second.
const BYTES_MIN: u64 = 10 * 1024;
/// Intervals in a row with fewer bytes than [`BYTES_MIN`] after which a client is disconnected.
const SLOW_MAX: u32 = 3;
/// A request fails once this many checks have found it waiting for memory. Clients time out after
/// about the same time.
const WAITS_MAX: u32 = 3;

/// Tracks whether one request arrives fast enough.
#[derive(Debug)]
pub struct Pace {
    next_check: Instant,
    /// Bytes that the connection had received at the last check.
    bytes: u64,
    /// Whether the connection has stopped reading for lack of memory.
    is_waiting: bool,
    /// The number of checks that found the request waiting for memory.
    waits: u32,
    /// Intervals in a row with fewer bytes than [`BYTES_MIN`].
    slow: u32,
    /// Whether other requests were waiting for memory at the last check.
    was_in_the_way: bool,
}

/// The state of the memory budget at a check. Both flags are false for a request without a share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The request waits for more memory.
    pub is_wanted: bool,
    /// Another request waits for memory from the budget in which this one has a share.
    pub is_short: bool,
}

/// The reason for disconnecting a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("the client sends too slowly")]
    Slow,
    #[error("the client does not finish a request for whose memory others wait")]
    InTheWay,
    #[error("there was no memory for the request in time")]
    NoMemory,
}

impl Pace {
    /// Starts the checks of a request. `bytes` counts all that the connection has received so far.
    pub fn begin(now: Instant, bytes: u64) -> Self {
        Self {
            next_check: now + INTERVAL,
            bytes,
            is_waiting: false,
            waits: 0,
            slow: 0,
            was_in_the_way: false,
        }
    }

    pub fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Records that the connection has stopped reading until it gets memory.
    pub fn waits_for_memory(&mut self) {
        self.is_waiting = true;
    }

    /// Records that the connection is reading. If it was waiting for memory, the interval restarts.
    pub fn reads(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_waiting) {
            self.next_check = now + INTERVAL;
        }
    }

    /// Checks the progress of an incomplete request. An error means that the client must be
    /// disconnected.
    pub fn check(&mut self, now: Instant, bytes: u64, memory: Memory) -> Result<(), Fault> {
        // Skip a check that is a whole interval late: the broker stalled, not the client.
        let is_late = now.saturating_duration_since(self.next_check) >= INTERVAL;
        let arrived = bytes.saturating_sub(self.bytes);
        self.next_check = now + INTERVAL;
        self.bytes = bytes;
        if is_late {
            return Ok(());
        }
        if memory.is_wanted {
            self.waits += 1;
            return match self.waits < WAITS_MAX {
                true => Ok(()),
                false => Err(Fault::NoMemory),
            };
        }
        let was_in_the_way = std::mem::replace(&mut self.was_in_the_way, memory.is_short);
        if memory.is_short && (arrived < BYTES_MIN_WHEN_SHORT || was_in_the_way) {
            return Err(Fault::InTheWay);
        }
        self.slow = match arrived < BYTES_MIN {
            true => self.slow + 1,
            false => 0,
        };
        match self.slow < SLOW_MAX {
            true => Ok(()),
            false => Err(Fault::Slow),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLENTY: Memory = Memory {
        is_wanted: false,
        is_short: false,
    };
    const SHORT: Memory = Memory {
        is_wanted: false,
        is_short: true,
    };
    const WAITING: Memory = Memory {
        is_wanted: true,
        is_short: true,
    };
    const FAST: u64 = BYTES_MIN_WHEN_SHORT;

    /// Checks a request on time, once for each element: the bytes that came since the last check,
    /// and the state of the memory.
    fn checks(seen: &[(u64, Memory)]) -> Result<(), Fault> {
        let mut pace = Pace::begin(Instant::now(), 0);
        let mut total = 0;
        seen.iter().try_for_each(|(bytes, memory)| {
            total += bytes;
            pace.check(pace.next_check(), total, *memory)
        })
    }

    #[test]
    fn a_client_may_pause_but_must_go_on_sending_whatever_it_has_sent_before() {
        let pause = [(50 * FAST, PLENTY), (0, PLENTY), (1, PLENTY)];
        assert_eq!(checks(&pause), Ok(()));
        let goes_on = [&pause[..], &[(BYTES_MIN, PLENTY)], &pause[1..]].concat();
        assert_eq!(checks(&goes_on), Ok(()));
        let stalls = [&pause[..], &[(BYTES_MIN - 1, PLENTY)]].concat();
        assert_eq!(checks(&stalls), Err(Fault::Slow));
    }

    /// 1 MB at 10 KB/s, which Kafka accepts if the client waits for so long.
    #[test]
    fn a_client_on_a_bad_link_gets_through_unless_others_need_the_memory() {
        let slowly = [(100_000, PLENTY); 10];
        assert_eq!(checks(&slowly), Ok(()));
        let in_the_way = [&slowly[..], &[(100_000, SHORT)]].concat();
        assert_eq!(checks(&in_the_way), Err(Fault::InTheWay));
    }

    #[test]
    fn memory_that_others_wait_for_is_held_for_one_interval_or_two_at_a_good_pace() {
        assert_eq!(checks(&[(FAST - 1, SHORT)]), Err(Fault::InTheWay));
        assert_eq!(checks(&[(FAST, SHORT)]), Ok(()));
        let twice = [(FAST, SHORT), (FAST, SHORT)];
        assert_eq!(checks(&twice), Err(Fault::InTheWay));
        let served_in_between = [(FAST, SHORT), (FAST, PLENTY), (FAST, SHORT)];
        assert_eq!(checks(&served_in_between), Ok(()));
    }

    #[test]
    fn a_request_that_waits_for_memory_is_not_in_the_way_and_does_not_wait_for_ever() {
        assert_eq!(checks(&[(0, WAITING); 2]), Ok(()));
        assert_eq!(checks(&[(0, WAITING); 3]), Err(Fault::NoMemory));
    }

    #[test]
    fn a_client_has_a_whole_interval_after_its_request_has_waited() {
        let begin = Instant::now();
        let mut pace = Pace::begin(begin, 0);
        pace.waits_for_memory();
        let granted = begin + INTERVAL / 2;
        pace.reads(granted);
        assert_eq!(pace.next_check(), granted + INTERVAL);
        pace.reads(granted + INTERVAL / 2);
        assert_eq!(pace.next_check(), granted + INTERVAL);
    }

    #[test]
    fn a_broker_that_stood_still_blames_nobody() {
        let mut pace = Pace::begin(Instant::now(), 0);
        let late = pace.next_check() + INTERVAL;
        assert_eq!(pace.check(late, 0, SHORT), Ok(()));
        let next = pace.check(pace.next_check(), 0, SHORT);
        assert_eq!(next, Err(Fault::InTheWay));
    }
}
