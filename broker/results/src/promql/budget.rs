//! The limits of one evaluation.
//!
//! Only operations that add data are charged. All others return at most as much as they consume.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use super::PromqlError;
use super::memory::{Memory, TEXT_OVERHEAD_BYTES, bytes_of};
use super::value::Labels;

/// The most samples that the selectors of a query may return uncompressed.
const SELECTED_MAX: usize = 2_000_000;
/// The most samples that its functions and operators may add. Also the most steps of a subquery.
pub(super) const COMPUTED_MAX: usize = 2_000_000;
/// The most text that they may add to labels.
const LABEL_BYTES_MAX: usize = 32 << 20;
/// A sample takes 16 bytes, and an operator can hold half as much again.
const SAMPLE_BYTES: usize = 24;
/// The entries of a series in vectors and in the tables of operators.
const SERIES_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Budget {
    selected: AtomicUsize,
    computed: AtomicUsize,
    label_bytes: AtomicUsize,
    /// The samples of the longest series that is decoded.
    decoded: AtomicUsize,
    is_cancelled: AtomicBool,
    memory: Arc<Memory>,
}

impl Budget {
    pub fn new(memory: Arc<Memory>) -> Budget {
        Budget {
            memory,
            ..Budget::default()
        }
    }

    /// Charges a series without its samples. Operators copy its labels, as their keys.
    pub fn hold(&self, labels: &Labels) -> Result<(), PromqlError> {
        self.memory.charge(SERIES_BYTES + 2 * bytes_of(labels))
    }

    pub fn select(&self, samples: usize) -> Result<(), PromqlError> {
        charge(&self.selected, samples, SELECTED_MAX, "selects")?;
        self.memory.charge(samples * SAMPLE_BYTES)
    }

    /// Charges compressed samples, and the room to decode them. One series is decoded at a time.
    pub fn select_packed(&self, samples: usize, bytes: usize) -> Result<(), PromqlError> {
        let more = samples.saturating_sub(self.decoded.fetch_max(samples, Relaxed));
        self.memory.charge(bytes + more * SAMPLE_BYTES)
    }

    pub fn compute(&self, samples: usize) -> Result<(), PromqlError> {
        charge(&self.computed, samples, COMPUTED_MAX, "computes")?;
        self.memory.charge(samples * SAMPLE_BYTES)
    }

    /// Fails unless labels may grow by so much. It is called before they do.
    pub fn check_label_bytes(&self, bytes: usize) -> Result<(), PromqlError> {
        if self.label_bytes.load(Relaxed).saturating_add(bytes) <= LABEL_BYTES_MAX {
            return Ok(());
        }
        Err(PromqlError::Failed(format!(
            "the query adds more than {} MiB to labels; select fewer series",
            LABEL_BYTES_MAX >> 20
        )))
    }

    pub fn add_label(&self, name: &str, value: &str) -> Result<(), PromqlError> {
        let bytes = name.len() + value.len();
        self.check_label_bytes(bytes)?;
        self.label_bytes.fetch_add(bytes, Relaxed);
        self.memory
            .charge(2 * (bytes + size_of::<[String; 4]>() + 2 * TEXT_OVERHEAD_BYTES))
    }

    pub fn add_series(&self, labels: &Labels, steps: usize) -> Result<(), PromqlError> {
        self.compute(steps)?;
        self.hold(labels)?;
        let mut labels = labels.iter();
        labels.try_for_each(|(name, value)| self.add_label(name, value))
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Fails once the caller no longer waits. Long loops call it in each round.
    pub fn check_cancelled(&self) -> Result<(), PromqlError> {
        match self.is_cancelled.load(Relaxed) {
            true => Err(PromqlError::Failed("the query was cancelled".to_owned())),
            false => Ok(()),
        }
    }
}

fn charge(used: &AtomicUsize, samples: usize, max: usize, verb: &str) -> Result<(), PromqlError> {
    if samples <= max && used.fetch_add(samples, Relaxed) + samples <= max {
        return Ok(());
    }
    Err(PromqlError::Failed(format!(
        "the query {verb} more than {max} samples; choose fewer series, a shorter time or longer \
         steps"
    )))
}
