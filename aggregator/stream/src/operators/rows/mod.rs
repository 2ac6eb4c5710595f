//! The rows between the operators of a tree: their batches, their order and their memory.

pub(crate) mod buffer;
pub(crate) mod changes;
pub(crate) mod order;
pub(crate) mod packed_rows;
pub(crate) mod prefetch;
pub(crate) mod reports;
