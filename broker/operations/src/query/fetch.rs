//! Fetches the batches that a query run requests, omitting the offsets that it skips.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use streamgauge_batch::adhoc::skipping::Choice;
use streamgauge_client::{Fetched, StartOffset, TopicPartition};
use streamgauge_protocol::batch::BatchHeader;

use super::FETCH_WAIT;
use super::prepare::Prepared;
use super::session::Session;
use crate::error::{OperationError, blocking};

/// The outcome of one fetch from each leader.
#[derive(Default)]
pub(super) struct Round {
    pub deliveries: Vec<Delivery>,
    /// The bytes fetched. A batch counts once, even if several sources receive it.
    pub bytes: u64,
    pub has_lost_records: bool,
}

/// The batches of a source that has advanced.
pub(super) struct Delivery {
    pub source: i32,
    pub offsets: Range<i64>,
    pub batches: Vec<(BatchHeader, Bytes)>,
}

/// Returns the first offset at or after `offset` that `choice` does not skip.
fn next_chosen(choice: &Choice, source: i32, offset: i64) -> i64 {
    let skipped = choice.skipped.get(&source).map_or(&[][..], Vec::as_slice);
    let next = skipped.get(skipped.partition_point(|it| it.end <= offset));
    next.filter(|it| it.start <= offset)
        .map_or(offset, |it| it.end)
}

fn size(batches: &[(BatchHeader, Bytes)]) -> u64 {
    batches.iter().map(|(_, batch)| batch.len() as u64).sum()
}

/// Fetches about `bytes` bytes for each pair of source and start offset in `wanted`.
pub(super) async fn fetch(
    session: &mut Session,
    prepared: &Prepared,
    choice: &Choice,
    wanted: Vec<(i32, i64)>,
    bytes: usize,
) -> Result<Round, OperationError> {
    let (mut round, mut remote) = (Round::default(), Vec::new());
    for (source, offset) in wanted {
        let partition = prepared.partition_of(source)?;
        let (mut next, mut batches) = (next_chosen(choice, source, offset), Vec::new());
        if let Some(table) = session.tables.get(&partition.topic).cloned() {
            let failed = |error| OperationError::Refused(format!("the scratch file: {error}"));
            (next, batches) = blocking(move || {
                while next < table.end_offset() && size(&batches) < bytes as u64 {
                    let (header, batch) = table.read(next).map_err(failed)?;
                    next = header.next_offset();
                    batches.push((header, batch));
                }
                Ok((next, batches))
            })
            .await?;
        } else if let Some(all) =
            (prepared.looked_up.as_ref()).and_then(|it| it.read(partition.partition))
        {
            (next, batches) = all;
        } else if next == offset {
            remote.push((source, partition, offset));
            continue;
        }
        round.bytes += size(&batches);
        round.deliveries.push(Delivery {
            source,
            offsets: offset..next,
            batches,
        });
    }
    if remote.is_empty() && !round.deliveries.is_empty() {
        return Ok(round);
    }
    // A partition that the query reads twice is fetched for the source that is behind.
    let mut offsets = BTreeMap::<&TopicPartition, i64>::new();
    for (_, partition, offset) in &remote {
        let first = offsets.entry(partition).or_insert(*offset);
        *first = (*first).min(*offset);
    }
    let consumer = &mut session.consumer;
    consumer.unassign_all();
    consumer.set_partition_bytes_max(bytes as i32);
    for (partition, offset) in &offsets {
        consumer
            .assign((*partition).clone(), StartOffset::At(*offset))
            .await?;
    }
    let fetched = consumer.poll_batches(FETCH_WAIT).await?;
    let fetched = BTreeMap::from_iter(fetched.iter().map(|it| (&it.partition, &it.batches)));
    let mut sizes = BTreeMap::new();
    for (source, partition, offset) in remote {
        let next = consumer.position(partition).unwrap_or(offset);
        if offsets.get(partition) != Some(&offset) || next == offset {
            continue;
        }
        if next < offset {
            let reason = format!("{partition} was truncated or recreated during the query");
            return Err(OperationError::Refused(reason));
        }
        let batches = fetched.get(partition).copied().cloned();
        round.has_lost_records |= batches.is_none();
        let mut batches = batches.unwrap_or_default();
        batches.retain(|(it, _)| next_chosen(choice, source, it.base_offset) <= it.last_offset());
        let counted = sizes.entry(partition).or_insert(0);
        *counted = size(&batches).max(*counted);
        let mut is_last = false;
        if let Some(table) = &prepared.records {
            let fetched = Fetched {
                partition: partition.clone(),
                offset,
                batches,
            };
            (batches, is_last) = table.batches_of(fetched).await?;
        }
        let next = if is_last { i64::MAX } else { next };
        round.deliveries.push(Delivery {
            source,
            offsets: offset..next_chosen(choice, source, next),
            batches,
        });
    }
    round.bytes += sizes.values().sum::<u64>();
    Ok(round)
}
