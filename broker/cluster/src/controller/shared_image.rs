//! The lock around the metadata image.

use std::sync::{Arc, PoisonError, RwLock};

use super::image::Image;

/// The image of one broker. Clones share it.
#[derive(Clone, Default)]
pub struct SharedImage(Arc<RwLock<Image>>);

impl SharedImage {
    /// Runs `look` on the image under the read lock. Keep it short, since it blocks the applier.
    ///
    /// `look` must not take the lock again. If the applier requests the write lock between the two
    /// reads, all threads that need the image deadlock. That is rare, so debug builds panic on any
    /// nested read.
    pub fn read<T>(&self, look: impl FnOnce(&Image) -> T) -> T {
        #[cfg(debug_assertions)]
        let _look = nesting::Look::begin();
        look(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes the image. Only the applier may change its metadata.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Image) -> T) -> T {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(debug_assertions)]
mod nesting {
    use std::cell::Cell;

    thread_local! {
        static IS_LOOKING: Cell<bool> = const { Cell::new(false) };
    }

    /// A guard that exists while this thread holds the read lock of an image.
    pub struct Look;

    impl Look {
        pub fn begin() -> Self {
            let was_looking = IS_LOOKING.replace(true);
            assert!(!was_looking, "the metadata image is locked twice");
            Self
        }
    }

    impl Drop for Look {
        fn drop(&mut self) {
            IS_LOOKING.set(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "locked twice")]
    fn nobody_takes_the_lock_while_looking_at_the_image() {
        let image = SharedImage::default();
        image.read(|_| image.read(|_| ()));
    }
}
