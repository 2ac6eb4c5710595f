//! Encoded rows in one buffer.

#[derive(Debug, Default)]
pub(super) struct RowList {
    /// Bytes appended here become a row with [`RowList::end_row`].
    pub bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl RowList {
    pub fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.end_row();
    }

    pub fn end_row(&mut self) {
        self.ends.push(self.bytes.len());
    }

    #[inline]
    pub fn get(&self, row: usize) -> &[u8] {
        let start = row.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[row]]
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<usize>()
    }
}
