//! A sorted list that grows at its end, and keeps its older items in a file.
//!
//! The file is the concatenation of the encoded items. Memory holds the newest items, plus the
//! first item and checksum of each block in the file. So a lookup reads at most one block. The file
//! is not synced, and not kept open.

use std::borrow::Cow;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::Disk;
use crate::error::Corruption;

pub trait Item: Copy {
    const BYTES: usize;
    const BLOCK_ITEMS: usize;

    fn encode(&self, into: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// The file that holds a paged list's older items.
#[derive(Clone)]
pub struct BackingFile {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

#[derive(Clone)]
pub struct Paged<T> {
    /// The first item and the checksum of each block in the file.
    blocks: Vec<(T, u32)>,
    /// The newest items, which follow `blocks`. Empty only if the whole list is.
    tail: Vec<T>,
    backing_file: Option<BackingFile>,
}

impl<T> Default for Paged<T> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<T> From<Vec<T>> for Paged<T> {
    fn from(tail: Vec<T>) -> Self {
        Self {
            blocks: Vec::new(),
            tail,
            backing_file: None,
        }
    }
}

impl<T: Item> Paged<T> {
    pub fn len(&self) -> usize {
        self.blocks.len() * T::BLOCK_ITEMS + self.tail.len()
    }

    pub fn last(&self) -> Option<&T> {
        self.tail.last()
    }

    pub fn push(&mut self, item: T) {
        self.tail.push(item);
    }

    /// Returns a slice around the partition point of `is_before`. It includes the items on both
    /// sides of that point, if they exist.
    pub fn around(&self, is_before: impl Fn(&T) -> bool) -> io::Result<Cow<'_, [T]>> {
        let Some(number) = self.block_with(is_before) else {
            return Ok(Cow::Borrowed(&self.tail));
        };
        let mut items = self.read(number)?;
        let next = self.blocks.get(number + 1).map(|(first, _)| first);
        items.extend(next.or(self.tail.first()));
        Ok(Cow::Owned(items))
    }

    /// The last item for which `is_before` holds, or an earlier one if the file cannot be read.
    pub fn hint(&self, is_before: impl Fn(&T) -> bool) -> Option<T> {
        match self.around(&is_before) {
            Ok(items) => last_before(&items, is_before),
            Err(_) => Some(last_before(&self.blocks, |(first, _)| is_before(first))?.0),
        }
    }

    /// Whether the partition point of `is_before` can be found without reading the file.
    pub fn has_in_memory(&self, is_before: impl Fn(&T) -> bool) -> bool {
        self.block_with(is_before).is_none()
    }

    /// The block in which `is_before` turns false; `None` for the tail.
    fn block_with(&self, is_before: impl Fn(&T) -> bool) -> Option<usize> {
        if self.blocks.is_empty() || self.tail.first().is_some_and(&is_before) {
            return None;
        }
        let after = self.blocks.partition_point(|(first, _)| is_before(first));
        Some(after.saturating_sub(1))
    }

    /// Keeps the items for which `is_before` holds. After an error the list is as it was.
    pub fn truncate(&mut self, is_before: impl Fn(&T) -> bool) -> io::Result<()> {
        if let Some(number) = self.block_with(&is_before) {
            self.tail = self.read(number)?;
            self.blocks.truncate(number);
        }
        self.tail.truncate(self.tail.partition_point(is_before));
        Ok(())
    }

    pub fn all(&self) -> io::Result<Vec<T>> {
        let mut all = Vec::with_capacity(self.len());
        for number in 0..self.blocks.len() {
            all.extend(self.read(number)?);
        }
        all.extend(&self.tail);
        Ok(all)
    }

    /// Loads all items into memory. For an unreadable block, only its first item is kept.
    pub fn gather_hints(&mut self) -> &mut Vec<T> {
        let blocks = self.blocks.iter().enumerate();
        let older = blocks.flat_map(|(at, (first, _))| self.read(at).unwrap_or(vec![*first]));
        *self = Vec::from_iter(older.chain(self.tail.iter().copied())).into();
        &mut self.tail
    }

    fn read(&self, number: usize) -> io::Result<Vec<T>> {
        let (Some(backing_file), Some((_, crc))) = (&self.backing_file, self.blocks.get(number))
        else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let mut bytes = vec![0; T::BLOCK_ITEMS * T::BYTES];
        let position = (number * bytes.len()) as u64;
        let read = backing_file
            .disk
            .open(&backing_file.path)?
            .read_at(position, &mut bytes);
        read.map_err(|error| Corruption::mark(error, &backing_file.path, position))?;
        if crc32fast::hash(&bytes) != *crc {
            return Err(io::Error::other(Corruption {
                file: backing_file.path.clone(),
                position,
                reason: "a block of the index is not what was written".into(),
            }));
        }
        Ok(bytes.chunks_exact(T::BYTES).filter_map(T::decode).collect())
    }

    /// Moves older items to the file, if there are enough. After an error they are still in memory.
    pub fn page_out(&mut self, backing_file: impl FnOnce() -> BackingFile) -> io::Result<()> {
        if self.spare().is_empty() {
            return Ok(());
        }
        let backing_file = backing_file();
        let file = match self.blocks.is_empty() {
            true => backing_file.disk.create(&backing_file.path)?,
            false => backing_file.disk.open(&backing_file.path)?,
        };
        for (number, block) in (self.blocks.len()..).zip(self.spare().chunks(T::BLOCK_ITEMS)) {
            let bytes = encode(block);
            file.write_at((number * bytes.len()) as u64, &[IoSlice::new(&bytes)])?;
        }
        self.rely_on(backing_file);
        Ok(())
    }

    /// Drops older items from memory, because the file has them already.
    pub fn rely_on(&mut self, backing_file: BackingFile) {
        let spare = self.spare().len();
        for block in self.tail[..spare].chunks(T::BLOCK_ITEMS) {
            self.blocks
                .push((block[0], crc32fast::hash(&encode(block))));
        }
        self.tail.drain(..spare);
        self.tail.shrink_to(2 * T::BLOCK_ITEMS);
        self.backing_file = Some(backing_file);
    }

    /// The whole blocks of `tail` that can be paged out. At least half a block stays in memory,
    /// since most lookups are for the newest items.
    fn spare(&self) -> &[T] {
        let older = self.tail.len().saturating_sub(T::BLOCK_ITEMS.div_ceil(2));
        &self.tail[..older - older % T::BLOCK_ITEMS]
    }

    /// Empties the list, and removes its file if it can.
    pub fn clear(&mut self) {
        if let Some(backing_file) = std::mem::take(self).backing_file {
            drop(backing_file.disk.remove_file(&backing_file.path));
        }
    }
}

pub fn encode<T: Item>(items: &[T]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(items.len() * T::BYTES);
    items.iter().for_each(|item| item.encode(&mut bytes));
    bytes
}

fn last_before<T: Copy>(items: &[T], is_before: impl Fn(&T) -> bool) -> Option<T> {
    items
        .get(items.partition_point(is_before).checked_sub(1)?)
        .copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::sim::{Faults, SimDisk};

    impl Item for u8 {
        const BYTES: usize = 1;
        const BLOCK_ITEMS: usize = 4;

        fn encode(&self, into: &mut Vec<u8>) {
            into.push(*self);
        }

        fn decode(bytes: &[u8]) -> Option<Self> {
            bytes.first().copied()
        }
    }

    fn backing_file(disk: &SimDisk) -> BackingFile {
        BackingFile {
            disk: Arc::new(disk.clone()),
            path: "/list".into(),
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn a_list_is_like_a_vector_whichever_writes_fail(
            steps in prop::collection::vec((0..12u8, 0..100u8), 0..100),
        ) {
            let (disk, mut list, mut model) = (SimDisk::new(), Paged::default(), Vec::new());
            for (item, (action, limit)) in (0u8..).zip(steps) {
                let is_before = |item: &u8| *item < limit;
                list.push(item);
                model.push(item);
                disk.set_faults(Faults { fail_writes: action > 8, ..Faults::default() });
                prop_assert!(list.page_out(|| backing_file(&disk)).is_err() || list.tail.len() < 6);
                if action == 0 {
                    list.truncate(is_before).unwrap();
                    model.retain(is_before);
                }
                prop_assert_eq!(&list.all().unwrap(), &model);
                prop_assert_eq!((list.len(), list.last()), (model.len(), model.last()));
                prop_assert_eq!(list.hint(is_before), model.iter().copied().rfind(is_before));
                let next = |items: &[u8]| items.iter().copied().find(|item| !is_before(item));
                prop_assert_eq!(next(&list.around(is_before).unwrap()), next(&model));
            }
        }
    }

    #[test]
    fn a_damaged_block_is_an_error_or_an_earlier_hint() {
        let (disk, mut list) = (SimDisk::new(), Paged::from(Vec::from_iter(0..10u8)));
        list.page_out(|| backing_file(&disk)).unwrap();
        disk.flip_bit(&backing_file(&disk).path, 6 * 8);
        assert!(Corruption::within(&list.all().unwrap_err()).is_some());
        assert_eq!(list.hint(|item| *item < 7), Some(4));
        assert_eq!(list.gather_hints(), &[0, 1, 2, 3, 4, 8, 9]);
    }
}
