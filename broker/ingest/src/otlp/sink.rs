//! The destination of flat records: the batches of an HTTP request, or a job that reads OTLP from a
//! topic.

use crate::Error;
use crate::batches::{Batcher, Record};

/// Receives flat records. The methods are documented on [`Batcher`].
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
