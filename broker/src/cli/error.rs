//! Why a command failed.

use std::io;

use streamgauge_client::ClientError;
use streamgauge_operations::OperationError;
use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum CommandError {
    #[error("{}", super::connect::client_error_text(.0))]
    Client(#[from] ClientError),
    #[error(transparent)]
    File(#[from] streamgauge_files::Error),
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    #[error("{0}")]
    Refused(String),
    /// Every error has been reported already.
    #[error("failed")]
    Reported,
    /// An error of `diff`, whose exit code 1 means that there are differences.
    #[error(transparent)]
    Diff(Box<CommandError>),
    /// The reader of stdout has closed the pipe, which does not count as a failure.
    #[error("the output is closed")]
    OutputClosed,
}

impl From<OperationError> for CommandError {
    fn from(error: OperationError) -> CommandError {
        match error {
            OperationError::Client(error) => CommandError::Client(error),
            other => CommandError::Refused(other.to_string()),
        }
    }
}

impl CommandError {
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> CommandError {
        let what = what.into();
        |source| CommandError::Io { what, source }
    }

    /// Converts an error from a write to stdout.
    pub fn output(source: io::Error) -> CommandError {
        if source.kind() == io::ErrorKind::BrokenPipe {
            return CommandError::OutputClosed;
        }
        CommandError::Io {
            what: "stdout".to_owned(),
            source,
        }
    }
}
