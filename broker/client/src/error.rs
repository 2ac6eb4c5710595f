//! The errors between a client and its brokers.

use std::io;
use std::time::Duration;

use streamgauge_protocol::batch::ReadError;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::error::ParseResponseErrorCode;
use streamgauge_protocol::frame::FrameError;
use streamgauge_protocol::memory::Shortage;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum ClientError {
    #[error("cannot connect to {servers}: {reason}")]
    Unreachable { servers: String, reason: String },
    #[error("{address}: {source}")]
    Io { address: String, source: io::Error },
    #[error("{address} did not answer {api} within {}", humantime::format_duration(*.after))]
    Timeout {
        address: String,
        api: &'static str,
        after: Duration,
    },
    #[error("{address} supports no version of {api} that this client supports")]
    Unsupported { address: String, api: &'static str },
    #[error("{address}: {source}")]
    Frame { address: String, source: FrameError },
    #[error("{address}: {reason}")]
    Protocol { address: String, reason: String },
    /// A broker's error code for `what`, with the broker's message if there was one.
    #[error("{what}: {}", said(*.code, .message))]
    Refused {
        what: String,
        code: ErrorCode,
        message: Option<String>,
    },
    #[error("{what}: {reason}")]
    Invalid { what: String, reason: String },
}

impl ClientError {
    /// True if the same request may succeed later: the connection failed, or Kafka lists the code
    /// as retriable.
    pub fn is_retriable(&self) -> bool {
        if let Some(shortage) = shortage_of(self) {
            return shortage.is_temporary();
        }
        match self {
            ClientError::Unreachable { .. }
            | ClientError::Io { .. }
            | ClientError::Timeout { .. } => true,
            ClientError::Refused { code, .. } => {
                code.is_retriable() || *code == ErrorCode::ConcurrentTransactions
            }
            ClientError::Unsupported { .. }
            | ClientError::Frame { .. }
            | ClientError::Protocol { .. }
            | ClientError::Invalid { .. } => false,
        }
    }

    /// True if the error is a temporary shortage of this process's working memory.
    pub fn lacks_memory(&self) -> bool {
        matches!(self, ClientError::Io { source, .. } if source.kind() == io::ErrorKind::OutOfMemory)
    }

    /// Creates the error for a failure to reserve working memory for `what`.
    pub fn of_shortage(what: impl ToString, shortage: Shortage) -> ClientError {
        let kind = match shortage.is_temporary() {
            true => io::ErrorKind::OutOfMemory,
            false => io::ErrorKind::QuotaExceeded,
        };
        ClientError::Io {
            address: what.to_string(),
            source: io::Error::new(kind, shortage),
        }
    }

    /// Creates the error for a failure to read a batch of `what`.
    pub fn of_batch(what: impl ToString, error: impl Into<ReadError>) -> ClientError {
        match error.into() {
            ReadError::Memory(shortage) => ClientError::of_shortage(what, shortage),
            error => ClientError::Invalid {
                what: what.to_string(),
                reason: error.to_string(),
            },
        }
    }

    /// Returns the Kafka error code, if the error has one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ClientError::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }
}

/// The shortage of working memory that has caused an error.
pub fn shortage_of(error: &ClientError) -> Option<Shortage> {
    match error {
        ClientError::Io { source, .. } => source.get_ref()?.downcast_ref().copied(),
        _ => None,
    }
}

/// Formats the error without its Kafka error code, unless the broker sent no message.
pub fn without_code(error: &ClientError) -> String {
    match error {
        ClientError::Refused {
            what,
            message: Some(message),
            ..
        } if !message.is_empty() => format!("{what}: {message}"),
        _ => error.to_string(),
    }
}

/// Converts a non-zero Kafka error code into `ClientError::Refused`.
pub(super) fn check(
    code: i16,
    what: impl FnOnce() -> String,
    message: Option<String>,
) -> Result<(), ClientError> {
    match code.err() {
        None => Ok(()),
        Some(code) => Err(ClientError::Refused {
            what: what(),
            code,
            message,
        }),
    }
}

fn said(code: ErrorCode, message: &Option<String>) -> String {
    match message {
        Some(message) if !message.is_empty() => format!("{message} ({code:?})"),
        _ if code == ErrorCode::KafkaStorageError => format!(
            "a broker's disk or the remote store fails; see the broker's log and the alert \
             RemoteStoreFailing ({code:?})"
        ),
        _ => format!("{code:?}"),
    }
}
