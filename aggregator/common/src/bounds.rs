//! Bounds on what a job makes of one record. A declaration can repeat a field a hundred times, and
//! a function can square the length of a text, so the size of the record bounds nothing.

/// The most bytes of a row: the selected columns, or the group key and the aggregates' arguments.
/// The texts that an expression holds at one time have the same bound.
pub const ROW_BYTES_MAX: usize = 16 << 20;

/// The length up to which a function may make a value grow. Nested calls would multiply it.
pub const GROWN_BYTES_MAX: usize = 1 << 20;

/// The most elements of an array, or entries of a map, that a function takes apart.
pub const ELEMENTS_MAX: usize = 100_000;

/// The most bytes of all rows that a record is split into.
pub const SPLIT_BYTES_MAX: usize = 32 << 20;

/// The overhead of a header in a row, beside its name and its value.
pub const HEADER_BYTES: usize = 64;

/// How much of its key and its value a dead letter keeps if the record or result is too large.
pub const TRUNCATED_BYTES: usize = 64 << 10;

/// Fails with the reason for a dead letter if a row has grown too large.
#[inline]
pub fn check_row(bytes: usize) -> Result<(), &'static str> {
    match bytes <= ROW_BYTES_MAX {
        true => Ok(()),
        false => Err("the row is larger than 16 MiB; select fewer or shorter values"),
    }
}
