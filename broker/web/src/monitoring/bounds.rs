//! Zone maps: the minimum and maximum values in each zone of a partition, which let queries skip
//! records.
//!
//! The leader indexes an offset range when a query first requests it, and caches the index in
//! memory. Appends do no indexing work.

use std::ops::Range;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use indexmap::IndexMap;
use streamgauge_batch::adhoc::skipping::{BoundsIndex, IndexedField, ZoneBuilder};
use streamgauge_formats::decode::Schemas;
use streamgauge_jobs::log::JobLog;
use streamgauge_jobs::schemas;
use streamgauge_node::services::Broker;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::topics::TopicHandle;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Answer, ApiRequest, Problem, json, topics};

/// The cache size above which the least recently used indexes are evicted.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The memory overhead of a cache entry, excluding its zones and the text of its field.
const ENTRY_BYTES: usize = 512;
/// After this long, a request returns the zones indexed so far, and the query sends another.
const INDEXING_TIME_MAX: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 2 << 20;
/// The most schemas that one request fetches, since arbitrary bytes may look like a schema id.
const LOOKUPS_MAX: usize = 32;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

/// An LRU cache of indexes, with the least recently used first.
#[derive(Default)]
struct Cache(IndexMap<Key, Entry>);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    /// The address of the `TopicHandle`, which also distinguishes brokers in the same process.
    topic: usize,
    partition: i32,
    /// Invalidates the index after a truncation, which only happens after a leader change.
    leader_epoch: i32,
    field: String,
}

struct Entry {
    /// Keeps the address in the key from being reused.
    topic: Weak<TopicHandle>,
    index: Arc<Mutex<BoundsIndex>>,
    bytes: usize,
}

impl Cache {
    fn index(&mut self, key: &Key, topic: &Arc<TopicHandle>) -> Arc<Mutex<BoundsIndex>> {
        let entry = self.0.shift_remove(key).unwrap_or_else(|| Entry {
            topic: Arc::downgrade(topic),
            index: Arc::default(),
            bytes: 0,
        });
        let (index, bytes) = (Arc::clone(&entry.index), entry.bytes);
        self.0.insert(key.clone(), entry);
        self.resize(key, bytes);
        index
    }

    fn resize(&mut self, key: &Key, bytes: usize) {
        if let Some(entry) = self.0.get_mut(key) {
            entry.bytes = bytes;
        }
        let size = |key: &Key, entry: &Entry| ENTRY_BYTES + key.field.len() + entry.bytes;
        let mut left: usize = self.0.iter().map(|(key, entry)| size(key, entry)).sum();
        self.0.retain(|key, entry| {
            let stays = left <= CACHE_BYTES_MAX && entry.topic.strong_count() > 0;
            left -= size(key, entry);
            stays
        });
    }
}

/// `GET /api/topics/TOPIC/bounds?partition=&start=&end=&bytes=&field=`: a [`BoundsIndex::page`].
pub(super) async fn find(
    broker: &Broker,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    let topic = topics::find(broker, name)?;
    let number = |name| {
        let number = request.number(name)?.filter(|it| *it >= 0);
        number.ok_or_else(|| Problem::bad_request(format!("{name} must be a number of at least 0")))
    };
    let (offsets, bytes) = (number("start")?..number("end")?, number("bytes")? as u64);
    let text = request.parameter("field").unwrap_or("null");
    let field: Option<IndexedField> = serde_json::from_str(text)
        .map_err(|error| Problem::bad_request(format!("field: {error}")))?;
    let partition = i32::try_from(number("partition")?).unwrap_or(i32::MAX);
    let log = topic.partition(partition);
    let log = log.filter(|it| it.view().is_serving() && offsets.end <= it.stable_offset());
    let log = log.ok_or_else(|| {
        let reason = format!("this broker does not lead these offsets of {name}-{partition}");
        Problem::unavailable(reason)
    })?;
    let key = Key {
        topic: Arc::as_ptr(&topic).addr(),
        partition,
        leader_epoch: log.view().leader_epoch(),
        field: text.to_owned(),
    };
    let deadline = Instant::now() + INDEXING_TIME_MAX;
    let index = CACHE.lock().await.index(&key, &topic);
    let mut index = index.lock().await;
    let local = log.view().reader();
    index.start_at(log.start_offset());
    index.check_size(local.log_start_offset(), local.size_in_bytes());
    let mut indexer = Indexer {
        broker,
        log: &log,
        field,
        builder: None,
        schemas: Schemas::default().for_topics([name]),
        lookups: 0,
    };
    let mut missing = index.missing(&offsets, bytes);
    while let Some(step) = missing {
        let rest = indexer.read(&step, &mut index).await?..step.end;
        index.coarsen(topic.partition_count().unsigned_abs().into());
        CACHE.lock().await.resize(&key, index.memory_bytes());
        missing = match rest.is_empty() {
            _ if Instant::now() >= deadline => None,
            true => index.missing(&offsets, bytes),
            false => Some(rest),
        };
    }
    json(&index.page(&offsets, bytes))
}

struct Indexer<'s> {
    broker: &'s Broker,
    log: &'s PartitionHandle,
    field: Option<IndexedField>,
    builder: Option<ZoneBuilder>,
    schemas: Schemas,
    lookups: usize,
}

impl Indexer<'_> {
    /// Reads and indexes one chunk from the start of `offsets`. Returns the offset to continue at.
    async fn read(
        &mut self,
        offsets: &Range<i64>,
        index: &mut BoundsIndex,
    ) -> Result<i64, Problem> {
        let start = offsets.start;
        let chunk = JobLog::read(self.log, start, READ_BYTES).await;
        let chunk = Arc::new(chunk.map_err(unavailable)?);
        let end = chunk.read_to(start).min(offsets.end);
        loop {
            let (builder, chunk) = (self.builder.take(), Arc::clone(&chunk));
            let (field, known) = (self.field.clone(), self.schemas.clone());
            let indexed = spawn_blocking(move || {
                let mut builder = builder.or_else(|| ZoneBuilder::new(field.as_ref(), &known))?;
                Some((builder.build(&chunk.slices, start..end), builder))
            });
            let (zones, builder) = (indexed.await.map_err(unavailable)?)
                .ok_or_else(|| Problem::bad_request("field: the path or the format is invalid"))?;
            let missing = self.builder.insert(builder).take_missing_schema();
            let Some(id) = missing.filter(|_| self.lookups < LOOKUPS_MAX) else {
                index.insert(start, zones.map_err(unavailable)?);
                return Ok(end);
            };
            self.lookups += 1;
            let fetched = schemas::fetch(&*self.broker.schemas, id, &self.schemas).await;
            fetched.map_err(unavailable)?;
        }
    }
}

fn unavailable(error: impl ToString) -> Problem {
    Problem::unavailable(error.to_string())
}
