//! Objects that are read whole: manifests, metadata images and the plan of a restore.
//!
//! ```text
//! name       PREFIX-ID-BYTES
//! content    body | crc32
//! ```
//!
//! A listing gives only names, so the name has the size. The id is random.

use crate::names::random_id;
use crate::store::Store;
use crate::tree::verified;

/// Each request must end within the store's time limit.
const PART_BYTES: u64 = 8 << 20;

/// Returns the name.
pub async fn put(store: &dyn Store, prefix: &str, mut body: Vec<u8>) -> Result<String, String> {
    body.extend(crc32fast::hash(&body).to_be_bytes());
    let name = format!("{prefix}-{:016x}-{}", random_id(), body.len());
    store.put(&name, body.into()).await?;
    Ok(name)
}

/// Returns the body.
pub async fn get(store: &dyn Store, name: &str) -> Result<Vec<u8>, String> {
    let bytes = name.rsplit('-').next().and_then(|it| it.parse().ok());
    let mut content = read(store, name, bytes.ok_or_else(|| damaged(name))?).await?;
    let body_bytes = verified(&content).ok_or_else(|| damaged(name))?.len();
    content.truncate(body_bytes);
    Ok(content)
}

/// The first bytes of any object.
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
