//! Writes the rows of validated files as JSON records, with their event times as timestamps.

mod sender;

mod destination;

pub use destination::Destination;
pub use sender::{OPERATION_TIME_MAX, Sender};
