//! Where the flat records go: into the batches of a route, or to a job that reads OTLP from a
//! topic.

use crate::Error;
use crate::batches::{Batcher, Record};

/// [`Batcher`] describes the methods.
pub(crate) trait Sink {
    fn now_ms(&self) -> i64;
    fn needs_keys(&self) -> bool;
    fn count_discarded(&mut self, bytes: usize) -> Result<(), Error>;
    fn check_size(&self, bytes: usize) -> Result<(), Error>;
    fn push(&mut self, record: &Record<'_>) -> Result<(), Error>;
}

impl Sink for Batcher<'_> {
    fn now_ms(&self) -> i64 {
        Batcher::now_ms(self)
    }

    fn needs_keys(&self) -> bool {
        Batcher::needs_keys(self)
    }

    fn count_discarded(&mut self, bytes: usize) -> Result<(), Error> {
        Batcher::count_discarded(self, bytes)
    }

    fn check_size(&self, bytes: usize) -> Result<(), Error> {
        Batcher::check_size(self, bytes)
    }

    fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        Batcher::push(self, record)
    }
}
