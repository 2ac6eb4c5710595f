//! Keeps one task running for each of a changing set of keys.

use std::collections::BTreeMap;

use streamgauge_process::logging;
use tokio::task::JoinSet;

/// The running tasks, by key. Dropping this aborts them.
pub struct Tasks<K>(BTreeMap<K, JoinSet<()>>);

impl<K: Ord + Clone> Tasks<K> {
    pub fn new() -> Self {
        Tasks(BTreeMap::new())
    }

    /// Aborts the tasks whose key is not in `keys`, and starts those that are missing or have
    /// ended.
    pub fn reconcile<F>(&mut self, keys: impl IntoIterator<Item = K>, start: impl Fn(K) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut before = std::mem::take(&mut self.0);
        for key in keys {
            let mut task = before.remove(&key).unwrap_or_default();
            if let Some(Err(error)) = task.try_join_next() {
                logging::error!(%error, "a task of a link has failed, and is restarted");
            }
            if task.is_empty() {
                task.spawn(start(key.clone()));
            }
            self.0.insert(key, task);
        }
    }
}
