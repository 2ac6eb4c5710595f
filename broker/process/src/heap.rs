//! Gives unused memory back to the allocator, and asks it how much is in use.
//!
//! mimalloc keeps pages for each thread and each object size. Objects that other threads have freed
//! return to these pages only when the owning thread collects them, which a mostly idle thread
//! seldom does. The allocator's statistics also include a thread's objects only then.

use std::cell::Cell;

use crate::clock;

const TRIM_INTERVAL_MS: i64 = 10_000;

thread_local! {
    static NEXT_TRIM_MS: Cell<i64> = const { Cell::new(0) };
}

/// Frees the calling thread's empty pages, unless it has done so recently. Threads that live as
/// long as the broker call this between tasks.
pub fn trim() {
    let now_ms = clock::steady_ms();
    if now_ms >= NEXT_TRIM_MS.get() {
        NEXT_TRIM_MS.set(now_ms + TRIM_INTERVAL_MS);
        mimalloc::collect(false);
    }
}

/// Tunes mimalloc for a process with `ulimit -d` or `-v`. These limits count address space, and
/// mimalloc never unmaps an arena, so new arenas are kept small and large objects are mapped
/// separately.
pub fn save_address_space() {
    use_small_arenas();
    crate::data_limit::reserve_arena();
}

/// The part of [`save_address_space`] that only sets options, and so may run before `main`.
pub fn use_small_arenas() {
    const ARENA_KIB: std::ffi::c_long = 32 << 10;
    const OBJECT_KIB_MAX: std::ffi::c_long = 4 << 10;
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, ARENA_KIB);
    mimalloc::option_set(
        mimalloc::sys::mi_option_arena_max_object_size,
        OBJECT_KIB_MAX,
    );
}

/// The allocated heap bytes, as counted by each thread at its last [`trim`].
pub fn used_bytes() -> Option<u64> {
    let statistics: serde_json::Value = serde_json::from_str(&mimalloc::stats_json()?).ok()?;
    statistics.pointer("/allocated/current")?.as_u64()
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use mimalloc::MiMalloc;

    use super::*;

    /// Test programs have the system's allocator, so nothing else counts here.
    #[test]
    fn an_object_counts_until_its_thread_has_collected_it() {
        let used_after_trim = || {
            NEXT_TRIM_MS.set(0);
            trim();
            used_bytes().unwrap()
        };
        let (before, layout) = (used_after_trim(), Layout::new::<[u8; 1024]>());
        // SAFETY: the layout is not empty.
        let object = unsafe { MiMalloc.alloc(layout) } as usize;
        assert_eq!(used_after_trim(), before + 1024);
        // SAFETY: the object has this layout, and is freed once.
        let free = move || unsafe { MiMalloc.dealloc(object as *mut u8, layout) };
        std::thread::spawn(free).join().unwrap();
        assert_eq!(used_after_trim(), before);
    }
}
