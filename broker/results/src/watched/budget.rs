//! The memory that all packed tables share. Any of them may take what the others leave. If they
//! take too much together, the largest ones lose their oldest windows.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};

use super::Watched;
use crate::lock;

pub(crate) struct Budget {
    bytes_max: usize,
    tables: Mutex<Vec<Weak<Watched>>>,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget {
            bytes_max,
            tables: Mutex::default(),
        }
    }

    /// The table counts until it is dropped.
    pub fn add(&self, table: &Arc<Watched>) {
        let mut tables = lock(&self.tables);
        tables.retain(|table| table.strong_count() > 0);
        tables.push(Arc::downgrade(table));
    }

    pub fn used_bytes(&self) -> usize {
        self.sizes().iter().map(|(bytes, _)| bytes).sum()
    }

    pub(super) fn is_half_free(&self) -> bool {
        self.used_bytes() <= self.bytes_max / 2
    }

    /// The tables that must shrink, each with the size that it may have.
    pub(super) fn oversized(&self) -> Vec<(Arc<Watched>, usize)> {
        let mut tables = self.sizes();
        tables.sort_unstable_by_key(|(bytes, _)| *bytes);
        let mut left = self.bytes_max;
        for (at, (bytes, _)) in tables.iter().enumerate() {
            let share = left / (tables.len() - at);
            if *bytes > share {
                return Vec::from_iter(tables.drain(at..).map(|(_, table)| (table, share)));
            }
            left -= bytes;
        }
        Vec::new()
    }

    fn sizes(&self) -> Vec<(usize, Arc<Watched>)> {
        let tables = lock(&self.tables);
        let tables = tables.iter().filter_map(Weak::upgrade);
        Vec::from_iter(tables.map(|table| (table.bytes.load(Ordering::Relaxed), table)))
    }
}
