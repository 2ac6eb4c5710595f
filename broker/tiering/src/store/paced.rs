//! A store wrapper that batches and limits the requests of all partitions of a broker.
//!
//! - They share the listings of one folder. A caller gets one that has begun after its call.
//! - Their small deletions become one request.
//! - After several failures in a row, all requests but reads fail at once, except for one probe at
//!   growing intervals.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::meters::Counter;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::{Reply, Store};
use crate::throttle::Throttle;

/// The limit on concurrent requests other than object reads.
const REQUESTS_MAX: usize = 16;
const FAILURES_MAX: u32 = 8;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A deletion of more names than this is not batched, since it would delay the others.
const SHARED_NAMES_MAX: usize = 16;
const CALLERS_MAX: usize = 1_000;
/// After a batched request, the next is delayed by this much for each caller beyond the first.
const LINGER: Duration = Duration::from_millis(5);
const LINGER_MAX: Duration = Duration::from_millis(500);

pub struct Paced {
    breaker: Arc<Breaker>,
    shared_folder: &'static str,
    listings: Batcher<Vec<String>>,
    deletions: Batcher<()>,
    downloads: Throttle,
}

struct Breaker {
    store: Arc<dyn Store>,
    permits: Semaphore,
    backoff_max: Duration,
    failures: Mutex<Option<Failures>>,
}

/// The consecutive failures since the last successful request.
struct Failures {
    count: u32,
    reason: String,
    backoff: Duration,
    probe_at: Instant,
}

/// Combines the calls that arrive during a request into the next request.
struct Batcher<T>(mpsc::Sender<Call<T>>);

type Call<T> = (Vec<String>, oneshot::Sender<Result<T, String>>);

impl Paced {
    pub fn start(
        store: Arc<dyn Store>,
        shared_folder: &'static str,
        downloads: Throttle,
        task_interval: Duration,
        runtime: &Handle,
    ) -> Self {
        let breaker = Arc::new(Breaker {
            store,
            permits: Semaphore::new(REQUESTS_MAX),
            backoff_max: task_interval
                .saturating_mul(4)
                .clamp(BACKOFF_MIN, BACKOFF_MAX),
            failures: Mutex::default(),
        });
        Self {
            listings: Batcher::start(&breaker, runtime, move |store, _| store.list(shared_folder)),
            deletions: Batcher::start(&breaker, runtime, |store, names| store.delete(names)),
            breaker,
            shared_folder,
            downloads,
        }
    }
}

impl Store for Paced {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.put_parts(name, vec![content])
    }

    fn put_parts<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Reply<'a, ()> {
        self.breaker.send(move |store| store.put_parts(name, parts))
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        self.breaker.store.get(name, bytes)
    }

    fn get_run<'a>(&'a self, name: &'a str, ranges: &'a [Range<u64>]) -> Reply<'a, Vec<Bytes>> {
        Box::pin(async move {
            let bytes: u64 = ranges.iter().map(|it| it.end - it.start).sum();
            self.downloads
                .turn(&Counter::default())
                .await
                .charge(bytes as usize);
            self.breaker.store.get_run(name, ranges).await
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        match folder == self.shared_folder {
            true => Box::pin(self.listings.call(Vec::new())),
            false => self.breaker.send(move |store| store.list(folder)),
        }
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        self.breaker.send(|store| store.top_folders())
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        match names.len() <= SHARED_NAMES_MAX {
            true => Box::pin(self.deletions.call(names)),
            false => self.breaker.send(|store| store.delete(names)),
        }
    }
}

impl Breaker {
    fn send<'a, T: Send + 'a>(
        &'a self,
        request: impl FnOnce(&'a dyn Store) -> Reply<'a, T> + Send + 'a,
    ) -> Reply<'a, T> {
        Box::pin(async move {
            let _permit = self.permits.acquire().await;
            self.admit()?;
            let outcome = request(&*self.store).await;
            self.note(outcome.as_ref().err());
            outcome
        })
    }

    fn admit(&self) -> Result<(), String> {
        let now = Instant::now();
        match self
            .failures()
            .as_mut()
            .filter(|it| it.count >= FAILURES_MAX)
        {
            Some(failures) if now < failures.probe_at => Err(failures.reason.clone()),
            Some(failures) => {
                failures.backoff = (failures.backoff * 2).clamp(BACKOFF_MIN, self.backoff_max);
                failures.probe_at = now + failures.backoff;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn note(&self, failure: Option<&String>) {
        let mut failures = self.failures();
        let (count, backoff) = failures
            .as_ref()
            .map_or((0, Duration::ZERO), |it| (it.count, it.backoff));
        *failures = failure.map(|reason| Failures {
            count: count.saturating_add(1),
            reason: reason.clone(),
            backoff,
            probe_at: Instant::now() + backoff,
        });
    }

    fn failures(&self) -> MutexGuard<'_, Option<Failures>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Clone + Send + Sync + 'static> Batcher<T> {
    fn start(
        breaker: &Arc<Breaker>,
        runtime: &Handle,
        request: impl for<'a> Fn(&'a dyn Store, Vec<String>) -> Reply<'a, T> + Send + Sync + 'static,
    ) -> Self {
        let (sender, mut receiver) = mpsc::channel::<Call<T>>(CALLERS_MAX);
        let (breaker, mut calls) = (Arc::clone(breaker), Vec::new());
        runtime.spawn(async move {
            while let Some(others) = receiver
                .recv_many(&mut calls, CALLERS_MAX)
                .await
                .checked_sub(1)
            {
                let (names, callers): (Vec<_>, Vec<_>) = calls.drain(..).unzip();
                let outcome = breaker.send(|store| request(store, names.concat())).await;
                for caller in callers {
                    drop(caller.send(outcome.clone()));
                }
                if others > 0 {
                    sleep(LINGER_MAX.min(LINGER * others as u32)).await;
                }
            }
        });
        Self(sender)
    }

    async fn call(&self, names: Vec<String>) -> Result<T, String> {
        let (sender, outcome) = oneshot::channel();
        drop(self.0.send((names, sender)).await);
        outcome.await.map_err(|_| "the broker is stopping")?
    }
}
