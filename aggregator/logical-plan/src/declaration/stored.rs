//! A version of a job as the cluster stores it. Its plan depends on nothing else, so every broker
//! compiles the same one, also for a replay.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::bindings::Bindings;
use super::secrets::without_secrets;

/// A declaration with all that the cluster has decided about it.
#[derive(Clone, Debug, Default)]
pub struct StoredJob {
    /// The declaration as its author wrote it, without credentials.
    pub text: Arc<str>,
    pub bindings: Bindings,
    pub state_format: StateFormat,
    /// False if it is serialized as a text with comments, which brokers of `metadata.version` 34
    /// can read; see [`crate::migrate`]. Two jobs that differ only in this are equal.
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
/// its layout until it moves to the current one.
///
/// Add no format for a corrected value, which applies to running jobs too. A changed layout comes
/// with a conversion of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StateFormat(pub u8);

impl StateFormat {
    /// The planner of the releases up to 0.1.3.
    pub const LEGACY: StateFormat = StateFormat(1);
    pub const LEVEL_32: StateFormat = StateFormat(2);
    pub const BOUND_NAMES: StateFormat = StateFormat(3);
    /// The last one that brokers of `metadata.version` 34 can run. Older jobs move up to it.
    pub const LEVEL_34: StateFormat = StateFormat(4);
    pub const CURRENT: StateFormat = StateFormat(5);

    pub fn is_legacy(self) -> bool {
        self == StateFormat::LEGACY
    }

    /// False if names and expressions are matched by their spelling.
    pub fn binds_names(self) -> bool {
        self > StateFormat::LEVEL_32
    }

    /// False if operators compare event times in whole milliseconds, and need one in each row.
    pub fn has_exact_times(self) -> bool {
        self > StateFormat::BOUND_NAMES
    }

    /// False if the state has numeric texts in alphabetical order, one series for a counter without
    /// names, windows in UTC beside `time.time_zone`, and upserts in the order of reading. Such a
    /// job also appends the records of a compacted topic.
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
