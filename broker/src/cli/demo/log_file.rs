//! The demo's log, which goes to a file so that the terminal has only results and alerts.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use tracing_subscriber::EnvFilter;

use crate::cli::terminal::log_through;

/// The log file is emptied when it exceeds this size.
const BYTES_MAX: u64 = 16 << 20;

pub(super) fn log_to(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = Arc::new(File::options().create(true).append(true).open(path)?);
    log_through(EnvFilter::new("warn"), false, move || {
        if file.metadata().is_ok_and(|it| it.len() > BYTES_MAX) {
            // Ignore errors, since there is nowhere to log them.
            drop(file.set_len(0));
        }
        Arc::clone(&file)
    });
    Ok(())
}
