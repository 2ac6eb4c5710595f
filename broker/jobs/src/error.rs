//! Why a job stops.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use streamgauge_engine::levels::LevelError;
use thiserror::Error;

use crate::partitions::log::LogError;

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
}

impl JobError {
    pub fn retry(what: &str, error: impl Display) -> JobError {
        JobError::Retry(format!("{what}: {error}"))
    }

    /// Another version of the program wrote the state of a topic's job.
    pub fn level(topic: &str, error: LevelError) -> JobError {
        match error {
            LevelError::Newer { .. } => {
                JobError::Waits(format!("{error}; upgrade this broker, and the job resumes"))
            }
            LevelError::Older { .. } => JobError::Permanent(format!(
                "{error}; to start over, use job reset --from earliest; below metadata.version 30, \
                 delete topic '{topic}' and create it again"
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
        JobError::Retry(error.to_string())
    }
}
