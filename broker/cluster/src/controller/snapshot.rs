//! Snapshots of the image, which allow the start of the metadata log to be truncated.
//!
//! The controller writes a snapshot into the log itself: one record for each piece of the image,
//! and nothing between them. Once they are committed, it moves the log's start up to the first of
//! them.
//!
//! ```text
//! log start after the snapshot ──┐
//!   … older records (to be removed) │ cluster │ broker │ topic │ topic │ end │ newer records …
//! ```
//!
//! A broker that has read the log up to a snapshot skips it. A broker that lacks earlier records,
//! because it is new or was down for long, builds its image from the snapshot.
//!
//! Only a complete snapshot is used. A controller may lose its leadership while writing one, and an
//! append that seemed to have failed may enter the log before one. So each record has the offset at
//! which its snapshot begins. The snapshot covers everything before that offset, and its records
//! must be consecutive from there on.

use super::image::{Image, Piece};
use super::levels;
use super::record::MetadataRecord;

/// The effect of a record on the image of a broker that follows the log.
#[derive(Debug)]
pub enum Step {
    /// The record changes the image.
    Apply(MetadataRecord),
    /// Replace the local image, which is older than the log's start, with this snapshot.
    Replace(Image),
    /// A complete snapshot, which should equal the local image.
    Confirm(Image),
    /// The record changes nothing.
    Pass,
}

/// A summary of the metadata log, from which the controller decides when to write a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// The offset at which the last whole snapshot begins.
    pub snapshot: Option<i64>,
    pub snapshot_bytes: u64,
    /// Bytes of the records after the snapshot, or of all records if there is none.
    pub newer_bytes: u64,
}

impl Contents {
    /// Whether a snapshot is due: the newer records exceed both `bytes_max` and twice the size of
    /// the last snapshot. So snapshots are at most a third of the bytes written.
    pub fn wants_snapshot(&self, bytes_max: u64) -> bool {
        self.newer_bytes > bytes_max.max(2 * self.snapshot_bytes)
    }
}

/// The cluster's feature level is higher than this build supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has {} {level}, and this broker knows versions {} to {}; \
     start it with the version of Streamgauge that the other brokers have",
    levels::METADATA_VERSION, levels::KNOWN.min, levels::KNOWN.max
)]
pub struct UnknownLevel {
    level: i16,
}

/// Turns the records of the log into steps of the image, in order.
#[derive(Debug, Default)]
pub struct Replay {
    /// The image lacks records that the log no longer holds.
    is_behind: bool,
    snapshot: Option<Partial>,
    contents: Contents,
}

/// A snapshot that has not been read to its end.
#[derive(Debug)]
struct Partial {
    begins_at: i64,
    next: i64,
    bytes: u64,
    image: Image,
}

impl Replay {
    pub fn contents(&self) -> Contents {
        self.contents
    }

    /// Whether the image waits for a snapshot.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Records that the next record has been deleted from the log, so that a snapshot is needed.
    pub fn miss(&mut self) {
        self.is_behind = true;
        self.snapshot = None;
    }

    /// Processes the next record, of length `bytes`, and returns its effect on the image.
    pub fn take(
        &mut self,
        offset: i64,
        bytes: usize,
        record: MetadataRecord,
    ) -> Result<Step, UnknownLevel> {
        if let Some(level) = level_in(&record)
            && level > levels::KNOWN.max
        {
            return Err(UnknownLevel { level });
        }
        self.contents.newer_bytes += bytes as u64;
        let MetadataRecord::Snapshot { begins_at, piece } = record else {
            self.snapshot = None;
            return Ok(match self.is_behind {
                true => Step::Pass,
                false => Step::Apply(record),
            });
        };
        if begins_at == offset {
            self.snapshot = Some(Partial {
                begins_at,
                next: offset,
                bytes: 0,
                image: Image::default(),
            });
        }
        let Some(mut partial) = self
            .snapshot
            .take()
            .filter(|partial| partial.begins_at == begins_at && partial.next == offset)
        else {
            return Ok(Step::Pass);
        };
        partial.next += 1;
        partial.bytes += bytes as u64;
        if piece != Piece::End {
            partial.image.add(piece);
            self.snapshot = Some(partial);
            return Ok(Step::Pass);
        }
        self.contents = Contents {
            snapshot: Some(begins_at),
            snapshot_bytes: partial.bytes,
            newer_bytes: 0,
        };
        Ok(match std::mem::take(&mut self.is_behind) {
            true => Step::Replace(partial.image),
            false => Step::Confirm(partial.image),
        })
    }
}

fn level_in(record: &MetadataRecord) -> Option<i16> {
    match record {
        MetadataRecord::Level { level } => Some(*level),
        MetadataRecord::Snapshot {
            piece: Piece::Cluster { level, .. },
            ..
        } => *level,
        _ => None,
    }
}

#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod tests;
