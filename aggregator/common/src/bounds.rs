//! Size limits on what a job computes from one record. The record's own size is no limit: a
//! declaration can repeat a field a hundred times, and a function can square the length of a text.

/// The maximum size of a row: the selected columns, or the group key and the aggregates' arguments.
/// The same limit applies to the texts that an expression holds at one time.
pub const ROW_BYTES_MAX: usize = 16 << 20;

/// The maximum length to which a function may grow a value. Nested calls would multiply the growth.
pub const GROWN_BYTES_MAX: usize = 1 << 20;

/// The most array elements or map entries that a function processes.
pub const ELEMENTS_MAX: usize = 100_000;

/// The maximum total size of the rows that one record is split into.
pub const SPLIT_BYTES_MAX: usize = 32 << 20;

/// The overhead of a header in a row, beside its name and its value.
pub const HEADER_BYTES: usize = 64;

/// The bytes of key and value that a dead letter keeps if the record or result is too large.
pub const TRUNCATED_BYTES: usize = 64 << 10;

/// Checks a row's size against `ROW_BYTES_MAX`. The error is the reason for its dead letter.
#[inline]
pub fn check_row(bytes: usize) -> Result<(), &'static str> {
    match bytes <= ROW_BYTES_MAX {
        true => Ok(()),
        false => Err("the row is larger than 16 MiB; select fewer or shorter values"),
    }
}
