//! Objects that are read whole: manifests, metadata images and the plan of a restore.
//!
//! ```text
//! name       PREFIX-ID-BYTES
//! content    body | crc32
//! ```
//!
//! The name includes the size, since a listing returns only names. The id is random.

use crate::names::random_id;
use crate::store::Store;
use crate::tree::verified;

/// The maximum size of one read request, so that each ends within the store's timeout.
const PART_BYTES: u64 = 8 << 20;

/// Uploads `body` with a checksum, and returns the name of the new object.
pub async fn put(store: &dyn Store, prefix: &str, mut body: Vec<u8>) -> Result<String, String> {
    body.extend(crc32fast::hash(&body).to_be_bytes());
    let name = format!("{prefix}-{:016x}-{}", random_id(), body.len());
    store.put(&name, body.into()).await?;
    Ok(name)
}

/// Downloads an object, verifies its checksum, and returns its body.
pub async fn get(store: &dyn Store, name: &str) -> Result<Vec<u8>, String> {
    let bytes = name.rsplit('-').next().and_then(|it| it.parse().ok());
    let mut content = read(store, name, bytes.ok_or_else(|| damaged(name))?).await?;
    let body_bytes = verified(&content).ok_or_else(|| damaged(name))?.len();
    content.truncate(body_bytes);
    Ok(content)
}

/// Reads the first `bytes` bytes of any object, in ranges of at most [`PART_BYTES`].
pub async fn read(store: &dyn Store, name: &str, bytes: u64) -> Result<Vec<u8>, String> {
    let (mut content, mut from) = (Vec::new(), 0);
    while from < bytes {
        let to = bytes.min(from + PART_BYTES);
        let part = store.get(name, from..to).await?;
        content.extend_from_slice(&part);
        from = to;
    }
    Ok(content)
}

pub fn damaged(name: &str) -> String {
    format!("object {name} is damaged")
}
