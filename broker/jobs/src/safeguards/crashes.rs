//! Detects a job that crashes its broker again and again.
//!
//! Each task reports the offset that it is processing. Tasks that stay at one offset for a while
//! are recorded in a file, which a clean shutdown removes. After a crash, the file thus names the
//! jobs that were active. A busy job is active during any crash, so a crash counts as a repetition
//! only if the job had not advanced past its offsets at the earlier crashes.
//!
//! The file is not synced. It has to survive the process, not the machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use streamgauge_process::logging;
use tokio::sync::{Notify, watch};

/// A job is paused after this many consecutive crashes.
const CRASHES_MAX: u32 = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);

/// Offsets keyed by task name, such as `merge 0 of 17`.
type Offsets = BTreeMap<String, i64>;

/// The content of the file, by job.
type Jobs = BTreeMap<String, Job>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Job {
    /// The number of consecutive crashes before the process that wrote the file started.
    crashes: u32,
    /// The highest offset that each task had reached at those crashes.
    furthest: Offsets,
    working: Offsets,
}

impl Job {
    /// Counts a crash. Returns false if the job was not active in it and is not already a suspect.
    fn count_crash(&mut self) -> bool {
        if self.working.is_empty() {
            return self.crashes >= CRASHES_MAX;
        }
        let mut is_repetition = false;
        for (task, offset) in std::mem::take(&mut self.working) {
            let furthest = self.furthest.entry(task).or_insert(i64::MIN);
            is_repetition |= offset <= *furthest;
            *furthest = offset.max(*furthest);
        }
        self.crashes = if is_repetition { self.crashes + 1 } else { 1 };
        true
    }
}

#[derive(Debug, Default)]
pub struct CrashDetector {
    /// The jobs that were active at the last crash, and earlier suspects.
    history: Mutex<Jobs>,
    activities: Mutex<Vec<Weak<Activity>>>,
    changed: Arc<Notify>,
}

/// Records what one task of a job is currently processing.
#[derive(Debug)]
pub(crate) struct Activity {
    job: String,
    version_id: i64,
    /// The kind of work, the partition and the offset.
    place: Mutex<Option<(&'static str, i32, i64)>>,
    changed: Arc<Notify>,
}

impl Activity {
    pub fn begin(&self, kind: &'static str, partition: i32, offset: i64) {
        *lock(&self.place) = Some((kind, partition, offset));
        self.changed.notify_one();
    }

    pub fn end(&self) {
        *lock(&self.place) = None;
    }

    pub fn during<T>(
        &self,
        kind: &'static str,
        partition: i32,
        offset: i64,
        work: impl FnOnce() -> T,
    ) -> T {
        self.begin(kind, partition, offset);
        let outcome = work();
        self.end();
        outcome
    }
}

impl CrashDetector {
    /// Loads the file that the previous process left, and counts its crash.
    pub fn open(file: &Path) -> CrashDetector {
        let read = fs::read(file).and_then(|text| Ok(serde_json::from_slice(&text)?));
        let mut history: Jobs = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                logging::warn!(file = %file.display(), %error, "earlier crashes are not counted");
            }
            Jobs::new()
        });
        history.retain(|_, job| job.count_crash());
        let detector = CrashDetector {
            history: Mutex::new(history),
            ..CrashDetector::default()
        };
        // Save before any job runs, so that this crash is counted once even if another follows.
        if file.exists() {
            save(file, &lock(&detector.history));
        }
        detector
    }

    /// The jobs that must not run, because they may have crashed the broker.
    pub(crate) fn suspects(&self) -> Vec<String> {
        let history = lock(&self.history);
        let suspects = history.iter().filter(|(_, job)| job.crashes >= CRASHES_MAX);
        suspects.map(|(name, _)| name.clone()).collect()
    }

    /// Why a job must not run, if it is among the [`CrashDetector::suspects`].
    pub(crate) fn suspicion(&self, job: &str, broker: i32) -> Option<String> {
        let crashes = lock(&self.history).get(job)?.crashes;
        (crashes >= CRASHES_MAX).then(|| {
            format!(
                "broker {broker} died {crashes} times in a row while this job was at work, without \
                 progress; check the job's limits and the broker's memory"
            )
        })
    }

    /// Drops the crashes of a job that is paused in the metadata, or deleted.
    pub(crate) fn forget(&self, job: &str) {
        lock(&self.history).remove(job);
        self.changed.notify_one();
    }

    /// Registers a task's activity. Offsets are compared only within one `version_id`, because a
    /// reset rewinds them.
    pub(crate) fn activity(&self, job: &str, version_id: i64) -> Arc<Activity> {
        let activity = Arc::new(Activity {
            job: job.to_owned(),
            version_id,
            place: Mutex::default(),
            changed: Arc::clone(&self.changed),
        });
        let mut activities = lock(&self.activities);
        if activities.len() == activities.capacity() {
            activities.retain(|activity| activity.strong_count() > 0);
        }
        activities.push(Arc::downgrade(&activity));
        activity
    }

    /// Keeps the file up to date until `stop` is set, then removes it. Do not run this on the jobs'
    /// threads, which a job may block.
    pub async fn watch(self: Arc<Self>, file: PathBuf, mut stop: watch::Receiver<bool>) {
        let (mut saved, mut before) = (lock(&self.history).clone(), Vec::new());
        loop {
            let next_sample = async {
                if before.is_empty() {
                    self.changed.notified().await;
                }
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            };
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                () = next_sample => {}
            }
            let working = self.working();
            let mut jobs = lock(&self.history).clone();
            for (job, task, offset) in working.iter().filter(|place| before.contains(*place)) {
                jobs.entry(job.clone())
                    .or_default()
                    .working
                    .insert(task.clone(), *offset);
            }
            before = working;
            if jobs != saved {
                saved = jobs.clone();
                let file = file.clone();
                drop(tokio::task::spawn_blocking(move || save(&file, &jobs)).await);
            }
        }
        // Ignore errors: the file exists only if a job has stayed at one offset for a while.
        drop(tokio::task::spawn_blocking(move || fs::remove_file(file)).await);
    }

    /// The job, task name and offset of each activity in progress.
    fn working(&self) -> Vec<(String, String, i64)> {
        let activities = lock(&self.activities);
        let working = activities.iter().filter_map(|activity| {
            let activity = activity.upgrade()?;
            let (kind, partition, offset) = (*lock(&activity.place))?;
            let task = format!("{kind} {partition} of {}", activity.version_id);
            Some((activity.job.clone(), task, offset))
        });
        working.collect()
    }
}

fn save(file: &Path, jobs: &Jobs) {
    let new = file.with_extension("new");
    let text = serde_json::to_vec(jobs).map_err(io::Error::from);
    if let Err(error) = text
        .and_then(|text| fs::write(&new, text))
        .and_then(|()| fs::rename(&new, file))
    {
        // Remove the file, since a stale one would blame the wrong job. Log only at debug level,
        // since the partitions already report a full or failed disk.
        logging::debug!(file = %file.display(), %error, "the activity of jobs cannot be saved");
        drop(fs::remove_file(file));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a job is suspected after crashes at which it was working at these offsets.
    fn is_suspected(offsets: &[Option<i64>]) -> bool {
        let mut job = Job::default();
        for offset in offsets {
            job.working
                .extend(offset.map(|offset| ("merge 0".to_owned(), offset)));
            if !job.count_crash() {
                job = Job::default();
            }
        }
        job.crashes >= CRASHES_MAX
    }

    #[test]
    fn a_job_that_was_reset_makes_progress_at_lower_offsets() {
        let mut job = Job::default();
        for (version_id, offset) in [(1, 1_000), (2, 100), (2, 500)] {
            let detector = CrashDetector::default();
            let activity = detector.activity("job", version_id);
            activity.begin("combine", 0, offset);
            let working = detector.working().into_iter();
            job.working = working.map(|(_, task, offset)| (task, offset)).collect();
            job.count_crash();
        }
        assert_eq!(job.crashes, 1);
    }

    #[test]
    fn only_crashes_in_a_row_without_progress_make_a_job_suspect() {
        assert!(!is_suspected(&[Some(5), Some(5)]));
        assert!(is_suspected(&[Some(5), Some(5), Some(5)]));
        assert!(is_suspected(&[Some(5), Some(9), Some(7), Some(8)]));
        assert!(is_suspected(&[Some(5), Some(5), Some(5), None]));
        assert!(!is_suspected(&[Some(5), Some(6), Some(7), Some(8)]));
        assert!(!is_suspected(&[Some(5), Some(5), None, Some(5)]));
    }
}
