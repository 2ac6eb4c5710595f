//! Why a job stops.

use std::any::Any;
use std::fmt::Display;

use serde::{Deserialize, Serialize};
use streamgauge_common::levels::LevelError;
use thiserror::Error;

use crate::partitions::log::{LogError, Outage};

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum JobError {
    /// A transient error. The job is restarted after a delay.
    #[error("{0}")]
    Retry(String),
    /// The job waits on this broker, without restarts, until it is changed or runs elsewhere.
    #[error("{0}")]
    Waits(String),
    /// An error that persists until a user intervenes.
    #[error("{0}")]
    Permanent(String),
    /// The internal topic holds the state of an earlier derived topic of this name.
    #[error("the internal topic belongs to an earlier topic of this name")]
    Stale,
    /// The job is waiting for a disk or the remote store. This does not count as a job failure.
    #[error("{0}")]
    Storage(String, Outage),
}

impl JobError {
    /// Creates a retryable error. If `error` is a [`LogError`], its storage outage is preserved.
    pub fn retry(what: &str, error: impl Display + 'static) -> JobError {
        let outage = (&error as &dyn Any)
            .downcast_ref()
            .and_then(LogError::outage);
        JobError::of_outage(format!("{what}: {error}"), outage)
    }

    /// Downgrades [`JobError::Storage`] to `Retry` for 0.1.6 brokers, which cannot read it.
    pub fn without_outage(self) -> JobError {
        match self {
            JobError::Storage(reason, _) => JobError::Retry(reason),
            other => other,
        }
    }

    fn of_outage(reason: String, outage: Option<Outage>) -> JobError {
        match outage {
            Some(Outage::WorkingMemory) | None => JobError::Retry(reason),
            Some(outage) => JobError::Storage(reason, outage),
        }
    }

    /// The error for job state in a format that is too new or too old for this release.
    pub fn level(topic: &str, error: LevelError) -> JobError {
        match error {
            LevelError::Newer { .. } => {
                JobError::Waits(format!("{error}; upgrade this broker, and the job resumes"))
            }
            LevelError::Older { .. } => JobError::Permanent(format!(
                "{error}; to start over: `streamgauge job reset {topic} --from earliest`"
            )),
        }
    }

    pub fn corrupt(offset: i64, error: impl Display) -> JobError {
        JobError::Retry(format!(
            "internal partition, batch at offset {offset}: {error}"
        ))
    }
}

impl From<LogError> for JobError {
    fn from(error: LogError) -> JobError {
        JobError::of_outage(error.to_string(), error.outage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSAL: &str = "broker 2 is low on disk space";

    #[test]
    fn only_the_error_of_a_log_makes_a_job_wait_for_storage() {
        let of_log = JobError::retry("x", LogError::Outage(Outage::DiskSpace, REFUSAL.to_owned()));
        assert!(matches!(of_log, JobError::Storage(_, Outage::DiskSpace)));
        assert!(matches!(JobError::retry("x", REFUSAL), JobError::Retry(_)));
        let plain = JobError::from(LogError::Failed(REFUSAL.to_owned()));
        assert!(matches!(plain, JobError::Retry(_)));
    }

    #[test]
    fn an_outage_travels_whole_or_in_the_form_of_the_last_release() {
        let error = JobError::Storage(REFUSAL.to_owned(), Outage::DiskSpace);
        let sent = serde_json::to_string(&error).unwrap();
        assert_eq!(serde_json::from_str::<JobError>(&sent).unwrap(), error);
        let sent = serde_json::to_string(&error.without_outage()).unwrap();
        assert_eq!(sent, format!(r#"{{"Retry":"{REFUSAL}"}}"#));
        let retry = JobError::Retry(REFUSAL.to_owned());
        assert_eq!(serde_json::from_str::<JobError>(&sent).unwrap(), retry);
    }
}
