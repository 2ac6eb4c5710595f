//! An LRU cache of byte ranges of objects, with a memory budget.
//!
//! A lookup never blocks. On a miss it starts a download that outlives the request, so a reader
//! with a short timeout gets its records on a later attempt.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_replica::remote_status::RemoteStatus;
use streamgauge_replica::shard::tiers::RemoteError;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::store::Store;

/// The limit on parts being downloaded at once. Read-ahead may use at most half of it.
const DOWNLOADS_MAX: usize = 64;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a failed download is remembered, unless it fails again.
const FAILURE_LIFETIME: Duration = Duration::from_secs(90);
/// The memory overhead of a cache entry, in addition to its content.
const ENTRY_BYTES: u64 = 512;

/// A range of an object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Part {
    pub name: String,
    pub bytes: Range<u64>,
}

/// The store, its status and the runtime, shared by a broker's caches and archivers.
#[derive(Clone)]
pub struct Access {
    pub store: Arc<dyn Store>,
    pub status: Arc<RemoteStatus>,
    pub runtime: Handle,
}

pub struct Cache<V> {
    access: Access,
    bytes_max: u64,
    state: Mutex<State<V>>,
}

struct State<V> {
    /// The cached parts, each with the sequence number of its last use.
    ready: HashMap<Part, (V, u64)>,
    by_use: BTreeMap<u64, Part>,
    uses: u64,
    bytes: u64,
    downloads: HashMap<Part, Waiters>,
    /// The readers that are waiting because the download limit was reached.
    queued: Waiters,
    failures: HashMap<Part, (String, Instant)>,
}

#[derive(Default)]
struct Waiters(Vec<Weak<Notify>>);

impl<V: Clone + Send + 'static> Cache<V> {
    pub fn new(access: Access, bytes_max: usize) -> Arc<Self> {
        let state = State {
            ready: HashMap::new(),
            by_use: BTreeMap::new(),
            uses: 0,
            bytes: 0,
            downloads: HashMap::new(),
            queued: Waiters::default(),
            failures: HashMap::new(),
        };
        Arc::new(Self {
            access,
            bytes_max: bytes_max as u64,
            state: Mutex::new(state),
        })
    }

    /// Returns the part if it is cached, and otherwise starts its download. `decode` returns `None`
    /// for corrupt content. After a failure, returns that failure until a download succeeds. A
    /// lookup without a `waiter` counts as read-ahead.
    pub fn get(
        self: &Arc<Self>,
        part: Part,
        waiter: Option<&Arc<Notify>>,
        decode: impl FnOnce(Bytes) -> Option<V> + Send + 'static,
    ) -> Result<V, RemoteError> {
        let mut state = self.lock();
        if let Some(value) = state.touch(&part) {
            return Ok(value);
        }
        let failure = state.failures.get(&part);
        let failure = failure.filter(|(_, at)| at.elapsed() < FAILURE_LIFETIME);
        let missing = match failure {
            Some((reason, at)) if at.elapsed() < RETRY_DELAY => {
                return Err(RemoteError::Failed(reason.clone()));
            }
            Some((reason, _)) => RemoteError::Failed(reason.clone()),
            None => RemoteError::Pending,
        };
        let downloads_max = waiter.map_or(DOWNLOADS_MAX / 2, |_| DOWNLOADS_MAX);
        if let Some(waiters) = state.downloads.get_mut(&part) {
            waiters.add(waiter);
        } else if state.downloads.len() >= downloads_max {
            state.queued.add(waiter);
        } else {
            state.downloads.entry(part.clone()).or_default().add(waiter);
            drop(state);
            let download = Arc::clone(self).download(part.name, vec![(part.bytes, decode)]);
            self.access.runtime.spawn(download);
        }
        Err(missing)
    }

    /// Starts downloading the given ranges of an object unless they are cached, with one request
    /// for adjacent ranges. Does nothing while too many downloads are in progress.
    pub fn read_ahead<D>(self: &Arc<Self>, name: &str, ranges: Vec<(Range<u64>, D)>)
    where
        D: FnOnce(Bytes) -> Option<V> + Send + 'static,
    {
        let mut state = self.lock();
        let has_room = state.downloads.len() + ranges.len() <= DOWNLOADS_MAX / 2;
        let mut runs: Vec<Vec<(Range<u64>, D)>> = Vec::new();
        let mut end = None;
        for (bytes, decode) in ranges {
            let part = Part {
                name: name.to_owned(),
                bytes: bytes.clone(),
            };
            let failure = state.failures.get(&part);
            let may_ask = has_room && failure.is_none_or(|(_, at)| at.elapsed() >= RETRY_DELAY);
            if state.touch(&part).is_some() || state.downloads.contains_key(&part) || !may_ask {
                continue;
            }
            state.downloads.insert(part, Waiters::default());
            let is_adjacent = end.replace(bytes.end) == Some(bytes.start);
            match runs.last_mut() {
                Some(run) if is_adjacent => run.push((bytes, decode)),
                _ => runs.push(vec![(bytes, decode)]),
            }
        }
        drop(state);
        for run in runs {
            let download = Arc::clone(self).download(name.to_owned(), run);
            self.access.runtime.spawn(download);
        }
    }

    async fn download<D>(self: Arc<Self>, name: String, run: Vec<(Range<u64>, D)>)
    where
        D: FnOnce(Bytes) -> Option<V>,
    {
        let (ranges, decoders): (Vec<Range<u64>>, Vec<D>) = run.into_iter().unzip();
        let Access { store, status, .. } = &self.access;
        let mut contents = store.get_run(&name, &ranges).await.map(Vec::into_iter);
        for (bytes, decode) in ranges.into_iter().zip(decoders) {
            let value = match &mut contents {
                Ok(contents) => {
                    let content = contents.next().unwrap_or_default();
                    status.downloaded_bytes.add(content.len() as u64);
                    decode(content).ok_or_else(|| format!("object {name} is damaged"))
                }
                Err(reason) => Err(reason.clone()),
            };
            let name = name.clone();
            self.end_download(Part { name, bytes }, value);
        }
    }

    fn end_download(&self, part: Part, value: Result<V, String>) {
        let status = &self.access.status;
        let subject = format!("a read from byte {} of {}", part.bytes.start, part.name);
        match &value {
            Ok(_) => status.clear(&subject),
            Err(reason) => status.fail(&subject, reason, Some(FAILURE_LIFETIME)),
        }
        let mut state = self.lock();
        state.downloads.remove(&part).unwrap_or_default().notify();
        std::mem::take(&mut state.queued).notify();
        state.failures.remove(&part);
        match value {
            Ok(value) => {
                let before = state.bytes;
                state.insert(part, value, self.bytes_max);
                status.note_cached(before, state.bytes);
            }
            Err(reason) => {
                let failures = &mut state.failures;
                failures.retain(|_, (_, at)| at.elapsed() < FAILURE_LIFETIME);
                failures.insert(part, (reason, Instant::now()));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V: Clone> State<V> {
    fn touch(&mut self, part: &Part) -> Option<V> {
        let (value, used) = self.ready.get_mut(part)?;
        self.uses += 1;
        let part = self.by_use.remove(used)?;
        *used = self.uses;
        self.by_use.insert(self.uses, part);
        Some(value.clone())
    }

    /// Inserts a part and evicts the least recently used ones. The new entry is kept even if it
    /// exceeds the budget, since its reader would otherwise never get it.
    fn insert(&mut self, part: Part, value: V, bytes_max: u64) {
        let weight = |part: &Part| part.bytes.end - part.bytes.start + ENTRY_BYTES;
        self.bytes += weight(&part);
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.ready.remove(&oldest);
            self.bytes -= weight(&oldest);
        }
        self.uses += 1;
        self.by_use.insert(self.uses, part.clone());
        self.ready.insert(part, (value, self.uses));
    }
}

impl Waiters {
    fn add(&mut self, waiter: Option<&Arc<Notify>>) {
        if let Some(waiter) = waiter {
            let is_other = |it: &Weak<Notify>| it.as_ptr() != Arc::as_ptr(waiter);
            self.0.retain(|it| it.strong_count() > 0 && is_other(it));
            self.0.push(Arc::downgrade(waiter));
        }
    }

    fn notify(self) {
        for waiter in self.0.iter().filter_map(Weak::upgrade) {
            waiter.notify_one();
        }
    }
}
