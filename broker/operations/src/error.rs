//! Why an operation failed.

use streamgauge_client::ClientError;
use streamgauge_common::diagnostic::Diagnostic;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum OperationError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The validation errors of a statement or a declaration.
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n"))]
    Invalid(Vec<Diagnostic>),
    #[error("{0}")]
    Refused(String),
}

/// Runs work that can take long on a thread of its own.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OperationError> + Send + 'static,
) -> Result<T, OperationError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| OperationError::Refused(format!("an internal error occurred: {error}")))?
}
