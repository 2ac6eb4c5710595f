//! The cells that were read from runs through a shared reference to their store.
//!
//! They keep their addresses while more are added, so references to them stay valid. The store
//! moves them to its slots before its next change.

use std::cell::{OnceCell, RefCell};

use super::hot::Slot;
use crate::state::groups::GroupId;
use crate::state::index::{Hash, Index};
use crate::state::sst::End;

/// A cell from the runs.
pub struct Loaded<C> {
    pub slot: Slot<C>,
    /// The cell's size as included in the store's total.
    pub counted_bytes: usize,
    pub end: Option<End>,
}

pub(super) struct LoadedCells<C> {
    index: RefCell<Index>,
    /// Each page is twice as long as the one before.
    pages: [OnceCell<Vec<OnceCell<Loaded<C>>>>; 32],
}

impl<C> LoadedCells<C> {
    pub fn new() -> LoadedCells<C> {
        LoadedCells {
            index: RefCell::new(Index::new()),
            pages: std::array::from_fn(|_| OnceCell::new()),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pages[0].get().is_none()
    }

    pub fn find(&self, hash: Hash, key: &[u8]) -> Option<&Loaded<C>> {
        let is_it = |id| self.place(id).get().is_some_and(|it| *it.slot.key == *key);
        let id = self.index.borrow().find(hash, is_it)?;
        self.place(id).get()
    }

    pub fn insert(&self, hash: Hash, loaded: Loaded<C>) -> &Loaded<C> {
        let mut index = self.index.borrow_mut();
        let id = GroupId::from_index(index.len());
        index.insert(hash, id);
        self.place(id).get_or_init(|| loaded)
    }

    pub fn take(&mut self) -> impl Iterator<Item = Loaded<C>> + use<C> {
        *self.index.get_mut() = Index::new();
        let pages = Vec::from_iter(self.pages.iter_mut().map_while(OnceCell::take));
        pages.into_iter().flatten().map_while(OnceCell::into_inner)
    }

    fn place(&self, id: GroupId) -> &OnceCell<Loaded<C>> {
        let number = (id.index() + 1).ilog2() as usize;
        let new = || (0..1usize << number).map(|_| OnceCell::new()).collect();
        &self.pages[number].get_or_init(new)[id.index() + 1 - (1 << number)]
    }
}
