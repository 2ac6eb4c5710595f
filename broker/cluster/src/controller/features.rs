//! The table of features, each with the first [level](super::levels) at which a broker may use it.
//!
//! Every check of a level names a [`Feature`]; the test `layout` enforces that. A feature leaves
//! the table once the last release has it, since no older broker can be in the cluster.

use super::image::Image;

/// A format or behaviour that the last release does not support. A new one belongs to the highest
/// level, or to a new level if the highest has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Jobs stored as typed records.
    JobRecords,
    /// The daily extremes in the state of anomaly rules.
    AnomalyExtremes,
    /// Jobs in which late records revise individual rows.
    RevisedRows,
    /// Jobs with the state format 5.
    ValueDefaults,
    /// Resets that delete single rows, or stage the rows of a table.
    ReplacedRows,
    /// The sessions of the web UI in the metadata.
    WebSessions,
}

impl Feature {
    /// The first level with this feature.
    pub const fn level(self) -> i16 {
        match self {
            Self::JobRecords
            | Self::AnomalyExtremes
            | Self::RevisedRows
            | Self::ValueDefaults
            | Self::ReplacedRows
            | Self::WebSessions => 35,
        }
    }
}

impl Image {
    /// True if the cluster's level allows the feature, so that every broker supports it.
    pub fn supports(&self, feature: Feature) -> bool {
        self.level() >= feature.level()
    }
}
