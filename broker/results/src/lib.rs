//! The results of aggregations by time and group: for charts, for other programs, and for Grafana.
//!
//! A result's timestamp is the last millisecond of its window, so the log's time index locates the
//! results of a given time. Results are nearly in time order: a later one may replace an earlier
//! one, within a limit that the declaration sets ([`topic`]).
//!
//! Charts query the same topics repeatedly, so their results are cached in memory for a while
//! ([`watched`]), and only new records are read. Everything else reads the log ([`list`],
//! [`follow`]).
//!
//! Charts and PromQL read long time ranges from packed tables, which are compressed and have their
//! own memory budget. The tables of dashboards are loaded ahead of the first request (`preload`),
//! and a `cache` on disk keeps them across restarts.
//!
//! A table has no windows, and its timestamps are not ordered. Its whole log is replayed into
//! memory, from where its current [`rows`] are listed too. A request that specifies complete
//! [`keys`] reads only their records, through an index on disk.

pub mod panel;
mod preload;
pub mod promql;

pub mod chart;

mod measure;

mod steps;

mod history;
mod incomplete;
pub mod rows;

pub mod follow;
pub mod list;

pub mod keys;
pub mod watched;

mod cache;
mod revisions;

mod compiled;

mod batches;
mod blocking;
pub mod filter;
mod page;
pub mod table;
pub mod topic;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_catalog::check::SourceTopic;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use streamgauge_protocol::memory::BUDGET;
use thiserror::Error;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use uuid::Uuid;

use blocking::blocking;
use compiled::Compiled;
use topic::ResultTopic;
use watched::{Budget, Contents, Packing, Refreshed, Wanted, Watched};

/// The memory limit for all packed tables together, further capped at a quarter of the working
/// memory.
const PACKED_BYTES_MAX: usize = 256 << 20;
/// A chart of more windows than this uses a packed table.
const PLAIN_WINDOWS_MAX: i64 = 2_000;
/// The assumed interval between a group's sessions, when counting them for `PLAIN_WINDOWS_MAX`.
const SESSION_DISTANCE_MS: i64 = 60_000;
const BLOCK_ROWS: usize = 256;
/// The memory limit for all plain (unpacked) tables together.
const BYTES_MAX: usize = 256 << 20;
/// Each plain table gets an equal share of `BYTES_MAX`, as if there were at least this many.
const TABLES_MIN: usize = 8;
/// The most cached tables. Beyond that, the least recently used is dropped.
const TABLES_MAX: usize = 1_000;
/// A table is dropped after this time without a query.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Like `FORGET_AFTER`, for a topic whose whole log has to be replayed.
const FORGET_REPLAYED_AFTER: Duration = Duration::from_secs(600);
/// How often tables are checked for eviction. Work that needs their memory may wait this long.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// The most pages that are read from logs concurrently; further requests wait.
const LISTINGS_MAX: usize = 4;
/// The most PromQL queries that run concurrently; further ones wait.
const QUERIES_MAX: usize = 4;

/// Why a topic's results cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ResultsError {
    #[error("topic '{0}' does not exist")]
    NoTopic(String),
    #[error("topic {0} has no results: no job writes it")]
    NotDerived(String),
    #[error("topic {0} has alerts, and no results")]
    HasAlerts(String),
    #[error("topic {0} has single records, and no results of windows; another job can count them")]
    HasRecords(String),
    #[error("the declaration of topic {topic} has errors: {validation_errors}")]
    Declaration {
        topic: String,
        validation_errors: String,
    },
    #[error("the rows of topic {0} are still being read; try again")]
    Loading(String),
    #[error("topic {0} has too many rows for this request; read it with a Kafka consumer")]
    TooLarge(String),
    #[error("partition {partition} of topic {topic} cannot be read: {error}")]
    Unreadable {
        topic: String,
        partition: i32,
        error: LogError,
    },
}

/// Why a topic has no chart.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NoSeries {
    #[error(transparent)]
    Results(#[from] ResultsError),
    /// The job lacks a key or a time for a series. The message says which.
    #[error("topic {0}")]
    NoKeyOrTime(String),
}

/// A broker's service for reading job results, with its in-memory tables and key indexes.
pub struct Results {
    cluster: Arc<dyn JobCluster>,
    tables: Arc<Mutex<Tables>>,
    histories: history::Histories,
    indexes: Arc<keys::Indexes>,
    revisions: Arc<revisions::RevisionIndex>,
    listings: Semaphore,
    queries: Arc<Semaphore>,
    /// The memory limit for plain tables: [`BYTES_MAX`], or less if a single table would then take
    /// much of the working memory.
    bytes_max: usize,
    /// The most windows that a chart reads from a plain table: [`PLAIN_WINDOWS_MAX`], except in
    /// tests.
    plain_windows_max: i64,
    packing: Packing,
    /// One topic is preloaded at a time.
    preloads: Semaphore,
}

/// The kind of request, which decides whether a plain or a packed table is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reader {
    /// Needs a plain table.
    Rows,
    /// Uses a packed table if the range is long, or if one already covers it.
    Chart,
    /// Uses a packed table only if one already covers the range, since a label search reads all
    /// topics.
    Labels,
    /// Fills a packed table.
    Preload,
}

#[derive(Default)]
struct Tables {
    /// The cached tables, each with the time of its last query.
    known: HashMap<Key, (Arc<Watched>, Instant)>,
    /// True while the `sweep` task, which drops unused tables, is running.
    is_swept: bool,
    /// When tables were last evicted to free memory for other work.
    evicted_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    topic_id: Uuid,
    /// The past time range that the table covers; `None` for a table that follows the end of the
    /// topic.
    past: Option<(i64, i64)>,
    /// A topic can be read both as current rows and as time series.
    is_table: bool,
    is_packed: bool,
}

impl Key {
    fn live(topic: &ResultTopic, is_packed: bool) -> Key {
        Key {
            topic_id: topic.derived.topic_id,
            past: None,
            is_table: topic.is_table(),
            is_packed,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Results {
    pub fn new(cluster: Arc<dyn JobCluster>) -> Results {
        Results {
            revisions: Arc::default(),
            cluster,
            tables: Arc::default(),
            histories: history::Histories::default(),
            indexes: Arc::default(),
            listings: Semaphore::new(LISTINGS_MAX),
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
            bytes_max: BYTES_MAX.min(BUDGET.limit().saturating_mul(2)),
            plain_windows_max: PLAIN_WINDOWS_MAX,
            packing: Packing {
                block_rows: BLOCK_ROWS,
                cache: Arc::default(),
                budget: Arc::new(Budget::new(PACKED_BYTES_MAX.min(BUDGET.limit() / 4))),
            },
            preloads: Semaphore::new(1),
        }
    }

    /// Enables the disk cache of packed tables and the key indexes in this directory. Until it is
    /// dropped, the returned future removes the files that hold deleted results.
    pub fn cache_in(&self, directory: PathBuf) -> impl Future<Output = ()> + use<> {
        let indexes = (self.indexes).keep_in(directory.join("keys"), Arc::clone(&self.cluster));
        let cache = self
            .packing
            .cache
            .get_or_init(|| Arc::new(cache::Cache::new(directory, PACKED_BYTES_MAX)));
        let tables = watched::sweep(Arc::clone(cache), Arc::clone(&self.cluster));
        async move {
            tokio::join!(tables, indexes);
        }
    }

    /// Looks up a topic for listing and following its results.
    pub fn topic(&self, name: &str) -> Result<Arc<ResultTopic>, ResultsError> {
        self.compiled(name)?.topic.clone()
    }

    /// Looks up a topic for charts and PromQL. The result differs from [`Results::topic`] for
    /// upserts such as those of a top-N, which that method lists by their record keys.
    pub fn charted(&self, name: &str) -> Result<Arc<ResultTopic>, NoSeries> {
        self.compiled(name)?.series.clone()
    }

    /// Describes the topic as a source, for compiling a job that reads it.
    pub fn source(&self, name: &str) -> SourceTopic {
        compiled::look_up(&*self.cluster, name)
    }

    fn compiled(&self, name: &str) -> Result<Arc<Compiled>, ResultsError> {
        let Some(derived) = self.cluster.derived_topic(name) else {
            return Err(match self.cluster.topic(name) {
                Some(_) => ResultsError::NotDerived(name.to_owned()),
                None => ResultsError::NoTopic(name.to_owned()),
            });
        };
        Ok(Compiled::of(&derived, &*self.cluster))
    }

    /// All topics with results, sorted by name. Each is in the form that [`Results::charted`]
    /// returns, if it has one.
    pub fn topics(&self) -> Vec<Arc<ResultTopic>> {
        let mut all = self.cluster.derived_topics();
        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let compiled = all.iter().map(|it| Compiled::of(it, &*self.cluster));
        let topics = compiled.filter_map(|it| it.series.clone().or(it.topic.clone()).ok());
        topics.collect()
    }

    /// Calls `take` with the results of the windows that end after `after_ms` and at or before
    /// `until_ms`. The table may hold others as well. For a topic without windows, it has the
    /// changes in that range, and each row's last change before it.
    pub async fn read<T>(
        &self,
        topic: &Arc<ResultTopic>,
        after_ms: i64,
        until_ms: i64,
        now_ms: i64,
        take: impl FnOnce(&Contents) -> T,
    ) -> Result<T, ResultsError> {
        let refreshing = self.refresh_for(Reader::Rows, topic, after_ms, until_ms, now_ms);
        Ok(refreshing.await?.take(take))
    }

    /// Like [`Results::read`], for a chart. `take` runs on a blocking thread, and may get a packed
    /// table.
    async fn read_for_chart<T: Send + 'static>(
        &self,
        topic: &Arc<ResultTopic>,
        after_ms: i64,
        until_ms: i64,
        now_ms: i64,
        take: impl FnOnce(&Contents) -> T + Send + 'static,
    ) -> Result<T, ResultsError> {
        let refreshing = self.refresh_for(Reader::Chart, topic, after_ms, until_ms, now_ms);
        let refreshed = refreshing.await?;
        Ok(blocking(move || refreshed.take(take)).await)
    }

    /// Loads the results for a PromQL query. If they do not fit into the table that a chart would
    /// use, tries the other kind (plain or packed), since each kind has its own memory budget.
    async fn refresh(
        &self,
        topic: &Arc<ResultTopic>,
        after_ms: i64,
        until_ms: i64,
        now_ms: i64,
    ) -> Result<Refreshed, ResultsError> {
        let refresh = |reader| self.refresh_for(reader, topic, after_ms, until_ms, now_ms);
        let first = refresh(Reader::Chart).await?;
        let reach_ms = first.reach_ms();
        if reach_ms <= after_ms || topic.is_table() {
            return Ok(first);
        }
        let other = if first.is_packed() {
            Reader::Rows
        } else {
            Reader::Preload
        };
        // Release the first table, since holding both could deadlock.
        drop(first);
        if let Ok(second) = refresh(other).await
            && second.reach_ms() < reach_ms
        {
            return Ok(second);
        }
        refresh(Reader::Chart).await
    }

    async fn refresh_for(
        &self,
        reader: Reader,
        topic: &Arc<ResultTopic>,
        after_ms: i64,
        until_ms: i64,
        now_ms: i64,
    ) -> Result<Refreshed, ResultsError> {
        let (watched, key) = self.table(reader, topic, after_ms, until_ms, now_ms);
        let back_ms = now_ms.saturating_sub(after_ms).max(0);
        let wanted = Wanted {
            after_ms: key.past.map_or(after_ms, |(after, _)| after),
            spare_ms: match key {
                _ if key.past.is_some() || reader == Reader::Preload => 0,
                // An extra third is enough to compare a month with the same range a week earlier.
                Key {
                    is_packed: true, ..
                } => back_ms / 3,
                _ => back_ms / 8,
            },
            now_ms,
            bytes_max: self.bytes_max / lock(&self.tables).plain_count().max(TABLES_MIN),
        };
        watched.refresh(&*self.cluster, wanted).await
    }

    /// Finds or creates the cached table for a time range, and returns it with its key.
    fn table(
        &self,
        reader: Reader,
        topic: &Arc<ResultTopic>,
        after_ms: i64,
        until_ms: i64,
        now_ms: i64,
    ) -> (Arc<Watched>, Key) {
        let mut tables = lock(&self.tables);
        let reaches =
            |key: Key| (tables.current(key, topic)).is_some_and(|it| it.reaches(after_ms));
        let length_ms = until_ms.saturating_sub(after_ms).max(0);
        let is_packed = match reader {
            Reader::Chart if !topic.is_table() => {
                let distance_ms = topic.step_ms(after_ms).unwrap_or(SESSION_DISTANCE_MS);
                let is_long = length_ms / distance_ms.max(1) > self.plain_windows_max;
                is_long || reaches(Key::live(topic, true))
            }
            Reader::Labels => reaches(Key::live(topic, true)),
            reader => reader == Reader::Preload,
        };
        let mut key = Key::live(topic, is_packed);
        // Use a table for just this past range, since a live one would hold over twice as many
        // results.
        if now_ms.saturating_sub(until_ms) > length_ms && !reaches(key) {
            key.past = Some(rounded(after_ms, until_ms));
        }
        let watched = tables.current(key, topic).unwrap_or_else(|| {
            let until = key.past.map(|(_, until)| until);
            let packing = is_packed.then(|| self.packing.clone());
            Watched::new(
                Arc::clone(topic),
                &*self.cluster,
                Arc::clone(&self.revisions),
                until,
                packing,
            )
        });
        tables.note(key, &watched);
        if !std::mem::replace(&mut tables.is_swept, true) {
            tokio::spawn(sweep(Arc::clone(&self.tables)));
        }
        (watched, key)
    }
}

/// Rounds a past time range outwards, so that queries for nearly the same range share a table.
fn rounded(after_ms: i64, until_ms: i64) -> (i64, i64) {
    let length_ms = until_ms.saturating_sub(after_ms).max(1_000);
    let unit = 1_i64 << (i64::BITS - 1 - (length_ms / 8).leading_zeros());
    let after = after_ms.div_euclid(unit).saturating_mul(unit);
    let until = until_ms
        .div_euclid(unit)
        .saturating_add(1)
        .saturating_mul(unit);
    (after, until)
}

impl Tables {
    /// The cached table for `key`; `None` if there is none, or it is from an earlier declaration.
    fn current(&self, key: Key, topic: &Arc<ResultTopic>) -> Option<Arc<Watched>> {
        let (known, _) = self.known.get(&key)?;
        known.is_of(topic).then(|| Arc::clone(known))
    }

    fn plain_count(&self) -> usize {
        self.known.keys().filter(|key| !key.is_packed).count()
    }

    /// Evicts idle tables, least recently used first, until half of the cached memory is free.
    fn evict(&mut self) {
        let idle = self
            .known
            .iter()
            .filter(|(_, (it, _))| Arc::strong_count(it) == 1);
        let mut idle = Vec::from_iter(idle.map(|(key, (_, asked_at))| (*asked_at, *key)));
        idle.sort_unstable_by_key(|(asked_at, _)| *asked_at);
        let bytes_max = BUDGET.cached_bytes() / 2;
        for (_, key) in idle
            .iter()
            .take_while(|_| BUDGET.cached_bytes() > bytes_max)
        {
            self.known.remove(key);
        }
        self.evicted_at = Some(Instant::now());
    }

    fn note(&mut self, key: Key, watched: &Arc<Watched>) {
        if self.known.len() >= TABLES_MAX && !self.known.contains_key(&key) {
            let oldest = self.known.iter().min_by_key(|(_, (_, asked_at))| *asked_at);
            if let Some(oldest) = oldest.map(|(key, _)| *key) {
                self.known.remove(&oldest);
            }
        }
        let now = Instant::now();
        self.known.insert(key, (Arc::clone(watched), now));
    }
}

/// Periodically drops the tables that are unused or whose memory is needed. Ends when none are
/// left.
async fn sweep(tables: Arc<Mutex<Tables>>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let mut tables = lock(&tables);
        if BUDGET.take_eviction_request() {
            tables.evict();
        }
        tables.known.retain(|key, (watched, asked_at)| {
            // Do not expire a table that is in use: loading it may take longer than the idle
            // timeout.
            if Arc::strong_count(watched) > 1 {
                *asked_at = Instant::now();
            }
            let kept_for = match watched.is_table() && key.past.is_none() {
                true => FORGET_REPLAYED_AFTER,
                false => FORGET_AFTER,
            };
            asked_at.elapsed() < kept_for
        });
        if tables.known.is_empty() {
            tables.is_swept = false;
            return;
        }
    }
}
