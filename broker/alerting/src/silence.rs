//! Silences, which suppress notifications for matching alerts during a time range. The alerts are
//! still evaluated and listed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::alert::Change;
use super::matcher::{Matcher, all_match};

/// How long a silence is retained after it ends. A silenced alert that still fires is notified
/// again when the silence ends, even if the notifier's leader has changed meanwhile.
pub const KEPT_MS: i64 = 24 * 3_600_000;

/// Suppresses notifications for matching alerts. Times are in milliseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Silence {
    /// An alert is silenced only if all of these match.
    pub matchers: Vec<Matcher>,
    pub starts_at: i64,
    pub ends_at: i64,
    pub by: String,
    pub comment: String,
}

/// The active alerts that a silence would match.
#[derive(Debug, Default)]
pub struct Matched {
    pub count: usize,
    /// The first `LISTED_MAX` of the matching alerts.
    pub alerts: Vec<Arc<Change>>,
}

impl Matched {
    const LISTED_MAX: usize = 20;

    pub(crate) fn of<'c>(alerts: impl Iterator<Item = &'c Arc<Change>> + Clone) -> Matched {
        Matched {
            count: alerts.clone().count(),
            alerts: alerts.take(Self::LISTED_MAX).cloned().collect(),
        }
    }
}

/// Why a silence was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unstored {
    /// The silence to be replaced does not exist.
    Unknown,
    TooMany,
}

/// The combined effect of all silences on an alert at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hush {
    /// The alert is not silenced. Contains the end of the last matching silence, if any.
    Over(Option<i64>),
    /// The alert is silenced between these times.
    Lasts { since: i64, until: i64 },
}

impl Silence {
    pub fn is_active(&self, now_ms: i64) -> bool {
        self.starts_at <= now_ms && now_ms < self.ends_at
    }

    /// Whether the silence matches the alert. A NULL label counts as missing, unless the matcher's
    /// value contains `null`.
    pub fn matches(&self, change: &Change) -> bool {
        all_match(&self.matchers, change)
    }

    /// Whether the silence matches alerts that have none of its labels, and so possibly all alerts.
    pub fn is_boundless(&self) -> bool {
        self.matchers.iter().all(Matcher::matches_nothing)
    }
}

/// Returns the combined effect of `silences` on an alert at `now_ms`.
pub fn hush<'s>(silences: impl Iterator<Item = &'s Silence>, change: &Change, now_ms: i64) -> Hush {
    let mut hush = Hush::Over(None);
    for silence in silences {
        let has_begun = silence.starts_at <= now_ms && silence.starts_at < silence.ends_at;
        if !has_begun || !silence.matches(change) {
            continue;
        }
        let (since, until) = (silence.starts_at, silence.ends_at);
        hush = match hush {
            Hush::Over(_) if silence.is_active(now_ms) => Hush::Lasts { since, until },
            Hush::Over(before) => Hush::Over(before.max(Some(until))),
            Hush::Lasts {
                since: first,
                until: last,
            } if silence.is_active(now_ms) => Hush::Lasts {
                since: first.min(since),
                until: last.max(until),
            },
            lasting => lasting,
        };
    }
    hush
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::State;
    use crate::alert::tests::{change, change_of_null};

    fn silence(text: &str, starts_at: i64, ends_at: i64) -> Silence {
        Silence {
            matchers: vec![Matcher::parse(text).unwrap()],
            starts_at,
            ends_at,
            by: String::new(),
            comment: String::new(),
        }
    }

    #[test]
    fn several_silences_add_up() {
        let amber = change("amber", State::Firing);
        let silences = [
            silence("shop=amber", 10, 20),
            silence("severity=page", 15, 30),
            silence("shop=elm", 0, 99),
        ];
        let at = |now_ms| hush(silences.iter(), &amber, now_ms);
        assert_eq!(at(9), Hush::Over(None));
        let lasts = |since, until| Hush::Lasts { since, until };
        assert_eq!(at(10), lasts(10, 20));
        assert_eq!(at(16), lasts(10, 30));
        assert_eq!(at(20), lasts(15, 30));
        assert_eq!(at(30), Hush::Over(Some(30)));
    }

    #[test]
    fn null_is_matched_as_a_missing_label_or_by_name() {
        let null = change_of_null(State::Firing);
        for (matcher, expected) in [
            ("shop=\"\"", true),
            ("shop=null", true),
            ("shop!=elm", true),
            ("shop!=null", false),
            ("shop!=\"\"", false),
            ("shop=~.+", false),
        ] {
            assert_eq!(silence(matcher, 0, 1).matches(&null), expected, "{matcher}");
        }
    }

    #[test]
    fn a_silence_that_matches_everything_is_recognised() {
        assert!(silence("shop=~.*", 0, 1).is_boundless());
        assert!(silence("shop!=amber", 0, 1).is_boundless());
        assert!(!silence("shop=~.+", 0, 1).is_boundless());
    }
}
