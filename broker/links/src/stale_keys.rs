//! Finds the keys that an export's target still has, although they are gone from the local topic.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_client::{
    Client, ClientError, Consumer, ConsumerOptions, Fetched, StartOffset, TopicPartition,
    list_offsets::LATEST_TIMESTAMP,
};
use streamgauge_process::blocking;
use streamgauge_protocol::batch::RecordRef;

use crate::link::{Error, Link, offset_of};
use crate::target;

/// The memory limit for the keys of one partition.
const KEYS_BYTES_MAX: usize = 32 << 20;
/// The map's overhead per key, in addition to the key's bytes.
const ENTRY_BYTES: usize = 96;
const FETCH_BYTES_MAX: i32 = 1 << 20;
const POLL_WAIT: Duration = Duration::from_millis(250);
/// The number of passes over the local partition. Compaction may replace a record by one beyond the
/// end of a pass, which the next pass then finds.
const LOCAL_PASSES: usize = 3;

/// Keys with a value, and the producer id of each one's last record.
#[derive(Default)]
pub struct Keys {
    pub producers: HashMap<Bytes, i64>,
    bytes: usize,
}

impl Keys {
    fn apply(&mut self, record: &RecordRef<'_>, producer_id: i64) {
        self.remove(record, producer_id);
        if let (Some(key), Some(_)) = (record.key, record.value) {
            // Copy the key, since a slice would keep the whole batch in memory.
            self.producers
                .insert(Bytes::copy_from_slice(key), producer_id);
            self.bytes += key.len() + ENTRY_BYTES;
        }
    }

    fn remove(&mut self, record: &RecordRef<'_>, _producer_id: i64) {
        if let Some((key, _)) = record.key.and_then(|key| self.producers.remove_entry(key)) {
            self.bytes -= key.len() + ENTRY_BYTES;
        }
    }
}

/// The keys of `target` that have no record in `local`, not even a tombstone. `None` if the
/// target's keys exceed `KEYS_BYTES_MAX`.
pub async fn find(
    link: &Link,
    local: &TopicPartition,
    target: &TopicPartition,
) -> Result<Option<Keys>, Error> {
    let mut consumer = open(target::connect(link).await?, target).await?;
    let Some(mut keys) = read(&mut consumer, target, Keys::default(), Keys::apply).await? else {
        return Ok(None);
    };
    let mut consumer = open(link.connect_locally().await?, local).await?;
    for _ in 0..LOCAL_PASSES {
        let rest = read(&mut consumer, local, keys, Keys::remove).await?;
        keys = rest.unwrap_or_default();
    }
    Ok(Some(keys))
}

async fn open(client: Client, partition: &TopicPartition) -> Result<Consumer, ClientError> {
    let options = ConsumerOptions {
        fetch_bytes_max: FETCH_BYTES_MAX,
        partition_bytes_max: FETCH_BYTES_MAX,
        reset: Some(StartOffset::Earliest),
        reads_committed: true,
    };
    let mut consumer = Consumer::new(client, options);
    consumer
        .assign(partition.clone(), StartOffset::Earliest)
        .await?;
    Ok(consumer)
}

/// Applies `take` to a partition's records up to the high watermark, since the last transaction's
/// marker may arrive late. `None` if the keys exceed `KEYS_BYTES_MAX`.
async fn read(
    consumer: &mut Consumer,
    partition: &TopicPartition,
    mut keys: Keys,
    take: fn(&mut Keys, &RecordRef<'_>, i64),
) -> Result<Option<Keys>, Error> {
    let (topic, index) = (&partition.topic, partition.partition);
    let client = consumer.client();
    let ends = client.list_offsets(topic, index..index + 1, LATEST_TIMESTAMP, false);
    let end = offset_of(&ends.await?, 0);
    while consumer.position(partition) < end {
        for fetched in consumer.poll_batches(POLL_WAIT).await? {
            keys = blocking::run(move || fold(keys, &fetched, take)).await??;
            if keys.bytes > KEYS_BYTES_MAX {
                return Ok(None);
            }
        }
    }
    Ok(Some(keys))
}

fn fold(
    mut keys: Keys,
    fetched: &Fetched,
    take: fn(&mut Keys, &RecordRef<'_>, i64),
) -> Result<Keys, ClientError> {
    let visited = fetched.visit(|piece, record| {
        take(&mut keys, record, piece.header().producer_id);
        Ok(match keys.bytes > KEYS_BYTES_MAX {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        })
    });
    visited.map(|_| keys)
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};
    use streamgauge_protocol::compression::Compression;

    use super::*;

    #[test]
    fn the_keys_keep_their_producer_and_end_at_the_limit_within_a_batch() {
        let mut builder = BatchBuilder::new()
            .producer(7, 0, 0)
            .compression(Compression::Lz4);
        for number in 0..40u8 {
            let key = vec![number; 1 << 20];
            builder.push(0, Some(key.as_slice()), Some(b"v".as_slice()), &[]);
        }
        let batch = builder.build().unwrap();
        let fetched = Fetched {
            partition: TopicPartition::new("t", 0),
            offset: 0,
            batches: vec![(BatchHeader::parse(&batch).unwrap(), batch)],
        };
        let keys = fold(Keys::default(), &fetched, Keys::apply).unwrap();
        assert_eq!(Vec::from_iter(keys.producers.into_values()), [7; 32]);
    }
}
