//! The cluster's claim on its folder of the remote store, and the progress of its restore.
//! docs/internals/tiered-storage.md explains how epochs fence an earlier cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreClaim {
    /// This cluster's epoch. `None` until the controller has read the store; constant after that.
    pub epoch: Option<Epoch>,
    /// Added to an image's metadata log offset to number it in the store. It rises when that log
    /// has gone back. A new cluster raises it to 1 once its marker is in the store.
    pub image_base: u64,
    /// The restore in progress, if any. No broker serves clients while this is set.
    pub restore: Option<Restore>,
}

/// Identifies one of the clusters that have had the same cluster id. A restore begins a later
/// epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch {
    /// 0 for a cluster that was not restored.
    pub number: u64,
    /// A random tie-breaker between two clusters that took the same `number` concurrently.
    pub id: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The name of the object with the restore plan. `None` until the controller has made the plan.
    pub plan: Option<String>,
    /// How many of the plan's metadata records are in the log.
    pub applied: usize,
}

impl StoreClaim {
    /// The claim of a new cluster that is to be restored.
    pub(super) fn of_restore() -> Self {
        Self {
            restore: Some(Restore::default()),
            ..Self::default()
        }
    }

    /// Whether the cluster is being restored, or has been.
    pub fn began_with_restore(&self) -> bool {
        self.restore.is_some() || self.epoch.is_some_and(|it| it.number > 0)
    }
}

impl Epoch {
    /// Parses the format that `to_string` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (number, id) = text.split_once('-')?;
        Some(Self {
            number: number.parse().ok()?,
            id: u64::from_str_radix(id, 16).ok()?,
        })
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{:016x}", self.number, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_tells_a_restored_cluster_from_a_new_one() {
        let claimed = |number| StoreClaim {
            epoch: Some(Epoch { number, id: 9 }),
            ..StoreClaim::default()
        };
        assert!(!StoreClaim::default().began_with_restore());
        assert!(!claimed(0).began_with_restore());
        assert!(StoreClaim::of_restore().began_with_restore());
        assert!(claimed(1).began_with_restore());
    }
}
