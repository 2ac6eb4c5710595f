//! A file that is mapped into memory.
//!
//! Accessing a mapped page that cannot be read from disk kills the process with SIGBUS. So a
//! mapping returns bytes only after the kernel has confirmed that they are in memory.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::Mmap;

/// The number of pages checked in one `mincore` call.
const PAGES_AT_ONCE: usize = 256;

pub struct Mapping {
    map: Arc<Mmap>,
    bytes: Bytes,
}

struct Owner(Arc<Mmap>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Mapping {
    pub(super) fn new(map: Mmap) -> Self {
        let map = Arc::new(map);
        let bytes = Bytes::from_owner(Owner(Arc::clone(&map)));
        Self { map, bytes }
    }

    pub(crate) fn reaches(&self, position: u64) -> bool {
        self.map.len() as u64 >= position
    }

    /// Loads `range` into memory, and returns the file from its first byte to the range's end. The
    /// caller may access only ranges that have been loaded.
    ///
    /// Returns `None` if a page cannot be read, or if the system does not support this. The caller
    /// then falls back to a plain read, which returns the bytes or the error.
    pub(crate) fn load(&self, range: Range<usize>) -> Option<Bytes> {
        let end = range.end;
        (self.reaches(end as u64) && self.populate(range)).then(|| self.bytes.slice(..end))
    }

    /// Like [`Self::load`], but never waits: `None` unless the whole range is in memory already.
    pub(crate) fn loaded(&self, range: Range<usize>) -> Option<Bytes> {
        let end = range.end;
        (self.reaches(end as u64) && self.is_resident(range)).then(|| self.bytes.slice(..end))
    }

    fn is_resident(&self, range: Range<usize>) -> bool {
        // SAFETY: `sysconf` takes no pointers and only returns a number.
        let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let pages = &self.map[range.start - range.start % page_bytes..range.end];
        let mut states = [0_u8; PAGES_AT_ONCE];
        pages.chunks(PAGES_AT_ONCE * page_bytes).all(|pages| {
            let states = &mut states[..pages.len().div_ceil(page_bytes)];
            let (from, into) = (pages.as_ptr().cast_mut(), states.as_mut_ptr());
            // SAFETY: `mincore` does not access the pages, and `states` has one byte for each.
            let result = unsafe { libc::mincore(from.cast(), pages.len(), into.cast()) };
            result == 0 && states.iter().all(|state| state & 1 == 1)
        })
    }

    /// Faults in the pages with `MADV_POPULATE_READ` (Linux 5.14 or later). False on failure.
    #[cfg(target_os = "linux")]
    fn populate(&self, range: Range<usize>) -> bool {
        let advice = memmap2::Advice::PopulateRead;
        self.map
            .advise_range(advice, range.start, range.len())
            .is_ok()
    }

    #[cfg(not(target_os = "linux"))]
    fn populate(&self, _: Range<usize>) -> bool {
        false
    }
}
