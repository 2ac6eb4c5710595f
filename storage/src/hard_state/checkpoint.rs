//! Records how much of a shard's `raft-state` file was durable, so that a missing or truncated file
//! is not mistaken for one without votes.
//!
//! ```text
//! raft-state-N.checkpoint   checksum of the first record, durable bytes | crc32
//! ```
//!
//! The checkpoint is stored beside the shard's directory, to survive the loss of that directory. It
//! is never synced, so it may understate the durable length. It does not apply to a rewritten
//! `raft-state`, which has a different first record.

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::log::checkpoints::{checked, overwrite, with_checksum};
use crate::segment::read_whole;

/// The path of the checkpoint file for the shard in `directory`.
pub fn path(directory: &Path) -> PathBuf {
    directory.with_extension("checkpoint")
}

/// Writes the checkpoint. Errors are ignored, as they only weaken the detection of corruption.
pub(super) fn write(disk: &dyn Disk, directory: &Path, first_crc: u32, durable: u64) {
    let text = with_checksum(format!("{first_crc} {durable}\n"));
    drop(overwrite(disk, &path(directory), text.into_bytes()));
}

/// Returns the minimum length of the `raft-state` whose first record has the checksum `first_crc`
/// (`None` if it has no complete record). Returns 0 if no checkpoint applies.
pub(super) fn durable_bytes(disk: &dyn Disk, directory: &Path, first_crc: Option<u32>) -> u64 {
    let read = || {
        let bytes = read_whole(disk, &path(directory)).ok()?;
        let (crc, durable) = checked(&bytes)?.trim_end().split_once(' ')?;
        let applies = first_crc.is_none() || first_crc == crc.parse().ok();
        durable.parse().ok().filter(|_| applies)
    };
    read().unwrap_or(0)
}
