//! A value that is built from files, and rebuilt when they change.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use streamgauge_process::clock;
use streamgauge_process::logging;

/// The minimum interval between checks of the files, which happen when the value is requested.
const LOOK_INTERVAL_MS: i64 = 1_000;

/// A value that is reloaded when its files change. If that fails, the error is logged, and the old
/// value is kept.
pub struct Renewing<T>(Arc<Shared<T>>);

impl<T> Clone for Renewing<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

struct Shared<T> {
    value: ArcSwap<T>,
    files: Vec<PathBuf>,
    make: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    next_look_ms: AtomicI64,
    seen: Mutex<Vec<Stamp>>,
}

/// A file's inode, length and ctime (seconds and nanoseconds), or `None` if the file is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

impl<T: Send + Sync + 'static> Renewing<T> {
    /// Builds the initial value with `make`, and so may block.
    pub fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        Ok(Self(Arc::new(Shared {
            seen: Mutex::new(stamps(&files)),
            value: ArcSwap::from_pointee(make()?),
            files,
            make: Box::new(make),
            next_look_ms: AtomicI64::new(i64::MIN),
        })))
    }

    pub async fn current(&self) -> Arc<T> {
        let now_ms = clock::steady_ms();
        let next = |due_ms| (due_ms <= now_ms).then_some(now_ms + LOOK_INTERVAL_MS);
        if self
            .0
            .next_look_ms
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next)
            .is_ok()
        {
            let shared = Arc::clone(&self.0);
            drop(tokio::task::spawn_blocking(move || shared.renew()).await);
        }
        self.0.value.load_full()
    }
}

impl<T> Shared<T> {
    fn renew(&self) {
        // Skip the check if another thread is already doing it.
        let Ok(mut seen) = self.seen.try_lock() else {
            return;
        };
        let files = &self.files;
        if std::mem::replace(&mut *seen, stamps(files)) == *seen {
            return;
        }
        match (self.make)() {
            Ok(value) => {
                self.value.store(Arc::new(value));
                logging::info!(?files, "changed keys are in use");
            }
            Err(reason) => {
                logging::error!(reason, "changed keys cannot be used; the old ones stay")
            }
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file| {
        let file = std::fs::metadata(file).ok()?;
        Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
    };
    files.iter().map(stamp).collect()
}
