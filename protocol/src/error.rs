//! Kafka's error codes, re-exported from `kafka_protocol` and complete up to Kafka 4.4.
//!
//! The enum has no variant for code 0. Success is represented as `None`; see [`code_of`].

pub use kafka_protocol::ResponseError as ErrorCode;
/// Provides `code.err()`, which converts the numeric code in a response to an error.
pub use kafka_protocol::error::ParseResponseErrorCode;

pub const NO_ERROR: i16 = 0;

/// The numeric code for a response's error field: 0 for no error.
pub fn code_of(error: Option<ErrorCode>) -> i16 {
    error.map_or(NO_ERROR, |error| error.code())
}
