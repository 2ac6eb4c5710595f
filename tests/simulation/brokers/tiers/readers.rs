//! Consumers that fetch from anywhere within retention, and compare each answer with the history.

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::FetchRequest;
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_protocol::messages::fetch_response::PartitionData;

use super::history::check_isolation;
use super::model::{Leader, Model, Shared};
use crate::client::{Client, text};

/// Only leaders answer this version of Fetch.
const LEADER_VERSION: i16 = 10;
const ANY_REPLICA_VERSION: i16 = 12;

#[derive(Debug, Clone, Copy)]
struct Read {
    place: usize,
    offset: i64,
    is_committed: bool,
    is_from_leader: bool,
}

/// Reads at random offsets of the partitions at these places, until told to stop.
pub async fn sample(mut client: Client, shared: Shared, places: Vec<usize>) {
    while !client.is_to_stop() {
        client.pause(200).await;
        let place = *client.random.one_of(&places);
        let Some(target) = shared.target(place) else {
            continue;
        };
        let Ok(count @ 1..) = u64::try_from(target.leader.high_watermark - target.first_kept)
        else {
            continue;
        };
        let read = Read {
            place,
            offset: target.first_kept + client.random.below(count) as i64,
            is_committed: !client.random.one_in(4),
            is_from_leader: !client.random.one_in(3),
        };
        fetch(&mut client, &shared, read).await;
    }
}

/// Reads all that a partition must have kept.
pub async fn scan(mut client: Client, shared: Shared, place: usize) {
    let end = shared.lock().partitions[place].history.end();
    let mut offset = 0;
    loop {
        offset = shared.lock().partitions[place]
            .history
            .first_kept()
            .max(offset);
        if offset >= end {
            return;
        }
        let read = Read {
            place,
            offset,
            is_committed: true,
            is_from_leader: true,
        };
        match fetch(&mut client, &shared, read).await {
            Some(next_offset) => offset = next_offset,
            None => client.pause(100).await,
        }
    }
}

/// Returns the offset after the batches that it got, if there were any.
async fn fetch(client: &mut Client, shared: &Shared, read: Read) -> Option<i64> {
    let target = shared.target(read.place)?;
    let (node, version, epoch) = match read.is_from_leader {
        true => (target.leader.node, LEADER_VERSION, target.leader.epoch),
        false => (client.any_broker(), ANY_REPLICA_VERSION, -1),
    };
    let partition = FetchPartition::default()
        .with_partition(target.index)
        .with_current_leader_epoch(epoch)
        .with_fetch_offset(read.offset)
        .with_partition_max_bytes(*client.random.one_of(&[1, 200, 2_000, 2_000]));
    let topic = FetchTopic::default()
        .with_topic(text(&target.topic))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_max_wait_ms(300)
        .with_min_bytes(1)
        .with_isolation_level(i8::from(read.is_committed))
        .with_topics(vec![topic]);
    let answer = client.call(node, version, &request).await?;
    let data = answer.responses.first()?.partitions.first()?;
    let checked = check(&mut shared.lock(), read, target.leader, data);
    checked.unwrap_or_else(|violation| {
        let (topic, index) = (&target.topic, target.index);
        client.violation(format!("{topic}-{index}: {violation}; {read:?}"));
        None
    })
}

fn check(
    model: &mut Model,
    read: Read,
    leader: Leader,
    data: &PartitionData,
) -> Result<Option<i64>, String> {
    let (history, tally) = (&model.partitions[read.place].history, &mut model.tally);
    let is_remote = read.is_from_leader && read.offset < leader.local_start;
    // Another replica may not have got to the offset yet. The leader of that epoch has.
    let must_have = read.is_from_leader && read.offset >= history.first_kept();
    match ErrorCode::try_from_code(data.error_code) {
        None => {}
        Some(ErrorCode::OffsetOutOfRange) if must_have => {
            return Err("an offset within retention is out of range".to_owned());
        }
        Some(code) => {
            tally.remote_errors += u64::from(is_remote && code == ErrorCode::KafkaStorageError);
            return Ok(None);
        }
    }
    let batches = history.check_read(read.offset, data.records.clone().unwrap_or_default())?;
    if read.is_committed {
        let aborted = data.aborted_transactions.iter().flatten();
        let aborted = aborted.map(|it| (it.first_offset, it.producer_id.0));
        check_isolation(batches, aborted.collect())?;
    }
    tally.remote_reads += u64::from(is_remote && !batches.is_empty());
    Ok(batches.last().map(|it| it.header.next_offset()))
}
