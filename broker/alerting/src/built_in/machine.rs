//! The health data that only a broker itself can collect: its disk, its certificates, the remote
//! store, and its dead letters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The latest reading of a broker's machine, with that broker's thresholds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// The usage of the data directory's disk. `None` if it cannot be read.
    pub disk: Option<DiskUsage>,
    /// The certificates of all stores. Those of each store are sorted by expiry.
    pub certificates: Vec<Certificate>,
    /// Describes this broker's failure to access the remote store of tiered topics, if any.
    pub(crate) remote_failure: Option<String>,
    /// Describes the last save point, if it is overdue.
    pub(crate) overdue_save_point: Option<String>,
    /// A description of the recent dead letter failure of each share group that has one.
    pub(crate) dead_letter_failures: BTreeMap<String, String>,
    pub(crate) disk_percent_max: u64,
    pub(crate) certificate_days_min: i64,
}

/// The usage of a disk. Blocks that are reserved for root count as neither used nor available.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DiskUsage {
    pub used_bytes: u64,
    pub available_bytes: u64,
}

impl DiskUsage {
    pub fn size_bytes(self) -> u64 {
        self.used_bytes.saturating_add(self.available_bytes)
    }

    /// The percentage in use, rounded up as by `df`.
    pub(crate) fn percent(self) -> u64 {
        let size = u128::from(self.size_bytes().max(1));
        u64::try_from((u128::from(self.used_bytes) * 100).div_ceil(size)).unwrap_or(100)
    }
}

/// A certificate that a listener serves, or verifies its peers with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Certificate {
    pub listener: String,
    /// `keystore` or `truststore`.
    pub store: String,
    pub subject: String,
    pub serial: String,
    /// In milliseconds since the epoch.
    pub not_after_ms: i64,
}
