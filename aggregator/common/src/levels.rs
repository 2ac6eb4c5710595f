//! The levels (format versions) of the three formats in which a job stores its state.
//!
//! Brokers of two releases may run the same job in turn, and share its internal topic, so each
//! format has a level. Raise a format's level here when you change it in a way that an older
//! program cannot read. (Accumulators appear in both partial results and snapshots.) The start of a
//! job and each checkpoint record the [`Levels`] with which the job writes.
//!
//! A program that supports a new level must keep writing the old one until all brokers support the
//! new one. The cluster's `metadata.version` indicates when they do: see the broker's
//! `controller/levels`, which lists each new format. The program must also keep reading every level
//! that a release has written.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// One of the versioned formats of a job's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The partial results that combine sends to merge; see `aggregates/partial`.
    Partials,
    /// The state of a merger; see `stream/merge/snapshot`.
    Snapshots,
    /// The layout of snapshots in the log; see the broker's `jobs/internal`.
    Checkpoints,
}

/// The level of each format that a job writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Levels {
    pub partials: u8,
    pub snapshots: u8,
    pub checkpoints: u8,
}

impl Levels {
    /// The levels of a job of the first release, which did not record any.
    pub const LEGACY: Levels = Levels {
        partials: 0,
        snapshots: 0,
        checkpoints: 0,
    };

    /// The levels that this program writes.
    pub const KNOWN: Levels = Levels {
        partials: 4,
        snapshots: 4,
        checkpoints: 2,
    };

    /// Fails if one of the three formats is newer than this program.
    pub fn check(self) -> Result<(), LevelError> {
        check(Format::Partials, self.partials)?;
        check(Format::Snapshots, self.snapshots)?;
        check(Format::Checkpoints, self.checkpoints)
    }
}

/// Fails if the level is newer than this program.
pub fn check(format: Format, level: u8) -> Result<(), LevelError> {
    let (what, known) = format.known();
    match level <= known {
        true => Ok(()),
        false => Err(LevelError::Newer { what, level, known }),
    }
}

impl Format {
    /// The error for an older level that no release has written, and that therefore has no reader.
    pub fn unreleased(self, level: u8) -> LevelError {
        let (what, known) = self.known();
        LevelError::Older { what, level, known }
    }

    fn known(self) -> (&'static str, u8) {
        match self {
            Format::Partials => ("partial results", Levels::KNOWN.partials),
            Format::Snapshots => ("snapshots", Levels::KNOWN.snapshots),
            Format::Checkpoints => ("checkpoints", Levels::KNOWN.checkpoints),
        }
    }
}

/// Why this program cannot read what another version wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum LevelError {
    #[error(
        "the job's {what} were written by a newer version, at level {level}; this one knows level {known}"
    )]
    Newer {
        what: &'static str,
        level: u8,
        known: u8,
    },
    /// Occurs only with state from development builds between two releases.
    #[error(
        "the job's {what} were written by an older version, at level {level}; this one knows level {known}"
    )]
    Older {
        what: &'static str,
        level: u8,
        known: u8,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_older_level_is_accepted_and_no_newer_one() {
        for format in [Format::Partials, Format::Snapshots, Format::Checkpoints] {
            let (_, known) = format.known();
            assert!((0..=known).all(|level| check(format, level).is_ok()));
            let newer = check(format, known + 1);
            assert!(matches!(newer, Err(LevelError::Newer { .. })));
        }
        assert_eq!(Levels::LEGACY.check(), Ok(()));
    }
}
