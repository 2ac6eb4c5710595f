//! The records of single rows that a late record can revise. As a window's bounds do, the row's
//! time and its origin complete its key, and take no part in the choice of its partition:
//!
//! ```text
//! {"card":"c1","row_time":1767225600000,"row_id":{"partition":0,"offset":7}}
//! ```

use std::borrow::Cow;

use memchr::memmem;
use streamgauge_protocol::batch::RecordRef;

/// The last members of such a key.
pub(crate) const ROW_TIME: &str = "row_time";
pub(crate) const ROW_ID: &str = "row_id";
/// The header of a revision or a tombstone. It has the row that this replaces, as JSON.
pub const REPLACES_HEADER: &str = "streamgauge.replaces";

/// The part of a key that chooses its partition. The rows of records without a key are spread.
pub fn partition_key(key: &[u8]) -> Cow<'_, [u8]> {
    match memmem::find(key, b",\"row_time\":").map(|end| &key[..end]) {
        None | Some(b"{\"key\":null") => Cow::Borrowed(key),
        Some(columns) => Cow::Owned([columns, b"}"].concat()),
    }
}

/// True for the key of a single row.
pub fn has_row_id(key: &[u8]) -> bool {
    memmem::find(key, b",\"row_time\":").is_some()
}

/// See [`REPLACES_HEADER`].
pub(crate) fn replaced_row<'r>(record: &RecordRef<'r>) -> Option<&'r [u8]> {
    let mut headers = record.headers.map_while(Result::ok);
    headers.find(|it| it.key == REPLACES_HEADER)?.value
}
