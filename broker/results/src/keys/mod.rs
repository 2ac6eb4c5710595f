//! Reads the rows of a table, or the windows of a job with `key: group`, by their keys.
//!
//! On the first request for a key, a broker builds an `index` from the topic's keys to offsets, and
//! keeps it on disk. Offsets are the same on all replicas, so the index depends neither on the
//! leader nor on a local replica. Each request first has the `follower` add the new records.
//!
//! The index only yields candidates. Their `records` are read from the log and checked against the
//! request's filter, so a hash collision costs only time, and a record that compaction or retention
//! has removed is not served.

mod follower;
mod index;
mod records;
mod runs;

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_physical_plan::plan::put_normalized;
use streamgauge_protocol::batch::{BatchHeader, Pieces};
use streamgauge_protocol::memory::Wait;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::blocking::blocking;
use crate::filter::GroupFilter;
use crate::topic::ResultTopic;
use crate::{Results, ResultsError, lock};
use follower::Follower;
use index::meaning;
pub(crate) use records::{Candidates, Next};

/// The most keys in one request. With several key columns, every combination of values counts.
const KEYS_MAX: usize = 256;
/// The most open indexes. Beyond that, the least recently used is closed, but its files are kept.
const OPEN_MAX: usize = 64;
/// An index is closed after this time without a request.
const CLOSE_AFTER: Duration = Duration::from_secs(600);
/// How often an open index reads new records in the background.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The most bytes of records for one query.
const QUERY_BYTES_MAX: usize = 1 << 20;

/// The indexes of a broker.
#[derive(Default)]
pub(crate) struct Indexes {
    /// The directory of the indexes. Until it is set, indexes are disabled.
    directory: OnceLock<PathBuf>,
    /// The open indexes by topic id, each with the time of its last request.
    open: Mutex<HashMap<Uuid, (Arc<Follower>, Instant)>>,
}

/// The records of one partition that a query by key has found.
#[derive(Debug)]
pub struct KeyedRecords {
    /// The offsets that were searched. Each record is the last of its key in this range.
    pub offsets: Range<i64>,
    /// One batch for each record, in log order.
    pub batches: Vec<Bytes>,
}

impl Results {
    /// For each partition, the last record of each key whose columns may equal the filter's values
    /// in SQL, and of each of that key's windows. A table's tombstones are omitted. `None` if the
    /// query must scan the topic.
    pub async fn records_by_key(
        &self,
        topic: &Arc<ResultTopic>,
        filter: &GroupFilter,
    ) -> Result<Option<Vec<KeyedRecords>>, ResultsError> {
        let candidates = self.candidates(topic, filter).await?;
        let Some(mut candidates) = candidates.filter(|it| it.are_regular) else {
            return Ok(None);
        };
        let _turn = self.listings.acquire().await;
        let partitions = candidates
            .offsets
            .iter()
            .cloned()
            .map(|offsets| KeyedRecords {
                offsets,
                batches: Vec::new(),
            });
        let (mut partitions, mut bytes) = (Vec::from_iter(partitions), 0);
        loop {
            match candidates.next().await? {
                // Skip a table's tombstone. It could only delete the row of a key that has moved to
                // another partition.
                Next::Record(_, batch) if topic.is_table() && is_tombstone(&batch) => {}
                Next::Record(partition, batch) if bytes + batch.len() <= QUERY_BYTES_MAX => {
                    bytes += batch.len();
                    if let Some(records) = partitions.get_mut(partition as usize) {
                        records.batches.push(batch);
                    }
                }
                Next::End => break,
                _ => return Ok(None),
            }
        }
        for records in &mut partitions {
            (records.batches)
                .sort_by_key(|it| BatchHeader::parse(it).map_or(0, |it| it.base_offset));
        }
        Ok(Some(partitions))
    }

    /// Looks up the filter's keys in the topic's index. `None` if the caller must scan the log, as
    /// when the filter lacks a key column. The filter's positions refer to
    /// [`ResultTopic::key_columns`].
    pub(crate) async fn candidates(
        &self,
        topic: &Arc<ResultTopic>,
        filter: &GroupFilter,
    ) -> Result<Option<Candidates>, ResultsError> {
        let Some(keys) = normalized_keys(topic.key_columns.len(), filter) else {
            return Ok(None);
        };
        match self.indexes.follower(topic, &self.cluster) {
            Some(follower) => follower.find(keys).await,
            None => Ok(None),
        }
    }
}

fn is_tombstone(batch: &Bytes) -> bool {
    let pieces = Pieces::open(batch, Wait::Never).into_iter().flatten();
    (pieces.flatten()).any(|it| it.iter().flatten().any(|record| record.value.is_none()))
}

fn normalized_keys(columns: usize, filter: &GroupFilter) -> Option<Vec<Vec<u8>>> {
    let mut keys = BTreeSet::from([Vec::new()]);
    for column in 0..columns {
        let values = filter.values.iter().filter(|it| it.0 == column);
        if !(1..=KEYS_MAX).contains(&(keys.len() * values.clone().count())) {
            return None;
        }
        let longer = values.flat_map(|(_, value)| {
            keys.iter().cloned().map(move |mut key| {
                put_normalized(value, &mut key);
                key
            })
        });
        keys = longer.collect();
    }
    (columns > 0).then(|| Vec::from_iter(keys))
}

impl Indexes {
    /// Enables indexes in this directory. The returned future periodically deletes those of deleted
    /// topics, and all of them while the disk is low on space.
    pub fn keep_in(
        &self,
        directory: PathBuf,
        cluster: Arc<dyn JobCluster>,
    ) -> impl Future<Output = ()> + use<> {
        let directory = self.directory.get_or_init(|| directory).clone();
        async move {
            loop {
                sleep(SWEEP_INTERVAL).await;
                let (directory, cluster) = (directory.clone(), Arc::clone(&cluster));
                let sweeping = blocking(move || {
                    // List the directory before the topics, so that a newly created topic's index
                    // is not deleted.
                    let stored =
                        Vec::from_iter(fs::read_dir(directory).into_iter().flatten().flatten());
                    let mut topics = cluster.derived_topics();
                    topics.retain(|_| !cluster.is_low_on_space());
                    let kept = BTreeSet::from_iter(topics.iter().map(|it| name_of(it.topic_id)));
                    for it in stored {
                        if !kept.contains(&*it.file_name().to_string_lossy()) {
                            // The next sweep retries a failed deletion.
                            drop(fs::remove_dir_all(it.path()));
                        }
                    }
                });
                sweeping.await;
            }
        }
    }

    fn follower(
        self: &Arc<Self>,
        topic: &Arc<ResultTopic>,
        cluster: &Arc<dyn JobCluster>,
    ) -> Option<Arc<Follower>> {
        let (directory, topic_id) = (self.directory.get()?, topic.derived.topic_id);
        let mut open = lock(&self.open);
        let known = open.remove(&topic_id).map(|it| it.0);
        let known = known
            .filter(|it| Arc::ptr_eq(&it.topic, topic) || meaning(&it.topic) == meaning(topic));
        let follower = known.unwrap_or_else(|| {
            let new = Arc::new(Follower::new(
                topic,
                cluster,
                directory.join(name_of(topic_id)),
            ));
            tokio::spawn(follow(Arc::downgrade(self), Arc::downgrade(&new)));
            new
        });
        if open.len() >= OPEN_MAX
            && let Some((&oldest, _)) = open.iter().min_by_key(|(_, (_, asked_at))| *asked_at)
        {
            open.remove(&oldest);
        }
        open.insert(topic_id, (Arc::clone(&follower), Instant::now()));
        Some(follower)
    }
}

fn name_of(topic_id: Uuid) -> String {
    topic_id.simple().to_string()
}

/// Maintains an index until it is closed.
async fn follow(indexes: Weak<Indexes>, follower: Weak<Follower>) -> Option<()> {
    loop {
        sleep(FOLLOW_INTERVAL).await;
        lock(&indexes.upgrade()?.open).retain(|_, (_, asked_at)| asked_at.elapsed() < CLOSE_AFTER);
        while follower.upgrade()?.maintain().await {}
    }
}

#[cfg(test)]
mod tests;
