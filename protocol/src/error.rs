//! Kafka's error codes: the enum of the message crate, complete up to Kafka 4.4.
//!
//! The enum has no variant for 0: an answer without an error is `None`, see [`code_of`].

pub use kafka_protocol::ResponseError as ErrorCode;
/// Finds the error for the number in a response: `code.err()`.
pub use kafka_protocol::error::ParseResponseErrorCode;

pub const NO_ERROR: i16 = 0;

/// The number for a response field: 0 for no error.
pub fn code_of(error: Option<ErrorCode>) -> i16 {
    error.map_or(NO_ERROR, |error| error.code())
}
