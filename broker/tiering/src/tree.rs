//! The extents of a remote log form a tree whose root is in the Raft entry.
//!
//! When the root ends in a full run of extents of one level, they move into a page in the store.
//! The root thus grows with the logarithm of the number of objects. A page never changes, and is
//! deleted only after all its objects have expired.
//!
//! ```text
//! page    extents | crc32
//! ```

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_storage::log::remote::Extent;

pub type Page = Arc<[Extent]>;

/// Adds an object to a root. Returns the new pages, which must be uploaded before that root is
/// committed. Each has the sequence of the new object, which the sweep relies on.
pub fn append(root: &mut Vec<Extent>, object: Extent, fan_out: usize) -> Vec<(Extent, Bytes)> {
    let (mut last, mut pages) = (object, Vec::new());
    loop {
        root.push(last);
        let run = root.iter().rev().take_while(|it| it.level == last.level);
        // The run may be longer than `fan_out`, if a restore has appended the tail.
        let count = run.count();
        if count < fan_out {
            return pages;
        }
        let children = root.split_off(root.len() - count);
        let mut content = Vec::new();
        Extent::encode_all(&children, &mut content);
        content.extend(crc32fast::hash(&content).to_be_bytes());
        last.level += 1;
        last.index_bytes = content.len() as u32;
        last.id = object.id.wrapping_add(u64::from(last.level));
        last.bytes = 0;
        for child in &children {
            last.base_offset = last.base_offset.min(child.base_offset);
            last.position = last.position.min(child.position);
            last.bytes += child.bytes;
            last.max_timestamp = last.max_timestamp.max(child.max_timestamp);
            last.uploaded_ms = last.uploaded_ms.max(child.uploaded_ms);
        }
        pages.push((last, content.into()));
    }
}

pub fn decode_page(content: &[u8]) -> Option<Page> {
    Extent::decode_all(verified(content)?).map(Page::from)
}

/// Verifies the trailing CRC32, and returns the bytes before it, or `None` on a mismatch.
pub fn verified(content: &[u8]) -> Option<&[u8]> {
    let (body, crc) = content.split_last_chunk()?;
    (crc32fast::hash(body) == u32::from_be_bytes(*crc)).then_some(body)
}

/// Finds the first object that `admits` accepts. `admits` must also accept every page that contains
/// an accepted object.
pub fn first_object<E>(
    extents: &[Extent],
    admits: &impl Fn(&Extent) -> bool,
    load: &impl Fn(&Extent) -> Result<Page, E>,
) -> Result<Option<Extent>, E> {
    for extent in extents.iter().filter(|extent| admits(extent)) {
        if extent.level == 0 {
            return Ok(Some(*extent));
        }
        if let Some(found) = first_object(&load(extent)?, admits, load)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
