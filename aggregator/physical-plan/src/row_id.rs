//! The keys of single rows that a late record can revise. Like a window's bounds, the row's time
//! and origin complete the key, but do not affect its partition:
//!
//! ```text
//! {"card":"c1","row_time":1767225600000,"row_id":{"partition":0,"offset":7}}
//! ```

use std::borrow::Cow;

use memchr::memmem;
use streamgauge_protocol::batch::RecordRef;

/// The names of the last two members of a revisable row's key.
pub(crate) const ROW_TIME: &str = "row_time";
pub(crate) const ROW_ID: &str = "row_id";
/// The header in which a revision or a tombstone carries the replaced row, as JSON.
pub const REPLACES_HEADER: &str = "streamgauge.replaces";

/// The part of a key that selects its partition. If the source record had no key, this is the whole
/// key, which spreads such rows over the partitions.
pub fn partition_key(key: &[u8]) -> Cow<'_, [u8]> {
    match memmem::find(key, b",\"row_time\":").map(|end| &key[..end]) {
        None | Some(b"{\"key\":null") => Cow::Borrowed(key),
        Some(columns) => Cow::Owned([columns, b"}"].concat()),
    }
}

/// True if `key` belongs to a single revisable row.
pub fn has_row_id(key: &[u8]) -> bool {
    memmem::find(key, b",\"row_time\":").is_some()
}

/// See [`REPLACES_HEADER`].
pub(crate) fn replaced_row<'r>(record: &RecordRef<'r>) -> Option<&'r [u8]> {
    let mut headers = record.headers.map_while(Result::ok);
    headers.find(|it| it.key == REPLACES_HEADER)?.value
}
