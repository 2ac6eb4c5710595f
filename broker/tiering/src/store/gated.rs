//! A store wrapper that always allows reads, and allows writes only while its [`Gate`] is open.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::{Reply, Store};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Gate {
    /// Writes wait until the gate opens or closes, which happens within a bounded time.
    Pending,
    Open,
    /// Writes fail with this reason.
    Closed(String),
}

pub struct Gated {
    pub store: Arc<dyn Store>,
    pub gate: watch::Receiver<Gate>,
}

impl Gated {
    async fn pass(&self) -> Result<&dyn Store, String> {
        let mut gate = self.gate.clone();
        let decided = gate.wait_for(|it| *it != Gate::Pending).await;
        match &*decided.map_err(|_| "the broker is stopping")? {
            Gate::Closed(reason) => Err(reason.clone()),
            _ => Ok(&*self.store),
        }
    }
}

impl Store for Gated {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.put_parts(name, vec![content])
    }

    fn put_parts<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Reply<'a, ()> {
        Box::pin(async { self.pass().await?.put_parts(name, parts).await })
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(async { self.pass().await?.delete(names).await })
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        self.store.get(name, bytes)
    }

    fn get_run<'a>(&'a self, name: &'a str, ranges: &'a [Range<u64>]) -> Reply<'a, Vec<Bytes>> {
        self.store.get_run(name, ranges)
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        self.store.list(folder)
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        self.store.top_folders()
    }
}
