//! The store of a drill, which reads two stores and changes only the upper one.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::{ConfiguredStore, Reply, Store};

pub struct Overlay {
    pub lower: ConfiguredStore,
    pub upper: ConfiguredStore,
}

impl Store for Overlay {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.upper.put(name, content)
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move {
            match self.upper.get(name, bytes.clone()).await {
                Err(_) => self.lower.get(name, bytes).await,
                found => found,
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        union(self.lower.list(folder), self.upper.list(folder))
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        union(self.lower.top_folders(), self.upper.top_folders())
    }

    /// Deletes only from the upper store. An object of the lower one stays listed, but no state
    /// refers to it, so it is never read.
    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        self.upper.delete(names)
    }
}

fn union<'a>(
    lower: Reply<'a, Vec<String>>,
    upper: Reply<'a, Vec<String>>,
) -> Reply<'a, Vec<String>> {
    Box::pin(async {
        let (lower, upper) = (lower.await?, upper.await?);
        Ok(Vec::from_iter(BTreeSet::from_iter(
            lower.into_iter().chain(upper),
        )))
    })
}
