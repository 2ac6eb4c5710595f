//! The errors of the API. Clients rely on the codes, and some on the first words of a message.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// An API error code. Its first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    BadRequest = 400,
    NoSuchPath = 404,
    MethodNotAllowed = 405,
    Incompatible = 409,
    Unprocessable = 422,
    Forbidden = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoSubjectConfig = 40408,
    NoSubjectMode = 40409,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidCompatibility = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    Store = 50001,
    Timeout = 50002,
    ForwardingFailed = 50003,
}

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub error_code: u16,
    pub message: String,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Error {
        Error {
            error_code: code as u16,
            message: message.into(),
        }
    }

    pub fn is(&self, code: Code) -> bool {
        self.error_code == code as u16
    }

    pub fn status(&self) -> u16 {
        match self.error_code {
            status @ ..1000 => status,
            code => code / 100,
        }
    }

    pub(super) fn store(reason: impl Display) -> Error {
        Error::new(Code::Store, format!("The registry has failed: {reason}"))
    }

    pub(super) fn invalid_schema(reason: impl Display) -> Error {
        Error::new(Code::InvalidSchema, format!("Invalid schema: {reason}"))
    }

    pub(super) fn no_subject(subject: &str) -> Error {
        Error::new(
            Code::SubjectNotFound,
            format!("Subject '{subject}' not found."),
        )
    }

    pub(super) fn no_version(version: impl Display) -> Error {
        Error::new(
            Code::VersionNotFound,
            format!("Version {version} not found."),
        )
    }
}
