//! Counts what happened in a run, and passes it on from the run's process.

use std::str::FromStr;

/// Numbers of things that happened in a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Tally {
    pub starts: u64,
    /// Bits that were flipped in logs, and writes that went to the wrong place.
    pub damaged: u64,
    pub controllers: u64,
    /// Brokers whose metadata log begins with a snapshot in the end.
    pub snapshots: u64,
    /// How often a running broker had missed metadata that the log no longer held.
    pub jumps: u64,
    /// Compactions of logs since the brokers last started.
    pub compactions: u64,
    pub topics: u64,
    pub generations: u64,
    pub commits: u64,
    pub late_commits_refused: u64,
    pub orders: u64,
    pub windows: u64,
    pub transactions_committed: u64,
    pub transactions_aborted: u64,
    /// The records in mirrors.
    pub mirrored: u64,
    pub mirrors_stopped: u64,
    /// Alerts that a receiver has heard of, beside `RuleBlind` and the built-in ones.
    pub alerts: u64,
    pub blind_alerts: u64,
    pub uploads: u64,
    /// Uploads that took effect, and whose answer was lost.
    pub unanswered_uploads: u64,
    /// Uploads that took effect after they had failed.
    pub late_uploads: u64,
    pub objects_deleted: u64,
    /// Fetches that got records from the store.
    pub remote_reads: u64,
    /// Fetches that a failure of the store has failed.
    pub remote_errors: u64,
    /// Objects with an aborted batch whose marker lies after their end.
    pub split_aborts: u64,
    /// Replicas that skipped the records which only the store has.
    pub local_copies: u64,
    /// Confirmed acceptances of share consumers.
    pub share_accepted: u64,
    pub share_renewed: u64,
    /// Acknowledgements that came after the end of their lock.
    pub share_refused: u64,
    pub share_lost_answers: u64,
    /// Records that came again after their lock had expired.
    pub share_expired: u64,
    /// Records that came again from a later leader.
    pub share_failed_over: u64,
    /// Records with a dead letter after a rejection.
    pub share_rejected: u64,
    /// Records with a dead letter after their last delivery.
    pub share_exhausted: u64,
    /// Aborted records that a group with `read_committed` had to pass.
    pub share_aborted: u64,
    /// Records that were deleted before a group had finished them.
    pub share_overtaken: u64,
}

impl Tally {
    pub fn add(&mut self, other: &Tally) {
        let mut other = other.clone();
        for (count, more) in self.counts().into_iter().zip(other.counts()) {
            *count += *more;
        }
    }

    fn counts(&mut self) -> [&mut u64; 36] {
        [
            &mut self.starts,
            &mut self.damaged,
            &mut self.controllers,
            &mut self.snapshots,
            &mut self.jumps,
            &mut self.compactions,
            &mut self.topics,
            &mut self.generations,
            &mut self.commits,
            &mut self.late_commits_refused,
            &mut self.orders,
            &mut self.windows,
            &mut self.transactions_committed,
            &mut self.transactions_aborted,
            &mut self.mirrored,
            &mut self.mirrors_stopped,
            &mut self.alerts,
            &mut self.blind_alerts,
            &mut self.uploads,
            &mut self.unanswered_uploads,
            &mut self.late_uploads,
            &mut self.objects_deleted,
            &mut self.remote_reads,
            &mut self.remote_errors,
            &mut self.split_aborts,
            &mut self.local_copies,
            &mut self.share_accepted,
            &mut self.share_renewed,
            &mut self.share_refused,
            &mut self.share_lost_answers,
            &mut self.share_expired,
            &mut self.share_failed_over,
            &mut self.share_rejected,
            &mut self.share_exhausted,
            &mut self.share_aborted,
            &mut self.share_overtaken,
        ]
    }
}

/// The outcome of a run, with a digest of all messages in it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Ended {
    pub tally: Tally,
    pub digest: u64,
}

const MARK: &str = "the run ended: ";

impl Ended {
    /// A line that [`Ended::from_str`] finds in a process's output.
    pub fn line(&self) -> String {
        let mut tally = self.tally.clone();
        let numbers = tally.counts().map(|count| count.to_string()).join(" ");
        format!("{MARK}{} {numbers}", self.digest)
    }
}

impl FromStr for Ended {
    type Err = &'static str;

    fn from_str(printed: &str) -> Result<Self, Self::Err> {
        let line = printed.lines().find_map(|line| line.split_once(MARK));
        let (_, line) = line.ok_or("no line tells how the run ended")?;
        let mut numbers = line.split(' ').map(|number| number.parse().ok());
        let mut number = || numbers.next().flatten().ok_or("a number is missing");
        let mut ended = Self {
            digest: number()?,
            ..Self::default()
        };
        for count in ended.tally.counts() {
            *count = number()?;
        }
        Ok(ended)
    }
}

#[test]
fn what_is_told_is_read_again() {
    let mut ended = Ended {
        digest: u64::MAX,
        ..Ended::default()
    };
    for (number, count) in (1..).zip(ended.tally.counts()) {
        *count = number;
    }
    let printed = format!("running 1 test\ntest … {}\nok\n", ended.line());
    assert_eq!(printed.parse(), Ok(ended));
}
