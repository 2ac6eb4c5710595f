//! Collects the status reports of a link's tasks on this broker. A report is dropped when its task
//! ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_process::{clock, logging};
use tokio::time::Instant;

/// Error messages are truncated to this size, since they can quote text from the source cluster.
const MESSAGE_BYTES_MAX: usize = 1_000;
/// Work counts as throttled for this long after a throttle time ends, since not every response has
/// one.
const THROTTLED_AFTER_PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastError {
    pub at_ms: i64,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    pub topic: Option<String>,
    pub message: String,
}

impl Failure {
    pub fn of_link(error: impl ToString) -> Failure {
        // Adapt the client's hint, which names a command line option, to the links file.
        let mut message = error
            .to_string()
            .replace("--command-config", "command.config in a links file");
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Failure {
            topic: None,
            message,
        }
    }

    pub fn of_topic(topic: &str, error: impl std::fmt::Display) -> Failure {
        Failure {
            topic: Some(topic.to_owned()),
            ..Failure::of_link(format!("topic '{topic}': {error}"))
        }
    }
}

/// The outcome of a task's latest round.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub failures: BTreeSet<Failure>,
    pub warnings: Vec<String>,
    /// True once the source's topics have been listed and their mirrors created.
    pub has_discovered: bool,
    /// The groups whose offsets are copied.
    pub groups: Vec<String>,
    /// An exported topic, and the number of offsets that are left to export.
    pub export_lag: Option<(String, i64)>,
}

impl FromIterator<Failure> for Report {
    fn from_iter<I: IntoIterator<Item = Failure>>(failures: I) -> Report {
        Report {
            failures: failures.into_iter().collect(),
            ..Report::default()
        }
    }
}

/// A kind of work that a quota on the source cluster can throttle.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Throttled {
    Mirrors,
    Export(String),
}

#[derive(Default)]
pub struct Board {
    link: String,
    reports: Mutex<Vec<Weak<Mutex<Report>>>>,
    errors: Mutex<(u64, Option<LastError>)>,
    /// The start and the end of the period for which each kind of work counts as throttled.
    throttled: Mutex<BTreeMap<Throttled, (Instant, Instant)>>,
}

pub struct Reporter {
    board: Arc<Board>,
    report: Arc<Mutex<Report>>,
}

impl Board {
    pub fn new(link: &str) -> Arc<Board> {
        Arc::new(Board {
            link: link.to_owned(),
            ..Board::default()
        })
    }

    pub fn reporter(self: &Arc<Self>) -> Reporter {
        let (report, mut reports) = (Arc::default(), lock(&self.reports));
        reports.retain(|it| it.strong_count() > 0);
        reports.push(Arc::downgrade(&report));
        Reporter {
            board: Arc::clone(self),
            report,
        }
    }

    pub fn reports(&self) -> Vec<Report> {
        let reports = lock(&self.reports);
        reports
            .iter()
            .filter_map(Weak::upgrade)
            .map(|it| lock(&it).clone())
            .collect()
    }

    /// The number of errors so far, and the last one.
    pub fn errors(&self) -> (u64, Option<LastError>) {
        lock(&self.errors).clone()
    }

    /// Records the throttle time of the last response, which may be zero.
    pub fn note_pause(&self, work: Throttled, pause: Duration) {
        if pause.is_zero() {
            return;
        }
        let (now, mut all) = (Instant::now(), lock(&self.throttled));
        all.retain(|_, (_, until)| now < *until);
        let (_, until) = all.entry(work).or_insert((now, now));
        *until = (*until).max(now + pause + THROTTLED_AFTER_PAUSE);
    }

    /// The work that is throttled now, and since when.
    pub fn throttled(&self) -> BTreeMap<Throttled, Instant> {
        let (now, all) = (Instant::now(), lock(&self.throttled));
        let current = all.iter().filter(|(_, (_, until))| now < *until);
        BTreeMap::from_iter(current.map(|(work, (since, _))| (work.clone(), *since)))
    }

    /// Logs and counts an error, without marking the link as failing.
    pub fn note(&self, failure: &Failure) {
        logging::warn!(link = self.link, error = failure.message, "link error");
        let (at_ms, message) = (clock::now_ms(), failure.message.clone());
        let mut errors = lock(&self.errors);
        *errors = (errors.0 + 1, Some(LastError { at_ms, message }));
    }
}

impl Reporter {
    /// Replaces the task's report, and logs the failures and warnings that are new.
    pub fn set(&self, new: Report) {
        let mut report = lock(&self.report);
        for failure in new.failures.difference(&report.failures) {
            self.board.note(failure);
        }
        for warning in new
            .warnings
            .iter()
            .filter(|it| !report.warnings.contains(it))
        {
            logging::warn!(link = self.board.link, "{warning}");
        }
        *report = new;
    }

    pub fn fail(&self, failure: Failure) {
        self.set(Report::from_iter([failure]));
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
