//! Lowers limits in the engine's tests, so that a few records reach what takes millions in
//! production.
//!
//! `cfg(test)` cannot do that, since it does not apply to the crates below the one under test. Each
//! test executable of the engine calls [`enable`] before its first test. Optimised builds have only
//! the production values, as constants.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// A limit, with the smaller value that it has in tests.
#[derive(Clone, Copy, Debug)]
pub struct Knob<T> {
    pub production: T,
    pub test: T,
}

impl<T: Copy> Knob<T> {
    #[inline(always)]
    pub fn get(self) -> T {
        if is_enabled() {
            self.test
        } else {
            self.production
        }
    }
}

pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

#[inline(always)]
pub fn is_enabled() -> bool {
    cfg!(debug_assertions) && IS_ENABLED.load(Ordering::Relaxed)
}
