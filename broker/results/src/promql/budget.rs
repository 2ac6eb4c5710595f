//! Resource limits for the evaluation of one query.
//!
//! Only operations that add data are charged. All others return at most as much as they consume.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use super::PromqlError;
use super::memory::{Memory, TEXT_OVERHEAD_BYTES, bytes_of};
use super::value::Labels;

/// The maximum number of uncompressed samples that a query's selectors may return.
const SELECTED_MAX: usize = 2_000_000;
/// The maximum number of samples that a query's functions and operators may add. It also limits the
/// steps of a subquery.
pub(super) const COMPUTED_MAX: usize = 2_000_000;
/// The maximum bytes that a query's functions and operators may add to labels.
const LABEL_BYTES_MAX: usize = 32 << 20;
/// The memory charged per sample: 16 bytes, plus 50% that an operator can hold.
const SAMPLE_BYTES: usize = 24;
/// The memory charged per series, for its entries in vectors and operators' hash tables.
const SERIES_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Budget {
    selected: AtomicUsize,
    computed: AtomicUsize,
    label_bytes: AtomicUsize,
    /// The sample count of the longest compressed series, which sizes the memory for decoding.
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

    /// Charges a series without its samples. Labels count twice, as operators copy them into keys.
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

    /// Fails if adding `bytes` to labels would exceed the limit. Call this before adding them.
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

    /// Fails if the query was cancelled. Long loops call this in every iteration.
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
