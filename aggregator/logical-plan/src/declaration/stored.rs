//! A version of a job as the cluster stores it. Its plan depends on nothing else, so every broker
//! compiles the same one, also for a replay.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::bindings::Bindings;
use super::secrets::without_secrets;

/// A declaration with the bindings and the state format that the cluster has chosen for it.
#[derive(Clone, Debug, Default)]
pub struct StoredJob {
    /// The declaration as its author wrote it, without credentials.
    pub text: Arc<str>,
    pub bindings: Bindings,
    pub state_format: StateFormat,
    /// True if the job is serialized as a record, and false if as a text with comments, which
    /// brokers of `metadata.version` 34 can read; see [`crate::migrate`]. Equality ignores this
    /// field.
    pub is_record: bool,
}

impl StoredJob {
    /// A declaration that has just been submitted, and has no bindings yet.
    pub fn new(text: &str) -> StoredJob {
        StoredJob {
            text: without_secrets(text).into(),
            ..StoredJob::default()
        }
    }

    /// Another declaration with the bindings and the state format of this one.
    pub fn with_text(&self, text: &str) -> StoredJob {
        StoredJob {
            text: without_secrets(text).into(),
            ..self.clone()
        }
    }

    pub fn with_bindings(&self, bindings: Bindings) -> StoredJob {
        StoredJob {
            text: Arc::clone(&self.text),
            bindings,
            ..*self
        }
    }

    fn identity(&self) -> (&str, &Bindings, StateFormat) {
        (&self.text, &self.bindings, self.state_format)
    }
}

impl PartialEq for StoredJob {
    fn eq(&self, other: &StoredJob) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for StoredJob {}

impl Hash for StoredJob {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.identity().hash(hasher);
    }
}

impl From<&StoredJob> for StoredJob {
    fn from(job: &StoredJob) -> StoredJob {
        job.clone()
    }
}

impl From<String> for StoredJob {
    fn from(text: String) -> StoredJob {
        StoredJob::new(&text)
    }
}

impl<T: AsRef<str> + ?Sized> From<&T> for StoredJob {
    fn from(text: &T) -> StoredJob {
        StoredJob::new(text.as_ref())
    }
}

/// The layout of a job's state: which operators it has, and what their slots hold. A version keeps
/// its layout until it is migrated to the current one.
///
/// Do not add a format for a fix to a computed value, since such fixes apply to running jobs too. A
/// changed layout needs a conversion of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StateFormat(pub u8);

impl StateFormat {
    /// The planner of the releases up to 0.1.3.
    pub const LEGACY: StateFormat = StateFormat(1);
    pub const LEVEL_32: StateFormat = StateFormat(2);
    pub const BOUND_NAMES: StateFormat = StateFormat(3);
    /// The newest format that brokers of `metadata.version` 34 can run. Older jobs are migrated to
    /// it.
    pub const LEVEL_34: StateFormat = StateFormat(4);
    pub const CURRENT: StateFormat = StateFormat(5);

    pub fn is_legacy(self) -> bool {
        self == StateFormat::LEGACY
    }

    /// True if names are bound to columns. Older formats match names and expressions by their text.
    pub fn binds_names(self) -> bool {
        self > StateFormat::LEVEL_32
    }

    /// True if event times are compared with their full precision. Older formats compare whole
    /// milliseconds, and need an event time in each row.
    pub fn has_exact_times(self) -> bool {
        self > StateFormat::BOUND_NAMES
    }

    /// True if the job has the defaults of `metadata.version` 35. Older formats order numeric texts
    /// alphabetically, treat a counter without series names as one series, use UTC windows despite
    /// `time.time_zone`, apply upserts in read order, and read a compacted topic as append-only.
    pub fn has_level_35_defaults(self) -> bool {
        self > StateFormat::LEVEL_34
    }

    /// The same job with this format.
    pub fn apply_to(self, job: impl Into<StoredJob>) -> StoredJob {
        StoredJob {
            state_format: self,
            ..job.into()
        }
    }
}

impl Default for StateFormat {
    fn default() -> StateFormat {
        StateFormat::CURRENT
    }
}
