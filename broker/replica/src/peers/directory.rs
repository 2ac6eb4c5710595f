//! The ids of data directories that replace lost ones.
//!
//! A broker's first directory has a random id. The controller chooses the id of each later one: a
//! UUID of version 8 that ends in the epoch of the metadata quorum at which the former directory
//! was given up. So a broker whose metadata is behind can tell a later directory of a peer from an
//! earlier one, and the directory itself says that it is a replacement.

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
