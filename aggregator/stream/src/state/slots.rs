//! A slab of values, indexed by group id.
//!
//! The values are stored in pages. So growing copies nothing, and memory is freed when a window
//! with many groups has ended.

use super::groups::GroupId;

const PAGE_SLOTS: usize = if cfg!(test) { 4 } else { 1024 };

#[derive(Debug)]
pub(super) struct Slots<T> {
    pages: Vec<Page<T>>,
    /// One more than the highest id ever assigned.
    end: usize,
    free: Vec<GroupId>,
}

#[derive(Debug)]
struct Page<T> {
    slots: Vec<Place<T>>,
    used: usize,
}

/// A slot, aligned so that a value of up to 64 bytes occupies one cache line.
#[derive(Debug)]
#[repr(align(64))]
struct Place<T>(Option<T>);

impl<T> Slots<T> {
    pub fn new() -> Slots<T> {
        Slots {
            pages: Vec::new(),
            end: 0,
            free: Vec::new(),
        }
    }

    #[inline(always)]
    pub fn get(&self, id: GroupId) -> Option<&T> {
        self.place(id)?.0.as_ref()
    }

    /// Prefetches a slot into the CPU cache, without branching on its contents.
    #[inline(always)]
    pub fn fetch(&self, id: GroupId) {
        if let Some(place) = self.place(id) {
            std::hint::black_box(place.0.is_some());
        }
    }

    #[inline(always)]
    fn place(&self, id: GroupId) -> Option<&Place<T>> {
        self.pages
            .get(id.index() / PAGE_SLOTS)?
            .slots
            .get(id.index() % PAGE_SLOTS)
    }

    #[inline(always)]
    pub fn get_mut(&mut self, id: GroupId) -> Option<&mut T> {
        let page = self.pages.get_mut(id.index() / PAGE_SLOTS)?;
        page.slots.get_mut(id.index() % PAGE_SLOTS)?.0.as_mut()
    }

    /// Iterates over all values in id order.
    pub fn iter(&self) -> impl Iterator<Item = (GroupId, &T)> {
        let pages = self.pages.iter().enumerate();
        pages
            .flat_map(|(at, page)| (at * PAGE_SLOTS..).zip(&page.slots))
            .filter_map(|(index, slot)| Some((GroupId::from_index(index), slot.0.as_ref()?)))
    }

    #[inline]
    pub fn insert(&mut self, value: T) -> GroupId {
        let id = self.free.pop().unwrap_or(GroupId::from_index(self.end));
        self.end = self.end.max(id.index() + 1);
        let (number, at) = (id.index() / PAGE_SLOTS, id.index() % PAGE_SLOTS);
        if number == self.pages.len() {
            self.pages.push(Page {
                slots: Vec::new(),
                used: 0,
            });
        }
        let page = &mut self.pages[number];
        if at >= page.slots.len() {
            // Grow the first page gradually, since most jobs never fill it.
            let length = if number == 0 {
                (at + 1).next_power_of_two()
            } else {
                PAGE_SLOTS
            };
            page.slots.resize_with(length, || Place(None));
        }
        page.slots[at].0 = Some(value);
        page.used += 1;
        id
    }

    #[inline]
    pub fn remove(&mut self, id: GroupId) -> Option<T> {
        let page = self.pages.get_mut(id.index() / PAGE_SLOTS)?;
        let value = page.slots.get_mut(id.index() % PAGE_SLOTS)?.0.take()?;
        page.used -= 1;
        if page.used == 0 {
            page.slots = Vec::new();
        }
        self.free.push(id);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn slots_keep_their_values_and_only_the_pages_that_have_any(
            removals in prop::collection::vec(prop::option::weighted(0.7, 0..14usize), 0..200),
        ) {
            let (mut slots, mut model) = (Slots::new(), BTreeMap::new());
            for (value, removal) in removals.into_iter().enumerate() {
                match removal.map(GroupId::from_index) {
                    Some(id) => prop_assert_eq!(slots.remove(id), model.remove(&id)),
                    None => prop_assert_eq!(model.insert(slots.insert(value), value), None),
                }
                prop_assert!(slots.iter().eq(model.iter().map(|(id, value)| (*id, value))));
                let used: BTreeSet<_> = model.keys().map(|id| id.index() / PAGE_SLOTS).collect();
                let kept = slots.pages.iter().filter(|page| page.slots.capacity() > 0);
                prop_assert_eq!(kept.count(), used.len());
            }
        }
    }
}
