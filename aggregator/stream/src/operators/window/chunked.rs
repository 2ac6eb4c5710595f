//! A sequence that can be changed in the middle without moving half of its items.

use std::collections::VecDeque;
use std::ops::Range;

use smallvec::SmallVec;
use streamgauge_common::testing::Knob;

/// A chunk with more items is split.
const CHUNK_ITEMS_MAX: Knob<usize> = Knob {
    production: 512,
    test: 4,
};

/// A sequence with an interface like `VecDeque`. While it is short, it is a single `VecDeque`.
#[derive(Debug)]
pub(super) struct Chunked<T> {
    /// At least one chunk. A chunk can be empty only if it is the only one.
    chunks: SmallVec<Chunk<T>, 1>,
}

#[derive(Debug)]
struct Chunk<T> {
    /// The index of its first item in the whole sequence.
    first: usize,
    items: VecDeque<T>,
}

impl<T> Chunked<T> {
    pub fn new() -> Chunked<T> {
        Chunked {
            chunks: SmallVec::from([Chunk {
                first: 0,
                items: VecDeque::new(),
            }]),
        }
    }

    pub fn clear(&mut self) {
        self.chunks.truncate(1);
        self.chunks[0].items.clear();
    }

    pub fn len(&self) -> usize {
        self.chunks
            .last()
            .map_or(0, |chunk| chunk.first + chunk.items.len())
    }

    pub fn back(&self) -> Option<&T> {
        self.chunks.last()?.items.back()
    }

    pub fn get(&self, at: usize) -> Option<&T> {
        let (chunk, at) = self.locate(at);
        self.chunks[chunk].items.get(at)
    }

    pub fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        let (chunk, at) = self.locate(at);
        self.chunks[chunk].items.get_mut(at)
    }

    pub fn range(&self, range: Range<usize>) -> impl Iterator<Item = &T> {
        let chunks = self.chunks[self.locate(range.start).0..].iter();
        let items = chunks
            .flat_map(move |chunk| chunk.items.range(range.start.saturating_sub(chunk.first)..));
        items.take(range.len())
    }

    pub fn range_mut(&mut self, range: Range<usize>) -> impl Iterator<Item = &mut T> {
        let (first, _) = self.locate(range.start);
        let items = self.chunks[first..].iter_mut().flat_map(move |chunk| {
            chunk
                .items
                .range_mut(range.start.saturating_sub(chunk.first)..)
        });
        items.take(range.len())
    }

    /// See [`VecDeque::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let later = &self.chunks[1..];
        let chunk = later.partition_point(|chunk| chunk.items.front().is_some_and(&is_before));
        self.chunks[chunk].first + self.chunks[chunk].items.partition_point(is_before)
    }

    pub fn insert(&mut self, at: usize, item: T) {
        let (index, at) = self.locate(at);
        self.chunks[index + 1..]
            .iter_mut()
            .for_each(|chunk| chunk.first += 1);
        let chunk = &mut self.chunks[index];
        chunk.items.insert(at, item);
        if chunk.items.len() >= CHUNK_ITEMS_MAX.get() {
            let items = chunk.items.split_off(CHUNK_ITEMS_MAX.get() / 2);
            chunk.items.shrink_to_fit();
            let first = chunk.first + chunk.items.len();
            self.chunks.insert(index + 1, Chunk { first, items });
        }
    }

    pub fn remove(&mut self, at: usize) -> Option<T> {
        let (index, at) = self.locate(at);
        let item = self.chunks[index].items.remove(at)?;
        self.chunks[index + 1..]
            .iter_mut()
            .for_each(|chunk| chunk.first -= 1);
        if self.chunks[index].items.is_empty() && self.chunks.len() > 1 {
            self.chunks.remove(index);
        }
        Some(item)
    }

    /// Returns the chunk of an index and the offset in it. Indexes past the end map to the last.
    fn locate(&self, at: usize) -> (usize, usize) {
        let chunk = self.chunks[1..].partition_point(|chunk| chunk.first <= at);
        (chunk, at - self.chunks[chunk].first)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn it_behaves_like_a_vector(steps in prop::collection::vec((0..3, 0..100usize), 0..200)) {
            let (mut chunked, mut model) = (Chunked::new(), Vec::new());
            for (kind, number) in steps {
                let at = model.partition_point(|other| *other < number);
                prop_assert_eq!(chunked.partition_point(|other| *other < number), at);
                if kind > 0 {
                    chunked.insert(at, number);
                    model.insert(at, number);
                } else {
                    prop_assert_eq!(chunked.remove(at), (at < model.len()).then(|| model.remove(at)));
                }
                prop_assert_eq!((chunked.len(), chunked.back()), (model.len(), model.last()));
                prop_assert_eq!(chunked.get(number), model.get(number));
                let range = at / 2..at;
                prop_assert!(chunked.range(range.clone()).eq(&model[range.clone()]));
                prop_assert!(chunked.range_mut(range.clone()).eq(&mut model[range]));
            }
        }
    }
}
