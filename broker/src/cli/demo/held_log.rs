//! Holds the demo's log back until its introduction is printed, so that the first line on the
//! terminal is the address of the page.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

/// Beyond this, the log goes out although the introduction has not.
const HELD_BYTES_MAX: usize = 64 << 10;

/// A writer to stderr. It has `None` once it holds nothing back any more.
#[derive(Debug, Clone)]
pub(super) struct HeldLog(Arc<Mutex<Option<Vec<u8>>>>);

impl HeldLog {
    pub fn new() -> HeldLog {
        HeldLog(Arc::new(Mutex::new(Some(Vec::new()))))
    }

    /// Writes what was held back. Later lines go out at once.
    pub fn release(&self) {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // There is no other place to report that stderr has failed.
        drop(io::stderr().write_all(&held.take().unwrap_or_default()));
    }
}

impl Write for HeldLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(held) = held.as_mut().filter(|held| held.len() < HELD_BYTES_MAX) {
            return held.write(bytes);
        }
        drop(held);
        self.release();
        io::stderr().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
