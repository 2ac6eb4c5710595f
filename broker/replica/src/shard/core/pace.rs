//! Flow control for catch-up replication: how much backlog may be in flight to another broker.
//!
//! A live write queues behind the in-flight backlog, both in the connection and on the other
//! broker's disk. So while producers write, the backlog is sent in small messages, one at a time.
//! That is still fast if the round trip is short. The window grows only as far as needed to outpace
//! the producers.
//!
//! Even one message at a time keeps a thread and the disk busy. So shards that send to the same
//! broker pause between messages, and together cause about the load of a single shard. Each still
//! sends at least one message per tick.

use crate::shard::backlogs::Share;

/// The number of parts in a full-size message. Windows are measured in parts, and the smallest is
/// one part. A smaller message counts as a whole part, since it costs the follower a sync.
const MESSAGE_PARTS: u64 = 8;

const WINDOW_PARTS_MAX: u64 = 4 * MESSAGE_PARTS;

const TICKS_PER_SECOND: u64 = 10;

/// The target catch-up rate is the minimum rate plus this multiple of the producers' rate.
const LEAD: u64 = 4;

/// A shard counts as having no producers after this many ticks without an append.
const QUIET_TICKS: u32 = 10;

/// The rate at which producers write to a shard.
#[derive(Default)]
pub(super) struct Load {
    bytes_in_tick: u64,
    /// A moving average of the bytes appended per tick.
    bytes_per_tick: u64,
    ticks_to_quiet: u32,
}

impl Load {
    pub fn note_append(&mut self, bytes: usize) {
        self.bytes_in_tick += bytes as u64;
        self.ticks_to_quiet = QUIET_TICKS;
    }

    pub fn has_producers(&self) -> bool {
        self.ticks_to_quiet > 0
    }

    pub fn tick(&mut self) {
        self.bytes_per_tick =
            (3 * self.bytes_per_tick + std::mem::take(&mut self.bytes_in_tick)) / 4;
        self.ticks_to_quiet = self.ticks_to_quiet.saturating_sub(1);
    }
}

pub(super) struct Pace {
    part_bytes: u64,
    window_parts: u64,
    parts_in_tick: u64,
    /// The pause after a message, in round trips. Pauses apply only at the smallest window size.
    pause_factor: u64,
    rhythm: Rhythm,
}

#[derive(Clone, Copy)]
enum Rhythm {
    Free,
    Sending { since_ms: i64 },
    Pausing { until_ms: i64 },
}

impl Pace {
    pub fn new(message_bytes_max: u64) -> Pace {
        Pace {
            part_bytes: message_bytes_max.div_ceil(MESSAGE_PARTS).max(1),
            window_parts: 1,
            parts_in_tick: 0,
            pause_factor: 0,
            rhythm: Rhythm::Free,
        }
    }

    /// The size limit of the next message; `None` if the window is full. `reading` is the number of
    /// messages being read, and `sent` yields the sizes of the unacknowledged ones.
    pub fn room(&self, reading: u64, sent: impl Iterator<Item = u64>) -> Option<u64> {
        let message = self.window_parts.min(MESSAGE_PARTS);
        let sent: u64 = sent.map(|bytes| self.parts(bytes)).sum();
        (sent + (reading + 1) * message <= self.window_parts).then_some(message * self.part_bytes)
    }

    /// Whether the read of the next message may start now. If not, starts or continues a pause.
    pub fn may_begin(&mut self, now_ms: i64) -> bool {
        let from_ms = match self.rhythm {
            Rhythm::Free => now_ms,
            Rhythm::Sending { since_ms } => now_ms + (now_ms - since_ms) * self.pause_factor as i64,
            Rhythm::Pausing { until_ms } => until_ms,
        };
        self.rhythm = match from_ms <= now_ms {
            true => Rhythm::Sending { since_ms: now_ms },
            false => Rhythm::Pausing { until_ms: from_ms },
        };
        from_ms <= now_ms
    }

    pub fn pause_end_ms(&self) -> Option<i64> {
        match self.rhythm {
            Rhythm::Pausing { until_ms } => Some(until_ms),
            _ => None,
        }
    }

    pub fn note_sent(&mut self, bytes: u64) {
        self.parts_in_tick += self.parts(bytes);
        // Do not pause after a small message, which costs no more than a live write. After a
        // restart, thousands of partitions need one.
        if bytes < self.part_bytes / 4 {
            self.rhythm = Rhythm::Free;
        }
    }

    /// Opens the window fully and ends all pauses, as when producers are waiting for the catch-up.
    pub fn hurry(&mut self) {
        self.window_parts = WINDOW_PARTS_MAX;
        self.pause_factor = 0;
        self.rhythm = Rhythm::Free;
    }

    pub fn tick(&mut self, load: &Load, has_backlog: bool, share: Share) {
        let wanted = self.parts(share.rate_min / TICKS_PER_SECOND)
            + LEAD * load.bytes_per_tick / self.part_bytes;
        let sent = std::mem::take(&mut self.parts_in_tick);
        if !share.must_give_way {
            self.hurry();
        } else if has_backlog && sent < wanted {
            self.speed_up();
        } else if !has_backlog || sent > 2 * wanted {
            self.slow_down();
        }
        self.pause_factor = self.pause_factor.min(share.senders - 1);
        // No pause outlasts a tick, whatever happens to the clock.
        self.rhythm = Rhythm::Free;
    }

    fn speed_up(&mut self) {
        match self.pause_factor {
            0 => self.window_parts = (2 * self.window_parts).min(WINDOW_PARTS_MAX),
            _ => self.pause_factor /= 2,
        }
    }

    fn slow_down(&mut self) {
        match self.window_parts {
            1 => self.pause_factor = 2 * self.pause_factor + 1,
            _ => self.window_parts = self.window_parts.div_ceil(2),
        }
    }

    fn parts(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.part_bytes).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE_BYTES: u64 = 8_000;
    const PART_BYTES: u64 = MESSAGE_BYTES / MESSAGE_PARTS;

    const ALONE: Share = Share {
        senders: 1,
        rate_min: 10 * MESSAGE_BYTES,
        must_give_way: true,
    };

    /// Sends a backlog for ten ticks. Returns the bytes of each round trip in the last one.
    fn send(pace: &mut Pace, round_trip_ms: i64, produced_bytes: usize, share: Share) -> Vec<u64> {
        let (mut load, mut round_trips) = (Load::default(), Vec::new());
        for tick in 0..10 {
            round_trips.clear();
            let mut now_ms = 100 * tick;
            while now_ms < 100 * (tick + 1) {
                let mut sent = Vec::new();
                while let Some(bytes) = pace.room(0, sent.iter().copied())
                    && pace.may_begin(now_ms)
                {
                    pace.note_sent(bytes);
                    sent.push(bytes);
                }
                round_trips.extend(sent.into_iter().reduce(|sum, bytes| sum + bytes));
                now_ms = pace.pause_end_ms().unwrap_or(now_ms + round_trip_ms);
            }
            if produced_bytes > 0 {
                load.note_append(produced_bytes);
            }
            load.tick();
            let must_give_way = load.has_producers();
            pace.tick(
                &load,
                true,
                Share {
                    must_give_way,
                    ..share
                },
            );
        }
        round_trips
    }

    /// The window's size after ten ticks with so many round trips.
    fn window_after(pace: &mut Pace, round_trips: i64, produced_bytes: usize) -> u64 {
        send(pace, 100 / round_trips, produced_bytes, ALONE)[0]
    }

    #[test]
    fn shards_together_send_as_much_as_one_alone_unless_that_is_too_little() {
        let pace = &mut Pace::new(MESSAGE_BYTES);
        let mut messages = |senders, produced_bytes, parts_min: u64| {
            let rate_min = parts_min * PART_BYTES * TICKS_PER_SECOND;
            let sent = send(
                pace,
                1,
                produced_bytes,
                Share {
                    senders,
                    rate_min,
                    ..ALONE
                },
            );
            sent.iter().sum::<u64>() / PART_BYTES
        };
        assert_eq!(
            [1, 4, 2].map(|shards| messages(shards, 1, 1)),
            [100, 25, 50]
        );
        assert_eq!(messages(4, 1, 1), 25);
        // An operator asks for more, or producers write more.
        assert_eq!([40, 300].map(|least| messages(4, 1, least)), [50, 400]);
        assert_eq!(messages(4, 20_000, 1), 100);
        // Nobody writes.
        assert_eq!(messages(4, 0, 1), 100 * WINDOW_PARTS_MAX);
    }

    const ONE_OF_FOUR: Share = Share {
        senders: 4,
        rate_min: 0,
        ..ALONE
    };

    /// Returns a pace that has begun a message of this size at 1,000 ms.
    fn sending(bytes: u64) -> Pace {
        let mut pace = Pace::new(MESSAGE_BYTES);
        send(&mut pace, 1, 1, ONE_OF_FOUR);
        assert!(pace.may_begin(1_000));
        pace.note_sent(bytes);
        pace
    }

    #[test]
    fn a_pause_ends_at_the_next_tick_and_when_producers_wait() {
        for is_urgent in [false, true] {
            let mut pace = sending(PART_BYTES);
            assert!(!pace.may_begin(1_002));
            assert_eq!(pace.pause_end_ms(), Some(1_008));
            match is_urgent {
                true => pace.hurry(),
                false => pace.tick(&Load::default(), true, ONE_OF_FOUR),
            }
            // The clock has been set back.
            assert!(pace.may_begin(0));
        }
    }

    #[test]
    fn no_pause_follows_a_small_message() {
        assert!(sending(PART_BYTES / 5).may_begin(1_002));
    }

    #[test]
    fn the_window_is_only_as_wide_as_it_must_be_while_producers_write() {
        let pace = &mut Pace::new(MESSAGE_BYTES);
        assert_eq!(window_after(pace, 100, 0), 4 * MESSAGE_BYTES);
        assert_eq!(window_after(pace, 100, 1), PART_BYTES);
        // The other broker is far away.
        assert_eq!(window_after(pace, 1, 1), MESSAGE_BYTES);
        // Producers write more than the narrowest window carries.
        assert_eq!(window_after(pace, 100, 150_000), MESSAGE_BYTES);
    }

    /// A wider window would make the round trips longer still, for live writes as well.
    #[test]
    fn a_busy_broker_that_needs_ten_milliseconds_for_a_message_is_not_pressed() {
        let pace = &mut Pace::new(MESSAGE_BYTES);
        assert_eq!(window_after(pace, 10, 1), PART_BYTES);
    }

    #[test]
    fn reads_and_small_messages_take_room() {
        let mut pace = Pace::new(MESSAGE_BYTES);
        assert_eq!(pace.room(0, [1].into_iter()), None);
        pace.hurry();
        assert_eq!(pace.room(3, [].into_iter()), Some(MESSAGE_BYTES));
        assert_eq!(pace.room(3, [1].into_iter()), None);
    }
}
