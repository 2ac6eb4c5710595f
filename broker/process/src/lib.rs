//! What every part of a broker process uses: clocks, ids, counters, logging and fatal errors.

pub mod heap;

pub mod backoff;
pub mod blocking;
pub mod clock;
pub mod fatal;
pub mod ids;
pub mod log_levels;
pub mod meters;

pub mod logging;

mod data_limit;
