//! The recent health of a receiver: whether it is failing, and whether it has requested a pause.
//!
//! This is kept only in memory. A new leader reads the errors of pending notifications from the
//! log, and rebuilds the rest from its own attempts.

/// After a pause, a receiver gets one notification at a time for this long.
const THROTTLED_FOR_MS: i64 = 10 * 60_000;

/// What an attempt has shown about the receiver, besides its result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Feedback {
    /// The time for which the receiver has asked not to be sent requests.
    pub retry_after_ms: Option<i64>,
    /// The recipients that were permanently rejected, with the reasons, while others were accepted.
    pub rejected: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct ReceiverState {
    pub failing: Option<Failing>,
    /// Failed attempts under this leader.
    pub failures: u64,
    pub paused_until: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct Failing {
    /// The time of the first failure since the last success.
    pub since: i64,
    /// The reason for the latest failure.
    pub reason: String,
}

impl ReceiverState {
    pub fn fail(&mut self, reason: String, now_ms: i64) {
        let since = self.failing.as_ref().map_or(now_ms, |it| it.since);
        self.failing = Some(Failing { since, reason });
        self.failures += 1;
    }

    pub fn pause(&mut self, until: i64) {
        self.paused_until = self.paused_until.max(Some(until));
    }

    pub fn is_throttled(&self, now_ms: i64) -> bool {
        self.paused_until
            .is_some_and(|until| now_ms < until + THROTTLED_FOR_MS)
    }
}
