//! The names by which the broker's crates still refer to a [`Plan`] and its parts.

use super::plan::{Plan, Scratch};

pub use crate::formats::decode::reading::{Reading, Split};
pub use crate::windowing::emission::Emission;

/// Accessors of a [`Plan`]. New code uses its fields and methods.
pub trait Job {
    type Scratch<'a>: Default;

    fn next_scratch<'a>(last: Scratch<'_>) -> Scratch<'a> {
        last.reuse()
    }

    fn max_out_of_orderness_ms(&self) -> i64;

    fn allowed_lateness_ms(&self) -> i64;

    fn idle_timeout_ms(&self) -> Option<i64>;
}

impl Job for Plan {
    type Scratch<'a> = Scratch<'a>;

    fn max_out_of_orderness_ms(&self) -> i64 {
        self.max_out_of_orderness_ms
    }

    fn allowed_lateness_ms(&self) -> i64 {
        self.allowed_lateness_ms
    }

    fn idle_timeout_ms(&self) -> Option<i64> {
        Plan::idle_timeout_ms(self)
    }
}
