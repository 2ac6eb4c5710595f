//! Decides how much of a backlog may be under way to another broker.
//!
//! A live write waits behind all of it: in the connection, and on the other broker's disk. So while
//! producers write, the backlog goes in small messages, one at a time. That is still fast where the
//! round trip is short. The window widens only as far as it must to gain on the producers.

/// A full message has so many parts. A part is the narrowest window. A smaller message counts as a
/// part too, since it costs the follower a sync.
const MESSAGE_PARTS: u64 = 8;

const WINDOW_PARTS_MAX: u64 = 4 * MESSAGE_PARTS;

/// The least progress in a tick, which is 10 MB a second. Each shard of each leader asks for this
/// much. If the sum is more than the other broker can take, all windows open and live writes wait.
const PARTS_PER_TICK_MIN: u64 = 8;

/// Beyond that, the backlog is to move so many times faster than producers write.
const LEAD: u64 = 4;

/// Producers count as gone after so many ticks without an append.
const QUIET_TICKS: u32 = 10;

/// The rate at which producers write to a shard.
#[derive(Default)]
pub(super) struct Load {
    bytes_in_tick: u64,
    /// The average of the last few ticks.
    bytes_per_tick: u64,
    ticks_to_quiet: u32,
}

impl Load {
    pub fn note_append(&mut self, bytes: usize) {
        self.bytes_in_tick += bytes as u64;
        self.ticks_to_quiet = QUIET_TICKS;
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
}

impl Pace {
    pub fn new(message_bytes_max: u64) -> Pace {
        Pace {
            part_bytes: message_bytes_max.div_ceil(MESSAGE_PARTS).max(1),
            window_parts: 1,
            parts_in_tick: 0,
        }
    }

    /// The size of the next message, if it fits beside those that are being read and those of these
    /// sizes.
    pub fn room(&self, reading: u64, sent: impl Iterator<Item = u64>) -> Option<u64> {
        let message = self.window_parts.min(MESSAGE_PARTS);
        let sent: u64 = sent.map(|bytes| self.parts(bytes)).sum();
        (sent + (reading + 1) * message <= self.window_parts).then_some(message * self.part_bytes)
    }

    pub fn note_sent(&mut self, bytes: u64) {
        self.parts_in_tick += self.parts(bytes);
    }

    /// Opens the window, because producers wait for the backlog itself.
    pub fn hurry(&mut self) {
        self.window_parts = WINDOW_PARTS_MAX;
    }

    pub fn tick(&mut self, load: &Load, has_backlog: bool) {
        let wanted = PARTS_PER_TICK_MIN + LEAD * load.bytes_per_tick / self.part_bytes;
        let sent = std::mem::take(&mut self.parts_in_tick);
        if load.ticks_to_quiet == 0 {
            self.hurry();
        } else if has_backlog && sent < wanted {
            self.window_parts = (2 * self.window_parts).min(WINDOW_PARTS_MAX);
        } else if !has_backlog || sent > 2 * wanted {
            self.window_parts = self.window_parts.div_ceil(2);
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

    /// Fills the window so many times in each of ten ticks, and returns the window's last size.
    fn window_after(pace: &mut Pace, round_trips: u64, produced_bytes: usize) -> u64 {
        let mut load = Load::default();
        let mut sent = Vec::new();
        for _ in 0..10 {
            for _ in 0..round_trips {
                sent.clear();
                while let Some(bytes) = pace.room(0, sent.iter().copied()) {
                    pace.note_sent(bytes);
                    sent.push(bytes);
                }
            }
            if produced_bytes > 0 {
                load.note_append(produced_bytes);
            }
            load.tick();
            pace.tick(&load, true);
        }
        sent.iter().sum()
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
