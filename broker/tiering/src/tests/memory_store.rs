//! A store in memory that fails on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use streamgauge_cluster::controller::store_claim::Epoch;
use tokio::runtime::Handle;

use crate::cache::Access;
use crate::epochs::{Marker, name_of};
use crate::store::{Reply, Store};

pub const FIRST_EPOCH: Epoch = Epoch { number: 0, id: 5 };

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    #[default]
    None,
    Down,
    Distant,
    Slow,
    /// Requests take effect, and fail. Listings work, since one precedes every other request.
    LosesAnswers,
    /// Uploads fail, and take effect when the fault changes.
    DelaysUploads,
    /// The same for deletions, as if their sender were frozen.
    DelaysDeletions,
    /// Reads fail as if the object did not exist.
    HidesObjects,
    FlipsBits,
}

#[derive(Default)]
pub struct MemoryStore(Mutex<State>);

#[derive(Default)]
struct State {
    fault: Fault,
    objects: BTreeMap<String, Bytes>,
    delayed: Vec<(String, Bytes)>,
    /// The number of ranges in each request for a run.
    runs: Vec<usize>,
    delayed_deletions: Vec<String>,
    listings: usize,
    requests: usize,
    written_bytes: usize,
}

impl MemoryStore {
    /// The store as the controller of a new cluster leaves it, but for the image.
    pub fn claimed() -> Self {
        let store = Self::default();
        store.insert(&name_of(FIRST_EPOCH, Marker::Active), Bytes::new());
        store
    }

    pub fn access(self: &Arc<Self>) -> Access {
        Access {
            store: Arc::clone(self) as _,
            status: Arc::default(),
            runtime: Handle::current(),
        }
    }

    pub fn set_fault(&self, fault: Fault) {
        let state = &mut *self.0.lock().unwrap();
        state.fault = fault;
        state.objects.extend(state.delayed.drain(..));
        for name in state.delayed_deletions.drain(..) {
            state.objects.remove(&name);
        }
    }

    /// Leaves the delayed requests under way, and returns the fault before.
    pub fn swap_fault(&self, fault: Fault) -> Fault {
        std::mem::replace(&mut self.0.lock().unwrap().fault, fault)
    }

    pub fn fault(&self) -> Fault {
        self.0.lock().unwrap().fault
    }

    pub fn insert(&self, name: &str, content: Bytes) {
        let objects = &mut self.0.lock().unwrap().objects;
        let old = objects.insert(name.into(), content.clone());
        assert!(old.is_none_or(|old| old == content), "{name} is used twice");
    }

    pub fn remove(&self, name: &str) -> Bytes {
        self.0.lock().unwrap().objects.remove(name).unwrap()
    }

    pub fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().objects.keys().cloned().collect()
    }

    pub fn listings(&self) -> usize {
        self.0.lock().unwrap().listings
    }

    /// The number of requests and the bytes that were put, since the last call.
    pub fn take_traffic(&self) -> (usize, usize) {
        let state = &mut *self.0.lock().unwrap();
        (
            std::mem::take(&mut state.requests),
            std::mem::take(&mut state.written_bytes),
        )
    }

    pub fn runs(&self) -> Vec<usize> {
        self.0.lock().unwrap().runs.clone()
    }

    /// The names without those of manifests and markers.
    pub fn objects(&self) -> Vec<String> {
        let mut names = self.names();
        let suffixes = [".log", ".backup", ".page"];
        names.retain(|name| suffixes.iter().any(|suffix| name.ends_with(suffix)));
        names
    }

    fn request<'a, T: Send>(
        &'a self,
        effect: impl FnOnce() -> Result<T, String> + Send + 'a,
    ) -> Reply<'a, T> {
        Box::pin(async move {
            self.0.lock().unwrap().requests += 1;
            match self.fault() {
                Fault::Distant => tokio::time::sleep(Duration::from_millis(20)).await,
                Fault::Down => return Err("down".to_owned()),
                Fault::Slow => tokio::time::sleep(Duration::from_secs(7)).await,
                Fault::LosesAnswers => return effect().and(Err("no answer".to_owned())),
                _ => {}
            }
            effect()
        })
    }
}

impl Store for MemoryStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.request(move || {
            if self.fault() == Fault::DelaysUploads {
                self.0.lock().unwrap().delayed.push((name.into(), content));
                return Err("timed out".to_owned());
            }
            self.0.lock().unwrap().written_bytes += content.len();
            self.insert(name, content);
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        self.request(move || {
            let state = self.0.lock().unwrap();
            let object = state.objects.get(name);
            let object = object.filter(|_| state.fault != Fault::HidesObjects);
            let mut part =
                object.ok_or("missing")?[bytes.start as usize..bytes.end as usize].to_vec();
            // In a block, this is the base offset, which the batch's own checksum does not cover.
            part[7] ^= u8::from(state.fault == Fault::FlipsBits);
            Ok(part.into())
        })
    }

    fn get_run<'a>(&'a self, name: &'a str, ranges: &'a [Range<u64>]) -> Reply<'a, Vec<Bytes>> {
        self.0.lock().unwrap().runs.push(ranges.len());
        Box::pin(try_join_all(
            ranges.iter().map(|range| self.get(name, range.clone())),
        ))
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        self.0.lock().unwrap().listings += 1;
        let list = move || {
            let mut names = self.names();
            names.retain(|name| name.starts_with(&format!("{folder}/")));
            Ok::<_, String>(names)
        };
        match self.fault() {
            Fault::LosesAnswers => Box::pin(std::future::ready(list())),
            _ => self.request(list),
        }
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        self.request(move || {
            let names = self.names();
            let folders = names.iter().filter_map(|name| name.split_once('/'));
            let folders: BTreeSet<_> = folders.map(|(top, _)| top.to_owned()).collect();
            Ok(folders.into_iter().collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        self.request(move || {
            let state = &mut *self.0.lock().unwrap();
            if state.fault == Fault::DelaysDeletions {
                state.delayed_deletions.extend(names);
                return Err("timed out".to_owned());
            }
            state.objects.retain(|name, _| !names.contains(name));
            Ok(())
        })
    }
}
