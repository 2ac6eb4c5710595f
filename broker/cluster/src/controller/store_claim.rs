//! The cluster's claim on its folder of the remote store, and how far its restore has come.
//! docs/internals/tiered-storage.md explains how epochs fence an earlier cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreClaim {
    /// `None` until the controller has looked at the store. It never changes after that.
    pub epoch: Option<Epoch>,
    /// An image in the store is numbered by its offset in the metadata log plus this, which rises
    /// when that log has gone back. A new cluster raises it to 1 once its marker is in the store.
    pub image_base: u64,
    /// No broker serves clients while this is set.
    pub restore: Option<Restore>,
}

/// One of the clusters that have had the same cluster id. A restore begins a later epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch {
    /// 0 for a cluster that was not restored.
    pub number: u64,
    /// Random. It orders two clusters that have taken the same number at once.
    pub id: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The object that says what is restored. `None` until the controller has chosen that.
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
    /// The reverse of `to_string`.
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
