//! The ids of data directories that replace lost ones.
//!
//! A broker's first directory has a random id. The controller chooses the id of each later one: a
//! version 8 UUID that ends in the metadata quorum's epoch at which the former directory was
//! abandoned. So a broker whose metadata is behind can still order a peer's directories, and the id
//! itself shows that a directory is a replacement.

use uuid::{Builder, Uuid};

const VERSION: usize = 8;
const EPOCH_MASK: u128 = (1 << 48) - 1;

/// The id of the directory that replaces another one at `epoch`. It takes its other bits from
/// `random`.
pub fn replacement(random: Uuid, epoch: u64) -> Uuid {
    let bits = (random.as_u128() & !EPOCH_MASK) | (u128::from(epoch) & EPOCH_MASK);
    Builder::from_custom_bytes(bits.to_be_bytes()).into_uuid()
}

/// The epoch at which the directory has replaced another one; 0 for a broker's first directory.
pub fn replacement_epoch(directory_id: Uuid) -> u64 {
    match directory_id.get_version_num() {
        VERSION => (directory_id.as_u128() & EPOCH_MASK) as u64,
        _ => 0,
    }
}
