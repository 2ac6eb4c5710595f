//! The result of an attempt to notify a receiver, and the progress made by earlier attempts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::health::Feedback;
use crate::state::{Failure, Reported};

/// The time limit for an HTTP request, or for an e-mail.
pub const TIME_MAX: Duration = Duration::from_secs(30);
/// How much of a server's response is shown as the reason for a failure.
pub const REASON_BYTES_MAX: usize = 300;

#[derive(Debug)]
pub struct Attempt {
    pub result: Result<(), Failure>,
    pub feedback: Feedback,
}

impl Attempt {
    pub fn delivered() -> Attempt {
        Attempt {
            result: Ok(()),
            feedback: Feedback::default(),
        }
    }
}

impl From<Failure> for Attempt {
    fn from(failure: Failure) -> Attempt {
        Attempt {
            result: Err(failure),
            feedback: Feedback::default(),
        }
    }
}

/// Creates a failure for a message that was definitely not delivered.
pub fn refused(reason: impl Into<String>) -> Failure {
    Failure {
        reason: reason.into(),
        is_doubtful: false,
    }
}

/// Creates a failure for a message that may have been delivered anyway.
pub fn doubtful(reason: impl Into<String>) -> Failure {
    Failure {
        reason: reason.into(),
        is_doubtful: true,
    }
}

/// The ids of a notification's delivered parts, which a retry skips. A part is an alert for a
/// webhook, and a recipient for an e-mail. Its id changes when its content does.
#[derive(Debug, Default)]
pub struct Progress(BTreeSet<String>);

impl Progress {
    /// Returns the items that have not been delivered yet. Forgets delivered parts that are not in
    /// `items`, so that an alert that returns to an earlier state is sent again.
    pub fn pending<T: Copy>(
        &mut self,
        items: impl Iterator<Item = T>,
        part: impl Fn(T) -> String,
    ) -> Vec<T> {
        let before = std::mem::take(&mut self.0);
        let mut pending = Vec::new();
        for item in items {
            match before.get(&part(item)) {
                Some(part) => self.add(part.clone()),
                None => pending.push(item),
            }
        }
        pending
    }

    pub fn add(&mut self, part: String) {
        self.0.insert(part);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns an alert's id for `Progress`: its fingerprint, start time and firing state.
pub fn part_of(alert: &Reported) -> String {
    let Reported { change, is_firing } = alert;
    let began_ms = change.began_at().milliseconds();
    format!("{} {began_ms} {is_firing}", change.fingerprint())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_left_out_only_while_it_stays_the_same() {
        let mut progress = Progress::default();
        progress.add("a fires".to_owned());
        let mut pending =
            |parts: [&'static str; 2]| progress.pending(parts.into_iter(), String::from);
        assert_eq!(pending(["a fires", "b fires"]), ["b fires"]);
        assert_eq!(pending(["a ends", "b fires"]), ["a ends", "b fires"]);
        assert_eq!(pending(["a fires", "b fires"]), ["a fires", "b fires"]);
    }
}
