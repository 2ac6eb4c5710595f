//! A partition of the source, with two replicas that compact and apply retention on their own.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use streamgauge_protocol::batch::{
    BatchBuilder, BatchHeader, BatchRecords, TransactionMarker, TransactionResult,
};
use streamgauge_protocol::messages::ProducerId;
use streamgauge_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};

/// The offset, the key, and the value unless it is a tombstone.
pub type Record = (i64, String, Option<String>);

pub fn records_of(batch: &Bytes) -> Vec<Record> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let records = BatchRecords::open(batch, 1 << 20).expect("records");
    let records = records.iter().map(|record| {
        let record = record.expect("a record");
        let key = record.key.map(text).unwrap_or_default();
        (record.offset, key, record.value.map(text))
    });
    records.collect()
}

struct Entry {
    header: BatchHeader,
    batch: Bytes,
    records: Vec<Record>,
    marker: Option<TransactionResult>,
}

#[derive(Default, Clone, Copy)]
pub struct Replica {
    pub start: i64,
    pub compacted_to: i64,
}

#[derive(Default)]
pub struct Log {
    /// Also those that the replicas have removed.
    entries: Vec<Entry>,
    pub replicas: [Replica; 2],
    pub leader: usize,
    pub epoch: i32,
    /// The offset of the last fetch.
    pub fetch_offset: i64,
    /// What was committed before the log went back; `None` if it never did.
    pub earlier: Option<BTreeSet<Record>>,
    /// The producers that have lost an abort marker. A mirror that has yet to copy such a marker
    /// could not notice if a commit took its place.
    aborting: BTreeSet<i64>,
}

impl Log {
    pub fn end(&self) -> i64 {
        self.entries.last().map_or(0, |it| it.header.next_offset())
    }

    /// No replica has deleted anything from here on.
    pub fn latest_start(&self) -> i64 {
        self.replicas[0].start.max(self.replicas[1].start)
    }

    pub fn stable_end(&self) -> i64 {
        let open = (0..self.entries.len()).find(|at| self.outcome(*at).is_none());
        open.map_or(self.end(), |at| self.entries[at].header.base_offset)
    }

    pub fn committed(&self) -> BTreeSet<Record> {
        let entries = (0..self.entries.len())
            .filter(|at| self.outcome(*at) == Some(TransactionResult::Commit));
        let records = entries.flat_map(|at| self.entries[at].records.clone());
        records.collect()
    }

    fn outcome(&self, at: usize) -> Option<TransactionResult> {
        let header = &self.entries[at].header;
        if !header.is_transactional() {
            return Some(TransactionResult::Commit);
        }
        let later = self.entries[at..].iter();
        later
            .filter(|it| it.header.producer_id == header.producer_id)
            .find_map(|it| it.marker)
    }

    /// Appends a batch, in a transaction if it has a producer.
    pub fn append(&mut self, producer: Option<i64>, records: &[(String, Option<String>)]) {
        let mut builder = BatchBuilder::new().base_offset(self.end());
        if let Some(producer) = producer {
            builder = builder.producer(producer, 0, 0).transactional();
        }
        for (key, value) in records {
            let value = value.as_deref().map(str::as_bytes);
            let now_ms = streamgauge_process::clock::now_ms();
            builder.push(now_ms, Some(key.as_bytes()), value, &[]);
        }
        self.push(builder.build().expect("a batch"), None);
    }

    pub fn end_transaction(&mut self, producer: i64, commits: bool) {
        let must_abort = self.aborting.remove(&producer);
        let marker = TransactionMarker {
            result: match commits && !must_abort {
                true => TransactionResult::Commit,
                false => TransactionResult::Abort,
            },
            coordinator_epoch: 0,
        };
        let mut batch = marker.to_batch(producer, 0, 0).expect("a marker").to_vec();
        batch[..8].copy_from_slice(&self.end().to_be_bytes());
        self.push(batch.into(), Some(marker.result));
    }

    fn push(&mut self, batch: Bytes, marker: Option<TransactionResult>) {
        self.entries.push(Entry {
            header: BatchHeader::parse(&batch).expect("a header"),
            records: marker.map_or_else(|| records_of(&batch), |_| Vec::new()),
            batch,
            marker,
        });
    }

    /// Loses the last batches, as after a power failure or an unclean election.
    pub fn go_back(&mut self, batches: u64) {
        let (committed, start) = (self.committed(), self.latest_start());
        for _ in 0..batches {
            let Some(lost) = self.entries.pop_if(|it| it.header.base_offset >= start) else {
                break;
            };
            if lost.marker == Some(TransactionResult::Abort) {
                self.aborting.insert(lost.header.producer_id);
            }
            let earlier = self.earlier.get_or_insert_default();
            earlier.extend(committed.iter().cloned());
        }
    }

    /// The leader's response to a `read_committed` fetch; `None` if the offset is out of range.
    pub fn fetch(&self, offset: i64, batches_max: usize) -> Option<PartitionData> {
        let (replica, stable_end) = (self.replicas[self.leader], self.stable_end());
        if !(replica.start..=self.end()).contains(&offset) {
            return None;
        }
        let wanted = self.entries.iter().filter(|it| {
            it.header.next_offset() > offset
                && it.header.base_offset < stable_end
                && !self.is_superseded(it, replica.compacted_to)
        });
        let batches = Vec::from_iter(wanted.take(batches_max).map(|it| it.batch.clone()));
        let data = PartitionData::default()
            .with_high_watermark(self.end())
            .with_last_stable_offset(stable_end)
            .with_log_start_offset(replica.start)
            .with_aborted_transactions(Some(self.aborted_since(offset)))
            .with_records(Some(batches.concat().into()));
        Some(data)
    }

    fn is_superseded(&self, entry: &Entry, compacted_to: i64) -> bool {
        let records = self.entries.iter().flat_map(|it| &it.records);
        let cleaned = records.take_while(|(offset, ..)| *offset < compacted_to);
        let has_later = |old: &Record| cleaned.clone().any(|new| new.0 > old.0 && new.1 == old.1);
        !entry.records.is_empty() && entry.records.iter().all(has_later)
    }

    /// The aborted transactions whose markers are at or after `offset`.
    fn aborted_since(&self, offset: i64) -> Vec<AbortedTransaction> {
        let (mut open, mut aborted) = (BTreeMap::new(), Vec::new());
        for Entry { header, marker, .. } in &self.entries {
            let producer = header.producer_id;
            if marker.is_none() {
                open.entry(producer).or_insert(header.base_offset);
            } else if let Some(first) = open.remove(&producer)
                && *marker == Some(TransactionResult::Abort)
                && header.base_offset >= offset
            {
                let transaction = AbortedTransaction::default().with_first_offset(first);
                aborted.push(transaction.with_producer_id(ProducerId(producer)));
            }
        }
        aborted
    }
}
