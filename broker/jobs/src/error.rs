//! Why a job stops.

use std::any::Any;
use std::fmt::Display;

use serde::{Deserialize, Serialize};
use streamgauge_common::levels::LevelError;
use thiserror::Error;

use crate::partitions::log::{LogError, Outage};

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum JobError {
    /// The cause may pass: the job is restarted after a while.
    #[error("{0}")]
    Retry(String),
    /// The job waits on this broker, without restarts, until it is changed or runs elsewhere.
    #[error("{0}")]
    Waits(String),
    /// The cause does not pass until somebody changes something.
    #[error("{0}")]
    Permanent(String),
    /// The internal topic holds the state of an earlier derived topic of this name.
    #[error("the internal topic belongs to an earlier topic of this name")]
    Stale,
    /// A disk or the remote store keeps the job waiting, which is no failure of its own.
    #[error("{0}")]
    Storage(String, Outage),
}

impl JobError {
    /// Keeps the cause of a [`LogError`].
    pub fn retry(what: &str, error: impl Display + 'static) -> JobError {
        let outage = (&error as &dyn Any)
            .downcast_ref()
            .and_then(LogError::outage);
        JobError::of_outage(format!("{what}: {error}"), outage)
    }

    /// The error for a broker of release 0.1.6, which cannot read [`JobError::Storage`].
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

    /// Another version of the program wrote the state of a topic's job.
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
