//! Reads the metadata log offline, and builds the metadata records that a recovery appends.

use bytes::Bytes;
use streamgauge_cluster::controller::image::{BrokerInfo, Image};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_cluster::controller::snapshot::{Replay, Step};
use streamgauge_protocol::batch::validate::UNPACK_BYTES_MAX;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords};
use streamgauge_replica::peers::directory::replacement;
use streamgauge_storage::log::Log;

use super::{RecoverError, refused};

/// How many producer ids a recovery skips. The lost brokers may have allocated ids that the
/// remaining metadata does not record.
const SKIPPED_PRODUCER_IDS: i64 = 1_000_000_000;
const BATCH_RECORDS_MAX: usize = 1_000;
const READ_BYTES_MAX: usize = 1024 * 1024;

/// Replays the whole log into an image, including uncommitted records, which the recovery commits.
pub fn image(log: &Log) -> Result<Image, RecoverError> {
    replay(log).map_err(|error| refused(format!("{}: {error}", log.directory().display())))
}

fn replay(log: &Log) -> Result<Image, Box<dyn std::error::Error>> {
    let (mut image, mut replay) = (Image::default(), Replay::default());
    let (mut next, end) = (log.log_start_offset(), log.next_offset());
    if next > 0 {
        replay.miss();
    }
    while next < end {
        let read = log
            .reader()
            .checking()
            .read(next, READ_BYTES_MAX, end, true)?;
        if read.next_offset <= next {
            return Err(format!("offset {next} is missing").into());
        }
        next = read.next_offset;
        for batch in read.slices.into_iter().flat_map(BatchIter::new) {
            for record in BatchRecords::open(&batch?.1, UNPACK_BYTES_MAX)?.iter() {
                let record = record?;
                let value = record.value.unwrap_or_default();
                match replay.take(record.offset, value.len(), MetadataRecord::decode(value)?)? {
                    Step::Apply(record) => image.apply(record),
                    Step::Replace(snapshot) | Step::Confirm(snapshot) => image = snapshot,
                    Step::Pass => {}
                }
            }
        }
    }
    match replay.is_behind() {
        true => Err("the log ends within its first snapshot".into()),
        false => Ok(image),
    }
}

/// The records that take the lost brokers out of the cluster.
pub fn without(image: &Image, lost: &[i32], voters: Vec<i32>) -> Vec<MetadataRecord> {
    let next_producer_id = image
        .next_producer_id()
        .saturating_add(SKIPPED_PRODUCER_IDS);
    let mut records = vec![
        MetadataRecord::Voters { voters },
        MetadataRecord::ProducerIds { next_producer_id },
    ];
    for known in lost.iter().filter_map(|id| image.broker(*id)) {
        // Register a random directory id for the broker, so that it is refused if it returns with
        // its old disk.
        records.push(MetadataRecord::Broker(BrokerInfo {
            directory_id: replacement(streamgauge_process::ids::new_id(), image.quorum_epoch() + 1),
            ..known.clone()
        }));
        records.push(MetadataRecord::BrokerRemoved {
            node_id: known.node_id,
        });
    }
    records
}

pub fn batches(records: &[MetadataRecord], now_ms: i64) -> Result<Vec<Bytes>, RecoverError> {
    let batch = |records: &[MetadataRecord]| {
        let mut builder = BatchBuilder::new();
        for record in records {
            builder.push(now_ms, None, Some(&record.encode()), &[]);
        }
        builder.build().map_err(refused)
    };
    records.chunks(BATCH_RECORDS_MAX).map(batch).collect()
}
