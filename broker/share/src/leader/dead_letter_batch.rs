//! Builds a batch of dead letters with Kafka's `__dlq.errors` headers. A dead letter that copies
//! its record has that record's key and value, but not its headers.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Header, Pieces, ReadError, RecordRef};
use streamgauge_protocol::memory::{self, BUDGET, Reservation, Shortage, Wait};

use crate::partition::DeadLetter;
use crate::snapshot::Cause;

/// The maximum size of a batch, unless it holds a single dead letter.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the length and delta fields of a record with six headers.
const RECORD_OVERHEAD_BYTES: usize = 64;

pub struct Draft {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partition: i32,
    /// The dead letters to write, in ascending order of offset.
    pub letters: Vec<DeadLetter>,
    /// The `max.message.bytes` of the dead-letter topic.
    pub bytes_max: usize,
    /// Whether the dead-letter topic is compacted, and so rejects records without a key.
    pub needs_keys: bool,
    pub now_ms: i64,
}

pub struct Built {
    /// The encoded batch, which holds its working memory reservation until dropped.
    pub batch: Bytes,
    /// How many of the draft's letters, from the first on, are in the batch. At least one.
    pub letters: usize,
    /// How many of these letters include a copy of their record.
    pub copies: usize,
}

struct Builder<'a> {
    draft: &'a Draft,
    batch: BatchBuilder,
    memory: Reservation,
    copies: usize,
    is_full: bool,
}

impl Draft {
    /// Builds the batch, copying records from the batches in `source`. After an error, retry later.
    pub fn build(&self, source: Vec<Bytes>) -> Result<Built, ReadError> {
        let mut builder = Builder {
            draft: self,
            batch: BatchBuilder::new(),
            memory: BUDGET.nothing(),
            copies: 0,
            is_full: false,
        };
        let batches = source.into_iter().flat_map(BatchIter::new);
        for (header, batch) in batches.map_while(Result::ok) {
            builder.add_until(header.base_offset)?;
            if builder.next_below(header.next_offset()).is_some() {
                builder.add_from(&batch)?;
            }
        }
        builder.add_until(i64::MAX)?;
        Ok(Built {
            letters: builder.batch.records_count(),
            copies: builder.copies,
            batch: memory::attach(builder.batch.build()?, builder.memory),
        })
    }
}

impl Builder<'_> {
    fn next_below(&self, end: i64) -> Option<DeadLetter> {
        let next = self.draft.letters.get(self.batch.records_count());
        next.copied().filter(|it| it.offset < end && !self.is_full)
    }

    /// Adds the letters with offsets below `end`, without copies of their records.
    fn add_until(&mut self, end: i64) -> Result<(), Shortage> {
        while let Some(letter) = self.next_below(end) {
            self.add(letter, None)?;
        }
        Ok(())
    }

    /// Adds the letters for the records in `batch`, with copies. An unreadable batch, which is a
    /// likely cause of dead letters, is no error: its letters get no copy.
    fn add_from(&mut self, batch: &Bytes) -> Result<(), Shortage> {
        let pieces = match Pieces::open(batch, Wait::Never) {
            Ok(pieces) => pieces,
            Err(ReadError::Memory(shortage)) if shortage.is_temporary() => return Err(shortage),
            Err(_) => return Ok(()),
        };
        for piece in pieces.map_while(Result::ok) {
            for record in piece.iter().map_while(Result::ok) {
                self.add_until(record.offset)?;
                if let Some(letter) = self.next_below(record.offset + 1) {
                    self.add(letter, Some(&record))?;
                }
            }
        }
        Ok(())
    }

    /// Adds the letter, unless the batch is full.
    fn add(&mut self, letter: DeadLetter, record: Option<&RecordRef<'_>>) -> Result<(), Shortage> {
        let draft = self.draft;
        let (partition, offset) = (draft.partition.to_string(), letter.offset.to_string());
        let deliveries = letter.deliveries.to_string();
        let message = match letter.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let texts = [
            ("__dlq.errors.topic", &*draft.topic),
            ("__dlq.errors.partition", partition.as_str()),
            ("__dlq.errors.offset", offset.as_str()),
            ("__dlq.errors.group", &*draft.group),
            ("__dlq.errors.delivery.count", deliveries.as_str()),
            ("__dlq.errors.message", message),
        ];
        let origin = (draft.needs_keys).then(|| format!("{}-{partition}-{offset}", draft.topic));
        let key = record
            .and_then(|it| it.key)
            .or(origin.as_ref().map(String::as_bytes));
        let value = record.and_then(|it| it.value);
        let header_bytes: usize = texts.iter().map(|(key, text)| key.len() + text.len()).sum();
        let record_bytes = key.unwrap_or_default().len() + value.unwrap_or_default().len();
        let bytes =
            self.batch.size_in_bytes() + RECORD_OVERHEAD_BYTES + header_bytes + record_bytes;
        if self.batch.records_count() > 0 && bytes > draft.bytes_max.min(BATCH_BYTES_MAX) {
            self.is_full = true;
            return Ok(());
        }
        // Omit a copy that is too large. The source batch may need the rest of the memory budget.
        if record.is_some() && bytes > draft.bytes_max.min(BUDGET.limit() / 8) {
            return self.add(letter, None);
        }
        self.memory.try_grow_to(bytes)?;
        let headers = texts.map(|(key, text)| Header {
            key,
            value: Some(text.as_bytes()),
        });
        self.batch.push(draft.now_ms, key, value, &headers);
        self.copies += usize::from(record.is_some());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::{BatchRecords, RecordView};
    use streamgauge_protocol::compression::Compression;

    use super::*;

    /// The source has values of 10, 5,000 and 10 bytes at offsets 5 to 7.
    fn build(offsets: &[i64], bytes_max: usize, needs_keys: bool) -> Vec<RecordView> {
        let mut source = BatchBuilder::new()
            .base_offset(5)
            .compression(Compression::Lz4);
        for bytes in [10, 5_000, 10] {
            source.push(1, None, Some(&vec![7; bytes]), &[]);
        }
        let letters = offsets.iter().map(|offset| DeadLetter {
            offset: *offset,
            deliveries: 2,
            cause: Cause::DeliveryLimit,
        });
        let draft = Draft {
            group: Arc::from("workers"),
            topic: Arc::from("orders"),
            partition: 3,
            letters: letters.collect(),
            bytes_max,
            needs_keys,
            now_ms: 9,
        };
        let built = draft.build(vec![source.build().unwrap()]).unwrap();
        assert!(built.batch.len() <= bytes_max);
        let records = BatchRecords::open(&built.batch, bytes_max).unwrap();
        let views: Vec<_> = records.views().map(Result::unwrap).collect();
        let copies = views.iter().filter(|it| it.value.is_some()).count();
        assert_eq!((built.letters, built.copies), (views.len(), copies));
        views
    }

    fn value_sizes(offsets: &[i64], bytes_max: usize) -> Vec<Option<usize>> {
        let records = build(offsets, bytes_max, false).into_iter();
        records.map(|it| it.value.map(|it| it.len())).collect()
    }

    #[test]
    fn a_record_that_is_gone_or_too_large_gets_a_dead_letter_without_a_copy() {
        let sizes = value_sizes(&[2, 5, 6, 9], 10_000);
        assert_eq!(sizes, [None, Some(10), Some(5_000), None]);
        assert_eq!(value_sizes(&[5, 6, 7], 1_000), [Some(10)]);
        assert_eq!(value_sizes(&[6, 7], 1_000), [None, Some(10)]);
    }

    #[test]
    fn a_dead_letter_names_its_origin_also_as_the_key_that_compaction_needs() {
        let letter = build(&[7], 1_000, true).remove(0);
        assert_eq!(letter.key.unwrap(), "orders-3-7");
        let values = letter.headers.into_iter().map(|it| it.value.unwrap());
        let message = "Offset delivery count exceeded the threshold.";
        let expected = ["orders", "3", "7", "workers", "2", message];
        assert_eq!(Vec::from_iter(values), expected);
    }
}
