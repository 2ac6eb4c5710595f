//! Rate-limits the log warnings about records that reach no result. The first is logged at once,
//! and later ones at most once a minute, each covering everything since the previous one.

use std::collections::BTreeMap;
use std::fmt::Write;

const INTERVAL_MS: u64 = 60_000;

use streamgauge_physical_plan::events::split_source;

/// The records that have not been logged yet.
#[derive(Debug, Default)]
pub struct Reminder {
    pending: BTreeMap<String, Pending>,
    reminded_at_ms: Option<i64>,
}

#[derive(Debug, Default)]
struct Pending {
    count: u64,
    /// Source partition and offset of the latest record.
    latest: (i32, i64),
}

/// The contents of one log warning.
#[derive(Debug, PartialEq, Eq)]
pub struct Reminding {
    pub count: u64,
    /// Each reason with its count and the latest example.
    pub reasons: String,
}

impl Reminder {
    /// Notes `count` more records. `latest` is the source partition and the offset of the last one.
    pub fn note(&mut self, reason: &str, count: u64, latest: (i32, i64)) {
        if !self.pending.contains_key(reason) {
            self.pending.insert(reason.to_owned(), Pending::default());
        }
        if let Some(pending) = self.pending.get_mut(reason) {
            pending.count += count;
            pending.latest = latest;
        }
    }

    /// Takes the pending warning; `None` if there is none, or if the last one was too recent.
    pub fn due(&mut self, now_ms: i64) -> Option<Reminding> {
        // Use the absolute difference, so that setting the clock back cannot suppress warnings for
        // long.
        let is_early = |last: i64| now_ms.abs_diff(last) < INTERVAL_MS;
        if self.pending.is_empty() || self.reminded_at_ms.is_some_and(is_early) {
            return None;
        }
        self.reminded_at_ms = Some(now_ms);
        let mut reminding = Reminding {
            count: 0,
            reasons: String::new(),
        };
        for (reason, Pending { count, latest }) in std::mem::take(&mut self.pending) {
            reminding.count += count;
            let separator = if reminding.reasons.is_empty() {
                ""
            } else {
                "; "
            };
            let (source, offset) = latest;
            // A window's result has no source record, so there is no offset to show.
            if offset < 0 {
                let _ = write!(reminding.reasons, "{separator}{reason} ({count})");
                continue;
            }
            let partition = match split_source(source) {
                (0, partition) => partition.to_string(),
                (join, partition) => format!("{partition} of join {join}"),
            };
            let _ = write!(
                reminding.reasons,
                "{separator}{reason} ({count}, the latest in partition {partition} at offset {offset})"
            );
        }
        Some(reminding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_record_is_told_at_once_and_later_ones_once_a_minute() {
        let mut reminder = Reminder::default();
        assert_eq!(reminder.due(5_000), None);
        reminder.note("no value", 1, (2, 7));
        let first = Reminding {
            count: 1,
            reasons: "no value (1, the latest in partition 2 at offset 7)".to_owned(),
        };
        assert_eq!(reminder.due(5_000), Some(first));
        reminder.note("no value", 3, (2, 10));
        reminder.note("no JSON", 2, (0, 4));
        reminder.note("no value", 1, (1, 5));
        assert_eq!(reminder.due(64_999), None);
        let rest = Reminding {
            count: 6,
            reasons: "no JSON (2, the latest in partition 0 at offset 4); \
                      no value (4, the latest in partition 1 at offset 5)"
                .to_owned(),
        };
        assert_eq!(reminder.due(65_000), Some(rest));
        assert_eq!(reminder.due(500_000), None, "nothing new");
    }

    #[test]
    fn a_result_has_no_partition_and_offset() {
        let mut reminder = Reminder::default();
        reminder.note("too large", 2, (-1, -1));
        assert_eq!(reminder.due(0).unwrap().reasons, "too large (2)");
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_silence_it() {
        let mut reminder = Reminder::default();
        for now_ms in [10_000_000, 5_000_000, i64::MIN, i64::MAX] {
            reminder.note("r", 1, (0, 0));
            assert!(reminder.due(now_ms).is_some(), "{now_ms}");
        }
    }
}
