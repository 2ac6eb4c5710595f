//! Lets memory that was freed count as free under `ulimit -d`.
//!
//! That limit counts private writable mappings, and mimalloc keeps its arenas writable for ever.
//! After one query with many small objects, no large buffer and no thread would fit again. So the
//! allocator gets an arena of which only the pages in use are writable.

use std::ffi::c_void;
use std::ptr::null_mut;

use mimalloc::sys;
use rustix::mm::{MapFlags, MprotectFlags, ProtFlags, mmap_anonymous, mprotect};
use rustix::process::{Resource, getrlimit};

/// The arena's size. A larger one could split into more mappings than `vm.max_map_count` allows.
const ARENA_BYTES: usize = 2 << 30;
const PURGE_DELAY_MS: std::ffi::c_long = 100;

/// Gives mimalloc the arena. Does nothing without `ulimit -d`, or if `ulimit -v` would count it
/// all.
pub(crate) fn reserve_arena() {
    let [data, addresses] = [Resource::Data, Resource::As].map(|it| getrlimit(it).current);
    if !cfg!(target_os = "linux") || data.is_none() || addresses.is_some() {
        return;
    }
    // SAFETY: the kernel chooses an address that overlaps no other mapping.
    let mapped = unsafe {
        mmap_anonymous(
            null_mut(),
            ARENA_BYTES,
            ProtFlags::empty(),
            MapFlags::PRIVATE,
        )
    };
    let Ok(start) = mapped else { return };
    let (is_committed, is_pinned, is_zero, numa_node, is_exclusive) =
        (false, false, true, -1, false);
    // SAFETY: the mapping is never removed, and only the allocator uses it. If the allocator
    // rejects it, it continues with its own arenas.
    unsafe {
        sys::mi_manage_memory(
            start,
            ARENA_BYTES,
            is_committed,
            is_pinned,
            is_zero,
            numa_node,
            is_exclusive,
            Some(set_committed),
            null_mut(),
            null_mut(),
        );
    }
    mimalloc::option_set(sys::mi_option_purge_delay, PURGE_DELAY_MS);
    mimalloc::option_set(sys::mi_option_page_commit_on_demand, 1);
}

/// Makes pages writable, or discards them. Returns whether that has succeeded.
unsafe extern "C" fn set_committed(
    is_committed: bool,
    start: *mut c_void,
    bytes: usize,
    _is_zero: *mut bool,
    _: *mut c_void,
) -> bool {
    // SAFETY: the allocator passes only pages of its arena, and discards only those without
    // objects.
    unsafe {
        match is_committed {
            true => mprotect(start, bytes, MprotectFlags::READ | MprotectFlags::WRITE).is_ok(),
            false => mmap_anonymous(
                start,
                bytes,
                ProtFlags::empty(),
                MapFlags::PRIVATE | MapFlags::FIXED,
            )
            .is_ok(),
        }
    }
}
