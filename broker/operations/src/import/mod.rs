//! Writes the rows of validated files as JSON records, with their event times as timestamps, so
//! that an interrupted or repeated import writes each row once.

mod late;
mod sender;

mod destination;

mod lookup;

mod ledger;
mod overlap;

pub use destination::{Destination, Pending};
pub use late::LateRecords;
pub use sender::{OPERATION_TIME_MAX, Sender};
