//! The reasons for which a body is rejected.

use std::fmt::Display;

use streamgauge_protocol::memory::Shortage;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("the body has no records; with curl, send a file with --data-binary @FILE")]
    Empty,
    #[error(
        "the body looks like a REST Proxy request; set Content-Type to \
         application/vnd.kafka.json.v2+json or application/vnd.kafka.binary.v2+json, or to \
         application/x-ndjson to store it as one record"
    )]
    UndeclaredRestProxy,
    #[error("{0}")]
    UnknownPartition(String),
    /// A single record is too large, or a request has too many.
    #[error("{0}")]
    TooLarge(String),
    #[error(
        "the decoded body is larger than {bytes_max} bytes; send fewer records per request, or \
         raise streamgauge.ingest.decompressed.max.bytes"
    )]
    Decompressed { bytes_max: usize },
    #[error(
        "the records of the body take more than {bytes_max} bytes; send fewer records per \
         request, or raise streamgauge.ingest.decompressed.max.bytes"
    )]
    Expanded { bytes_max: usize },
    /// The broker lacks working memory. The body itself may be valid.
    #[error("out of memory: {0}")]
    Memory(Shortage),
}

impl Error {
    /// Prefixes an error about a single record with that record's position.
    pub(crate) fn at(self, position: impl Display) -> Error {
        let placed = |reason| format!("{position} {reason}");
        match self {
            Error::Invalid(reason) => Error::Invalid(placed(reason)),
            Error::UnknownPartition(reason) => Error::UnknownPartition(placed(reason)),
            Error::TooLarge(reason) => Error::TooLarge(placed(reason)),
            about_the_body => about_the_body,
        }
    }
}

/// An error in a request that can partly succeed, by whether it fails one item or the request.
pub(crate) enum Fault {
    Item(Error),
    Request(Error),
    /// The body is not valid protobuf. Each protocol supplies its own error message.
    Malformed,
}

impl Fault {
    pub fn invalid_item(reason: impl Into<String>) -> Fault {
        Fault::Item(Error::Invalid(reason.into()))
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        match error {
            Error::TooLarge(_) => Fault::Item(error),
            _ => Fault::Request(error),
        }
    }
}
