//! The mirror types that are shared with the rest of the broker. The crate `links` writes to
//! mirrors.

use std::collections::VecDeque;

use tokio::time::Instant;

/// [`Reached`] overstates a lag by at most 1/`PRECISION` of it. It keeps this many end offsets for
/// each factor of e by which the lag grows.
const PRECISION: u32 = 64;

/// The end of a mirrored partition on its source cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceEnd {
    /// The source's high watermark.
    pub offset: i64,
    /// All records that the source had acknowledged at this time are below `offset`.
    pub at: Instant,
}

/// Measures a mirror's lag: the latest time at which the source's end offset was one that the
/// mirror has reached.
#[derive(Debug, Default)]
pub struct Reached {
    /// The source end offsets that the mirror has not reached yet, oldest first.
    awaited: VecDeque<SourceEnd>,
    at: Option<Instant>,
}

impl Reached {
    /// Records the source's newest end offset. A busy mirror may never catch up with the newest, so
    /// earlier ones are kept too.
    pub fn note(&mut self, end: SourceEnd) {
        let mut newest = self.awaited.iter().rev().map(|it| it.at);
        if let (Some(last), Some(before)) = (newest.next(), newest.next())
            && let Some(first) = self.awaited.front()
            && last - before <= (end.at - first.at) / PRECISION
        {
            self.awaited.pop_back();
        }
        self.awaited.push_back(end);
    }

    /// Advances to the mirror's current end offset, and returns [`Reached::at`].
    pub fn update(&mut self, mirror_end: i64) -> Option<Instant> {
        while let Some(end) = self.awaited.front().filter(|it| it.offset <= mirror_end) {
            self.at = self.at.max(Some(end.at));
            self.awaited.pop_front();
        }
        self.at
    }

    /// The time of the latest source end that the mirror has reached; `None` until it reaches one.
    pub fn at(&self) -> Option<Instant> {
        self.at
    }
}

/// The error message for a write to a mirror.
pub fn read_only(topic: &str, link: &str) -> String {
    format!(
        "topic '{topic}' is a read-only mirror of link '{link}'; use the source cluster, or run: \
         streamgauge link promote {topic}"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The greatest lag in seconds, if the source gets a record each second.
    fn lag_max(mirror_end: impl Fn(u64) -> u64) -> u64 {
        let (mut reached, start, mut lag_max) = (Reached::default(), Instant::now(), 0_u64);
        for second in 0..10_000_u64 {
            let (offset, at) = (second as i64, start + Duration::from_secs(second));
            reached.note(SourceEnd { offset, at });
            let reached_at = reached.update(mirror_end(second) as i64).unwrap();
            assert!((reached_at - start).as_secs() <= mirror_end(second));
            assert!(reached.awaited.len() < 500);
            lag_max = lag_max.max((at - reached_at).as_secs());
        }
        lag_max
    }

    #[test]
    fn a_lag_is_measured_closely_whether_it_is_steady_or_ends_with_each_commit() {
        assert_eq!(lag_max(|second| second), 0);
        assert_eq!(lag_max(|_| 0), 9_999);
        let steady = lag_max(|second| second.saturating_sub(800));
        assert!((800..820).contains(&steady), "{steady}");
        // The next transaction is open before the mirror has the last one.
        let committed = lag_max(|second| (second - second % 800).saturating_sub(1));
        assert!((800..820).contains(&committed), "{committed}");
    }
}
