//! Records how much of a shard's `raft-state` was durable, so that a file which is missing or cut
//! is not taken for one without votes.
//!
//! ```text
//! raft-state-N.checkpoint   checksum of the first record, durable bytes | crc32
//! ```
//!
//! It lies beside the shard's directory, to outlast its loss. It is never synced, so it may say
//! less than is true. A rewritten state has another first record, to which it does not apply.

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::log::checkpoints::{checked, overwrite, with_checksum};
use crate::segment::read_whole;

/// The checkpoint of the shard with this directory.
pub fn path(directory: &Path) -> PathBuf {
    directory.with_extension("checkpoint")
}

/// A failure only means that less damage is detected.
pub(super) fn write(disk: &dyn Disk, directory: &Path, first_crc: u32, durable: u64) {
    let text = with_checksum(format!("{first_crc} {durable}\n"));
    drop(overwrite(disk, &path(directory), text.into_bytes()));
}

/// The bytes that a state with this first record must have. `None` stands for no whole record.
pub(super) fn durable_bytes(disk: &dyn Disk, directory: &Path, first_crc: Option<u32>) -> u64 {
    let read = || {
        let bytes = read_whole(disk, &path(directory)).ok()?;
        let (crc, durable) = checked(&bytes)?.trim_end().split_once(' ')?;
        let applies = first_crc.is_none() || first_crc == crc.parse().ok();
        durable.parse().ok().filter(|_| applies)
    };
    read().unwrap_or(0)
}
